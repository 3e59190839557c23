//! Looks for many deliberate bugs, one on each core at a time.

use crate::{Options, Output, report};
use anyhow::{Context, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_hunt::{Hunt, hunt, hunt_in_machine, hunt_in_model};
use quorate_mutants::Mutant;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// A search that has ended, and how long it took.
pub(super) struct SearchResult {
    pub(super) hunt: Hunt,
    /// The violation that the exhaustive model or a `Simulation` has found. No profile is tried then.
    elsewhere: Option<Finding>,
    pub(super) took: Duration,
}

/// The violation that revealed an injected bug.
#[derive(Clone)]
pub(super) struct Finding {
    /// The stable title of the invariant, for JSON output.
    pub(super) title: String,
    /// What the invariant requires, for text output.
    pub(super) requirement: String,
    pub(super) detail: String,
}

impl SearchResult {
    /// The violation that revealed the bug, if the bug was found.
    pub(super) fn finding(&self) -> Option<Finding> {
        let by_seed = self.hunt.caught.as_ref().map(|failure| Finding {
            title: failure.broken(),
            requirement: failure.requirement(),
            detail: failure.detail.clone(),
        });
        by_seed.or_else(|| self.elsewhere.clone())
    }
}

/// Looks for the chosen bugs, and prints the results.
pub(super) fn run(options: &Options) -> anyhow::Result<()> {
    let mutants = wanted(&options.only)?;
    let last = options.seed.checked_add(options.seeds.get());
    let last = last.with_context(|| format!("--seed {} leaves no room for so many seeds", options.seed))?;
    // A panic of the code under test is a finding like any other, and is part of the result.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let ended = hunt_all(&mutants, &(options.seed..last));
    std::panic::set_hook(hook);
    let report = match options.output {
        Output::Text => report::to_text(&ended),
        Output::Json => format!("{}\n", report::to_json(&ended)),
    };
    io::stdout().write_all(report.as_bytes())?;
    verdict(&ended, options.seeds.get())
}

fn wanted(names: &[String]) -> anyhow::Result<Vec<Mutant>> {
    if names.is_empty() {
        return Ok(Mutant::ALL.to_vec());
    }
    let parsed = names.iter().map(|name| name.parse());
    Ok(parsed.collect::<Result<_, _>>()?)
}

/// Searches on all cores; the results come in the order of `mutants`.
fn hunt_all(mutants: &[Mutant], seeds: &Range<u64>) -> Vec<SearchResult> {
    let next = AtomicUsize::new(0);
    let progress = progress_bar(mutants.len() as u64);
    let (sender, ended) = mpsc::channel();
    let mut ended: Vec<SearchResult> = thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZeroUsize::get) {
            let (sender, next) = (sender.clone(), &next);
            scope.spawn(move || {
                while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::SeqCst)) {
                    let started = Instant::now();
                    let in_model = hunt_in_model(*mutant).map(|it| Finding {
                        title: it.invariant.to_string(),
                        requirement: it.requirement(),
                        detail: it.detail,
                    });
                    let in_machine = hunt_in_machine(*mutant).map(|it| Finding {
                        title: "one time".to_owned(),
                        requirement: "the cluster time must not follow a single incorrect clock".to_owned(),
                        detail: it.problem,
                    });
                    let elsewhere = in_model.or(in_machine);
                    let hunt = hunt(*mutant, if elsewhere.is_some() { 0..0 } else { seeds.clone() });
                    let took = started.elapsed();
                    // This fails only if the receiver has gone, when the program ends.
                    let _ = sender.send(SearchResult {
                        hunt,
                        elsewhere,
                        took,
                    });
                }
            });
        }
        drop(sender);
        ended.into_iter().inspect(|_| progress.inc(1)).collect()
    });
    progress.finish_and_clear();
    ended.sort_by_key(|ended| ended.hunt.mutant);
    ended
}

fn verdict(ended: &[SearchResult], seeds: u64) -> anyhow::Result<()> {
    let missed = ended.iter().filter(|ended| ended.finding().is_none());
    let missed: Vec<String> = missed.map(|ended| ended.hunt.mutant.to_string()).collect();
    ensure!(
        missed.is_empty(),
        "{seeds} seeds did not find {}; try more with --seeds, and if that does not help either, \
         the fault is in the simulator",
        missed.join(", ")
    );
    let unsound = ended.iter().flat_map(|ended| &ended.hunt.unsound).next();
    ensure!(
        unsound.is_none(),
        "a seed fails without any deliberate bug; replay it: {}",
        unsound.map_or("", |failure| &failure.replay)
    );
    Ok(())
}

fn progress_bar(mutants: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} mutations {elapsed}")
        .expect("the template is a constant that parses");
    ProgressBar::new(mutants).with_style(style)
}
