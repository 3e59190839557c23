//! Keeps a stream of messages to a peer: it reconnects whenever the connection ends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_node::codec::StreamKind;
use quorate_node::roster::shares_address;
use quorate_node::storage::AtAddress;
use quorate_raft::NodeId;
use tokio::sync::Notify;

use super::connection::{Connection, ConnectionError};
use super::inquiry::find_start;
use super::links::LinkStep;
use super::roster::Contact;
use super::send_queue::SendQueue;
use super::{TransportContext, relatives, sending};
use crate::startup::Severity;

/// Sends the messages in `lane` to the peer `to`, and reconnects as needed, until the task is aborted.
///
/// `contact` is kept here because the roster may no longer have it: a removed member still gets messages for a
/// while.
pub(super) async fn keep_sending(
    shared: Arc<TransportContext>,
    to: NodeId,
    mut contact: Contact,
    lane: Arc<SendQueue>,
) {
    // `timeout` is two election timeouts, so the pauses grow to one.
    let mut backoff = Backoff::new(shared.timeout / 2);
    let arrival = shared.arrival_of(to);
    let mut down_since = Instant::now();
    let mut has_connected = false;
    // A managed member's reconciler looks at the listed addresses itself.
    for may_fall_back in [false, !shared.is_managed].into_iter().cycle() {
        let roster = shared.roster();
        let has_leader = shared.admission().has_leader();
        let fallback = if may_fall_back && !has_leader {
            roster.fallback(to)
        } else {
            None
        };
        contact = fallback
            .or(roster.contacts().get(&to))
            .cloned()
            .unwrap_or(contact);
        let peer = shared.describe_at(to, Some(&contact));
        let (step, error) = match Connection::dial(&shared, to, &contact.address, StreamKind::Messages).await
        {
            Ok(connection) => {
                tracing::info!(%peer, "connected to peer");
                has_connected = true;
                shared.start_checks.tried(to);
                backoff.reset();
                shared.links.note_connected(to, &contact.address, &connection);
                let error = tokio::select! {
                    error = sending::run(&shared, to, &contact.address, &lane, connection) => error,
                    () = has_moved(&shared, to, &contact.address) => ConnectionError::Moved,
                };
                down_since = Instant::now();
                (LinkStep::Stream, error)
            }
            Err(error) => (error.step(), error),
        };
        shared.links.note_down(to, step, &error);
        handle_failure(&shared, to, &contact, &error);
        // The attempt is over. If the peer knows a reason why this node must not vote, it has said so by now.
        shared.start_checks.tried(to);
        // New members reject handshakes until they have agreed on the initial membership or data.
        let expects_rejection = shared.is_managed || shared.is_origin_undecided();
        let may_be_starting = error.is_peer_absent() || (expects_rejection && step == LinkStep::Rejected);
        let severity = if may_be_starting && !has_connected {
            Severity::after(down_since.elapsed())
        } else {
            Severity::Warning
        };
        // A peer that is down would otherwise be logged at each attempt.
        let reason = (Some(to), format!("{severity:?}: {error}"));
        if shared.is_managed && is_part_of_healing(&shared, to, step, down_since) {
            tracing::debug!(%peer, %error, "failed to connect to peer");
        } else if shared.complaints.is_due(reason, Instant::now()) {
            log_failure(severity, step, &peer, &error);
        }
        backoff.wait(&arrival).await;
    }
}

/// Acts on what a failed connection reveals about the peer, or about this node.
fn handle_failure(shared: &TransportContext, to: NodeId, contact: &Contact, error: &ConnectionError) {
    shared.admission().first_election.forget(to);
    if error.step() != LinkStep::Rejected {
        shared.admission().founding.forget(to);
    }
    // A closed connection is no sign of a dead leader: retiring a cluster secret closes connections between healthy
    // members, which reconnect after `FIRST_PAUSE`.
    if error.is_refused() {
        shared.deliver.peer_gone(to);
    }
    if let Some(reason) = error.says_outdated() {
        shared.retire(&shared.describe_at(to, Some(contact)), reason);
    }
    if error.says_removed() {
        shared.note_removal(to);
    }
    if error.says_replaced() {
        relatives::on_replaced(shared, format!("the member at {}", contact.address));
    } else if error.step() == LinkStep::Rejected {
        // The peer may run a successor, which this node should know before it helps to elect a leader.
        shared.rejected.notify_one();
    }
}

fn log_failure(severity: Severity, step: LinkStep, peer: &str, error: &ConnectionError) {
    if severity == Severity::Info {
        tracing::info!(%peer, %error, "waiting for peer to become reachable");
    } else if step == LinkStep::Stream {
        tracing::warn!(%peer, %error, "lost connection to peer");
    } else {
        tracing::warn!(%peer, %error, "failed to connect to peer");
    }
}

/// Waits until the peer has another address than `connected`, and the same process answers there.
async fn has_moved(shared: &TransportContext, to: NodeId, connected: &str) {
    let mut rosters = shared.rosters();
    let same = shared.links.start_of(to).map(AtAddress::Start);
    loop {
        let contact = rosters.borrow_and_update().contacts().get(&to).cloned();
        match contact.filter(|it| it.address != connected) {
            Some(new) if Some(find_start(shared, to, &new.address).await) == same => {
                return;
            }
            None if rosters.changed().await.is_ok() => {}
            Some(_) | None => tokio::time::sleep(shared.timeout).await,
        }
    }
}

/// True for the failures that follow the first one while a process restarts, or has its old and its new id at one
/// address. Health reports those that last.
fn is_part_of_healing(shared: &TransportContext, to: NodeId, step: LinkStep, down_since: Instant) -> bool {
    let roster = shared.roster();
    let members = roster.configuration();
    let changes_id = !members.is_member(to) || shares_address(members, to);
    step != LinkStep::Stream && down_since.elapsed() < shared.timeout
        || step == LinkStep::Rejected && changes_id
}

/// Pauses between attempts. Each is about twice as long as the last, with a random part, so that nodes do not
/// retry in step.
pub(super) struct Backoff {
    pause: Duration,
    longest: Duration,
}

impl Backoff {
    pub(super) fn new(longest: Duration) -> Self {
        Self {
            pause: FIRST_PAUSE,
            longest,
        }
    }

    pub(super) fn reset(&mut self) {
        self.pause = FIRST_PAUSE;
    }

    /// Waits for the next attempt, but no longer than until the peer has connected to this node: it is up again then,
    /// and can give no vote before it can be asked.
    async fn wait(&mut self, arrival: &Notify) {
        tokio::select! {
            () = tokio::time::sleep(self.next()) => {}
            () = arrival.notified() => self.reset(),
        }
    }

    pub(super) fn next(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = (pause * 2).min(self.longest);
        // Without random bytes there is no jitter, which does no harm.
        let permille = getrandom::u32().unwrap_or(0) % 1000;
        pause / 2 + pause * permille / 2000
    }
}

const FIRST_PAUSE: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_peer_that_is_up_again_is_not_kept_waiting() {
        let (hour, arrival) = (Duration::from_secs(3600), Notify::new());
        let mut backoff = Backoff::new(hour);
        backoff.pause = hour;
        let waiting = tokio::time::timeout(Duration::from_secs(20), async {
            tokio::join!(backoff.wait(&arrival), async { arrival.notify_one() });
        });
        assert!(waiting.await.is_ok(), "it waits out its pause");
        assert_eq!(backoff.pause, FIRST_PAUSE);
    }
}
