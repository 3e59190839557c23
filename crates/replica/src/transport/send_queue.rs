//! The queue of messages to one peer.
//!
//! - It is bounded in bytes. Further messages are dropped, and the protocol repeats them.
//! - Without a connection it keeps nothing: messages would be outdated when they arrive.
//! - Urgent messages wait apart from the others while those have a backlog, and leave on the stream of signals.

use parking_lot::Mutex;
use quorate_node::link::Backlog;
use quorate_raft::entry::weight_of;
use quorate_raft::message::LogSuffix;
use quorate_raft::{Envelope, Message};
use tokio::sync::Notify;

pub(super) struct SendQueue {
    state: Mutex<State>,
    filled: Notify,
    signalled: Notify,
    max_bytes: u64,
}

#[derive(Default)]
struct State {
    connected: bool,
    envelopes: Vec<Envelope>,
    bytes: u64,
    /// The bytes that were sent and have not arrived. `None` before the first connection.
    backlog: Option<Backlog>,
    /// The messages that overtake the others. `None` without a stream of signals.
    signals: Option<Vec<Envelope>>,
}

impl SendQueue {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self {
            state: Mutex::default(),
            filled: Notify::new(),
            signalled: Notify::new(),
            max_bytes,
        }
    }

    /// Adds a message for the next flush, and returns true. Returns false if the message is dropped.
    pub(super) fn push(&self, envelope: Envelope) -> bool {
        let state = &mut *self.state.lock();
        if let (Some(backlog), Some(signals)) = (&state.backlog, &mut state.signals)
            && backlog.lets_overtake(&envelope.message, state.bytes)
        {
            let fits = signals.len() < MAX_SIGNALS;
            signals.extend(fits.then_some(envelope));
            return fits;
        }
        let bytes = weight(&envelope.message);
        // A message larger than the bound is admitted if it is alone: otherwise it could never be sent.
        let fits = state.envelopes.is_empty() || state.bytes + bytes <= self.max_bytes;
        if !state.connected || !fits {
            return false;
        }
        state.bytes += bytes;
        state.envelopes.push(envelope);
        true
    }

    /// Wakes the takers for which messages wait.
    pub(super) fn flush(&self) {
        let state = self.state.lock();
        if !state.envelopes.is_empty() {
            self.filled.notify_one();
        }
        if state.signals.as_ref().is_some_and(|signals| !signals.is_empty()) {
            self.signalled.notify_one();
        }
    }

    /// Waits for messages and swaps all of them into `batch`, which must be empty. Can be cancelled without losing
    /// any.
    pub(super) async fn take(&self, batch: &mut Vec<Envelope>) {
        loop {
            {
                let mut state = self.state.lock();
                if !state.envelopes.is_empty() {
                    state.bytes = 0;
                    std::mem::swap(&mut state.envelopes, batch);
                    return;
                }
            }
            self.filled.notified().await;
        }
    }

    /// As [`Self::take`], for the messages that overtake the others.
    pub(super) async fn take_signals(&self, batch: &mut Vec<Envelope>) {
        loop {
            if let Some(signals) = &mut self.state.lock().signals
                && !signals.is_empty()
            {
                std::mem::swap(signals, batch);
                return;
            }
            self.signalled.notified().await;
        }
    }

    /// Notes that there is a connection: messages can be added from now on.
    pub(super) fn connect(&self, backlog: Backlog) {
        let mut state = self.state.lock();
        (state.connected, state.backlog) = (true, Some(backlog));
    }

    /// Notes that there is a stream of signals.
    pub(super) fn connect_signals(&self) {
        self.state.lock().signals = Some(Vec::new());
    }

    /// Notes that the stream of signals is gone, and drops its waiting messages.
    pub(super) fn disconnect_signals(&self) {
        self.state.lock().signals = None;
    }

    /// Calls `act` with the backlog of the connection, if there has been one.
    pub(super) fn with_backlog<T>(&self, act: impl FnOnce(&mut Backlog) -> T) -> Option<T> {
        self.state.lock().backlog.as_mut().map(act)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state.lock().connected
    }

    /// Notes that the connection is gone, and drops the waiting messages. Returns their number.
    pub(super) fn disconnect(&self) -> usize {
        // The default state is that without a connection.
        std::mem::take(&mut *self.state.lock()).envelopes.len()
    }
}

/// The size of a message in bytes, as counted against the bounds of queues.
pub(crate) fn weight(message: &Message) -> u64 {
    let payload = match message {
        Message::AppendEntries(append) => weight_of(append.slice.entries()),
        Message::Forward(forward) => forward.commands.iter().map(|command| command.len() as u64).sum(),
        Message::LogSuffix(LogSuffix::Entries(slice)) => weight_of(slice.entries()),
        Message::Reconfigure(ask) => ask.target.weight(),
        Message::RequestPreVote(_)
        | Message::FetchLog(_)
        | Message::LogSuffix(LogSuffix::Unknown { .. })
        | Message::PreVoteResponse(_)
        | Message::RequestVote(_)
        | Message::VoteResponse(_)
        | Message::AppendEntriesResponse(_)
        | Message::Heartbeat(_)
        | Message::HeartbeatResponse(_)
        | Message::Commit(_)
        | Message::InstallSnapshot(_)
        | Message::TimeoutNow
        | Message::StaleTerm
        | Message::ForwardResponse(_)
        | Message::ReadIndex(_)
        | Message::ReadIndexResponse(_)
        | Message::ReconfigureResponse(_) => 0,
    };
    payload + FRAME_BYTES
}

/// The size of a message without its entries or commands.
const FRAME_BYTES: u64 = 64;
/// The number of urgent messages that may wait. Each has about [`FRAME_BYTES`].
const MAX_SIGNALS: usize = 4096;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_raft::message::Forward;
    use quorate_raft::{GroupId, NodeId, Session, Term};

    use super::*;

    fn envelope(bytes: usize) -> Envelope {
        Envelope {
            group: GroupId(1),
            from: NodeId(1),
            to: NodeId(2),
            term: Term(1),
            message: Message::Forward(Forward {
                session: Session(1),
                seq: 1,
                commands: vec![Bytes::from(vec![0; bytes])],
            }),
        }
    }

    fn waiting(lane: &SendQueue) -> usize {
        lane.state.lock().envelopes.len()
    }

    #[test]
    fn without_a_connection_nothing_waits() {
        let lane = SendQueue::new(1000);
        assert!(!lane.push(envelope(1)));
        assert_eq!(waiting(&lane), 0);
        lane.connect(Backlog::new(8));
        assert!(lane.push(envelope(1)));
        assert_eq!(waiting(&lane), 1);
        assert_eq!(lane.disconnect(), 1);
        assert_eq!(waiting(&lane), 0);
    }

    #[test]
    fn what_exceeds_the_bound_is_dropped_but_for_one_alone() {
        let lane = SendQueue::new(300);
        lane.connect(Backlog::new(8));
        assert!(lane.push(envelope(1000)));
        assert_eq!(waiting(&lane), 1);
        assert!(!lane.push(envelope(1)));
        assert_eq!(waiting(&lane), 1);
    }

    #[tokio::test]
    async fn all_that_waits_is_taken_at_once() {
        let lane = SendQueue::new(1000);
        lane.connect(Backlog::new(8));
        lane.push(envelope(1));
        lane.push(envelope(2));
        let mut batch = Vec::new();
        lane.take(&mut batch).await;
        assert_eq!(batch.len(), 2);
    }
}
