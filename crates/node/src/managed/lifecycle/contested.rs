//! Keeps a process from starting a node on intact data while another cluster or newer data competes with it.
//!
//! Such data is *contested*. The process polls the addresses in its members file in *rounds*, and reports no status of
//! its own, so no leader replaces it. A disaster recovery resolves the conflict, and then resets the lifecycle.
//!
//! # Invariants
//!
//! - Nothing here moves or deletes data.
//! - Data whose cluster has a leader is never contested. Clients see that data already, so waiting would protect nothing.

use std::time::Duration;

use quorate_raft::Index;

use super::newer_data::BACKUP_RECHECK_INTERVAL;
use super::{Inputs, Lifecycle, Next, State, UnusableData};
use crate::codec::frame::ClusterId;
use crate::health::RUN_RECOVERY;
use crate::managed::recovery::has_survivor_bootstrapped;
use crate::managed::{Answers, Directory};
use crate::storage::StorageError;
use crate::succession::{FirstStart, RestoreConflict};

/// The state of a process whose data may be contested.
pub(super) struct Contested {
    cluster: ClusterId,
    /// Set if the data is newly restored. Each round then determines the conflict.
    first_start: Option<FirstStart>,
    pub(super) conflict: Option<Conflict>,
    /// The time of the last read of the backup, or of the first round.
    checked_at: Option<Duration>,
}

/// The reason why a member does not serve its intact data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The data is newly restored or imported, and a peer objects.
    #[error(transparent)]
    Restore(RestoreConflict),
    /// This cluster has taken over the continuous backup.
    #[error(
        "cluster {0} has replaced this member's cluster in the continuous backup, so the local data lacks \
         the writes since then. Check that the right volume is mounted. To compare the two and continue \
         with one, {RUN_RECOVERY}. If that cluster was only a test or has been discarded, restart the \
         members with a new backup location instead"
    )]
    Succeeded(ClusterId),
    /// The continuous backup has committed entries that the local log lacks, and no node of the cluster is running.
    #[error(
        "its Raft log ends at index {last}, but the continuous backup has writes up to index {backed_up}. \
         Start the other members. If their data is lost or was restored from older copies too, \
         {RUN_RECOVERY}. To discard those writes instead, restart the members with a new backup location"
    )]
    Behind {
        /// The end of the local log.
        last: Index,
        /// The end of the backup.
        backed_up: Index,
    },
    /// A volume with the data of this cluster was mounted while the member was serving another cluster.
    #[error(
        "a volume with data of cluster {0} was mounted while this member was serving another cluster, and \
         switching to it would hide acknowledged writes. Those writes are in the newest directory in \
         `set-aside`, or else still in the directory that was at this path before. To compare the two and \
         continue with one, {RUN_RECOVERY}. Deleting `{note}` in the data directory also starts the \
         volume's data",
        note = Directory::undecided_note(*.0)
    )]
    Mounted(ClusterId),
}

impl Contested {
    /// Records that a peer runs a node of `cluster`.
    ///
    /// Every quorum includes a member with the backup's entries, unless members were rolled back. That member starts
    /// without waiting and releases the lagging ones, so the wait never blocks an election that would be safe.
    pub(super) fn on_running_peer(&mut self, cluster: ClusterId) {
        if cluster == self.cluster {
            self.conflict
                .take_if(|conflict| matches!(conflict, Conflict::Behind { .. }));
        }
    }
}

impl Lifecycle {
    /// Returns the state in which to wait, unless the usable data of `cluster` can be started immediately.
    pub(super) fn find_contest(&self, cluster: ClusterId) -> Result<Option<Contested>, StorageError> {
        let waiting_with = |conflict| Contested {
            cluster,
            first_start: None,
            conflict: Some(conflict),
            checked_at: None,
        };
        if self.directory.is_undecided(cluster) {
            return Ok(Some(waiting_with(Conflict::Mounted(cluster))));
        }
        let first_start = FirstStart::of(self.directory.disk().as_ref())?;
        if first_start.is_some() {
            return Ok(Some(Contested {
                cluster,
                first_start,
                conflict: None,
                checked_at: None,
            }));
        }
        // An unreadable backup must not cause an outage.
        let conflict = self.conflict_with_backup(cluster).unwrap_or(None);
        Ok(conflict.map(waiting_with))
    }

    pub(super) fn decide_contested(
        &mut self,
        inputs: &Inputs,
        answers: &Answers,
    ) -> Result<Option<Next>, StorageError> {
        let wanted = &inputs.wanted;
        let State::Contested(contested) = &mut self.state else {
            unreachable!("the caller has matched the state");
        };
        let cluster = contested.cluster;
        // An operator has put other data into the directory, or has emptied it so that the member rejoins.
        let is_replaced = self
            .directory
            .owner()
            .is_none_or(|owner| owner.cluster != cluster);
        let is_decided =
            contested.conflict == Some(Conflict::Mounted(cluster)) && !self.directory.is_undecided(cluster);
        if is_replaced || is_decided {
            return Ok(Some(Next::Retry));
        }

        if let Some(first_start) = &mut contested.first_start {
            let others = wanted.members().iter().filter(|listed| listed.name != self.name);
            let peers =
                Vec::from_iter(others.map(|listed| (listed.name.as_str(), answers.data_at(&listed.address))));
            contested.conflict = first_start.check(&peers).err().map(Conflict::Restore);
        }
        for peer in answers.members() {
            contested.on_running_peer(peer.cluster);
        }
        let has_leader = answers
            .members()
            .any(|peer| peer.cluster == cluster && peer.has_leader);
        if contested.conflict.is_none() || has_leader {
            self.directory.mark_decided(cluster)?;
            // The node must not give the old cluster a quorum next to one that a `recover` line has created.
            if self.may_have_been_recovered(cluster, wanted) {
                self.state = State::AwaitingSurvivor(cluster);
                return Ok(None);
            }
            return Ok(Some(Next::Open));
        }
        // A `recover` line authorizes joining the cluster that it has created.
        if has_survivor_bootstrapped(cluster, wanted, answers) {
            self.unusable = Some(UnusableData::Outdated);
            return Ok(Some(Next::Retry));
        }

        // An operator may have deleted the newer lineage. A failed read does not show that.
        let checked_at = contested.checked_at.get_or_insert(inputs.now);
        let is_recheck_due = inputs.now >= *checked_at + BACKUP_RECHECK_INTERVAL;
        let is_from_backup = matches!(
            contested.conflict,
            Some(Conflict::Succeeded(_) | Conflict::Behind { .. })
        );
        if is_recheck_due && is_from_backup {
            *checked_at = inputs.now;
            if self.conflict_with_backup(cluster) == Ok(None) {
                return Ok(Some(Next::Retry));
            }
        }
        Ok(None)
    }
}
