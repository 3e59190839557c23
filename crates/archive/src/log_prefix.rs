//! Fetches from other members the checksums of the entries just before this member's log.
//!
//! A leader continues a backup only if the backup's last entries are its own. A member that has just installed a
//! snapshot lacks some of those entries. If it became the leader, it would have to wait for the backup's lease and
//! leave a gap. So it names the entry before its log in its health reports, and a member that has that entry answers
//! with the checksums that end there.
//!
//! Invariants:
//!
//! - The checksums describe this cluster's log, and say nothing about the backup. By the Log Matching Property (thesis
//!   §3.5), two members that have an entry with the same index and term have the same entries before it.
//! - A witness neither asks nor answers, because its entries lack their commands.
//!
//! Nothing is stored, so a member asks again after a restart.

use quorate_node::health::{EntryChecksums, Verdict};
use quorate_node::storage::LogReader;
use quorate_raft::{EntryId, Index, MemberKind, Status};

use crate::error::ArchiveError;
use crate::recent::{read, read_recent};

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
    pub(crate) fn observe(&mut self, verdict: &Verdict, status: &Status, needs_after: Index) {
        if status.configuration.kind(status.id) == MemberKind::Witness {
            *self = Self::default();
            return;
        }

        let reports = verdict.members.values().map(|member| &member.backup);
        let answers = reports.clone().filter_map(|report| report.checksums);
        self.known = answers
            .chain(self.known)
            .filter(|checksums| checksums.last == status.base)
            .max_by_key(|checksums| checksums.newest_first().count());

        let lacks_entries = status.base.index > needs_after;
        self.wanted = (lacks_entries && self.known.is_none()).then_some(status.base);
        self.questions = reports
            .filter_map(|report| report.wanted_checksums)
            .filter(|id| id.index > status.base.index)
            .collect();
    }
}

/// Answers the first question about an entry that is in the local log.
pub(crate) fn answer(log: &LogReader, questions: &[EntryId]) -> Result<Option<EntryChecksums>, ArchiveError> {
    for &last in questions {
        let has_entry = read(log, last.index, last.index, 0)?.is_some_and(|entries| entries[0].id == last);
        if has_entry {
            let recent = read_recent(log, last.index, None)?;
            return Ok(Some(EntryChecksums::new(last, recent.sums())));
        }
    }
    Ok(None)
}
