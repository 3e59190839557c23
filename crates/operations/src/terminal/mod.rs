//! What the commands share to talk to an operator: printing, signals, progress, and the syntax of times.

pub mod duration;
pub mod interrupt;
pub mod moment;
pub mod output;
mod restoring;
mod table;

#[doc(hidden)]
pub use restoring::{interruptible, progress, watch};
pub use table::Table;

use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// The format of a command's result.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Human-readable text
    Text,
    /// A single JSON object
    Json,
}

/// The texts of an error and its causes, without those that are part of the text before them.
#[doc(hidden)]
#[must_use]
pub fn describe(error: &anyhow::Error) -> String {
    error.chain().fold(String::new(), |text, cause| {
        let cause = cause.to_string();
        match text.as_str() {
            "" => cause,
            said if said.contains(&cause) => text,
            said => format!("{said}: {cause}"),
        }
    })
}

/// Shows the requests that are repeated, and that a restored state is not the last one that was written.
#[doc(hidden)]
pub fn show_warnings() {
    let lines = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false);
    let own = Targets::new().with_target("quorate", tracing::Level::WARN);
    // This fails if the process has a log already.
    let _ = lines.with_target(false).finish().with(own).try_init();
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn a_cause_is_said_once() {
        let error = anyhow!("in use")
            .context("cannot listen: in use; stop it")
            .context("cannot start a");
        assert_eq!(describe(&error), "cannot start a: cannot listen: in use; stop it");
        let error = anyhow!("refused").context("cannot reach a");
        assert_eq!(describe(&error), "cannot reach a: refused");
    }
}
