//! Decides about a directory that has a member's data.
//!
//! # Invariants
//!
//! - The directory starts only as the member that owns it, whatever the settings or the peers say.
//! - Unless a peer of its cluster has a leader, it starts only after the backup has answered or failed, and with the
//!   hold that the answer requires.
//! - The backup's answer never replaces a conflict that was found in the directory itself.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_wal::Disk;

use super::{BackupEvidence, BackupQuestion, Conflict, IdOrigin, Ids, Introduced, Round, Start, StartPlan};
use crate::codec::frame::ClusterId;
use crate::storage::layout::names_in;
use crate::storage::outline::{GROUP, Outline};
use crate::storage::{Identity, SET_ASIDE, StorageError};
use crate::succession::{FirstStart, PeerData, replacement};

/// The state of a [`Startup`](super::Startup) whose directory has a readable identity.
pub(super) struct Used {
    disk: Arc<dyn Disk>,
    plan: StartPlan,
    id_origin: IdOrigin,
    /// Set if the data is newly restored. Each complete round then determines the conflict.
    first_start: Option<FirstStart>,
    conflict: Option<Conflict>,
    /// The member's address, if it was added to a cluster and has stored no configuration that includes it. Its
    /// directory then records neither its peers' IDs nor whether it is a witness.
    unfinished_join: Option<String>,
}

impl Used {
    pub(super) fn inspect(disk: &Arc<dyn Disk>, owner: Identity, ids: Ids) -> Result<Self, StorageError> {
        let (id_origin, is_undecided) = match ids {
            Ids::Stored => (IdOrigin::Random, is_undecided(disk.as_ref(), owner.cluster)),
            // Only managed members write notes, so a failed listing is no reason to stop another member.
            Ids::Derived(_) | Ids::Chosen(_) => {
                let has_note = has_undecided_note(disk.as_ref(), owner.cluster);
                (IdOrigin::Settings, has_note.unwrap_or(false))
            }
        };
        let mut unfinished_join = None;
        let start = match ids {
            // If the data disappears before it is opened, the node must not bootstrap an empty cluster.
            Ids::Stored => Start::Join,
            Ids::Chosen(configured) => configured.start,
            Ids::Derived(configured) => {
                // An initial member takes its configuration from the settings, because the first election may need it.
                let is_initial_member = configured.initial_members.contains(&owner.node);
                if !is_initial_member && !Outline::stores_member(disk, GROUP, owner.node) {
                    unfinished_join = Some(configured.address);
                }
                // A directory that has lost its first snapshot takes the members from the settings. If these name only
                // one of several initial members, that one would lead a second cluster with the same ID.
                let is_listed_alone = configured.initial_members == [owner.node];
                if is_listed_alone && configured.cluster != owner.cluster {
                    Start::Join
                } else {
                    Start::Bootstrap
                }
            }
        };

        let conflict = if replacement::is_recorded(disk.as_ref(), owner.cluster) {
            Some(Conflict::Replaced(owner.cluster))
        } else {
            is_undecided.then_some(Conflict::Mounted(owner.cluster))
        };
        Ok(Self {
            disk: Arc::clone(disk),
            plan: StartPlan {
                cluster: owner.cluster,
                node: owner.node,
                start,
                members: None,
                hold: None,
            },
            id_origin,
            first_start: FirstStart::of(disk.as_ref())?.filter(|_| conflict.is_none()),
            conflict,
            unfinished_join,
        })
    }

    /// A restore omits later writes on purpose, so its first start is not compared with the backup.
    pub(super) fn backup_question(&self) -> Option<BackupQuestion> {
        let is_routine = self.first_start.is_none() && self.conflict.is_none();
        is_routine.then(|| BackupQuestion::about(&self.disk, self.plan.cluster, self.id_origin))
    }

    pub(super) fn on_backup(&mut self, evidence: &BackupEvidence) {
        assert!(
            self.conflict.is_none(),
            "the backup's answer would release {} despite {:?}",
            self.plan.node,
            self.conflict
        );
        self.conflict = evidence
            .is_replaced
            .then_some(Conflict::Replaced(self.plan.cluster));
    }

    pub(super) fn address(&self) -> &str {
        self.unfinished_join.as_deref().unwrap_or_default()
    }

    pub(super) fn conflict(&self) -> Option<&Conflict> {
        self.conflict.as_ref()
    }

    pub(super) fn decide(
        &mut self,
        round: &Round<'_>,
        backup: Option<&BackupEvidence>,
    ) -> Result<Option<StartPlan>, Conflict> {
        if let Some(conflict @ Conflict::Replaced(_)) = &self.conflict {
            return Err(conflict.clone());
        }
        let plan = match self.resumed_join(round) {
            Some(introduced) => introduced.into(),
            // If no peer answers, the transport looks up the leader's address when the leader connects.
            None if self.unfinished_join.is_some() && !round.is_complete => return Ok(None),
            None => self.plan.clone(),
        };
        assert_eq!(
            (plan.cluster, plan.node),
            (self.plan.cluster, self.plan.node),
            "a directory would start as another member than its owner"
        );

        // The member does not wait for the backup or for other peers, so an outage of those does not slow its restart.
        let mut peers = round.peers.iter();
        if peers.any(|peer| matches!(peer.data, PeerData::Serving(cluster) if cluster == plan.cluster)) {
            return Ok(Some(plan));
        }

        let needs_all_answers = self.first_start.is_some() || self.conflict.is_some();
        let Some(backup) = backup.filter(|_| round.is_complete || !needs_all_answers) else {
            return Ok(None);
        };
        if let Some(first_start) = &mut self.first_start {
            let peers = Vec::from_iter(round.peers.iter().map(|peer| (peer.name, peer.data)));
            self.conflict = first_start.check(&peers).err().map(Conflict::Restore);
        }
        match &self.conflict {
            Some(conflict) => Err(conflict.clone()),
            None => Ok(Some(StartPlan {
                hold: backup.hold,
                ..plan
            })),
        }
    }

    fn resumed_join(&self, round: &Round<'_>) -> Option<Introduced> {
        self.unfinished_join.as_ref()?;
        let mut answers = round
            .introductions()
            .filter_map(|(_, answer)| Introduced::of(answer));
        // The address may have been assigned to another member since, or the settings may name another cluster.
        answers.find(|answer| (answer.cluster, answer.node) == (self.plan.cluster, self.plan.node))
    }
}

/// Returns the path of the *note*, an empty directory, which says that the data of `cluster` must not be started,
/// because clients have seen another cluster in its place.
pub(crate) fn undecided_note(cluster: ClusterId) -> String {
    format!("{SET_ASIDE}/undecided-{cluster}")
}

/// A failed listing counts as a note, because it must not release blocked data.
pub(crate) fn is_undecided(disk: &dyn Disk, cluster: ClusterId) -> bool {
    has_undecided_note(disk, cluster).unwrap_or(true)
}

fn has_undecided_note(disk: &dyn Disk, cluster: ClusterId) -> io::Result<bool> {
    let note = undecided_note(cluster);
    let names = names_in(disk, Path::new(SET_ASIDE))?;
    Ok(names.iter().any(|name| Path::new(&note).ends_with(name)))
}
