//! The progress of a run on standard error: a bar for people, or lines of JSON for programs.

use crate::load::Counters;
use crate::options::{Format, Load};
use crate::outcome::{micros, per_second};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_operations::terminal::output;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(crate) struct Progress<'a> {
    load: &'a Load,
    phase: &'static str,
    bar: ProgressBar,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(load: &'a Load, phase: &'static str) -> Self {
        let style = ProgressStyle::with_template("{bar:30} {percent:>3}% {msg} {eta}")
            .expect("the template is a constant that parses");
        let bar = match load.progress {
            Format::Text => ProgressBar::new(STEPS)
                .with_style(style)
                .with_finish(ProgressFinish::AndClear),
            Format::Json => ProgressBar::hidden(),
        };
        Self { load, phase, bar }
    }

    pub(crate) fn show(&self, elapsed: Duration, counters: &Counters) {
        let (answered, failed) = (counters.answered.load(Relaxed), counters.failed.load(Relaxed));
        let phase = self.phase;
        if self.load.progress == Format::Json {
            let (seconds, gap) = (elapsed.as_secs_f64(), counters.longest_gap.load(Relaxed));
            return output::print_to_stderr(&format!(
                r#"{{"phase":"{phase}","seconds":{seconds:.6},"answered":{answered},"failed":{failed},"longest_gap_us":{gap}}}"#
            ));
        }
        let by_count = self.load.limit().map(|total| (answered + failed) * STEPS / total);
        let by_time = self
            .load
            .duration
            .map(|time| micros(elapsed) * STEPS / micros(time).max(1));
        let rate = per_second(answered, elapsed);
        self.bar.set_message(format!(
            "{phase}: {answered} succeeded ({rate:.0}/s), {failed} failed"
        ));
        self.bar
            .set_position(by_count.max(by_time).unwrap_or(0).min(STEPS));
    }
}

const STEPS: u64 = 1000;
