//! Looks for a seed of the simulator that finds a deliberate bug (crate `quorate-mutants`).
//!
//! - The bugs are in a copy of the workspace only: `cargo run -p xtask -- mutants` makes it and runs this crate there.
//! - A seed finds a bug if its run fails with the bug switched on and not without.
//! - Every bug is looked for among the same seeds, in order, and all bugs of an area with the same options.
//!   The kinds of run take turns. Bugs of forgetting, of the keyspace, of limping, of space, of
//!   managed members, of the backup, of recovery and of startup are looked for in the profiles for these.

#![forbid(unsafe_code)]

use std::ops::Range;
use std::time::Duration;

use quorate_mutants::{Area, Mutant, Switch};
use quorate_node::application::StateMachine;
use quorate_sim::model::{Bounds, Counterexample, Flaw, Start, explore_from, explore_reads};
use quorate_sim::{Failure, Kind, Options, Report, Scenario, Simulation, Time};
use serde::{Deserialize, Serialize};

/// The result of the search for a bug.
#[derive(Debug)]
pub struct Hunt {
    /// The bug.
    pub mutant: Mutant,
    /// The number of seeds tried.
    pub seeds: u64,
    /// The total virtual time of the runs, without those that are in [`Hunt::unsound`].
    pub time: Duration,
    /// The failure by which a seed found the bug; none if no seed has.
    pub caught: Option<Box<Failure>>,
    /// The failures without any bug switched on: the code or the simulator is wrong.
    pub unsound: Vec<Box<Failure>>,
}

/// The result of one seed for a bug.
#[derive(Debug)]
pub enum Verdict {
    /// It found the bug.
    Caught(Box<Failure>),
    /// It saw nothing wrong.
    Missed(Box<Report>),
    /// It fails without any bug switched on.
    Unsound(Box<Failure>),
}

/// Tries `seeds` until one finds `mutant`.
#[must_use]
pub fn hunt(mutant: Mutant, seeds: Range<u64>) -> Hunt {
    let mut hunt = Hunt {
        mutant,
        seeds: 0,
        time: Duration::ZERO,
        caught: None,
        unsound: Vec::new(),
    };
    for seed in seeds {
        hunt.seeds += 1;
        match try_seed(mutant, seed, &options(mutant, seed)) {
            Verdict::Missed(report) => hunt.time += report.time.since(Time::START),
            Verdict::Unsound(failure) => hunt.unsound.push(failure),
            Verdict::Caught(failure) => {
                hunt.time += failure.time.since(Time::START);
                hunt.caught = Some(failure);
                break;
            }
        }
    }
    hunt
}

/// Searches the exhaustive model for a stale read that `mutant` causes.
#[must_use]
pub fn hunt_stale_read(mutant: Mutant) -> Option<Counterexample> {
    let _switch = Switch::on(mutant);
    Bounds::of_reads()
        .iter()
        .find_map(|(bounds, reads)| explore_reads(bounds, *reads).counterexample)
}

/// Searches the exhaustive model for a bug that needs a leader to come back while a log is fetched, which random runs
/// seldom reach. Returns `None` for all other bugs.
#[must_use]
pub fn hunt_in_model(mutant: Mutant) -> Option<Counterexample> {
    let starts = [
        (Mutant::M83, Start::AnswerWaits),
        (Mutant::M84, Start::LogToFetch),
    ];
    let (_, start) = starts.into_iter().find(|(known, _)| *known == mutant)?;
    let _switch = Switch::on(mutant);
    Bounds::of_fetched_logs()
        .iter()
        .find_map(|bounds| explore_from(start, bounds, Flaw::None).counterexample)
}

/// Looks for the bug in the cluster's time with the seeds of a [`Simulation`], because only users' machines have that
/// time. Returns `None` for all other bugs.
#[must_use]
pub fn hunt_in_machine(mutant: Mutant) -> Option<quorate_sim::Counterexample> {
    if mutant != Mutant::M146 {
        return None;
    }

    let _switch = Switch::on(mutant);
    Simulation::<Idle>::new(|_, _| ()).try_run().err()
}

/// A machine that can have no bug of its own.
#[derive(Default, Serialize, Deserialize)]
struct Idle;

impl StateMachine for Idle {
    type Command = ();
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

/// Runs `seed` with `mutant` switched on; if that fails, also without.
#[must_use]
pub fn try_seed(mutant: Mutant, seed: u64, options: &Options) -> Verdict {
    let scenario = scenario(mutant.area());
    let run = |seed, options| scenario.run(seed, options);
    let with_bug = {
        let _switch = Switch::on(mutant);
        run(seed, options)
    };
    match with_bug {
        Ok(report) => Verdict::Missed(Box::new(report)),
        Err(failure) => match run(seed, options) {
            Ok(_) => Verdict::Caught(failure),
            Err(unsound) => Verdict::Unsound(unsound),
        },
    }
}

fn scenario(area: Area) -> Scenario {
    match area {
        Area::Limping => Scenario::Limping,
        Area::Space => Scenario::Filling,
        Area::Healing => Scenario::Healing,
        Area::Backup => Scenario::Backup,
        Area::Recovery => Scenario::Recovery,
        Area::Startup => Scenario::Startup,
        Area::Vote
        | Area::Append
        | Area::Snapshot
        | Area::Membership
        | Area::Client
        | Area::Forgetting
        | Area::Keyspace => Scenario::Ordinary,
    }
}

/// The options with which `quorate sim run` runs `seed`.
fn options(mutant: Mutant, seed: u64) -> Options {
    let kind = match mutant.area() {
        Area::Forgetting => Kind::Forgetting,
        Area::Keyspace => Kind::Keyspace,
        Area::Limping | Area::Space | Area::Healing | Area::Backup | Area::Recovery | Area::Startup => {
            Kind::default()
        }
        Area::Vote | Area::Append | Area::Snapshot | Area::Membership | Area::Client => Kind::of_seed(seed),
    };
    Options {
        kind,
        ..Options::default()
    }
}
