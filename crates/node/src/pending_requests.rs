//! The callers that wait for answers, by ticket.
//!
//! - Tickets are numbered in the order of the requests and never used again.
//! - Each caller is taken out once, in any order.
//! - Most requests end in about the order in which they came: their callers wait in a queue, and finding them
//!   costs no search. The few that wait longer are moved to a map, so that they do not keep the queue long.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::Ticket;

/// The waiting callers by ticket. The memory it takes depends on their number, not on the age of the oldest.
#[derive(Debug)]
pub(crate) struct PendingRequests<W> {
    /// The number of the ticket of the first caller in `recent`.
    first: u64,
    /// The latest callers; `None` in the slots of those that were taken out.
    recent: VecDeque<Option<W>>,
    /// The number of callers in `recent`.
    waiting: usize,
    old: BTreeMap<Ticket, W>,
}

impl<W> PendingRequests<W> {
    pub(crate) fn new() -> Self {
        Self {
            first: 1,
            recent: VecDeque::new(),
            waiting: 0,
            old: BTreeMap::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting + self.old.len()
    }

    /// Adds a caller and returns its ticket.
    pub(crate) fn insert(&mut self, waiting: W) -> Ticket {
        let ticket = Ticket(self.first + self.recent.len() as u64);
        self.recent.push_back(Some(waiting));
        self.waiting += 1;
        self.retire();
        ticket
    }

    /// Takes out the caller with this ticket. `None` if it was taken before, or the ticket was never given.
    pub(crate) fn take(&mut self, ticket: Ticket) -> Option<W> {
        // Callers with lower tickets were moved to the map, or taken out.
        let Some(slot) = ticket.0.checked_sub(self.first) else {
            return self.old.remove(&ticket);
        };
        let waiting = self.recent.get_mut(usize::try_from(slot).ok()?)?.take()?;
        self.waiting -= 1;
        while let Some(None) = self.recent.front() {
            self.recent.pop_front();
            self.first += 1;
        }
        Some(waiting)
    }

    /// Takes out all callers, in the order of their tickets.
    pub(crate) fn drain(&mut self) -> Vec<W> {
        self.first += self.recent.len() as u64;
        self.waiting = 0;
        let old = std::mem::take(&mut self.old).into_values();
        // The map has the lower tickets.
        old.chain(std::mem::take(&mut self.recent).into_iter().flatten())
            .collect()
    }

    /// Moves old callers to the map, so that the queue is not mostly empty slots.
    fn retire(&mut self) {
        // Then more than half of the slots are empty.
        while self.recent.len() > FEW + 2 * self.waiting {
            if let Some(Some(waiting)) = self.recent.pop_front() {
                self.old.insert(Ticket(self.first), waiting);
                self.waiting -= 1;
            }
            self.first += 1;
        }
    }
}

/// The number of empty slots that are not worth removing.
const FEW: usize = 64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_ticket_is_taken_once_in_any_order() {
        let mut ledger = PendingRequests::new();
        let tickets: Vec<Ticket> = (0..4).map(|n| ledger.insert(n)).collect();
        assert_eq!(ledger.take(tickets[2]), Some(2));
        assert_eq!(ledger.take(tickets[0]), Some(0));
        assert_eq!(ledger.take(tickets[0]), None);
        assert_eq!(ledger.take(tickets[2]), None);
        assert_eq!(ledger.take(Ticket(99)), None);
        assert_eq!(ledger.drain(), [1, 3]);
        assert_eq!(ledger.take(tickets[3]), None);
    }

    #[test]
    fn a_ticket_is_never_used_again() {
        let mut ledger = PendingRequests::new();
        let first = ledger.insert('a');
        ledger.take(first);
        let second = ledger.insert('b');
        ledger.drain();
        let third = ledger.insert('c');
        assert!(first < second && second < third);
    }

    #[test]
    fn one_who_waits_for_long_keeps_nothing_of_the_others() {
        let mut ledger = PendingRequests::new();
        let oldest = ledger.insert(0);
        for n in 1..1000 {
            let ticket = ledger.insert(n);
            assert_eq!(ledger.take(ticket), Some(n));
        }
        assert!(ledger.recent.len() <= FEW + 2 && ledger.old.len() <= 1);
        assert_eq!(ledger.take(oldest), Some(0));
    }

    proptest! {
        #[test]
        fn it_is_a_map_from_numbers_given_in_order(steps in prop::collection::vec((0..3_u8, 0..400_u64), 1..600)) {
            let (mut ledger, mut plain) = (PendingRequests::new(), BTreeMap::new());
            for (n, (step, at)) in steps.into_iter().enumerate() {
                if step == 0 {
                    prop_assert_eq!(ledger.take(Ticket(at)), plain.remove(&Ticket(at)));
                } else {
                    let ticket = ledger.insert(n);
                    prop_assert_eq!(plain.insert(ticket, n), None);
                }
                prop_assert!(ledger.recent.len() <= FEW + 2 * ledger.waiting);
            }
            prop_assert_eq!(ledger.drain(), plain.into_values().collect::<Vec<_>>());
        }
    }
}
