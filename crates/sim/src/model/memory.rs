//! All machines and messages seen so far, by number, and all steps that machines have taken.
//!
//! This makes the state of the whole cluster a few numbers, and most steps a look-up.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_raft::message::{AppendEntriesResponse, Message, Verdict};
use quorate_raft::{Envelope, Index, NodeId, ReadReady, Term};

use super::Flaw;
use super::machine::{Effect, Facts, Machine, NodeEvent};
use crate::digest::Digest;
use crate::invariant::Violation;

/// The number of a machine in one of its states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MachineId(pub(super) u32);

/// The number of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MessageId(pub(super) u32);

/// A [`NodeEvent`] in a small form that has an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stimulus {
    Deliver(MessageId),
    /// The message arrives, and will arrive again.
    Repeat(MessageId),
    /// The message is lost, though later ones of its stream are not.
    Lose(MessageId),
    Timeout,
    Heartbeat,
    Propose(u8),
    Read(u8),
    Persist,
    Crash(u8),
}

/// The result of a machine's step.
#[derive(Debug)]
pub(super) struct Transition {
    pub(super) next: MachineId,
    pub(super) sends: Vec<MessageId>,
    pub(super) reads: Vec<ReadReady>,
}

/// The properties of a message that the search needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Label {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) term: Term,
    pub(super) promise: Promise,
    pub(super) audience: Audience,
}

/// The nodes that a message can have an effect on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    /// Possibly any node.
    Anyone,
    /// The candidate of its term.
    Candidate,
    /// The leader of its term.
    Leader,
    /// A node in the message's term, or in a lower one.
    SameTerm,
    /// A node in a lower term than this.
    Before(Term),
}

/// The promise that a message makes about its sender's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Promise {
    Nothing,
    /// The sender's vote in the envelope's term is for the receiver.
    Vote,
    /// The sender's log equals the receiver's up to this index.
    Match(Index),
}

/// All machines, messages and steps seen so far.
#[derive(Debug)]
pub(super) struct Memory {
    flaw: Flaw,
    machines: Vec<Machine>,
    facts: Vec<Facts>,
    machine_ids: BTreeMap<Digest, MachineId>,
    messages: Vec<Envelope>,
    labels: Vec<Label>,
    message_ids: BTreeMap<Digest, MessageId>,
    steps: BTreeMap<(MachineId, Stimulus), Rc<Transition>>,
}

impl Memory {
    pub(super) fn new(flaw: Flaw) -> Self {
        Self {
            flaw,
            machines: Vec::new(),
            facts: Vec::new(),
            machine_ids: BTreeMap::new(),
            messages: Vec::new(),
            labels: Vec::new(),
            message_ids: BTreeMap::new(),
            steps: BTreeMap::new(),
        }
    }

    pub(super) fn facts(&self, id: MachineId) -> &Facts {
        &self.facts[position_of(id.0)]
    }

    pub(super) fn label(&self, id: MessageId) -> Label {
        self.labels[position_of(id.0)]
    }

    /// The numbers of machines and messages seen so far.
    pub(super) fn sizes(&self) -> (usize, usize) {
        (self.machines.len(), self.messages.len())
    }

    /// The result of `stimulus` for a machine, which is computed only the first time.
    pub(super) fn step(&mut self, id: MachineId, stimulus: Stimulus) -> Result<Rc<Transition>, Violation> {
        // The receiver cannot tell a message that will come again from one that will not.
        let stimulus = if let Stimulus::Repeat(message) = stimulus {
            Stimulus::Deliver(message)
        } else {
            stimulus
        };
        if let Some(step) = self.steps.get(&(id, stimulus)) {
            return Ok(Rc::clone(step));
        }
        let (machine, effect) = self.take_step(id, stimulus)?;
        let next = self.remember(machine);
        let sends = effect.sends.into_iter();
        let sends = sends.map(|envelope| self.remember_message(envelope)).collect();
        let step = Rc::new(Transition {
            next,
            sends,
            reads: effect.reads,
        });
        self.steps.insert((id, stimulus), Rc::clone(&step));
        Ok(step)
    }

    /// Computes the same step again, with its events and messages.
    pub(super) fn take_step(
        &self,
        id: MachineId,
        stimulus: Stimulus,
    ) -> Result<(Machine, Effect), Violation> {
        self.machines[position_of(id.0)].after(&self.happening(stimulus), self.flaw)
    }

    pub(super) fn happening(&self, stimulus: Stimulus) -> NodeEvent {
        match stimulus {
            Stimulus::Deliver(id) | Stimulus::Repeat(id) => {
                NodeEvent::Deliver(self.messages[position_of(id.0)].clone())
            }
            Stimulus::Lose(id) => NodeEvent::Lose(self.messages[position_of(id.0)].clone()),
            Stimulus::Timeout => NodeEvent::Timeout,
            Stimulus::Heartbeat => NodeEvent::Heartbeat,
            Stimulus::Propose(number) => NodeEvent::Propose(u64::from(number)),
            Stimulus::Read(number) => NodeEvent::Read(number),
            Stimulus::Persist => NodeEvent::Persist,
            Stimulus::Crash(kept) => NodeEvent::Crash(usize::from(kept)),
        }
    }

    pub(super) fn remember(&mut self, machine: Machine) -> MachineId {
        let digest = machine.digest();
        if let Some(id) = self.machine_ids.get(&digest) {
            return *id;
        }
        let id = MachineId(number(self.machines.len()));
        self.machine_ids.insert(digest, id);
        self.facts.push(machine.facts());
        self.machines.push(machine);
        id
    }

    pub(super) fn remember_message(&mut self, envelope: Envelope) -> MessageId {
        let digest = Digest::EMPTY.display(&format_args!("{envelope:?}"));
        if let Some(id) = self.message_ids.get(&digest) {
            return *id;
        }
        let id = MessageId(number(self.messages.len()));
        self.message_ids.insert(digest, id);
        self.labels.push(Label::of(&envelope));
        self.messages.push(envelope);
        id
    }
}

impl Stimulus {
    /// True if the stimulus concerns a message on its way, and no machine.
    pub(super) fn is_loss(self) -> bool {
        matches!(self, Self::Lose(_))
    }
}

impl Label {
    fn of(envelope: &Envelope) -> Self {
        let promise = if let Message::VoteResponse(Verdict::Granted) = &envelope.message {
            Promise::Vote
        } else if let Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index }) =
            &envelope.message
        {
            Promise::Match(*match_index)
        } else {
            Promise::Nothing
        };
        Self {
            from: envelope.from,
            to: envelope.to,
            term: envelope.term,
            promise,
            audience: Audience::of(envelope),
        }
    }
}

impl Audience {
    fn of(envelope: &Envelope) -> Self {
        let message = &envelope.message;
        if let Message::PreVoteResponse(answer) = message {
            return Self::Before(answer.term.max(envelope.term.next()));
        }
        if matches!(message, Message::VoteResponse(_)) {
            return Self::Candidate;
        }
        let is_answer = matches!(
            message,
            Message::AppendEntriesResponse(_) | Message::HeartbeatResponse(_)
        );
        if is_answer {
            return Self::Leader;
        }
        if matches!(message, Message::Commit(_) | Message::StaleTerm) {
            return Self::SameTerm;
        }
        Self::Anyone
    }
}

fn position_of(number: u32) -> usize {
    usize::try_from(number).expect("a number of 32 bits fits")
}

fn number(position: usize) -> u32 {
    u32::try_from(position).expect("memory ends long before 2^32 machines")
}
