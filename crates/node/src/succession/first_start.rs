//! Decides whether a restored or imported data directory may be started for the first time.
//!
//! A restore creates a new cluster without stopping the original one. An operator who restores a backup to repair one
//! failed member would therefore cause split brain.
//!
//! # Invariants
//!
//! - The member does not start while a peer runs another cluster, or has data that may be newer.
//! - Only a later answer from that peer, or a restart of this process, lifts its objection. A peer that is merely
//!   restarting must not release the member.
//! - A restore does not wait for a peer that has never answered, because peers are often lost or started later. An
//!   import does, because an application may repeat it automatically after losing its disk.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_wal::Disk;

use super::Provenance;
use crate::codec::frame::ClusterId;
use crate::health::RUN_RECOVERY;
use crate::storage::ancestry::{self, Ancestry};
use crate::storage::metadata::Reading;
use crate::storage::predecessor::Predecessor;
use crate::storage::{StorageError, identity, is_proof_of_node};

/// The check that precedes the first start of restored or imported data.
#[derive(Debug)]
pub struct FirstStart {
    cluster: ClusterId,
    ancestry: Ancestry,
    /// The current objections, by peer name.
    conflicts: BTreeMap<String, RestoreConflict>,
}

/// What is known about the data of one peer.
#[derive(Clone, Copy, Debug)]
pub enum PeerData<'a> {
    /// The peer did not answer.
    Unreachable,
    /// It cannot describe its data yet.
    Busy,
    /// It has no data that could be recovered.
    Empty,
    /// It has this readable data, but runs no node.
    Idle(&'a Provenance),
    /// It runs a node of this cluster, and reports no leader.
    Leaderless(ClusterId),
    /// It runs a node of this cluster, which has a leader.
    Serving(ClusterId),
}

/// The reason why restored or imported data is not served. Each variant has the name of a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreConflict {
    /// The peer runs this other cluster.
    #[error(
        "the data directory was restored or imported as a new cluster, but member {0:?} is running cluster \
         {1}, so serving it would cause split brain. To compare the two and continue with one, \
         {RUN_RECOVERY}. If you have stopped the other cluster permanently, restart this member"
    )]
    Running(String, ClusterId),
    /// The peer has data of this other cluster.
    #[error(
        "the data directory was restored or imported as a new cluster, but member {0:?} has data of cluster \
         {1} that may be newer. To compare the two and continue with one, {RUN_RECOVERY}"
    )]
    NewerData(String, ClusterId),
    /// The peer has not answered.
    #[error(
        "imported data is served only after every member has confirmed that no other cluster exists; start \
         member {0:?}"
    )]
    Unconfirmed(String),
    /// The peer cannot describe its data yet.
    #[error("member {0:?} is still reading or rebuilding its data, which may be newer")]
    Busy(String),
}

impl FirstStart {
    /// Returns the check for the data directory at the root of `disk`, or `None` if it needs none.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn of(disk: &dyn Disk) -> Result<Option<Self>, StorageError> {
        // A node that has run here has passed the check. Opening the data reports a directory that cannot be listed.
        let names = disk.list(Path::new("")).unwrap_or_default();
        if names.iter().any(|name| is_proof_of_node(name)) {
            return Ok(None);
        }
        let Some(owner) = identity::owner(disk) else {
            return Ok(None);
        };

        // The default accounts for nothing, so a corrupt file makes the check stricter instead of skipping it.
        let reading = ancestry::METADATA.read(disk)?;
        let is_corrupt = matches!(reading, Reading::Corrupt(_));
        let ancestry = reading.unless_corrupt()?.unwrap_or_default();
        let is_restored = is_corrupt || ancestry.is_recorded();
        // A recovery has compared the peers' data already, and they keep it until they have joined the new cluster.
        let is_survivor = Predecessor::read(disk)?.is_some_and(|predecessor| predecessor.end.is_none());
        if !is_restored || ancestry.recovery.is_some() || is_survivor {
            return Ok(None);
        }
        Ok(Some(Self {
            cluster: owner.cluster,
            ancestry,
            conflicts: BTreeMap::new(),
        }))
    }

    /// Evaluates one round of answers. `peers` has all other members, by name.
    ///
    /// # Errors
    /// Fails if the member must not start yet.
    pub fn check(&mut self, peers: &[(&str, PeerData<'_>)]) -> Result<(), RestoreConflict> {
        let mut earlier = std::mem::take(&mut self.conflicts);
        for (name, data) in peers {
            let name = (*name).to_owned();
            let conflict = match *data {
                // The restored cluster accepts writes already, so staying away would only cost it a voter.
                PeerData::Serving(cluster) if cluster == self.cluster => return Ok(()),
                PeerData::Serving(cluster) | PeerData::Leaderless(cluster) => {
                    (cluster != self.cluster).then(|| RestoreConflict::Running(name.clone(), cluster))
                }
                PeerData::Idle(data) => {
                    let is_covered =
                        data.cluster == self.cluster || self.ancestry.accounts_for(data.cluster, data.last);
                    (!is_covered).then(|| RestoreConflict::NewerData(name.clone(), data.cluster))
                }
                PeerData::Empty => None,
                PeerData::Unreachable | PeerData::Busy => {
                    let unconfirmed = self
                        .ancestry
                        .is_import
                        .then(|| RestoreConflict::Unconfirmed(name.clone()));
                    earlier.remove(&name).or(unconfirmed)
                }
            };
            self.conflicts.extend(conflict.map(|conflict| (name, conflict)));
        }
        // This is not remembered, because it is no evidence of other data.
        let busy = peers.iter().find(|(_, data)| matches!(data, PeerData::Busy));
        let busy = busy.map(|(name, _)| RestoreConflict::Busy((*name).to_owned()));
        self.conflicts
            .values()
            .next()
            .cloned()
            .or(busy)
            .map_or(Ok(()), Err)
    }
}
