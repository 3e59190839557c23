//! The laboratory: a small cluster of the production core, driver, log and keyspace, which a person steers.
//!
//! - A [`Script`] is a seed and a list of timed commands, written as the fragment of a URL. It decides the whole
//!   [`Run`]: the trace is the same in a browser and natively.
//! - A command that is refused changes nothing.
//! - Time only goes forward here. The page goes back by copies of its memory, and a terminal by a replay.
//! - This crate has no deliberate bugs. The page's WebAssembly is built in the copy of the workspace that has them.
//!
//! Reading order: `command` and `request` are the language; `cluster` carries it out on `server`s and a `network`,
//! watched by `safety`; `run` adds a `lesson` and its `progress`; `tally`, `refusal` and `explanation` say why things
//! happen; `view` and `api` serve the page in `web/`.
//!
//! Left out: the search for bugs (`quorate-sim`), the encoding of messages, leases and users.

#![forbid(unsafe_code)]

pub mod api;
#[cfg(not(target_family = "wasm"))]
pub mod page;

mod client;
mod cluster;
mod command;
mod counter;
mod explanation;
mod guidance;
mod journal;
mod lesson;
mod machine;
mod narration;
mod network;
mod phrase;
mod ports;
mod progress;
mod refusal;
mod request;
mod rng;
mod run;
mod safety;
mod script;
mod server;
mod tally;
mod view;

pub use command::{HELP, Help};
pub use guidance::{Ending, Guidance};
pub use journal::Note;
pub use lesson::{Choice, Lesson, Step, StepKind};
pub use run::{Bugs, Run, Tracing};
pub use safety::{Invariant, Violation};
pub use script::Script;

/// A time or a duration on the virtual clock, in milliseconds.
pub type Millis = u64;

/// The longest run: half an hour.
pub const MAX_TIME: Millis = 30 * 60 * 1000;

/// The reason why a command, a URL or a lesson is refused, as a sentence for its author.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    pub(crate) fn new(reason: impl ToString) -> Self {
        Self(reason.to_string())
    }
}

/// Returns an [`Error`] with a formatted reason.
macro_rules! refuse {
    ($($reason:tt)*) => { return Err($crate::Error::new(format!($($reason)*))) };
}
pub(crate) use refuse;

/// Converts the errors of the production code. On a disk without faults only a deliberate bug causes them.
macro_rules! from_errors {
    ($($source:ty),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                Self::new(error)
            }
        }
    )*};
}
from_errors!(
    std::io::Error,
    quorate_node::apply::ApplyFailure,
    quorate_node::contract::SnapshotError,
    quorate_node::transfer::TransferError,
    quorate_node::storage::StorageError,
    quorate_node::member::StartFailure,
    quorate_raft::ConfigError
);
