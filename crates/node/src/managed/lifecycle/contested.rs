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

use quorate_raft::{Configuration, Index, MemberKind, NodeId};

use super::newer_data::BACKUP_RECHECK_INTERVAL;
use super::{Inputs, Lifecycle, Next, State, UnusableData};
use crate::codec::frame::ClusterId;
use crate::health::RUN_RECOVERY;
use crate::managed::recovery::has_survivor_bootstrapped;
use crate::managed::{self, Answers, Directory, Membership, Wanted};
use crate::roster::address_of;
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
    /// True if a node of the cluster has connected in this round.
    was_called: bool,
    /// The number of rounds with a connection that may have come from an unlisted voter.
    unexplained_calls: u32,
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
    /// The continuous backup has committed entries that the local log lacks, and no running voter has them.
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
    /// Records that a node of `cluster` has connected.
    pub(super) fn on_peer_connection(&mut self, cluster: ClusterId) {
        self.was_called |= cluster == self.cluster;
    }

    /// Ends the wait of a member that is behind the backup, if a peer could be elected with the missing entries.
    ///
    /// Only a full voter with those entries is a safe leader. It starts without waiting, and releases the others.
    fn release_for_candidate(&mut self, wanted: &Wanted, answers: &Answers) {
        let Some(Conflict::Behind { backed_up, .. }) = self.conflict else {
            return;
        };
        let mut full_members = wanted
            .members()
            .iter()
            .filter(|listed| listed.kind == MemberKind::Full);
        let has_candidate = full_members.any(|listed| {
            let state = answers.0.get(&listed.address).map(|answer| &answer.state);
            let Some(managed::State::Member(peer)) = state else {
                return false;
            };
            peer.cluster == self.cluster && may_lead_with(peer, backed_up)
        });

        // An unlisted voter is not polled, so only its connections reveal it. It is assumed to have the entries.
        let running = Vec::from_iter(answers.members().filter(|peer| peer.cluster == self.cluster));
        let may_be_unlisted = running.is_empty()
            || running
                .iter()
                .any(|peer| has_unlisted_voter(&peer.members, wanted));
        let was_called = std::mem::take(&mut self.was_called);
        if may_be_unlisted {
            self.unexplained_calls += u32::from(was_called);
        } else {
            self.unexplained_calls = 0;
        }

        if has_candidate || self.unexplained_calls > MAX_UNEXPLAINED_CALLS {
            self.conflict = None;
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
            was_called: false,
            unexplained_calls: 0,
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
                was_called: false,
                unexplained_calls: 0,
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
        contested.release_for_candidate(wanted, answers);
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

        // An operator may have deleted the newer lineage. A failed read does not show that. An automatic restore is
        // also recorded in this cluster's own lineage, so that wait ends only with an empty or new backup location.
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

/// False if the peer's status shows that it cannot be elected, or that its log ends before `index`.
fn may_lead_with(peer: &Membership, index: Index) -> bool {
    // Release 0.2.0 reports neither a checksum nor the end of its log.
    let may_have_entries = peer.durable_index >= index || peer.list_checksum.is_none();
    may_have_entries && (peer.members.is_unknown() || is_full_voter(&peer.members, peer.node))
}

fn has_unlisted_voter(members: &Configuration, wanted: &Wanted) -> bool {
    let voters = members
        .members()
        .into_iter()
        .filter(|node| is_full_voter(members, *node));
    voters
        .filter_map(|node| address_of(members, node))
        .any(|address| wanted.members().iter().all(|listed| listed.address != address))
}

fn is_full_voter(members: &Configuration, node: NodeId) -> bool {
    members.is_voter(node) && members.kind(node) == MemberKind::Full
}

/// A listed peer can connect without answering in the round in which it stops, and in the one in which it starts.
const MAX_UNEXPLAINED_CALLS: u32 = 2;
