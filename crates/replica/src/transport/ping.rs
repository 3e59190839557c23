//! Measures the round trip to a peer by pings on the stream of messages. The result only goes to the observer.
//!
//! - Only one ping at a time is under way: a peer that does not answer gets no more of them.
//! - A ping waits behind the messages that were sent before it, as an entry would.

use std::time::Duration;

use quorate_node::codec::Frame;
use tokio::time::Instant;

use super::connection::ConnectionError;

/// The pings on one stream.
pub(super) struct Pings {
    /// The time of the next ping.
    due: Instant,
    number: u64,
    /// The time at which the last ping was sent. `None` once it is answered.
    sent: Option<Instant>,
}

impl Pings {
    /// The pings on a new connection. The first one is due at once.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            due: now,
            number: 0,
            sent: None,
        }
    }

    /// The ping to be sent now, or `None` if none is due or the last one is unanswered.
    pub(super) fn next(&mut self, now: Instant) -> Option<Frame> {
        if now < self.due {
            return None;
        }
        self.due = now + EVERY;
        if self.sent.is_some() {
            return None;
        }
        self.number += 1;
        self.sent = Some(now);
        let number = self.number;
        Some(Frame::Ping { number })
    }

    /// The duration of the round trip that ends with this frame.
    pub(super) fn answered(&mut self, frame: &Frame, now: Instant) -> Result<Duration, ConnectionError> {
        match (frame, self.sent.take()) {
            (Frame::Pong { number }, Some(sent)) if *number == self.number => Ok(now - sent),
            (other, _) => Err(ConnectionError::Unexpected(other.name())),
        }
    }
}

/// The interval between pings, as in etcd.
const EVERY: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ping_waits_for_the_answer_to_the_one_before() {
        let start = Instant::now();
        let mut pings = Pings::new(start);
        let ping = |number| Some(Frame::Ping { number });
        let pong = |number| Frame::Pong { number };
        assert_eq!(pings.next(start), ping(1));
        assert_eq!(pings.due, start + EVERY);
        assert_eq!(pings.next(start + EVERY), None);
        let answered = pings.answered(&pong(1), start + EVERY * 3 / 2);
        assert_eq!(answered.unwrap(), EVERY * 3 / 2);
        assert_eq!(pings.next(start + EVERY * 2), ping(2));
    }

    #[test]
    fn what_answers_no_ping_is_unexpected() {
        let now = Instant::now();
        for (asked, answer) in [
            (false, Frame::Pong { number: 0 }),
            (true, Frame::Pong { number: 2 }),
            (true, Frame::SnapshotDone),
        ] {
            let mut pings = Pings::new(now);
            if asked {
                pings.next(now);
            }
            let refused = pings.answered(&answer, now);
            assert!(
                matches!(refused, Err(ConnectionError::Unexpected(_))),
                "{refused:?}"
            );
        }
    }
}
