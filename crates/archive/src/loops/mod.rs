//! The three background loops of a member's continuous backup, and their retry schedule.
//!
//! | Loop | Job | Why it is separate |
//! |---|---|---|
//! | [`ShipLoop`] | Uploads the leader's committed entries. | Its delay determines how many writes a disaster loses. |
//! | [`BaseLoop`] | Checks the bucket, and uploads and expires full backups. | This can take minutes, and must not delay the log. |
//! | [`SaveLoop`] | Saves backup progress in the data directory. | It must keep running while the bucket hangs. |
//!
//! Invariants:
//!
//! - A loop never sleeps. Its `step` returns the delay before the next call, so production can run it on a thread and
//!   the simulator can run it deterministically.
//! - The loops share state only through the [`Archiver`](crate::Archiver), and hold none of its locks during I/O.
//!   Otherwise a hanging bucket would block the health checks that must report it.

mod base;
mod save;
mod ship;

use std::time::Duration;

use quorate_node::health::TICK;

pub use self::base::BaseLoop;
pub use self::save::SaveLoop;
pub use self::ship::ShipLoop;

/// When to attempt an operation next. Times are monotonic, so a clock adjustment cannot postpone an attempt.
struct Schedule {
    due_at: Duration,
    /// The delay after the next failure. It starts at [`TICK`], the interval of the health checks.
    backoff: Duration,
}

impl Schedule {
    const IMMEDIATE: Self = Self::at(Duration::ZERO);

    /// Schedules an attempt, with the backoff at its minimum.
    const fn at(due_at: Duration) -> Self {
        Self {
            due_at,
            backoff: TICK,
        }
    }

    /// `now` is the member's uptime. An attempt stays due until the caller replaces the schedule or backs off.
    fn is_due(&self, now: Duration) -> bool {
        now >= self.due_at
    }

    /// Schedules a retry. The delay doubles each time, so that a failing bucket is not flooded with requests.
    fn back_off(&mut self, now: Duration) {
        self.due_at = now + self.backoff;
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
    }
}

/// The upload interval. Batching saves billed requests, and this value leaves 3 seconds of the 5-second lag target for
/// a health tick, an election and the upload.
const SHIP_EVERY: Duration = Duration::from_secs(2);
/// Short, so that the backup resumes within seconds after an outage.
const MAX_BACKOFF: Duration = Duration::from_secs(4);
