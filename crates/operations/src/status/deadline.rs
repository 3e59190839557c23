//! Limits how long `status` waits.
//!
//! Members and backup stores share one short deadline, because a missing answer is itself a finding. The local member's
//! files get more time, because the command may have nothing to report without them.

use crate::terminal::output;
use anyhow::Context;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

/// The time until which the command waits for other processes.
pub struct Deadline(Instant);

impl Deadline {
    pub fn start() -> Self {
        Self(Instant::now() + TIMEOUT)
    }

    pub fn instant(&self) -> Instant {
        self.0
    }

    /// Runs `read` on its own thread, and postpones the deadline by the time that it took. Otherwise, a slow disk
    /// would make healthy members look unreachable.
    pub async fn read_disk<T: Send + 'static>(
        &mut self,
        read: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let started = Instant::now();
        let mut read = spawn_blocking(read);
        let result = match timeout(TIMEOUT, &mut read).await {
            Ok(result) => Ok(result),
            Err(_) => wait_for_disk(read).await,
        };
        // A failed read also postpones the deadline, so that the caller can still try the client port.
        self.0 += started.elapsed();
        result??
    }
}

/// Keeps waiting for a read of local files that has exceeded the deadline, and tells the operator.
pub(super) async fn wait_for_disk<T>(read: impl Future<Output = T>) -> anyhow::Result<T> {
    output::print_to_stderr("Still examining the member's data.");
    timeout(DISK_TIMEOUT, read).await.context(SLOW_DISK)
}

/// Leaves time to start the process and print the result within 3 seconds.
const TIMEOUT: Duration = Duration::from_millis(2500);
/// The wait is bounded, because a failed disk may never answer.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const SLOW_DISK: &str = "timed out reading the local member's files; check its disk and CPU load, or run \
    `quorate recover --dry-run`, which waits longer";

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;
    use futures::poll;
    use std::future::pending;
    use std::pin::pin;
    use std::sync::mpsc;
    use tokio::time::advance;

    /// Runs a read that returns `result` after `duration` on the paused clock.
    async fn slow_read(
        deadline: &mut Deadline,
        duration: Duration,
        result: anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (finish, finished) = mpsc::channel();
        let mut read = pin!(deadline.read_disk(move || finished.recv()?));
        assert!(poll!(&mut read).is_pending());
        advance(duration).await;
        assert!(poll!(&mut read).is_pending());
        finish.send(result).expect("the read is waiting");
        read.await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_read_leaves_the_members_their_full_timeout() {
        let mut deadline = Deadline::start();
        assert!(slow_read(&mut deadline, 2 * TIMEOUT, Ok(())).await.is_ok());
        assert_eq!(deadline.instant() - Instant::now(), TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_read_also_postpones_the_deadline() {
        let mut deadline = Deadline::start();
        let failure = Err(anyhow!("I/O error"));
        assert!(slow_read(&mut deadline, TIMEOUT / 2, failure).await.is_err());
        assert_eq!(deadline.instant() - Instant::now(), TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_read_times_out() {
        let started = Instant::now();
        let error = wait_for_disk(pending::<()>()).await.expect_err("the read hangs");
        assert_eq!(error.to_string(), SLOW_DISK);
        assert_eq!(started.elapsed(), DISK_TIMEOUT);
    }
}
