//! The last backup in the `top` report: the newer of the continuous backup and the last snapshot sent to a client.
//!
//! Health decides whether the continuous backup works. It counts only while health has no finding about it.

use quorate::health::{Cause, Finding, Verdict};
use serde::Serialize;

use super::unix_time;
use crate::node::Node;

/// The newest backup that a member knows of.
#[derive(Serialize)]
pub(super) struct LastBackup {
    /// The time of the state that it holds, in seconds since 1970.
    time: u64,
    text: String,
    continuous: bool,
}

pub(super) fn last(node: &Node, verdict: &Verdict) -> Option<LastBackup> {
    let sent = node.usage.history.lock().last_backup().cloned();
    let snapshot = sent.map(|event| LastBackup {
        time: event.time,
        text: event.text,
        continuous: false,
    });
    snapshot
        .into_iter()
        .chain(continuous(verdict))
        .max_by_key(|backup| backup.time)
}

/// The first health finding about the continuous backup, on any member.
pub(super) fn problem(verdict: &Verdict) -> Option<&Finding> {
    verdict.findings.iter().find(|finding| {
        matches!(
            finding.cause,
            Cause::BackupBehind | Cause::BackupGap | Cause::BackupShared
        )
    })
}

fn continuous(verdict: &Verdict) -> Option<LastBackup> {
    let lag = verdict.backup_lag?;
    // A new cluster has a small lag and no finding even before anything has been stored.
    let is_empty = verdict.members.get(&verdict.node)?.archived_index.0 == 0;
    if is_empty || problem(verdict).is_some() {
        return None;
    }
    Some(LastBackup {
        time: unix_time().saturating_sub(lag.as_secs()),
        text: "continuous backup".to_owned(),
        continuous: true,
    })
}
