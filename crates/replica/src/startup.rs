//! Log levels for conditions that are normal while a cluster starts.
//!
//! Members rarely start at the same time, so missing peers are logged at the info level during a grace period.
//! A condition that outlasts the grace period is logged again as a warning. Only logging is affected.

use std::time::Duration;

/// The level at which a condition is logged. Include it in log throttling keys, so that an info message does
/// not suppress the later warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Severity {
    Info,
    Warning,
}

impl Severity {
    /// Returns the severity of a normal startup condition that is observed `elapsed` after startup.
    pub(crate) fn after(elapsed: Duration) -> Self {
        if elapsed < GRACE_PERIOD {
            Self::Info
        } else {
            Self::Warning
        }
    }
}

/// How long the other members may take to start before their absence is logged as a warning.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(30);
