//! The rules of safety for managed members. They go by what is really on the disks, and not by any answer.

pub(in crate::world) mod records;
pub(super) mod replacement;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::codec::frame::ClusterId;
use quorate_node::health::Cause;
use quorate_node::managed::{Actions, Backup, Next, Recovery, State, Wanted};
use quorate_node::storage::RESTORED;
use quorate_raft::{Entry, EntryId, Event, Index, MemberKind, NodeId, Payload, Status, Target};

use super::admin::TICK;
use super::hosts::volume::{Condition, Data};
use super::{Checked, HealingMark, host_of, letter, machine, name_in, name_of};
use crate::invariant::Violation;
use crate::liveness::ServiceRule;
use crate::ports::DriverOutputs;
use crate::schedule::Time;
use crate::world::World;

/// The history of all clusters of a run.
#[derive(Default)]
pub(super) struct Ledger {
    /// In the order of their beginnings.
    pub(super) clusters: Vec<History>,
    /// The cluster that was the last to make its first commit.
    current: Option<ClusterId>,
    /// The host that has drawn each id.
    pub(super) drawn_by: BTreeMap<NodeId, usize>,
    /// The ids that have had a directory.
    placed: BTreeSet<NodeId>,
    /// The data that faults have taken away, and when.
    pub(super) lost: Vec<(Time, Data)>,
    /// A line that names a survivor although the others can come back.
    pub(super) rash_line: Option<Recovery>,
    /// True once a mistake has made two histories that can both go on.
    is_forked: bool,
    pub(super) has_put_back: bool,
    /// True once a manual membership change was accepted in the healed cluster.
    pub(super) has_manual_change: bool,
    /// True once an old copy has taken part, which ends Raft's promises (ADR 0022).
    pub(super) has_forgotten: bool,
    /// A broken rule that was found where none can be returned.
    pub(super) found: Option<Violation>,
}

pub(super) struct History {
    pub(super) id: ClusterId,
    founders: BTreeSet<NodeId>,
    committed: BTreeMap<Index, EntryId>,
    /// The ids in all configurations that it has committed, each with the index of the first one.
    pub(super) admitted: BTreeMap<NodeId, Index>,
    /// The index of the last of these.
    pub(super) changed: Index,
    pub(super) acknowledged: Vec<EntryId>,
}

impl Ledger {
    fn begin(&mut self, id: ClusterId, founders: BTreeSet<NodeId>, acknowledged: Vec<EntryId>) {
        self.clusters.push(History {
            id,
            admitted: founders.iter().map(|node| (*node, Index::ZERO)).collect(),
            founders,
            committed: BTreeMap::new(),
            changed: Index::ZERO,
            acknowledged,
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
}

impl World {
    /// True if the checks that know one history have ended.
    pub(crate) fn has_several_histories(&self) -> bool {
        self.managed.ledger.clusters.len() > 1 || self.has_heirs() || self.managed.ledger.has_put_back
    }

    /// Ends the run early if a rule is broken after an old copy has taken part. No assertion is excused.
    pub(in crate::world) fn excuse(&mut self, violation: Violation) -> Checked {
        if !self.managed.ledger.has_forgotten || ServiceRule::split(&violation.detail).is_none() {
            return Err(violation);
        }
        self.note(violation.detail);
        self.end(HealingMark::CopyUnnoticed);
        Ok(())
    }

    /// True if the sound directories of the chosen hosts could elect a leader of this cluster.
    pub(super) fn can_go_on(&self, cluster: ClusterId, is_chosen: impl Fn(usize) -> bool) -> bool {
        // After the faults, nothing starts a removed node that has stopped, so nobody can fetch its log.
        let is_gone = |host: usize, data: &Data| {
            self.are_faults_over() && self.node(host).is_none() && !data.members.is_member(data.node)
        };
        let chosen = self.hosts().filter(|host| is_chosen(*host));
        let present = chosen.filter_map(|host| self.data(host).filter(|data| !is_gone(host, data)));
        let sound = Vec::from_iter(
            present.filter(|data| data.cluster == cluster && data.condition == Condition::Sound),
        );
        let full = || sound.iter().filter(|data| data.kind == MemberKind::Full);
        // A candidate can fetch the log of any full member, and then needs the votes of those that have no more.
        full().any(|best| {
            let agrees = |node| {
                sound
                    .iter()
                    .any(|data| data.node == node && data.last <= best.last)
            };
            best.members.has_quorum(agrees) && full().any(|data| best.members.is_voter(data.node))
        })
    }

    /// Notes that the node of a host can vote or acknowledge.
    pub(super) fn note_part_taken(&mut self, host: usize) {
        if let Some(data) = self.data_mut(host)
            && data.condition == Condition::Stale
        {
            data.condition = Condition::Sound;
            self.managed.ledger.has_forgotten = true;
        }
    }

    /// Only the line keeps the members of an old cluster from going on beside a rash recovery.
    pub(super) fn note_list(&mut self, host: usize) {
        let rash = self.managed.ledger.rash_line.as_ref();
        let is_old = |line: &Recovery| self.data(host).is_none_or(|data| data.cluster == line.cluster);
        self.managed.ledger.is_forked |= rash.is_some_and(is_old) && self.host(host).list.recovery() != rash;
    }

    /// Notes that a node starts in an empty directory.
    pub(super) fn note_directory(&mut self, host: usize, data: Data) -> Checked {
        if self.host(host).is_copy {
            return Ok(());
        }
        let node = data.node;
        if data.kind == MemberKind::Witness {
            self.safety.keeps_no_data(node);
        }
        self.host_mut(host).volume.0.push(data);
        ServiceRule::IdsAreUsedOnce.require_of(host, self.managed.ledger.placed.insert(node), || {
            format!("reused member ID {node} with an empty data directory")
        })
    }

    /// Notes the result of a recovery or a restore, whose state counts as a write.
    pub(super) fn note_new_cluster(&mut self, host: usize, data: Data, is_restore: bool) {
        let founders = self
            .agreed_with(host)
            .filter(|_| is_restore)
            .chain([data.node])
            .collect();
        self.managed.ledger.begin(data.cluster, founders, vec![RESTORED]);
        self.managed.ledger.drawn_by.insert(data.node, host);
        self.host_mut(host).volume.0.push(data);
    }

    pub(in crate::world) fn note_write(&mut self, node: NodeId, write: EntryId) {
        if self.is_managed() {
            let cluster = self.servers[&node].owner.0;
            self.managed.ledger.of_mut(cluster).acknowledged.push(write);
            self.date_acknowledgment(cluster, write.index);
        }
    }

    /// The ids of a host and of the joiners that have answered its last round.
    fn agreed_with(&self, host: usize) -> impl Iterator<Item = NodeId> {
        let answers = self.host(host).round.answers.0.values();
        let others = answers.filter_map(|process_status| match &process_status.state {
            State::Unjoined(unjoined) => Some(unjoined.candidate),
            State::Member(_) => None,
        });
        others.chain(self.host(host).candidate)
    }

    /// Judges the decision of a joiner.
    pub(super) fn judge_next(&mut self, host: usize, next: &Next, list: &Wanted) -> Checked {
        let ledger = &self.managed.ledger;
        let is_unlisted = match next {
            _ if self.host(host).is_copy => false,
            Next::Begin(place) if ledger.clusters.iter().all(|history| history.id != place.cluster) => {
                let founders = place.members.members();
                let is_unlisted =
                    self.judge_unjoined(host, &founders, list)? | self.judge_backup(host, &founders)?;
                let had_writes = ledger
                    .clusters
                    .iter()
                    .any(|history| !history.acknowledged.is_empty());
                self.managed.ledger.begin(place.cluster, founders, Vec::new());
                self.reach(if had_writes {
                    HealingMark::BegunAgain
                } else {
                    HealingMark::Begun
                });
                is_unlisted
            }
            Next::Restore => {
                let is_allowed = self.managed.bucket.with_data == Backup::Restorable;
                ServiceRule::OneCluster.require_of(
                    host,
                    is_allowed,
                    || "restored the backup although automatic restore is disabled",
                )?;
                self.judge_unjoined(host, &self.agreed_with(host).collect(), list)?
            }
            Next::Join(place) => {
                let is_admitted = ledger.of(place.cluster).admitted.contains_key(&place.node);
                let (node, is_empty) = (place.node, self.data(host).is_none());
                ServiceRule::LastCopyStays.require_of(host, is_admitted || is_empty, || {
                    format!(
                        "moved its old data to the `set-aside` subdirectory too early: the membership \
                         change that adds its new member ID {node} was not yet committed"
                    )
                })?;
                self.reach(HealingMark::Joined);
                self.note_join(host, place);
                self.disturb_join();
                false
            }
            Next::Begin(_) | Next::Open | Next::Recover(_) | Next::Retry => false,
        };
        if is_unlisted {
            self.managed.ledger.is_forked = true;
            self.reach(HealingMark::TwoHistories);
        }
        Ok(())
    }

    /// No cluster begins, empty or restored, while a host that was asked has a write. True if one that nobody could ask
    /// has another cluster.
    fn judge_unjoined(&self, host: usize, founders: &BTreeSet<NodeId>, list: &Wanted) -> Checked<bool> {
        let (ledger, name, mut is_unlisted) = (&self.managed.ledger, letter(self.host(host).name), false);
        let is_expected = self
            .host(host)
            .called
            .is_some_and(|at| self.now().since(at) < 5 * TICK);
        ServiceRule::NeverEmpty.require_of(
            host,
            !is_expected,
            || "bootstrapped a new cluster although a member of an existing cluster was connecting to it",
        )?;
        for (at, other) in self.hosts().map(|at| (at, self.host(at))) {
            let mut founding = founders.iter().filter_map(|node| ledger.drawn_by.get(node));
            let has_stand_in = founding.any(|by| *by != at && self.host(*by).name == other.name);
            let is_asked = list.named(letter(other.name)).is_some() && !has_stand_in;
            let begins_apart = match &other.next {
                Some(Next::Begin(place)) => place.members.members().is_disjoint(founders),
                Some(Next::Restore) => self.agreed_with(at).all(|node| !founders.contains(&node)),
                Some(_) | None => false,
            };
            is_unlisted |= other.unmounted.is_some() || !is_asked && begins_apart;
            for data in other.volume.all() {
                let is_apart = ledger.of(data.cluster).founders.is_disjoint(founders);
                // After its host has agreed, an old copy may be put back or a disk be mounted, or a leader that no list has
                // may add it.
                let is_mounted_since = other.mounted > self.host(host).round.began;
                let is_later =
                    data.condition == Condition::Stale || founders.contains(&data.node) || is_mounted_since;
                is_unlisted |= (!is_asked || is_later || other.list.named(name).is_none()) && is_apart;
                let write = ledger.last_write_in(data).filter(|_| is_asked && !is_later);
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

    /// `data` is no longer on its disk.
    pub(super) fn judge_deletion(&mut self, host: usize, data: &Data) -> Checked {
        self.tell(host, || format!("deleted the data of member {}", data.node));
        self.reach(if data.last == EntryId::ZERO {
            HealingMark::Abandoned
        } else {
            HealingMark::Forgotten
        });
        let in_use = self.data(host).map(|it| it.cluster);
        let is_other = data.last != EntryId::ZERO && in_use.is_some_and(|cluster| cluster != data.cluster);
        ServiceRule::LastCopyStays.require_of(
            host,
            !is_other,
            || "deleted data that belongs to another cluster",
        )?;
        if self.is_superseded(host, data) {
            self.reach(HealingMark::AttemptDeleted);
            return Ok(());
        }
        if self.records_of(machine(host)).is_some() {
            self.judge_records(host)?;
        }
        let Some(write) = self.managed.ledger.last_write_in(data) else {
            return Ok(());
        };
        let has_it = |other: &Data| other.cluster == data.cluster && other.has(write);
        if let Some(mut own) = self.data(host).cloned() {
            let durable = self.servers[&machine(host)].disk.fork();
            durable.lose_unsynced();
            if self.read(host, &durable, &mut own).is_ok() && has_it(&own) {
                return Ok(());
            }
        }
        // Others may lose their disks at any time, even during the round. So only a full disk or a witness relies on them.
        let began = self.host(host).round.began;
        let lost = self.managed.ledger.lost.iter();
        let lately_lost = lost.filter(|(at, data)| *at >= began && data.is_in_use());
        let others = self.hosts().filter(|it| *it != host).map(|it| self.host(it));
        let others = others.filter_map(|it| {
            it.volume
                .data()
                .filter(|data| data.condition == Condition::Sound || it.turned >= began)
        });
        let copies = others
            .chain(lately_lost.map(|(_, data)| data))
            .filter(|it| has_it(it))
            .count();
        let is_witness = self.data(host).is_some_and(|own| own.kind == MemberKind::Witness);
        self.reach(HealingMark::RoomMade);
        let relies_on_others = self.servers[&machine(host)].is_full || is_witness;
        ServiceRule::LastCopyStays.require_of(host, relies_on_others && copies >= 2, || {
            format!(
                "deleted old data containing the acknowledged write {write}, which is missing from its \
                 current data directory"
            )
        })
    }

    /// Follows and judges a turn of a managed node.
    pub(in crate::world) fn judge_turn(&mut self, node: NodeId, outputs: &DriverOutputs) -> Checked {
        if !self.is_managed() {
            return Ok(());
        }
        let (host, last) = (host_of(node), self.running(node).view().last);
        if let Some(members) = &outputs.members {
            self.change_roster(host, |roster| roster.with_configuration(Arc::clone(members)));
        }
        let Some(data) = self.data_mut(host) else {
            return Ok(());
        };
        data.last = last;
        if let Some(members) = &outputs.members {
            data.members = Arc::clone(members);
        }
        for event in &outputs.step.events {
            let is_loss = matches!(
                event,
                Event::SecondLeader { .. } | Event::EntriesLost { .. } | Event::LeaderLacksCommitted(_)
            );
            ServiceRule::WritesAreKept.require(!is_loss, || format!("{node} {event}"))?;
        }
        let mut committed = outputs.tasks.iter().flat_map(|task| &task.entries);
        committed.try_for_each(|entry| self.judge_commit(node, entry))
    }

    fn judge_commit(&mut self, node: NodeId, entry: &Entry) -> Checked {
        let (cluster, id, ledger) = (self.servers[&node].owner.0, entry.id, &self.managed.ledger);
        let history = ledger.of(cluster);
        if let Some(known) = history.committed.get(&id.index) {
            return ServiceRule::WritesAreKept.require(*known == id, || {
                format!("{node} applied entry {id}, but the committed entry at that index is {known}")
            });
        }
        if let Some(other) = ledger
            .current
            .filter(|current| *current != cluster && !ledger.is_forked)
        {
            let is_named = ledger
                .rash_line
                .as_ref()
                .is_some_and(|line| line.cluster == other);
            let is_successor = history.committed.is_empty() && (is_named || !self.can_go_on(other, |_| true));
            ServiceRule::OneCluster.require(is_successor, || {
                format!(
                    "split brain: {node} committed entry {id} in cluster {cluster}, which conflicts with \
                     cluster {other}"
                )
            })?;
        }
        self.managed.ledger.current = Some(cluster);
        let history = self.managed.ledger.of_mut(cluster);
        history.committed.insert(id.index, id);
        if let Payload::Configuration(members) = &entry.payload {
            for member in members.members() {
                history.admitted.entry(member).or_insert(id.index);
            }
            history.changed = id.index;
        }
        Ok(())
    }

    /// Judges the result of a running member's round.
    pub(super) fn judge_actions(
        &mut self,
        host: usize,
        status: &Status,
        list: &Wanted,
        actions: &Actions,
    ) -> Checked {
        let (own, members) = (self.host(host), &status.configuration);
        if own.is_copy {
            return Ok(());
        }
        let knows_recovery = own.peers.as_ref().is_some_and(|it| it.was_led == Some(false));
        ServiceRule::OneCluster.require_of(host, !(knows_recovery && status.leader.is_some()), || {
            "accepted a leader in its old cluster, although a peer had reported that quorum loss recovery \
             replaced that cluster with a new cluster"
        })?;
        let is_old = self.now().since(own.edition.1.max(own.turned)) > NAMED_WITHIN;
        let is_wrong = list.members().iter().any(|it| !is_true(&it.name, &it.address));
        let is_right = |node: &NodeId| is_true_context(&MemberContext::of(&members.info(*node)));
        let must_name =
            is_old && is_wrong && members.is_member(status.id) && members.members().iter().all(is_right);
        let has = |cause| actions.findings.iter().any(|finding| finding.cause == cause);
        let is_named = actions.stop.is_some() || has(Cause::ListDiffers);
        ServiceRule::MistakesAreNamed.require_of(host, !must_name || is_named, || {
            format!(
                "did not report in time that its members file is incorrect; health findings: {:?}",
                actions.findings
            )
        })?;
        if let Some(peers) = &mut self.host_mut(host).peers {
            peers.reports_other_cluster = has(Cause::OtherCluster);
        }
        self.judge_giving_up(host, status, actions)?;
        let Some(target) = &actions.change else {
            return Ok(());
        };
        self.tell(host, || format!("proposed a membership change to {target}"));
        let undoes = self.managed.ledger.has_manual_change;
        ServiceRule::ManualChangesLast.require_of(
            host,
            !undoes,
            || "reverted a manual membership change that had been accepted",
        )?;
        self.judge_evidence(host, status, target)?;
        self.judge_remainder(host, status, list, target)?;
        let present = Target::of(members);
        let mut left_out = present.voters().difference(target.voters());
        left_out.try_for_each(|node| self.judge_left_out(host, status, list, target, *node))
    }

    /// No mistake gets into a change: each new name and address is a true one, and only a correct list removes a name.
    fn judge_evidence(&self, host: usize, status: &Status, target: &Target) -> Checked {
        let (members, leader, mut names) = (&*status.configuration, machine(host), Vec::new());
        for (node, info) in target.info() {
            let context = MemberContext::of(info);
            let is_there = matches!(&context.addresses[..], [address] if is_true(&context.name, address));
            ServiceRule::MistakesChangeNothing.require(is_there || *info == members.info(*node), || {
                format!("leader {leader} proposed an incorrect name or address for {node}: {context:?}")
            })?;
            names.push(name_in(&context.name));
        }
        for name in members.voters().iter().map(|node| name_of(members, *node)) {
            let is_right = names.contains(&name) || self.managed.person.ever_unlisted.contains(&name);
            ServiceRule::MistakesChangeNothing.require(is_right, || {
                format!(
                    "leader {leader} proposed removing member \"{}\", which is listed in every correct \
                     version of the members file",
                    letter(name)
                )
            })?;
        }
        Ok(())
    }

    /// Judges the voters that remain when a removal begins.
    fn judge_remainder(&self, host: usize, status: &Status, list: &Wanted, target: &Target) -> Checked {
        let members = &*status.configuration;
        let leader = machine(host);
        let present = Target::of(&status.configuration);
        let is_removed = |node: &&NodeId| {
            members.is_voter(**node) && list.named(letter(name_of(members, **node))).is_none()
        };
        let removed = Vec::from_iter(present.voters().difference(target.voters()).filter(is_removed));
        let is_dead = |node: &&NodeId| {
            let has_died_before =
                self.host(self.managed.ledger.drawn_by[*node]).turned < self.host(host).round.began;
            members.is_voter(**node) && !self.runs(**node) && has_died_before
        };
        let dead = target.voters().iter().filter(is_dead).count();
        ServiceRule::RemovalsKeepEnough.require(
            removed.is_empty() || 2 * dead < target.voters().len(),
            || {
                format!(
                    "leader {leader} proposed removing a voting member although {dead} of the remaining \
                     voting members are down, which would cause quorum loss: {target}"
                )
            },
        )?;
        let works = |node: &&NodeId| **node == status.id || self.is_heard(host, **node);
        let is_short = target.voters().len() < list.members().len();
        ServiceRule::RemovalsKeepEnough.require(!(is_short && removed.iter().any(works)), || {
            format!(
                "leader {leader} proposed removing a healthy voting member, leaving fewer voting members \
                 than the members file lists: {target}"
            )
        })
    }

    /// Judges a voter that a leader wants to leave out.
    fn judge_left_out(
        &mut self,
        host: usize,
        status: &Status,
        list: &Wanted,
        target: &Target,
        node: NodeId,
    ) -> Checked {
        let (leader, name) = (machine(host), name_of(&status.configuration, node));
        let mark = if !status.configuration.is_voter(node) {
            self.judge_dropped_newcomer(host, status, list, target, node)?;
            HealingMark::NewcomerDropped
        } else if list.named(letter(name)).is_none() {
            HealingMark::Removed
        } else {
            let mut drawn = target
                .voters()
                .iter()
                .filter_map(|new| self.managed.ledger.drawn_by.get(new));
            ServiceRule::SilenceRemovesNobody.require(drawn.any(|by| self.host(*by).name == name), || {
                format!(
                    "leader {leader} proposed removing {node} without a replacement, although that member \
                     is listed in the members file"
                )
            })?;
            ServiceRule::NoTurns.require(!self.is_heard(host, node), || {
                format!("leader {leader} proposed replacing {node}, which is still responding to heartbeats")
            })?;
            if self.runs(node) {
                HealingMark::TwinChosen
            } else {
                HealingMark::Replaced
            }
        };
        self.reach(mark);
        Ok(())
    }

    pub(super) fn runs(&self, node: NodeId) -> bool {
        let by = self.managed.ledger.drawn_by.get(&node);
        by.and_then(|by| self.node(*by))
            .is_some_and(|it| it.view().id == node)
    }

    fn is_heard(&self, leader: usize, node: NodeId) -> bool {
        let answered = self.peers(leader).and_then(|peers| peers.answered.get(&node));
        answered.is_some_and(|at| self.now().since(*at) < 3 * TICK)
    }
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

const NAMED_WITHIN: Duration = Duration::from_secs(15);
