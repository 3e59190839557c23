//! Members that joined after the end of this node's log.
//!
//! A node refuses whoever its configuration lacks. But if such a member leads, it is the only one that can send the
//! entries that name it. So a node that may be behind, and is called by a stranger, asks the addresses that it knows for
//! their members. It lets these in until it has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_raft::{NodeId, Status};
use tokio::sync::{Notify, watch};

use super::roster::{Contact, Roster, contact};
use super::{TransportContext, inquiry};

/// What the loop and the connections tell the task that asks.
#[derive(Default)]
pub(super) struct Signs {
    may_be_behind: AtomicBool,
    stranger: Notify,
}

impl Signs {
    pub(super) fn note_status(&self, status: &Status) {
        let is_member = |node| status.configuration.is_member(node);
        let is_current = is_member(status.id) && status.leader.is_some_and(is_member);
        self.may_be_behind.store(!is_current, Ordering::Relaxed);
    }

    /// Notes a call from a node of this cluster that is not known as a member.
    pub(super) fn note_stranger(&self) {
        self.stranger.notify_one();
    }
}

/// Keeps the later members in the roster, for as long as the node runs.
pub(super) async fn keep(shared: Arc<TransportContext>, roster: watch::Sender<Arc<Roster>>) {
    let (signs, mut has_later) = (&shared.later_members, false);
    loop {
        let is_called = tokio::select! {
            () = signs.stranger.notified() => true,
            () = tokio::time::sleep(PAUSE), if has_later => false,
        };
        let later = match (signs.may_be_behind.load(Ordering::Relaxed), is_called) {
            (true, true) => ask(&shared).await,
            (false, _) if has_later => BTreeMap::new(),
            (true, false) | (false, _) => continue,
        };
        has_later = !later.is_empty();
        roster.send_modify(|roster| *roster = Arc::new(roster.with_later(later)));
        tokio::time::sleep(PAUSE).await;
    }
}

/// The members that this node lacks, according to those that count it as a member.
async fn ask(shared: &TransportContext) -> BTreeMap<NodeId, Contact> {
    let (roster, security, own) = (shared.roster(), shared.security.clone(), shared.identity);
    // A later member is not asked, because one that was removed would vouch for itself.
    let known = roster
        .contacts()
        .iter()
        .filter(|(node, _)| !roster.later().contains_key(node));
    let mut addresses: BTreeSet<String> = known.map(|(_, contact)| contact.address.clone()).collect();
    // All that the log knows may have lost their data since.
    addresses.extend(shared.requests.listed_addresses());
    let addresses = Vec::from_iter(addresses);
    // A thread of its own, because the end of the node would wait for a task of the runtime.
    let (sender, answers) = tokio::sync::oneshot::channel();
    let asking = move || drop(sender.send(inquiry::ask_each(&addresses, "", security.as_deref())));
    let _ = std::thread::Builder::new().spawn(asking);
    let mut later = BTreeMap::new();
    for (_, answer) in answers.await.unwrap_or_default() {
        if answer.cluster == own.cluster && answer.members.is_member(own.node) {
            let unknown = answer
                .members
                .members()
                .into_iter()
                .filter(|node| !roster.configuration().is_member(*node));
            later.extend(unknown.filter_map(|node| Some((node, contact(node, &answer.members, None)?))));
        }
    }
    later
}

/// The least time between two questions, so that strangers cause little work.
const PAUSE: Duration = Duration::from_millis(500);
