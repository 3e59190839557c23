//! Answering queries. The apply thread checks rights, and answers what it has in memory. Everything that may need a
//! disk or a long walk becomes an [`Answer::Later`] over a [`Reader`] of the same state.

use std::sync::Arc;
use std::time::Instant;

use quorate::machine::segments::Segments;
use quorate::tuning::REMOVED_AT_ONCE;
use quorate_kv::{
    Action, Caller, Command, Error, KeyRange, LeaseId, Listing, Projection, Range, RangeResponse, ReadTxn,
    Reader,
};

use super::deletions::deleted_ranges;
use super::machine::{BackupView, KvMachine};
use super::query::{Answer, DeferredWork, KeyspaceStats, LeaseView, Query};
use crate::auth::{permit_leases, unwatchable};
use crate::background::catch_up::{self, CatchUpStep};
use crate::corruption::HASHED_AT_ONCE;
use crate::metrics::RemovalStep;
use crate::reply::{Origin, Unread};
use crate::translate::int64;

impl KvMachine {
    pub(super) fn answer(&mut self, query: Query) -> Answer {
        if self.keyspace.is_loading()
            && let Some(refusal) = refusal_while_loading(&query)
        {
            return refusal;
        }
        let revision = self.keyspace.revision();
        let auth = self.keyspace.auth();
        match query {
            Query::Nothing => Answer::Nothing,
            Query::Range(caller, range) => Answer::Range(self.range(&caller, &range)),
            Query::Txn(caller, txn) => self.read_txn(&caller, txn),
            Query::Reader => Answer::Reader(self.keyspace.reader()),
            Query::DeletionCost(caller, command) => self.deletion_cost(&caller, command),
            Query::ReadAhead(caller, command) => self.read_ahead(&caller, &command),
            Query::BeginHash(at) => Answer::BeginHash(self.keyspace.begin_hash_kv(at)),
            Query::HashSome(mut hashing) => {
                self.keyspace.keep_checksums(&mut hashing);
                self.later(move |reader| {
                    let step = reader.hash_step(&mut hashing, HASHED_AT_ONCE);
                    Answer::HashSome((revision, hashing, step))
                })
            }
            Query::Leases(caller) => {
                let permitted = permit_leases(&self.keyspace, &caller);
                Answer::Leases(permitted.map(|()| (revision, self.shared.leases.lock().by_expiry())))
            }
            Query::ExpiredLeases => Answer::ExpiredLeases(self.expired_leases()),
            Query::GuaranteedTtl(caller, id) => Answer::GuaranteedTtl(self.guaranteed_ttl(&caller, id)),
            Query::RenewInMemory(caller, ids, raft) => {
                Answer::RenewInMemory(self.renew_in_memory(&caller, &ids, &raft))
            }
            Query::Lease(id) => Answer::Lease(Ok((revision, self.lease_view(id)))),
            Query::LeaseWithKeys(caller, id) => {
                let permitted = self.keyspace.permit(&caller, Action::LeaseKeys(id));
                Answer::Lease(permitted.map(|()| (revision, self.lease_view(id))))
            }
            Query::Password(user) => Answer::Password((auth.status(), auth.password(&user).cloned())),
            Query::May(caller, right) => Answer::May(self.keyspace.permit(&caller, right.action())),
            Query::MayWatch(caller, keys) => Answer::May(self.keyspace.permit(&caller, Action::Read(&keys))),
            Query::Unwatchable(user, keys) => Answer::Unwatchable(unwatchable(&self.keyspace, user, keys)),
            Query::User(caller, user) => Answer::User(auth.user(&caller, &user)),
            Query::Users(caller) => Answer::Users(auth.users(&caller)),
            Query::Role(caller, role) => Answer::Role(auth.role(&caller, &role)),
            Query::Access => Answer::Access(Box::new(auth.into())),
            Query::Roles(caller) => Answer::Roles(auth.roles(&caller)),
            Query::Members => Answer::Members(self.keyspace.members().cloned().collect()),
            Query::Pairing => Answer::Pairing(Box::new(self.keyspace.pairing().cloned().unwrap_or_default())),
            Query::Alarms => Answer::Alarms(self.keyspace.alarms().collect()),
            Query::Shortage(alarm) => Answer::Shortage(self.keyspace.shortage(&alarm)),
            Query::LostVersions(known) => match self.keyspace.lost_records() {
                lost if lost == known => Answer::LostVersions(None),
                lost => self.later(move |reader| {
                    let versions = reader.lost_versions(&lost);
                    Answer::LostVersions(Some((lost, versions)))
                }),
            },
            Query::KeyspaceStats => Answer::KeyspaceStats(self.figures()),
            Query::Page(caller, keys, page) => match self.keyspace.permit(&caller, Action::Read(&keys)) {
                Ok(()) => self.later(move |reader| Answer::Page(reader.page(&page))),
                Err(error) => Answer::Page(Err(error)),
            },
            Query::BeginBackup => Answer::Backup(Ok(self.begin_backup())),
            Query::BackupBatch(mut backup, limits) => self.later(move |reader| {
                let batch = reader.backup_batch(&mut backup, limits);
                Answer::BackupBatch((backup, batch))
            }),
            Query::RemoveCompacted => Answer::DeferredWork(self.remove_compacted()),
            Query::CatchUp => Answer::CatchUp(self.catch_up()),
        }
    }

    /// Leaves the answer to another thread, which sees the state as it is now.
    fn later(&self, answer: impl FnOnce(&Reader) -> Answer + Send + Sync + 'static) -> Answer {
        let (reader, meter) = (self.keyspace.reader(), self.meter.clone());
        Answer::Later(Box::new(move || {
            let begun = Instant::now();
            let answer = answer(&reader);
            meter.answered(begun, &answer);
            answer
        }))
    }

    fn range(&self, caller: &Caller, range: &Range) -> Result<(RangeResponse, Option<Box<Unread>>), Error> {
        // Checked on the state that is read, so that no change of users can come in between (ADR 0014).
        self.keyspace.permit(caller, Action::Read(&range.keys))?;
        if let Some(response) = self.keyspace.range_at_once(range) {
            return Ok((response, None));
        }
        let reader = self.keyspace.reader();
        let response = RangeResponse::unread(reader.revision());
        Ok((response, unread(vec![reader.list(range)?], reader)))
    }

    fn read_txn(&self, caller: &Caller, txn: Arc<ReadTxn>) -> Answer {
        let permitted = self.keyspace.permit(caller, Action::ReadTxn(&txn));
        match permitted
            .map(|()| self.keyspace.read_txn_at_once(&txn))
            .transpose()
        {
            Some(response) => Answer::Txn(response.map(|response| (response, None))),
            None => self.later(move |reader| {
                let listed = reader.list_txn(&txn);
                Answer::Txn(listed.map(|(response, listings)| (response, unread(listings, reader.clone()))))
            }),
        }
    }

    fn deletion_cost(&self, caller: &Caller, command: Box<Command>) -> Answer {
        match self.keyspace.permit(caller, Action::Apply(&command)) {
            Ok(()) => self.later(move |reader| {
                Answer::DeletionCost(Ok(reader.deletion_cost(&deleted_ranges(&command))))
            }),
            Err(error) => Answer::DeletionCost(Err(error)),
        }
    }

    fn read_ahead(&self, caller: &Caller, command: &Command) -> Answer {
        // A caller without the rights must not learn from the delay that a key exists.
        let permitted = self.keyspace.permit(caller, Action::Apply(command)).ok();
        let Some(values) = permitted.and_then(|()| self.keyspace.read_ahead(command)) else {
            return Answer::ReadAhead(Ok(()));
        };
        Answer::Later(Box::new(move || Answer::ReadAhead(values.try_read())))
    }

    fn guaranteed_ttl(&self, caller: &Caller, id: LeaseId) -> Option<i64> {
        let renewal = Command::LeaseRenew { ids: vec![id] };
        self.keyspace.permit(caller, Action::Apply(&renewal)).ok()?;
        self.shared.leases.lock().guaranteed_ttl(&self.keyspace, id)
    }

    fn lease_view(&self, id: LeaseId) -> Option<LeaseView> {
        let lease = self.keyspace.lease(id)?;
        let clock = self.shared.leases.lock();
        let left = clock.remaining(id, self.shared.now())?;
        let may_overstate = clock.may_overstate(id);
        drop(clock);
        Some(LeaseView {
            granted_secs: lease.ttl_secs,
            left_secs: int64(left.as_secs()),
            may_overstate,
            keys: lease.keys.iter().cloned().collect(),
        })
    }

    fn figures(&self) -> KeyspaceStats {
        let size = self.keyspace.size();
        let stored = size
            .total_bytes
            .saturating_sub(self.keyspace.last_deletions().bytes);
        KeyspaceStats {
            revision: self.keyspace.revision(),
            compacted: self.keyspace.compacted(),
            keys: int64(size.keys),
            total_bytes: int64(EMPTY_BYTES + stored),
            live_bytes: int64(size.live_bytes),
            history_bytes: int64(stored.saturating_sub(size.live_bytes)),
            index_bytes: int64(self.keyspace.index_bytes()),
            files: self.segments.as_ref().map(Segments::usage).unwrap_or_default(),
            alarms: self.keyspace.alarms().collect(),
        }
    }

    fn begin_backup(&self) -> BackupView {
        BackupView {
            backup: self.keyspace.begin_backup(),
            members: self.keyspace.members().cloned().collect(),
            applied: self.applied,
        }
    }

    /// Removes a limited part of the compacted history.
    fn remove_compacted(&mut self) -> DeferredWork {
        if !self.keyspace.needs_compact_step() {
            return DeferredWork::Done;
        }
        let (begun, before) = (Instant::now(), self.keyspace.size());
        let can_go_on = self.keyspace.compact_step(REMOVED_AT_ONCE);
        let is_more_left = self.keyspace.needs_compact_step();
        self.meter.removed(&RemovalStep {
            begun,
            before,
            after: self.keyspace.size(),
            is_more_left,
        });
        // Writes may fit into the quota again before the whole removal has ended.
        self.publish_size();
        match (is_more_left, can_go_on) {
            (true, true) => DeferredWork::Left,
            (true, false) => DeferredWork::Blocked,
            (false, _) => DeferredWork::Done,
        }
    }

    /// Begins to send a part of history to watchers that need it.
    fn catch_up(&self) -> CatchUpStep {
        let request = self.shared.watches.lock().next_catch_up();
        let Some(request) = request else {
            return CatchUpStep::Done;
        };
        let reader = self.keyspace.reader();
        if !self.keyspace.is_recent(request.from()) {
            return CatchUpStep::Unread(Box::new((reader, request)));
        }
        // The last part is read here. On another thread a watcher would never reach the commands that keep coming.
        let history = reader.history(request.keys(), request.from(), &catch_up::limits(&self.shared));
        catch_up::deliver(&self.shared, request, history);
        CatchUpStep::Delivered
    }
}

/// The answer to a query that would expose an incomplete replica. Reads that began earlier keep their complete revision.
fn refusal_while_loading(query: &Query) -> Option<Answer> {
    let error = Error::Incomplete;
    match query {
        Query::Range(_, range) if is_revision_probe(range) => None,
        Query::Range(..) => Some(Answer::Range(Err(error))),
        Query::Txn(..) => Some(Answer::Txn(Err(error))),
        Query::Page(..) => Some(Answer::Page(Err(error))),
        Query::BeginHash(_) => Some(Answer::BeginHash(Err(error))),
        Query::Leases(_) => Some(Answer::Leases(Err(error))),
        Query::Lease(_) | Query::LeaseWithKeys(..) => Some(Answer::Lease(Err(error))),
        Query::RenewInMemory(..) => Some(Answer::RenewInMemory(None)),
        Query::BeginBackup => Some(Answer::Backup(Err(error))),
        // The watchers stay queued until the keyspace is complete.
        Query::CatchUp => Some(Answer::CatchUp(CatchUpStep::Done)),
        Query::Nothing
        | Query::Reader
        | Query::DeletionCost(..)
        | Query::ReadAhead(..)
        | Query::HashSome(_)
        | Query::ExpiredLeases
        | Query::GuaranteedTtl(..)
        | Query::Password(_)
        | Query::May(..)
        | Query::MayWatch(..)
        | Query::Unwatchable(..)
        | Query::User(..)
        | Query::Users(_)
        | Query::Role(..)
        | Query::Roles(_)
        | Query::Access
        | Query::Members
        | Query::Alarms
        | Query::Pairing
        | Query::Shortage(_)
        | Query::LostVersions(_)
        | Query::KeyspaceStats
        | Query::BackupBatch(..)
        | Query::RemoveCompacted => None,
    }
}

/// True for the read by which the replicator learns a cluster's ID and revision.
fn is_revision_probe(range: &Range) -> bool {
    range.projection == Projection::CountOnly && matches!(&range.keys, KeyRange::Single(key) if key == "\0")
}

/// The listings of all ranges of a read.
fn unread(listings: Vec<Listing>, reader: Reader) -> Option<Box<Unread>> {
    Some(Box::new(Unread {
        listings: listings.into_iter().enumerate().collect(),
        reader: Some(reader),
        origin: Origin::Read,
    }))
}

/// The approximate size of a keyspace without keys.
const EMPTY_BYTES: usize = 4 << 10;
