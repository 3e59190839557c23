//! The rules of safety for managed members. They go by what is really on the volumes, and not by any answer.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Place, Wanted};
use quorate_raft::{Entry, EntryId, Event, MemberKind, NodeId, Status, Target};

use super::HealingMark;
use super::member::TICK;
use super::process::{Entrance, Process};
use super::volume::{Condition, Data, configuration_of, position};
use super::world::{Checked, Host, World, letter, name_of};
use crate::liveness::ServiceRule;
use crate::schedule::Time;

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
}

pub(super) struct History {
    pub(super) id: ClusterId,
    founders: BTreeSet<NodeId>,
    pub(super) committed: Vec<EntryId>,
    /// The ids in all configurations that it has committed.
    admitted: BTreeSet<NodeId>,
    pub(super) acknowledged: Vec<EntryId>,
}

impl Ledger {
    pub(super) fn begin(&mut self, id: ClusterId, founders: BTreeSet<NodeId>) {
        self.clusters.push(History {
            id,
            admitted: founders.clone(),
            founders,
            committed: Vec::new(),
            acknowledged: Vec::new(),
        });
    }

    pub(super) fn acknowledge(&mut self, cluster: ClusterId, write: EntryId) {
        self.of_mut(cluster).acknowledged.push(write);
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
        let mut writes = self.of(data.cluster).acknowledged.iter().copied();
        writes.rfind(|write| data.has_command(*write))
    }
}

impl World {
    /// True if the sound directories of the chosen hosts could elect a leader of this cluster.
    pub(super) fn can_go_on(&self, cluster: ClusterId, is_chosen: impl Fn(usize) -> bool) -> bool {
        let chosen = self.hosts.iter().enumerate().filter(|(host, _)| is_chosen(*host));
        // After the faults, nothing starts a removed node that has stopped, so nobody can fetch its log.
        let is_gone = |host: usize, data: &Data| {
            self.faults.have_ended && self.member(host).is_none() && !data.members().is_member(data.node)
        };
        let sound =
            chosen.filter_map(|(at, host)| host.volume.data.as_ref().filter(|data| !is_gone(at, data)));
        let sound: Vec<&Data> = sound
            .filter(|data| data.cluster == cluster && data.condition == Condition::Sound)
            .collect();
        let is_full = |data: &&&Data| data.kind == MemberKind::Full;
        // A candidate can fetch the log of any full member, and then needs the votes of those that have no more.
        sound.iter().filter(is_full).any(|best| {
            let agrees = |node| {
                sound
                    .iter()
                    .any(|data| data.node == node && data.last() <= best.last())
            };
            let mut candidates = sound.iter().filter(is_full);
            best.members().has_quorum(agrees) && candidates.any(|data| best.members().is_voter(data.node))
        })
    }

    pub(super) fn judge_new_directory(&mut self, host: usize, node: NodeId) -> Checked {
        let name = letter(self.hosts[host].name);
        ServiceRule::IdsAreUsedOnce.require(self.ledger.placed.insert(node), || {
            format!("{name} starts in an empty directory as {node}, which has had one before")
        })
    }

    pub(super) fn judge_beginning(&mut self, host: usize, place: &Place, list: &Wanted) -> Checked {
        if self
            .ledger
            .clusters
            .iter()
            .any(|history| history.id == place.cluster)
        {
            return Ok(());
        }
        let founders = place.members.members();
        let is_unlisted = self.judge_vacancy(host, &founders, list)? | self.judge_backup(host, &founders)?;
        let had_writes = self
            .ledger
            .clusters
            .iter()
            .any(|history| !history.acknowledged.is_empty());
        self.ledger.begin(place.cluster, founders);
        match (is_unlisted, had_writes) {
            (true, _) => self.end(HealingMark::DataUnlisted),
            (false, true) => self.reach(HealingMark::BegunAgain),
            (false, false) => self.reach(HealingMark::Begun),
        }
        Ok(())
    }

    /// No cluster begins, empty or restored, while a host that was asked has a write. True if one that nobody could ask
    /// has another cluster.
    pub(super) fn judge_vacancy(
        &self,
        host: usize,
        founders: &BTreeSet<NodeId>,
        list: &Wanted,
    ) -> Checked<bool> {
        let name = letter(self.hosts[host].name);
        let mut is_unlisted = false;
        for (at, other) in self.hosts.iter().enumerate() {
            let mut founding = founders.iter().filter_map(|node| self.ledger.drawn_by.get(node));
            let has_stand_in = founding.any(|by| *by != at && self.hosts[*by].name == other.name);
            let is_asked = list.named(letter(other.name)).is_some() && !has_stand_in;
            if let Process::Starting(Entrance::Begin(theirs)) = &other.process {
                is_unlisted |= !is_asked && theirs.members.members().is_disjoint(founders);
            } else if let Process::Starting(Entrance::Restore(theirs)) = &other.process {
                is_unlisted |= !is_asked && theirs.founders.is_disjoint(founders);
            }
            for data in other.volume.all() {
                let is_apart = self.ledger.of(data.cluster).founders.is_disjoint(founders);
                // After its host has agreed, an old copy may be put back, or a leader that no list has may add it.
                let is_later = data.condition == Condition::Stale || founders.contains(&data.node);
                is_unlisted |= (!is_asked || is_later || other.list.named(name).is_none()) && is_apart;
                let write = self.ledger.last_write_in(data).filter(|_| is_asked && !is_later);
                ServiceRule::NeverEmpty.require(write.is_none(), || {
                    let (holder, write) = (letter(other.name), write.unwrap_or_default());
                    format!("{name} begins a new cluster, and {holder} has the acknowledged write {write}")
                })?;
            }
        }
        Ok(is_unlisted)
    }

    pub(super) fn judge_joining(&self, host: usize, place: &Place) -> Checked {
        let Host { name, volume, .. } = &self.hosts[host];
        let is_admitted = self.ledger.of(place.cluster).admitted.contains(&place.node);
        ServiceRule::LastCopyStays.require(is_admitted || volume.data.is_none(), || {
            format!(
                "{} moves its data aside, and no committed entry names {}",
                letter(*name),
                place.node
            )
        })
    }

    /// `data` is no longer on its volume.
    pub(super) fn judge_deletion(&mut self, host: usize, data: &Data) -> Checked {
        self.note(host, || format!("deletes the data of {}", data.node));
        let Some(write) = self.ledger.last_write_in(data) else {
            return Ok(());
        };
        // Others may lose their volumes at any time, so a member that keeps data must have the write itself.
        let own = self.hosts[host].volume.data.as_ref();
        let has_it = own.is_some_and(|own| own.has_command(write));
        ServiceRule::LastCopyStays.require(has_it, || {
            let name = letter(self.hosts[host].name);
            format!("{name} deletes old data with the acknowledged write {write}, which its directory lacks")
        })
    }

    pub(super) fn judge_event(&self, host: usize, event: &Event) -> Checked {
        let is_loss = matches!(event, Event::SecondLeader { .. } | Event::EntriesLost { .. });
        ServiceRule::WritesAreKept.require(!is_loss, || format!("{} {event}", letter(self.hosts[host].name)))
    }

    pub(super) fn judge_commit(&mut self, host: usize, entry: &Entry) -> Checked {
        let Some(cluster) = self.member(host).map(|member| member.cluster) else {
            return Ok(());
        };
        let (name, id, history) = (letter(self.hosts[host].name), entry.id, self.ledger.of(cluster));
        if let Some(known) = history.committed.get(position(id.index)) {
            return ServiceRule::WritesAreKept.require(*known == id, || {
                format!("{name} applies {id}, and {known} was committed")
            });
        }
        if let Some(other) = self.ledger.current.filter(|current| *current != cluster) {
            let is_successor = history.committed.is_empty() && !self.can_go_on(other, |_| true);
            ServiceRule::OneCluster.require(is_successor, || {
                format!("{name} commits {id} in the cluster {cluster}, beside the cluster {other}")
            })?;
        }
        self.ledger.current = Some(cluster);
        self.hash = self.hash.number(id.term.0);
        let history = self.ledger.of_mut(cluster);
        history.committed.push(id);
        history.admitted.extend(
            configuration_of(entry)
                .iter()
                .flat_map(|members| members.members()),
        );
        Ok(())
    }

    /// Judges the voters that remain when a removal begins, after a round of questions that has begun at `began`.
    pub(super) fn judge_remainder(
        &self,
        host: usize,
        status: &Status,
        list: &Wanted,
        target: &Target,
        began: Time,
    ) -> Checked {
        let (members, leader) = (&*status.configuration, letter(self.hosts[host].name));
        let present = Target::of(members);
        let is_removed = |node: &&NodeId| {
            members.is_voter(**node) && list.named(letter(name_of(members, **node))).is_none()
        };
        let mut removed = present
            .voters()
            .difference(target.voters())
            .filter(is_removed)
            .peekable();
        let is_dead = |node: &&NodeId| {
            let by = self.ledger.drawn_by[*node];
            let runs = self
                .member(by)
                .is_some_and(|member| member.node.view().id == **node);
            members.is_voter(**node) && !runs && self.hosts[by].turned < began
        };
        let dead = target.voters().iter().filter(is_dead).count();
        ServiceRule::RemovalsKeepEnough.require(
            removed.peek().is_none() || 2 * dead < target.voters().len(),
            || format!("{leader} removes a voter, and {dead} of those that remain are down: {target}"),
        )?;
        let answered = |node: &NodeId| self.member(host).and_then(|member| member.answered.get(node));
        let works = |node: &NodeId| {
            *node == status.id || answered(node).is_some_and(|at| self.now().since(*at) < 3 * TICK)
        };
        let is_short = target.voters().len() < list.members().len();
        ServiceRule::RemovalsKeepEnough.require(!(is_short && removed.any(works)), || {
            format!("{leader} removes a voter that works, and fewer remain than it lists: {target}")
        })
    }

    /// Judges the voters that a leader wants to leave out.
    pub(super) fn judge_change(
        &mut self,
        host: usize,
        status: &Status,
        list: &Wanted,
        target: &Target,
    ) -> Checked {
        let (members, leader) = (&*status.configuration, letter(self.hosts[host].name));
        self.note(host, || format!("asks for the members {target}"));
        for node in Target::of(members).voters().difference(target.voters()) {
            let name = name_of(members, *node);
            if !members.is_voter(*node) {
                self.reach(HealingMark::NewcomerDropped);
                continue;
            }
            if list.named(letter(name)).is_none() {
                self.reach(HealingMark::Removed);
                continue;
            }
            let mut drawn = target
                .voters()
                .iter()
                .filter_map(|new| self.ledger.drawn_by.get(new));
            ServiceRule::SilenceRemovesNobody.require(
                drawn.any(|by| self.hosts[*by].name == name),
                || {
                    format!(
                        "{leader} leaves out {} ({node}), which it lists, and nobody takes its place",
                        letter(name)
                    )
                },
            )?;
            let answered = self.member(host).and_then(|member| member.answered.get(node));
            let is_heard = answered.is_some_and(|at| self.now().since(*at) < 3 * TICK);
            ServiceRule::NoTurns.require(!is_heard, || {
                format!(
                    "{leader} replaces {} ({node}), which answers its heartbeats",
                    letter(name)
                )
            })?;
            let by = self.ledger.drawn_by.get(node).copied();
            let runs = by
                .and_then(|by| self.member(by))
                .is_some_and(|member| member.node.view().id == *node);
            self.reach(if runs {
                HealingMark::TwinChosen
            } else {
                HealingMark::Replaced
            });
        }
        Ok(())
    }
}
