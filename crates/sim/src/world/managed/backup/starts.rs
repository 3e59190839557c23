//! What the bucket shows to a member that compares its data with the backup.

use quorate_node::codec::frame::ClusterId;
use quorate_raft::Index;

use super::ContinuousBackup;
use crate::world::environment::Environment;
use crate::world::startup::backup_link::{BackupView, is_key_error};

impl ContinuousBackup {
    /// Returns what `host` finds at its URL now. A read takes no time, and fails only as a whole.
    pub(in crate::world::managed) fn view_of(&self, env: &Environment, host: usize) -> BackupView {
        if !self.exists() || !self.is_reachable(env, host) {
            return BackupView::Unreachable;
        }
        BackupView::Bucket(self.connect(&self.store, self.parts[host].location))
    }

    /// Returns the last restorable index, if the backup is unharmed and `cluster` is its only writer.
    ///
    /// This uses the listing that B3 checks against restores, and not the summary that a starting member reads.
    pub(in crate::world::managed) fn backed_up_index(
        &self,
        host: usize,
        cluster: ClusterId,
    ) -> Option<Index> {
        if !self.exists() || self.ledger.harmed_at.is_some() {
            return None;
        }
        let archive = self.connect(&self.store, self.parts[host].location);
        let survey = archive.list().ok()?;
        let newest = survey.spans.last()?;
        let is_only_writer = ClusterId(newest.cluster) == cluster && survey.open == [newest.lineage];
        is_only_writer.then_some(newest.last.index)
    }

    /// True if a test cluster with another key has written to the members' backup location.
    pub(in crate::world::managed) fn needs_other_key(&self) -> bool {
        let read = self.connect(&self.store, 0).sources();
        read.is_err_and(|error| is_key_error(&error))
    }

    /// True once a copy of a member has led, and so may have extended the backup beyond the original's log.
    pub(in crate::world::managed) fn has_copy_led(&self) -> bool {
        self.ledger.has_copy
    }
}
