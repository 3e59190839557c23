//! Decides which messages to a peer overtake the entries that were sent before them.
//!
//! On a slow link one large entry takes longer than an election timeout, and a heartbeat behind it would come too
//! late. So each peer has two streams: one for messages, and one for signals, which never carries an entry.
//!
//! - The receiver of the stream of messages tells in receipts how many bytes it has read. The rest is the backlog,
//!   wherever it waits: in the sender's socket, in a router or in a proxy.
//! - Without a large backlog all messages take the stream of messages, in their order and in one write.
//! - With a large backlog the urgent ones take the stream of signals, as long as the backlog moves. A leader whose
//!   heartbeats arrive and whose entries do not must not keep its followers from electing another.

use quorate_raft::Message;

/// The bytes that were sent on a stream of messages and have not arrived.
#[derive(Clone, Debug)]
pub struct Backlog {
    sent: u64,
    received: u64,
    /// Ticks since any of these bytes arrived.
    still_ticks: u32,
    timeout: u32,
}

impl Backlog {
    /// The backlog of a new stream. It counts as moving for `timeout` ticks after bytes have arrived.
    #[must_use]
    pub fn new(timeout: u32) -> Self {
        Self {
            sent: 0,
            received: 0,
            still_ticks: 0,
            timeout,
        }
    }

    /// Counts bytes that enter the stream.
    pub fn on_sent(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    /// Takes a receipt: the peer has read `total` bytes of the stream.
    pub fn on_receipt(&mut self, total: u64) {
        let total = total.min(self.sent);
        if total > self.received {
            (self.received, self.still_ticks) = (total, 0);
        }
    }

    /// Counts a tick.
    pub fn on_tick(&mut self) {
        if self.received < self.sent {
            self.still_ticks = self.still_ticks.saturating_add(1);
        }
    }

    /// True if `message` is to take the stream of signals. `queued` bytes wait to enter the stream of messages.
    #[must_use]
    pub fn lets_overtake(&self, message: &Message, queued: u64) -> bool {
        self.sent - self.received + queued > LARGE_BYTES
            && self.still_ticks < self.timeout
            && is_urgent(message)
    }

    /// True if a message that is sent now may take long to arrive. While such a backlog moves, the transport tells the
    /// driver that the peer is busy.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.sent - self.received > LARGE_BYTES
    }

    /// True if bytes are under way and some have arrived lately.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.received < self.sent && self.still_ticks < self.timeout
    }

    /// True if nothing has arrived for so long that the stream is to be replaced. By then no message has overtaken
    /// for `timeout` ticks.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.still_ticks >= self.timeout.saturating_mul(2)
    }
}

/// True if a message is small, must arrive in time, and may pass those that were sent before it.
#[must_use]
pub fn is_urgent(message: &Message) -> bool {
    match message {
        Message::RequestPreVote(_)
        | Message::PreVoteResponse(_)
        | Message::RequestVote(_)
        | Message::VoteResponse(_)
        | Message::Heartbeat(_)
        | Message::HeartbeatResponse(_)
        | Message::AppendEntriesResponse(_)
        | Message::ReadIndex(_)
        | Message::ReadIndexResponse(_)
        | Message::TimeoutNow
        | Message::StaleTerm => true,
        // These stay in order even when empty, because they ask about the outcome of earlier messages.
        Message::AppendEntries(_) | Message::Forward(_) | Message::Reconfigure(_) => false,
        // The answers name entries, and must arrive before those are committed.
        Message::ForwardResponse(_) | Message::ReconfigureResponse(_) => false,
        Message::Commit(_) => true,
        Message::FetchLog(_) | Message::LogSuffix(_) | Message::InstallSnapshot(_) => false,
    }
}

/// The backlog above which urgent messages overtake, in bytes. It takes a quarter of a second at 1 Mbit/s.
const LARGE_BYTES: u64 = 32 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    const URGENT: Message = Message::TimeoutNow;

    #[test]
    fn urgent_messages_overtake_a_large_backlog_only() {
        let mut backlog = Backlog::new(4);
        backlog.on_sent(LARGE_BYTES);
        assert!(!backlog.lets_overtake(&URGENT, 0));
        assert!(backlog.lets_overtake(&URGENT, 1));
        backlog.on_sent(1 << 20);
        assert!(backlog.lets_overtake(&URGENT, 0));
        assert!(!backlog.lets_overtake(&Message::FetchLog(quorate_raft::EntryId::ZERO), 0));
        backlog.on_receipt(u64::MAX);
        assert!(!backlog.lets_overtake(&URGENT, 0));
    }

    #[test]
    fn a_backlog_that_crawls_is_overtaken_and_one_that_stands_still_is_not() {
        let mut backlog = Backlog::new(4);
        (0..100).for_each(|_| backlog.on_tick());
        backlog.on_sent(1 << 20);
        for total in 1..100 {
            (0..3).for_each(|_| backlog.on_tick());
            assert!(backlog.lets_overtake(&URGENT, 0) && backlog.is_moving());
            backlog.on_receipt(total);
        }
        for tick in 1..=8 {
            backlog.on_receipt(99);
            backlog.on_tick();
            assert_eq!(backlog.lets_overtake(&URGENT, 0), tick < 4);
            assert_eq!(backlog.is_stalled(), tick == 8);
        }
    }
}
