//! Finds out what became of commands that were forwarded to a leader which did not answer.
//!
//! - Only the leader of the term in which a forward was sent appends its commands: at most once, in their
//!   order, and after those of all forwards with lower numbers ([`crate::leader::admission::AcceptedForwards`]).
//! - So the committed entries show what became of a forward, even if that leader is dead. Either a command is
//!   found among them, or it was passed: by an entry of a later term, since terms never fall along a log, or
//!   by a command of a later forward. A command that was passed has no effect and never will have.
//! - If no later forward is on its way, one without commands is sent after the unanswered ones, to pass them.
//! - A committed entry counts as a forwarded command with the same bytes only if no other command ever has
//!   these bytes ([`Node::with_unique_commands`]). Otherwise the outcome stays unknown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::entry::{Entry, Payload};
use crate::io::{Outcome, Rejection, Resolved};
use crate::node::Node;
use crate::types::{EntryId, Index, Term, Ticket};

/// The forwards that no leader has answered.
#[derive(Clone, Debug)]
pub(crate) struct Forwards {
    /// The forwards by number. Numbers grow with time.
    out: BTreeMap<u64, Forward>,
    bytes: u64,
    /// The numbers of the forwards whose next expected command is this one.
    next: BTreeMap<(Term, Bytes), BTreeSet<u64>>,
    /// For an index: once it is committed, all forwards of this term with lower numbers than this one were
    /// passed.
    passing: BTreeMap<Index, (Term, u64)>,
    is_unique: fn(&[u8]) -> bool,
}

/// Commands that were sent to the leader of one term in one message.
#[derive(Clone, Debug)]
pub(crate) struct Forward {
    pub(crate) term: Term,
    /// The commands in the order in which the leader appends them; `None` once the outcome is known.
    commands: Vec<Option<(Ticket, Bytes)>>,
    /// The position of the next expected command. Commands before it may be committed, but their outcome is not
    /// certain.
    next: usize,
    bytes: u64,
    age: u32,
}

impl Forward {
    /// The waiting tickets, each with the id that its entry has if the first command is at `first`.
    pub(crate) fn entry_ids(self, first: Index) -> impl Iterator<Item = (Ticket, EntryId)> {
        let term = self.term;
        let ids = (0..).map(move |after| EntryId::new(Index(first.0.saturating_add(after)), term));
        let waiting = |(command, id): (Option<(Ticket, Bytes)>, EntryId)| Some((command?.0, id));
        self.commands.into_iter().zip(ids).filter_map(waiting)
    }

    /// The waiting tickets.
    pub(crate) fn tickets(self) -> impl Iterator<Item = Ticket> {
        self.commands.into_iter().flatten().map(|(ticket, _)| ticket)
    }

    /// True if no ticket waits any more.
    fn is_told(&self) -> bool {
        self.next == self.commands.len() && self.commands.iter().all(Option::is_none)
    }

    /// The outcomes of the remaining commands, now that no more of them can be committed.
    fn outcomes(self) -> impl Iterator<Item = Resolved> {
        let outcome = move |position| {
            if position < self.next {
                Outcome::Unknown
            } else {
                Outcome::Rejected(Rejection::NotLeader { leader: None })
            }
        };
        let resolved = move |(position, command): (usize, Option<(Ticket, Bytes)>)| {
            let (ticket, _) = command?;
            let outcome = outcome(position);
            Some(Resolved { ticket, outcome })
        };
        self.commands.into_iter().enumerate().filter_map(resolved)
    }
}

impl Forwards {
    pub(crate) fn new() -> Self {
        Self {
            out: BTreeMap::new(),
            bytes: 0,
            next: BTreeMap::new(),
            passing: BTreeMap::new(),
            is_unique: |_| false,
        }
    }

    #[cfg(test)]
    pub(crate) fn with_unique_commands(self) -> Self {
        let is_unique = |_: &[u8]| true;
        Self { is_unique, ..self }
    }

    /// True if every forward was answered. Then no committed entry can tell anything more.
    pub(crate) fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// The bytes of all commands that are kept here.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Keeps commands that are sent to the leader of `term`, under a number higher than all before.
    pub(crate) fn insert(&mut self, seq: u64, term: Term, tickets: Vec<Ticket>, commands: &[Bytes]) {
        let forward = Forward {
            term,
            commands: tickets
                .into_iter()
                .zip(commands.iter().cloned())
                .map(Some)
                .collect(),
            next: 0,
            bytes: commands.iter().map(|command| command.len() as u64).sum(),
            age: 0,
        };
        self.bytes += forward.bytes;
        self.out.insert(seq, forward);
        self.look_for_next(seq);
    }

    /// Removes the forward `seq`, because its outcome is known.
    pub(crate) fn take(&mut self, seq: u64) -> Option<Forward> {
        self.forget_next(seq);
        let forward = self.out.remove(&seq)?;
        self.bytes -= forward.bytes;
        if self.out.is_empty() {
            self.passing.clear();
        }
        Some(forward)
    }

    /// The commands of the forward `seq` were appended from `first` on. Those of forwards with lower numbers
    /// are in the log before `first`, or never will be.
    pub(crate) fn pass(&mut self, seq: u64, term: Term, first: Index) {
        let is_before = |(other, forward): (&u64, &Forward)| *other < seq && forward.term == term;
        if self.out.first_key_value().is_some_and(is_before) {
            let passing = self.passing.entry(first.prev()).or_default();
            *passing = (term, seq).max(*passing);
        }
    }

    /// True if the leader of `term` should be asked for answers, because the newest forward has had none for
    /// `timeout` ticks.
    pub(crate) fn is_to_ask(&self, term: Term, timeout: u32) -> bool {
        let newest = self.out.last_key_value();
        // The question is itself a forward. A distant leader would otherwise be asked about each question in turn.
        let has_commands = self.out.values().any(|forward| !forward.commands.is_empty());
        has_commands && newest.is_some_and(|(_, newest)| newest.term == term && newest.age >= timeout)
    }

    /// `entry` is committed, and no leader has said whose command it is. Must be called in the order of the
    /// log.
    pub(crate) fn find(&mut self, entry: &Entry, ended: &mut Vec<Resolved>) {
        if let Payload::Command(command) = &entry.payload {
            self.find_command(entry.id, command, ended);
        }
    }

    /// Ends the forwards that were passed, now that this node has seen all committed entries up to `index`.
    pub(crate) fn end_passed(&mut self, index: Index, ended: &mut Vec<Resolved>) {
        while let Some(passing) = self.passing.first_entry()
            && *passing.key() <= index
        {
            let (term, seq) = passing.remove();
            self.end_where(ended, |number, forward| number < seq && forward.term == term);
        }
    }

    /// Ends the forwards of terms before `term`. After a committed entry of `term` none of an earlier term is
    /// committed.
    pub(crate) fn end_before(&mut self, term: Term, ended: &mut Vec<Resolved>) {
        self.end_where(ended, |_, forward| forward.term < term);
    }

    /// This node does not get to see the entries up to `last`, because a snapshot replaced them or it was
    /// removed. Commands that may be among them can no longer be found.
    pub(crate) fn on_skipped(&mut self, last: EntryId) {
        let may_be_among_them = |forward: &Forward| forward.term <= last.term;
        for seq in self.numbers(|_, forward| may_be_among_them(forward)) {
            self.forget_next(seq);
            if let Some(forward) = self.out.get_mut(&seq) {
                // The outcome of every command before `next` counts as unknown.
                forward.next = forward.commands.len();
            }
        }
    }

    /// Counts a tick, and gives up on forwards older than `longest` ticks.
    pub(crate) fn on_tick(&mut self, longest: u32, ended: &mut Vec<Resolved>) {
        self.out.values_mut().for_each(|forward| forward.age += 1);
        self.give_up(ended, |forward| forward.age > longest);
    }

    /// The leader of `term` is alive. Forwards that it has had for more than `timeout` ticks will get no
    /// answer.
    pub(crate) fn on_leader_heard(&mut self, term: Term, timeout: u32, ended: &mut Vec<Resolved>) {
        self.give_up(ended, |forward| forward.term == term && forward.age > timeout);
    }

    pub(crate) fn check(&self) {
        let bytes: u64 = self.out.values().map(|forward| forward.bytes).sum();
        assert_eq!(
            bytes, self.bytes,
            "forwarded byte counter does not match the total size of the pending forwarded proposals"
        );
        let looked_for: usize = self.next.values().map(BTreeSet::len).sum();
        let have_next = |forward: &&Forward| forward.next < forward.commands.len();
        let to_look_for = self.out.values().filter(have_next).count();
        assert_eq!(
            to_look_for, looked_for,
            "the command lookup table is out of sync with the pending forwarded proposals"
        );
    }

    fn find_command(&mut self, id: EntryId, command: &Bytes, ended: &mut Vec<Resolved>) {
        let Some(seqs) = self.next.get(&(id.term, command.clone())) else {
            return;
        };
        // Copied because `pass_next` changes the set.
        let seqs: Vec<u64> = seqs.iter().copied().collect();
        // If two forwards expect the same bytes, nobody can tell whose command this is.
        let is_it = seqs.len() == 1 && (self.is_unique)(command);
        for seq in seqs {
            let passed = self.pass_next(seq);
            if let Some((ticket, _)) = passed.filter(|_| is_it).and_then(Option::take) {
                let outcome = Outcome::Committed(id);
                ended.push(Resolved { ticket, outcome });
            }
            if self.out.get(&seq).is_some_and(Forward::is_told) {
                self.take(seq);
            }
        }
    }

    /// A committed entry may be the next expected command of the forward `seq`. Returns that command and
    /// expects the one after it from now on.
    fn pass_next(&mut self, seq: u64) -> Option<&mut Option<(Ticket, Bytes)>> {
        self.forget_next(seq);
        let forward = self.out.get_mut(&seq)?;
        let passed = forward.next;
        forward.next += 1;
        self.look_for_next(seq);
        self.out.get_mut(&seq)?.commands.get_mut(passed)
    }

    fn look_for_next(&mut self, seq: u64) {
        if let Some(key) = self.next_of(seq) {
            self.next.entry(key).or_default().insert(seq);
        }
    }

    fn forget_next(&mut self, seq: u64) {
        if let Some(key) = self.next_of(seq)
            && let Some(seqs) = self.next.get_mut(&key)
        {
            seqs.remove(&seq);
            if seqs.is_empty() {
                self.next.remove(&key);
            }
        }
    }

    /// The next expected command of the forward `seq`, with its term.
    fn next_of(&self, seq: u64) -> Option<(Term, Bytes)> {
        let forward = self.out.get(&seq)?;
        let (_, command) = forward.commands.get(forward.next)?.as_ref()?;
        Some((forward.term, command.clone()))
    }

    /// Ends forwards that were passed. Their remaining commands had no effect, or their outcome is unknown.
    fn end_where(&mut self, ended: &mut Vec<Resolved>, is_passed: impl Fn(u64, &Forward) -> bool) {
        for seq in self.numbers(is_passed) {
            ended.extend(self.take(seq).into_iter().flat_map(Forward::outcomes));
        }
    }

    fn give_up(&mut self, ended: &mut Vec<Resolved>, is_late: impl Fn(&Forward) -> bool) {
        for seq in self.numbers(|_, forward| is_late(forward)) {
            let tickets = self.take(seq).into_iter().flat_map(Forward::tickets);
            let outcome = Outcome::Unknown;
            ended.extend(tickets.map(|ticket| Resolved { ticket, outcome }));
        }
    }

    fn numbers(&self, is_meant: impl Fn(u64, &Forward) -> bool) -> Vec<u64> {
        let meant = self.out.iter().filter(|(seq, forward)| is_meant(**seq, forward));
        meant.map(|(seq, _)| *seq).collect()
    }
}

impl Node {
    /// Sets a predicate that identifies unique commands, such as commands that contain a request ID.
    ///
    /// If the leader fails before responding to a forwarded proposal, the follower looks for the command
    /// among the committed entries. For a unique command, a match proves that the proposal was committed. For
    /// any other command, the match could be another client's proposal, so the outcome is reported as
    /// unknown.
    ///
    /// `is_unique` must return `true` only if no other proposal can have the same bytes, or if committing
    /// either of two identical proposals satisfies both clients.
    #[must_use]
    pub fn with_unique_commands(mut self, is_unique: fn(&[u8]) -> bool) -> Self {
        self.core.requests.forwards.is_unique = is_unique;
        self
    }
}
