//! Checks peers during the handshake, as [`Admission`] decides, and saves what this node remembers about them.
//!
//! A "start" is one run of a node. Starts are counted, and each has a random id, which is called its name.
//!
//! - Each handshake reports the present start of the node. If that contradicts the peer's memory, the node has an
//!   older copy of its data directory, or has lost the end of its log: it has forgotten votes and acknowledged
//!   entries. It is refused with the reason, records that in its directory, and ends.
//! - A caller that reports a new start is first called back at its member's address, so that the start of a process on
//!   a copied directory is never recorded.
//! - After a start, a node handles no requests for votes until it has tried to reach each member once, or an
//!   election timeout has passed. By then every reachable peer that remembers more has said so.
//! - The peers' starts are written on threads that may wait for a disk, not on the loop's thread.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_node::admission::{Admission, Need, Objection};
use quorate_node::codec::{Hello, Incarnation, Origin, Refusal, StartRecord, Welcome};
use quorate_node::storage::origin;
use quorate_raft::message::{RequestPreVote, RequestVote};
use quorate_raft::{Envelope, Message, NodeId};
use tokio::sync::{Notify, Semaphore};

use super::TransportContext;
use super::inquiry::find_start;
use super::roster::Roster;
use crate::storage::{AtAddress, KnownPeers, OldCopy, ProgressFile, StorageError};

/// The state of the checks that detect an outdated data directory, here or on a peer.
pub(super) struct StartChecks {
    pub(super) admission: Mutex<Admission>,
    /// This node's progress file. It has the present start, and records that the directory is outdated.
    pub(super) own: ProgressFile,
    /// Ends the wait of [`run`].
    pub(super) save_now: Notify,
    /// Advice to the operator on how to replace this member. `None` if it is replaced automatically.
    replace: Option<&'static str>,
    /// The members that this node has tried to reach since its start, whether or not they answered.
    tried: Mutex<BTreeSet<NodeId>>,
    /// The time from which requests for votes are handled in any case.
    votes_from: Instant,
    may_vote: AtomicBool,
    /// Limits the threads that save the starts, so that they do not pile up while a disk hangs.
    savers: Arc<Semaphore>,
}

impl StartChecks {
    pub(super) fn new(
        admission: Admission,
        own: ProgressFile,
        longest_wait: Duration,
        replace: Option<&'static str>,
    ) -> Self {
        Self {
            replace,
            save_now: Notify::new(),
            admission: Mutex::new(admission),
            own,
            tried: Mutex::default(),
            votes_from: Instant::now() + longest_wait,
            may_vote: AtomicBool::new(false),
            savers: Arc::new(Semaphore::new(MAX_SAVERS)),
        }
    }

    /// Notes an attempt to reach a member.
    pub(super) fn tried(&self, peer: NodeId) {
        self.tried.lock().insert(peer);
    }

    pub(super) fn has_tried_all(&self, roster: &Roster) -> bool {
        let tried = self.tried.lock();
        roster.contacts().keys().all(|member| tried.contains(member))
    }

    /// True once no request for a vote is dropped anymore.
    pub(super) fn may_vote(&self) -> bool {
        self.may_vote.load(Ordering::Relaxed)
    }

    /// Removes requests for votes while some member was not tried, or a peer with a newer log should win the first
    /// election. The candidates repeat them.
    pub(super) fn drop_vote_requests(&self, roster: &Roster, envelopes: &mut Vec<Envelope>) {
        let has_heard_peers = Instant::now() >= self.votes_from || self.has_tried_all(roster);
        let election = &mut self.admission.lock().first_election;
        self.may_vote
            .store(has_heard_peers && election.is_over(), Ordering::Relaxed);
        envelopes.retain(|envelope| {
            let (Message::RequestVote(RequestVote { last, .. })
            | Message::RequestPreVote(RequestPreVote { last, .. })) = envelope.message
            else {
                return true;
            };
            has_heard_peers && !election.ignores(envelope.from, last, roster.configuration())
        });
    }

    /// Records in the data directory that it is outdated, so that this node cannot start there again. Returns the
    /// reason with the advice that belongs to it.
    pub(super) fn retire(&self, reason: &str) -> String {
        let advise = |way| format!("{reason}. {ADVICE} with {way}");
        let reason = self.replace.map_or_else(|| reason.to_owned(), advise);
        if let Err(error) = self.own.retire(&reason) {
            tracing::warn!(%error, "failed to mark the data directory as stale");
        }
        reason
    }

    /// Writes changes to the disk, and may block as long as that takes.
    pub(super) fn save(&self) {
        if let Err(error) = self.own.flush() {
            tracing::warn!(%error, "failed to record that the leader is missing committed log entries");
        }
        // The lock is released before the file is written, because the thread of the sockets takes it too.
        let unsaved = self.admission.lock().starts.unsaved();
        if let Some(Err(error)) = unsaved.map(|unsaved| unsaved.write()) {
            // Only a warning: the record helps other nodes, and the log will notice a failing disk.
            tracing::warn!(%error, "failed to save peer restart history");
        }
    }
}

/// Writes changes at intervals, for as long as the node runs.
pub(super) async fn run(start_checks: Arc<StartChecks>) {
    loop {
        let _ = tokio::time::timeout(SAVE_EVERY, start_checks.save_now.notified()).await;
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
    /// Admits or refuses a peer that has dialed this node.
    pub(super) async fn check_hello(&self, hello: &Hello) -> Result<Welcome, Refusal> {
        if self.is_repairing.load(Ordering::Relaxed) {
            return Err(Refusal::because(
                "the member is fetching a snapshot and has not started yet",
            ));
        }
        let check = |admission: &mut Admission, found| admission.on_hello(hello, &self.roster(), found);
        self.admit(hello.from, hello.start, check).await
    }

    /// Admits or refuses a peer that this node has dialed.
    pub(super) async fn check_welcome(&self, to: NodeId, welcome: &Welcome) -> Result<(), Refusal> {
        let admitted = self.admit(to, welcome.start, |admission, _| {
            admission.on_welcome(to, welcome)
        });
        // Only the text is kept, so that the peer's outdated directory is not mistaken for this node's.
        admitted.await.map_err(|refusal| Refusal::because(refusal.reason))
    }

    /// Repeats `check`, with the I/O that it asks for, until it decides. Turns an objection into a refusal.
    async fn admit<T>(
        &self,
        peer: NodeId,
        start: Option<StartRecord>,
        check: impl Fn(&mut Admission, Option<AtAddress>) -> Result<T, Objection>,
    ) -> Result<T, Refusal> {
        let mut found = None;
        let admitted = loop {
            let checked = check(&mut self.admission(), found);
            match checked {
                Ok(admitted) => break admitted,
                Err(Objection::Need(Need::CallBack(address))) => {
                    found = Some(find_start(self, peer, &address).await);
                }
                Err(Objection::Need(Need::Record(seen))) => self.record(peer, seen).await?,
                Err(Objection::Need(Need::SaveOrigin(origin))) => self.save_origin(origin).await?,
                Err(Objection::Origin(error)) => return Err(Refusal::because(error.to_string())),
                Err(Objection::TooOld(error)) => return Err(Refusal::because(error.to_string())),
                Err(Objection::Misdirected(refusal)) => return Err(refusal),
                Err(Objection::Stranger(refusal)) => {
                    self.later_members.note_stranger();
                    return Err(refusal);
                }
                Err(Objection::Unproven(why)) => {
                    let peer = self.describe(peer);
                    return Err(Refusal::because(format!(
                        "the connecting peer claims to be {peer}, but {why}"
                    )));
                }
                Err(Objection::LostDirectory(known)) => {
                    self.note_emptied(peer);
                    return Err(super::lost_directory(peer, self.identity.node, known, self.host));
                }
                Err(Objection::OldCopy(proof)) => return Err(old_copy(&self.describe(peer), proof)),
            }
        };
        if super::later_members::lacks_reply_address(self) {
            self.later_members.note_stranger();
        }
        self.lost_directories.lock().remove(&peer);
        start.inspect(|start| self.links.note_start(peer, *start));
        save_later(&self.start_checks);
        Ok(admitted)
    }

    /// Records the directory of a new peer on the disk.
    async fn record(&self, peer: NodeId, seen: Incarnation) -> Result<(), Refusal> {
        let checks = Arc::clone(&self.start_checks);
        let record = move |recorder: &mut KnownPeers| {
            let recorded = recorder.first_seen(peer, seen);
            recorded.map(|_| checks.admission.lock().known = recorder.clone())
        };
        self.persist(record).await
    }

    async fn save_origin(&self, origin: Origin) -> Result<(), Refusal> {
        let checks = Arc::clone(&self.start_checks);
        let disk = Arc::clone(&self.disk);
        let save = move |_: &mut KnownPeers| {
            origin::write(disk.as_ref(), origin)?;
            checks.admission.lock().founding.on_saved();
            Ok(())
        };
        self.persist(save).await
    }

    /// Runs a write that a handshake waits for. Such writes run one at a time, and never on the loop's thread.
    pub(super) async fn persist(
        &self,
        record: impl FnOnce(&mut KnownPeers) -> Result<(), StorageError> + Send + 'static,
    ) -> Result<(), Refusal> {
        Err(Refusal::because(match self.recorder.with(record).await {
            Ok(Ok(())) => return Ok(()),
            Err(error) => error.to_string(),
            Ok(Err(error @ StorageError::TooManyPeers { .. })) => error.to_string(),
            Ok(Err(error)) if error.is_full() => {
                "the receiving member has no disk space to record the connecting member's data directory \
                 ID"
                .to_owned()
            }
            Ok(Err(error)) => {
                self.deliver.fail(&error);
                "the receiving member's disk has failed".to_owned()
            }
        }))
    }

    /// Ends this node because a peer knows that its data directory is outdated, and records that in the directory,
    /// so that it cannot start there again.
    pub(super) fn retire(&self, peer: &str, reason: &str) {
        // The peers may be copies too, which no member can tell. The cluster would then heal and look healthy.
        tracing::warn!(
            "this member's data is outdated. If the other members were restored from copies too, the cluster has \
             lost all later writes and will reuse their revisions; see \
             `quorate docs disaster-recovery volume-snapshots-and-file-level-backups`"
        );
        let reason = self
            .start_checks
            .retire(&format!("peer {peer} reported: {reason}"));
        self.deliver.fail(&reason);
    }
}

fn old_copy(peer: &str, found: OldCopy) -> Refusal {
    Refusal {
        outdated: true,
        ..Refusal::because(format!(
            "the data directory of member {peer} is a stale copy or is missing its most recent log \
             entries: {found}"
        ))
    }
}

const ADVICE: &str = "This member has lost acknowledged writes and cannot vote safely. Restore the data \
    directory to its exact state when the member last stopped, or replace the member";
const MAX_SAVERS: usize = 8;
/// The interval at which changes are written.
const SAVE_EVERY: Duration = Duration::from_secs(5);
