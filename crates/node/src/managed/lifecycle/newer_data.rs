//! Looks for data that is newer than this member's, in its peers and in the continuous backup.
//!
//! A `recover` line in the members file selects one member's log, up to the entry that the line names, as the data of
//! a new cluster. That cluster then takes over the backup, so any newer writes would be lost without notice.
//!
//! # Invariants
//!
//! - A line is not acted on while a reachable source has later entries of its cluster, or the backup shows a
//!   *successor*: a cluster that was restored or recovered from this one.
//! - An unreachable source blocks nothing, because a disaster may have destroyed it.

use quorate_raft::{EntryId, Index, MemberKind};

use super::Lifecycle;
use crate::codec::frame::ClusterId;
use crate::managed::{Answers, Recovery, State, Wanted};
use crate::source::{Slot, Source, SourceId};
use crate::storage::ancestry::Ancestry;

/// A function that returns the latest state of each lineage in the continuous backup. It may block for a bounded time.
/// If the backup is unreadable, it reports that to the operator and returns nothing.
pub type BackupReader = Box<dyn Fn(BackupCheck) -> Vec<Source> + Send + Sync>;

/// The occasion on which the continuous backup is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupCheck {
    /// A node is about to start. This is routine, so the wait must be short.
    Start,
    /// A `recover` line is about to take effect.
    Recovery,
}

/// Whether a `recover` line that matches this member may take effect.
pub(super) enum LineVerdict {
    Allowed,
    /// The check has blocked, so the node's status and the answers are outdated. The next round decides.
    Postponed,
    /// This source has newer data.
    Outdated(SourceId),
}

impl Lifecycle {
    /// Makes the process compare its data with the continuous backup.
    pub fn set_backup_reader(&mut self, reader: BackupReader) {
        self.backup_reader = Some(reader);
    }

    pub(super) fn check_line(&mut self, line: &Recovery, wanted: &Wanted, answers: &Answers) -> LineVerdict {
        if let Some(peer) = newer_peer(line, wanted, answers) {
            return LineVerdict::Outdated(peer);
        }
        let Some(read_backup) = &self.backup_reader else {
            return LineVerdict::Allowed;
        };
        // Only a leader writes to the backup, so one read per line is enough.
        if let Some((checked, newer)) = &self.checked_line
            && checked == line
        {
            return newer.clone().map_or(LineVerdict::Allowed, LineVerdict::Outdated);
        }

        let lineages = read_backup(BackupCheck::Recovery);
        let longer = lineages.iter().find(|lineage| {
            // The backup has only committed entries.
            let log = lineage.data.log.as_ref();
            log.is_some_and(|log| log.cluster == line.cluster && is_newer(line, log.last, log.last.index))
        });
        let newer = self.successor_among(&lineages, line.cluster).or(longer);
        self.checked_line = Some((line.clone(), newer.map(|lineage| lineage.id.clone())));
        LineVerdict::Postponed
    }

    /// Returns the cluster that has taken over the continuous backup from `cluster`, if there is one.
    pub(super) fn successor_in_backup(&self, cluster: ClusterId) -> Option<ClusterId> {
        let read_backup = self.backup_reader.as_ref()?;
        self.successor_among(&read_backup(BackupCheck::Start), cluster)?
            .data
            .cluster()
    }

    fn successor_among<'a>(&self, lineages: &'a [Source], cluster: ClusterId) -> Option<&'a Source> {
        let newest = lineages.iter().max_by_key(|lineage| &lineage.id)?;
        let writer = newest.data.cluster().filter(|writer| *writer != cluster)?;
        // Only a related cluster can add a lineage to a backup. An unrelated backup is a wrong setting, which health
        // checks report, and must not cause an outage.
        let follows_own_lineage = lineages
            .iter()
            .any(|lineage| lineage.data.cluster() == Some(cluster));
        let is_related = follows_own_lineage || newest.data.ancestry.ancestors.contains_key(&cluster);
        // An ancestor that has come back also starts a new lineage, but does not supersede this cluster.
        let own = Ancestry::read(self.directory.disk().as_ref()).unwrap_or_default();
        (is_related && !own.ancestors.contains_key(&writer)).then_some(newest)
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
        let Some(answer) = answers.0.get(&listed.address) else {
            return false;
        };
        let data = answer
            .provenance
            .as_ref()
            .filter(|data| data.cluster == line.cluster);
        // Releases up to 0.2.1 report only these indexes.
        let committed = match &answer.state {
            State::Member(peer) if peer.cluster == line.cluster => peer.commit_index.min(peer.durable_index),
            State::Member(_) | State::Unjoined(_) => Index::ZERO,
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
