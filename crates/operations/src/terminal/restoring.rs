//! Shows the progress of a restore, and lets the operator cancel it.

use super::output::size;
use super::{interrupt, output};
use anyhow::Context;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate::archive::Progress;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Runs a restore, which gives up once its flag is set. A signal ends the process only after what was written has been
/// removed.
pub async fn interruptible<T: Send + 'static>(
    restore: impl FnOnce(&AtomicBool) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    static STOP: AtomicBool = AtomicBool::new(false);
    let caught = interrupt::catch();
    let mut writing = tokio::task::spawn_blocking(move || restore(&STOP));
    let code = tokio::select! {
        written = &mut writing => return written.context("the restore terminated unexpectedly")?,
        code = caught => code,
    };
    STOP.store(true, Ordering::Relaxed);
    tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        output::print_error(
            "canceling the restore after the current step; press Ctrl-C again to exit immediately",
        );
    });
    tokio::select! {
        // It may have been too late to stop it.
        written = writing => if let Ok(Ok(restored)) = written {
            return Ok(restored);
        },
        // A second signal does not wait for a disk that hangs.
        _ = interrupt::catch() => {}
    }
    output::print_with_timeout(|| output::print_error("interrupted: nothing was restored"));
    std::process::exit(code)
}

/// Shows the progress of reading a backup as a bar on a terminal, and elsewhere as a line now and then.
pub fn watch(stop: &AtomicBool) -> impl FnMut(Progress) -> ControlFlow<()> {
    let bar = progress(0).with_finish(ProgressFinish::AndClear);
    let mut printed_at = Instant::now();
    move |Progress { done, total, .. }| {
        bar.set_length(total);
        bar.set_position(done);
        if bar.is_hidden() && printed_at.elapsed() >= PRINT_INTERVAL {
            printed_at = Instant::now();
            output::print_error(&format!(
                "read {} of about {} from the backup",
                size(done),
                size(total)
            ));
        }
        if stop.load(Ordering::Relaxed) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// A progress bar, which is shown on a terminal only.
pub fn progress(total: u64) -> ProgressBar {
    let bar = ProgressBar::new(total);
    let style =
        ProgressStyle::with_template("{bar:40} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left");
    bar.with_style(style.expect("the template is a constant that parses"))
}

const PRINT_INTERVAL: Duration = Duration::from_secs(10);
