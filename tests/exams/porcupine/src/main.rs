//! Gives histories to the crate `porcupine-rs`, and prints its verdict on each: `Ok`, `Illegal` or `Unknown`.
//!
//! A line of the input is the history of one key: a JSON list of `[begun, ended, found, left]`. An operation has found
//! one value, and has left the same or another. `ended` is null if the operation got no answer. 0 is a missing key.

use std::time::Duration;

use porcupine_rs::{Model, Operation, check_operations_timeout};

#[derive(Clone)]
struct Register;

#[derive(Clone, Debug)]
struct Swap {
    found: u64,
    left: u64,
    is_answered: bool,
}

impl Model for Register {
    type State = u64;
    type Op = Swap;
    type Metadata = ();

    fn init() -> u64 {
        0
    }

    fn step(value: &u64, swap: &Swap) -> (bool, u64) {
        match *value == swap.found {
            true => (true, swap.left),
            false => (!swap.is_answered, *value),
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for line in std::io::stdin().lines() {
        let history: Vec<(i64, Option<i64>, u64, u64)> = serde_json::from_str(&line?)?;
        let history = Vec::from_iter(history.into_iter().map(|(begun, ended, found, left)| Operation {
            client_id: None,
            call_time: begun,
            return_time: ended.unwrap_or(i64::MAX),
            op: Swap {
                found,
                left,
                is_answered: ended.is_some(),
            },
            metadata: None,
        }));
        println!(
            "{:?}",
            check_operations_timeout::<Register>(&history, Duration::from_secs(300))
        );
    }
    Ok(())
}
