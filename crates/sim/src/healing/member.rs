//! A running node: the consensus core with a disk that syncs late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Keeper;
use quorate_node::roster::Roster;
use quorate_node::storage::PeerStarts;
use quorate_raft::{
    Config, Configuration, Entry, EntryId, Envelope, Event as CoreEvent, GroupId, Index, Input, Limits,
    LogReadError, Message, Node, NodeId, Outcome, Proposal, ReadLog, Ready, RoleKind, Session, Ticket, Write,
};

use super::HealingMark;
use super::process::Process;
use super::volume::{Condition, Data, configuration_of, position};
use super::world::{Checked, Event, Life, Local, World, letter};
use crate::fault::Fault;
use crate::marks::Mark;
use crate::rng::Chance;
use crate::schedule::Time;

pub(super) struct Member {
    pub(super) cluster: ClusterId,
    pub(super) node: Node,
    pub(super) keeper: Keeper,
    /// The end of its log when it last reported that the cluster has stopped.
    pub(super) halted_at: Option<EntryId>,
    /// The time at which each follower last answered this node in its present term.
    pub(super) answered: BTreeMap<NodeId, Time>,
    pub(super) roster: Roster,
    pub(super) links: BTreeMap<NodeId, Life>,
    pub(super) starts: PeerStarts,
    /// The peers that have refused it as a removed member.
    pub(super) removed_by: BTreeSet<NodeId>,
    /// The number of ticks for which its own log has said that it is removed.
    removed_for: u32,
    /// The writes that a crash would lose, each with the commit index that is stored before it.
    unsynced: VecDeque<(Index, Write)>,
    committed: Index,
    proposed: BTreeSet<Ticket>,
}

impl World {
    /// Starts a node from the directory of a host. It dials the members of `told` until its log names some.
    pub(super) fn start_node(&mut self, host: usize, told: &Configuration) -> Checked {
        let own = &mut self.hosts[host];
        let data = own.volume.data.as_mut().expect("a node starts from a directory");
        data.start = data.start.next(self.rng.number(), data.last());
        // In a quarter of the runs the nodes learn their patience, which needs a timeout of more ticks than its least.
        let learns = self.seed % 8 >= 6;
        let config = Config {
            id: data.node,
            group: GroupId(0),
            kind: data.kind,
            session: Session(self.rng.number()),
            seed: self.rng.number(),
            election_ticks: ELECTION_TICKS + if learns { 2 } else { 0 },
            heartbeat_ticks: 1,
            leases: None,
            limits: Limits {
                max_message_bytes: self.profile.node.limits.max_message_bytes,
                ..Limits::default()
            },
        };
        let (cluster, id, last) = (data.cluster, data.node, data.last());
        let node = Node::restarted(config, data.stored(), data.committed).expect("the log is consistent");
        let settings = Roster::new(id, Arc::new(told.clone()), &BTreeMap::new())
            .contacts()
            .clone();
        let member = Member {
            cluster,
            node: if learns {
                node.with_learned_patience()
            } else {
                node
            },
            keeper: Keeper::new(letter(own.name), cluster, TICK * ELECTION_TICKS),
            halted_at: None,
            answered: BTreeMap::new(),
            roster: Roster::new(id, Arc::new(Configuration::unknown()), &settings),
            links: BTreeMap::new(),
            starts: PeerStarts::open(Arc::new(data.starts.clone()), "").expect("nothing damages this file"),
            removed_by: BTreeSet::new(),
            removed_for: 0,
            unsynced: VecDeque::new(),
            committed: data.committed,
            proposed: BTreeSet::new(),
        };
        if data.condition == Condition::Stale && data.members().has_quorum(|node| node == id) {
            self.end(HealingMark::CopyUnnoticed);
            return Ok(());
        }
        self.note(host, || {
            format!("runs as {id} of {cluster}, with a log up to {last}")
        });
        self.turn(host, Process::Member(Box::new(member)));
        self.after(Duration::ZERO, host, Local::Ask);
        self.after(Duration::ZERO, host, Local::Tick);
        self.carry_out(host)
    }

    /// Ends the process of a host. Its disk keeps some of the writes that were not synced.
    pub(super) fn stop(&mut self, host: usize) {
        let Process::Member(mut member) = self.turn(host, Process::Down) else {
            return;
        };
        self.operations.unknown += member.proposed.len() as u64;
        let unsynced = member.unsynced.len() as u64;
        let kept = self.rng.between(0, unsynced);
        if let Some(data) = &mut self.hosts[host].volume.data {
            for (_, (committed, write)) in (0..kept).zip(member.unsynced) {
                data.committed = committed;
                data.write(write);
            }
            if let Some(starts) = member.starts.unsaved() {
                starts.write().expect("this disk does not fail");
            }
        }
        if kept < unsynced {
            self.reach(HealingMark::WriteLost);
        }
    }

    pub(super) fn on_tick(&mut self, host: usize) -> Checked {
        self.after(TICK, host, Local::Tick);
        self.dial_all(host);
        self.step(host, Input::Tick)?;
        let Some((member, data)) = self.running(host) else {
            return Ok(());
        };
        if !member.roster.configuration().is_member(data.node) || member.removed_for > 0 {
            let status = member.node.status();
            let is_removed = status.removed && status.role != RoleKind::Leader;
            member.removed_for = if is_removed { member.removed_for + 1 } else { 0 };
            if member.removed_for > ELECTION_TICKS {
                self.leave(host, "its log says that it was removed");
            }
        }
        Ok(())
    }

    pub(super) fn on_synced(&mut self, host: usize) -> Checked {
        let Some((member, data)) = self.running(host) else {
            return Ok(());
        };
        let (committed, write) = member.unsynced.pop_front().expect("each sync has its write");
        let seq = write.seq;
        data.committed = committed;
        data.write(write);
        self.step(host, Input::Persisted(seq))
    }

    pub(super) fn on_read(&mut self, host: usize, request: ReadLog) -> Checked {
        let entries = self.running(host).map(|(_, data)| read(&data.entries, request));
        let entries = entries
            .filter(|entries| !entries.is_empty())
            .ok_or(LogReadError::Gone);
        self.step(host, Input::LogRead { request, entries })
    }

    pub(super) fn on_receive(&mut self, host: usize, from: usize, envelope: Envelope) -> Checked {
        let now = self.now();
        if !self.faults.carries(from, host) {
            return Ok(());
        }
        if let Some((member, _)) = self.running(host)
            && matches!(envelope.message, Message::HeartbeatResponse(_))
            && envelope.term == member.node.view().term
        {
            member.answered.insert(envelope.from, now);
        }
        self.step(host, Input::Receive(envelope))
    }

    /// Asks each leader for a write.
    pub(super) fn on_write(&mut self) -> Checked {
        let pause = self.rng.span(Duration::ZERO, self.profile.client.think);
        self.schedule.after(pause, Event::Write);
        let ticket = Ticket(self.events);
        for host in 0..self.hosts.len() {
            if let Some((member, _)) = self.running(host)
                && member.node.view().role == RoleKind::Leader
            {
                let status = member.node.status();
                for (peer, progress) in &status.progress {
                    let holds = progress.match_index.min(status.commit_index);
                    member.starts.acknowledged(*peer, holds);
                }
                member.proposed.insert(ticket);
                let command = Bytes::from_static(b"write");
                self.step(host, Input::Propose(vec![Proposal { ticket, command }]))?;
                self.ship(host);
            }
        }
        Ok(())
    }

    pub(super) fn step(&mut self, host: usize, input: Input) -> Checked {
        if let Some((member, _)) = self.running(host) {
            member.node.step(input);
        }
        self.carry_out(host)
    }

    /// Does all that a core wants done.
    fn carry_out(&mut self, host: usize) -> Checked {
        while let Some(ready) = self.running(host).and_then(|(member, _)| member.node.ready()) {
            self.observe(host, &ready)?;
            let Some((member, data)) = self.running(host) else {
                break;
            };
            member.committed = ready.committed.unwrap_or(member.committed);
            if let Some(last) = ready.apply.last() {
                member.node.step(Input::Applied(last.id.index));
            }
            let members = ready.configuration.filter(|members| !members.is_unknown());
            if let Some(members) = &members {
                member.roster = member.roster.with_configuration(Arc::clone(members));
            }
            if let Some(write) = ready.write {
                // A change of members that is slow to commit shows who acts on it too early.
                let is_change = write
                    .entries
                    .iter()
                    .any(|entry| configuration_of(entry).is_some());
                member.submit(write, data);
                let delay = self.sync_time(Chance::percent(if is_change { 60 } else { 15 }));
                self.after(delay, host, Local::Synced);
            }
            for request in ready.read_log {
                self.after(READ, host, Local::Read(request));
            }
            if members.is_some() {
                self.dial_all(host);
            }
            ready
                .send
                .into_iter()
                .for_each(|envelope| self.send(host, envelope));
        }
        Ok(())
    }

    /// Traces and judges what a core reports.
    fn observe(&mut self, host: usize, ready: &Ready) -> Checked {
        for event in &ready.events {
            if let Some(mark) = Mark::of_event(event) {
                self.marks.reach(mark);
            }
            if !matches!(event, CoreEvent::Committed { .. }) {
                self.note(host, || event);
            }
            self.judge_event(host, event)?;
        }
        ready
            .apply
            .iter()
            .try_for_each(|entry| self.judge_commit(host, entry))?;
        for resolved in &ready.resolved {
            let Some((member, _)) = self.running(host) else {
                break;
            };
            let (cluster, is_write) = (member.cluster, member.proposed.remove(&resolved.ticket));
            match resolved.outcome {
                _ if !is_write => {}
                Outcome::Committed(id) => {
                    self.operations.answered += 1;
                    self.ledger.acknowledge(cluster, id);
                }
                Outcome::Rejected(_) => self.operations.refused += 1,
                Outcome::Unknown | Outcome::Transferred => self.operations.unknown += 1,
            }
        }
        Ok(())
    }

    fn sync_time(&mut self, stalls: Chance) -> Duration {
        let disk = &self.profile.disk;
        let may_stall = !self.faults.have_ended && self.profile.faults.contains(&Fault::DiskStall);
        match may_stall && self.rng.chance(stalls) {
            true => self.rng.span(disk.latency, LONGEST_SYNC),
            false => self.rng.tail(disk.latency, disk.jitter),
        }
    }
}

impl Member {
    /// Queues a write. The commit index goes with it only as far as the synced log is sure to stay.
    fn submit(&mut self, write: Write, data: &Data) {
        let committed = self.committed.min(data.last().index);
        let replaces = write
            .entries
            .first()
            .is_some_and(|first| first.id.index <= committed);
        let committed = match self.unsynced.back() {
            Some((before, _)) => *before,
            None if replaces => data.committed,
            None => committed,
        };
        self.unsynced.push_back((committed, write));
    }
}

fn read(log: &[Entry], request: ReadLog) -> Vec<Entry> {
    let mut bytes = 0;
    let wanted = log.iter().skip(position(request.from)).take_while(|entry| {
        bytes += entry.weight();
        entry.id.index == request.from || entry.id.index <= request.to && bytes <= request.max_bytes
    });
    wanted.cloned().collect()
}

/// The election timeout is that of production. Ticks are longer, because they are most of the work of a run.
pub(super) const TICK: Duration = Duration::from_millis(200);
const ELECTION_TICKS: u32 = 5;
const READ: Duration = Duration::from_millis(2);
const LONGEST_SYNC: Duration = Duration::from_millis(1_500);
