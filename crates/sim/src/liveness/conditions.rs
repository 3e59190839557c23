//! The true state of all machines and links at one moment, and the service that it allows.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::NodeId;

use crate::server::Life;

/// The state of one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Healthy,
    /// The process runs, and each call to its disk takes long.
    DiskCrawls,
    /// The process runs, and its disk does not answer.
    DiskHangs,
    /// The process runs, and its disk has no room.
    DiskFull,
    /// The process stands still.
    Frozen,
    /// There is no process.
    Down,
}

/// The state of all machines and links. All nodes are voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) nodes: BTreeMap<NodeId, (Life, Condition)>,
    /// The directions in which nothing is delivered.
    pub(crate) cuts: BTreeSet<(NodeId, NodeId)>,
    /// The bytes a second of the narrowest link; none if no link is narrow.
    pub(crate) bandwidth: Option<u64>,
    /// The number of strikes so far, so that one between two looks is not missed.
    pub(crate) strikes: u64,
}

impl Conditions {
    pub(crate) fn of(&self, node: NodeId) -> Condition {
        self.nodes[&node].1
    }

    /// True if nothing is wrong with any machine or link.
    pub(crate) fn are_sound(&self) -> bool {
        let is_healthy = |(_, condition): &(Life, Condition)| *condition == Condition::Healthy;
        self.nodes.values().all(is_healthy) && self.cuts.is_empty() && self.bandwidth.is_none()
    }

    pub(crate) fn runs(&self, node: NodeId) -> bool {
        !matches!(self.of(node), Condition::Frozen | Condition::Down)
    }

    /// True if both run, and each hears the other.
    pub(crate) fn are_connected(&self, a: NodeId, b: NodeId) -> bool {
        self.runs(a) && self.runs(b) && !self.cuts.contains(&(a, b)) && !self.cuts.contains(&(b, a))
    }

    /// True if `node` is connected with a majority of healthy nodes that are all connected with each other.
    pub(crate) fn reaches_healthy_majority(&self, node: NodeId) -> bool {
        let is_near =
            |other: &NodeId| self.of(*other) == Condition::Healthy && self.are_connected(node, *other);
        let near: Vec<NodeId> = self.nodes.keys().copied().filter(is_near).collect();
        self.has_clique(&near, self.nodes.len() / 2 + 1)
    }

    /// True if a leader has reason to stay: it hears from a majority, whatever the state of their disks.
    pub(crate) fn hears_majority(&self, leader: NodeId) -> bool {
        let heard = self
            .nodes
            .keys()
            .filter(|node| self.are_connected(leader, **node));
        heard.count() > self.nodes.len() / 2
    }

    /// True if `size` of the `nodes` are all connected with each other.
    fn has_clique(&self, nodes: &[NodeId], size: usize) -> bool {
        let Some((first, rest)) = nodes.split_first() else {
            return size == 0;
        };
        let near = rest
            .iter()
            .copied()
            .filter(|other| self.are_connected(*first, *other));
        size <= 1 || self.has_clique(&near.collect::<Vec<_>>(), size - 1) || self.has_clique(rest, size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(nodes: &[Condition], cuts: &[(u64, u64)]) -> Conditions {
        Conditions {
            nodes: (1..)
                .zip(nodes)
                .map(|(id, it)| (NodeId(id), (Life(1), *it)))
                .collect(),
            cuts: cuts.iter().map(|(a, b)| (NodeId(*a), NodeId(*b))).collect(),
            ..Conditions::default()
        }
    }

    #[test]
    fn a_majority_must_be_healthy_and_connected_in_both_directions() {
        use Condition::{DiskHangs, Frozen, Healthy};
        let reach = |nodes: &[Condition], cuts: &[(u64, u64)]| -> Vec<u64> {
            let conditions = conditions(nodes, cuts);
            let ids = 1..=nodes.len() as u64;
            ids.filter(|id| conditions.reaches_healthy_majority(NodeId(*id)))
                .collect()
        };
        assert_eq!(reach(&[Healthy, Healthy, DiskHangs], &[]), [1, 2, 3]);
        assert_eq!(reach(&[Healthy, Healthy, Frozen], &[]), [1, 2]);
        assert_eq!(reach(&[Healthy, Healthy, DiskHangs], &[(3, 1)]), [1, 2]);
        assert!(reach(&[Healthy, Healthy, DiskHangs], &[(2, 1)]).is_empty());
        assert!(reach(&[Healthy, DiskHangs, DiskHangs], &[]).is_empty());
        assert_eq!(reach(&[Healthy], &[]), [1]);
    }
}
