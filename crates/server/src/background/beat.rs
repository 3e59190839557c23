//! The common beat of a member's periodic tasks. Waking up costs an idle member more than the work that follows, so
//! the tasks wake up together.

use std::sync::LazyLock;
use std::time::Duration;

use quorate::tuning::until_next_beat;
use tokio::time::{Instant, sleep_until};

/// Waits for the next multiple of `period`. That should be a multiple of 100 ms.
pub(crate) async fn next_beat(period: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let (origin, now) = (*ORIGIN, Instant::now());
    sleep_until(now + until_next_beat(now - origin, period)).await;
}
