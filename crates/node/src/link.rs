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

    /// The total number of bytes that have entered the stream.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent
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

/// Decides when the receiver of a stream of messages sends a receipt.
///
/// A receipt costs about as much traffic as a heartbeat, so a few small messages share one. It is delayed by at most half
/// of the [`Backlog`]'s timeout, so the sender still sees its backlog move.
#[derive(Debug)]
pub struct ReceiptPace {
    acknowledged: u64,
    waited_ticks: u32,
    longest_wait: u32,
}

/// The position up to which a stream of messages has been read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadPosition {
    /// The total number of bytes.
    pub bytes: u64,
    /// True if these bytes end in the middle of a frame.
    pub is_partial: bool,
}

impl ReceiptPace {
    /// The schedule for a new stream. `timeout` is the value that the sender passes to [`Backlog::new`].
    #[must_use]
    pub fn new(timeout: u32) -> Self {
        Self {
            acknowledged: 0,
            waited_ticks: 0,
            longest_wait: timeout / 2,
        }
    }

    /// True if some of the bytes that were read have no receipt yet. Ticks may be omitted otherwise.
    #[must_use]
    pub fn is_pending(&self, read: ReadPosition) -> bool {
        self.acknowledged < read.bytes
    }

    /// Counts a tick, and returns true if a receipt for `read` must be sent now.
    pub fn on_tick(&mut self, read: ReadPosition) -> bool {
        if !self.is_pending(read) {
            return false;
        }
        self.waited_ticks += 1;
        let is_busy = read.is_partial || read.bytes - self.acknowledged >= PROMPT_RECEIPT_BYTES;
        let is_due = is_busy || self.waited_ticks >= self.longest_wait;
        if is_due {
            self.acknowledged = read.bytes;
            self.waited_ticks = 0;
        }
        is_due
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
/// The number of bytes from which a receipt is not delayed. Fewer add little to the backlog that the sender computes.
const PROMPT_RECEIPT_BYTES: u64 = LARGE_BYTES / 32;

#[cfg(test)]
mod tests {
    use super::*;

    const URGENT: Message = Message::TimeoutNow;

    /// The ticks, out of twelve, with a receipt if `bytes` arrive before each tick. The backlog must keep moving.
    fn receipt_ticks(bytes: u64, is_partial: bool) -> Vec<u64> {
        let mut backlog = Backlog::new(8);
        let mut pace = ReceiptPace::new(8);
        let mut ticks = Vec::new();
        for tick in 1..=12 {
            backlog.on_sent(bytes);
            backlog.on_tick();
            assert_eq!(backlog.is_moving(), bytes > 0);
            let read = ReadPosition {
                bytes: backlog.sent(),
                is_partial,
            };
            if pace.on_tick(read) {
                backlog.on_receipt(read.bytes);
                ticks.push(tick);
            }
        }
        ticks
    }

    #[test]
    fn only_receipts_for_a_few_complete_messages_are_delayed() {
        assert!(receipt_ticks(0, false).is_empty());
        assert_eq!(receipt_ticks(120, false), [4, 8, 12]);
        assert_eq!(receipt_ticks(120, true).len(), 12);
        assert_eq!(receipt_ticks(PROMPT_RECEIPT_BYTES, false).len(), 12);
    }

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
