//! Queries that run in the background, and their cancellation.

use std::sync::Arc;

/// The result of starting a query: either its answer, or work that computes the answer on a background thread.
#[derive(derive_more::Debug)]
#[must_use]
pub enum QueryTask<A> {
    /// The answer, which was computed on the thread that applies commands.
    #[debug("Ready")]
    Ready(A),
    /// Work that runs concurrently with later commands. Create it with [`QueryTask::background`].
    #[debug("Background")]
    Background(Box<dyn FnOnce(&Cancellation) -> A + Send>),
}

impl<A: 'static> QueryTask<A> {
    /// Runs `work` on a background thread, so that it does not delay commands.
    ///
    /// If the state machine has an embedded store, `work` starts only after the store has committed all commands that
    /// precede the query. Long-running work should check the [`Cancellation`] regularly and return early. The answer
    /// to a cancelled query is discarded.
    pub fn background(work: impl FnOnce(&Cancellation) -> A + Send + 'static) -> Self {
        Self::Background(Box::new(work))
    }

    /// Converts the answer when it is available.
    pub fn map<B: 'static>(self, convert: impl FnOnce(A) -> B + Send + 'static) -> QueryTask<B> {
        match self {
            Self::Ready(answer) => QueryTask::Ready(convert(answer)),
            Self::Background(work) => QueryTask::background(move |cancellation| convert(work(cancellation))),
        }
    }

    /// Computes the answer on the calling thread, without cancellation.
    pub fn run(self) -> A {
        match self {
            Self::Ready(answer) => answer,
            Self::Background(work) => work(&Cancellation::never()),
        }
    }
}

/// Tells a running query whether its answer is still needed.
#[derive(Clone, derive_more::Debug)]
#[debug("Cancellation")]
pub struct Cancellation(Arc<dyn Fn() -> bool + Send + Sync>);

impl Cancellation {
    /// Creates a cancellation from a condition. Once the condition has returned true, it must keep returning true.
    pub fn when(is_cancelled: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(is_cancelled))
    }

    /// Creates a cancellation that never occurs.
    #[must_use]
    pub fn never() -> Self {
        Self::when(|| false)
    }

    /// Returns true if the caller has left, its deadline has passed, the node is stopping, or a snapshot is replacing
    /// the contents of the embedded store.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0()
    }
}
