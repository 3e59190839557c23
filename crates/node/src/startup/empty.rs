//! Decides about the empty directory of an unmanaged member, whose ID does not change when it loses its data.
//!
//! # Invariants
//!
//! - A member that a peer has seen before never starts empty under the same ID. It has forgotten its votes and entries,
//!   and a majority of such members would replace the cluster with an empty one.
//! - A missing answer does not prevent a bootstrap, because a first start needs only a majority.
//! - A bootstrap waits for a complete round and for the backup, so that slow evidence is not taken for missing
//!   evidence.

use quorate_raft::{Configuration, Index, MemberKind, NodeId};

use super::{
    BackupEvidence, BackupQuestion, Configured, Conflict, Decision, Round, Start, StartPlan, cluster_id,
};
use crate::codec::Introduction;
use crate::codec::frame::ClusterId;
use crate::roster::address_of;
use crate::storage::ancestry::Ancestry;
use crate::succession::{Invitation, Provenance};

/// The state of a [`Startup`](super::Startup) whose directory has no data.
pub(super) struct Empty {
    configured: Configured,
    /// True if a running cluster may assign other IDs than the configured ones.
    accepts_assigned_ids: bool,
    /// True once the address was replaced with the one that a peer has recorded for the member's ID.
    has_recorded_address: bool,
    /// True if a round has ended while the backup was still being read.
    has_waited_for_backup: bool,
    /// True once a round has begun after the backup was read.
    has_asked_after_backup: bool,
}

/// The identity of a node that is to join, and the group that it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduced {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of the node.
    pub node: NodeId,
    /// The kind of member that the node will be. A witness keeps no data.
    pub kind: MemberKind,
    /// The present members.
    pub members: Configuration,
}

/// The knowledge that running members have of a node whose data directory is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recognition {
    /// None of those that answer knows the node as more than one of the first members of a new group.
    Unknown,
    /// A running group has added the node, and waits for its first start.
    Expected(Box<Introduced>),
    /// The member at this address was in contact with the node before, so the node has lost its data.
    Remembered(String),
    /// A recovered cluster adds the node when it asks.
    Invited(Invitation),
}

impl Empty {
    pub(super) fn with_derived_ids(configured: Configured) -> Self {
        Self {
            accepts_assigned_ids: true,
            ..Self::with_chosen_ids(configured)
        }
    }

    pub(super) fn with_chosen_ids(configured: Configured) -> Self {
        Self {
            configured,
            accepts_assigned_ids: false,
            has_recorded_address: false,
            has_waited_for_backup: false,
            has_asked_after_backup: false,
        }
    }

    /// A joining member gets its data from a leader, so the backup cannot contradict it.
    pub(super) fn backup_question(&self) -> Option<BackupQuestion> {
        (self.configured.start == Start::Bootstrap).then(BackupQuestion::before_bootstrap)
    }

    pub(super) fn address(&self) -> &str {
        &self.configured.address
    }

    pub(super) fn decide(
        &mut self,
        round: &Round<'_>,
        backup: Option<&BackupEvidence>,
    ) -> Result<Option<Decision>, Conflict> {
        let decision = self.weigh_evidence(round, backup)?;
        if let Some(Decision::Start(plan)) = &decision {
            assert_may_start_empty(plan, round, backup);
        }
        Ok(decision)
    }

    fn weigh_evidence(
        &mut self,
        round: &Round<'_>,
        backup: Option<&BackupEvidence>,
    ) -> Result<Option<Decision>, Conflict> {
        let decision = if self.accepts_assigned_ids {
            self.recognize_by_address(round)?
        } else {
            self.recognize_by_id(round)?
        };
        if decision.is_some() || !round.is_complete {
            return Ok(decision);
        }
        if let Some((peer, _)) = round
            .introductions()
            .find(|(_, answer)| self.is_restored_cluster(answer))
        {
            return Err(Conflict::PeerRestored(peer.to_owned()));
        }
        let Some(backup) = backup else {
            self.has_waited_for_backup = true;
            return Ok(None);
        };
        if self.adopt_recorded_address(round) {
            return Ok(None);
        }

        // An initial member that starts late finds the backup that the others have written.
        let has_peer_with_data = round
            .introductions()
            .any(|(_, answer)| answer.cluster == self.configured.cluster && may_have_entries(answer));
        let is_contradicted = backup.contradicts_bootstrap && !has_peer_with_data;
        // The others may have started, and written the backup, since this round asked them.
        let may_be_outdated = is_contradicted || self.has_waited_for_backup;
        if may_be_outdated && !std::mem::replace(&mut self.has_asked_after_backup, true) {
            return Ok(None);
        }
        if is_contradicted {
            return Err(Conflict::BackupExists);
        }
        Ok(Some(Decision::Start(self.configured.plan())))
    }

    /// Needs a complete round, because a peer that lags behind may still have a former member at the address.
    fn recognize_by_address(&self, round: &Round<'_>) -> Result<Option<Decision>, Conflict> {
        if !round.is_complete {
            return Ok(None);
        }
        let answers = Vec::from_iter(round.introductions());
        let introduced = match Recognition::of(&self.configured.address, &answers) {
            Recognition::Invited(invitation) => return Ok(Some(Decision::Invited(invitation))),
            Recognition::Remembered(peer) => return Err(Conflict::DataLost(peer)),
            // The member may have been started with the settings of the one that it replaces.
            Recognition::Expected(introduced) => *introduced,
            Recognition::Unknown if self.configured.start == Start::Bootstrap => return Ok(None),
            Recognition::Unknown => {
                let mut known = answers.iter().filter_map(|(_, answer)| Introduced::of(answer));
                known.next().ok_or(Conflict::NotAdded)?
            }
        };
        Ok(Some(Decision::Start(introduced.into())))
    }

    /// Another ID at the address is no conflict, because a replacement may start before it is added.
    fn recognize_by_id(&self, round: &Round<'_>) -> Result<Option<Decision>, Conflict> {
        let own = &self.configured;
        let remembering = round.introductions().find(|(_, answer)| {
            answer.was_here && answer.node.is_some_and(|node| own.matches(answer.cluster, node))
        });
        if let Some((peer, _)) = remembering {
            return Err(Conflict::DataLost(peer.to_owned()));
        }

        // A joining node cannot elect a leader, so it need not wait for the slower peers. A peer that is joining too
        // may not know the cluster ID yet.
        let member = round
            .introductions()
            .find(|(_, answer)| own.start == Start::Join && !answer.members.is_unknown());
        Ok(member.map(|(_, answer)| {
            Decision::Start(StartPlan {
                cluster: cluster_id::adopt(answer.cluster, own.cluster),
                ..own.plan()
            })
        }))
    }

    /// True if the peer was restored into a new cluster. Empty members that bootstrap next to it would serve an empty
    /// one.
    fn is_restored_cluster(&self, answer: &Introduction) -> bool {
        let own = &self.configured;
        let may_be_related = self.accepts_assigned_ids || cluster_id::belongs_to(answer.cluster, own.cluster);
        let is_restored = Provenance::of(answer).is_some_and(|data| data.ancestry != Ancestry::default());
        own.start == Start::Bootstrap && answer.cluster != own.cluster && may_be_related && is_restored
    }

    /// Peers look a member up by its address, so one that has moved must ask again. Returns true in that case.
    fn adopt_recorded_address(&mut self, round: &Round<'_>) -> bool {
        if self.accepts_assigned_ids || self.has_recorded_address {
            return false;
        }
        let own = &self.configured;
        let recorded = round
            .introductions()
            .filter(|(_, answer)| own.matches(answer.cluster, own.node) && answer.node != Some(own.node))
            .find_map(|(_, answer)| address_of(&answer.members, own.node));
        if let Some(address) = recorded {
            self.configured.address = address;
            self.has_recorded_address = true;
        }
        self.has_recorded_address
    }
}

impl Introduced {
    /// Returns the member at the address that was asked about, if the peer has one.
    #[must_use]
    pub fn of(answer: &Introduction) -> Option<Self> {
        let node = answer.node?;
        Some(Self {
            cluster: answer.cluster,
            node,
            kind: answer.members.kind(node),
            members: answer.members.clone(),
        })
    }
}

impl Recognition {
    /// Evaluates the answers to an inquiry about `address`. Each has the name or address of its peer.
    #[must_use]
    pub fn of(address: &str, answers: &[(&str, &Introduction)]) -> Self {
        let introductions = Vec::from_iter(answers.iter().map(|(_, answer)| *answer));
        if let Some(invitation) = Invitation::find(address, &introductions) {
            return Self::Invited(invitation);
        }

        // A member that lags behind may still have the former node at this address, under another ID.
        let is_remembered = |node| {
            let mut remembering = introductions.iter().filter(|answer| answer.was_here);
            remembering.any(|answer| answer.node == node)
        };
        // The initial members of a cluster vote from the start. A member that was added is a learner first.
        let is_expected = |answer: &Introduction| {
            answer.node.is_some_and(|node| !answer.members.is_voter(node)) && !is_remembered(answer.node)
        };
        let expecting = introductions.iter().find(|answer| is_expected(answer));
        if let Some(introduced) = expecting.and_then(|answer| Introduced::of(answer)) {
            return Self::Expected(Box::new(introduced));
        }
        let remembering = answers.iter().find(|(_, answer)| answer.was_here);
        remembering.map_or(Self::Unknown, |(peer, _)| Self::Remembered((*peer).to_owned()))
    }
}

/// Asserts the module's invariants for every path that ends in a start.
fn assert_may_start_empty(plan: &StartPlan, round: &Round<'_>, backup: Option<&BackupEvidence>) {
    let node = plan.node;
    for (peer, answer) in round.introductions() {
        let is_remembered = answer.was_here && (answer.cluster, answer.node) == (plan.cluster, Some(node));
        assert!(
            !is_remembered,
            "{node} would start with an empty directory, although {peer:?} has seen it before"
        );
    }
    let has_all_evidence = round.is_complete && backup.is_some();
    assert!(
        plan.start == Start::Join || has_all_evidence,
        "{node} would bootstrap a cluster before its peers and its backup have answered"
    );
}

/// A peer that does not describe its data may have entries.
fn may_have_entries(answer: &Introduction) -> bool {
    Provenance::of(answer).is_none_or(|data| data.is_active || data.last.index > Index::ZERO)
}
