//! The common beat of a member's periodic tasks. Waking up costs an idle member more than the work that follows, so
//! the tasks wake up together.

use std::panic::AssertUnwindSafe;
use std::sync::LazyLock;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use quorate::tuning::until_next_beat;
use tokio::time::{Instant, sleep_until};

/// Waits for the next multiple of `period`. That should be a multiple of 100 ms.
pub(crate) async fn next_beat(period: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let (origin, now) = (*ORIGIN, Instant::now());
    sleep_until(now + until_next_beat(now - origin, period)).await;
}

/// Runs periodic jobs in one task, because several tasks would wake several threads. None of them may compute for long.
/// As with tasks, a panic ends only its own job.
pub(crate) async fn together(jobs: Vec<BoxFuture<'static, ()>>) {
    let jobs = jobs.into_iter().map(|job| AssertUnwindSafe(job).catch_unwind());
    let mut running = FuturesUnordered::from_iter(jobs);
    while running.next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_job_that_waits_or_panics_holds_up_no_other() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let (done, mut result) = tokio::sync::oneshot::channel();
        together(vec![
            Box::pin(async { done.send(receiver.await.unwrap()).unwrap() }),
            Box::pin(async { panic!("on purpose") }),
            Box::pin(async { sender.send(7).unwrap() }),
        ])
        .await;
        assert_eq!(result.try_recv(), Ok(7));
    }
}
