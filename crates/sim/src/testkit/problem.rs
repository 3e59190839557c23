//! What a run can find, and the report that a user reads.

use std::fmt;

use quorate_node::storage::StorageError;

/// The finding that ends a run.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    pub(super) kind: Kind,
    pub(super) text: String,
}

/// The kind of a problem. A smaller run counts only if it finds the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Invariant,
    Panic,
    CommandEncoding,
    StateEncoding,
    /// A member's state differs from the reference.
    States,
    /// A response or an answer differs from the reference.
    Answers,
    /// The two releases apply an entry differently.
    Rules,
    Migration,
    /// A member goes on, but its health names a trouble with the machine.
    Trouble,
    /// A member stops by itself, or does not start.
    Stopped,
    /// The healed cluster does not come to rest.
    Stuck,
    /// No machine can cause it.
    Quorate,
}

impl Kind {
    pub(super) fn found<T>(self, text: String) -> Result<T, Problem> {
        Err(Problem { kind: self, text })
    }
}

impl From<StorageError> for Problem {
    fn from(error: StorageError) -> Self {
        Self {
            kind: Kind::Quorate,
            text: format!("A storage error occurred although no disk fault was injected: {error}"),
        }
    }
}

/// A failed simulation run, reduced to the fewest steps that the simulator found to reproduce the failure.
///
/// Both `Display` and `Debug` format the counterexample as a human-readable failure report.
#[derive(Clone)]
#[non_exhaustive]
pub struct Counterexample {
    /// The seed of the failed run.
    pub seed: u64,
    /// A description of the failure, with advice on how to fix it where available.
    pub problem: String,
    /// The steps that led to the failure, in order, each described in one sentence.
    pub steps: Vec<String>,
    /// The string that reproduces this run. Pass it to [`Simulation::replay`](super::Simulation::replay), or set
    /// the `QUORATE_REPLAY` environment variable to it.
    pub replay: String,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "The simulation failed with seed {}.\n\n{}\n",
            self.seed, self.problem
        )?;
        if !self.steps.is_empty() {
            writeln!(f, "Steps that led to the failure:")?;
            (1..)
                .zip(&self.steps)
                .try_for_each(|(number, step)| writeln!(f, "{number:>3}. {step}"))?;
            writeln!(f)?;
        }
        // The test harness names each thread after its test.
        let thread = std::thread::current();
        let test = thread.name().filter(|name| *name != "main").unwrap_or_default();
        writeln!(
            f,
            "To reproduce the failure, run: QUORATE_REPLAY={} cargo test {test}",
            self.replay
        )?;
        write!(
            f,
            "To keep this run as a regression test, add `.replay({:?})` to the simulation.",
            self.replay
        )
    }
}

// As `Display`, so that `unwrap` prints the report.
impl fmt::Debug for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Counterexample {}
