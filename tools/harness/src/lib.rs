//! The harness of the end-to-end tests and of the rig: clusters of real processes, a client for each member, a
//! workload whose answers can be checked, and the checks.
//!
//! - No process and no directory is left behind, whatever happens to the test.
//! - Every wait has a generous deadline; no test passes or fails by how fast something was.

pub mod client;
pub mod cluster;
pub mod faults;
mod gap;
mod limits;
pub mod living;
pub mod network;
pub mod noise;
pub mod process;
pub mod verify;
pub mod workload;

use anyhow::{Context, bail};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The time that a test waits for what must happen before it gives up.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Asks again and again until there is an answer.
///
/// # Errors
///
/// If there is none within [`TIMEOUT`]: the last reason, and what was waited for.
pub async fn eventually<T, F>(what: &str, mut attempt: impl FnMut() -> F) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(error) if started.elapsed() > TIMEOUT => {
                return Err(error).context(format!("waited {TIMEOUT:?} in vain: {what}"));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Runs an asynchronous test on a runtime of its own, from the thread of the test.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = runtime
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(work));
    outcome.unwrap_or_else(|error| panic!("{error:#}"))
}

/// Runs a command to its end.
///
/// # Errors
///
/// If it cannot be run or fails: with what it printed.
pub fn run(command: &mut std::process::Command) -> anyhow::Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!(
            "{command:?}: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Locks a mutex, even if a task has panicked with it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
