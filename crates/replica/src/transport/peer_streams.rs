//! The streams of messages: one to each member.
//!
//! - A removed member still gets messages for a while, so that it learns of its removal.
//! - A connection outlasts a change of its member's address until the same process answers at the new one. So a wrong
//!   address can be corrected while there is a leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use quorate_raft::{Envelope, NodeId};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::TransportContext;
use super::dial;
use super::roster::Contact;
use super::send_queue::SendQueue;
use crate::config::Observer;

/// The queues of messages to all peers, shared by the loop and the transport.
pub(super) struct SendQueues {
    lanes: RwLock<BTreeMap<NodeId, Arc<SendQueue>>>,
    max_bytes: u64,
    observer: Option<Arc<dyn Observer>>,
}

impl SendQueues {
    pub(super) fn new(max_bytes: u64, observer: Option<Arc<dyn Observer>>) -> Self {
        Self {
            lanes: RwLock::default(),
            max_bytes,
            observer,
        }
    }

    /// Queues a message. It is dropped if the peer is unknown or not connected, or if its queue is full.
    pub(super) fn send(&self, envelope: Envelope) {
        let to = envelope.to;
        let waits = self.lanes.read().get(&to).map(|lane| lane.push(envelope));
        if let (Some(false), Some(observer)) = (waits, &self.observer) {
            observer.not_sent(to, 1);
        }
    }

    /// Wakes the streams that have messages to send.
    pub(super) fn flush(&self) {
        self.lanes.read().values().for_each(|lane| lane.flush());
    }

    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.lanes
            .read()
            .get(&node)
            .is_some_and(|lane| lane.is_connected())
    }

    fn open(&self, node: NodeId) -> Arc<SendQueue> {
        let lane = Arc::new(SendQueue::new(self.max_bytes));
        self.lanes.write().insert(node, Arc::clone(&lane));
        lane
    }

    fn close(&self, node: NodeId) {
        self.lanes.write().remove(&node);
    }
}

/// A stream that is maintained.
struct PeerStream {
    task: AbortHandle,
    /// The time at which it ends, because its peer was removed.
    ends: Option<Instant>,
}

/// Maintains a stream to each member for as long as the node runs.
pub(super) async fn run(shared: Arc<TransportContext>, lanes: Arc<SendQueues>) {
    let mut rosters = shared.rosters();
    let mut lines: BTreeMap<NodeId, PeerStream> = BTreeMap::new();
    loop {
        let roster = Arc::clone(&rosters.borrow_and_update());
        let now = Instant::now();
        lines.retain(|node, line| {
            let stays = goes_on(line, roster.contacts().get(node), now + shared.timeout, now);
            if !stays {
                line.task.abort();
                lanes.close(*node);
            }
            stays
        });
        for (node, contact) in roster.contacts() {
            lines.entry(*node).or_insert_with(|| {
                let sending =
                    dial::keep_sending(Arc::clone(&shared), *node, contact.clone(), lanes.open(*node));
                PeerStream {
                    task: tokio::spawn(sending).abort_handle(),
                    ends: None,
                }
            });
        }
        let next = lines.values().filter_map(|line| line.ends).min();
        tokio::select! {
            changed = rosters.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(next.unwrap_or(now + LONG)) => {}
        }
    }
}

/// True if a stream is to be kept. `contact` is `None` if its peer was removed.
fn goes_on(line: &mut PeerStream, contact: Option<&Contact>, end: Instant, now: Instant) -> bool {
    // The member may have been removed and added again.
    line.ends = match contact {
        Some(_) => None,
        None => Some(line.ends.unwrap_or(end)),
    };
    line.ends.is_none_or(|ends| ends > now)
}

const LONG: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    fn contact(address: &str) -> Contact {
        Contact {
            name: String::new(),
            address: address.to_owned(),
        }
    }

    #[tokio::test]
    async fn a_line_outlasts_its_member_a_little_and_any_change_of_its_address() {
        let mut line = PeerStream {
            task: tokio::spawn(std::future::pending::<()>()).abort_handle(),
            ends: None,
        };
        let (start, grace) = (Instant::now(), Duration::from_secs(2));
        let mut goes_on = |contact: Option<&Contact>, after| {
            let now = start + Duration::from_secs(after);
            super::goes_on(&mut line, contact, now + grace, now)
        };
        let (here, there) = (contact("a:1"), contact("a:2"));
        assert!(goes_on(Some(&here), 0));
        assert!(goes_on(None, 1) && goes_on(None, 2));
        assert!(
            goes_on(Some(&here), 3),
            "the entry that left it out was truncated"
        );
        assert!(goes_on(None, 4) && goes_on(None, 5));
        assert!(!goes_on(None, 6));
        assert!(goes_on(Some(&there), 7));
    }
}
