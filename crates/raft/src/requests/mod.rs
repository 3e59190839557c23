//! Resolves the tickets of clients' requests.
//!
//! - Each ticket is in one collection at a time, and leaves it by being resolved, exactly once.
//! - A command in the log is known by the id of its entry. When the entry at that index is committed, it is
//!   either this command, or the command has no effect. It also has none once an entry of a later term is
//!   committed before it.
//! - A command that was forwarded may have been appended. If no answer comes, [`Forwards`] finds out from the
//!   committed entries. A read changes nothing, so a read without an answer is rejected and may be tried
//!   again, at the latest when another node leads.

pub(crate) mod forwards;
pub(crate) mod pending_changes;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::entry::{Entry, Payload};
use crate::io::{Outcome, ReadReady, Rejection, Resolved};
use crate::members::membership::Target;
use crate::message::{Forwarded, ReadId, ReadOutcome, ReconfigureResponse};
use crate::requests::forwards::Forwards;
use crate::requests::pending_changes::PendingChanges;
use crate::types::{EntryId, Index, NodeId, Session, Term, Ticket};

/// The requests without an outcome, and the outcomes that the caller has yet to be told.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    session: Session,
    last_seq: u64,
    appended: VecDeque<(EntryId, Ticket)>,
    /// The term of the last committed entry that was handed out.
    committed_term: Term,
    pub(crate) forwards: Forwards,
    reads: BTreeMap<u64, ForwardedRead>,
    /// Reads that a leader confirmed for an index that is not yet known to be committed here.
    confirmed: BTreeMap<Index, Vec<Ticket>>,
    transfer: Option<RequestedTransfer>,
    changes: PendingChanges,
    resolved: Vec<Resolved>,
    ready_reads: Vec<ReadReady>,
}

/// A transfer of this node's leadership that a client asked for.
#[derive(Clone, Debug)]
struct RequestedTransfer {
    ticket: Ticket,
    to: NodeId,
    age: u32,
}

#[derive(Clone, Debug)]
struct ForwardedRead {
    tickets: Vec<Ticket>,
    /// Ticks since the request was last sent.
    age: u32,
    repeats: u32,
}

impl Requests {
    pub(crate) fn new(session: Session) -> Self {
        Self {
            session,
            last_seq: 0,
            appended: VecDeque::new(),
            committed_term: Term::ZERO,
            forwards: Forwards::new(),
            reads: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            transfer: None,
            changes: PendingChanges::default(),
            resolved: Vec::new(),
            ready_reads: Vec::new(),
        }
    }

    pub(crate) fn session(&self) -> Session {
        self.session
    }

    pub(crate) fn resolve(&mut self, ticket: Ticket, outcome: Outcome) {
        self.resolved.push(Resolved { ticket, outcome });
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn reject(&mut self, ticket: Ticket, rejection: Rejection) {
        self.resolve(ticket, Outcome::Rejected(rejection));
    }

    pub(crate) fn reject_all(&mut self, tickets: impl IntoIterator<Item = Ticket>, rejection: Rejection) {
        for ticket in tickets {
            self.reject(ticket, rejection);
        }
    }

    pub(crate) fn read_ready(&mut self, ticket: Ticket, index: Index) {
        self.ready_reads.push(ReadReady { ticket, index });
    }

    /// Swaps the outcomes that the caller has yet to be told into two vectors, which must be empty.
    pub(crate) fn take_outcomes(&mut self, resolved: &mut Vec<Resolved>, reads: &mut Vec<ReadReady>) {
        debug_assert!(
            resolved.is_empty() && reads.is_empty(),
            "output buffers must be empty before request outcomes are collected"
        );
        std::mem::swap(&mut self.resolved, resolved);
        std::mem::swap(&mut self.ready_reads, reads);
    }

    /// The commands of `tickets` are in the log as consecutive entries from `first` on.
    pub(crate) fn all_appended(&mut self, tickets: impl Iterator<Item = Ticket>, first: EntryId) {
        let id = move |n: usize| EntryId::new(Index(first.index.0 + n as u64), first.term);
        let assigned = tickets.enumerate().map(move |(n, ticket)| (id(n), ticket));
        if self
            .appended
            .back()
            .is_none_or(|(last, _)| last.index < first.index)
        {
            self.appended.extend(assigned);
        } else {
            // Commands of an earlier term still wait for the same indexes.
            for (id, ticket) in assigned {
                self.appended(ticket, id);
            }
        }
    }

    /// The command of `ticket` is in the log as the entry `id`.
    fn appended(&mut self, ticket: Ticket, id: EntryId) {
        let before = |(other, _): &(EntryId, Ticket)| (other.index, other.term) < (id.index, id.term);
        if self.appended.back().is_none_or(before) {
            self.appended.push_back((id, ticket));
            return;
        }
        let at = self.appended.partition_point(before);
        if self.appended.get(at).is_some_and(|(other, _)| *other == id) {
            // Only a broken leader gives one index to two commands. Nobody knows which of them is there.
            self.resolve(ticket, Outcome::Unknown);
        } else {
            self.appended.insert(at, (id, ticket));
        }
    }

    /// `entries` are committed and handed out to be applied. Must be called in the order of the log.
    pub(crate) fn on_committed(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        if !self.changes.is_empty() || !self.forwards.is_empty() {
            self.resolve_by_entry(entries);
        } else if !self.appended.is_empty() {
            self.resolve_appended(entries, last.id.index);
        }
        if last.id.term > self.committed_term {
            self.reject_before(last.id.term);
        }
    }

    /// The usual case: only commands with a known log index wait. `entries` end at `last`.
    fn resolve_appended(&mut self, entries: &[Entry], last: Index) {
        let count = self.appended.partition_point(|(id, _)| id.index <= last);
        let mut at = 0;
        self.resolved
            .extend(self.appended.range(..count).map(move |&(id, ticket)| {
                while entries[at].id.index < id.index {
                    at += 1;
                }
                let outcome = outcome_of(id, &entries[at]);
                Resolved { ticket, outcome }
            }));
        self.appended.drain(..count);
    }

    /// Shows each entry to all kinds of requests, so that their outcomes are in the order of the log.
    fn resolve_by_entry(&mut self, entries: &[Entry]) {
        for entry in entries {
            let mut is_anothers = false;
            while let Some((id, ticket)) = self.appended.pop_front_if(|(id, _)| id.index <= entry.id.index) {
                let outcome = outcome_of(id, entry);
                is_anothers |= outcome == Outcome::Committed(entry.id);
                self.resolve(ticket, outcome);
            }
            let members = match &entry.payload {
                Payload::Configuration(members) => Some(&**members),
                Payload::Noop | Payload::Stripped | Payload::Command(_) => None,
            };
            self.changes.committed(entry.id, members, &mut self.resolved);
            if !self.forwards.is_empty() {
                // An entry belongs to one ticket: a forward with the same bytes must not claim it too.
                if !is_anothers {
                    self.forwards.find(entry, &mut self.resolved);
                }
                self.forwards.end_passed(entry.id.index, &mut self.resolved);
            }
        }
    }

    /// Rejects commands and changes of terms before `term`. Terms never fall along a log, so after a
    /// committed entry of `term` none of an earlier term is committed.
    fn reject_before(&mut self, term: Term) {
        self.committed_term = term;
        let appended = std::mem::take(&mut self.appended);
        for (id, ticket) in appended {
            if id.term < self.committed_term {
                self.reject(ticket, Rejection::NotLeader { leader: None });
            } else {
                self.appended.push_back((id, ticket));
            }
        }
        self.forwards.end_before(term, &mut self.resolved);
        self.changes.end_before(term, &mut self.resolved);
    }

    /// A snapshot replaced the entries up to `last`, so nobody can tell which commands were among them.
    pub(crate) fn on_snapshot(&mut self, last: EntryId) {
        while let Some((_, ticket)) = self.appended.pop_front_if(|(id, _)| id.index <= last.index) {
            self.resolve(ticket, Outcome::Unknown);
        }
        self.forwards.on_skipped(last);
        self.changes.overtaken(last, &mut self.resolved);
        // Last: what may be in the snapshot has an unknown outcome, and must not be rejected.
        self.reject_before(last.term);
    }

    /// This node leads and has begun a change with the entry `first`.
    pub(crate) fn change_begun(&mut self, ticket: Ticket, first: EntryId, target: Target) {
        self.changes.begun(ticket, first, target, &mut self.resolved);
    }

    /// Keeps a change that is sent to the leader of `term`. Returns the id of the request, or `None` if too
    /// many wait.
    pub(crate) fn forward_change(
        &mut self,
        term: Term,
        ticket: Ticket,
        target: &Target,
    ) -> Option<(Session, u64)> {
        if !self.changes.have_room() {
            return None;
        }
        self.last_seq += 1;
        self.changes
            .forwarded(term, self.last_seq, ticket, target.clone());
        Some((self.session, self.last_seq))
    }

    /// The leader answered a change. Entries up to `handed` can no longer be matched with requests.
    pub(crate) fn on_change_answered(&mut self, msg: ReconfigureResponse, handed: Index) {
        if msg.session == self.session {
            let is_past = |first: EntryId| first.index <= handed;
            self.changes
                .answered(msg.seq, &msg.outcome, is_past, &mut self.resolved);
        }
    }

    /// This node was removed. It may never learn of the entries after `commit`.
    pub(crate) fn on_removed(&mut self, commit: Index) {
        // The highest term, because this node misses the entries of all leaders to come.
        self.forwards.on_skipped(EntryId::new(commit, Term(u64::MAX)));
        while let Some((_, ticket)) = self.appended.pop_back_if(|(id, _)| id.index > commit) {
            self.resolve(ticket, Outcome::Unknown);
        }
        for (_, tickets) in std::mem::take(&mut self.confirmed) {
            self.reject_all(tickets, Rejection::Removed);
        }
    }

    /// Entries up to `commit` are committed here, so the reads confirmed for them can be served.
    pub(crate) fn on_commit(&mut self, commit: Index) {
        while let Some(confirmed) = self.confirmed.first_entry()
            && *confirmed.key() <= commit
        {
            let (index, tickets) = confirmed.remove_entry();
            for ticket in tickets {
                self.read_ready(ticket, index);
            }
        }
    }

    /// This node was removed and hears of no leader. Nobody will tell it what became of a change.
    pub(crate) fn on_removed_without_leader(&mut self) {
        self.changes.left_alone(&mut self.resolved);
    }

    /// The id for a forward without commands, if one should be sent to the leader of `term` to get an answer
    /// about earlier ones. The newest must have had none for `timeout` ticks.
    pub(crate) fn ask_after_forwards(&mut self, term: Term, timeout: u32) -> Option<(Session, u64)> {
        let is_to_ask = self.forwards.is_to_ask(term, timeout);
        is_to_ask.then(|| (self.session, self.forward(term, Vec::new(), &[])))
    }

    /// Keeps commands that are sent to the leader of `term`. Returns the number of the forward.
    pub(crate) fn forward(&mut self, term: Term, tickets: Vec<Ticket>, commands: &[Bytes]) -> u64 {
        self.last_seq += 1;
        self.forwards.insert(self.last_seq, term, tickets, commands);
        self.last_seq
    }

    /// The leader answered the forward `seq`. Entries up to `handed` can no longer be matched with requests.
    pub(crate) fn on_forwarded(&mut self, session: Session, seq: u64, outcome: Forwarded, handed: Index) {
        if session != self.session {
            return;
        }
        let Some(forward) = self.forwards.take(seq) else {
            return;
        };
        match outcome {
            Forwarded::Refused => self.reject_all(forward.tickets(), Rejection::NotLeader { leader: None }),
            Forwarded::Overloaded => self.reject_all(forward.tickets(), Rejection::Overloaded),
            Forwarded::Appended { first } => {
                self.forwards.pass(seq, forward.term, first);
                self.forwards.end_passed(handed, &mut self.resolved);
                for (ticket, id) in forward.entry_ids(first) {
                    if id.index <= handed {
                        // The entry was handed out before this answer came, and was not recognized by its
                        // bytes.
                        self.resolve(ticket, Outcome::Unknown);
                    } else if id.term < self.committed_term {
                        self.reject(ticket, Rejection::NotLeader { leader: None });
                    } else {
                        self.appended(ticket, id);
                    }
                }
            }
        }
    }

    /// Keeps reads that are sent to the leader in one request. Returns its id.
    pub(crate) fn ask_read_index(&mut self, tickets: Vec<Ticket>) -> ReadId {
        self.last_seq += 1;
        let read = ForwardedRead {
            tickets,
            age: 0,
            repeats: 0,
        };
        self.reads.insert(self.last_seq, read);
        ReadId {
            session: self.session,
            seq: self.last_seq,
        }
    }

    /// Returns the read requests to send again, because they have had no answer for `timeout` ticks.
    ///
    /// A request may have been lost, or the leader may be far away. Repeating it under the same id covers both
    /// cases: every copy was sent after its reads began, so the answer to any of them is valid.
    pub(crate) fn reads_to_repeat(&mut self, timeout: u32) -> Vec<ReadId> {
        let session = self.session;
        let mut due = Vec::new();
        for (&seq, read) in &mut self.reads {
            if read.age >= timeout && read.repeats < MAX_READ_REPEATS {
                read.age = 0;
                read.repeats += 1;
                due.push(ReadId { session, seq });
            }
        }
        due
    }

    pub(crate) fn pending_reads(&self) -> usize {
        let asked = self.reads.values().map(|read| read.tickets.len());
        let confirmed = self.confirmed.values().map(Vec::len);
        asked.chain(confirmed).sum()
    }

    /// The leader answered reads. Confirmed ones are ready once this node's commit index reaches the index
    /// that the leader named. A removed node is sent no more entries, so the caller passes a refusal
    /// instead.
    pub(crate) fn on_read_index(&mut self, id: ReadId, outcome: ReadOutcome, commit: Index) {
        if id.session != self.session {
            return;
        }
        let Some(read) = self.reads.remove(&id.seq) else {
            return;
        };
        match outcome {
            ReadOutcome::Ready(index) => {
                self.confirmed.entry(index).or_default().extend(read.tickets);
                self.on_commit(commit);
            }
            ReadOutcome::Refused => self.reject_all(read.tickets, Rejection::NotLeader { leader: None }),
        }
    }

    /// This node hands its leadership to `to`, as `ticket` asked.
    pub(crate) fn transfer(&mut self, ticket: Ticket, to: NodeId) {
        self.transfer = Some(RequestedTransfer { ticket, to, age: 0 });
    }

    pub(crate) fn end_transfer(&mut self, outcome: Outcome) {
        if let Some(transfer) = self.transfer.take() {
            self.resolve(transfer.ticket, outcome);
        }
    }

    /// `leader` leads. That decides a transfer that was under way when this node stopped leading.
    pub(crate) fn on_leader(&mut self, leader: NodeId) {
        let Some(to) = self.transfer.as_ref().map(|transfer| transfer.to) else {
            return;
        };
        self.end_transfer(if to == leader {
            Outcome::Transferred
        } else {
            Outcome::Rejected(Rejection::BadTransferee)
        });
    }

    /// This node is in a newer term, so the leader that was asked for reads leads no more.
    pub(crate) fn on_newer_term(&mut self) {
        for read in std::mem::take(&mut self.reads).into_values() {
            self.reject_all(read.tickets, Rejection::NotLeader { leader: None });
        }
    }

    /// The leader of `term` is alive. Requests that it has had for more than `timeout` ticks will get no
    /// answer.
    pub(crate) fn on_leader_heard(&mut self, term: Term, timeout: u32) {
        self.forwards.on_leader_heard(term, timeout, &mut self.resolved);
        self.changes.on_leader_heard(term, timeout, &mut self.resolved);
    }

    /// Counts a tick. Reads without an answer for `timeout` ticks are rejected. Commands and changes of
    /// members wait longer, because the entries of the next leader can tell their outcome.
    pub(crate) fn on_tick(&mut self, timeout: u32) {
        self.reads.values_mut().for_each(|read| read.age += 1);
        let longest = timeout.saturating_mul(MAX_OUTAGE);
        self.forwards.on_tick(longest, &mut self.resolved);
        self.changes.on_tick(longest, &mut self.resolved);
        if let Some(transfer) = &mut self.transfer {
            transfer.age += 1;
            // A leader gives up a transfer in half this time. If its leadership ended before, it may never
            // hear who leads next.
            if transfer.age > timeout.saturating_mul(2) {
                self.end_transfer(Outcome::Unknown);
            }
        }
        let expired: Vec<_> = self.reads.extract_if(.., |_, read| read.age > timeout).collect();
        for (_, read) in expired {
            self.reject_all(read.tickets, Rejection::NotLeader { leader: None });
        }
    }

    /// True if the caller has yet to be told something.
    pub(crate) fn has_outcomes(&self) -> bool {
        !self.resolved.is_empty() || !self.ready_reads.is_empty()
    }

    /// Checks that the commands in the log wait in its order, since others would never be resolved.
    pub(crate) fn check(&self, handed: Index) {
        let mut before = EntryId::new(handed, Term(u64::MAX));
        for (id, ticket) in &self.appended {
            assert!(
                (id.index, id.term) > (before.index, before.term),
                "request {ticket} for entry {id} is queued out of order after {before} and cannot complete"
            );
            before = *id;
        }
        self.forwards.check();
    }
}

/// Election timeouts for which a node waits for another leader, to learn what became of requests to the last
/// one.
const MAX_OUTAGE: u32 = 8;

/// The number of times that a read request is repeated. A read takes at most two round trips, and each is shorter
/// than an election timeout wherever a leader can be elected.
const MAX_READ_REPEATS: u32 = 2;

/// The outcome of a command that was to be the entry `id`, when `entry` is committed at that index.
fn outcome_of(id: EntryId, entry: &Entry) -> Outcome {
    match &entry.payload {
        Payload::Command(_) | Payload::Stripped if id == entry.id => Outcome::Committed(id),
        // Only a broken leader says that a command is here.
        Payload::Noop | Payload::Configuration(_) if id == entry.id => Outcome::Unknown,
        Payload::Command(_) | Payload::Stripped | Payload::Noop | Payload::Configuration(_) => {
            Outcome::Rejected(Rejection::NotLeader { leader: None })
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn forwarded(tickets: &[u64], first: u64) -> Requests {
        let mut requests = Requests::new(Session(1));
        for ticket in tickets {
            let seq = requests.forward(Term(1), vec![Ticket(*ticket)], &[Bytes::from_static(b"x")]);
            let outcome = Forwarded::Appended { first: Index(first) };
            requests.on_forwarded(Session(1), seq, outcome, Index(4));
        }
        requests
    }

    fn outcomes(mut requests: Requests, payload: Payload) -> Vec<(u64, Outcome)> {
        let id = EntryId::new(Index(5), Term(1));
        requests.on_committed(&[Entry { id, payload }]);
        let outcome = |resolved: Resolved| (resolved.ticket.0, resolved.outcome);
        requests.resolved.into_iter().map(outcome).collect()
    }

    proptest::proptest! {
        #[test]
        fn batches_have_the_outcomes_of_single_commands(
            batches in proptest::collection::vec((1..9_u64, 1..4_u64, 0..5_u64), 0..5),
            committed in 1..12_u64,
            second_term in 1..12_u64,
        ) {
            let (mut batched, mut single) = (Requests::new(Session(1)), Requests::new(Session(1)));
            for ((first, term, count), batch) in batches.into_iter().zip(0..) {
                let ticket = |n| Ticket(10 * batch + n);
                let id = |n| EntryId::new(Index(first + n), Term(term));
                batched.all_appended((0..count).map(ticket), id(0));
                (0..count).for_each(|n| single.appended(ticket(n), id(n)));
            }
            let entries = Vec::from_iter((1..=committed).map(|index| Entry {
                id: EntryId::new(Index(index), Term(1 + u64::from(index >= second_term))),
                payload: if index == second_term { Payload::Noop } else { Payload::Command(Bytes::new()) },
            }));
            batched.resolve_appended(&entries, Index(committed));
            single.resolve_by_entry(&entries);
            proptest::prop_assert_eq!((batched.resolved, batched.appended), (single.resolved, single.appended));
        }
    }

    #[test]
    fn one_index_is_not_given_to_two_commands() {
        let requests = forwarded(&[1, 2], 5);
        requests.check(Index(4));
        let committed = Outcome::Committed(EntryId::new(Index(5), Term(1)));
        let command = Payload::Command(Bytes::new());
        assert_eq!(
            outcomes(requests, command),
            [(2, Outcome::Unknown), (1, committed)]
        );
    }

    #[test]
    fn an_index_without_a_command_answers_no_command() {
        assert_eq!(
            outcomes(forwarded(&[1], 5), Payload::Noop),
            [(1, Outcome::Unknown)]
        );
    }

    /// The client of a session repeats a command that is under way.
    #[test]
    fn an_entry_answers_one_command_though_another_is_equal() {
        let mut requests = forwarded(&[1], 5);
        requests.forwards = requests.forwards.with_unique_commands();
        requests.forward(Term(1), vec![Ticket(2)], &[Bytes::from_static(b"x")]);
        let entry = |index| Entry {
            id: EntryId::new(Index(index), Term(1)),
            payload: Payload::Command(Bytes::from_static(b"x")),
        };
        requests.on_committed(&[entry(5), entry(6)]);
        let committed = |ticket, index| Resolved {
            ticket: Ticket(ticket),
            outcome: Outcome::Committed(entry(index).id),
        };
        assert_eq!(requests.resolved, [committed(1, 5), committed(2, 6)]);
    }

    #[test]
    fn the_largest_index_does_not_overflow() {
        let requests = forwarded(&[1, 2], u64::MAX);
        requests.check(Index(4));
    }
}
