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

/// The term in which a node leads. It is higher for each later leader, even across a restore from a backup.
///
/// A leader that was paused or cut off may act after its successor has begun. Send the token with each request to
/// another system, and let that system refuse tokens below the highest that it has seen.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[serde(transparent)]
pub struct FencingToken(pub u64);

impl<M: Machine> Replica<M> {
    /// Runs a task whenever this node leads, and drops it when the node no longer does.
    ///
    /// `task` is called once in each term in which the node leads, after the node has applied all commands of earlier
    /// leaders. If the task panics, it is begun again after a second. All this ends when the node stops, or when the
    /// returned handle is aborted. Dropping the handle changes nothing.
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
    /// If it is called outside of a tokio runtime.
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
                        tracing::error!(%error, "the task of `spawn_while_leading` failed, and is begun again");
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
