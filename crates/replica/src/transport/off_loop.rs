//! Work that may wait for a disk. It never runs on the loop's thread, which sends the heartbeats.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::connection::ConnectionError;

/// A value that is used and dropped only on threads that may block, by one at a time. So a disk that hangs ties up only
/// one thread, however often callers retry.
pub(super) struct OffLoop<T: Send + 'static>(Option<Arc<Mutex<T>>>);

impl<T: Send + 'static> OffLoop<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Some(Arc::new(Mutex::new(value))))
    }

    /// Calls `work` with the value. Work that has begun is finished even if this is cancelled.
    pub(super) async fn with<R: Send + 'static>(
        &self,
        work: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> Result<R, ConnectionError> {
        let value = Arc::clone(self.0.as_ref().expect("it is taken only when this is dropped"));
        let locked = timeout(TIMEOUT, value.lock_owned()).await;
        let mut value = locked.map_err(|_elapsed| ConnectionError::OwnDisk)?;
        blocking(move || work(&mut value)).await
    }
}

impl<T: Send + 'static> Drop for OffLoop<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(value));
        }
    }
}

/// Calls `work` on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ConnectionError> {
    spawn_blocking(work)
        .await
        .map_err(|error| ConnectionError::Io(error.into()))
}

/// Runs `work` and the tasks that it spawns on a runtime of their own, for a caller that blocks.
pub(crate) fn block_on<T: Send>(work: impl Future<Output = T> + Send) -> std::io::Result<T> {
    let run = || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(work);
        // Dropping the runtime would wait for a DNS lookup whose answer is no longer needed.
        runtime.shutdown_background();
        Ok(result)
    };
    // The caller may be in a runtime, where no other one can be run.
    let done = std::thread::scope(|scope| scope.spawn(run).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The time for which earlier work is waited for. The connections that wait must not pile up.
const TIMEOUT: Duration = Duration::from_secs(10);
