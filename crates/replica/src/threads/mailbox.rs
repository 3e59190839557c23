//! The waiting inputs of the loop: their bounds, and the rule that gathers requests into batches.
//!
//! - Requests and messages are bounded separately, in number and in bytes: a flood of one kind leaves room for the
//!   other.
//! - Only requests wait for a batch. Messages and completions never do.

use std::task::Waker;

/// The waiting inputs, and the means to wake their taker. Its owner keeps it behind a lock.
pub(super) struct Mailbox<T> {
    requests: Vec<T>,
    /// Messages and completions, in the order in which they came.
    others: Vec<T>,
    bound: Amount,
    held_requests: Amount,
    held_messages: Amount,
    /// True if one of `others` should be handled at once.
    is_urgent: bool,
    /// The number of requests that make a batch.
    batch: usize,
    taker: Option<Waker>,
}

/// A number of items and their size.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    pub(crate) items: usize,
    pub(crate) bytes: u64,
}

impl<T> Mailbox<T> {
    /// A mailbox for `bound` of requests and as much of messages. The first of each is admitted at any size.
    pub(super) fn new(bound: Amount) -> Self {
        Self {
            requests: Vec::new(),
            others: Vec::new(),
            bound,
            held_requests: Amount::default(),
            held_messages: Amount::default(),
            is_urgent: false,
            batch: 1,
            taker: None,
        }
    }

    /// Adds a client's request, or returns it if too many wait.
    pub(super) fn push_request(&mut self, request: T, bytes: u64) -> Result<(), T> {
        if !self.held_requests.admit(bytes, self.bound) {
            return Err(request);
        }
        self.requests.push(request);
        Ok(())
    }

    /// Adds a peer's message, or returns it if too many wait.
    pub(super) fn push_message(&mut self, message: T, bytes: u64) -> Result<(), T> {
        if !self.held_messages.admit(bytes, self.bound) {
            return Err(message);
        }
        self.push(message);
        Ok(())
    }

    /// Adds an input that needs no bound.
    pub(super) fn push(&mut self, input: T) {
        self.push_quietly(input);
        self.is_urgent = true;
    }

    /// Adds an input that is taken with the next one.
    pub(super) fn push_quietly(&mut self, input: T) {
        self.others.push(input);
    }

    /// True if there is an urgent input, or a batch of this many requests. If not, [`Self::due_taker`] returns
    /// `taker` once there is.
    pub(super) fn poll(&mut self, batch: usize, taker: &Waker) -> bool {
        // Waiting for a batch must not be the reason why requests are refused.
        self.batch = batch.min(self.bound.items / 4).max(1);
        self.taker = (!self.is_due()).then(|| taker.clone());
        self.taker.is_none()
    }

    /// The loop's waker, if the loop sleeps and has work.
    pub(super) fn due_taker(&mut self) -> Option<Waker> {
        let is_due = self.is_due();
        self.taker.take_if(|_| is_due)
    }

    /// Swaps the inputs into the two empty vectors. Requests stay unless they make a batch. Returns the number that stay.
    pub(super) fn take(&mut self, others: &mut Vec<T>, requests: &mut Vec<T>) -> usize {
        std::mem::swap(&mut self.others, others);
        self.held_messages = Amount::default();
        self.is_urgent = false;
        if self.has_batch() {
            std::mem::swap(&mut self.requests, requests);
            self.held_requests = Amount::default();
        }
        self.requests.len()
    }

    fn is_due(&self) -> bool {
        self.is_urgent || self.has_batch()
    }

    fn has_batch(&self) -> bool {
        let Amount { items, bytes } = self.held_requests;
        items >= self.batch || bytes > BATCH_BYTES.min(self.bound.bytes / 4)
    }
}

impl Amount {
    /// Counts one more item if it is within the bound. True if it is.
    fn admit(&mut self, bytes: u64, bound: Amount) -> bool {
        let fits = self.items < bound.items && self.bytes.saturating_add(bytes) <= bound.bytes;
        let admitted = fits || self.items == 0;
        if admitted {
            self.items += 1;
            self.bytes = self.bytes.saturating_add(bytes);
        }
        admitted
    }
}

/// Requests of this size make a batch, however few they are: their bytes cost more than their hand-offs.
const BATCH_BYTES: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Amount = Amount { items: 3, bytes: 10 };
    const LARGE: Amount = Amount {
        items: 1000,
        bytes: 1 << 30,
    };

    /// Adds requests that weigh their value, and returns those that are refused.
    fn refused(mailbox: &mut Mailbox<u64>, requests: &[u64]) -> Vec<u64> {
        let pushed = requests
            .iter()
            .map(|request| mailbox.push_request(*request, *request));
        pushed.filter_map(Result::err).collect()
    }

    fn take(mailbox: &mut Mailbox<u64>) -> Vec<u64> {
        let (mut others, mut requests) = (Vec::new(), Vec::new());
        mailbox.take(&mut others, &mut requests);
        [others, requests].concat()
    }

    fn waiting_for(batch: usize, bound: Amount) -> Mailbox<u64> {
        let mut mailbox = Mailbox::new(bound);
        assert!(!mailbox.poll(batch, Waker::noop()));
        mailbox
    }

    #[test]
    fn a_bound_leaves_out_what_is_too_much() {
        let mut mailbox = Mailbox::new(SMALL);
        assert_eq!(refused(&mut mailbox, &[1, 2, 8, 3, 4, 0]), [8, 4, 0]);
        assert_eq!(take(&mut mailbox), [1, 2, 3]);
        assert!(
            refused(&mut mailbox, &[4, 6]).is_empty(),
            "what was taken waits no more"
        );
    }

    #[test]
    fn a_flood_of_one_kind_leaves_room_for_the_other() {
        let mut mailbox = Mailbox::new(SMALL);
        assert_eq!(refused(&mut mailbox, &[5; 9]), [5; 7]);
        assert_eq!(
            mailbox.push_message(99, 99),
            Ok(()),
            "the first is let in, however large"
        );
        assert_eq!(mailbox.push_message(1, 1), Err(1));
    }

    #[test]
    fn the_request_that_completes_a_batch_wakes_the_taker_once() {
        let mut mailbox = waiting_for(3, LARGE);
        refused(&mut mailbox, &[1, 2]);
        mailbox.push_quietly(9);
        assert!(mailbox.due_taker().is_none());
        refused(&mut mailbox, &[3]);
        assert!(mailbox.due_taker().is_some());
        assert!(mailbox.due_taker().is_none());
        assert_eq!(take(&mut mailbox), [9, 1, 2, 3]);
    }

    #[test]
    fn a_message_passes_requests_that_wait_for_a_batch() {
        let mut mailbox = waiting_for(3, LARGE);
        refused(&mut mailbox, &[1]);
        mailbox.push_message(7, 7).unwrap();
        assert!(mailbox.due_taker().is_some());
        assert_eq!(take(&mut mailbox), [7]);
        assert!(mailbox.poll(0, Waker::noop()));
        assert_eq!(take(&mut mailbox), [1]);
    }

    #[test]
    fn large_requests_and_those_near_the_bound_do_not_wait() {
        let (few_items, few_bytes) = (Amount { items: 3, ..LARGE }, Amount { bytes: 10, ..LARGE });
        for (bound, bytes) in [(LARGE, BATCH_BYTES + 1), (few_items, 0), (few_bytes, 3)] {
            let mut mailbox = waiting_for(100, bound);
            refused(&mut mailbox, &[bytes]);
            assert!(mailbox.due_taker().is_some(), "{bound:?}");
        }
    }
}
