//! Detects a cluster that has a leader, but has lost committed entries that its continuous backup still has.
//!
//! This happens if all members are restored from volume snapshots. Their logs agree, so Raft notices nothing.
//!
//! The backup has only committed entries, and every quorum includes a member that stores them. A quorum without them
//! therefore proves the loss, provided that it was asked after the backup was read. Once the members' logs have grown
//! past the end of the backup, their summaries may no longer show the difference. The leader then finds it by
//! comparing checksums, and the members report that lineage.

use super::{LogSummary, Source, SourceId, Survey};

impl Survey {
    /// Returns a backup lineage with entries that its serving cluster did not have when the members reported.
    ///
    /// That is normal for a busy cluster, unless [`Self::was_backup_read_first`]. To find out, survey the members
    /// again, keep the description of the backup, and set that field.
    #[must_use]
    pub fn backup_ahead(&self) -> Option<&Source> {
        let lineages = self
            .external
            .iter()
            .filter(|source| matches!(source.id, SourceId::Backup(_)));
        let newest = lineages.clone().max_by_key(|source| &source.id)?;
        let cluster = newest.data.cluster()?;
        let mut serving = self.reports.values().filter(|report| report.serves(cluster));
        if serving.any(|report| {
            report
                .diverged_lineage
                .is_some_and(|it| newest.id == SourceId::Backup(Some(it)))
        }) {
            return Some(newest);
        }

        // If a copy of the cluster has written one lineage, the members may be continuing another.
        let mut logs = lineages
            .filter_map(|source| source.data.log.as_ref())
            .filter(|log| log.cluster == cluster);
        logs.all(|log| self.serving_quorum_lacks(log)).then_some(newest)
    }

    /// Returns the backup lineage that proves a loss of committed entries.
    pub(super) fn proof_of_rollback(&self) -> Option<&Source> {
        self.backup_ahead().filter(|_| self.was_backup_read_first)
    }

    fn serving_quorum_lacks(&self, backup: &LogSummary) -> bool {
        let serving = self
            .reports
            .values()
            .filter(|report| report.serves(backup.cluster));
        let copies = serving.filter_map(|report| report.current());
        let mut logs = copies.clone().filter_map(|data| data.log.as_ref());
        if logs.any(|log| log.covers(backup, backup.committed)) {
            return false;
        }
        let memberships = Vec::from_iter(copies.filter_map(|data| data.membership.as_ref()));
        let has_reported = |voter| memberships.iter().any(|(node, _)| *node == voter);
        memberships
            .iter()
            .any(|(_, members)| members.has_quorum(has_reported))
    }
}
