//! A user's own state machine in the simulator. [`Simulation`] is all that a user needs to know.
//!
//! ```text
//! search ─ cluster ─┬─ script       the steps of a seed
//!                   ├─ operator     carries them out, and ends the run
//!                   ├─ member × n   Driver, Storage, Saver and transfer around a `program`: the Applier of one release
//!                   ├─ clients      commands and queries, and the check of their answers
//!                   └─ reference    the machine itself as the model
//! ```
//!
//! The schedule, the network, the disks, the log's side and the delta debugging are those of Quorate's own runs. The
//! checks of Raft's rules are not: here Quorate is trusted, and the machine is under test.
//!
//! Left out: changes of the members, disks that fail, and machines other than `StateMachine`.

mod clients;
mod cluster;
mod member;
mod operator;
mod panics;
mod ports;
mod problem;
mod program;
mod random;
mod reference;
mod script;
mod search;
mod store;
mod text;

use std::fmt::{Debug, Display};
use std::ops::Range;
use std::panic::Location;

use quorate_node::application::sessions::Sessions;
use quorate_node::application::{StateMachine, Typed};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use problem::Counterexample;
pub use random::Random;

use program::{Around, Closures, Outcome, Program, Queries, Release};

/// Tests the state machine `S` in a simulated cluster.
///
/// The simulation exercises crashes, network partitions, power failures, snapshots and restarts. With
/// [`Self::upgrade_from`], it also tests an upgrade from `Old`, the state machine of your previous release.
///
/// All members run Quorate's production code in a single thread, using simulated time. A seed determines every
/// event in a run. The members are compared with a *reference replica*: an additional instance of your state
/// machine that applies the same log and never restarts. After each log entry, the simulation checks that:
///
/// - Every member has the same state as the reference replica had at the same log index.
/// - Every command response and query result matches the reference replica's and is not stale.
/// - The state is unchanged after it is serialized for a snapshot and deserialized again.
/// - The invariants that you added with [`Self::invariant`] hold.
///
/// When a run fails, the simulator shrinks it by removing steps that are not needed to trigger the failure. The
/// failure report lists the remaining steps and a shell command that reproduces them.
///
/// # Examples
///
/// ```
/// # use quorate_node::application::StateMachine;
/// use quorate_sim::Simulation;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Account {
///     balance: i64,
/// }
///
/// impl StateMachine for Account {
///     type Command = i64;
///     type Response = bool;
///     type Query = ();
///     type Answer = i64;
///
///     fn apply(&mut self, amount: i64) -> bool {
///         let is_covered = self.balance + amount >= 0;
///         self.balance += if is_covered { amount } else { 0 };
///         is_covered
///     }
///
///     fn query(&self, (): ()) -> i64 {
///         self.balance
///     }
/// }
///
/// Simulation::<Account>::new(|random, _state| random.range(-50..=50))
///     .queries(|_random| ())
///     .invariant(|account| account.balance >= 0)
/// #   .seeds(0..1)
///     .run();
/// ```
///
/// # Environment variables
///
/// These variables apply to every simulation in the test process:
///
/// - `QUORATE_SEEDS` overrides the number of seeds. For example, `QUORATE_SEEDS=1000` runs 1,000 seeds, beginning
///   at the start of the range set by [`Self::seeds`].
/// - `QUORATE_REPLAY` replays a single run. It accepts the same string as [`Self::replay`], which takes precedence
///   if both are set.
#[derive(derive_more::Debug)]
#[must_use = "a simulation does nothing until `run` is called"]
#[debug("Simulation({settings:?})")]
pub struct Simulation<S: StateMachine, Old: StateMachine = S> {
    new: Closures<S>,
    old: Option<Closures<Old>>,
    settings: Settings,
}

#[derive(Clone, Debug)]
struct Settings {
    seeds: Range<u64>,
    members: u64,
    steps: u64,
    replay: Option<String>,
}

/// Statistics for a successful simulation, summed over all runs.
///
/// Use these counts to verify that your command and query generators exercise the cases that you intend to test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of simulation runs, one per seed.
    pub runs: u64,
    /// The number of commands whose response was verified.
    pub commands: u64,
    /// The number of queries whose result was verified.
    pub queries: u64,
    /// The number of commands that were rejected because not all members supported them yet.
    pub refused_as_too_new: u64,
    /// The number of times that a member was shut down, was killed or lost power.
    pub restarts: u64,
    /// The number of times that a member lost power, which discards writes that were not synced to disk.
    pub power_cuts: u64,
    /// The number of snapshots transferred between members.
    pub snapshots_sent: u64,
    /// The number of times that a member was rolled back to the previous release.
    pub rollbacks: u64,
}

/// The return type of a closure passed to [`Simulation::invariant`].
///
/// The closure can report a violation by returning `false`, or by returning an `Err` whose message is included in
/// the failure report. A closure that uses `assert!` can return `()`.
pub trait InvariantResult {
    /// Converts the closure's return value to a `Result` that is `Ok` if the invariant holds.
    ///
    /// # Errors
    /// Returns a description of the violation if the invariant does not hold.
    fn into_result(self) -> Result<(), String>;
}

impl<S: StateMachine> Simulation<S> {
    /// Creates a simulation whose clients propose the commands generated by the `commands` closure.
    ///
    /// The closure receives a random number generator and a recent state of the state machine, so it can generate
    /// commands that refer to existing data. Use a small set of keys: commands then conflict more often, which
    /// exposes more bugs.
    ///
    /// With an embedded store, the closure is first called after `migrate` has initialized the store. In an upgrade
    /// test it also receives states of the previous version, because upgraded members serve clients before the migration.
    pub fn new(commands: impl Fn(&mut Random, &S) -> S::Command + 'static) -> Self {
        Self {
            new: Closures::new(commands),
            old: None,
            settings: Settings {
                seeds: 0..24,
                members: 3,
                steps: 100,
                replay: None,
            },
        }
    }

    /// Tests an upgrade to `S` from `Old`, the state machine of your previous release.
    ///
    /// Each run starts with all members on the previous release. The `commands` closure generates the commands that
    /// clients propose to members running that release.
    ///
    /// Consecutive seeds rotate through three scenarios:
    ///
    /// - A rolling upgrade.
    /// - A rolling upgrade that is rolled back halfway and then started again.
    /// - A shutdown of all members, followed by a restart with the new release.
    ///
    /// Until the new state machine version takes effect, both releases must apply every command identically, and
    /// each release must be able to deserialize the other's state.
    pub fn upgrade_from<Old: StateMachine>(
        self,
        commands: impl Fn(&mut Random, &Old) -> Old::Command + 'static,
    ) -> Simulation<S, Old> {
        Simulation {
            new: self.new,
            old: Some(Closures::new(commands)),
            settings: self.settings,
        }
    }
}

impl<S: StateMachine, Old: StateMachine> Simulation<S, Old> {
    /// Makes the simulated clients also send read-only queries, which the `queries` closure generates. By default,
    /// the clients send only commands.
    pub fn queries(mut self, queries: impl Fn(&mut Random) -> S::Query + 'static) -> Self
    where
        S::Query: Debug,
        S::Answer: Debug,
    {
        self.new.queries = Some(Queries {
            generate: Box::new(queries),
            show_query: |query| format!("{query:?}"),
            show_answer: |answer| Outcome::Text(format!("{answer:?}")),
        });
        self
    }

    /// Adds an invariant that the state must satisfy after every command and every timer. Call this method
    /// repeatedly to add several invariants.
    ///
    /// In an upgrade test or with an embedded store, invariants are checked only once the state has been migrated to
    /// the new version. With an embedded store, they are also checked on every member at the end of each run.
    /// See [`InvariantResult`] for the supported return types.
    #[track_caller]
    pub fn invariant<R: InvariantResult>(mut self, invariant: impl Fn(&S) -> R + 'static) -> Self {
        let invariant = Box::new(move |state: &S| invariant(state).into_result());
        self.new.invariants.push((Location::caller(), invariant));
        self
    }

    /// Sets the range of random seeds to test. Each seed produces one run. The default is `0..24`.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.settings.seeds = seeds;
        self
    }

    /// Sets the number of cluster members, from 1 to 9. The default is 3.
    pub fn members(mut self, members: u64) -> Self {
        self.settings.members = members;
        self
    }

    /// Sets the number of steps in each run. A step is an action such as a client request or an injected fault.
    /// Most steps propose a command. The default is 100.
    pub fn steps(mut self, steps: u64) -> Self {
        self.settings.steps = steps;
        self
    }

    /// Replays a single run instead of testing a range of seeds.
    ///
    /// `run` is the replay string from a failure report. For example, `"7:3,12"` selects steps 3 and 12 of seed 7.
    /// The string reproduces the same run as long as the command and query generators, the simulation settings and
    /// the Quorate release are unchanged.
    pub fn replay(mut self, run: &str) -> Self {
        self.settings.replay = Some(run.to_owned());
        self
    }

    fn try_in<M: Around<S>, N: Around<Old>>(self, has_sessions: bool) -> Result<Summary, Counterexample> {
        let setup = Setup {
            new: program::program::<S, M>(self.new),
            old: self.old.map(program::program::<Old, N>),
            has_sessions,
            settings: self.settings,
        };
        setup.run()
    }
}

impl<S: StateMachine<Response: Debug>, Old: StateMachine<Response: Debug>> Simulation<S, Old> {
    /// Runs the simulation and returns its statistics.
    ///
    /// # Panics
    /// Panics with the failure report if a run fails. Also panics if a setting is invalid, such as an empty seed
    /// range.
    #[track_caller]
    pub fn run(self) -> Summary {
        passed(self.try_run())
    }

    /// Runs the simulation like [`Self::run`], but returns a failed run as an error instead of panicking.
    ///
    /// # Errors
    /// Returns a [`Counterexample`] for the first run that fails.
    ///
    /// # Panics
    /// Panics if a setting is invalid, such as an empty seed range.
    pub fn try_run(self) -> Result<Summary, Counterexample> {
        self.try_in::<Typed<S>, Typed<Old>>(false)
    }
}

impl<S, Old> Simulation<S, Old>
where
    S: StateMachine<Response: Debug + Serialize + DeserializeOwned>,
    Old: StateMachine<Response: Debug + Serialize + DeserializeOwned>,
{
    /// Runs the simulation like [`Self::run`], for an application that uses client sessions to deduplicate
    /// commands. The simulated clients retry commands whose outcome is unknown.
    ///
    /// # Panics
    /// Panics with the failure report if a run fails. Also panics if a setting is invalid, such as an empty seed
    /// range.
    #[track_caller]
    pub fn run_with_sessions(self) -> Summary {
        passed(self.try_run_with_sessions())
    }

    /// Runs the simulation like [`Self::run_with_sessions`], but returns a failed run as an error instead of
    /// panicking.
    ///
    /// # Errors
    /// Returns a [`Counterexample`] for the first run that fails.
    ///
    /// # Panics
    /// Panics if a setting is invalid, such as an empty seed range.
    pub fn try_run_with_sessions(self) -> Result<Summary, Counterexample> {
        self.try_in::<Sessions<Typed<S>>, Sessions<Typed<Old>>>(true)
    }
}

#[track_caller]
fn passed(result: Result<Summary, Counterexample>) -> Summary {
    match result {
        Ok(summary) => summary,
        Err(counterexample) => panic!("{counterexample}"),
    }
}

impl<S: StateMachine> Closures<S> {
    fn new(commands: impl Fn(&mut Random, &S) -> S::Command + 'static) -> Self {
        Self {
            commands: Box::new(commands),
            queries: None,
            invariants: Vec::new(),
        }
    }
}

/// A simulation without the user's types.
struct Setup {
    new: Box<dyn Program>,
    old: Option<Box<dyn Program>>,
    has_sessions: bool,
    settings: Settings,
}

impl Setup {
    fn program(&self, release: Release) -> &dyn Program {
        match (release, &self.old) {
            (Release::Old, Some(old)) => &**old,
            (Release::Old | Release::New, _) => &*self.new,
        }
    }

    fn run(&self) -> Result<Summary, Counterexample> {
        let Settings { seeds, members, .. } = self.settings.clone();
        assert!(
            (1..=9).contains(&members),
            "`members` must be between 1 and 9, but is {members}"
        );
        let (from, to) = (self.program(Release::Old).version(), self.new.version());
        assert!(
            from <= to,
            "the state machine passed to `upgrade_from` has version {from}, which is higher than version \
             {to} of the new release; swap the two types"
        );
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let replay = self.settings.replay.clone();
        if let Some(run) = replay.or_else(|| variable("QUORATE_REPLAY")) {
            return search::replay(self, &run.parse().unwrap_or_else(|error| panic!("{error}")));
        }
        let seeds = variable("QUORATE_SEEDS").map_or(seeds.clone(), |count| match count.parse() {
            Ok(count) => seeds.start..seeds.start.saturating_add(count),
            Err(_) => panic!(
                "invalid QUORATE_SEEDS value {count:?}: expected the number of seeds to run, such as 1000"
            ),
        });
        assert!(
            !seeds.is_empty(),
            "the seed range {seeds:?} is empty; specify at least one seed"
        );
        search::search(self, seeds)
    }
}

impl InvariantResult for () {
    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl InvariantResult for bool {
    fn into_result(self) -> Result<(), String> {
        self.then_some(())
            .ok_or_else(|| "the invariant function returned false".to_owned())
    }
}

impl<E: Display> InvariantResult for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| error.to_string())
    }
}
