//! Tracks the clusters that have a common origin with that of a running node.
//!
//! In each *round*, the caller sends inquiries to the addresses at which another cluster may be running. A *rival* is a
//! related cluster whose writes may differ from this cluster's: split brain. Often only one side knows the other's
//! addresses, so its inquiries name the rival, and the other side then reports it too.
//!
//! # Invariants
//!
//! - Of two rivals that both have a leader, exactly one [yields](Relatives::yields_to): its members stop, and keep
//!   their data. Until they have, both sides report split brain.
//! - A cluster never yields to a copy of itself.
//! - An ancestry is adopted only from a member of the same cluster, and never replaces a recorded one.

use std::path::Path;

use quorate_raft::{Configuration, EntryId, Index, NodeId, Status};
use quorate_wal::{Disk, OpenMode};

use super::Provenance;
use super::siblings::SiblingCheck;
use crate::codec::frame::ClusterId;
use crate::health::{Cause, Effect, Finding};
use crate::roster::Roster;
use crate::storage::RESTORED;
use crate::storage::ancestry::Ancestry;
use crate::storage::predecessor::Predecessor;

/// What a running node knows about its cluster's ancestors, successors and rivals.
#[derive(Debug)]
pub struct Relatives {
    own: Provenance,
    /// False if `own.ancestry` is empty, or was inferred from files that can be left from earlier data.
    has_ancestry_file: bool,
    /// True if the node has a snapshot, as every member of a restored cluster has once it has caught up.
    has_snapshot: bool,
    /// True once another member has reported that the cluster has no recorded ancestry.
    is_known_original: bool,
    /// The log index of the latest configuration.
    configuration_index: Index,
    rival: Option<Rival>,
    /// Set while the node must not elect itself.
    sibling_check: Option<SiblingCheck>,
}

#[derive(Debug)]
struct Rival {
    cluster: ClusterId,
    /// `None` if the rival has found this node.
    address: Option<String>,
    rounds_without_contact: u32,
    /// False if the membership has changed since the last contact.
    is_confirmed: bool,
}

/// An answer that the caller must act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// Write this ancestry to the data directory, and then call [`Relatives::on_ancestry_saved`].
    Ancestry(Ancestry),
    /// [Record](super::replacement::record) that the cluster was replaced, and stop the node.
    Replaced,
}

impl Relatives {
    /// Reads the origin of `cluster` from its data directory. Unreadable files count as missing: they only cost other
    /// clusters a warning, and must not keep this node from starting.
    #[must_use]
    pub fn open(disk: &dyn Disk, cluster: ClusterId) -> Self {
        let predecessor = Predecessor::read(disk).ok().flatten();
        let mut ancestry = Ancestry::read(disk).unwrap_or_default();
        let has_ancestry_file = ancestry.is_recorded();
        // Releases up to 0.2.1 record no ancestry, but their restores leave other files.
        if !has_ancestry_file {
            ancestry
                .ancestors
                .extend(predecessor.map(|predecessor| (predecessor.cluster, EntryId::ZERO)));
            if disk
                .open(Path::new(SERVER_RESTORE_MARKER), OpenMode::Read)
                .is_ok()
            {
                ancestry.first_entry = RESTORED;
            }
        }
        Self {
            own: Provenance {
                cluster,
                ancestry,
                ..Provenance::default()
            },
            has_ancestry_file,
            has_snapshot: false,
            is_known_original: false,
            configuration_index: Index::ZERO,
            rival: None,
            sibling_check: None,
        }
    }

    /// Returns the description of this node's data.
    #[must_use]
    pub fn provenance(&self) -> &Provenance {
        &self.own
    }

    /// Begins to look for siblings, if a recovery has created the cluster and the log still ends at `last`, where the
    /// recovery left it.
    pub(crate) fn begin_sibling_check(&mut self, last: EntryId) {
        let ancestry = &self.own.ancestry;
        if ancestry.recovery.is_some() && last == ancestry.first_entry {
            self.sibling_check = Some(SiblingCheck::default());
        }
    }

    /// True while the node must not elect itself. Every round must then ask all former members.
    #[must_use]
    pub fn is_checking_siblings(&self) -> bool {
        self.sibling_check.is_some()
    }

    /// Returns true once, when the node may elect itself.
    pub fn end_sibling_check(&mut self) -> bool {
        self.sibling_check.take_if(|check| check.has_passed()).is_some()
    }

    pub(crate) fn note_status(&mut self, status: &Status) {
        self.own.last = status.last;
        self.own.is_active = status.leader.is_some();
        self.has_snapshot = status.snapshot.index > Index::ZERO;

        // A recovery stops the rival's members, and then adds them to this cluster. If the membership has changed for
        // another reason, the next round confirms the rival again.
        if let Some(rival) = &mut self.rival {
            rival.is_confirmed &= self.configuration_index == status.configuration_index;
        }
        self.configuration_index = status.configuration_index;
    }

    /// True if this node, whose cluster has these `members`, must stop because the cluster of `peer` takes precedence.
    #[must_use]
    pub fn yields_to(&self, peer: &Provenance, members: &Configuration) -> bool {
        let own = &self.own;
        if peer.cluster == own.cluster {
            return false;
        }
        let is_covered = peer.ancestry.covers(members);
        if peer.ancestry.ancestors.contains_key(&own.cluster) {
            return is_covered;
        }
        if !own.is_active || !peer.is_active {
            return false;
        }

        let is_ancestor = own.ancestry.ancestors.contains_key(&peer.cluster);
        let is_sibling = !is_ancestor && own.ancestry.is_related(own.cluster, peer.cluster, &peer.ancestry);
        match own.ancestry.recovery {
            // Neither recovery has seen the other, so any order will do, provided that both sides agree on it.
            Some(attempt) => is_sibling && is_covered && peer.ancestry.recovery > Some(attempt),
            // A restore has replaced nothing, so it gives way to the cluster that runs at its members' addresses.
            None => is_ancestor || (is_sibling && is_covered),
        }
    }

    /// True if the other members must be asked for the cluster's ancestry. A joining node asks immediately. If it
    /// crashes before it has stored the answer, it asks again in its next run.
    #[must_use]
    pub fn needs_ancestry(&self, roster: &Roster) -> bool {
        let may_be_restored =
            roster.configuration().is_unknown() || (self.has_snapshot && self.own.is_active);
        may_be_restored && !self.has_ancestry_file && !self.is_known_original
    }

    /// Records that the ancestry from a [`Discovery`] is durable.
    pub fn on_ancestry_saved(&mut self, ancestry: Ancestry) {
        self.own.ancestry = ancestry;
        self.has_ancestry_file = true;
    }

    /// Ends a round, given the answers by address. Returns an answer to act on, with its address.
    pub fn end_round(
        &mut self,
        answers: &[(String, Provenance)],
        roster: &Roster,
    ) -> Option<(String, Discovery)> {
        if let Some(check) = &mut self.sibling_check {
            check.end_round(&self.own, answers);
        }
        if let Some(rival) = &mut self.rival {
            rival.rounds_without_contact += 1;
        }
        self.rival
            .take_if(|rival| rival.rounds_without_contact > RIVAL_ROUNDS);

        let mut inherited = None;
        for (address, peer) in answers {
            if peer.cluster == self.own.cluster {
                // Every restore records a revision. An ancestry that a peer has only inferred is not passed on.
                let is_authentic = peer.ancestry.first_revision > 0
                    || peer.ancestry.is_import
                    || peer.ancestry.recovery.is_some();
                if is_authentic && !self.has_ancestry_file {
                    inherited = Some((address.clone(), Discovery::Ancestry(peer.ancestry.clone())));
                }
                // A peer with an empty log has just joined, and may not have the ancestry itself.
                self.is_known_original |= peer.last != EntryId::ZERO;
            } else if self.yields_to(peer, roster.configuration()) {
                return Some((address.clone(), Discovery::Replaced));
            } else if self.is_rival(address, peer, roster) {
                self.note_rival(peer.cluster, Some(address.clone()));
            }
        }
        // If the write fails, the next round must ask again.
        self.is_known_original &= inherited.is_none();
        inherited
    }

    /// Records that a member of `cluster` has identified this cluster as its rival.
    pub fn on_reported_by(&mut self, cluster: ClusterId) {
        if cluster != self.own.cluster && self.found_rival().is_none() {
            self.note_rival(cluster, None);
        }
    }

    /// Returns the rival that this node has found itself, and its address. A rival that was only reported is omitted,
    /// or two clusters could keep each other's findings alive.
    #[must_use]
    pub fn found_rival(&self) -> Option<(ClusterId, &str)> {
        let rival = self.rival.as_ref()?;
        Some((rival.cluster, rival.address.as_deref()?))
    }

    /// Returns the health finding of `node`, if there is a rival.
    #[must_use]
    pub fn finding(&self, node: NodeId) -> Option<Finding> {
        if let Some(finding) = self.sibling_check.as_ref().and_then(|check| check.finding(node)) {
            return Some(finding);
        }
        let rival = self.rival.as_ref().filter(|rival| rival.is_confirmed)?;
        let location = rival.address.as_ref().map(|address| format!(" at {address}"));
        let detail = format!(
            "has detected split brain: its cluster {} and cluster {}{} have a common origin, but run independently",
            self.own.cluster,
            rival.cluster,
            location.unwrap_or_default()
        );
        Some(Finding::new(node, Cause::SplitBrain, Effect::Warning, detail))
    }

    fn note_rival(&mut self, cluster: ClusterId, address: Option<String>) {
        self.rival = Some(Rival {
            cluster,
            address,
            rounds_without_contact: 0,
            is_confirmed: true,
        });
    }

    fn is_rival(&self, address: &str, peer: &Provenance, roster: &Roster) -> bool {
        let own = &self.own;
        // A snapshot file may not name its cluster. If one was restored at a member's address, it is presumably ours.
        let is_member_address = roster
            .contacts()
            .values()
            .any(|contact| contact.address == address);
        let is_presumed_related =
            is_member_address && (peer.has_unknown_origin() || own.has_unknown_origin());
        let is_related =
            is_presumed_related || own.ancestry.is_related(own.cluster, peer.cluster, &peer.ancestry);
        is_related && !has_ended_in(own, peer) && !has_ended_in(peer, own)
    }
}

/// True if `old` accepts no writes, and either has none that `successor` lacks, or stops when it meets `successor`.
/// That is the normal state of a member that has not rejoined yet.
fn has_ended_in(old: &Provenance, successor: &Provenance) -> bool {
    let ancestry = &successor.ancestry;
    !old.is_active && (ancestry.accounts_for(old.cluster, old.last) || ancestry.replaces(old.cluster))
}

/// The rounds for which a rival is reported after the last contact. They outlast one slow round of the other side.
pub(super) const RIVAL_ROUNDS: u32 = 5;
/// The file that the server's restores write in all releases.
const SERVER_RESTORE_MARKER: &str = "RESTORED";
