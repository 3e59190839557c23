//! The node's memory of its peers' starts, and their memory of its own.
//!
//! - Each handshake reports the present start of the node. If that contradicts the peer's memory, the node has an
//!   older copy of its data directory, or has lost the end of its log: it has forgotten votes and acknowledged
//!   entries. It is refused with the reason, records that in its directory, and ends.
//! - A caller in a new start is called back at its address first, so that a copy of a directory is never recorded.
//! - After a start, a node handles no requests for votes until it has tried to reach each member once, or an
//!   election timeout has passed. By then every reachable peer that remembers more has said so.
//! - The peers' starts are written on threads that may wait for a disk, not on the loop's thread.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_raft::{Envelope, Message, NodeId, RoleKind, Status};
use tokio::sync::Semaphore;

use super::TransportContext;
use super::connection::Connection;
use super::roster::{Contact, Roster};
use crate::codec::{Refusal, StartRecord};
use crate::config::Host;
use crate::storage::{KnownPeers, OldCopy, PeerStarts, ProgressFile};

/// The records in the data directory about this node and its peers.
pub(crate) struct Memory {
    /// The first known directory of each peer.
    pub(crate) known: KnownPeers,
    /// The last known start of each peer.
    pub(crate) starts: PeerStarts,
    /// The progress of this node, which includes its own start.
    pub(crate) progress: ProgressFile,
}

/// The starts that nodes report to each other.
pub(super) struct StartChecks {
    starts: Mutex<PeerStarts>,
    pub(super) own: ProgressFile,
    host: Host,
    /// The members that this node has tried to reach since its start, whether or not they answered.
    tried: Mutex<BTreeSet<NodeId>>,
    /// The time from which requests for votes are handled in any case.
    votes_from: Instant,
    may_vote: AtomicBool,
    /// The number of threads that write the starts or wait to. A disk that hangs must not collect more and more.
    savers: Arc<Semaphore>,
}

impl StartChecks {
    pub(super) fn new(starts: PeerStarts, own: ProgressFile, longest_wait: Duration, host: Host) -> Self {
        Self {
            host,
            starts: Mutex::new(starts),
            own,
            tried: Mutex::default(),
            votes_from: Instant::now() + longest_wait,
            may_vote: AtomicBool::new(false),
            savers: Arc::new(Semaphore::new(MAX_SAVERS)),
        }
    }

    /// The present start of this node.
    pub(super) fn own_start(&self) -> Option<StartRecord> {
        self.own.start()
    }

    /// Notes an attempt to reach a member.
    pub(super) fn tried(&self, peer: NodeId) {
        self.tried.lock().insert(peer);
    }

    pub(super) fn has_tried_all(&self, roster: &Roster) -> bool {
        let tried = self.tried.lock();
        roster.contacts().keys().all(|member| tried.contains(member))
    }

    /// True if requests for votes are handled: the peers had the time to report an outdated directory.
    pub(super) fn may_vote(&self) -> bool {
        self.may_vote.load(Ordering::Relaxed)
    }

    /// Removes requests for votes as long as some member was not tried. The candidates repeat them.
    pub(super) fn drop_vote_requests(&self, roster: &Roster, envelopes: &mut Vec<Envelope>) {
        if Instant::now() >= self.votes_from || self.has_tried_all(roster) {
            self.may_vote.store(true, Ordering::Relaxed);
            return;
        }
        envelopes.retain(|envelope| {
            !matches!(
                envelope.message,
                Message::RequestVote(_) | Message::RequestPreVote(_)
            )
        });
    }

    /// Records the entries that followers have acknowledged to this node as their leader, as far as they are
    /// committed.
    pub(super) fn note_acknowledged(&self, status: &Status) {
        if status.role != RoleKind::Leader {
            return;
        }
        let mut starts = self.starts.lock();
        for (peer, progress) in &status.progress {
            starts.acknowledged(*peer, progress.match_index.min(status.commit_index));
        }
    }

    /// Records in the data directory that it is outdated, so that this node cannot start there again. Returns the
    /// reason with the advice that belongs to it.
    pub(super) fn retire(&self, reason: &str) -> String {
        let reason = format!(
            "{reason}. {ADVICE} ({}), which gets everything from the others",
            self.host.replace_member()
        );
        if let Err(error) = self.own.retire(&reason) {
            tracing::warn!(%error, "it could not be recorded that the data directory is outdated");
        }
        reason
    }

    /// Writes changes to the disk, and may block as long as that takes.
    pub(super) fn save(&self) {
        // The lock is released before the file is written, because the thread of the sockets takes it too.
        let unsaved = self.starts.lock().unsaved();
        if let Some(Err(error)) = unsaved.map(|unsaved| unsaved.write()) {
            // Only a warning: the record helps other nodes, and the log will notice a failing disk.
            tracing::warn!(%error, "the record of the peers' starts could not be written");
        }
    }
}

/// Writes changes at intervals, for as long as the node runs.
pub(super) async fn keep(start_checks: Arc<StartChecks>) {
    loop {
        tokio::time::sleep(SAVE_EVERY).await;
        save_later(&start_checks);
    }
}

fn save_later(start_checks: &Arc<StartChecks>) {
    // Without a permit the changes wait for the next interval.
    if let Ok(permit) = Arc::clone(&start_checks.savers).try_acquire_owned() {
        let start_checks = Arc::clone(start_checks);
        tokio::task::spawn_blocking(move || {
            start_checks.save();
            drop(permit);
        });
    }
}

impl TransportContext {
    /// Checks that a caller in a new start is the process at its address, before anything is recorded about it.
    pub(super) async fn check_caller(
        &self,
        peer: NodeId,
        start: Option<&StartRecord>,
    ) -> Result<(), Refusal> {
        let (roster, starts) = (self.roster(), &self.start_checks.starts);
        let new = start.filter(|start| !starts.lock().knows(peer, start));
        let (Some(start), Some(Contact { address, .. })) = (new, roster.contacts().get(&peer)) else {
            return Ok(());
        };
        let found = Connection::find_start(self, peer, address).await;
        let checked = starts.lock().check_caller(peer, start, found);
        checked.map_err(|why| {
            Refusal::because(format!(
                "the caller claims to be {}, but {why}",
                self.describe(peer)
            ))
        })
    }

    /// Compares the start that a peer reports with the record. Releases that report none are accepted.
    pub(super) fn meet(&self, peer: NodeId, start: Option<&StartRecord>) -> Result<(), Refusal> {
        let Some(start) = start else { return Ok(()) };
        let met = self.start_checks.starts.lock().meet(peer, start);
        met.map_err(|found| old_copy(&self.describe(peer), found))?;
        self.links.note_start(peer, *start);
        save_later(&self.start_checks);
        Ok(())
    }

    /// Ends this node because a peer knows that its data directory is outdated, and records that in the directory,
    /// so that it cannot start there again.
    pub(super) fn retire(&self, peer: &str, reason: &str) {
        let reason = self.start_checks.retire(&format!("{peer} reports: {reason}"));
        self.deliver.fail(&reason);
    }
}

fn old_copy(peer: &str, found: OldCopy) -> Refusal {
    Refusal {
        outdated: true,
        ..Refusal::because(format!(
            "the data directory of {peer} is an older copy, or has lost the end of its log: {found}"
        ))
    }
}

const ADVICE: &str = "It has forgotten what it acknowledged, and must not vote: put back the directory as it was when the node last \
                      stopped, or replace the member by a new one";
const MAX_SAVERS: usize = 8;
/// The interval at which changes are written.
const SAVE_EVERY: Duration = Duration::from_secs(5);
