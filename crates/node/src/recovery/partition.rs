//! Uses the continuous backup to tell a network partition from the loss of the unreachable members.
//!
//! Only a cluster with a quorum extends its backup. If that happens while no reachable member has a leader, the cluster
//! is running elsewhere, and a new one would cause split brain. The reverse does not hold: an idle cluster uploads
//! rarely, and the partition may also separate it from the backup.

use std::collections::BTreeSet;

use super::{PlanError, Source, SourceId, Survey};

impl Survey {
    /// True if unreachable members could be extending the backup. Before a rebuild, the caller should then wait for a
    /// few upload intervals, examine the backup again, and call [`Self::check_backup_since`].
    #[must_use]
    pub fn must_watch_backup(&self) -> bool {
        !self.missing_members().is_empty() && self.leaderless_lineages().next().is_some()
    }

    /// Compares the continuous backup with that in an `earlier` survey.
    ///
    /// # Errors
    /// Returns [`PlanError::BackupAdvancing`] if unreachable members have extended it.
    pub fn check_backup_since(&self, earlier: &Self) -> Result<(), PlanError> {
        let has_advanced = self.leaderless_lineages().any(|now| {
            let before = earlier.leaderless_lineages().find(|before| before.id == now.id);
            before.is_some_and(|before| self.is_extended_elsewhere(before, now))
        });
        if has_advanced && self.must_watch_backup() {
            return Err(PlanError::BackupAdvancing(self.missing_members()));
        }
        Ok(())
    }

    /// True if the member is unreachable, and the operator has not abandoned it.
    pub(super) fn is_missing(&self, name: &str) -> bool {
        !self.reports.contains_key(name) && !self.abandoned.contains(name)
    }

    fn missing_members(&self) -> BTreeSet<String> {
        self.peers
            .keys()
            .filter(|name| self.is_missing(name))
            .cloned()
            .collect()
    }

    fn leaderless_lineages(&self) -> impl Iterator<Item = &Source> {
        self.external.iter().filter(|source| {
            let is_leaderless = source
                .data
                .cluster()
                .is_some_and(|cluster| !self.is_serving(cluster));
            matches!(source.id, SourceId::Backup(_)) && is_leaderless
        })
    }

    fn is_extended_elsewhere(&self, before: &Source, now: &Source) -> bool {
        if now.data.last() <= before.data.last() {
            return now.data.current_at > before.data.current_at;
        }
        // A reachable former leader may just have completed its last upload.
        let mut copies = self.reports.values().filter_map(|report| report.current());
        !copies.any(|data| data.cluster() == now.data.cluster() && data.last() >= now.data.last())
    }
}
