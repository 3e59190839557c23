//! Looks for data that is newer than this member's, in its peers and in the continuous backup.
//!
//! A `recover` line in the members file selects one member's log, up to the entry that the line names, as the data of
//! a new cluster. That cluster then takes over the backup, so any newer writes would be lost without notice.
//!
//! # Invariants
//!
//! - A line is not acted on while a reachable source has later entries of its cluster, or the backup shows a
//!   *successor*: a cluster that was restored or recovered from this one.
//! - An unreachable source blocks nothing, because a disaster may have destroyed it. A backup that only needs
//!   another key does.

use std::time::Duration;

use quorate_raft::{EntryId, Index, MemberKind};

use super::Lifecycle;
use crate::health::RUN_RECOVERY;
use crate::managed::{Answers, Recovery, State, Wanted};
use crate::source::{Slot, Source, SourceId};
use crate::startup::{BackupCheck, BackupFailure, BackupReader, successor_among};

/// Whether a `recover` line that matches this member may take effect.
pub(super) enum LineVerdict {
    Allowed,
    /// A peer is busy, or the check has blocked, so that its inputs are outdated. A later round decides.
    Postponed,
    Refused(Objection),
}

/// The reason why a `recover` line is ignored, and the operator's alternatives.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Objection {
    #[error(
        "{0} has newer data. Delete the line. Then add the line that the newer member logs, if any, or \
         {RUN_RECOVERY}"
    )]
    NewerPeer(SourceId),
    #[error("{0} has newer data. Delete the line, and {RUN_RECOVERY}. {WITHOUT_BACKUP}")]
    NewerBackup(SourceId),
    #[error("the continuous backup may have newer data, but cannot be read: {0}. {WITHOUT_BACKUP}")]
    Key(String),
}

/// The result of comparing a `recover` line with the backup.
pub(super) struct CheckedLine {
    line: Recovery,
    at: Duration,
    objection: Option<Objection>,
}

impl Lifecycle {
    /// Makes the process compare its data with the continuous backup.
    pub fn set_backup_reader(&mut self, reader: BackupReader) {
        self.backup_reader = Some(reader);
    }

    pub(super) fn check_line(
        &mut self,
        line: &Recovery,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> LineVerdict {
        if let Some(peer) = newer_peer(line, wanted, answers) {
            return LineVerdict::Refused(Objection::NewerPeer(peer));
        }
        if answers.has_busy_peer() {
            return LineVerdict::Postponed;
        }
        let Some(read_backup) = &self.backup_reader else {
            return LineVerdict::Allowed;
        };
        // Only a leader extends the backup, so no objection can arise later. But an operator can remove one.
        if let Some(checked) = self.checked_line.as_ref().filter(|checked| checked.line == *line) {
            let Some(objection) = &checked.objection else {
                return LineVerdict::Allowed;
            };
            if now < checked.at + BACKUP_RECHECK_INTERVAL {
                return LineVerdict::Refused(objection.clone());
            }
        }

        let earlier = self.checked_line.take().filter(|checked| checked.line == *line);
        let objection = match read_backup(BackupCheck::Recovery) {
            Ok(lineages) => self.newer_lineage(line, &lineages).map(Objection::NewerBackup),
            Err(BackupFailure::Key(error)) => Some(Objection::Key(error)),
            // An outage does not refute what an earlier read has shown.
            Err(BackupFailure::Unavailable | BackupFailure::OutdatedKey) => {
                earlier.and_then(|checked| checked.objection)
            }
        };
        self.checked_line = Some(CheckedLine {
            line: line.clone(),
            at: now,
            objection: objection.clone(),
        });
        objection.map_or(LineVerdict::Postponed, LineVerdict::Refused)
    }

    fn newer_lineage(&self, line: &Recovery, lineages: &[Source]) -> Option<SourceId> {
        let longer = lineages.iter().find(|lineage| {
            // The backup has only committed entries.
            let log = lineage.data.log.as_ref();
            log.is_some_and(|log| log.cluster == line.cluster && is_newer(line, log.last, log.last.index))
        });
        let newer = successor_among(lineages, line.cluster, self.directory.disk().as_ref()).or(longer)?;
        Some(newer.id.clone())
    }
}

/// Returns a listed member whose log is newer than the one that `line` selects.
pub(super) fn newer_peer(line: &Recovery, wanted: &Wanted, answers: &Answers) -> Option<SourceId> {
    // A witness stores no commands, so its entries cannot be recovered.
    let mut peers = wanted
        .members()
        .iter()
        .filter(|listed| listed.kind == MemberKind::Full);
    let peer = peers.find(|listed| {
        let data = answers
            .provenance_at(&listed.address)
            .filter(|data| data.cluster == line.cluster);
        // Releases up to 0.2.1 report only these indexes.
        let committed = match answers.0.get(&listed.address).map(|answer| &answer.state) {
            Some(State::Member(peer)) if peer.cluster == line.cluster => {
                peer.commit_index.min(peer.durable_index)
            }
            Some(State::Member(_) | State::Unjoined(_)) | None => Index::ZERO,
        };
        is_newer(line, data.map_or(EntryId::ZERO, |data| data.last), committed)
    })?;
    Some(SourceId::Member(peer.name.clone(), Slot::Current))
}

/// Applies Raft's election rule (paper §5.4.1). Without a quorum, an abandoned entry of a later term could win under
/// that rule, so committed entries count regardless of their term.
fn is_newer(line: &Recovery, last: EntryId, committed: Index) -> bool {
    last > line.last || committed > line.last.index
}

/// How often a backup that blocks this member is read again. This is longer than a read may take.
pub(super) const BACKUP_RECHECK_INTERVAL: Duration = Duration::from_secs(20);
const WITHOUT_BACKUP: &str = "To follow the line and lose the writes that only the backup has, restart this \
    member with a new backup location, or with none";
