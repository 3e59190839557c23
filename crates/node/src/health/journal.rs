//! Decides which changes of the verdict are logged.
//!
//! - A trouble is logged when it begins, but at most once a minute. One that came back sooner is logged when the
//!   minute is over, if it is still there.
//! - Its end is logged if its beginning was.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::NodeId;

use super::finding::{Cause, Finding};
use super::verdict::Verdict;
use crate::timeouts::LOG_PERIOD;

/// The troubles that have been logged.
#[derive(Debug, Default)]
pub struct Journal {
    logged: BTreeMap<Key, Logged>,
}

/// A line for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A trouble has begun.
    Began(Finding),
    /// A trouble is over. The finding is the last that was made of it.
    Ended(Finding),
}

type Key = (Option<NodeId>, Cause, Option<NodeId>);

#[derive(Debug)]
struct Logged {
    at: Duration,
    /// The latest finding, until the end is logged.
    open: Option<Finding>,
}

impl Journal {
    /// The lines to log for a new verdict.
    pub fn changes(&mut self, verdict: &Verdict, now: Duration) -> Vec<Change> {
        let mut changes = Vec::new();
        for (logged_key, logged) in &mut self.logged {
            let present = verdict
                .findings
                .iter()
                .find(|finding| key(finding) == *logged_key);
            match (present, &mut logged.open) {
                (Some(finding), Some(open)) => open.clone_from(finding),
                (Some(_), None) => {}
                (None, open) => changes.extend(open.take().map(Change::Ended)),
            }
        }
        self.logged
            .retain(|_, logged| logged.open.is_some() || now < logged.at + LOG_PERIOD);
        for finding in &verdict.findings {
            self.logged.entry(key(finding)).or_insert_with(|| {
                changes.push(Change::Began(finding.clone()));
                let open = Some(finding.clone());
                Logged { at: now, open }
            });
        }
        changes
    }
}

fn key(finding: &Finding) -> Key {
    (finding.member, finding.cause, finding.peer)
}
