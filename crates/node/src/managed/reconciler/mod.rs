//! The decisions of a running member.
//!
//! A leader asks all addresses while a listed one is silent, or its list differs from the voters. It changes the
//! members to the wanted ones. A member that has had no leader for some time asks all addresses, to find out
//! whether it still has a place and where the others are. A healthy cluster asks nothing.

mod leaderless;

mod findings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate_raft::{Configuration, Index, MemberKind, NodeId, RoleKind, Status, Target};

use super::planner::Planner;
use super::recovery::has_survivor_bootstrapped;
use super::{Answers, Membership, PriorData, Recovery, State, Wanted};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;
use crate::health::{Cause, Effect, Finding};
use crate::roster::address_of;

/// Reconciles the membership with the list, on a running member.
#[derive(Debug)]
pub struct Reconciler {
    name: String,
    cluster: ClusterId,
    /// The time after which silence, or the lack of a leader, has consequences.
    timeout: Duration,
    /// The time since which this leader has not heard each of its silent members.
    inactive_since: BTreeMap<NodeId, Duration>,
    leaderless_since: Option<Duration>,
    /// The time since which the members that answer are a quorum only with witnesses, and elect nobody.
    stuck_since: Option<Duration>,
    /// The checksum of the list, and the interval between two calls of `observe` in which the list last changed.
    list_since: Option<(u32, Range<Duration>)>,
    /// The time of the last call of `observe`.
    last_observed: Option<Duration>,
    /// The members that have answered only at their listed addresses, and not at those in the log.
    moved: BTreeMap<NodeId, String>,
    /// A commit index at which this node was a member, if it has just joined. Its own log may not show that yet.
    joined_at: Index,
}

/// The reason why a member gives up its member ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GiveUpReason {
    /// Peers report a membership that no longer includes this member.
    Removed,
    /// The survivor has bootstrapped a new cluster.
    Recovered,
}

impl GiveUpReason {
    pub(super) fn message(self) -> &'static str {
        match self {
            Self::Removed => "this member was replaced or removed from the cluster",
            Self::Recovered => "the member named in the `recover` line has bootstrapped a new cluster",
        }
    }
}

/// What a member does after a round of questions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Change to these members, on the condition that the present ones are still those of the status.
    Change(Target),
    /// Stop, and go on as a joiner that has old data.
    GiveUp(GiveUpReason),
    /// Stop, delete the directory, and go on as a joiner. The log is empty, and no leader will ever fill it.
    Abandon,
    /// Tell the operator that the members that answer can elect no leader, and how to name a survivor.
    Halted,
    /// Stop, and make a cluster of one member from the directory: a person has named this node as the survivor.
    Recover,
}

impl Reconciler {
    /// The reconciler of a member that starts now.
    #[must_use]
    pub fn new(name: &str, cluster: ClusterId, election_timeout: Duration) -> Self {
        Self {
            name: name.to_owned(),
            cluster,
            timeout: MIN_TIMEOUT.max(5 * election_timeout),
            inactive_since: BTreeMap::new(),
            leaderless_since: None,
            stuck_since: None,
            list_since: None,
            last_observed: None,
            moved: BTreeMap::new(),
            joined_at: Index::ZERO,
        }
    }

    /// The same reconciler for a node that was a member at this commit index.
    pub(super) fn joined_at(self, joined_at: Index) -> Self {
        Self { joined_at, ..self }
    }

    /// The addresses to ask in a round.
    pub fn questions(&mut self, status: &Status, wanted: &Wanted, now: Duration) -> Vec<String> {
        self.observe(status, wanted, now);
        let members = &status.configuration;
        let addresses = |nodes: &mut dyn Iterator<Item = NodeId>| -> BTreeSet<String> {
            nodes.filter_map(|node| address_of(members, node)).collect()
        };
        let listed = BTreeSet::from_iter(wanted.members().iter().map(|member| member.address.clone()));
        let known = addresses(&mut members.members().into_iter());
        let voting = addresses(&mut Target::of(members).voters().iter().copied());
        let is_leader = status.role == RoleKind::Leader;
        let has_listed_name = |node: &NodeId| {
            let listed = wanted.named(&MemberContext::of(&members.info(*node)).name);
            listed.map(|it| &it.address) == address_of(members, *node).as_ref()
        };
        let are_names_current = members.voters().iter().all(has_listed_name);
        let is_settled = listed == voting
            && are_names_current
            && self.moved.is_empty()
            && Target::of(members).voters() == members.voters();
        if is_leader && is_settled {
            let heard = members
                .members()
                .into_iter()
                .filter(|node| is_active(status, *node));
            if addresses(&mut { heard }).is_superset(&listed) {
                return Vec::new();
            }
        }
        if !is_leader && !self.has_lasted(self.leaderless_since, now) {
            return Vec::new();
        }
        // Another process may have the address of a survivor, or of a member that is listed elsewhere.
        let is_listed_there = |own: &String| wanted.named(&self.name).is_some_and(|it| it.address == *own);
        // A leader confirms its own new name in the same way as that of any other member.
        let is_renamed = is_leader && !has_listed_name(&status.id);
        let own = address_of(members, status.id)
            .filter(|own| is_listed_there(own) && !is_renamed && !self.is_survivor(status, wanted));
        let asked = listed
            .union(&known)
            .filter(|address| Some(*address) != own.as_ref());
        asked.cloned().collect()
    }

    /// Decides from the answers of one round, and the status after it.
    pub fn decide(
        &mut self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Option<Action> {
        self.observe(status, wanted, now);
        self.track_moved_members(status, wanted, answers);
        if status.role == RoleKind::Leader {
            let unreachable = self
                .inactive_since
                .iter()
                .filter(|(_, since)| self.has_lasted(Some(**since), now));
            let round = Planner {
                name: &self.name,
                cluster: self.cluster,
                status,
                wanted,
                is_file_stable: self.has_lasted(self.list_since.as_ref().map(|(_, it)| it.end), now),
                answers,
                moved: &self.moved,
                unreachable: unreachable.map(|(node, _)| *node).collect(),
            };
            round.target().map(Action::Change)
        } else if self.has_lasted(self.leaderless_since, now) {
            self.decide_without_leader(status, wanted, answers, now)
        } else {
            None
        }
    }

    /// The addresses at which members are to be dialed in the place of those in the log. Without them, a cluster whose
    /// majority has moved could elect no leader to record that.
    #[must_use]
    pub fn moved(&self) -> &BTreeMap<NodeId, String> {
        &self.moved
    }

    fn observe(&mut self, status: &Status, wanted: &Wanted, now: Duration) {
        let (list, before) = (wanted.checksum(), self.last_observed.replace(now).unwrap_or(now));
        self.list_since.take_if(|(last, _)| *last != list);
        self.list_since.get_or_insert((list, before..now));
        let since = self.leaderless_since.unwrap_or(now);
        self.leaderless_since = status.leader.is_none().then_some(since);
        self.stuck_since = self.stuck_since.filter(|_| status.leader.is_none());
        let silent = status.progress.iter().filter(|(_, peer)| !peer.active);
        let since = |node: &NodeId| self.inactive_since.get(node).copied().unwrap_or(now);
        self.inactive_since = silent.map(|(node, _)| (*node, since(node))).collect();
    }

    fn track_moved_members(&mut self, status: &Status, wanted: &Wanted, answers: &Answers) {
        let (members, cluster) = (&status.configuration, self.cluster);
        for listed in wanted.members() {
            if let Some(State::Member(peer)) = answers.of(listed)
                && peer.cluster == cluster
                && status.leader.is_none()
                && (peer.node != status.id || listed.name == self.name)
            {
                self.moved.insert(peer.node, listed.address.clone());
            }
        }
        // If a node also answers at its address in the log, the other process may be a copy of it.
        self.moved.retain(|node, new| {
            let has_left = |old: String| old != *new && answers.node_at(&old, cluster) != Some(*node);
            // A newcomer has no log yet, and may have been given an address that was corrected since.
            address_of(members, *node).is_none_or(has_left)
                && wanted.members().iter().any(|listed| listed.address == *new)
        });
    }

    fn has_lasted(&self, since: Option<Duration>, now: Duration) -> bool {
        since.is_some_and(|since| now.saturating_sub(since) >= self.timeout)
    }
}

/// True for the leader, and for each member that it has heard within an election timeout.
pub(super) fn is_active(status: &Status, node: NodeId) -> bool {
    node == status.id || status.progress.get(&node).is_some_and(|peer| peer.active)
}

/// Longer than an election, and than the start of a node in an empty directory.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);
