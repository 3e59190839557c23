//! The troubles that only a comparison of reports shows: silent members, cut links, wrong clocks, a lost majority.
//!
//! - A member *misses* a peer that it has not heard within the timeout. A peer that nobody hears is silent. If somebody
//!   hears it, each link on which it is missed is cut.
//! - A report can only be late, which makes its sender's clock seem behind. So a clock that seems ahead is ahead, and
//!   only that counts as evidence.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{MemberKind, NodeId, Status};

use super::finding::{Cause, Effect, Finding, Span};
use super::report::{Hearing, Report};

/// The recent reports that one member has, its own included.
pub(super) struct Reports<'a> {
    pub(super) status: &'a Status,
    pub(super) all: BTreeMap<NodeId, &'a Report>,
    /// True if this member has been running for so long that all others should hear it.
    pub(super) is_settled: bool,
}

impl Reports<'_> {
    /// True if this member or its leader misses `node`, and nobody is known to hear it.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        let mut judges = [Some(self.status.id), self.status.leader].into_iter().flatten();
        node != self.status.id
            && !self.all.contains_key(&node)
            && !self.is_heard(node)
            && judges.any(|judge| self.misses(judge, node))
    }

    /// One finding for each cut link. It belongs to the end that does not lead.
    pub(super) fn cut_links(&self) -> Vec<Finding> {
        let members = self.status.configuration.members();
        let pairs = members
            .iter()
            .flat_map(|a| members.iter().filter(move |b| a < *b).map(move |b| (*a, *b)));
        pairs.filter_map(|(a, b)| self.cut_link(a, b)).collect()
    }

    fn cut_link(&self, a: NodeId, b: NodeId) -> Option<Finding> {
        let (member, peer) = if self.status.leader == Some(a) {
            (b, a)
        } else {
            (a, b)
        };
        let detail = match (self.is_cut(member, peer), self.is_cut(peer, member)) {
            (false, false) => return None,
            (true, true) => "is partitioned in both directions from",
            (true, false) => "has a one-way partition: it receives no messages from",
            (false, true) => "has a one-way partition: its messages do not reach",
        };
        let effect = match self.status.leader == Some(peer) {
            true => Effect::NotStoring,
            false => Effect::Warning,
        };
        Some(Finding {
            peer: Some(peer),
            ..Finding::new(member, Cause::LinkCut, effect, detail)
        })
    }

    /// True if `listener` misses `speaker`, which runs.
    fn is_cut(&self, listener: NodeId, speaker: NodeId) -> bool {
        let own = self.status.id;
        // After a return, the first reports may be older than the first contact in the other direction.
        let is_trusted = listener == own || self.hearing(own, listener) == Some(Hearing::Steady);
        let runs = if speaker == own {
            self.is_settled
        } else {
            self.is_heard(speaker)
        };
        is_trusted && runs && self.misses(listener, speaker)
    }

    /// The members whose clocks differ from those of most others.
    pub(super) fn wrong_clocks(&self) -> Vec<Finding> {
        let ahead = |of: NodeId, node: NodeId| self.all.get(&of)?.clocks_ahead.get(&node).copied();
        let wrong = |node: NodeId| {
            let others = self.all.keys().copied();
            let mut differences: Vec<(Duration, &str)> = others
                .filter_map(|other| {
                    let behind = || ahead(node, other).map(|by| (by, "behind"));
                    ahead(other, node).map(|by| (by, "ahead of")).or_else(behind)
                })
                .collect();
            differences.sort_unstable();
            let (by, way) = differences.get(differences.len() / 2)?;
            let detail = format!("has a clock that is {} {way} the other members", Span(*by));
            (2 * differences.len() > self.all.len() - 1)
                .then(|| Finding::new(node, Cause::ClockSkew, Effect::Warning, detail))
        };
        self.all.keys().copied().filter_map(wrong).collect()
    }

    /// The finding that too few voters store entries, given all other `findings`.
    pub(super) fn lost_majority(&self, findings: &[Finding]) -> Option<Finding> {
        let (members, leader) = (&self.status.configuration, self.status.leader);
        let stores = |node: NodeId| {
            let mut own = findings.iter().filter(|finding| finding.member == Some(node));
            !own.any(|finding| {
                // A leader may hear a member that this one does not.
                let is_unheard = matches!(finding.cause, Cause::Silent | Cause::Down);
                let counts = !is_unheard || leader.is_none_or(|leader| self.misses(leader, node));
                finding.effect == Effect::NotStoring && counts
            })
        };
        // In a cluster of one, the member's own finding already explains why writes stop.
        if members.members().len() < 2 || members.has_quorum(stores) {
            return None;
        }
        let voters: Vec<NodeId> = members.voters().union(members.outgoing()).copied().collect();
        let storing = voters.iter().filter(|node| stores(**node)).count();
        let only = if storing == 0 { "" } else { "only " };
        let detail = format!(
            "has lost quorum: {only}{storing} of {} voting members can persist writes",
            voters.len()
        );
        Some(Finding::new(None, Cause::NoMajority, Effect::WritesStop, detail))
    }

    /// A voter that hears a majority of members with working disks. A leader that has lost its majority hands over to it.
    ///
    /// Heartbeats cannot show this case: a member whose disk hangs answers them, and so keeps its leader in office.
    pub(super) fn voter_with_majority(&self) -> Option<NodeId> {
        let members = &self.status.configuration;
        // Nothing is known of the disk of a member that only the voter hears.
        let stores = |node: NodeId| {
            let mut findings = self
                .all
                .get(&node)
                .into_iter()
                .flat_map(|report| &report.findings);
            !findings.any(|finding| finding.member == Some(node) && finding.effect == Effect::NotStoring)
        };
        let is_linked = |voter: NodeId, node: NodeId| {
            voter == node || self.hearing(voter, node) == Some(Hearing::Steady) && !self.misses(node, voter)
        };
        members.voters().iter().copied().find(|voter| {
            *voter != self.status.id
                && members.kind(*voter) == MemberKind::Full
                && stores(*voter)
                && is_linked(*voter, self.status.id)
                && members.has_quorum(|node| stores(node) && is_linked(*voter, node))
        })
    }

    fn is_heard(&self, node: NodeId) -> bool {
        let mut listeners = self.all.keys();
        listeners.any(|listener| self.hearing(*listener, node) == Some(Hearing::Steady))
    }

    fn misses(&self, listener: NodeId, speaker: NodeId) -> bool {
        self.hearing(listener, speaker) == Some(Hearing::Missed)
    }

    /// `None` if `listener` has no recent report, or neither misses `speaker` nor has heard it for long enough.
    fn hearing(&self, listener: NodeId, speaker: NodeId) -> Option<Hearing> {
        self.all.get(&listener)?.hearing.get(&speaker).copied()
    }
}
