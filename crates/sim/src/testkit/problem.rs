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
            text: format!("A disk that works is reported as failed: {error}"),
        }
    }
}

/// A run that fails, made as small as the simulator could. It prints as a report for people.
#[derive(Clone)]
#[non_exhaustive]
pub struct Counterexample {
    /// The seed.
    pub seed: u64,
    /// What is wrong, and what to do about it.
    pub problem: String,
    /// What happened up to then, a sentence for each step.
    pub steps: Vec<String>,
    /// The text that repeats this run, in [`Simulation::replay`](super::Simulation::replay) or `QUORATE_REPLAY`.
    pub replay: String,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "The simulation fails with seed {}.\n\n{}\n",
            self.seed, self.problem
        )?;
        if !self.steps.is_empty() {
            writeln!(f, "These steps lead to it:")?;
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
            "To run them again: QUORATE_REPLAY={} cargo test {test}",
            self.replay
        )?;
        write!(f, "To keep them as a test, add `.replay({:?})`.", self.replay)
    }
}

// As `Display`, so that `unwrap` prints the report.
impl fmt::Debug for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Counterexample {}
