//! The rules of safety for managed members. They go by what is really on the disks, and not by any answer.

pub(super) mod changes;
mod deletion;
pub(in crate::world) mod replacement;
mod rollbacks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Backup, Next, Site, Wanted};
use quorate_node::storage::{Damage, RESTORED};
use quorate_raft::invariants::View;
use quorate_raft::{Entry, EntryId, Event, Index, MemberKind, NodeId, Payload};

use self::rollbacks::Rollbacks;
use super::backup::ContinuousBackup;
use super::hosts::Hosts;
use super::hosts::volume::{Condition, Data, Volume};
use super::profile::TICK;
use super::{Checked, HealingMark, host_of, letter, machine};
use crate::exemption::Exemption;
use crate::invariant::Violation;
use crate::liveness::ServiceRule;
use crate::ports::DriverOutputs;
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::Process;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::oracle::Oracle;

/// The history of all clusters of a run.
#[derive(Default)]
pub(in crate::world) struct ManagedChecker {
    /// In the order of their beginnings.
    clusters: Vec<History>,
    /// The cluster that was the last to make its first commit.
    current: Option<ClusterId>,
    /// The host that has drawn each id.
    drawn_by: BTreeMap<NodeId, usize>,
    /// The ids that have had a directory.
    used_ids: BTreeSet<NodeId>,
    /// The data that faults have taken away, and when.
    lost: Vec<(Time, Data)>,
    /// True once a mistake has made two histories that can both go on.
    is_forked: bool,
    /// The clusters of which a member has stopped because they were replaced.
    replaced: BTreeSet<ClusterId>,

    /// The switchovers that an operator has requested.
    switchovers: Vec<(ClusterId, Site)>,
    /// True once a manual membership change was accepted in the healed cluster.
    has_manual_change: bool,
    /// True once an old copy has taken part, which ends Raft's promises (docs/internals/design/membership.md).
    has_forgotten: bool,
    /// A broken rule that was found where none can be returned.
    found: Option<Violation>,
}

pub(super) struct History {
    pub(super) id: ClusterId,
    founders: BTreeSet<NodeId>,
    committed: BTreeMap<Index, Entry>,
    /// The ids in all configurations that it has committed, each with the index of the first one.
    pub(super) admitted: BTreeMap<NodeId, Index>,
    /// The index of the last of these.
    pub(super) changed: Index,
    pub(super) acknowledged: Vec<EntryId>,
    rollbacks: Rollbacks,
}

impl ManagedChecker {
    /// Notes that the node of a host can vote or acknowledge. A held node counts only once it does so.
    pub(super) fn note_part_taken(&mut self, cluster: &Cluster, hosts: &mut Hosts, host: usize) {
        let process = cluster.node(host);
        if !process.is_some_and(Process::is_held) {
            self.note_data_used(hosts, host, process.map(Process::view));
        }
    }

    fn note_data_used(&mut self, hosts: &mut Hosts, host: usize, view: Option<&View>) {
        if let Some(data) = hosts.data_mut(host)
            && data.condition == Condition::Stale
        {
            data.condition = Condition::Sound;
            data.was_stale = true;
            let history = self.of_mut(data.cluster);
            let kept = view.map_or(Index::ZERO, |view| history.committed_in(view));
            history.rollbacks.note_old_copy(kept);
            self.has_forgotten = true;

            let node = data.node;
            // A copy at an unlisted address must never displace the original.
            if !hosts.host(host).is_copy {
                hosts.outdate_originals(node);
            }
        }
    }

    /// Notes that a node starts in an empty directory.
    pub(super) fn note_directory(
        &mut self,
        oracle: &mut Oracle,
        hosts: &mut Hosts,
        host: usize,
        data: Data,
    ) -> Checked {
        if hosts.host(host).is_copy {
            return Ok(());
        }
        let node = data.node;
        if data.kind == MemberKind::Witness {
            oracle.note_witness(node);
        }
        hosts.host_mut(host).volume.0.push(data);
        ServiceRule::IdsAreUsedOnce.require_of(host, self.used_ids.insert(node), || {
            format!("reused member ID {node} with an empty data directory")
        })
    }

    /// Notes the result of a recovery or a restore, whose state counts as a write.
    pub(super) fn note_new_cluster(&mut self, hosts: &mut Hosts, host: usize, data: Data, is_restore: bool) {
        let mut founders = BTreeSet::from([data.node]);
        if is_restore {
            founders.extend(hosts.agreed_with(host));
        }
        self.begin_cluster(data.cluster, founders, vec![RESTORED]);
        self.drawn_by.insert(data.node, host);
        hosts.host_mut(host).volume.0.push(data);
    }

    /// Registers the cluster that a recovery has built, and that may run next to its predecessor.
    pub(super) fn note_built_cluster(&mut self, hosts: &mut Hosts, host: usize, data: Data) {
        self.is_forked = true;
        self.note_new_cluster(hosts, host, data, false);
    }

    pub(super) fn note_replaced(&mut self, cluster: ClusterId) {
        self.replaced.insert(cluster);
    }

    pub(super) fn is_replaced(&self, cluster: ClusterId) -> bool {
        self.replaced.contains(&cluster)
    }

    pub(in crate::world) fn note_write(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        backup: &mut ContinuousBackup,
        node: NodeId,
        write: EntryId,
    ) {
        if env.is_managed() {
            let cluster_id = cluster.server(node).owner.0;
            self.of_mut(cluster_id).acknowledged.push(write);
            backup.date_acknowledgment(env, cluster_id, write.index);
        }
    }

    /// Checks the decision of a joiner.
    pub(super) fn check_decision(
        &mut self,
        env: &mut Environment,
        hosts: &mut Hosts,
        backup: &ContinuousBackup,
        host: usize,
        next: &Next,
        list: &Wanted,
    ) -> Checked {
        let is_unlisted = match next {
            _ if hosts.host(host).is_copy => false,
            Next::Bootstrap(assignment)
                if self
                    .clusters
                    .iter()
                    .all(|history| history.id != assignment.cluster) =>
            {
                let founders = assignment.members.members();
                let is_unlisted = self.check_unjoined(env, hosts, host, &founders, list)?;
                let has_backup = self.check_backup(env, hosts, backup, host, &founders)?;
                let had_writes = self
                    .clusters
                    .iter()
                    .any(|history| !history.acknowledged.is_empty());
                self.begin_cluster(assignment.cluster, founders, Vec::new());
                env.reach_healing(if had_writes {
                    HealingMark::BegunAgain
                } else {
                    HealingMark::Begun
                });
                is_unlisted || has_backup
            }
            Next::Restore => {
                let is_allowed = *backup.with_data() == Backup::Restorable;
                ServiceRule::OneCluster.require_of(
                    host,
                    is_allowed,
                    || "restored the backup although automatic restore is disabled",
                )?;
                self.check_unjoined(env, hosts, host, &hosts.agreed_with(host).collect(), list)?
            }
            Next::Join(assignment) => {
                let is_admitted = self
                    .of(assignment.cluster)
                    .admitted
                    .contains_key(&assignment.node);
                let node = assignment.node;
                let is_empty = hosts.data(host).is_none();
                ServiceRule::LastCopyStays.require_of(host, is_admitted || is_empty, || {
                    format!(
                        "moved its old data to the `set-aside` subdirectory too early: the membership \
                         change that adds its new member ID {node} was not yet committed"
                    )
                })?;
                env.reach_healing(HealingMark::Joined);
                hosts.note_join(host, assignment);

                false
            }
            Next::Bootstrap(_) | Next::Open(_) | Next::Diagnose | Next::Retry => false,
        };
        if is_unlisted {
            self.is_forked = true;
            env.reach_healing(HealingMark::TwoHistories);
        }
        Ok(())
    }

    /// No cluster begins, empty or restored, while a host that was asked has a write. True if one that nobody could ask
    /// has another cluster.
    fn check_unjoined(
        &self,
        env: &Environment,
        hosts: &Hosts,
        host: usize,
        founders: &BTreeSet<NodeId>,
        list: &Wanted,
    ) -> Checked<bool> {
        let name = letter(hosts.host(host).name);
        let mut is_unlisted = false;
        let is_expected = hosts
            .host(host)
            .called
            .is_some_and(|at| env.now().since(at) < 5 * TICK);
        ServiceRule::NeverEmpty.require_of(
            host,
            !is_expected,
            || "bootstrapped a new cluster although a member of an existing cluster was connecting to it",
        )?;
        for (at, other) in hosts.hosts().map(|at| (at, hosts.host(at))) {
            let mut founding = founders.iter().filter_map(|node| self.drawn_by.get(node));
            let has_stand_in = founding.any(|by| *by != at && hosts.host(*by).name == other.name);
            let is_asked = list.named(letter(other.name)).is_some() && !has_stand_in;
            let begins_apart = match &other.next {
                Some(Next::Bootstrap(assignment)) => assignment.members.members().is_disjoint(founders),
                Some(Next::Restore) => hosts.agreed_with(at).all(|node| !founders.contains(&node)),
                Some(_) | None => false,
            };
            is_unlisted |= other.unmounted.is_some() || !is_asked && begins_apart;
            for data in other.volume.all() {
                let is_apart = self.of(data.cluster).founders.is_disjoint(founders);
                // After its host has agreed, an old copy may be put back or a disk be mounted, or a leader that no list
                // has may add it.
                let is_mounted_since = other.mounted > hosts.host(host).round.began;
                let is_later =
                    data.condition == Condition::Stale || founders.contains(&data.node) || is_mounted_since;
                is_unlisted |= (!is_asked || is_later || other.list.named(name).is_none()) && is_apart;
                let write = self.last_write_in(data).filter(|_| is_asked && !is_later);
                ServiceRule::NeverEmpty.require_of(host, write.is_none(), || {
                    format!(
                        "bootstrapped a new cluster although {} still stores the acknowledged write \
                         {write:?}",
                        machine(at)
                    )
                })?;
            }
        }
        Ok(is_unlisted)
    }

    /// Follows and checks a turn of a managed node.
    pub(in crate::world) fn check_turn(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        hosts: &mut Hosts,
        node: NodeId,
        outputs: &DriverOutputs,
    ) -> Checked {
        if !env.is_managed() {
            return Ok(());
        }
        let host = host_of(node);
        let view = *cluster.running(node).view();
        let last = view.last;
        let mut events = outputs.step.events.iter();
        if view.leader.is_some() || events.any(|event| matches!(event, Event::VoteGranted { .. })) {
            self.note_data_used(hosts, host, Some(&view));
        }
        if let Some(members) = &outputs.members {
            hosts.change_roster(host, |roster| roster.with_configuration(Arc::clone(members)));
        }
        let Some(data) = hosts.data_mut(host) else {
            return Ok(());
        };
        data.last = last;
        if let Some(members) = &outputs.members {
            data.members = Arc::clone(members);
        }
        let rollbacks = &mut self.of_mut(data.cluster).rollbacks;
        rollbacks.note_log(last);
        for event in &outputs.step.events {
            let is_loss = matches!(
                event,
                Event::SecondLeader { .. } | Event::EntriesLost { .. } | Event::LeaderLacksCommitted(_)
            );
            if is_loss {
                let exemption = rollbacks
                    .excuse_report(event)
                    .then_some(Exemption::ReportedRollback);
                check_loss(env, exemption, format!("{node} {event}"))?;
            }
        }
        for entry in outputs.tasks.iter().flat_map(|task| &task.entries) {
            self.check_commit(env, cluster, hosts, node, entry)?;
        }
        Ok(())
    }

    fn check_commit(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        node: NodeId,
        entry: &Entry,
    ) -> Checked {
        let cluster_id = cluster.server(node).owner.0;
        let id = entry.id;
        if let Some(known) = self.of(cluster_id).committed.get(&id.index) {
            // A quorum of old copies can use a term a second time, so equal IDs do not imply equal entries.
            let is_stripped = known.payload == Payload::Stripped || entry.payload == Payload::Stripped;
            let is_same = known.id == id && (is_stripped || known.payload == entry.payload);
            if is_same {
                // If a witness has applied the entry first, later commands would be compared with nothing.
                if known.payload == Payload::Stripped {
                    self.of_mut(cluster_id).committed.insert(id.index, entry.clone());
                }
                return Ok(());
            }
            let detail = format!(
                "{node} applied entry {id}, which differs from the committed entry {}",
                known.id
            );
            let known = known.id;
            let is_explained = self.of_mut(cluster_id).rollbacks.excuse_conflict(known, id);
            check_loss(env, is_explained.then_some(Exemption::RolledBackEntry), detail)?;
        }
        let history = self.of(cluster_id);
        if let Some(other) = self.current.filter(|current| *current != cluster_id) {
            let is_successor =
                history.committed.is_empty() && !hosts.can_go_on(env, cluster, other, |_| true);
            if self.is_forked && !is_successor {
                env.exempt(Exemption::ForkedCluster);
            }
            ServiceRule::OneCluster.require(is_successor || self.is_forked, || {
                format!(
                    "split brain: {node} committed entry {id} in cluster {cluster_id}, which conflicts with \
                     cluster {other}"
                )
            })?;
        }
        self.current = Some(cluster_id);
        let history = self.of_mut(cluster_id);
        history.committed.insert(id.index, entry.clone());
        if let Payload::Configuration(members) = &entry.payload {
            for member in members.members() {
                history.admitted.entry(member).or_insert(id.index);
            }
            history.changed = id.index;
        }
        Ok(())
    }

    pub(super) fn runs(&self, cluster: &Cluster, node: NodeId) -> bool {
        let by = self.drawn_by.get(&node);
        by.and_then(|by| cluster.node(*by))
            .is_some_and(|it| it.view().id == node)
    }

    /// No empty cluster begins if one of its members can know that the backup has data. True if it has some all the
    /// same.
    fn check_backup(
        &self,
        env: &Environment,
        hosts: &Hosts,
        backup: &ContinuousBackup,
        host: usize,
        founders: &BTreeSet<NodeId>,
    ) -> Checked<bool> {
        let Some(since) = backup.filled_since() else {
            return Ok(false);
        };
        let is_informed = |node: &NodeId| {
            let founder = hosts.host(self.drawn_by[node]);
            founder.candidate == Some(*node) && founder.look.began > since
        };
        let is_known = founders.iter().any(is_informed) || env.now().since(since) > OLDEST_LOOK;
        let deed = || "bootstrapped an empty cluster although the backup contains data";
        ServiceRule::NeverEmpty.require_of(host, !is_known, deed)?;
        Ok(true)
    }

    fn begin_cluster(&mut self, id: ClusterId, founders: BTreeSet<NodeId>, acknowledged: Vec<EntryId>) {
        self.clusters.push(History {
            id,
            admitted: founders.iter().map(|node| (*node, Index::ZERO)).collect(),
            founders,
            committed: BTreeMap::new(),
            changed: Index::ZERO,
            acknowledged,
            rollbacks: Rollbacks::default(),
        });
    }

    pub(super) fn of(&self, cluster: ClusterId) -> &History {
        let found = self.clusters.iter().find(|history| history.id == cluster);
        found.expect("every cluster has begun")
    }

    fn of_mut(&mut self, cluster: ClusterId) -> &mut History {
        let found = self.clusters.iter_mut().find(|history| history.id == cluster);
        found.expect("every cluster has begun")
    }

    /// The last acknowledged write in a directory.
    fn last_write_in(&self, data: &Data) -> Option<EntryId> {
        self.of(data.cluster)
            .acknowledged
            .iter()
            .copied()
            .rfind(|write| data.has(*write))
    }

    pub(super) fn drawn_by(&self) -> &BTreeMap<NodeId, usize> {
        &self.drawn_by
    }

    pub(super) fn clusters(&self) -> &[History] {
        &self.clusters
    }

    /// True if old copies have made the logs of `cluster` diverge, and `entry` is among the entries at stake.
    pub(super) fn is_affected_by_rollback(&self, cluster: ClusterId, entry: EntryId) -> bool {
        self.of(cluster).rollbacks.is_affected(entry)
    }

    /// True once a member of `cluster` has taken part with an old copy of its data.
    pub(super) fn has_used_old_copy(&self, cluster: ClusterId) -> bool {
        self.of(cluster).rollbacks.has_old_copy()
    }

    /// True if old copies have made the logs of any cluster diverge.
    pub(super) fn has_diverged(&self) -> bool {
        self.clusters
            .iter()
            .any(|history| history.rollbacks.has_diverged())
    }

    pub(super) fn was_stale_data_used(&self) -> bool {
        self.has_forgotten
    }

    /// Records the host that has drawn a member ID.
    pub(super) fn note_id(&mut self, node: NodeId, host: usize) {
        self.drawn_by.insert(node, host);
    }

    /// Records the data on a volume that a fault has taken away.
    pub(super) fn note_lost_volume(&mut self, env: &Environment, volume: &Volume) {
        let now = env.now();
        self.lost.extend(volume.all().map(|data| (now, data.clone())));
    }

    pub(super) fn note_stale_data_used(&mut self) {
        self.has_forgotten = true;
    }

    pub(super) fn note_switchover(&mut self, cluster: ClusterId, site: Site) {
        self.switchovers.push((cluster, site));
    }

    pub(super) fn note_manual_change(&mut self) {
        self.has_manual_change = true;
    }

    /// Keeps the first violation that was found by a caller that cannot return it.
    pub(super) fn defer(&mut self, result: Checked) {
        if self.found.is_none() {
            self.found = result.err();
        }
    }

    /// Returns the violation that [`Self::defer`] has kept, if any.
    pub(super) fn take_deferred(&mut self) -> Checked {
        self.found.take().map_or(Ok(()), Err)
    }
}

impl History {
    pub(super) fn committed_at(&self, index: Index) -> Option<EntryId> {
        self.committed.get(&index).map(|entry| entry.id)
    }

    /// The index up to which a node's log certainly has the committed entries.
    fn committed_in(&self, view: &View) -> Index {
        // Entries of one term come from one leader, so a log that has the last one has all that precede it.
        let mut candidates = self.committed.range(..=view.last.index);
        let shared = candidates.rfind(|(_, entry)| entry.id.term == view.last.term);
        shared
            .map_or(Index::ZERO, |(index, _)| *index)
            .max(view.commit_index)
    }
}

/// Reports a violation of G3, unless it has an exemption in the scenario `recovery`. That run continues in order to
/// check the recoveries that follow. In the other scenarios, `World::excuse` ends the run.
fn check_loss(env: &mut Environment, exemption: Option<Exemption>, detail: String) -> Checked {
    let exemption = exemption.filter(|_| env.scenario() == Scenario::Recovery);
    if let Some(exemption) = exemption {
        env.exempt(exemption);
    }
    ServiceRule::WritesAreKept.require(exemption.is_some(), || detail)
}

/// Marks the directory of a host as refused, and checks that the node had a reason to refuse it.
pub(super) fn check_damage(hosts: &mut Hosts, host: usize, damage: &Damage) -> Checked {
    let node = machine(host);
    let own = hosts.host_mut(host);
    // The leader may have made a node a voter that its own log does not name yet. That voter is lost.
    let is_unnamed = own.volume.data().is_some_and(|it| !it.members.is_member(it.node));
    let condition = own.volume.data_mut().map(Data::refuse);
    let is_excused = own.is_copy || is_unnamed || condition.is_some_and(|it| it != Condition::Sound);
    ServiceRule::LastCopyStays.require(is_excused, || {
        format!(
            "{node} detected corruption in its data directory although none was injected: {}",
            damage.problem
        )
    })
}

/// True for a line of a list without a typing error.
fn is_true(name: &str, address: &str) -> bool {
    name.len() == 1 && address.strip_suffix(":2380") == Some(name)
}

pub(super) fn is_true_context(context: &MemberContext) -> bool {
    context
        .addresses
        .iter()
        .all(|address| is_true(&context.name, address))
}

/// The highest age of the look by which a joiner decides: two looks, and the rounds of questions around them.
const OLDEST_LOOK: Duration = Duration::from_secs(16);
