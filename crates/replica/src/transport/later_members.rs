//! Members that joined after the end of this node's log.
//!
//! A node that is behind may not know its leader as a member, and would refuse it forever. So when an unknown node
//! connects, it asks the addresses that it knows for their configurations. The [`Roster`] admits the members in the
//! answers until this node's own configuration names both itself and its leader.
//!
//! A joining node without a configuration admits every node of its cluster, but can reply only to those in its
//! settings. It asks in the same way for the addresses of the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_raft::{Configuration, Status};
use tokio::sync::{Notify, watch};

use super::roster::Roster;
use super::{TransportContext, inquiry};

/// What the replica's main loop and the incoming connections tell [`run`].
#[derive(Default)]
pub(super) struct Signs {
    may_be_behind: AtomicBool,
    stranger: Notify,
}

impl Signs {
    pub(super) fn note_status(&self, status: &Status) {
        let may_be_behind = Roster::may_be_behind(&status.configuration, status.id, status.leader);
        self.may_be_behind.store(may_be_behind, Ordering::Relaxed);
    }

    /// Notes a connection from a node of this cluster that is not known as a member.
    pub(super) fn note_stranger(&self) {
        self.stranger.notify_one();
    }
}

/// Adds later members to the roster, and drops them when they are no longer needed. Runs until the node stops.
pub(super) async fn run(shared: Arc<TransportContext>, roster: watch::Sender<Arc<Roster>>) {
    let (signs, mut has_later) = (&shared.later_members, false);
    loop {
        let is_called = tokio::select! {
            () = signs.stranger.notified() => true,
            // An admitted peer stays connected and causes no further notification, so a timer drives the retries.
            () = tokio::time::sleep(PAUSE), if has_later || lacks_reply_address(&shared) => {
                lacks_reply_address(&shared)
            }
        };
        let later = match (signs.may_be_behind.load(Ordering::Relaxed), is_called) {
            (true, true) => ask(&shared).await,
            (false, _) if has_later => Vec::new(),
            (true, false) | (false, _) => continue,
        };
        roster.send_modify(|roster| *roster = Arc::new(roster.with_later(&later)));
        has_later = roster.borrow().has_later();
        tokio::time::sleep(PAUSE).await;
    }
}

/// True if this node has no configuration, and has admitted a peer whose address it does not know. If that peer is the
/// leader, it gets no reply, and so never sends the configuration.
pub(super) fn lacks_reply_address(shared: &TransportContext) -> bool {
    let roster = shared.roster();
    // A managed joiner gets its peers from its assignment, and starts over with a new one after a restart.
    if shared.is_managed || !roster.configuration().is_unknown() {
        return false;
    }
    let admitted = shared.admission().known.nodes();
    admitted.iter().any(|peer| !roster.contacts().contains_key(peer))
}

/// The members according to each peer that answers.
async fn ask(shared: &TransportContext) -> Vec<Configuration> {
    let mut addresses: BTreeSet<String> = shared.roster().known_addresses().cloned().collect();
    // Every member in this node's log may have lost its data since, so the list of wanted members is asked too.
    addresses.extend(shared.requests.listed_addresses());
    let addresses = Vec::from_iter(addresses);
    let answers = inquiry::ask_all(&addresses, "", &shared.requests.dialer)
        .await
        .into_iter();
    let of_peers = answers.filter(|(_, answer)| answer.cluster == shared.identity.cluster);
    of_peers.map(|(_, answer)| answer.members).collect()
}

/// The least time between two questions, so that strangers cause little work.
const PAUSE: Duration = Duration::from_millis(500);
