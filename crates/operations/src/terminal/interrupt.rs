//! Lets a command remove its unfinished files when it is asked to end: by Ctrl-C, SIGTERM or a closed terminal.

use super::output;
use futures::future::select_all;
use std::fs;
use std::path::Path;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

/// Catches the signals that ask the process to end, and completes with the exit code for the first one that comes.
///
/// A signal that the process was told to ignore, as by `nohup`, stays ignored.
///
/// # Panics
///
/// Outside of a runtime.
pub fn catch() -> impl Future<Output = i32> {
    let ignored = ignored();
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    let heard = kinds
        .into_iter()
        .filter(|kind| ignored >> (kind.as_raw_value() - 1) & 1 == 0);
    let waits = heard.filter_map(|kind| {
        let mut caught = signal(kind).ok()?;
        Some(Box::pin(async move {
            caught.recv().await;
            // As a shell reports a process that a signal has ended.
            128 + kind.as_raw_value()
        }))
    });
    let waits: Vec<_> = waits.collect();
    async move {
        match waits.is_empty() {
            true => std::future::pending().await,
            false => select_all(waits).await.0,
        }
    }
}

/// The signals that this process ignores, one bit each from signal 1 on. Where that is unknown, SIGHUP counts as one.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or(1)
}

/// For as long as this lives, such a signal removes a file and ends the process.
pub struct RemovalOnSignal(JoinHandle<()>);

impl RemovalOnSignal {
    /// Begins to guard `file`.
    ///
    /// # Panics
    ///
    /// Outside of a runtime.
    pub fn of(file: &Path) -> Self {
        let (caught, file) = (catch(), file.to_owned());
        Self(tokio::spawn(async move {
            let code = caught.await;
            if fs::remove_file(&file).is_ok() {
                let said = format!("interrupted; removed the incomplete file {}", file.display());
                output::print_with_timeout(move || output::print_error(&said));
            }
            std::process::exit(code)
        }))
    }
}

impl Drop for RemovalOnSignal {
    fn drop(&mut self) {
        self.0.abort();
    }
}
