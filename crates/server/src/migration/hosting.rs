//! Decides whether this member runs the replicator, and gives the replicator its connections to the member.
//!
//! The choice only has to be unique most of the time. Each replicator raises the pairing's epoch when it starts, after
//! which no other one can commit anything.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::Request;
use hyper::body::Incoming;
use quorate::NodeId;
use quorate::health::Cause;
use tokio::sync::{Mutex, mpsc, watch};

use super::state::State;
use crate::background::announcement::appliers;
use crate::background::beat::next_beat;
use crate::connection::binding::Listener;
use crate::connection::calls::RequestHandler;
use crate::node::Node;
use crate::routing::request_router::CountedResponse;

/// The member's interface to a replicator in the same process. It may change in any release.
#[derive(Clone)]
pub struct ReplicatorHost {
    is_chosen: watch::Receiver<bool>,
    connections: mpsc::Sender<UnixStream>,
    has_unusable_files: Arc<AtomicBool>,
}

impl ReplicatorHost {
    /// Returns the interface, and the listener at which its connections arrive.
    pub(crate) fn new(node: &Node, is_chosen: watch::Receiver<bool>) -> (ReplicatorHost, Listener) {
        let (connections, accepted) = mpsc::channel(BACKLOG);
        let listener = Listener::InProcess(Mutex::new(accepted));
        (
            ReplicatorHost {
                is_chosen,
                connections,
                has_unusable_files: Arc::clone(&node.shared().migration.has_unusable_files),
            },
            listener,
        )
    }

    /// Waits until this member should run the replicator. Never returns once the member has stopped.
    pub async fn until_chosen(&self) {
        let mut is_chosen = self.is_chosen.clone();
        let _ = is_chosen.wait_for(|is_chosen| *is_chosen).await;
        if is_chosen.has_changed().is_err() {
            std::future::pending().await
        }
    }

    /// Waits until the replicator has to stop.
    pub async fn until_dismissed(&self) {
        let _ = self.is_chosen.clone().wait_for(|is_chosen| !is_chosen).await;
    }

    /// Reports the outcome of reading the `--replicate-*` files. After an error, the member has a health finding and
    /// is not chosen, until it reports a success.
    pub fn report_files<T, E>(&self, outcome: &Result<T, E>) {
        self.has_unusable_files.store(outcome.is_err(), Ordering::Relaxed);
    }

    /// Opens a connection for gRPC without TLS, whose calls have root's permissions. It is an unnamed socket pair, so no
    /// other process can reach it.
    ///
    /// # Errors
    /// If the member has stopped, or the process is out of file descriptors.
    pub fn connect(&self) -> io::Result<tokio::net::UnixStream> {
        let (client, server) = tokio::net::UnixStream::pair()?;
        self.connections
            .try_send(server.into_std()?)
            .map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(client)
    }
}

/// Marks a request that arrived through [`ReplicatorHost::connect`].
#[derive(Clone, Copy)]
pub(crate) struct FromReplicator;

/// Adds that mark, and passes the request on.
pub(crate) struct ReplicatorRequests(pub(crate) Arc<dyn RequestHandler>);

impl RequestHandler for ReplicatorRequests {
    fn answer(self: Arc<Self>, mut request: Request<Incoming>) -> CountedResponse {
        request.extensions_mut().insert(FromReplicator);
        Arc::clone(&self.0).answer(request)
    }
}

/// Keeps `is_chosen` up to date on a member that has the flag. Never returns.
pub(crate) async fn choose_host(node: Arc<Node>, is_chosen: watch::Sender<bool>) {
    let migration = &node.shared().migration;
    loop {
        migration.wait_for(State::needs_host).await;
        next_beat(CHECK_EVERY).await;
        if !should_host(&node, &migration.state()) {
            continue;
        }
        is_chosen.send_replace(true);
        supervise(&node).await;
        is_chosen.send_replace(false);
    }
}

/// Returns when the replicator has to stop, or has to be restarted because it hangs.
async fn supervise(node: &Node) {
    let started = Instant::now();
    loop {
        next_beat(CHECK_EVERY).await;
        let state = node.shared().migration.state();
        if !should_host(node, &state) {
            return;
        }
        if state.heartbeat_at.max(started).elapsed() > RESTART_AFTER {
            tracing::warn!("restarting the replicator, which has sent no heartbeat for {RESTART_AFTER:?}");
            return;
        }
    }
}

fn should_host(node: &Node, state: &State) -> bool {
    let raft = node.raft();
    let Some(leader) = raft.leader else {
        return false;
    };
    // A member that has not replayed its log yet would take a cluster with data for an empty one.
    if !node.is_current() || node.is_witness() || !state.needs_host() {
        return false;
    }
    if state.pairing.is_none() {
        // A leader without the flag learns of the migration only from the first pairing, so a follower has to store it.
        return leader == raft.id || state.is_silent(Instant::now());
    }

    let verdict = node.replica().health();
    let is_misconfigured = |member: NodeId| {
        let mut findings = verdict.findings.iter();
        findings.any(|it| it.member == Some(member) && it.cause == Cause::MigrationSettings)
    };
    let is_running = |member: NodeId| verdict.members.get(&member).is_some_and(|it| it.has_report);
    let members = appliers(&raft.configuration).map(|member| NodeId(member.0));
    let candidates = members.filter(|member| !is_misconfigured(*member));
    choose(leader, candidates, is_running) == Some(raft.id)
}

/// Prefers the leader, whose proposals are the fastest, and otherwise the running candidate with the lowest ID.
fn choose(
    leader: NodeId,
    candidates: impl Iterator<Item = NodeId>,
    is_running: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    candidates
        .filter(|member| *member == leader || is_running(*member))
        .min_by_key(|member| (*member != leader, *member))
}

const BACKLOG: usize = 16;
const CHECK_EVERY: Duration = Duration::from_millis(200);
const RESTART_AFTER: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_is_chosen_only_if_the_leader_is_no_candidate() {
        let is_running = |member| member == NodeId(2) || member == NodeId(3);
        let chosen =
            |candidates: &[u64]| choose(NodeId(4), candidates.iter().copied().map(NodeId), is_running);
        assert_eq!(chosen(&[1, 2, 3, 4]), Some(NodeId(4)));
        assert_eq!(chosen(&[1, 2, 3]), Some(NodeId(2)));
        assert_eq!(chosen(&[1]), None);
    }
}
