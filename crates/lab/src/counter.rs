//! The state machine of the lesson on state machine replication: arithmetic on the key `x`.
//!
//! The lesson breaks the rules on purpose. A command can bypass the log, and `random` is non-deterministic.

use std::fmt;

use bytes::Bytes;
use quorate_kv::{Command, KeyRange, Keyspace, Proposal, Put, Range};

use crate::Error;
use crate::command::{number, usage};
use crate::rng::Rng;

/// A command of the state machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Update {
    Increment,
    Double,
    Random,
    Set(u64),
}

impl Update {
    pub(crate) fn parse(words: &[&str]) -> Result<Self, Error> {
        match words {
            ["increment"] => Ok(Self::Increment),
            ["double"] => Ok(Self::Double),
            ["random"] => Ok(Self::Random),
            ["set", value] => number(value, 0..=MAX_VALUE).map(Self::Set),
            _ => Err(usage("propose")),
        }
    }

    /// The payload of a log entry.
    pub(crate) fn encode(self) -> Bytes {
        format!("{PREFIX}{self}").into()
    }

    /// Returns `None` for any other payload, such as a key-value command.
    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let text = str::from_utf8(payload.strip_prefix(PREFIX.as_bytes())?).ok()?;
        Self::parse(&text.split(' ').collect::<Vec<_>>()).ok()
    }

    /// A name that fits into a cell of the log table.
    pub(crate) fn label(self) -> String {
        match self {
            Self::Increment => "x+1".to_owned(),
            Self::Double => "x*2".to_owned(),
            Self::Random => "rand".to_owned(),
            Self::Set(value) => format!("x={value}"),
        }
    }
}

impl fmt::Display for Update {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Increment => f.write_str("increment"),
            Self::Double => f.write_str("double"),
            Self::Random => f.write_str("random"),
            Self::Set(value) => write!(f, "set {value}"),
        }
    }
}

/// The local state of one replica. The value itself is in the keyspace, so snapshots include it.
pub(crate) struct Counter {
    /// The applied commands and their results, starting with the latest `set`.
    pub(crate) history: Vec<(Update, u64)>,
    rng: Rng,
}

impl Counter {
    pub(crate) fn new(rng: Rng) -> Self {
        Self {
            history: Vec::new(),
            rng,
        }
    }

    /// Applies a command on this replica, and returns the new value of x.
    pub(crate) fn apply(&mut self, keyspace: &mut Keyspace, update: Update) -> u64 {
        let result = match update {
            Update::Increment => value(keyspace) + 1,
            Update::Double => value(keyspace) * 2,
            // Non-deterministic: each replica has its own random number generator.
            Update::Random => self.rng.below(RANDOM_VALUES),
            Update::Set(value) => {
                self.history.clear();
                value
            }
        };
        let result = result.min(MAX_VALUE);
        let put = Put::new(KEY, Bytes::from(result.to_string()));
        _ = keyspace.apply(Proposal::from(Command::Put(put)));
        self.history.push((update, result));
        result
    }

    /// The most recent commands with their results, such as "double → 4".
    pub(crate) fn recent(&self) -> Vec<String> {
        let omitted = self.history.len().saturating_sub(SHOWN_COMMANDS);
        let mut lines = Vec::new();
        if omitted > 0 {
            lines.push("…".to_owned());
        }
        for (update, result) in &self.history[omitted..] {
            lines.push(format!("{update} → {result}"));
        }
        lines
    }
}

/// The value of x, which is 0 initially.
pub(crate) fn value(keyspace: &Keyspace) -> u64 {
    let stored = || {
        let found = keyspace.range(&Range::new(KeyRange::Single(KEY))).ok()?;
        str::from_utf8(&found.kvs.first()?.value).ok()?.parse().ok()
    };
    stored().unwrap_or(0)
}

/// Random values are below this bound.
pub(crate) const RANDOM_VALUES: u64 = 100;
const MAX_VALUE: u64 = 999_999_999;
const SHOWN_COMMANDS: usize = 4;
const PREFIX: &str = "counter ";
const KEY: Bytes = Bytes::from_static(b"x");
