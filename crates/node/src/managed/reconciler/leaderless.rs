//! The decisions of a member without a leader.

use super::*;

impl Reconciler {
    pub(super) fn decide_without_leader(
        &mut self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Option<Action> {
        let (members, cluster, stuck_since) = (&status.configuration, self.cluster, self.stuck_since.take());
        let peers = answers.members().filter(|peer| peer.cluster == cluster);
        // A lagging peer has not heard of a new member yet, which does not mean that it was removed.
        let informed = peers.clone().filter(|peer| peer.commit_index >= self.joined_at);
        if was_removed(status, informed) {
            return Some(Action::GiveUp(GiveUpReason::Removed));
        }
        if peers.clone().any(|peer| peer.has_leader) {
            return None;
        }
        if has_survivor_bootstrapped(cluster, wanted, answers) {
            return Some(Action::GiveUp(GiveUpReason::Recovered));
        }
        let is_there = |node| node == status.id || peers.clone().any(|peer| peer.node == node);
        if status.last.index == Index::ZERO {
            return is_quorum_lost(members, answers, is_there).then_some(Action::Abandon);
        }
        // A witness that has more entries than the members with data votes for none of them.
        if members.has_quorum(is_there) {
            let keeps_data = |node| is_there(node) && members.kind(node) == MemberKind::Full;
            self.stuck_since = (!members.has_quorum(keeps_data)).then(|| stuck_since.unwrap_or(now));
            if !self.has_lasted(self.stuck_since, now) {
                return None;
            }
        }
        Some(
            match self.is_survivor(status, wanted) && !self.has_rival(status, wanted, answers) {
                true => Action::Recover,
                false => Action::Halted,
            },
        )
    }

    /// True if the list names this node as the survivor, with its log as it is now.
    pub(super) fn is_survivor(&self, status: &Status, wanted: &Wanted) -> bool {
        let mut named = wanted.recovery().into_iter();
        named.any(|it| it.survivor == self.name && it.cluster == self.cluster && it.last == status.last)
    }

    /// True if a listed address leads to the data of another cluster, or this node's own to another process.
    pub(super) fn has_rival(&self, status: &Status, wanted: &Wanted, answers: &Answers) -> bool {
        wanted.members().iter().any(|member| {
            let is_own = member.name == self.name;
            match answers
                .0
                .get(&member.address)
                .map(|process_status| &process_status.state)
            {
                Some(state) if state.has_data_of_other_cluster(self.cluster) => true,
                Some(State::Member(peer)) => is_own && peer.node != status.id,
                Some(State::Unjoined(_)) => is_own,
                None => false,
            }
        })
    }
}

/// True if the newest committed configuration lacks this node.
///
/// Giving up an id is always safe, because to the others it is a crash. This rule only keeps it from being needless.
pub(super) fn was_removed<'a>(status: &Status, peers: impl Iterator<Item = &'a Membership>) -> bool {
    // A member whose commits end before this node's own configuration may not have heard of this node yet.
    let current =
        peers.filter(|peer| !peer.members.is_unknown() && peer.commit_index >= status.configuration_index);
    let newest = current.max_by_key(|peer| peer.commit_index);
    newest.is_some_and(|peer| !peer.members.is_member(status.id))
}

/// True if other processes answer at the addresses of so many voters that the rest are no quorum.
pub(super) fn is_quorum_lost(
    members: &Configuration,
    answers: &Answers,
    is_there: impl Fn(NodeId) -> bool,
) -> bool {
    let is_lost = |node| {
        let answer = address_of(members, node).and_then(|address| answers.0.get(&address));
        // A joiner that has the id is about to start.
        let is_starting = |state: &State| matches!(state, State::Unjoined(it) if it.candidate == node);
        answer.is_some_and(|answer| !is_there(node) && !is_starting(&answer.state))
    };
    !members.is_unknown() && members.cannot_have_quorum(is_lost)
}
