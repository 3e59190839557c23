//! Waits for the main loop's next input. The transport's tasks run on the same thread during that wait, so a message
//! needs no hand-off between threads.
//!
//! - The tasks and the sockets get a turn in every wait, however busy the loop is.
//! - The loop itself runs outside of the runtime, and so do the observer's calls for events.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tokio::time::{Sleep, sleep};

use super::batching::BatchTarget;
use super::inbox::Inbox;
use crate::machine::Machine;
use crate::transport::{RunningTransport, Transport};

/// A single-threaded runtime with the loop's timers, and with the transport if the node has sockets.
pub(super) struct Reactor {
    tick: Pin<Box<Sleep>>,
    /// Ends the wait for a full batch of requests.
    gathered: Pin<Box<Sleep>>,
    delayed: Pin<Box<Sleep>>,
    transport: Option<RunningTransport>,
    runtime: Runtime,
}

/// The deadlines and the batch size that end a wait.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) next_tick: Instant,
    /// The time at which a delayed message is due.
    pub(super) delayed_until: Option<Instant>,
    pub(super) batch: Option<BatchTarget>,
}

impl Reactor {
    /// Must be called on the loop's thread: a runtime panics if it is dropped in async code.
    pub(super) fn start(transport: Option<Transport>) -> io::Result<Self> {
        let runtime = match transport {
            Some(_) => Builder::new_current_thread().enable_all().build()?,
            None => Builder::new_current_thread().enable_time().build()?,
        };
        let _context = runtime.enter();
        Ok(Self {
            tick: Box::pin(sleep(Duration::ZERO)),
            gathered: Box::pin(sleep(Duration::ZERO)),
            delayed: Box::pin(sleep(Duration::ZERO)),
            transport: transport.map(Transport::spawn).transpose()?,
            runtime,
        })
    }

    /// Sends the queued messages, and serves the sockets until the inbox has work or a timer is due.
    pub(super) fn wait<M: Machine>(&mut self, inbox: &Inbox<M>, wait: Wait) {
        let mut is_first = true;
        let over = poll_fn(|context| {
            let batch = wait
                .batch
                .filter(|batch| !has_come(&mut self.gathered, batch.until, context));
            let batch = batch.map_or(1, |batch| batch.requests);
            let is_over = inbox.poll(batch, context.waker())
                || has_come(&mut self.tick, wait.next_tick, context)
                || wait
                    .delayed_until
                    .is_some_and(|due| has_come(&mut self.delayed, due, context));
            if !std::mem::take(&mut is_first) {
                return if is_over { Poll::Ready(()) } else { Poll::Pending };
            }
            // Within the runtime, waking a task takes no system call.
            if let Some(transport) = &self.transport {
                transport.flush();
            }
            if is_over {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        });
        self.runtime.block_on(async {
            over.await;
            // The sockets have just been polled. A heartbeat in one of them must be read before the tick.
            if wait.next_tick <= Instant::now() {
                tokio::task::yield_now().await;
            }
        });
    }

    /// Closes all connections.
    pub(super) fn end(self) {
        // Waits for chunks of snapshots that are being written.
        self.runtime.shutdown_timeout(LAST_WRITES);
        if let Some(transport) = self.transport {
            transport.ended();
        }
    }
}

/// True if `moment` has passed. If not, the timer wakes the task then, or up to a millisecond later.
fn has_come(timer: &mut Pin<Box<Sleep>>, moment: Instant, context: &mut Context<'_>) -> bool {
    if moment <= Instant::now() {
        return true;
    }
    if timer.deadline() != moment.into() {
        timer.as_mut().reset(moment.into());
    }
    timer.as_mut().poll(context).is_ready()
}

const LAST_WRITES: Duration = Duration::from_secs(10);
