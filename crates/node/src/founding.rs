//! Decides whether a new cluster starts with an empty store or with the data that one of its members has imported.
//!
//! An import is a snapshot at log index 1, which Raft replicates like any other. But only one member has it, so Raft
//! alone would let an empty majority elect a leader, and would take two different imports for the same entry. Members
//! therefore exchange their [`Origin`] in the handshake.
//!
//! # Invariants
//!
//! - A member admits no peer until its origin is decided and durable. The origin then never changes, so open
//!   connections need no further checks.
//! - Members with different recorded origins refuse each other.
//! - An undecided member adopts the origin of any peer that has one. It chooses `Empty` itself only if all initial
//!   members are undecided. A member with an import is never undecided.
//! - A member with an empty log campaigns only if its origin is `Empty`. Every leader of an imported cluster therefore
//!   has the import.
//!
//! A managed cluster needs no waiting here, because its members agree to [bootstrap](crate::managed) before they start.

use std::collections::BTreeSet;

use quorate_raft::{Configuration, Index, MemberKind, Message, NodeId};
use quorate_wal::Disk;

use crate::codec::Origin;
use crate::storage::{StorageError, origin};

/// A member's knowledge of its cluster's origin. The default has no origin, and imposes no restrictions.
#[derive(Debug, Default)]
pub struct Founding {
    origin: Origin,
    is_unsaved: bool,
    /// `Some` if the member started with an empty log and waits for an import.
    survey: Option<Survey>,
}

/// The initial members that must report that they have no import before a cluster starts with an empty store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founders {
    /// All of them.
    All,
    /// A quorum. The operator asserts that the absent members have no import.
    Quorum,
}

#[derive(Debug)]
struct Survey {
    /// The initial members. Unknown on a node that joins an existing cluster.
    members: Configuration,
    required: Founders,
    without_import: BTreeSet<NodeId>,
}

/// The reason why a peer is refused. The message appears in the logs and the health findings of both members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// Neither member knows the origin yet.
    #[error("waiting to learn whether another member has imported a database")]
    Undecided,
    /// The members started with different data.
    #[error(
        "the members were bootstrapped with different data: {peer} with {theirs}, and its peer with {ours}. Stop \
         the members that have the unwanted data, and move their data directories aside"
    )]
    Conflict {
        /// The refused peer.
        peer: NodeId,
        /// The peer's origin.
        theirs: Origin,
        /// This member's origin.
        ours: Origin,
    },
}

/// What a member with an empty log is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingWait {
    /// These initial members may have an import.
    Members(Vec<NodeId>),
    /// A leader must send the cluster's data.
    Data,
}

impl Founding {
    /// Reads the recorded origin.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn open(disk: &dyn Disk) -> Result<Self, StorageError> {
        Ok(Self {
            origin: origin::read(disk)?,
            ..Self::default()
        })
    }

    /// Makes the member `own`, whose log is empty, wait for a possible import. Call it before any handshake.
    pub fn wait_for_import(&mut self, own: NodeId, members: Configuration, required: Founders) {
        self.survey = Some(Survey {
            members,
            required,
            without_import: BTreeSet::new(),
        });
        if self.origin == Origin::Unrecorded {
            self.origin = Origin::Undecided;
            self.learn(own, Origin::Undecided);
        }
    }

    /// Returns the origin to report to peers.
    #[must_use]
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Handles the origin that a member reports in a handshake. The peer may be admitted if this succeeds and no origin
    /// is [unsaved](Self::unsaved).
    ///
    /// # Errors
    /// Fails if the peer must be refused.
    pub fn meet(&mut self, peer: NodeId, theirs: Origin) -> Result<(), OriginError> {
        if self.origin == Origin::Undecided {
            self.learn(peer, theirs);
        }
        match (self.origin, theirs) {
            (Origin::Undecided, _) => Err(OriginError::Undecided),
            // An undecided peer checks this member's origin in the response, before it uses the connection.
            (Origin::Unrecorded, _) | (_, Origin::Unrecorded | Origin::Undecided) => Ok(()),
            (ours, theirs) if ours == theirs => Ok(()),
            (ours, theirs) => Err(OriginError::Conflict { peer, theirs, ours }),
        }
    }

    /// Discards the answer of a peer that has become unreachable. It may have been stopped to run an import.
    pub fn forget(&mut self, peer: NodeId) {
        if let Some(survey) = &mut self.survey {
            survey.without_import.remove(&peer);
        }
    }

    /// Returns the origin if it must be [written](origin::write) before a peer is admitted.
    #[must_use]
    pub fn unsaved(&self) -> Option<Origin> {
        self.is_unsaved.then_some(self.origin)
    }

    /// Records that the origin is durable.
    pub fn on_saved(&mut self) {
        self.is_unsaved = false;
    }

    /// True if `message` starts the campaign of a member with an empty log. The owner must drop such an outgoing
    /// message while there is a [wait](Self::wait). That prevents the election, which needs a quorum of pre-votes.
    #[must_use]
    #[inline]
    pub fn is_empty_campaign(message: &Message) -> bool {
        matches!(message, Message::RequestPreVote(request) if request.last.index == Index::ZERO)
    }

    /// Returns the reason why this initial member must not campaign for as long as its log is empty.
    #[must_use]
    pub fn wait(&self) -> Option<FoundingWait> {
        // A node that joins never campaigns with an empty log, because it knows no voters.
        let survey = self
            .survey
            .as_ref()
            .filter(|survey| !survey.members.is_unknown())?;
        match self.origin {
            Origin::Undecided => Some(FoundingWait::Members(survey.missing())),
            Origin::Empty => None,
            Origin::Import(_) => Some(FoundingWait::Data),
            // The peer without a record may have data. If it has none, it can win the election itself.
            Origin::Unrecorded => (survey.required == Founders::All).then_some(FoundingWait::Data),
        }
    }

    fn learn(&mut self, member: NodeId, theirs: Origin) {
        let survey = self.survey.as_mut().expect("only a waiting member is undecided");
        // A witness cannot hold an import, and may run a state machine that records no origin.
        let is_uninformed_witness =
            theirs == Origin::Unrecorded && survey.members.kind(member) == MemberKind::Witness;
        if theirs == Origin::Undecided || is_uninformed_witness {
            survey.without_import.insert(member);
            if !survey.is_complete() {
                return;
            }
            self.origin = Origin::Empty;
        } else {
            self.origin = theirs;
        }
        self.is_unsaved = true;
    }
}

impl Survey {
    fn is_complete(&self) -> bool {
        if self.members.is_unknown() {
            return false;
        }
        match self.required {
            Founders::All => self.missing().is_empty(),
            Founders::Quorum => self
                .members
                .has_quorum(|node| self.without_import.contains(&node)),
        }
    }

    fn missing(&self) -> Vec<NodeId> {
        self.members
            .voters()
            .difference(&self.without_import)
            .copied()
            .collect()
    }
}
