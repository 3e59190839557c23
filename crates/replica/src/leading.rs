//! A task that runs only while its node leads.
//!
//! - A node runs one instance at a time: the last one is dropped before the next begins.
//! - Two nodes can run it at once, because a leader learns late that it was replaced. Their tokens differ.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{RoleKind, Status, Term};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::machine::Machine;
use crate::replica::Replica;
use crate::threads::StopSignal;

/// A fencing token that contains the leader's Raft term. Each new leader has a higher token, even after the
/// cluster is restored from a backup.
///
/// A paused or partitioned leader can keep running after a new leader has been elected. To protect an
/// external system from such a stale leader, include the token in every request, and have that system reject
/// tokens lower than the highest token it has received.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[serde(transparent)]
pub struct FencingToken(pub u64);

impl<M: Machine> Replica<M> {
    /// Runs a task while this node is the leader and cancels the task when the node loses leadership.
    ///
    /// `task` is called once for each term in which this node is the leader, after the node has applied all
    /// commands from earlier terms. If the task panics, it is restarted after one second. Stopping the node
    /// or aborting the returned handle cancels the task permanently. Dropping the handle has no effect.
    ///
    /// ```no_run
    /// # async fn send_report(_token: u64) {}
    /// # fn example<M: quorate::Machine>(node: &quorate::Replica<M>) {
    /// node.spawn_while_leading(|token| async move {
    ///     loop {
    ///         send_report(token.0).await;
    ///         tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    ///     }
    /// });
    /// # }
    /// ```
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    pub fn spawn_while_leading<F>(
        &self,
        mut task: impl FnMut(FencingToken) -> F + Send + 'static,
    ) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // Not a handle of the node, which would keep it running.
        let mut node = Leadership {
            status: self.watch_status(),
            stop_signal: Arc::clone(&self.shared.stop_signal),
        };
        tokio::spawn(async move {
            while let Some(term) = node.begun().await {
                // A set, because that aborts its task when it is dropped.
                let mut running = JoinSet::new();
                let work = async {
                    loop {
                        running.spawn(task(FencingToken(term.0)));
                        let Some(Err(error)) = running.join_next().await else {
                            return std::future::pending().await;
                        };
                        tracing::error!(%error, "`spawn_while_leading` task failed; restarting the task");
                        tokio::time::sleep(RESTART_AFTER).await;
                    }
                };
                tokio::select! {
                    biased;
                    () = node.ended(term) => {}
                    () = work => {}
                }
                running.shutdown().await;
            }
        })
    }
}

/// Follows the terms in which a node leads.
struct Leadership<M: Machine> {
    status: watch::Receiver<Arc<Status>>,
    stop_signal: Arc<StopSignal<M>>,
}

impl<M: Machine> Leadership<M> {
    /// Waits until the node leads and has applied an entry of its own term. `None` once it has stopped.
    async fn begun(&mut self) -> Option<Term> {
        while self.stop_signal.reason().is_none() {
            let has_own_entry = |now: &Arc<Status>| leads(now, now.term) && now.last.term == now.term;
            let own = self.status.wait_for(has_own_entry).await.ok()?.last;
            let is_decided = |now: &Arc<Status>| !leads(now, own.term) || now.applied_index >= own.index;
            if leads(&*self.status.wait_for(is_decided).await.ok()?, own.term) {
                return self.stop_signal.reason().is_none().then_some(own.term);
            }
        }
        None
    }

    /// Waits until the node no longer leads in `term`.
    async fn ended(&mut self, term: Term) {
        // A node that has failed keeps its last status until its threads have ended, which a disk can delay.
        while self.stop_signal.reason().is_none() {
            let changed = self.status.wait_for(|now| !leads(now, term));
            if tokio::time::timeout(LOOK_EVERY, changed).await.is_ok() {
                return;
            }
        }
    }
}

fn leads(status: &Status, term: Term) -> bool {
    status.role == RoleKind::Leader && status.term == term
}

const RESTART_AFTER: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);
