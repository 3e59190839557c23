//! The decisions of a running member.
//!
//! A leader asks all addresses while a listed one is silent, or its list differs from the voters. It changes the
//! members to the wanted ones. A member that has had no leader for some time asks all addresses, to find out
//! whether it still has a place and where the others are. A healthy cluster asks nothing.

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

    /// The warnings about the list, and about the processes that have answered at its addresses.
    #[must_use]
    pub fn findings(
        &self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Vec<Finding> {
        let warning = |cause, detail| Finding::new(status.id, cause, Effect::Warning, detail);
        let needless = wanted
            .recovery()
            .filter(|line| line.cluster == self.cluster && status.leader.is_some());
        let needless = needless.map(|line| {
            format!(
                "has `{line}` in its members file although the cluster has a leader and does not need \
                recovery; delete that line"
            )
        });
        let of_copy = self.copied_directory(status, wanted, answers);
        let foreign = self.foreign_member(wanted, answers).map(|name| {
            format!("has a members file that lists {name:?}, whose data belongs to a different cluster")
        });
        let of_list = of_copy.or(self.differences(status, wanted, now)).or(needless);
        let of_list = of_list.map(|detail| warning(Cause::ListDiffers, detail));
        Vec::from_iter(
            of_list
                .into_iter()
                .chain(foreign.map(|detail| warning(Cause::OtherCluster, detail))),
        )
    }

    /// What the operator of a [halted](Action::Halted) member can do.
    #[must_use]
    pub fn advice(&self, status: &Status, wanted: &Wanted, answers: &Answers) -> String {
        let line = Recovery::new(&self.name, self.cluster, status.last);
        if let Some(name) = self.foreign_member(wanted, answers) {
            format!(
                "Member {name:?} has data that belongs to a different cluster. {}",
                Cause::OtherCluster.advice()
            )
        } else if status.configuration.kind(status.id) == MemberKind::Witness {
            "Start the missing members. If their data is lost and no other member has a copy, restore a \
             backup. This member is a witness, so it has no data to recover from"
                .to_owned()
        } else if let Some(other) = wanted
            .recovery()
            .filter(|it| it.survivor == line.survivor && **it != line)
        {
            format!(
                "The line `{other}` in the members file is ignored because it does not match this \
                 member's cluster ID or last log entry. The correct line for this member is `{line}`"
            )
        } else {
            format!(
                "Start the missing members. If their data is permanently lost, and only in that case, add \
                 one `recover` line to the members file on all machines. Each surviving member logs its \
                 own `recover` line; choose the line with the highest term (after the @), and break ties \
                 by the highest index. Writes stored only on the missing members will be lost. This \
                 member's line is `{line}`"
            )
        }
    }

    /// The name of a listed process with another cluster's data, unless a `recover` line has ended that cluster.
    fn foreign_member<'a>(&self, wanted: &Wanted, answers: &'a Answers) -> Option<&'a str> {
        let mut listed = wanted
            .members()
            .iter()
            .filter_map(|member| answers.0.get(&member.address));
        let is_foreign = |state: &State| match state {
            State::Member(it) if it.has_leader => it.cluster != self.cluster,
            State::Member(it) => !wanted.admits(PriorData::Cluster(it.cluster), self.cluster),
            State::Unjoined(it) => !wanted.admits(it.prior_data, self.cluster),
        };
        listed.find(|it| is_foreign(&it.state)).map(|it| it.name.as_str())
    }

    /// The sentence about a listed process that runs on the data of a member with another name and address.
    fn copied_directory(&self, status: &Status, wanted: &Wanted, answers: &Answers) -> Option<String> {
        let members = &status.configuration;
        wanted.members().iter().find_map(|listed| {
            let node = answers
                .node_at(&listed.address, self.cluster)
                .filter(|node| members.is_voter(*node))?;
            let owner = MemberContext::of(&members.info(node));
            let is_other = !owner.addresses.contains(&listed.address)
                && owner.name != listed.name
                && is_active(status, node);
            let (name, owner) = (&listed.name, owner.name);
            is_other.then(|| {
                format!(
                    "detected that member {name:?} is using the data directory of member \
                     {owner:?}, or a copy of it; give each member its own data directory, \
                     and do not delete either directory"
                )
            })
        })
    }

    /// The lines in which the list differs from the voters, once a change should have begun.
    fn differences(&self, status: &Status, wanted: &Wanted, now: Duration) -> Option<String> {
        let members = &status.configuration;
        // A pause of this process must not delay the warning.
        let since = self.list_since.as_ref().map(|(_, it)| it.start + self.timeout);
        if members.is_unknown() || !members.is_member(status.id) || !self.has_lasted(since, now) {
            return None;
        }
        let name_of = |node: &NodeId| MemberContext::of(&members.info(*node)).name;
        let line = |node: &NodeId| Some((address_of(members, *node)?, *node));
        let voters = BTreeMap::from_iter(Target::of(members).voters().iter().filter_map(line));
        let is_listed = |address: &String| wanted.members().iter().any(|member| member.address == *address);
        // Members that were added without a list may have no name in the log.
        let has_name = |node: &NodeId, name: &str| ["", name].contains(&&*name_of(node));
        let extra = wanted.members().iter().filter_map(|it| {
            let problem = match voters.get(&it.address) {
                None => "is not a voting member",
                Some(node) if !has_name(node, &it.name) => &format!(
                    "is still named {:?} (restart it with the listed name, or correct the file)",
                    name_of(node)
                ),
                Some(node) if *node == status.id && it.name != self.name => {
                    "owns this data directory, but the process was started with a different name"
                }
                Some(node) if members.kind(*node) != it.kind => match it.kind {
                    MemberKind::Witness => {
                        "is listed as a witness but stores data until it is restarted with an empty data \
                         directory"
                    }
                    MemberKind::Full => {
                        "remains a witness until it is restarted with an empty data directory"
                    }
                },
                Some(_) => return None,
            };
            Some(format!("{}={} {problem}", it.name, it.address))
        });
        let missing = voters.iter().filter(|(address, _)| !is_listed(address));
        let missing =
            missing.map(|(address, node)| format!("{}={address} is missing from the file", name_of(node)));
        let differences = Vec::from_iter(extra.chain(missing)).join(", ");
        let detail = format!("has a members file that differs from the cluster membership: {differences}");
        (!differences.is_empty()).then_some(detail)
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

    fn decide_without_leader(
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
    fn is_survivor(&self, status: &Status, wanted: &Wanted) -> bool {
        let mut named = wanted.recovery().into_iter();
        named.any(|it| it.survivor == self.name && it.cluster == self.cluster && it.last == status.last)
    }

    /// True if a listed address leads to the data of another cluster, or this node's own to another process.
    fn has_rival(&self, status: &Status, wanted: &Wanted, answers: &Answers) -> bool {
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
fn was_removed<'a>(status: &Status, peers: impl Iterator<Item = &'a Membership>) -> bool {
    // A member whose commits end before this node's own configuration may not have heard of this node yet.
    let current =
        peers.filter(|peer| !peer.members.is_unknown() && peer.commit_index >= status.configuration_index);
    let newest = current.max_by_key(|peer| peer.commit_index);
    newest.is_some_and(|peer| !peer.members.is_member(status.id))
}

/// True if other processes answer at the addresses of so many voters that the rest are no quorum.
fn is_quorum_lost(members: &Configuration, answers: &Answers, is_there: impl Fn(NodeId) -> bool) -> bool {
    let is_lost = |node| {
        let answer = address_of(members, node).and_then(|address| answers.0.get(&address));
        // A joiner that has the id is about to start.
        let is_starting = |state: &State| matches!(state, State::Unjoined(it) if it.candidate == node);
        answer.is_some_and(|answer| !is_there(node) && !is_starting(&answer.state))
    };
    !members.is_unknown() && members.cannot_have_quorum(is_lost)
}

/// True for the leader, and for each member that it has heard within an election timeout.
pub(super) fn is_active(status: &Status, node: NodeId) -> bool {
    node == status.id || status.progress.get(&node).is_some_and(|peer| peer.active)
}

/// Longer than an election, and than the start of a node in an empty directory.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);
