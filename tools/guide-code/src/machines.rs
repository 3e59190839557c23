//! The state machines that several pages use without defining them.

use std::collections::BTreeMap;

use quorate::StateMachine;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Seats {
    pub(crate) held: BTreeMap<i64, String>,
    pub(crate) sold: BTreeMap<i64, String>,
    pub(crate) sales: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Hold { seat: i64, who: String },
    Confirm { seat: i64, who: String },
    Release { seat: i64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    List,
}

impl StateMachine for Seats {
    type Command = Command;
    type Response = ();
    type Query = Query;
    type Answer = usize;

    fn apply(&mut self, _command: Command) {}

    fn query(&self, _query: Query) -> usize {
        self.sales
    }
}
