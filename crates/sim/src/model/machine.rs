//! One node of a model: the real core, its disk, and the writes that have not reached the disk.
//!
//! - A machine is a pure function of its inputs, so each step is computed once and remembered.
//! - Entries are applied and read at once; writes wait until the model lets them reach the disk.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_raft::invariants::{check_state, check_step};
use quorate_raft::{
    Config, Configuration, Consistency, Entry, EntryId, Envelope, Event, GroupId, HardState, Index, Input,
    Limits, LogReadError, MemberKind, Node, NodeId, Payload, Proposal, ReadLog, ReadReady, RoleKind, Session,
    Stored, Term, Ticket, Write,
};

use super::Flaw;
use super::memory::{Audience, Label};
use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};
use crate::run::message_of;

/// One node of a model.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    node: Node,
    disk: Disk,
    /// The writes that are not on the disk yet, oldest first.
    pending: VecDeque<Write>,
    lives: u64,
    /// The largest size of a leader's message, in bytes.
    message_bytes: u64,
    /// True if a sync covers all waiting writes, not only the oldest.
    pub(super) syncs_all: bool,
}

/// The data that outlive a crash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    hard_state: HardState,
    /// The entries from index 1 on.
    entries: Vec<Entry>,
}

/// An event at a machine.
#[derive(Clone, Debug)]
pub(super) enum NodeEvent {
    /// A message arrives.
    Deliver(Envelope),
    /// A message to the machine is lost.
    Lose(Envelope),
    /// The clock runs until the machine campaigns.
    Timeout,
    /// The clock ticks once, so that a leader sends heartbeats.
    Heartbeat,
    /// A client proposes the command with this number.
    Propose(u64),
    /// A client begins the linearizable read with this number.
    Read(u8),
    /// The oldest write is durable.
    Persist,
    /// The machine dies and starts again. This many of its unfinished writes have reached the disk.
    Crash(usize),
}

/// The outputs of a step.
#[derive(Debug, Default)]
pub(super) struct Effect {
    pub(super) events: Vec<Event>,
    pub(super) sends: Vec<Envelope>,
    pub(super) reads: Vec<ReadReady>,
}

/// The properties of a machine that the invariants are about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Facts {
    pub(super) id: NodeId,
    pub(super) role: RoleKind,
    pub(super) term: Term,
    pub(super) commit: Index,
    /// The log that the node has written, durable or not, from index 1 on.
    pub(super) log: Vec<(EntryId, Digest)>,
    /// The entries of it that are on the disk.
    pub(super) durable: Vec<EntryId>,
    pub(super) durable_state: HardState,
    pub(super) pending: usize,
    /// The match index that a leader keeps for each other node.
    pub(super) matches: Vec<(NodeId, Index)>,
}

impl Facts {
    /// True if the message can never change this node any more: the disk keeps the term, and a role that was lost
    /// does not return in the same term.
    pub(super) fn cannot_react_to(&self, label: Label) -> bool {
        let term = self.durable_state.term;
        let has = |role| self.role == role && self.term == label.term;
        match label.audience {
            Audience::Anyone => false,
            Audience::SameTerm => label.term < term,
            Audience::Candidate => label.term <= term && !has(RoleKind::Candidate),
            Audience::Leader => label.term <= term && !has(RoleKind::Leader),
            Audience::Before(bound) => bound <= term,
        }
    }
}

impl Machine {
    /// A member of a new group of `nodes`.
    pub(super) fn new(id: NodeId, nodes: u64) -> Self {
        Self::with_disk(id, nodes, Disk::default(), Limits::default().max_message_bytes)
    }

    /// A member of a group of `nodes` that starts in `term`. Its log has one entry of each of `terms`, and it
    /// sends entries one by one.
    pub(super) fn with_log(id: NodeId, nodes: u64, term: u64, terms: &[u64]) -> Self {
        let entry = |(index, term): (u64, &u64)| Entry {
            id: EntryId::new(Index(index), Term(*term)),
            payload: Payload::Noop,
        };
        let disk = Disk {
            hard_state: HardState {
                term: Term(term),
                vote: None,
            },
            entries: (1..).zip(terms).map(entry).collect(),
        };
        Self::with_disk(id, nodes, disk, 1)
    }

    fn with_disk(id: NodeId, nodes: u64, disk: Disk, message_bytes: u64) -> Self {
        let mut machine = Self {
            node: start(id, nodes, &disk, 1, message_bytes),
            disk,
            pending: VecDeque::new(),
            lives: 1,
            syncs_all: false,
            message_bytes,
        };
        machine.drain(&mut Effect::default());
        machine
    }

    /// The machine after `happening`, and the outputs of that step.
    pub(super) fn after(&self, happening: &NodeEvent, flaw: Flaw) -> Result<(Self, Effect), Violation> {
        let mut next = self.clone();
        let acted = catch_unwind(AssertUnwindSafe(|| next.act(happening, flaw)));
        let effect = acted.map_err(|panic| Invariant::Assertion.violation(message_of(panic.as_ref())))?;
        Ok((next, effect))
    }

    /// A hash over everything that a later step could depend on.
    pub(super) fn digest(&self) -> Digest {
        // The derived `Debug` shows every field of the core, so none can be forgotten here.
        Digest::EMPTY.display(&format_args!("{self:?}"))
    }

    pub(super) fn facts(&self) -> Facts {
        let status = self.node.status();
        let mut written = self.disk.clone();
        self.pending.iter().for_each(|write| written.carry_out(write));
        Facts {
            id: status.id,
            role: status.role,
            term: status.term,
            commit: status.commit_index,
            log: written.entries.iter().map(identified).collect(),
            durable: self.disk.entries.iter().map(|entry| entry.id).collect(),
            durable_state: self.disk.hard_state,
            pending: self.pending.len(),
            matches: status
                .progress
                .iter()
                .map(|(peer, progress)| (*peer, progress.match_index))
                .collect(),
        }
    }

    fn act(&mut self, happening: &NodeEvent, flaw: Flaw) -> Effect {
        let mut effect = Effect::default();
        match happening {
            NodeEvent::Deliver(envelope) => self.step(Input::Receive(envelope.clone()), &mut effect),
            NodeEvent::Lose(_) => {}
            NodeEvent::Timeout => self.run_out(&mut effect),
            NodeEvent::Heartbeat => self.step(Input::Tick, &mut effect),
            NodeEvent::Propose(number) => {
                let proposal = Proposal {
                    ticket: Ticket(*number),
                    command: Bytes::copy_from_slice(&number.to_be_bytes()),
                };
                self.step(Input::Propose(vec![proposal]), &mut effect);
            }
            NodeEvent::Read(number) => {
                let read = Input::Read {
                    tickets: vec![read_ticket(*number)],
                    consistency: Consistency::Linearizable,
                };
                self.step(read, &mut effect);
            }
            NodeEvent::Persist => self.persist(&mut effect),
            NodeEvent::Crash(kept) => self.crash(*kept, flaw, &mut effect),
        }
        if flaw == Flaw::EarlyPersist {
            self.report_early(&mut effect);
        }
        check_state(&self.node);
        effect
    }

    /// Ticks until the machine campaigns. The bound exceeds every timeout that can be drawn.
    fn run_out(&mut self, effect: &mut Effect) {
        for _ in 0..2 * ELECTION_TICKS {
            self.step(Input::Tick, effect);
            if effect.events.iter().any(begins_campaign) {
                return;
            }
        }
    }

    fn persist(&mut self, effect: &mut Effect) {
        if self.syncs_all {
            let older = self.pending.len().saturating_sub(1);
            self.pending
                .drain(..older)
                .for_each(|write| self.disk.carry_out(&write));
        }
        if let Some(write) = self.pending.pop_front() {
            self.disk.carry_out(&write);
            self.step(Input::Persisted(write.seq), effect);
        }
    }

    fn report_early(&mut self, effect: &mut Effect) {
        if let Some(write) = self.pending.back() {
            let seq = write.seq;
            self.step(Input::Persisted(seq), effect);
        }
    }

    fn crash(&mut self, kept: usize, flaw: Flaw, effect: &mut Effect) {
        for write in self.pending.drain(..).take(kept) {
            self.disk.carry_out(&write);
        }
        if flaw == Flaw::ForgottenVote {
            self.disk.hard_state.vote = None;
        }
        self.lives += 1;
        let status = self.node.status();
        let nodes = status.configuration.voters().len() as u64;
        self.node = start(status.id, nodes, &self.disk, self.lives, self.message_bytes);
        self.drain(effect);
    }

    fn step(&mut self, input: Input, effect: &mut Effect) {
        let before = self.node.view();
        self.node.step(input);
        self.drain(effect);
        check_step(&before, &self.node.view());
    }

    /// Handles the outputs of the core.
    fn drain(&mut self, effect: &mut Effect) {
        while let Some(ready) = self.node.ready() {
            effect.events.extend(ready.events);
            effect.sends.extend(ready.send);
            effect.reads.extend(ready.reads);
            self.pending.extend(ready.write);
            if let Some(last) = ready.apply.last() {
                self.node.step(Input::Applied(last.id.index));
            }
            for request in ready.read_log {
                let entries = self.disk.read(&request);
                self.node.step(Input::LogRead { request, entries });
            }
        }
    }
}

impl Disk {
    fn carry_out(&mut self, write: &Write) {
        assert!(write.reset.is_none(), "nothing is compacted in a model");
        if let Some(state) = write.hard_state {
            self.hard_state = state;
        }
        if let Some(first) = write.entries.first() {
            self.entries.retain(|entry| entry.id.index < first.id.index);
        }
        self.entries.extend(write.entries.iter().cloned());
    }

    fn read(&self, request: &ReadLog) -> Result<Vec<Entry>, LogReadError> {
        let wanted = self
            .entries
            .iter()
            .filter(|entry| entry.id.index >= request.from && entry.id.index <= request.to);
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += match &entry.payload {
                Payload::Command(command) => 1 + command.len() as u64,
                Payload::Noop | Payload::Stripped | Payload::Configuration(_) => 1,
            };
            is_first || bytes <= request.max_bytes
        };
        let entries: Vec<Entry> = wanted.take_while(fits).cloned().collect();
        if entries.is_empty() {
            return Err(LogReadError::Gone);
        }
        Ok(entries)
    }

    fn stored(&self, configuration: Configuration) -> Stored {
        let mut stored = Stored::new(configuration);
        stored.hard_state = self.hard_state;
        for entry in &self.entries {
            if stored.terms.last().is_none_or(|first| first.term < entry.id.term) {
                stored.terms.push(entry.id);
            }
            stored.last = entry.id;
        }
        stored
    }
}

fn start(id: NodeId, nodes: u64, disk: &Disk, life: u64, message_bytes: u64) -> Node {
    let voters = (1..=nodes).map(NodeId);
    let members = Configuration::new(voters, []).expect("there is a voter, and no learner");
    let config = Config {
        id,
        group: GroupId(1),
        kind: MemberKind::Full,
        session: Session(life),
        seed: EVEN_SEED,
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: 1,
        leases: None,
        limits: Limits {
            max_message_bytes: message_bytes,
            ..Limits::default()
        },
    };
    Node::new(config, disk.stored(members)).expect("the disk holds what a node wrote")
}

/// The ticket of a read. Commands have the tickets below 256.
pub(super) fn read_ticket(number: u8) -> Ticket {
    Ticket(256 + u64::from(number))
}

fn identified(entry: &Entry) -> (EntryId, Digest) {
    (entry.id, crate::safety::digest_of(entry))
}

fn begins_campaign(event: &Event) -> bool {
    matches!(
        event,
        Event::BecamePreCandidate { .. } | Event::BecameCandidate { .. }
    )
}

impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliver(envelope) => write!(f, "receives {envelope}"),
            Self::Lose(envelope) => write!(
                f,
                "does not receive {envelope} because the network drops the message"
            ),
            Self::Timeout => write!(f, "reaches its election timeout"),
            Self::Heartbeat => write!(f, "reaches its heartbeat interval"),
            Self::Propose(number) => write!(f, "receives a proposal for command {number}"),
            Self::Read(number) => write!(f, "receives read {number}"),
            Self::Persist => write!(f, "completes a disk sync"),
            Self::Crash(0) => write!(f, "crashes and restarts, losing all pending writes"),
            Self::Crash(kept) => write!(
                f,
                "crashes and restarts after {kept} of its pending writes reached the disk"
            ),
        }
    }
}

/// The shortest timeout that leaves room for heartbeats: fewer ticks make fewer states.
const ELECTION_TICKS: u32 = 3;
/// From this seed the core draws the shortest timeout 29 times in a row, so that random numbers add no states.
const EVEN_SEED: u64 = 658_089_599;
