//! The keyspace as a replicated state machine: it applies log entries and returns their outcomes.
//!
//! - It only translates: the keyspace decides the effect of an entry.
//! - Only the apply thread changes the keyspace. Watchers and lease deadlines are shared with the tasks that
//!   serve clients, each behind a lock that is held for one call.

use std::io;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::machine::segments::{self, Segments};
use quorate::machine::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate::raft::{EntryId, Index, Status as RaftStatus};
use quorate::unanimity::ClusterView;
use quorate_kv::follow::FollowEntry;
use quorate_kv::load::LoadEntry;
use quorate_kv::{
    Applied, AuthStatus, Backup, Caller, Change, Command, DeferredReads, Error, Keyspace, LeaseCheckpoint,
    LeaseClock, LeaseEpoch, LeaseEvent, LeaseId, LogEntry, Member, Proposal, Response, Revision, Snapshot,
    TokenEvent, TokenTable, Waker, WatchConfig, WatchHub, WindowCheckpoint,
};
use tokio::sync::{Notify, watch};

use crate::budget::Budget;
use crate::corruption::{Announcements, ReceivedAnnouncement};
use crate::keyspace::allowlist::{Allowlist, Authentication};
use crate::keyspace::memory::Memory;
use crate::keyspace::meter::{Meter, Work};
pub(crate) use crate::keyspace::query::{Answer, DeferredWork, KeyspaceStats, Query};
use crate::migration::Migration;
use crate::remedy::StorageFailure;

/// The state that the apply thread shares with the tasks that serve clients.
pub(crate) struct Shared {
    /// The watchers of all clients.
    pub(crate) watches: Mutex<WatchHub>,
    /// The deadlines of all leases.
    pub(crate) leases: Mutex<LeaseClock>,
    /// The tokens that are valid on this member.
    pub(crate) sessions: Mutex<TokenTable>,
    /// The authentication state after the last batch: whether it is on, and the revision of users and roles.
    auth: watch::Sender<AuthStatus>,
    /// `None` if the member has no cluster secret, in which case the allowlist is not used.
    pub(crate) authentication: Option<Authentication>,
    /// The registered client certificates after the last batch.
    pub(crate) allowlist: watch::Sender<Allowlist>,
    /// The keyspace's revision after the last batch.
    revision: AtomicI64,
    /// The keyspace's size after the last batch.
    bytes: AtomicUsize,
    /// The memory of its index.
    index_bytes: AtomicUsize,
    /// The deletions that are left out of both.
    pub(crate) last_deletions: Mutex<quorate_kv::LastDeletions>,

    /// The number of versions that were written since the start.
    written: AtomicUsize,
    pub(crate) memory: Memory,
    /// What clients hold of the memory.
    pub(crate) budget: Arc<Budget>,
    /// The announcements of the members.
    pub(crate) announced: Arc<Announcements>,
    pub(crate) migration: Migration,
    /// Notified when watchers need history.
    pub(crate) catch_ups: Arc<Notify>,
    /// Notified when compacted history must be removed.
    pub(crate) removals: Notify,
    /// The storage failure that stopped the state machine, if any.
    pub(crate) storage_failure: OnceLock<StorageFailure>,
    origin: Instant,
}

impl Shared {
    /// Creates the state for a member that starts.
    pub(crate) fn new(
        config: WatchConfig,
        token_ttl: Duration,
        memory: Memory,
        migration: Migration,
    ) -> Shared {
        let catch_ups = Arc::new(Notify::new());
        let waker = Arc::clone(&catch_ups);
        let catch_up_waker: Waker = Arc::new(move || waker.notify_one());
        let hub = WatchHub::new(config, Revision::FIRST, catch_up_waker)
            .with_max_previous_bytes(memory.previous_bytes());
        Shared {
            budget: Budget::new(memory.resources(0), Arc::clone(hub.memory())),
            watches: Mutex::new(hub),
            leases: Mutex::new(LeaseClock::tied_to_log()),
            sessions: Mutex::new(TokenTable::new(token_ttl).with_max_bytes(memory.token_bytes())),
            auth: watch::Sender::new(Keyspace::new().auth().status()),
            authentication: None,
            allowlist: watch::Sender::default(),
            revision: AtomicI64::new(Revision::FIRST.0),
            bytes: AtomicUsize::new(0),
            index_bytes: AtomicUsize::new(0),
            last_deletions: Mutex::default(),
            written: AtomicUsize::new(0),

            memory,
            announced: Arc::default(),
            migration,
            catch_ups,
            removals: Notify::new(),
            storage_failure: OnceLock::new(),
            origin: Instant::now(),
        }
    }

    /// The keyspace's revision after the last batch.
    pub(crate) fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::Acquire))
    }

    /// The size after the last batch in bytes, which is compared with the quota.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed) as u64
    }

    /// The number of versions that were written since the start. It may wrap around.
    pub(crate) fn written(&self) -> usize {
        self.written.load(Ordering::Relaxed)
    }

    /// The memory that the index and the leases take after the last batch, in bytes.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.index_bytes.load(Ordering::Relaxed) as u64
    }

    /// The authentication state after the last batch: whether it is on, and the revision of users and roles.
    pub(crate) fn auth_status(&self) -> AuthStatus {
        *self.auth.borrow()
    }

    /// A channel with the same state as [`Self::auth_status`], which notifies of changes.
    pub(crate) fn watch_auth(&self) -> watch::Receiver<AuthStatus> {
        self.auth.subscribe()
    }

    /// The time since the start of this member. Watchers, leases and sessions count in this time.
    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }
}

/// The keyspace as a state machine.
pub(crate) struct KvMachine {
    pub(super) keyspace: Keyspace,
    /// The files of the keyspace. A witness has none.
    pub(super) segments: Option<Segments>,
    pub(super) shared: Arc<Shared>,
    /// The changes by the current batch.
    changes: Vec<Change>,
    /// The lease events of the current batch. Lease time counts from the end of the batch.
    lease_events: Vec<LeaseEvent>,
    /// The session events of the current batch.
    session_events: Vec<TokenEvent>,
    /// The number of times that a snapshot has replaced the keyspace.
    restores: u64,
    /// The last command applied since the start; zero before the first.
    pub(super) applied: EntryId,
    pub(super) meter: Meter,
}

/// A view of the state that is being written to a backup.
pub(crate) struct BackupView {
    pub(crate) backup: Backup,
    /// The members that have published their entries.
    pub(crate) members: Vec<Member>,
    /// The last command contained in the state; zero if none was applied since the start.
    pub(crate) applied: EntryId,
}

/// A view of the keyspace that is being written to a snapshot.
pub(crate) struct View {
    snapshot: Snapshot,
    restores: u64,
}

impl KvMachine {
    /// Creates an empty keyspace, measured by `meter`.
    pub(crate) fn new(shared: Arc<Shared>, meter: Meter) -> KvMachine {
        KvMachine {
            keyspace: Keyspace::new(),
            segments: None,
            shared,
            changes: Vec::new(),
            lease_events: Vec::new(),
            session_events: Vec::new(),
            restores: 0,
            applied: EntryId::ZERO,
            meter,
        }
    }

    pub(super) fn publish_size(&self) {
        // Left out, because no client can get rid of them while puts are refused.
        let kept = self.keyspace.last_deletions();
        let bytes = self.keyspace.bytes() - kept.bytes;
        let index_bytes = self.keyspace.index_bytes() - kept.index_bytes;
        self.shared.bytes.store(bytes, Ordering::Relaxed);
        self.shared.index_bytes.store(index_bytes, Ordering::Relaxed);
        *self.shared.last_deletions.lock() = kept;
    }

    /// Applies one command of the entry `id`, in which it takes `bytes`.
    #[inline]
    fn apply_proposal(
        &mut self,
        id: EntryId,
        proposal: Proposal,
        bytes: usize,
        apply: impl FnOnce(&mut Keyspace, Proposal) -> (Applied, Option<DeferredReads>),
    ) -> Result<Outcome, ApplyError> {
        let work = Work::begin(&proposal.command, bytes);
        let heard = ReceivedAnnouncement::in_command(&proposal.command);
        let (applied, deferred) = apply(&mut self.keyspace, proposal);
        if let Err(error @ Error::StorageFailed(_)) = &applied.result {
            return Err(self.storage_failed(id, error));
        }
        self.applied = id;
        // After the command, because all members hash the state right behind it (ADR 0028).
        if let Some(heard) = heard {
            self.shared.announced.hear(id.index.0, &heard, &self.keyspace);
        }
        self.meter.applied(&work, &applied.result, &applied.changes);
        self.changes.extend(applied.changes);
        self.lease_events.extend(applied.leases);
        self.session_events.extend(applied.sessions);
        // A few bytes of log can delete very many keys, so the size of a batch does not bound its changes.
        if self.changes.len() > MOST_CHANGES {
            self.batch_applied();
            self.changes.shrink_to(MOST_CHANGES);
        }
        Ok(Outcome {
            revision: applied.revision,
            result: applied.result,
            deferred,
        })
    }

    fn apply_expiries(&mut self, id: EntryId, expired: Vec<(LeaseId, LeaseEpoch)>) -> Result<(), ApplyError> {
        for lease in expired {
            self.apply_proposal(
                id,
                Command::expiry(lease).into(),
                size_of_val(&lease),
                Keyspace::apply_deferring,
            )?;
        }
        // The proposer looks at the clock to see which leases have ended.
        self.publish_leases();
        Ok(())
    }

    fn apply_followed(
        &mut self,
        id: EntryId,
        mut entry: FollowEntry,
        bytes: usize,
    ) -> Result<Outcome, ApplyError> {
        self.applied = id;
        let load = entry.load.take();
        let commands = match self.keyspace.admit_follower(entry) {
            Ok(commands) => commands,
            Err(error) => return Ok(self.plain_outcome(Err(error))),
        };
        if let Some(load) = load {
            return self.apply_load(id, &load);
        }
        self.shared.migration.observe(&self.keyspace);
        let bytes = bytes / commands.len().max(1);
        for command in commands {
            let outcome = self.apply_proposal(id, command.into(), bytes, Keyspace::apply_followed)?;
            if outcome.result.is_err() {
                return Ok(outcome);
            }
        }
        Ok(self.plain_outcome(Ok(())))
    }

    fn apply_load(&mut self, id: EntryId, load: &LoadEntry) -> Result<Outcome, ApplyError> {
        // Watchers must have the earlier changes of this batch before their position moves.
        self.batch_applied();
        let versions_before = self.keyspace.size().versions;
        match self.keyspace.apply_load(load) {
            Ok(events) => self.lease_events.extend(events),
            Err(error @ Error::StorageFailed(_)) => return Err(self.storage_failed(id, &error)),
            Err(error) => return Ok(self.plain_outcome(Err(error))),
        }
        let written = self.keyspace.size().versions - versions_before;
        self.shared.written.fetch_add(written, Ordering::Relaxed);
        self.shared.migration.observe(&self.keyspace);
        self.batch_applied();
        self.resume_watchers();
        Ok(self.plain_outcome(Ok(())))
    }

    /// Makes watchers read the unpublished changes from the history. Those that need compacted history are canceled.
    fn resume_watchers(&self) {
        self.shared
            .watches
            .lock()
            .restored(self.keyspace.complete_revision());
        // The hub does not wake the task again for watchers that were held back during a load.
        self.shared.catch_ups.notify_one();
    }

    fn storage_failed(&self, id: EntryId, error: &Error) -> ApplyError {
        let failure = self.shared.storage_failure.get_or_init(|| StorageFailure {
            entry: id,
            error: error.clone(),
        });
        failure.with_general_advice()
    }

    /// The outcome of an entry whose response nobody reads.
    fn plain_outcome(&self, result: Result<(), Error>) -> Outcome {
        Outcome {
            revision: self.keyspace.revision(),
            result: result.map(|()| Response::LeaseRenew(Vec::new())),
            deferred: None,
        }
    }

    fn apply_checkpoint(&mut self, id: EntryId, checkpoint: LeaseCheckpoint) {
        self.publish_leases();
        self.keyspace.apply_checkpoint(id.index.0, checkpoint);
        self.applied = id;
        let mut clock = self.shared.leases.lock();
        clock.observe_checkpoint(&self.keyspace, self.shared.now());
    }

    fn apply_window_checkpoint(&mut self, id: EntryId, entry: &WindowCheckpoint) {
        self.publish_leases();
        let events = self.keyspace.apply_window_checkpoint(id.index.0, entry).leases;
        self.applied = id;
        let mut clock = self.shared.leases.lock();
        clock.observe_window_checkpoint(&self.keyspace, &events, self.shared.now());
    }

    /// Answers [`Query::RenewInMemory`].
    pub(super) fn renew_in_memory(
        &self,
        caller: &Caller,
        ids: &[LeaseId],
        raft: &RaftStatus,
    ) -> Option<(ClusterView, Vec<i64>)> {
        let view = ClusterView::of(raft, self.applied)?;
        let mut clock = self.shared.leases.lock();
        let ttls = clock.renew_in_memory(&self.keyspace, caller, ids, self.shared.now())?;
        Some((view, ttls))
    }

    /// Passes the grants, renewals and revocations so far to the lease clock.
    fn publish_leases(&mut self) {
        if !self.lease_events.is_empty() {
            let (mut clock, now) = (self.shared.leases.lock(), self.shared.now());
            let events = self.lease_events.drain(..);
            events.for_each(|event| clock.observe(&event, now));
        }
    }

    /// The next batch of leases whose end is to be proposed.
    pub(super) fn expired_leases(&self) -> Vec<(LeaseId, LeaseEpoch)> {
        let mut clock = self.shared.leases.lock();
        clock.expired_batch(&self.keyspace, self.shared.now())
    }

    /// Revokes tokens and certificates before the new state is published: whoever sees the new state must not find one
    /// that it made invalid.
    fn publish_auth(&mut self) {
        if !self.session_events.is_empty() {
            let (mut sessions, now) = (self.shared.sessions.lock(), self.shared.now());
            let events = self.session_events.drain(..);
            events.for_each(|event| sessions.apply(&event, now));
        }
        let status = self.keyspace.auth().status();
        if let Some(authentication) = self.shared.authentication
            && status != self.shared.auth_status()
        {
            let allowlist = Allowlist::of(self.keyspace.auth(), authentication);
            self.shared.allowlist.send_replace(allowlist);
        }
        self.shared.auth.send_if_modified(|known| {
            let is_new = *known != status;
            *known = status;
            is_new
        });
    }
}

impl Machine for KvMachine {
    /// An encoded command.
    type Command = Bytes;
    type Response = Outcome;
    type Query = Query;
    type Answer = Answer;
    type Snapshot = View;

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn is_unique(command: &[u8]) -> bool {
        // Marked proposals never have equal bytes, so the replica can recognize its own entries in the log.
        Proposal::has_nonce(command)
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<Outcome, ApplyError> {
        let bytes = command.len();
        // An unknown command stops the member: if it skipped what others apply, their states would differ.
        let unknown = |error| ApplyError(format!("entry {id}: {error}"));
        if let Some(entry) = FollowEntry::decode(&command).map_err(unknown)? {
            return self.apply_followed(id, *entry, bytes);
        }
        if let Some(entry) = WindowCheckpoint::decode(&command).map_err(unknown)? {
            self.apply_window_checkpoint(id, &entry);
            return Ok(self.plain_outcome(Ok(())));
        }
        match LogEntry::decode(command).map_err(unknown)? {
            LogEntry::Proposal(proposal) => {
                return self.apply_proposal(id, proposal, bytes, Keyspace::apply_deferring);
            }
            LogEntry::Expiries(expired) => self.apply_expiries(id, expired)?,
            LogEntry::Checkpoint(checkpoint) => self.apply_checkpoint(id, checkpoint),
        }
        Ok(self.plain_outcome(Ok(())))
    }

    fn batch_applied(&mut self) {
        let revision = self.keyspace.revision();
        self.shared.revision.store(revision.0, Ordering::Release);
        self.publish_size();
        // Rights are published before changes, so that every event is checked against the watcher's current
        // rights.
        self.publish_auth();
        if !self.changes.is_empty() {
            self.shared
                .written
                .fetch_add(self.changes.len(), Ordering::Relaxed);
            self.shared.watches.lock().publish(&self.changes, revision);
            self.changes.clear();
        }
        self.publish_leases();
        if self.keyspace.needs_compact_step() {
            self.shared.removals.notify_one();
        }
        self.shared.migration.batch_applied(&self.keyspace);
        self.meter.batch_applied();
    }

    fn query(&mut self, query: Query) -> Answer {
        let begun = Instant::now();
        if matches!(
            query,
            Query::Lease(_) | Query::LeaseWithKeys(..) | Query::Leases(_)
        ) {
            self.shared.leases.lock().catch_up(&self.keyspace);
        }
        let answer = self.answer(query);
        self.meter.answered(begun, &answer);
        answer
    }

    fn archived_revision(&self, _applied: Index) -> u64 {
        self.keyspace.complete_revision().0.unsigned_abs()
    }

    fn segment_options(&self) -> Option<segments::Options> {
        Some(self.shared.memory.segment_options())
    }

    fn attach(&mut self, segments: Segments) {
        // Before a restore this drops the old index, so that memory need not hold both.
        self.keyspace = Keyspace::on(self.shared.memory.storage(segments.clone()));
        self.segments = Some(segments);
    }

    fn begin_snapshot(&mut self) -> View {
        View {
            snapshot: self.keyspace.begin_index_snapshot(),
            restores: self.restores,
        }
    }

    fn change_mark(&self) -> Option<u64> {
        Some(self.keyspace.change_mark()?.0.cast_unsigned())
    }

    fn begin_changes(&mut self, since: u64) -> Option<View> {
        Some(View {
            snapshot: self
                .keyspace
                .begin_changes_snapshot(Revision(since.cast_signed()))?,
            restores: self.restores,
        })
    }

    fn snapshot_chunk(&mut self, view: &mut View, max_bytes: usize) -> Result<Option<Bytes>, SnapshotError> {
        if view.restores != self.restores {
            let problem = "the keyspace was replaced by another snapshot while this snapshot was being read";
            return Err(SnapshotError(problem.to_owned()));
        }
        Ok(self.keyspace.snapshot_chunk(&mut view.snapshot, max_bytes))
    }

    fn end_snapshot(&mut self, view: View) {
        self.keyspace.end_snapshot(view.snapshot);
    }

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        let _until_it_is_over = self.meter.restoring();
        let segments = self
            .segments
            .clone()
            .expect("segments are attached before each restore");
        let restored = Keyspace::restore_on(self.shared.memory.storage(segments), chunks);
        self.keyspace = restored.map_err(|error| RestoreError::Invalid(error.to_string()))?;
        // Views of the old keyspace must not go on with the new one: see `snapshot_chunk`.
        self.restores += 1;
        // Watchers get what was not published yet from the history of the new keyspace.
        self.changes.clear();
        self.lease_events.clear();
        // A snapshot does not tell which tokens were revoked meanwhile, so all are dropped.
        self.session_events.clear();
        self.shared.sessions.lock().clear();
        self.publish_auth();
        self.shared.announced.look_at_members(&self.keyspace);
        self.shared.migration.observe(&self.keyspace);
        let revision = self.keyspace.revision();
        self.shared.revision.store(revision.0, Ordering::Release);
        self.publish_size();
        let now = self.shared.now();
        self.shared.leases.lock().restore(&self.keyspace, now);
        self.resume_watchers();
        self.shared.removals.notify_one();
        Ok(())
    }
}

/// The outcome of a command.
pub(crate) struct Outcome {
    /// The revision of the keyspace after the command.
    pub(crate) revision: Revision,
    /// The response, or the reason why the command was refused.
    pub(crate) result: Result<Response, Error>,
    /// The parts of the response that need a disk. Only the member that answers reads them.
    pub(crate) deferred: Option<DeferredReads>,
}

/// The number of changes from which they are published in the middle of a batch.
const MOST_CHANGES: usize = 10_000;
