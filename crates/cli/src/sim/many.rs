//! Runs many seeds on all cores.

use super::Output;
use super::shape::RunFlags;
use anyhow::{anyhow, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_operations::terminal::output;
use quorate_sim::{Failure, Fault, Marks, Report, Time, soak_with};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

/// The sums over all runs.
#[derive(Default)]
struct Totals {
    seeds: u64,
    events: u64,
    virtual_time: Duration,
    answered: u64,
    faults: BTreeMap<Fault, u64>,
    marks: Marks,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.events += report.events;
        self.virtual_time += report.time.since(Time::START);
        self.answered += report.operations.answered;
        for (fault, count) in &report.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        self.marks.add(&report.marks);
    }

    fn faults(&self) -> u64 {
        self.faults.values().sum()
    }

    fn marks_reached(&self) -> usize {
        self.marks().filter(|(_, count)| *count > 0).count()
    }

    /// The name and the count of each mark. Runs of managed members show their own marks only.
    fn marks(&self) -> impl Iterator<Item = (String, u64)> {
        let is_ordinary = self.marks.of_healing().next().is_none();
        let ordinary = self.marks.iter().filter(move |_| is_ordinary);
        let is_recovery = self.marks.of_recovery().next().is_some();
        let managed = self
            .marks
            .of_healing()
            .filter(move |_| !is_recovery)
            .chain(self.marks.of_recovery())
            .chain(self.marks.of_startup())
            .chain(self.marks.of_keyspace().filter(move |_| is_ordinary))
            .map(|(name, count)| (name.to_owned(), count));
        ordinary
            .map(|(mark, count)| (mark.to_string(), count))
            .chain(managed)
    }

    /// The progress of the runs, in one line.
    fn progress(&self, took: Duration) -> String {
        format!(
            "{:.0} s simulated, {:.0} events/s, {} faults injected, {} coverage points reached",
            self.virtual_time.as_secs_f64(),
            self.events as f64 / took.as_secs_f64(),
            self.faults(),
            self.marks_reached(),
        )
    }

    fn text(&self, first: u64, took: Duration) -> String {
        let seconds = took.as_secs_f64();
        let noun = if self.seeds == 1 { "seed" } else { "seeds" };
        let simulated = self.virtual_time.as_secs_f64();
        let faults = self
            .faults
            .iter()
            .map(|(fault, count)| format!("{fault} {count}"));
        let marks = self.marks().map(|(mark, count)| format!("{mark} {count}"));
        let exemptions = self
            .marks
            .exemptions()
            .map(|(name, count)| format!("{name} {count}"));
        format!(
            "no invariant violations in {} {noun} starting at seed {first}\n\
             simulated time: {simulated:.0} s ({:.0}x real time)\n\
             events: {} ({:.0}/s)\n\
             completed client operations: {}\n\
             injected faults: {}\n\
             elapsed time: {seconds:.1} s\n\
             faults by type: {}\n\
             coverage point hits: {}\n\
             checker exemptions applied: {}\n",
            self.seeds,
            simulated / seconds,
            self.events,
            self.events as f64 / seconds,
            self.answered,
            self.faults(),
            faults.collect::<Vec<_>>().join(", "),
            marks.collect::<Vec<_>>().join(", "),
            exemptions.collect::<Vec<_>>().join(", "),
        )
    }

    fn json(&self, first: u64, took: Duration) -> Value {
        let faults = self
            .faults
            .iter()
            .map(|(fault, count)| (fault.to_string(), json!(count)));
        let marks = self.marks().map(|(mark, count)| (mark, json!(count)));
        let exemptions = self.marks.exemptions().map(|(name, count)| (name, json!(count)));
        json!({
            "first_seed": first,
            "seeds": self.seeds,
            "virtual_seconds": self.virtual_time.as_secs_f64(),
            "events": self.events,
            "answered": self.answered,
            "seconds": took.as_secs_f64(),
            "faults": faults.collect::<Map<_, _>>(),
            "marks": marks.collect::<Map<_, _>>(),
            "exemptions": exemptions.collect::<Map<_, _>>(),
        })
    }
}

/// Runs `count` seeds on all cores, lowest first.
pub(super) fn run(first: u64, count: u64, shape: &RunFlags, format: Output) -> anyhow::Result<()> {
    ensure!(
        first.checked_add(count - 1).is_some(),
        "--seed {first} is too large for {count} seeds: the last seed must not exceed {}; lower --seed or \
         --seeds",
        u64::MAX,
    );
    let started = Instant::now();
    let totals = collect(first, count, shape).map_err(|failure| failed(&failure, format))?;
    let took = started.elapsed();
    output::print(&match format {
        Output::Text => totals.text(first, took),
        Output::Json => format!("{}\n", totals.json(first, took)),
    })?;
    if shape.is_unrestricted() {
        totals.marks.check(totals.seeds)?;
    }
    Ok(())
}

/// The error for a seed that fails, with the commands that replay and shrink it. With JSON, the failure is
/// printed too.
fn failed(failure: &Failure, format: Output) -> anyhow::Error {
    let replay = &failure.replay;
    if format == Output::Json {
        // What cannot be printed is said by the error all the same.
        let _ = output::print(&format!(
            "{}\n",
            json!({
                "seed": failure.seed,
                "invariant": failure.broken(),
                "detail": failure.detail,
                "virtual_seconds": failure.time.since(Time::START).as_secs_f64(),
                "replay": replay,
            })
        ));
    }
    let shrink = replay.replacen("replay", "shrink", 1);
    anyhow!(
        "{}; to reproduce the failure, run `{replay} --trace`; to minimize it, run `{shrink}`",
        failure.summary()
    )
}

/// Adds up the verdicts as they come, up to the first failure.
fn collect(first: u64, count: u64, shape: &RunFlags) -> Result<Totals, Box<Failure>> {
    let started = Instant::now();
    let mut progress = Progress::new(count);
    let mut totals = Totals::default();
    let mut failure = None;
    soak_with(
        first..=first + (count - 1),
        |seed| shape.scenario(seed).run(seed, &shape.simulation(seed)),
        |verdict| {
            match verdict {
                Ok(report) => totals.add(&report),
                Err(found) => {
                    failure = Some(found);
                    return ControlFlow::Break(());
                }
            }
            progress.advance(&totals, started.elapsed());
            ControlFlow::Continue(())
        },
    );
    progress.end();
    failure.map_or(Ok(totals), Err)
}

/// The progress on standard error: a bar on a terminal, else a line every few seconds.
enum Progress {
    Bar(ProgressBar),
    Lines { seeds: u64, told: Duration },
}

impl Progress {
    fn new(seeds: u64) -> Self {
        if !io::stderr().is_terminal() {
            return Self::Lines {
                seeds,
                told: Duration::ZERO,
            };
        }
        let style = ProgressStyle::with_template("{bar:30} {pos}/{len} seeds {eta} {msg}")
            .expect("the template is a constant that parses");
        Self::Bar(ProgressBar::new(seeds).with_style(style))
    }

    fn advance(&mut self, totals: &Totals, elapsed: Duration) {
        match self {
            Self::Bar(bar) => {
                bar.inc(1);
                if totals.seeds.is_multiple_of(SEEDS_PER_MESSAGE) {
                    bar.set_message(totals.progress(elapsed));
                }
            }
            Self::Lines { seeds, told } if elapsed >= *told + BETWEEN_LINES => {
                *told = elapsed;
                // If standard error is gone, the progress is lost, and nothing else.
                let _ = writeln!(
                    io::stderr(),
                    "completed {} of {seeds} seeds: {}",
                    totals.seeds,
                    totals.progress(elapsed)
                );
            }
            Self::Lines { .. } => {}
        }
    }

    fn end(self) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}

const SEEDS_PER_MESSAGE: u64 = 10;
const BETWEEN_LINES: Duration = Duration::from_secs(10);
