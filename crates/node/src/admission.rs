//! Decides in a handshake whether to admit a peer. It must be a member, still use its original data directory, and
//! still have all that it has acknowledged.
//!
//! - Nothing is recorded about a non-member, a peer whose release is too old, or a caller that does not answer at its
//!   member's address.
//! - The random id of a peer's directory (its incarnation) is stored durably before the peer is admitted.
//! - The members of a cluster that an operator has recovered tell the old cluster's members of the recovery, and those
//!   that have no leader then stop.
//!
//! Left out: sockets and certificates. The owner does what each [`Need`] asks for, and calls again.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_raft::{NodeId, RoleKind, Status};
use quorate_wal::Disk;

use crate::codec::frame::{ClusterId, Hello};
use crate::codec::{
    Incarnation, Inquiry, Introduction, MemberContext, Origin, Refusal, Release, StartRecord, StreamKind,
    TooOld, Welcome,
};
use crate::founding::{Founding, OriginError};
use crate::roster::Roster;
use crate::startup::Hold;
use crate::storage::{
    AtAddress, Identity, KnownPeers, OldCopy, PeerStarts, ProgressFile, StorageError, Unproven,
};
use crate::succession::{Claim, FirstElection, LoneBootstrap, Provenance, Relatives};

/// What a node has recorded about its peers, and the identity that it presents to them.
#[derive(Debug)]
pub struct Admission {
    identity: Identity,
    start: Option<StartRecord>,
    /// The first known directory of each peer.
    pub known: KnownPeers,
    /// The last known start of each peer.
    pub starts: PeerStarts,
    /// The data with which the cluster started.
    pub founding: Founding,
    /// The peers that say that this node was removed.
    removed_by: BTreeSet<NodeId>,
    /// The clusters that have a common origin with this one.
    pub relatives: Relatives,
    /// The ends of the peers' logs, which matter until there is a leader.
    pub first_election: FirstElection,
    /// Whether this node may be a member of another cluster that has lost its data.
    pub lone_bootstrap: LoneBootstrap,
    /// The reason why this node does not serve its data, until it has had a leader.
    pub hold: Option<Hold>,
    /// True if the last status had a leader.
    has_leader: bool,
}

/// The reason why a peer is not admitted, or not yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The owner has something to do first.
    Need(Need),
    /// It wants another cluster or node.
    Misdirected(Refusal),
    /// Its release cannot run beside this one.
    TooOld(TooOld),
    /// It is no member, as far as the roster knows.
    Stranger(Refusal),
    /// It may be running on a copy of the member's data directory.
    Unproven(Unproven),
    /// It was first seen with this other directory, and so has forgotten its votes.
    LostDirectory(Incarnation),
    /// Its directory is an older copy.
    OldCopy(OldCopy),
    /// It started with different data, or neither member knows yet with which data to start.
    Origin(OriginError),
}

/// The work that a handshake waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// Ask who answers at the member's recorded address, to tell the member from a process on a copy of its data.
    CallBack(String),
    /// Record the peer's directory with [`KnownPeers::first_seen`].
    Record(Incarnation),
    /// [Write](crate::storage::origin::write) this origin, and call [`Founding::on_saved`].
    SaveOrigin(Origin),
}

/// The reason why a connection is not meant for this node. The message is sent to the caller.
#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error(
        "cluster ID mismatch: the connecting node belongs to cluster {theirs}, but the receiving node \
         belongs to cluster {ours}"
    )]
    Cluster { theirs: ClusterId, ours: ClusterId },
    #[error(
        "node ID mismatch: the connection was intended for node {:016x}, but reached node {:016x}",
        .intended.0,
        .reached.0
    )]
    Node { intended: NodeId, reached: NodeId },
}

impl Admission {
    /// Reads the files about the peers at startup. `directory` names the data directory in errors.
    ///
    /// # Errors
    /// If they are damaged, or cannot be read.
    pub fn open(
        disk: &Arc<dyn Disk>,
        directory: &str,
        identity: Identity,
        progress: &ProgressFile,
    ) -> Result<Self, StorageError> {
        let within = |error: StorageError| error.within(directory);
        Ok(Self {
            identity,
            start: progress.start(),
            known: KnownPeers::open(Arc::clone(disk), directory).map_err(within)?,
            starts: PeerStarts::open(Arc::clone(disk), directory).map_err(within)?,
            founding: Founding::default(),
            removed_by: BTreeSet::new(),
            relatives: Relatives::open(disk.as_ref(), identity.cluster),
            first_election: FirstElection::default(),
            lone_bootstrap: LoneBootstrap::new(progress.start()),
            hold: None,
            has_leader: false,
        })
    }

    /// The first frame of a connection to a peer.
    #[must_use]
    pub fn hello(&self, to: NodeId, stream: StreamKind) -> Hello {
        Hello {
            release: Some(Release::OWN),
            cluster: self.identity.cluster,
            from: self.identity.node,
            to,
            incarnation: self.identity.incarnation,
            stream,
            start: self.start,
            origin: self.founding.origin(),
        }
    }

    /// Answers a caller. `found` is the result of [`Need::CallBack`], once there is one.
    ///
    /// # Errors
    /// Unless it is admitted.
    pub fn on_hello(
        &mut self,
        hello: &Hello,
        roster: &Roster,
        found: Option<AtAddress>,
    ) -> Result<Welcome, Objection> {
        self.lone_bootstrap.on_call();
        self.check_direction(hello)
            .map_err(|mismatch| Objection::Misdirected(Refusal::because(mismatch.to_string())))?;
        check_release(hello.release)?;

        let peer = hello.from;
        if !roster.admits(peer) {
            let removed = self.known.is_known(peer, hello.incarnation);
            let or_new = if removed { "" } else { " or has not been added yet" };
            let reason = format!(
                "node {:016x} is not a member of this cluster: it was removed{or_new}",
                peer.0
            );
            return Err(Objection::Stranger(Refusal {
                removed,
                ..Refusal::because(reason)
            }));
        }

        // A node that joins may know no address of its leader yet. It cannot call back then, and records no start.
        let contact = roster.contacts().get(&peer);
        let start = hello.start.filter(|_| contact.is_some());
        let new_start = start.filter(|start| !self.starts.knows(peer, start));
        if let (Some(start), Some(contact)) = (new_start, contact) {
            let found = found.ok_or_else(|| Objection::Need(Need::CallBack(contact.address.clone())))?;
            self.starts
                .check_caller(peer, &start, found)
                .map_err(Objection::Unproven)?;
        }

        self.check_origin(peer, hello.origin)?;
        self.meet(peer, hello.incarnation, start)?;
        Ok(Welcome {
            release: Some(Release::OWN),
            incarnation: self.identity.incarnation,
            start: self.start,
            origin: self.founding.origin(),
        })
    }

    /// Checks the answer of a peer that this node has dialed.
    ///
    /// # Errors
    /// Unless it is admitted.
    pub fn on_welcome(&mut self, peer: NodeId, welcome: &Welcome) -> Result<(), Objection> {
        check_release(welcome.release)?;
        self.removed_by.remove(&peer);
        self.check_origin(peer, welcome.origin)?;
        self.meet(peer, welcome.incarnation, welcome.start)
    }

    /// Answers an inquiry with the members, and with the ID of the one that has the given address.
    pub fn introduce(&mut self, inquiry: &Inquiry, roster: &Roster) -> Introduction {
        let members = roster.configuration();
        let is_there = |node: &NodeId| {
            let context = MemberContext::of(&members.info(*node));
            context.addresses.contains(&inquiry.address)
        };
        let node = members.members().into_iter().find(is_there);
        if let Some(rival) = inquiry.rival {
            self.relatives.on_reported_by(ClusterId(rival));
        }
        Introduction {
            cluster: self.identity.cluster,
            node,
            members: members.as_ref().clone(),
            was_here: match node {
                Some(node) => self.known.has_seen(node),
                None => self.may_have_removed(&inquiry.address, roster),
            },
            provenance: Some(self.relatives.provenance().encode()),
            start: self.start.map(|start| (self.identity.node, start.name())),
        }
    }

    /// Notes that a peer refuses this node as a removed member. True once most of the other voters do. This node then stops.
    pub fn on_removed(&mut self, peer: NodeId, roster: &Roster) -> bool {
        self.removed_by.insert(peer);
        roster.was_removed(|node| self.removed_by.contains(&node))
    }

    /// True if this node must stop because of the cluster that has sent `inquiry`. The caller has authenticated the
    /// sender.
    #[must_use]
    pub fn yields_to_sender(&self, inquiry: &Inquiry, roster: &Roster) -> bool {
        // A restored cluster yields to its original only at its own members' addresses, which a caller does not prove.
        let members = roster.configuration();
        let sender = Provenance::decode(&inquiry.provenance).filter(|sender| sender.ancestry.covers(members));
        sender.is_some_and(|sender| self.relatives.yields_to(&sender, members))
    }

    /// Handles the report that another cluster has a member at this node's address. True if this node must stop.
    pub fn on_claim(&mut self, claim: &Claim, roster: &Roster) -> bool {
        let has_had_peers = !self.known.nodes().is_empty() || roster.configuration().members().len() != 1;
        let is_restored = self.relatives.provenance().ancestry.is_recorded();
        !has_had_peers && !is_restored && self.lone_bootstrap.on_claim(claim)
    }

    /// True if the node that gave `answer` at `address` has bootstrapped a cluster in place of a member of this one.
    #[must_use]
    pub fn is_wiped_member(&self, address: &str, answer: &Introduction, roster: &Roster) -> bool {
        let is_alone = answer.members.members().len() == 1;
        let is_original = Provenance::of(answer).is_some_and(|data| !data.ancestry.is_recorded());
        // A member that has never connected may have been added with a mistyped address.
        let mut contacts = roster.contacts().iter();
        let is_member =
            contacts.any(|(node, contact)| contact.address == address && self.known.has_seen(*node));
        let ancestry = &self.relatives.provenance().ancestry;
        let is_former_member = ancestry.peers.contains(address) && ancestry.replaces(answer.cluster);
        is_alone && is_original && (is_member || is_former_member)
    }

    /// True if `address` is that of a member from before a recovery, and a member has been removed since. The addresses
    /// of removed members are not recorded, so it may have been this one.
    fn may_have_removed(&self, address: &str, roster: &Roster) -> bool {
        let is_former_member = self.relatives.provenance().ancestry.peers.contains(address);
        is_former_member && self.known.nodes().iter().any(|node| !roster.admits(*node))
    }

    /// True if the last status had a leader.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.has_leader
    }

    /// Notes whether there is a leader. A leader also records the committed entries that its followers have acknowledged.
    pub fn note_status(&mut self, status: &Status) {
        self.has_leader = status.leader.is_some();
        if self.has_leader {
            self.first_election.on_leader();
            self.hold = None;
        }
        self.relatives.note_status(status);
        if status.role != RoleKind::Leader {
            return;
        }

        for (peer, progress) in &status.progress {
            self.starts
                .acknowledged(*peer, progress.match_index.min(status.commit_index));
        }
    }

    fn check_direction(&self, hello: &Hello) -> Result<(), Mismatch> {
        let Identity { cluster, node, .. } = self.identity;
        if hello.cluster != cluster {
            return Err(Mismatch::Cluster {
                theirs: hello.cluster,
                ours: cluster,
            });
        }
        if hello.to != node {
            return Err(Mismatch::Node {
                intended: hello.to,
                reached: node,
            });
        }
        Ok(())
    }

    /// Runs before the peer's directory is recorded. A peer that is refused here has never voted in this cluster, and
    /// so can return with the same ID and another directory.
    fn check_origin(&mut self, peer: NodeId, theirs: Origin) -> Result<(), Objection> {
        self.founding.meet(peer, theirs).map_err(Objection::Origin)?;
        match self.founding.unsaved() {
            Some(origin) => Err(Objection::Need(Need::SaveOrigin(origin))),
            None => Ok(()),
        }
    }

    /// Compares a peer with the records.
    fn meet(&mut self, peer: NodeId, seen: Incarnation, start: Option<StartRecord>) -> Result<(), Objection> {
        match self.known.incarnation_of(peer) {
            None => Err(Objection::Need(Need::Record(seen))),
            Some(known) if known != seen => Err(Objection::LostDirectory(known)),
            Some(_) => {
                if let Some(start) = start {
                    self.starts.meet(peer, &start).map_err(Objection::OldCopy)?;
                    self.first_election.meet(peer, start.last);
                }
                Ok(())
            }
        }
    }
}

/// A peer that states no release may run 0.2.3. The owner fills in the release if it can find it out in another way.
fn check_release(release: Option<Release>) -> Result<(), Objection> {
    release
        .map_or(Ok(()), Release::check_peer)
        .map_err(Objection::TooOld)
}
