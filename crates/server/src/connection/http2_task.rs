//! One task for an HTTP/2 connection and all of its calls (ADR 0036).
//!
//! With a task for each call, threads contend for the connection's lock, and each answer wakes the connection for a
//! write of its own. Here a turn reads all requests, polls the calls that were woken, and writes once.
//!
//! - A call that panics loses only its own stream.
//! - Calls are dropped when their connection ends.
//! - A busy connection gives way to other tasks after a few rounds.

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::task::AtomicWaker;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::task::unconstrained;

use super::cork::Cork;

/// The executor to which the HTTP library gives the calls of one connection.
#[derive(Clone, Default)]
pub(super) struct CallExecutor {
    new: Arc<Mutex<Vec<BoxFuture<'static, ()>>>>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        // The calls would share the task's budget. Once that is used up, all of them would be polled in vain.
        let call = AssertUnwindSafe(unconstrained(call)).catch_unwind().map(drop);
        self.new.lock().push(Box::pin(call));
    }
}

impl CallExecutor {
    /// Runs a connection that writes to `cork`, and its calls, until it ends.
    pub(super) async fn run<T>(
        &self,
        connection: impl Future<Output = T>,
        cork: &Cork<impl AsyncWrite + Unpin>,
    ) -> io::Result<T> {
        let mut connection = pin!(connection);
        let mut calls = FuturesUnordered::new();
        let (for_connection, for_calls) = (PartWaker::new(), PartWaker::new());
        std::future::poll_fn(|task| {
            // The parts wake each other all the time. The task is running, so its scheduler need not know.
            for_connection.detach();
            for_calls.detach();
            for _ in 0..ROUNDS {
                if for_connection.take_woken()
                    && let Poll::Ready(outcome) = connection.as_mut().poll(&mut for_connection.context())
                {
                    // The last frame may say why the connection ends. A client that does not read misses it.
                    let _ = cork.poll_send(task);
                    return Poll::Ready(Ok(outcome));
                }
                let before = calls.len();
                calls.extend(self.new.lock().drain(..));
                if for_calls.take_woken() || calls.len() > before {
                    while let Poll::Ready(Some(())) = calls.poll_next_unpin(&mut for_calls.context()) {}
                }
            }
            // With the connection's waker, because the socket keeps only one, and the library may wait for room.
            if let Poll::Ready(Err(error)) = cork.poll_send(&mut for_connection.context()) {
                return Poll::Ready(Err(error));
            }
            for_connection.attach(task.waker());
            for_calls.attach(task.waker());
            Poll::Pending
        })
        .await
    }
}

/// The waker of one part of a task. It notes that the part was woken, and wakes the task if that is attached.
struct PartWaker {
    state: Arc<PartState>,
    waker: Waker,
}

struct PartState {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl PartWaker {
    fn new() -> Self {
        let state = Arc::new(PartState {
            is_woken: AtomicBool::new(true),
            task: AtomicWaker::new(),
        });
        let waker = Arc::clone(&state).into();
        Self { state, waker }
    }

    fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    fn take_woken(&self) -> bool {
        self.state.is_woken.swap(false, Ordering::AcqRel)
    }

    fn detach(&self) {
        self.state.task.take();
    }

    fn attach(&self, task: &Waker) {
        self.state.task.register(task);
        // After the registration, so that no wake-up falls between the two.
        if self.state.is_woken.load(Ordering::Acquire) {
            task.wake_by_ref();
        }
    }
}

impl Wake for PartState {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// Enough to read a request, answer it and encode the answer, with one round to spare.
const ROUNDS: usize = 3;

#[cfg(test)]
mod tests {
    use hyper::rt::Executor;
    use tokio::sync::oneshot;

    use super::*;

    /// Runs `first`, and beside it a call that needs another task. Returns when that call has answered.
    async fn is_answered_beside(first: impl Future<Output = ()> + Send + 'static) -> bool {
        let executor = CallExecutor::default();
        let (answer, answered) = oneshot::channel();
        executor.execute(first);
        executor.execute(async {
            tokio::spawn(async {}).await.unwrap();
            answer.send(()).unwrap();
        });
        executor
            .run(answered, &Cork::new(Vec::new()))
            .await
            .unwrap()
            .is_ok()
    }

    #[tokio::test]
    async fn a_call_that_panics_ends_no_other() {
        assert!(is_answered_beside(async { panic!("on purpose") }).await);
    }

    #[tokio::test]
    async fn a_busy_call_gives_way_to_other_calls_and_tasks() {
        let busy = std::future::poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        });
        assert!(is_answered_beside(busy).await);
    }

    #[tokio::test]
    async fn calls_are_dropped_with_their_connection() {
        let (held, dropped) = oneshot::channel::<()>();
        let endless = async move {
            let _held = held;
            std::future::pending().await
        };
        assert!(is_answered_beside(endless).await);
        assert!(dropped.now_or_never().is_some());
    }
}
