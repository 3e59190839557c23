//! Users' machines in the simulator: their mistakes are found or harmless, and correct ones pass.

#![allow(clippy::disallowed_types, reason = "users have hash maps and times of day")]

mod correct;
mod mistakes;
mod upgrades;

use std::ops::Range;

use quorate_sim::{Counterexample, Summary};

/// The seeds that a correct machine must pass: one for each kind of upgrade, or many in the long tests.
fn seeds() -> Range<u64> {
    match std::env::var_os("QUORATE_LONG_TESTS") {
        Some(_) => 0..100,
        None => 0..3,
    }
}

/// Checks that a simulation fails within `most_steps`, and that its report has all of `parts`.
#[track_caller]
fn check_found(result: Result<Summary, Counterexample>, most_steps: usize, parts: &[&str]) -> Counterexample {
    let found = result.expect_err("the mistake is found");
    let report = found.to_string();

    for part in parts {
        assert!(report.contains(part), "{part:?} is missing in: {report}");
    }
    assert!(
        found.steps.len() <= most_steps,
        "more than {most_steps} steps: {report}"
    );
    found
}

/// Implements `StateMachine` for a type without queries.
macro_rules! machine {
    ($(<const $version:ident>)? for $state:ty: $command:ty => $response:ty; $($items:item)*) => {
        impl<$(const $version: u32)?> quorate_node::application::StateMachine for $state {
            type Command = $command;
            type Response = $response;
            type Query = ();
            type Answer = ();

            fn query(&self, (): ()) {}

            $($items)*
        }
    };
}
use machine;
