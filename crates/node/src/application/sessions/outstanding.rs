//! Client-side tracking of a session's in-flight requests.
//!
//! - Sequence numbers are assigned in order and are never reused.
//! - [`Outstanding::acknowledged_below`] is the lowest sequence number that the client may retry. An abandoned
//!   request is rejected once a later request that acknowledges it has been applied.

use std::collections::BTreeSet;

use super::command::Seq;

/// Tracks a session's in-flight requests on the client.
#[derive(Clone, Debug)]
pub struct Outstanding {
    next: Seq,
    /// The requests that may be repeated.
    open: BTreeSet<Seq>,
    window: u64,
}

impl Outstanding {
    /// Creates an empty tracker. A new request's sequence number must be less than `window` ahead of the oldest
    /// in-flight request.
    #[must_use]
    pub fn new(window: u64) -> Self {
        Self {
            next: Seq(1),
            open: BTreeSet::new(),
            window,
        }
    }

    /// Starts a request and returns its sequence number, or `None` if the window is full.
    pub fn begin(&mut self) -> Option<Seq> {
        let seq = self.next;
        // The table refuses requests that are too far ahead, so they are not even proposed.
        if seq.0 - self.acknowledged_below().0 >= self.window {
            return None;
        }
        self.next = Seq(seq.0 + 1);
        self.open.insert(seq);
        Some(seq)
    }

    /// Marks a request as completed or abandoned. The client must not retry it afterward.
    pub fn end(&mut self, seq: Seq) {
        self.open.remove(&seq);
    }

    /// Returns the lowest sequence number that the client may still send or retry.
    #[must_use]
    pub fn acknowledged_below(&self) -> Seq {
        self.open.first().copied().unwrap_or(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watermark_is_the_first_request_that_may_be_repeated() {
        let mut outstanding = Outstanding::new(3);
        assert_eq!(outstanding.acknowledged_below(), Seq(1));
        let [first, second, third] = [(); 3].map(|()| outstanding.begin().unwrap());
        assert_eq!((first, third), (Seq(1), Seq(3)));
        assert_eq!(outstanding.begin(), None, "the window is full");
        outstanding.end(second);
        assert_eq!(outstanding.acknowledged_below(), Seq(1));
        assert_eq!(outstanding.begin(), None, "the first still holds the window");
        outstanding.end(first);
        assert_eq!(outstanding.acknowledged_below(), Seq(3));
        assert_eq!(outstanding.begin(), Some(Seq(4)));
        outstanding.end(third);
        outstanding.end(Seq(4));
        assert_eq!(outstanding.acknowledged_below(), Seq(5));
    }
}
