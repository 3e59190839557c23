//! Fetches from other members the checksums of the entries just before this member's log.
//!
//! A leader continues a backup only if the backup's last entries are its own. A member that has just installed a
//! snapshot lacks some of those entries. If it became the leader, it would have to start a new lineage and leave a gap.
//! So it names the entry before its log in its health reports. Its leader, or a follower if it leads, answers with the
//! checksums that end there.
//!
//! Invariants:
//!
//! - The checksums describe this cluster's log, and say nothing about the backup. By the Log Matching Property (thesis
//!   §3.5), two members that have an entry with the same index and term have the same entries before it.
//! - An answer counts only between a leader and its follower. After a rollback of the majority, a member that refuses
//!   to follow can have another history with the same indexes and terms.
//! - A member does not answer with entries that lack their commands, as those of a witness do.
//!
//! Nothing is stored, so a member asks again after a restart.

use quorate_node::health::{BackupReport, EntryChecksums};
use quorate_node::storage::LogReader;
use quorate_raft::{EntryId, Index, MemberKind, NodeId, Payload, Status};

use crate::error::ArchiveError;
use crate::objects::Recent;
use crate::recent::read_newest_first;

/// One member's questions and answers.
#[derive(Debug, Default)]
pub(crate) struct LogPrefix {
    /// The entry before the local log, if its checksums are needed and unknown.
    pub(crate) wanted: Option<EntryId>,
    /// The checksums that end just before the local log.
    pub(crate) known: Option<EntryChecksums>,
    /// The entries that other members ask about.
    pub(crate) questions: Vec<EntryId>,
    /// The answer to one of the questions. The others follow once that member has stopped asking.
    pub(crate) answer: Option<EntryChecksums>,
}

impl LogPrefix {
    /// Reads the members' latest reports. The backup needs the entries after `needs_after`.
    pub(crate) fn observe(
        &mut self,
        reports: impl Iterator<Item = (NodeId, BackupReport)> + Clone,
        status: &Status,
        needs_after: Index,
    ) {
        self.known = reports
            .clone()
            .filter(|(node, _)| shares_log_prefix(status, *node, status.base.index))
            .filter_map(|(_, report)| report.checksums)
            .chain(self.known)
            .filter(|checksums| checksums.last == status.base)
            .max_by_key(|checksums| checksums.newest_first().count());

        let stores_data = status.configuration.kind(status.id) != MemberKind::Witness;
        let lacks_entries = stores_data && status.base.index > needs_after;
        self.wanted = (lacks_entries && self.known.is_none()).then_some(status.base);
        // A member that would ignore the answer keeps asking, so it must not delay the questions of the others.
        self.questions = reports
            .filter_map(|(node, report)| Some((node, report.wanted_checksums?)))
            .filter(|(node, id)| id.index > status.base.index && shares_log_prefix(status, *node, id.index))
            .map(|(_, id)| id)
            .collect();
    }
}

/// Whether Raft has found that `peer` has the same log as this member, at least up to `last`.
fn shares_log_prefix(status: &Status, peer: NodeId, last: Index) -> bool {
    let is_followed = status.leader == Some(peer) && status.refuses.is_none();
    let follower = status.progress.get(&peer);
    is_followed || follower.is_some_and(|follower| follower.match_index >= last)
}

/// Answers the first question about an entry that is in the local log.
pub(crate) fn answer(log: &LogReader, questions: &[EntryId]) -> Result<Option<EntryChecksums>, ArchiveError> {
    for &last in questions {
        if let Some(checksums) = read_checksums(log, last)? {
            return Ok(Some(checksums));
        }
    }
    Ok(None)
}

fn read_checksums(log: &LogReader, last: EntryId) -> Result<Option<EntryChecksums>, ArchiveError> {
    let mut sums = Vec::new();
    for entry in read_newest_first(log, last.index) {
        let entry = entry?;
        let is_another_entry = sums.is_empty() && entry.id != last;
        if is_another_entry || matches!(entry.payload, Payload::Stripped) {
            return Ok(None);
        }
        sums.push(Recent::checksum(&entry));
    }
    Ok((!sums.is_empty()).then(|| EntryChecksums::new(last, &sums)))
}
