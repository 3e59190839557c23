//! Mistakes within one version of a machine.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_node::application::StateMachine;
use quorate_node::application::supervisor::Context;
use quorate_sim::Simulation;
use serde::{Deserialize, Serialize};

use super::{check_found, machine};

#[derive(Default, Serialize, Deserialize)]
struct Pool {
    free: HashSet<u8>,
}

#[derive(Serialize, Deserialize)]
enum PoolCommand {
    Fill,
    TakeAny,
}

machine! { for Pool: PoolCommand => ();
    fn apply(&mut self, command: PoolCommand) {
        match (command, self.free.iter().next().copied()) {
            (PoolCommand::TakeAny, Some(any)) => _ = self.free.remove(&any),
            // So many that all copies practically never take the same.
            (PoolCommand::Fill | PoolCommand::TakeAny, _) => self.free.extend(0..=255),
        }
    }
}

#[test]
fn taking_from_a_hash_set_is_found() {
    let simulation = Simulation::<Pool>::new(|random, _| match random.chance(20) {
        true => PoolCommand::Fill,
        false => PoolCommand::TakeAny,
    });
    let parts = [
        "replicas diverged after the command",
        "TakeAny",
        "`state.free`",
        "`HashSet`",
    ];
    // Which runs fail is left to chance, and so is the number of steps.
    check_found(simulation.try_run(), usize::MAX, &parts);
}

#[derive(Serialize, Deserialize)]
struct Founded {
    name: u64,
}

impl Default for Founded {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self {
            name: NEXT.fetch_add(1, Ordering::Relaxed),
        }
    }
}

machine! { for Founded: () => ();
    fn apply(&mut self, (): ()) {}
}

#[test]
fn different_first_states_are_found() {
    let result = Simulation::<Founded>::new(|_, _| ()).try_run();
    check_found(
        result,
        0,
        &["before the first command", "`state.name`", "`Default` must"],
    );
}

/// Its states are equal, so only the members' own comparison sees that their timers are not.
#[derive(Default, Serialize, Deserialize)]
struct Reminders;

machine! { for Reminders: () => ();
    fn apply_with(&mut self, (): (), context: &mut Context<'_, Self>) {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("{:09}", NEXT.fetch_add(1, Ordering::Relaxed));
        context.set_timer(name, Duration::from_secs(1 << 30), ());
    }
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn the_members_themselves_notice_that_they_differ() {
    let result = Simulation::<Reminders>::new(|_, _| ()).steps(20).try_run();
    check_found(
        result,
        8,
        &["stopped", "differs in `(the timers)` from the state of"],
    );
}

/// It is written as a tuple of numbers, and read as a text.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Rule {
    Ban { address: IpAddr },
}

fn ban(last: u8) -> Rule {
    Rule::Ban {
        address: [10, 0, 0, last].into(),
    }
}

#[derive(Default, Serialize, Deserialize)]
struct RuleAsCommand;

machine! { for RuleAsCommand: Rule => ();
    fn apply(&mut self, _: Rule) {}
}

#[derive(Default, Serialize, Deserialize)]
struct RuleInState {
    rules: Vec<Rule>,
}

machine! { for RuleInState: u8 => ();
    fn apply(&mut self, last: u8) {
        self.rules.push(ban(last));
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Nested {
    limit: Option<Option<u8>>,
}

machine! { for Nested: Option<Option<u8>> => ();
    fn apply(&mut self, limit: Option<Option<u8>>) {
        self.limit = Some(limit.flatten());
    }
}

#[test]
fn a_command_that_is_not_read_back_as_written_is_found() {
    for (result, value) in [
        (Simulation::<RuleAsCommand>::new(|_, _| ban(1)).try_run(), "Ban"),
        (
            Simulation::<Nested>::new(|_, _| Some(None)).try_run(),
            "Some(None)",
        ),
    ] {
        check_found(result, 1, &["`propose` rejected", value]);
    }
}

#[test]
fn a_state_that_is_not_read_back_as_written_is_found() {
    for (result, value) in [
        (Simulation::<RuleInState>::new(|_, _| 1).try_run(), "Ban"),
        (Simulation::<Nested>::new(|_, _| None).try_run(), "Some(None)"),
    ] {
        check_found(result, 1, &["does not survive a serialization round trip", value]);
    }
}

/// A snapshot loses its count, which only queries show.
#[derive(Default, Serialize, Deserialize)]
struct Tags {
    tags: BTreeSet<u8>,
    #[serde(skip)]
    count: usize,
}

impl StateMachine for Tags {
    type Command = u8;
    type Response = ();
    type Query = usize;
    type Answer = usize;

    fn apply(&mut self, tag: u8) {
        assert!(tag != 13, "unlucky tag");
        self.count += usize::from(self.tags.insert(tag));
    }

    fn query(&self, share: usize) -> usize {
        self.count / share
    }
}

fn tags() -> Simulation<Tags> {
    Simulation::new(|random, _| random.range(0..9))
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_field_that_snapshots_skip_is_found_by_a_query_after_a_restart() {
    let result = tags().queries(|_| 1).steps(12).try_run();
    check_found(
        result,
        5,
        &["not linearizable", "#[serde(skip)]", "receives the query 1"],
    );
}

#[test]
fn a_panic_is_reported_with_its_location_and_its_cause() {
    let result = Simulation::<Tags>::new(|_, _| 13).try_run();
    check_found(
        result,
        1,
        &[
            "panicked while running the command 13",
            "unlucky tag",
            "mistakes.rs",
        ],
    );
    check_found(
        tags().queries(|_| 0).try_run(),
        1,
        &["`query` panicked on the query 0", "divide by zero"],
    );
    let result = Simulation::<Tags>::new(|random, _| random.range(1..1)).try_run();
    check_found(result, 0, &["not empty", "mistakes.rs"]);
}

#[test]
fn a_broken_invariant_shrinks_to_the_commands_that_break_it_and_is_replayed() {
    let simulation = || tags().invariant(|state| assert!(!state.tags.is_superset(&[2, 5].into()), "2 and 5"));
    let found = check_found(
        simulation().try_run(),
        2,
        &["mistakes.rs", "2 and 5", "proposes 2", "proposes 5"],
    );
    assert!(
        found
            .to_string()
            .contains(&format!("QUORATE_REPLAY={} cargo test", found.replay))
    );
    let again = simulation()
        .seeds(99..100)
        .replay(&found.replay)
        .try_run()
        .unwrap_err();
    assert_eq!(again.to_string(), found.to_string());
}
