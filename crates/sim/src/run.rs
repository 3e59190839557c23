//! A run, from its seed to its result.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::clients::Counts;
use crate::digest::Digest;
use crate::fault::Fault;
use crate::incident::Incident;
use crate::invariant::{Invariant, Violation};
use crate::liveness::ServiceRule;
use crate::marks::Marks;
use crate::profile::{Options, Profile, Size};
use crate::requirement::describe;
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::world::{Wiring, World};

/// The result of a run that found nothing wrong.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The profile that the seed drew from the options.
    pub profile: Box<Profile>,
    /// The length of the run in virtual time.
    pub time: Time,
    /// The number of events.
    pub events: u64,
    /// The number of times that each fault happened.
    pub faults: BTreeMap<Fault, u64>,
    /// The number of times that each mark was reached.
    pub marks: Marks,
    /// The number of the clients' operations, by outcome.
    pub operations: Counts,
    /// The hash over all events: equal for two runs of one seed.
    pub hash: Digest,
    /// The last lines of the trace, as many as were asked for.
    pub lines: Vec<String>,
}

/// The result of a run in which an invariant did not hold.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The profile that the seed drew from the options.
    pub profile: Box<Profile>,
    /// The invariant that does not hold.
    pub invariant: Invariant,
    /// The nodes and values that contradict it.
    pub detail: String,
    /// The virtual time at which this was found.
    pub time: Time,
    /// The hash over all events up to then.
    pub hash: Digest,
    /// All incidents up to then.
    pub incidents: Vec<Incident>,
    /// The last lines of the trace, as many as were asked for.
    pub lines: Vec<String>,
    /// The command that repeats the run.
    pub replay: String,
}

impl Failure {
    /// The promise of service that is broken, if it is one. Its name begins [`Self::detail`].
    #[must_use]
    pub fn rule(&self) -> Option<ServiceRule> {
        ServiceRule::split(&self.detail).map(|(rule, _)| rule)
    }

    /// The stable title of the violated service rule or invariant, for machine-readable output.
    #[must_use]
    pub fn broken(&self) -> String {
        self.rule()
            .map_or_else(|| self.invariant.to_string(), |rule| rule.to_string())
    }

    /// The ID of the violated service rule or invariant, and a sentence that states what must hold.
    #[must_use]
    pub fn requirement(&self) -> String {
        describe(self.invariant, &self.detail).requirement
    }

    /// A human-readable summary: the seed, the time, the violated requirement and what the checker observed.
    #[must_use]
    pub fn summary(&self) -> String {
        let description = describe(self.invariant, &self.detail);
        format!("seed {} failed at {}: {description}", self.seed, self.time)
    }
}

/// Runs a cluster from `seed`: first with faults, then healed. At the end the clients' history is checked.
///
/// # Errors
/// If an invariant does not hold.
pub fn run(seed: u64, options: &Options) -> Result<Report, Box<Failure>> {
    Scenario::Ordinary.run(seed, options)
}

/// Runs `seed` and returns up to `most_lines` lines of it as the TLA+ module `Run`, for the specification.
///
/// The run differs from the one that [`run`] makes of the seed: each input is a step of its own, and there are no
/// snapshots.
///
/// # Errors
/// If an invariant does not hold.
pub fn spec_trace(seed: u64, options: &Options, most_lines: usize) -> Result<String, Box<Failure>> {
    let mut world = World::new(seed, options, (Scenario::Ordinary, Wiring::Sound));
    world.env_mut().record_for_spec(most_lines);
    run_world(&mut world, seed, options)?;
    Ok(world
        .env()
        .spec_trace()
        .map(|trace| trace.module())
        .unwrap_or_default())
}

/// Runs a cluster that is assembled as `wiring` says, in a scenario.
pub(crate) fn run_wired(
    seed: u64,
    options: &Options,
    wiring: (Scenario, Wiring),
) -> Result<Report, Box<Failure>> {
    run_world(&mut World::new(seed, options, wiring), seed, options)
}

fn run_world(world: &mut World, seed: u64, options: &Options) -> Result<Report, Box<Failure>> {
    // A failed assertion of the code under test is a finding like any other: it must be reported with its seed.
    let ran = catch_unwind(AssertUnwindSafe(|| world.run(options.duration)));
    let verdict = match ran {
        Ok(verdict) => verdict.and_then(|()| world.check_history()),
        Err(panic) => Err(Invariant::Assertion.violation(message_of(panic.as_ref()))),
    };
    let lines = world.env().trace().lines().map(str::to_owned).collect();
    match verdict {
        Ok(()) => Ok(Report {
            seed,
            profile: Box::new(world.env().profile().clone()),
            time: world.env().now(),
            events: world.env().trace().events(),
            faults: world.fault_counts(),
            marks: world.env().marks().clone(),
            operations: world.operation_counts(),
            hash: world.env().trace().hash(),
            lines,
        }),
        Err(Violation { invariant, detail }) => Err(Box::new(Failure {
            seed,
            profile: Box::new(world.env().profile().clone()),
            invariant,
            detail,
            time: world.env().now(),
            hash: world.env().trace().hash(),
            incidents: world.all_incidents(),
            lines,
            replay: replay(seed, options, world.env().scenario()),
        })),
    }
}

/// The command that runs `seed` again with the same options.
pub(crate) fn replay(seed: u64, options: &Options, scenario: Scenario) -> String {
    let mut command = format!(
        "quorate sim replay {seed} --profile {}",
        scenario.profile(options.kind)
    );
    if let Size::Exactly(nodes) = options.size {
        command += &format!(" --nodes {nodes}");
    }
    if options.duration != Options::default().duration {
        command += &format!(" --faults-for {}", options.duration.as_secs());
    }
    command + &options.edits.to_string()
}

pub(crate) fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("panic without a message").to_owned()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts {
            answered,
            unknown,
            refused,
        } = self.operations;
        writeln!(f, "seed {}: {}", self.seed, self.profile)?;
        writeln!(
            f,
            "  {} simulated, {} events, trace hash {}",
            self.time, self.events, self.hash
        )?;
        write!(
            f,
            "  client operations: {answered} completed, {unknown} with unknown outcome, {refused} rejected; \
             injected faults:"
        )?;
        if self.faults.is_empty() {
            write!(f, " none")?;
        }
        self.faults
            .iter()
            .try_for_each(|(fault, count)| write!(f, " {fault} {count}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        writeln!(f, "{}", self.summary())?;
        writeln!(f, "  {}", self.profile)?;
        write!(f, "to reproduce the failure, run: {}", self.replay)
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    //! The simulator proves that it notices: each wiring below is wrong in one way.

    use std::time::Duration;

    use super::*;
    use crate::profile::Kind;

    /// Tries seeds until one of them breaks any of the invariants `wanted`.
    fn check_found(wiring: Wiring, options: &Options, wanted: &[Invariant]) {
        let mut found = Vec::new();
        for seed in 0..MOST_SEEDS {
            if let Err(failure) = run_wired(seed, options, (Scenario::Ordinary, wiring)) {
                let command = format!("quorate sim replay {seed}");
                assert!(failure.to_string().contains(&command), "{failure}");
                found.push(failure.invariant);
            }
            if found.iter().any(|invariant| wanted.contains(invariant)) {
                return;
            }
        }
        panic!("{wiring:?} is wrong, and {MOST_SEEDS} seeds found only {found:?}");
    }

    fn short() -> Options {
        Options {
            duration: Duration::from_secs(6),
            ..Options::default()
        }
    }

    fn sized(nodes: u64) -> Options {
        Options {
            size: Size::Exactly(nodes),
            ..short()
        }
    }

    #[test]
    fn a_log_that_reports_before_it_syncs_is_found_out() {
        let wanted = [Invariant::DurableOnQuorum, Invariant::DurablePromise];
        check_found(Wiring::PersistedBeforeSync, &short(), &wanted);
    }

    #[test]
    fn a_disk_that_lies_about_its_syncs_is_found_out_after_a_crash() {
        check_found(Wiring::LyingDisk, &short(), &[Invariant::Recovery]);
    }

    #[test]
    fn a_state_machine_that_skips_entries_is_found_out() {
        let calm = Options {
            kind: Kind::Calm,
            ..sized(3)
        };
        check_found(Wiring::ForgetfulMachine, &calm, &[Invariant::EqualState]);
    }

    #[test]
    fn votes_that_count_more_than_once_are_found_out() {
        let wanted = [Invariant::ElectionSafety, Invariant::VotersOnly];
        check_found(Wiring::ForgedVotes, &sized(5), &wanted);
    }

    #[test]
    fn reads_that_ask_nobody_are_found_out_to_be_stale() {
        check_found(Wiring::StaleReads, &sized(3), &[Invariant::Linearizable]);
    }

    #[test]
    #[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
    fn writes_that_are_repeated_after_an_unknown_outcome_are_found_out() {
        check_found(Wiring::RepeatedWrites, &sized(3), &[Invariant::OnceOnly]);
    }

    #[test]
    #[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
    fn a_cluster_that_never_heals_is_found_out() {
        check_found(Wiring::EndlessFaults, &sized(3), &[Invariant::Progress]);
    }

    const MOST_SEEDS: u64 = 60;
}
