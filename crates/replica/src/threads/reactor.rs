//! The wait of the loop. The transport's tasks run during it, so a message needs no hand-off between threads.
//!
//! - The tasks and the sockets get a turn in every wait, however busy the loop is.
//! - The loop itself runs outside of the runtime, and so do the observer's calls for events.
//! - A batch costs every member some wake-ups and a sync, whatever its size. So a busy node lets requests gather
//!   until they are as many as those under way, or until [`GATHER`] has passed since the last batch (ADR 0035).

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tokio::time::{Sleep, sleep};

use super::inbox::Inbox;
use crate::machine::Machine;
use crate::transport::{RunningTransport, Transport};

/// A single-threaded runtime with the loop's timers, and with the transport if the node has sockets.
pub(super) struct Reactor {
    tick: Pin<Box<Sleep>>,
    gathered: Pin<Box<Sleep>>,
    transport: Option<RunningTransport>,
    runtime: Runtime,
}

/// The times and the load by which a wait ends.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) next_tick: Instant,
    pub(super) last_batch: Instant,
    /// The number of requests that the core has not resolved yet.
    pub(super) under_way: usize,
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
            transport: transport.map(Transport::spawn).transpose()?,
            runtime,
        })
    }

    /// Sends the queued messages, and serves the sockets until the inbox has work or a tick is due.
    pub(super) fn wait<M: Machine>(&mut self, inbox: &Inbox<M>, wait: Wait) {
        let mut is_first = true;
        let over = poll_fn(|context| {
            let gathers =
                wait.under_way >= BUSY && !has_come(&mut self.gathered, wait.last_batch + GATHER, context);
            let batch = if gathers { wait.under_way } else { 1 };
            let is_over =
                inbox.poll(batch, context.waker()) || has_come(&mut self.tick, wait.next_tick, context);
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

/// With fewer requests under way, a new one never waits.
const BUSY: usize = 8;
const GATHER: Duration = Duration::from_millis(1);
const LAST_WRITES: Duration = Duration::from_secs(10);
