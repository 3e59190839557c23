//! Many runs on all cores.
//!
//! - Each run has one thread and follows from its seed alone. The number of threads changes only the order of the
//!   results.
//! - Each thread takes the lowest seed that no other has taken.
//! - [`crate::Marks::check`] says what the runs must reach together.
//!
//! Left out: clocks. Callers measure the speed themselves.

use std::num::NonZeroUsize;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::mpsc;
use std::thread;

use quorate_wal::locks::Mutex;

use crate::profile::Options;
use crate::run::{Failure, Report, run};

/// The result of a run.
pub type Verdict = Result<Report, Box<Failure>>;

/// Runs `seeds` on as many threads as there are cores, each with the result of `options` for it.
///
/// Passes the results to `each` as they come. If `each` breaks off, no further seed is begun.
pub fn soak(
    seeds: RangeInclusive<u64>,
    options: impl Fn(u64) -> Options + Sync,
    each: impl FnMut(Verdict) -> ControlFlow<()>,
) {
    soak_with(seeds, |seed| run(seed, &options(seed)), each);
}

/// As [`soak`], with a function that runs a seed, for example in a [`Scenario`](crate::Scenario).
pub fn soak_with(
    seeds: RangeInclusive<u64>,
    run: impl Fn(u64) -> Verdict + Sync,
    each: impl FnMut(Verdict) -> ControlFlow<()>,
) {
    let first = seeds.start();
    let last = seeds.end();
    assert!(
        first <= last,
        "the seed range {first}..={last} is empty; specify at least one seed"
    );
    let untaken = Mutex::new(seeds);
    let next = || untaken.lock().next();
    let (sender, verdicts) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZeroUsize::get) {
            let (sender, next, run) = (sender.clone(), &next, &run);
            scope.spawn(move || {
                while let Some(seed) = next() {
                    // The receiver is gone: the soak has been broken off.
                    if sender.send(run(seed)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        // A break drops the receiver, which ends the threads.
        let _ = verdicts.into_iter().try_for_each(each);
    });
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::profile::Kind;

    fn calm(_seed: u64) -> Options {
        Options {
            kind: Kind::Calm,
            duration: Duration::from_millis(300),
            ..Options::default()
        }
    }

    #[test]
    fn every_seed_is_run_once() {
        let mut seeds = Vec::new();
        soak(7..=12, calm, |verdict| {
            seeds.push(verdict.unwrap_or_else(|failure| panic!("{failure}")).seed);
            ControlFlow::Continue(())
        });
        assert_eq!(seeds.len(), 6);
        assert_eq!(seeds.into_iter().collect::<BTreeSet<_>>(), (7..=12).collect());
    }

    #[test]
    fn whoever_has_seen_enough_breaks_off() {
        let mut verdicts = 0;
        soak(0..=u64::MAX / 4, calm, |_| {
            verdicts += 1;
            ControlFlow::Break(())
        });
        assert_eq!(verdicts, 1);
    }
}
