//! Tries seeds until one fails, and leaves out the steps that the failure does not need.
//!
//! A machine that is not deterministic may pass a run that it has failed before. So shrinking makes several rounds, and
//! a replay several attempts.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use super::cluster::{self, Failed, Record};
use super::problem::{Counterexample, Kind};
use super::{Setup, Summary};
use crate::shrink::minimize;

/// A run: a seed, and the numbers of the steps that are taken. Written as `7` for all steps, or as `7:3,12`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) seed: u64,
    pub(super) steps: Option<BTreeSet<u64>>,
}

pub(super) fn search(setup: &Setup, seeds: Range<u64>) -> Result<Summary, Counterexample> {
    let mut summary = Summary::default();
    for seed in seeds {
        if let Err(failed) = cluster::run(setup, &Run { seed, steps: None }, &mut summary) {
            return Err(report(seed, shrink(setup, seed, failed)));
        }
    }
    Ok(summary)
}

pub(super) fn replay(setup: &Setup, run: &Run) -> Result<Summary, Counterexample> {
    if run.steps.is_none() {
        return search(setup, run.seed..run.seed.saturating_add(1));
    }
    let mut summary = Summary::default();
    for _ in 0..ATTEMPTS {
        summary = Summary::default();
        cluster::run(setup, run, &mut summary).map_err(|failed| report(run.seed, failed))?;
    }
    Ok(summary)
}

/// The end of a run has commands and a restart of its own, which can stand in for steps. That makes some failures
/// shorter and others longer, so both are tried.
fn shrink(setup: &Setup, seed: u64, failed: Failed) -> Failed {
    let with_end = leave_out(setup, seed, failed.clone(), MOST_RUNS, |_| true);
    if !with_end.record.has_reached_end {
        return with_end;
    }
    let without_end = leave_out(setup, seed, failed, MOST_RUNS_WITHOUT_END, |record| {
        !record.has_reached_end
    });
    std::cmp::min_by_key(without_end, with_end, |failed| failed.record.story.len())
}

fn leave_out(
    setup: &Setup,
    seed: u64,
    mut best: Failed,
    most_runs: u32,
    counts: fn(&Record) -> bool,
) -> Failed {
    let mut runs = 0..most_runs;
    for _ in 0..ROUNDS {
        minimize(best.record.taken.clone(), |steps| {
            runs.next()?;
            let run = Run {
                seed,
                steps: Some(steps),
            };
            let failed = cluster::run(setup, &run, &mut Summary::default()).err();
            best =
                failed.filter(|failed| failed.problem.kind == best.problem.kind && counts(&failed.record))?;
            Some(best.record.taken.clone())
        });
    }
    best
}

fn report(seed: u64, failed: Failed) -> Counterexample {
    let mut problem = failed.problem.text;
    if failed.problem.kind == Kind::Quorate {
        problem += "\nThis is probably a bug in Quorate rather than in your state machine. Please report it.";
    }
    let steps = Some(failed.record.taken.into_iter().collect());
    Counterexample {
        seed,
        problem,
        steps: failed.record.story,
        replay: Run { seed, steps }.to_string(),
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        let Some(steps) = &self.steps else { return Ok(()) };
        write!(
            f,
            ":{}",
            Vec::from_iter(steps.iter().map(u64::to_string)).join(",")
        )
    }
}

impl FromStr for Run {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |part: &str| {
            let wrong = |_| {
                format!(
                    "invalid replay string {text:?}: expected a seed such as 7, or a value from a failure \
                     report such as 7:3,12"
                )
            };
            part.trim().parse().map_err(wrong)
        };
        let (seed, steps) = text
            .split_once(':')
            .map_or((text, None), |(seed, steps)| (seed, Some(steps)));
        let steps = steps.map(|steps| steps.split_terminator(',').map(number).collect());
        Ok(Self {
            seed: number(seed)?,
            steps: steps.transpose()?,
        })
    }
}

const ATTEMPTS: u32 = 8;
const ROUNDS: u32 = 2;
const MOST_RUNS: u32 = 400;
const MOST_RUNS_WITHOUT_END: u32 = 40;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::{Rng, Stream};

    #[test]
    fn any_text_is_refused_or_names_a_run_that_prints_as_itself() {
        let rng = &mut Rng::new(1, Stream::Config);
        let mut accepted = 0;
        for _ in 0..2_000 {
            let parts = ["7", "12", ":", ",", " ", "é", "99999999999999999999"];
            let text: String = (0..rng.below(6)).map(|_| *rng.pick(&parts)).collect();
            match text.parse::<Run>() {
                Ok(run) => {
                    assert_eq!(run.to_string().parse(), Ok(run));
                    accepted += 1;
                }
                Err(error) => assert!(error.contains("invalid replay string"), "{error}"),
            }
        }
        assert!(accepted > 100);
        assert_eq!("7:".parse::<Run>().unwrap().steps, Some(BTreeSet::new()));
    }
}
