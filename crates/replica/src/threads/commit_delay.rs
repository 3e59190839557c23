//! The delay of `Commit` messages that can leave together with the next entries (ADR 0035).
//!
//! A `Commit` alone wakes three threads of its follower. While a client writes without a pause, the next
//! `AppendEntries` wakes them anyway.
//!
//! - Messages to a peer keep their order. Like all queued messages, a delayed one is lost if the node ends.
//! - A message is due after [`DELAY`].
//! - Nothing is delayed for a follower that passes requests on, because its clients wait for the commit index.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_raft::{Envelope, Message, NodeId};

/// The delayed messages, at most one for each peer.
#[derive(Default)]
pub(super) struct CommitDelay {
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Default)]
struct Peer {
    /// The number of `Commit` messages in a row that entries have followed within [`DELAY`].
    streak: u32,
    /// The time of the last `Commit` plus [`DELAY`]. `None` once entries have followed it.
    due: Option<Instant>,
    delayed: Option<Envelope>,
}

impl CommitDelay {
    /// Sends a message, or keeps it for [`Self::send_due`].
    pub(super) fn send(&mut self, envelope: Envelope, now: Instant, mut send: impl FnMut(Envelope)) {
        let peer = self.peers.entry(envelope.to).or_default();
        let had_delayed = peer.delayed.is_some();
        if let Some(delayed) = peer.delayed.take() {
            send(delayed);
        }
        if peer.due.take_if(|due| *due <= now).is_some() || answers_a_request(&envelope.message) {
            peer.streak = 0;
        }
        if matches!(envelope.message, Message::AppendEntries(_)) && peer.due.take().is_some() {
            peer.streak = peer.streak.saturating_add(1);
        }
        if matches!(envelope.message, Message::Commit(_)) {
            peer.due = Some(now + DELAY);
            // If an earlier message leaves now, this one costs nothing more.
            if peer.streak >= STREAK && !had_delayed {
                peer.delayed = Some(envelope);
                return;
            }
        }
        send(envelope);
    }

    /// Sends the messages that are due. Returns the time at which the next one is.
    pub(super) fn send_due(&mut self, now: Instant, mut send: impl FnMut(Envelope)) -> Option<Instant> {
        for peer in self.peers.values_mut() {
            if let Some(envelope) = peer.delayed.take_if(|_| peer.due <= Some(now)) {
                send(envelope);
            }
        }
        let waiting = self.peers.values().filter(|peer| peer.delayed.is_some());
        waiting.filter_map(|peer| peer.due).min()
    }

    /// Sends all delayed messages, and forgets the peers.
    pub(super) fn reset(&mut self, send: impl FnMut(Envelope)) {
        let peers = std::mem::take(&mut self.peers);
        peers.into_values().filter_map(|peer| peer.delayed).for_each(send);
    }
}

fn answers_a_request(message: &Message) -> bool {
    matches!(
        message,
        Message::ForwardResponse(_) | Message::ReadIndexResponse(_) | Message::ReconfigureResponse(_)
    )
}

const DELAY: Duration = Duration::from_millis(1);
/// The streak from which a peer's `Commit` messages are delayed.
/// A client that waits for a follower's watcher before each write meets a delay only once in so many writes.
const STREAK: u32 = 32;

#[cfg(test)]
mod tests {
    use quorate_raft::message::{AppendEntries, ReadId, ReadIndexResponse, ReadOutcome};
    use quorate_raft::{EntryId, GroupId, Index, LogSlice, Session, Term};

    use super::*;

    const COMMIT: Message = Message::Commit(Index(1));

    fn append() -> Message {
        let slice = LogSlice::new(EntryId::ZERO, Vec::new()).unwrap();
        Message::AppendEntries(AppendEntries {
            slice,
            commit: Index(1),
        })
    }

    /// Gives a message to the delay, and returns those that leave.
    fn send(delay: &mut CommitDelay, message: Message, now: Instant) -> Vec<Message> {
        let envelope = Envelope {
            group: GroupId(0),
            from: NodeId(1),
            to: NodeId(2),
            term: Term(1),
            message,
        };
        let mut sent = Vec::new();
        delay.send(envelope, now, |envelope| sent.push(envelope.message));
        sent
    }

    fn with_delayed_commit(now: Instant) -> CommitDelay {
        let mut delay = CommitDelay::default();
        for _ in 0..STREAK {
            assert_eq!(send(&mut delay, COMMIT, now), [COMMIT]);
            send(&mut delay, append(), now);
        }
        assert_eq!(send(&mut delay, COMMIT, now), []);
        delay
    }

    #[test]
    fn a_delayed_commit_leaves_before_any_other_message() {
        let now = Instant::now();
        for next in [append(), Message::TimeoutNow, Message::Commit(Index(2))] {
            assert_eq!(
                send(&mut with_delayed_commit(now), next.clone(), now),
                [COMMIT, next]
            );
        }
    }

    #[test]
    fn a_pause_releases_the_commit_and_ends_the_delays() {
        let (now, mut sent) = (Instant::now(), 0);
        let (mut delay, due) = (with_delayed_commit(now), now + DELAY);
        assert_eq!((delay.send_due(now, |_| sent += 1), sent), (Some(due), 0));
        assert_eq!((delay.send_due(due, |_| sent += 1), sent), (None, 1));
        assert_eq!(send(&mut delay, append(), due), [append()]);
        assert_eq!(send(&mut delay, COMMIT, due), [COMMIT]);
    }

    #[test]
    fn a_follower_that_passes_requests_on_is_told_at_once() {
        let now = Instant::now();
        let mut delay = with_delayed_commit(now);
        let id = ReadId {
            session: Session(1),
            seq: 1,
        };
        let outcome = ReadOutcome::Ready(Index(1));
        send(
            &mut delay,
            Message::ReadIndexResponse(ReadIndexResponse { id, outcome }),
            now,
        );
        assert_eq!(send(&mut delay, COMMIT, now), [COMMIT]);
    }

    #[test]
    fn a_reset_loses_nothing() {
        let mut sent = Vec::new();
        with_delayed_commit(Instant::now()).reset(|envelope| sent.push(envelope.message));
        assert_eq!(sent, [COMMIT]);
    }
}
