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

use quorate_node::{Sessions, StateMachine, Typed};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use problem::Counterexample;
pub use random::Random;

use program::{Around, Closures, Outcome, Program, Queries, Release};

/// Tests your state machine `S` in a simulated cluster: under crashes, partitions, power cuts, snapshots and restarts,
/// and through an upgrade from its previous version `Old`.
///
/// The members run Quorate's production code in one thread, on virtual time. A seed decides the whole run. After each
/// entry of the log the simulation checks that
///
/// - every member has the state of a single copy that has applied the same commands,
/// - every response and every answer is that copy's, and is not out of date,
/// - the state is read back from a snapshot as it was written, and
/// - your invariants hold.
///
/// A run that fails is shrunk to a few steps, which are printed together with the command that repeats them.
///
/// ```
/// # use quorate_node::StateMachine;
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
/// Two variables of the environment change every simulation of a test run. `QUORATE_SEEDS=1000` tries that many seeds,
/// and `QUORATE_REPLAY` does what [`Self::replay`] does.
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

/// What the runs of a simulation have done. It shows whether the generators reach what they are meant to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of runs.
    pub runs: u64,
    /// The commands whose response was checked.
    pub commands: u64,
    /// The queries whose answer was checked.
    pub queries: u64,
    /// The commands that were refused because not all members knew them yet.
    pub refused_as_too_new: u64,
    /// The number of times that a member was stopped, was killed or lost its power.
    pub restarts: u64,
    /// The number of times that a member lost its power, and with it all that it had not synced.
    pub power_cuts: u64,
    /// The snapshots that one member has sent to another.
    pub snapshots_sent: u64,
    /// The number of times that a member went back to the previous release.
    pub rollbacks: u64,
}

/// What an invariant may return: a `bool`, a `Result` with a message, or nothing if it uses `assert!`.
pub trait InvariantResult {
    /// Converts the value.
    ///
    /// # Errors
    /// If the invariant does not hold.
    fn into_result(self) -> Result<(), String>;
}

impl<S: StateMachine> Simulation<S> {
    /// A simulation whose clients propose what `commands` returns.
    ///
    /// The generator also gets a recent state, for commands that name something in it. Few different keys make commands
    /// collide, which finds more.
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

    /// Begins each run with members of the previous release `Old`, whose clients propose what `commands` returns.
    ///
    /// The seeds take turns: a rolling upgrade, one that is rolled back halfway and begun again, and a stop of all
    /// members with a start of the new release. Until the new version is in effect, both releases must apply every
    /// command alike, and must read each other's states.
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
    /// Lets the clients also ask the queries that `queries` returns.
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

    /// Adds a condition that must hold after every command and every timer. In an upgrade it must hold from the
    /// migration on.
    #[track_caller]
    pub fn invariant<R: InvariantResult>(mut self, invariant: impl Fn(&S) -> R + 'static) -> Self {
        let invariant = Box::new(move |state: &S| invariant(state).into_result());
        self.new.invariants.push((Location::caller(), invariant));
        self
    }

    /// Sets the seeds that are tried. The default is `0..24`.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.settings.seeds = seeds;
        self
    }

    /// Sets the number of members, from 1 to 9. The default is 3.
    pub fn members(mut self, members: u64) -> Self {
        self.settings.members = members;
        self
    }

    /// Sets the number of steps in a run. Most steps are commands. The default is 100.
    pub fn steps(mut self, steps: u64) -> Self {
        self.settings.steps = steps;
        self
    }

    /// Makes only the run that a failure has printed, such as `"7:3,12"`. It stays the same run as long as the
    /// generators, the settings and the release of Quorate do.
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
    /// Runs the simulation.
    ///
    /// # Panics
    /// With the report, if a run fails. Also if a setting is wrong.
    #[track_caller]
    pub fn run(self) -> Summary {
        passed(self.try_run())
    }

    /// As [`Self::run`], but returns a run that fails.
    ///
    /// # Errors
    /// If a run fails.
    pub fn try_run(self) -> Result<Summary, Counterexample> {
        self.try_in::<Typed<S>, Typed<Old>>(false)
    }
}

impl<S, Old> Simulation<S, Old>
where
    S: StateMachine<Response: Debug + Serialize + DeserializeOwned>,
    Old: StateMachine<Response: Debug + Serialize + DeserializeOwned>,
{
    /// As [`Self::run`], for a program that uses sessions. Clients repeat a command whose outcome is unknown.
    ///
    /// # Panics
    /// With the report, if a run fails. Also if a setting is wrong.
    #[track_caller]
    pub fn run_with_sessions(self) -> Summary {
        passed(self.try_run_with_sessions())
    }

    /// As [`Self::run_with_sessions`], but returns a run that fails.
    ///
    /// # Errors
    /// If a run fails.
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
            "`members` is {members}: choose 1 to 9"
        );
        let (from, to) = (self.program(Release::Old).version(), self.new.version());
        assert!(
            from <= to,
            "`upgrade_from` has version {from} and the new release {to}: exchange the two types"
        );
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let replay = self.settings.replay.clone();
        if let Some(run) = replay.or_else(|| variable("QUORATE_REPLAY")) {
            return search::replay(self, &run.parse().unwrap_or_else(|error| panic!("{error}")));
        }
        let seeds = variable("QUORATE_SEEDS").map_or(seeds.clone(), |count| match count.parse() {
            Ok(count) => seeds.start..seeds.start.saturating_add(count),
            Err(_) => panic!("QUORATE_SEEDS is {count:?}: write the number of seeds to try, such as 1000"),
        });
        assert!(
            !seeds.is_empty(),
            "the seeds {seeds:?} are none, so nothing would be tested"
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
        self.then_some(()).ok_or_else(|| "it returns false".to_owned())
    }
}

impl<E: Display> InvariantResult for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| error.to_string())
    }
}
