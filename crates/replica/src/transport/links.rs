//! What this node knows of its connections to each peer, and the reports that members send each other.
//!
//! - A health report is opaque here. The latest one goes to every peer on the stream of signals.
//! - Any thread may ask. No lock is held during I/O.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::codec::StartRecord;
use quorate_node::codec::frame::MAX_REPORT_BYTES;
use quorate_node::health::ReportGeneration;
use quorate_raft::NodeId;
use tokio::sync::watch;

use super::connection::Connection;
use super::roster::Roster;

/// The links to all peers.
pub(crate) struct Links {
    roster: watch::Receiver<Arc<Roster>>,
    own_report: Mutex<(Bytes, ReportGeneration)>,
    links: Mutex<BTreeMap<NodeId, Link>>,
    /// The run that each peer has reported last. `memory` explains these records.
    starts: watch::Sender<BTreeMap<NodeId, StartRecord>>,
}

/// The link to one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    /// The peer's latest report, with the time of its arrival.
    pub(crate) report: Option<(Bytes, Instant)>,
    /// The latest time at which bytes of the peer's messages were known to arrive. Health takes it as a sign of life.
    pub(crate) heard: Option<Instant>,
    /// The state of this node's stream of messages to the peer.
    pub(crate) state: LinkState,
    /// True if that stream was unencrypted when it was last connected.
    pub(crate) is_plaintext: bool,
    /// The address to which that stream is connected.
    address: Option<String>,
}

/// The state of a stream of messages.
#[derive(Clone, Debug, Default)]
pub(crate) enum LinkState {
    /// The first attempt is under way.
    #[default]
    Connecting,
    Connected,
    Down {
        /// The step at which the last attempt failed.
        step: LinkStep,
        /// The reason, as a phrase that names the step.
        error: String,
    },
}

/// The step at which a connection fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkStep {
    /// The name of the host is not resolved.
    Lookup,
    /// The host does not answer.
    Connect,
    /// The host answers, and nothing listens on the port: the peer's process is gone.
    Refused,
    /// The handshake of TLS or of the protocol fails.
    Handshake,
    /// A process answers the handshake with a reason why it is not this peer, or does not take this node.
    Rejected,
    /// The connection was established, and broke or stalled.
    Stream,
}

/// A peer that is connected at an address other than its registered one.
pub(crate) struct AddressMismatch {
    pub(crate) connected: String,
    pub(crate) registered: String,
}

impl Links {
    pub(super) fn new(roster: watch::Receiver<Arc<Roster>>) -> Self {
        Self {
            roster,
            own_report: Mutex::default(),
            links: Mutex::default(),
            starts: watch::Sender::default(),
        }
    }

    /// Sets the report that the peers get from now on.
    ///
    /// # Panics
    /// If it has more than [`MAX_REPORT_BYTES`].
    pub(crate) fn publish(&self, report: Bytes, generation: ReportGeneration) {
        assert!(
            report.len() <= MAX_REPORT_BYTES,
            "a report of {} bytes",
            report.len()
        );
        *self.own_report.lock() = (report, generation);
    }

    /// The links to the other members.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Link> {
        let roster = Arc::clone(&self.roster.borrow());
        let links = self.links.lock();
        let link = |peer: &NodeId| (*peer, links.get(peer).cloned().unwrap_or_default());
        roster.contacts().keys().map(link).collect()
    }

    /// The random id of the run that a peer has reported last.
    pub(super) fn start_of(&self, peer: NodeId) -> Option<u64> {
        self.starts.borrow().get(&peer).map(StartRecord::name)
    }

    /// The connections whose address differs from the one in the roster. Health checks warn about them.
    pub(crate) fn outdated(&self) -> Vec<AddressMismatch> {
        let roster = Arc::clone(&self.roster.borrow());
        let links = self.links.lock();
        let mut mismatches = Vec::new();
        for (peer, contact) in roster.contacts() {
            if let Some(link) = links.get(peer)
                && let Some(connected) = &link.address
                && *connected != contact.address
            {
                mismatches.push(AddressMismatch {
                    connected: connected.clone(),
                    registered: contact.address.clone(),
                });
            }
        }
        mismatches
    }

    pub(super) fn own_report(&self) -> (Bytes, ReportGeneration) {
        self.own_report.lock().clone()
    }

    pub(super) fn note_report(&self, peer: NodeId, report: Bytes) {
        if !report.is_empty() {
            self.change(peer, |link| link.report = Some((report, Instant::now())));
        }
    }

    pub(super) fn note_heard(&self, peer: NodeId) {
        self.change(peer, |link| link.heard = Some(Instant::now()));
    }

    /// Notes the start that a peer has reported in a handshake.
    pub(super) fn note_start(&self, peer: NodeId, start: StartRecord) {
        self.starts
            .send_if_modified(|starts| starts.insert(peer, start) != Some(start));
    }

    /// Waits until a handshake shows that `peer` has restarted.
    pub(super) async fn restarted(&self, peer: NodeId) {
        let mut starts = self.starts.subscribe();
        let present = starts.borrow().get(&peer).copied();
        // The sender is `self`, so it outlives this wait.
        drop(
            starts
                .wait_for(|starts| starts.get(&peer) != present.as_ref())
                .await,
        );
    }

    pub(super) fn note_connected(&self, peer: NodeId, address: &str, connection: &Connection) {
        let address = Some(address.to_owned());
        self.change(peer, |it| {
            it.state = LinkState::Connected;
            it.is_plaintext = connection.is_plaintext();
            it.address = address;
        });
    }

    pub(super) fn note_down(&self, peer: NodeId, step: LinkStep, error: &dyn Display) {
        let error = error.to_string();
        self.change(peer, |it| {
            it.state = LinkState::Down { step, error };
            it.address = None;
        });
    }

    /// Only nodes that were dialed or have passed a handshake come here, and their number is bounded.
    fn change(&self, peer: NodeId, change: impl FnOnce(&mut Link)) {
        change(self.links.lock().entry(peer).or_default());
    }
}
