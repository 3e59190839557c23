//! A blocking API for applications that do not use Tokio.
//!
//! ```no_run
//! # use quorate::{Config, StateMachine, blocking};
//! # fn example<Counter: StateMachine<Command = u64>>(config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let node = config.start::<Counter>()?.blocking();
//! node.propose(1)?;
//! blocking::wait(node.backup("counter.backup"))?;
//! # Ok(())
//! # }
//! ```
//!
//! The first blocking call starts a background thread that drives the timers and connections of all handles.

use std::ops::Deref;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::{Machine, ProposeError, ReadError, Replica, Stopped};

/// Runs any of the library's futures to completion, blocking the current thread.
///
/// # Panics
/// Panics if called from within a Tokio task. Use `.await` in asynchronous code instead.
pub fn wait<T>(call: impl Future<Output = T>) -> T {
    RUNTIME.block_on(call)
}

/// A [`Replica`] wrapper with blocking versions of the most common methods.
///
/// All other `Replica` methods are available through `Deref`. Use [`wait`] to block on the asynchronous ones.
#[derive(Debug)]
pub struct Blocking<M: Machine>(Replica<M>);

impl<M: Machine> Replica<M> {
    /// Converts this handle into a [`Blocking`] handle for use in synchronous code.
    #[must_use]
    pub fn blocking(self) -> Blocking<M> {
        Blocking(self)
    }
}

impl<M: Machine> Blocking<M> {
    /// Blocking version of [`Replica::propose`].
    pub fn propose(&self, command: M::Command) -> Result<M::Response, ProposeError> {
        wait(self.0.propose(command))
    }

    /// Blocking version of [`Replica::read`].
    pub fn read(&self, query: M::Query) -> Result<M::Answer, ReadError> {
        wait(self.0.read(query))
    }

    /// Blocking version of [`Replica::shutdown`].
    pub fn shutdown(&self) -> Stopped {
        wait(self.0.shutdown())
    }
}

impl<M: Machine> Deref for Blocking<M> {
    type Target = Replica<M>;

    fn deref(&self) -> &Replica<M> {
        &self.0
    }
}

impl<M: Machine> Clone for Blocking<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Makes a timer or a task in the caller's runtime. A caller with another executor gets it from the library's.
#[inline]
pub(crate) fn in_runtime<T>(make: impl FnOnce() -> T) -> T {
    let _entered = Handle::try_current().is_err().then(|| RUNTIME.enter());
    make()
}

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(1)
        .thread_name("quorate-timers")
        .enable_all();
    builder.build().expect("failed to start the async runtime")
});
