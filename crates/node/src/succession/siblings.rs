//! Keeps a recovered cluster from electing its first leader next to a *sibling*: a cluster that another recovery has
//! created from the same members.
//!
//! A recovery cannot see a stopped member on another machine. Running it on several stopped members therefore creates
//! one cluster on each, and every one of them could elect itself.
//!
//! # Invariants
//!
//! - The node answers inquiries before it sends its own. If two siblings can reach each other, at least one of them
//!   therefore finds the other, even if they start at the same time.
//! - Only a later answer from the sibling's address, or a restart of this node, ends the wait. A sibling that is merely
//!   restarting must not release the node.
//! - An address that does not answer delays the election by one round, because the former members are usually lost.

use std::collections::BTreeMap;

use quorate_raft::NodeId;

use super::Provenance;
use crate::codec::frame::ClusterId;
use crate::health::{Cause, Effect, Finding};

/// The check that precedes the first election of a recovered cluster.
#[derive(Debug, Default)]
pub(super) struct SiblingCheck {
    has_asked: bool,
    /// The siblings, by the address at which they have answered.
    siblings: BTreeMap<String, ClusterId>,
}

impl SiblingCheck {
    /// Evaluates the answers of one round, by address.
    pub(super) fn end_round(&mut self, own: &Provenance, answers: &[(String, Provenance)]) {
        self.has_asked = true;
        for (address, peer) in answers {
            if is_sibling(own, peer) {
                self.siblings.insert(address.clone(), peer.cluster);
            } else {
                self.siblings.remove(address);
            }
        }
    }

    /// True if the node may elect itself.
    pub(super) fn has_passed(&self) -> bool {
        self.has_asked && self.siblings.is_empty()
    }

    /// Returns the health finding of `node`, if it waits because of a sibling.
    pub(super) fn finding(&self, node: NodeId) -> Option<Finding> {
        let (address, cluster) = self.siblings.first_key_value()?;
        let detail = format!(
            "elects no leader, to avoid split brain: a recovery has created its cluster, and another recovery \
             has created cluster {cluster} at {address} (if that cluster is permanently lost, restart this member)"
        );
        Some(Finding::new(node, Cause::SplitBrain, Effect::Warning, detail))
    }
}

/// A cluster that the recovery has examined is among the ancestors, and the operator has agreed to replace it.
fn is_sibling(own: &Provenance, peer: &Provenance) -> bool {
    let is_known = peer.cluster == own.cluster || own.ancestry.ancestors.contains_key(&peer.cluster);
    // A snapshot file may not name its cluster, but only members' addresses are asked.
    let is_related = own.has_unknown_origin()
        || peer.has_unknown_origin()
        || own.ancestry.is_related(own.cluster, peer.cluster, &peer.ancestry);
    peer.ancestry.recovery.is_some() && is_related && !is_known
}
