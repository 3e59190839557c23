//! Finds out what became of the changes of members that were asked for at this node.
//!
//! - If the leader did not answer, a change is recognized by its target: once anybody has begun a change to
//!   these members, the request is being carried out. If nobody has when an entry of a later leader is
//!   committed, the change never began.
//! - A change that is asked for during another one may replace it. The leader decides that. So a node keeps
//!   all changes that it was asked for, up to a limit, and learns each outcome from committed entries.

use crate::io::{Outcome, Rejection, Resolved};
use crate::members::configuration::Configuration;
use crate::members::membership::Target;
use crate::types::{EntryId, Term, Ticket};

/// The changes without an outcome, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingChanges {
    waiting: Vec<PendingChange>,
}

#[derive(Clone, Debug)]
struct PendingChange {
    ticket: Ticket,
    target: Target,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    /// The request is on its way to the leader of `term`.
    Forwarded { term: Term, seq: u64, age: u32 },
    /// The change begins with this entry, which is not committed yet.
    Appended(EntryId),
    /// The first entry of the change is committed. Whoever leads completes the change.
    UnderWay,
}

impl PendingChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// True if another change may be asked for.
    pub(crate) fn have_room(&self) -> bool {
        self.waiting.len() < MAX_PENDING_CHANGES
    }

    /// The request was sent to the leader of `term` under the number `seq`.
    pub(crate) fn forwarded(&mut self, term: Term, seq: u64, ticket: Ticket, target: Target) {
        let state = State::Forwarded { term, seq, age: 0 };
        self.waiting.push(PendingChange {
            ticket,
            target,
            state,
        });
    }

    /// This node leads and has begun a change with the entry `first`. Once that entry is committed, the
    /// change replaces any other. Before that the entry may be lost, and an older change completed.
    pub(crate) fn begun(
        &mut self,
        ticket: Ticket,
        first: EntryId,
        target: Target,
        ended: &mut Vec<Resolved>,
    ) {
        if !self.have_room() {
            // If the new change were refused instead, one that never ends could not be replaced.
            let ticket = self.waiting.remove(0).ticket;
            let outcome = Outcome::Unknown;
            ended.push(Resolved { ticket, outcome });
        }
        let state = State::Appended(first);
        self.waiting.push(PendingChange {
            ticket,
            target,
            state,
        });
    }

    /// The leader answered the request `number`. `is_past` is true for an entry that this node has already
    /// seen committed.
    pub(crate) fn answered(
        &mut self,
        number: u64,
        outcome: &Result<EntryId, Rejection>,
        is_past: impl Fn(EntryId) -> bool,
        ended: &mut Vec<Resolved>,
    ) {
        self.end_where(ended, |asked| {
            let State::Forwarded { term, seq, .. } = asked.state else {
                return None;
            };
            if seq != number {
                return None;
            }
            match outcome {
                Err(rejection) => Some(Outcome::Rejected(*rejection)),
                // No correct leader names an entry of another term.
                Ok(first) if is_past(*first) || first.term != term => Some(Outcome::Unknown),
                Ok(first) => {
                    asked.state = State::Appended(*first);
                    None
                }
            }
        });
    }

    /// The entry `id` is committed. `members` is its configuration, if it has one.
    pub(crate) fn committed(
        &mut self,
        id: EntryId,
        members: Option<&Configuration>,
        ended: &mut Vec<Resolved>,
    ) {
        self.end_where(ended, |asked| {
            let is_wanted = |members: &Configuration| {
                members.is_at(&asked.target) || members.pending() == Some(&asked.target)
            };
            match asked.state {
                State::Forwarded { term, .. } if term == id.term && members.is_some_and(is_wanted) => {
                    asked.state = State::UnderWay;
                }
                State::Forwarded { .. } => return None,
                State::Appended(first) if id.index < first.index => return None,
                // Another entry has replaced the one that was to begin the change.
                State::Appended(first) if id != first => return Some(NEVER_BEGUN),
                State::Appended(_) | State::UnderWay => asked.state = State::UnderWay,
            }
            let members = members?;
            if members.is_at(&asked.target) {
                Some(Outcome::Committed(id))
            } else if members.pending() != Some(&asked.target) {
                Some(Outcome::Rejected(Rejection::Superseded))
            } else {
                None
            }
        });
    }

    /// Ends the changes that earlier leaders began without committing them. After a committed entry of `term`
    /// none of an earlier term is committed.
    pub(crate) fn end_before(&mut self, term: Term, ended: &mut Vec<Resolved>) {
        self.end_where(ended, |asked| match asked.state {
            State::Appended(EntryId { term: own, .. }) | State::Forwarded { term: own, .. } if own < term => {
                Some(NEVER_BEGUN)
            }
            State::Forwarded { .. } | State::Appended(_) | State::UnderWay => None,
        });
    }

    /// A snapshot replaced the entries up to `last`. The outcome of changes that may be among them is
    /// unknown.
    pub(crate) fn overtaken(&mut self, last: EntryId, ended: &mut Vec<Resolved>) {
        self.end_where(ended, |asked| match asked.state {
            State::Appended(first) if first.index > last.index => None,
            State::Forwarded { term, .. } if term > last.term => None,
            State::Forwarded { .. } | State::Appended(_) | State::UnderWay => Some(Outcome::Unknown),
        });
    }

    /// Counts a tick, and gives up on requests sent more than `longest` ticks ago.
    pub(crate) fn on_tick(&mut self, longest: u32, ended: &mut Vec<Resolved>) {
        self.end_where(ended, |asked| {
            let State::Forwarded { age, .. } = &mut asked.state else {
                return None;
            };
            *age += 1;
            (*age > longest).then_some(Outcome::Unknown)
        });
    }

    /// The leader of the term `now` is alive. Requests that it has had for more than `timeout` ticks will
    /// get no answer.
    pub(crate) fn on_leader_heard(&mut self, now: Term, timeout: u32, ended: &mut Vec<Resolved>) {
        self.end_where(ended, |asked| match asked.state {
            State::Forwarded { term, age, .. } if term == now && age > timeout => Some(Outcome::Unknown),
            State::Forwarded { .. } | State::Appended(_) | State::UnderWay => None,
        });
    }

    /// This node was removed and hears of no leader, so the outcomes stay unknown.
    pub(crate) fn left_alone(&mut self, ended: &mut Vec<Resolved>) {
        self.end_where(ended, |_| Some(Outcome::Unknown));
    }

    fn end_where(
        &mut self,
        ended: &mut Vec<Resolved>,
        mut outcome_of: impl FnMut(&mut PendingChange) -> Option<Outcome>,
    ) {
        self.waiting.retain_mut(|asked| {
            let Some(outcome) = outcome_of(asked) else {
                return true;
            };
            let ticket = asked.ticket;
            ended.push(Resolved { ticket, outcome });
            false
        });
    }
}

/// The entry that was to begin the change was replaced, or never existed.
const NEVER_BEGUN: Outcome = Outcome::Rejected(Rejection::NotLeader { leader: None });

/// The most changes that may wait at one node. Usually there is one, and a few that an operator gave up on.
const MAX_PENDING_CHANGES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::membership::MemberInfo;
    use crate::types::{Index, NodeId};

    #[test]
    fn changes_that_never_end_are_forgotten_oldest_first() {
        let target = Target::new([(NodeId(1), MemberInfo::default())], []).unwrap();
        let learning = Configuration::new([NodeId(1)], [NodeId(2)])
            .unwrap()
            .with_pending(Some(target.clone()));
        let (mut asked, mut ended) = (PendingChanges::default(), Vec::new());
        let most = MAX_PENDING_CHANGES as u64;
        for number in 1..=most + 2 {
            let first = EntryId::new(Index(number), Term(1));
            asked.begun(Ticket(number), first, target.clone(), &mut ended);
            asked.committed(first, Some(&learning), &mut ended);
        }
        let forgotten = [1, 2].map(|ticket| Resolved {
            ticket: Ticket(ticket),
            outcome: Outcome::Unknown,
        });
        assert_eq!(ended, forgotten);
        assert_eq!(asked.waiting.len(), MAX_PENDING_CHANGES);
    }
}
