//! The decisions of a running member.
//!
//! A leader asks the addresses at which it hears no member, and changes the members to the wanted ones. A member that
//! has had no leader for some time asks all addresses, to find out whether it still has a place. A healthy cluster
//! asks nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{Configuration, Index, MemberInfo, NodeId, RoleKind, Status, Target};

use super::{Answers, Former, Membership, State, Wanted, WantedMember};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;

/// The care of one running member for the members of its cluster.
#[derive(Debug)]
pub struct Keeper {
    name: String,
    cluster: ClusterId,
    /// The time after which silence, or the lack of a leader, has consequences.
    patience: Duration,
    /// The time since which this leader has not heard each of its silent members.
    silent_since: BTreeMap<NodeId, Duration>,
    leaderless_since: Option<Duration>,
}

/// What a member does after a round of questions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Change the members, on the condition that they are still those of the status.
    Change(Target),
    /// Stop, and go on as an applicant that has old data. The text is the reason.
    GiveUp(&'static str),
    /// Stop, delete the directory, and go on as an applicant without a past. The log is empty, and no leader
    /// will ever fill it.
    Abandon,
    /// Tell the operator that a majority has lost its data.
    Halted,
}

/// The knowledge of a leader in one round.
struct Round<'a> {
    keeper: &'a Keeper,
    status: &'a Status,
    wanted: &'a Wanted,
    answers: &'a Answers,
    now: Duration,
}

impl Keeper {
    /// The keeper of a member that starts now.
    #[must_use]
    pub fn new(name: &str, cluster: ClusterId, election_timeout: Duration) -> Self {
        Self {
            name: name.to_owned(),
            cluster,
            patience: LEAST_PATIENCE.max(5 * election_timeout),
            silent_since: BTreeMap::new(),
            leaderless_since: None,
        }
    }

    /// The addresses to ask in a round.
    pub fn questions(&mut self, status: &Status, wanted: &Wanted, now: Duration) -> Vec<String> {
        self.observe(status, now);
        let members = &status.configuration;
        let listed = wanted.members().iter().filter(|member| member.name != self.name);
        let listed: BTreeSet<String> = listed.map(|member| member.address.clone()).collect();
        let others = || members.members().into_iter().filter(|node| *node != status.id);
        let known: BTreeSet<String> = others().filter_map(|node| address_of(members, node)).collect();
        if status.role == RoleKind::Leader {
            let heard = others().filter(|node| is_heard(status, *node));
            let heard = heard.filter_map(|node| address_of(members, node)).collect();
            listed
                .difference(&heard)
                .chain(known.difference(&listed))
                .cloned()
                .collect()
        } else if self.has_lasted(self.leaderless_since, now) {
            listed.union(&known).cloned().collect()
        } else {
            Vec::new()
        }
    }

    /// Decides from the answers of one round, and the status after it.
    pub fn decide(
        &mut self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Option<Action> {
        self.observe(status, now);
        if status.role == RoleKind::Leader {
            let keeper = &*self;
            Round {
                keeper,
                status,
                wanted,
                answers,
                now,
            }
            .target()
            .map(Action::Change)
        } else if self.has_lasted(self.leaderless_since, now) {
            self.without_leader(status, wanted, answers)
        } else {
            None
        }
    }

    /// The end of a node that has started from a directory, if it cannot go on. One that was stopped before it had
    /// received the members knows nobody to whom it could answer.
    #[must_use]
    pub fn after_restart(status: &Status) -> Option<Action> {
        status
            .configuration
            .is_unknown()
            .then_some(match status.last.index == Index::ZERO {
                true => Action::Abandon,
                false => Action::GiveUp("it was stopped before it had received the members"),
            })
    }

    /// True if the data that this member has set aside is no longer needed: it votes, so it has caught up.
    #[must_use]
    pub fn is_established(status: &Status) -> bool {
        let is_committed = status.configuration_index <= status.commit_index;
        is_committed && status.leader.is_some() && status.configuration.is_voter(status.id)
    }

    fn observe(&mut self, status: &Status, now: Duration) {
        let since = self.leaderless_since.unwrap_or(now);
        self.leaderless_since = status.leader.is_none().then_some(since);
        let silent = status.progress.iter().filter(|(_, peer)| !peer.active);
        let since = |node: &NodeId| self.silent_since.get(node).copied().unwrap_or(now);
        self.silent_since = silent.map(|(node, _)| (*node, since(node))).collect();
    }

    fn has_lasted(&self, since: Option<Duration>, now: Duration) -> bool {
        since.is_some_and(|since| now.saturating_sub(since) >= self.patience)
    }

    /// Giving up an id is always safe, because to the others it is a crash. These rules only keep it from being needless.
    fn without_leader(&self, status: &Status, wanted: &Wanted, answers: &Answers) -> Option<Action> {
        let members = &status.configuration;
        let peers = answers.members().filter(|peer| peer.cluster == self.cluster);
        // A member whose commits end before this node's own configuration may not have heard of this node yet.
        let is_current =
            |peer: &Membership| !peer.members.is_unknown() && peer.commit_index >= status.configuration_index;
        let newest = peers
            .clone()
            .filter(|peer| is_current(peer))
            .max_by_key(|peer| peer.commit_index);
        if newest.is_some_and(|peer| !peer.members.is_member(status.id)) {
            return Some(Action::GiveUp("the cluster has replaced or removed it"));
        }
        if peers.clone().any(|peer| peer.has_leader) {
            return None;
        }
        let is_there = |node| node == status.id || peers.clone().any(|peer| peer.node == node);
        let has_answered =
            |node| address_of(members, node).is_some_and(|address| answers.0.contains_key(&address));
        let recovery = wanted
            .recovery()
            .filter(|recovery| recovery.cluster == self.cluster);
        if let Some(recovery) = recovery {
            let survivor = wanted
                .named(&recovery.survivor)
                .and_then(|member| answers.of(member));
            if recovery.survivor == self.name && !members.has_quorum(is_there) {
                return Some(Action::GiveUp("it is named as the survivor of its cluster"));
            }
            if matches!(survivor, Some(State::Member(survivor)) if survivor.cluster != self.cluster) {
                return Some(Action::GiveUp("the survivor has begun a new cluster"));
            }
        }
        let is_lost =
            !members.is_unknown() && members.cannot_have_quorum(|node| has_answered(node) && !is_there(node));
        is_lost.then_some(match status.last.index == Index::ZERO {
            true => Action::Abandon,
            false => Action::Halted,
        })
    }
}

impl Round<'_> {
    /// The members that the cluster should have now, unless it has them or is changing to them.
    fn target(&self) -> Option<Target> {
        let members = &*self.status.configuration;
        if members.is_joint() || self.status.configuration_index > self.status.commit_index {
            return None;
        }
        let (mut voters, mut settled) = (BTreeMap::new(), BTreeSet::new());
        for member in self.wanted.members() {
            if let Some(node) = self.occupant(member) {
                voters.insert(node, self.info(node, member));
            }
            settled.extend(self.at(member));
        }
        let present = Target::of(members);
        let is_unlisted = |node: &&NodeId| !settled.contains(*node) && !voters.contains_key(*node);
        let described = |node: &NodeId| (*node, members.info(*node));
        let learners: Vec<_> = present
            .learners()
            .iter()
            .filter(is_unlisted)
            .map(described)
            .collect();
        let unlisted: Vec<NodeId> = members.voters().iter().filter(is_unlisted).copied().collect();
        let (leaving, staying): (Vec<NodeId>, _) = unlisted.iter().partition(|node| self.may_leave(**node));
        voters.extend(staying.iter().map(described));
        // A change needs a majority of the new voters too. Newcomers count, because it waits until they have caught up.
        let working = voters
            .keys()
            .filter(|node| is_heard(self.status, **node) || !members.is_voter(**node));
        if 2 * working.count() <= voters.len() {
            voters.extend(leaving.iter().map(described));
        }
        Target::new(voters, learners)
            .ok()
            .filter(|target| *target != present)
    }

    /// The node that should vote in the place of a wanted member.
    fn occupant(&self, member: &WantedMember) -> Option<NodeId> {
        let members = &self.status.configuration;
        if member.name == self.keeper.name {
            return Some(self.status.id);
        }
        let answered = match self.answers.of(member) {
            Some(State::Vacant(vacancy)) => self.admits(vacancy.former).then_some(vacancy.candidate),
            // A node that is no member any more may have an old copy of its directory. It has to apply again.
            Some(State::Member(peer)) => {
                (peer.cluster == self.keeper.cluster && members.is_member(peer.node)).then_some(peer.node)
            }
            None => None,
        };
        let (voters, newcomers): (Vec<NodeId>, _) = self.at(member).partition(|node| members.is_voter(*node));
        let heard = voters
            .iter()
            .chain(&newcomers)
            .copied()
            .find(|node| is_heard(self.status, *node));
        // A newcomer that is gone would hold up all others.
        let starting = newcomers
            .iter()
            .copied()
            .find(|node| !self.is_silent_for_long(*node));
        heard.or(answered).or(starting).or(voters.first().copied())
    }

    /// The members that have the address of a wanted member.
    fn at(&self, member: &WantedMember) -> impl Iterator<Item = NodeId> {
        let members = &self.status.configuration;
        let is_there = |node: &NodeId| address_of(members, *node).as_ref() == Some(&member.address);
        members.members().into_iter().filter(is_there)
    }

    /// False for the data of another cluster, which a wrong address must not cost.
    fn admits(&self, former: Former) -> bool {
        let recovered = self.wanted.recovery().map(|recovery| recovery.cluster);
        match former {
            Former::Nothing | Former::Unknown => true,
            Former::Cluster(cluster) => cluster == self.keeper.cluster || Some(cluster) == recovered,
        }
    }

    /// The description of a node in the place of a wanted member. One that has moved gets the new address.
    fn info(&self, node: NodeId, member: &WantedMember) -> MemberInfo {
        let members = &self.status.configuration;
        match (
            members.is_member(node),
            self.at(member).any(|other| other == node),
        ) {
            (false, _) => member.info(),
            (true, true) => members.info(node),
            (true, false) => MemberInfo {
                context: member.info().context,
                ..members.info(node)
            },
        }
    }

    /// True if a voter that this leader's list lacks is gone, or agrees. Lists reach the members at different times.
    fn may_leave(&self, node: NodeId) -> bool {
        let agrees =
            |peer: &Membership| peer.cluster == self.keeper.cluster && peer.node == node && !peer.is_wanted;
        let is_leaving = !Target::of(&self.status.configuration).voters().contains(&node);
        node == self.status.id
            || is_leaving
            || self.is_silent_for_long(node)
            || self.answers.members().any(agrees)
    }

    fn is_silent_for_long(&self, node: NodeId) -> bool {
        self.keeper
            .has_lasted(self.keeper.silent_since.get(&node).copied(), self.now)
    }
}

/// True for the leader, and for each member that it has heard within an election timeout.
fn is_heard(status: &Status, node: NodeId) -> bool {
    node == status.id || status.progress.get(&node).is_some_and(|peer| peer.active)
}

fn address_of(members: &Configuration, node: NodeId) -> Option<String> {
    MemberContext::of(&members.info(node))
        .addresses
        .into_iter()
        .next()
}

/// Longer than an election, and than the start of a node in an empty directory.
const LEAST_PATIENCE: Duration = Duration::from_secs(5);
