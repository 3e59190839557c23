//! The keyspace of one process with its watchers and lease deadlines, put together as the server does it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::{
    AuthSwitch, Change, DeferredReads, Error, ExpiryProbe, KeyRange, Keyspace, LeaseClock, LeaseEvent,
    LeaseId, LogEntry, Projection, Proposal, Range, Response, Revision, Storage, WatchHub, WindowCheckpoint,
};
use quorate_node::contract::{ApplyError, RestoreError};
use quorate_raft::{Index, NodeId};
use quorate_segments::Segments;

use super::peers::Peers;
use super::reads::Read;
use super::{Model, Sizes};
use crate::invariant::Invariant::{self, EqualByRevision, KeyLeases, Permissions, RecordsReadable};
use crate::invariant::Violation;
use crate::marks::{Mark, Marks};

#[derive(derive_more::Debug)]
#[debug("Member {{ node: {node:?}, .. }}")]
pub(crate) struct Member {
    pub(super) node: NodeId,
    pub(crate) sizes: Sizes,
    pub(crate) keyspace: Keyspace,
    pub(crate) peers: Arc<Peers>,
    pub(crate) now: Duration,
    pub(super) hub: WatchHub,
    /// The reads that have left the apply thread, and are not carried out yet.
    pub(super) reads: Vec<Read>,
    /// The index at which the state was last compared with the model.
    pub(super) index: Index,
    /// The revisions that watchers needed while they were damaged and no member sent them.
    pub(super) unreadable: Vec<Revision>,
    pub(super) leases: LeaseClock,
    /// The probe that this member waits for, and the time at which it was proposed.
    pub(super) probe: Option<(ExpiryProbe, Duration)>,
    /// The time at which an entry or a snapshot was last applied.
    pub(super) applied_at: Duration,
    /// The index up to which this process replays entries from before its start.
    pub(crate) current_from: Index,
    /// The number of checkpoints that this process has applied.
    pub(super) checkpoints: u64,
    /// The value of `checkpoints` at the last grant or keep-alive of each lease.
    pub(super) renewed_at: BTreeMap<LeaseId, u64>,
    storage: Option<Storage>,
    changes: Vec<Change>,
    unchecked: Vec<Unchecked>,
    /// The entries in `unchecked` that are window checkpoints.
    unchecked_windows: BTreeMap<Index, WindowCheckpoint>,
    is_restored: bool,
}

/// An applied command with its result, and the reads that this still lacks.
type Unchecked = (Index, Proposal, Result<Response, Error>, Option<DeferredReads>);

impl Member {
    pub(crate) fn new(node: NodeId, sizes: Sizes, now: Duration) -> Self {
        Self {
            node,
            sizes,
            keyspace: Keyspace::new(),
            peers: Arc::default(),
            now,
            hub: WatchHub::new(sizes.watches, Revision::FIRST, Arc::new(|| {})),
            reads: Vec::new(),
            index: Index::ZERO,
            unreadable: Vec::new(),
            storage: None,
            leases: LeaseClock::tied_to_log(),
            probe: None,
            applied_at: now,
            current_from: Index::ZERO,
            checkpoints: 0,
            renewed_at: BTreeMap::new(),
            changes: Vec::new(),
            unchecked: Vec::new(),
            unchecked_windows: BTreeMap::new(),
            is_restored: false,
        }
    }

    pub(crate) fn attach(&mut self, segments: Segments) {
        let storage = Storage {
            cache_bytes: self.sizes.cache_bytes,
            ..Storage::new(segments)
        };
        self.keyspace = Keyspace::on(storage.clone());
        self.storage = Some(storage);
    }

    pub(crate) fn apply(&mut self, index: Index, command: Bytes) -> Result<(), ApplyError> {
        self.applied_at = self.now;
        if let Some(entry) =
            WindowCheckpoint::decode(&command).map_err(|error| ApplyError(error.to_string()))?
        {
            self.apply_window_checkpoint(index, entry);
            return Ok(());
        }
        match LogEntry::decode(command).map_err(|error| ApplyError(error.to_string()))? {
            LogEntry::Proposal(proposal) => self.apply_proposal(index, proposal),
            LogEntry::Checkpoint(checkpoint) => {
                self.checkpoints += 1;
                self.keyspace.apply_checkpoint(index.0, checkpoint);
                self.leases.observe_checkpoint(&self.keyspace, self.now);
                Ok(())
            }
            LogEntry::Expiries(_) => unreachable!("simulated leaders propose each expiry separately"),
        }
    }

    fn apply_window_checkpoint(&mut self, index: Index, entry: WindowCheckpoint) {
        self.checkpoints += 1;
        let applied = self.keyspace.apply_window_checkpoint(index.0, &entry);
        self.leases
            .observe_window_checkpoint(&self.keyspace, &applied.leases, self.now);
        self.unchecked
            .push((index, entry.renewal(), applied.result, None));
        self.unchecked_windows.insert(index, entry);
    }

    fn apply_proposal(&mut self, index: Index, proposal: Proposal) -> Result<(), ApplyError> {
        if proposal == ExpiryProbe::proposal()
            && let Some((probe, _)) = self.probe.take()
        {
            self.leases.confirm(probe);
        }
        let (applied, deferred) = self.keyspace.apply_deferring(proposal.clone());
        if let Err(error @ Error::StorageFailed(_)) = &applied.result {
            return Err(ApplyError(error.to_string()));
        }
        self.changes.extend(applied.changes);
        for event in &applied.leases {
            self.leases.observe(event, self.now);
            if let LeaseEvent::Started { id, .. } = event {
                self.renewed_at.insert(*id, self.checkpoints);
            }
        }
        self.unchecked.push((index, proposal, applied.result, deferred));
        Ok(())
    }

    pub(crate) fn batch_applied(&mut self) {
        if !self.changes.is_empty() {
            self.hub.publish(&self.changes, self.keyspace.revision());
            self.changes.clear();
        }
    }

    pub(crate) fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> Result<(), RestoreError> {
        let storage = self
            .storage
            .take()
            .expect("segments are attached before each restore");
        self.keyspace = Keyspace::restore_on(storage, chunks)
            .map_err(|error| RestoreError::Invalid(error.to_string()))?;
        self.changes.clear();
        self.leases.restore(&self.keyspace, self.now);
        self.applied_at = self.now;
        self.hub.restored(self.keyspace.revision());
        self.is_restored = true;
        Ok(())
    }

    /// Ends all streams. Their unread events keep old segments on the disk.
    pub(crate) fn close_streams(&mut self) {
        self.hub = WatchHub::new(self.sizes.watches, self.keyspace.revision(), Arc::new(|| {}));
    }

    /// Compares the new responses, and the state at `index`, with the model. No record is read, so that no damage is
    /// repaired by the check.
    pub(crate) fn check(
        &mut self,
        index: Index,
        model: &mut Model,
        marks: &mut Marks,
    ) -> Result<(), Violation> {
        for (index, proposal, result, deferred) in std::mem::take(&mut self.unchecked) {
            if result == Err(Error::PermissionDenied) {
                marks.reach(Mark::PermissionDenied);
            }
            if let Some(entry) = self.unchecked_windows.remove(&index) {
                model.open_windows(index, &entry, self.now);
            }
            let expected = model.result(index, &proposal, self.now);
            match (result, deferred, expected) {
                (Ok(response), Some(deferred), Ok(expected)) => self.reads.push(Read::Response {
                    index,
                    deferred,
                    response,
                    expected: expected.clone(),
                }),
                (result, ..) => self.check_answer(&proposal, &result, expected)?,
            }
        }
        self.index = index;
        model.last_applied = model.last_applied.max(index);
        let (state, keyspace) = (model.at(index), &self.keyspace);
        let found = (keyspace.revision(), keyspace.compacted());
        let expected = (state.revision, state.compacted);
        self.same(
            EqualByRevision,
            &"current and compacted revisions",
            &found,
            &expected,
        )?;
        let auth = keyspace.auth().status();
        let expected = (state.rights.is_on, state.rights.revision());
        let found = (auth.switch == AuthSwitch::On, auth.revision);
        self.same(Permissions, &"authentication status", &found, &expected)?;
        let leases = keyspace
            .leases()
            .map(|(id, lease)| (id, (lease.ttl_secs, lease.epoch)));
        self.same(KeyLeases, &"leases", &leases.collect(), &state.leases)?;
        self.same(
            KeyLeases,
            &"number of lease deadlines",
            &self.leases.count(),
            &state.leases.len(),
        )?;
        if self.is_restored || index.0.is_multiple_of(ENTRIES_PER_CHECK) {
            quorate_kv::invariants::check(&self.keyspace);
        }
        if std::mem::take(&mut self.is_restored) {
            self.check_keys(model, Projection::KeysOnly)?;
        }
        Ok(())
    }

    /// Compares all keys at the newest and the oldest revision, and the keys of each lease.
    pub(super) fn check_keys(&self, model: &Model, projection: Projection) -> Result<(), Violation> {
        let state = model.at(self.index);
        for at in [None, Some(state.compacted.max(Revision::FIRST))] {
            let range = Range {
                at,
                projection,
                ..Range::new(KeyRange::all())
            };
            let expected = Ok(model.range(&range, state.revision));
            self.same(EqualByRevision, &range, &self.keyspace.range(&range), &expected)?;
        }
        self.keyspace.leases().try_for_each(|(id, lease)| {
            let expected = model.attached(id, state.revision).map(|kv| kv.key.clone());
            self.same(KeyLeases, &id, &lease.keys, &expected.collect())
        })
    }

    pub(super) fn check_answer<T: Debug + PartialEq>(
        &self,
        request: &dyn Debug,
        found: &Result<T, Error>,
        expected: &Result<T, Error>,
    ) -> Result<(), Violation> {
        let is_refusal = |result: &Result<T, Error>| {
            matches!(
                result,
                Err(Error::PermissionDenied | Error::UserEmpty | Error::AuthOldRevision)
            )
        };
        match found {
            Err(error @ (Error::Unreadable(_) | Error::ResponseLost(_))) if expected.is_ok() => {
                self.check_unreadable(error)
            }
            _ if is_refusal(found) || is_refusal(expected) => {
                self.same(Permissions, request, found, expected)
            }
            _ => self.same(EqualByRevision, request, found, expected),
        }
    }

    pub(super) fn check_unreadable(&self, error: &Error) -> Result<(), Violation> {
        RecordsReadable.require(self.peers.has_missed(), || {
            format!(
                "a read failed on {} although no attempt to fetch a record from a peer has failed: {error}",
                self.node
            )
        })
    }

    pub(crate) fn same<T: Debug + PartialEq>(
        &self,
        invariant: Invariant,
        what: &dyn Debug,
        found: &T,
        expected: &T,
    ) -> Result<(), Violation> {
        invariant.require(found == expected, || self.difference(what, found, expected))
    }

    /// Shows two values around their first difference, since they can be long.
    fn difference(&self, what: &dyn Debug, found: &dyn Debug, expected: &dyn Debug) -> String {
        let [what, found, expected] = [what, found, expected].map(|value| format!("{value:?}"));
        let equal = found
            .chars()
            .zip(expected.chars())
            .take_while(|(a, b)| a == b)
            .count();
        let [found, expected] =
            [found, expected].map(|text| text.chars().skip(equal.saturating_sub(80)).collect::<String>());
        format!(
            "unexpected result on {} at index {} for {what:.200}: got {found:.300}, expected {expected:.300}",
            self.node, self.index
        )
    }
}

const ENTRIES_PER_CHECK: u64 = 16;
