//! The replicated state. [`Keyspace::apply`] is the only way to change it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::follow::Pairing;
use crate::lease::Leases;
use crate::log::{RevisionLog, Storage};
use crate::reader::IN_MEMORY;
use crate::store::Store;
use crate::sweep::Sweep;
use crate::writer::Writer;
use crate::{
    Action, Alarm, AlarmAction, AlarmKind, Announcement, Applied, Assign, AuthStore, Change, Command,
    Compacted, DeferredReads, DeleteRange, Error, Features, HistoryBatch, HistoryLimits, KeyRanges, Lease,
    LeaseEvent, LeaseId, Member, MemberId, Proposal, Put, Range, RangeResponse, Renewal, Resource, Response,
    Revision, RevokeCause, StoreSize, TokenEvent, Txn, check,
};

/// The replicated state: keys with their history, leases, members, alarms, users and roles.
///
/// - Only [`Keyspace::apply`] and the entries of a [follower](crate::follow) change what can be observed.
/// - [`Keyspace::compact_step`] only frees room. Members may call it at different times.
#[derive(Debug)]
pub struct Keyspace {
    pub(crate) store: Store,
    pub(crate) sweep: Sweep,
    pub(crate) leases: Leases,
    pub(crate) members: BTreeMap<MemberId, Member>,
    /// The features of the members that have announced any.
    pub(crate) features: BTreeMap<MemberId, Features>,
    pub(crate) alarms: BTreeSet<Alarm>,
    /// The resources that members with the alarm [`AlarmKind::NoSpace`] have reported. They do not affect the result
    /// of any command.
    pub(crate) shortages: BTreeMap<MemberId, Resource>,
    pub(crate) auth: AuthStore,
    pub(crate) pairing: Option<Pairing>,
    /// A handle that every open snapshot, backup and checksum clones. While there are clones, compactions remove
    /// nothing.
    pub(crate) snapshots: Arc<()>,
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::new()
    }
}

impl Keyspace {
    /// Creates an empty keyspace in memory, at [`Revision::FIRST`].
    #[must_use]
    pub fn new() -> Self {
        Self::around(Store::new(RevisionLog::in_memory()))
    }

    /// Creates an empty keyspace that keeps its values and history in `storage`, which must be empty.
    #[must_use]
    pub fn on(storage: Storage) -> Self {
        Self::around(Store::new(RevisionLog::on(storage)))
    }

    /// Creates a keyspace that has nothing but keys. Some of their versions may be compacted and not yet removed.
    pub(crate) fn around(store: Store) -> Self {
        Self {
            store,
            sweep: Sweep::done_to(Revision::NOTHING_COMPACTED),
            leases: Leases::default(),
            members: BTreeMap::new(),
            features: BTreeMap::new(),
            alarms: BTreeSet::new(),
            shortages: BTreeMap::new(),
            auth: AuthStore::default(),
            pairing: None,
            snapshots: Arc::new(()),
        }
    }

    /// Applies one committed command. Every command is acceptable: one that is impossible, or not allowed for its
    /// caller, is answered with an error and changes nothing.
    pub fn apply(&mut self, proposal: impl Into<Proposal>) -> Applied {
        let (mut applied, deferred) = self.apply_deferring(proposal);
        if let Some(deferred) = deferred {
            applied.result = applied.result.and_then(|response| deferred.complete(response));
        }
        applied
    }

    /// As [`Self::apply`], but reads no file for the response. If that leaves parts of it empty, they are returned too.
    /// Then a client must only get the result of [`DeferredReads::complete`].
    pub fn apply_deferring(&mut self, proposal: impl Into<Proposal>) -> (Applied, Option<DeferredReads>) {
        let Proposal { caller, command } = proposal.into();
        // The right is checked on the state that the command changes. Users may have changed since it was
        // proposed.
        let permitted = self.permit(&caller, Action::Apply(&command));
        self.apply_if(permitted.and_then(|()| self.check_open(&command)), command)
    }

    /// As [`Self::apply_deferring`], for a command that [`Self::admit_follower`] has returned.
    #[doc(hidden)]
    pub fn apply_followed(&mut self, proposal: Proposal) -> (Applied, Option<DeferredReads>) {
        self.apply_if(Ok(()), proposal.command)
    }

    #[inline]
    fn apply_if(
        &mut self,
        permitted: Result<(), Error>,
        command: Command,
    ) -> (Applied, Option<DeferredReads>) {
        let mut effects = Effects::default();
        let result = permitted.and_then(|()| self.execute(command, &mut effects));
        let applied = Applied {
            revision: self.store.revision(),
            result,
            changes: effects.changes,
            leases: effects.leases,
            sessions: effects.sessions,
        };
        (applied, effects.deferred)
    }

    /// Reads keys.
    ///
    /// # Errors
    /// [`Error::EmptyKey`]; [`Error::FutureRevision`] and [`Error::Compacted`] if the requested revision cannot be
    /// read. On [`Storage`], also [`Error::Unreadable`] and [`Error::ResponseTooLarge`].
    pub fn range(&self, range: &Range) -> Result<RangeResponse, Error> {
        self.reader().range(range)
    }

    /// As [`Self::range`], if that succeeds without a disk and without a long walk. Otherwise ask a
    /// [`crate::Reader`].
    #[must_use]
    pub fn range_at_once(&self, range: &Range) -> Option<RangeResponse> {
        range.check(&self.store).ok()?;
        range.read_at_once(&self.store, &mut self.store.response_budget())
    }

    /// True if the history from this revision on can be read without a disk.
    #[must_use]
    pub fn is_recent(&self, from: Revision) -> bool {
        from > self.revision() || self.store.log.is_recent(from)
    }

    /// Returns the changes of `keys` from the revision `from` on, in order. A revision is never cut in two. If a
    /// limit ends the batch early, the next one begins after [`HistoryBatch::through`].
    ///
    /// # Errors
    /// If `from` is before the compacted revision.
    ///
    /// # Panics
    /// If the keyspace is on [`crate::Storage`] and a record cannot be read. [`crate::Reader::history`] returns an error instead.
    pub fn history(
        &self,
        keys: &KeyRanges,
        from: Revision,
        limits: &HistoryLimits,
    ) -> Result<HistoryBatch, Compacted> {
        match self.store.history(keys, from, limits) {
            Err(Error::Compacted { compacted }) => Err(Compacted { compacted }),
            batch => Ok(batch.expect(IN_MEMORY)),
        }
    }

    /// The newest revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.store.revision()
    }

    /// The oldest revision that can be read; [`Revision::NOTHING_COMPACTED`] before the first compaction.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.store.compacted()
    }

    /// The number of keys and versions, and the bytes that they take.
    #[must_use]
    pub fn size(&self) -> StoreSize {
        self.store.size()
    }

    /// The bytes that count against the quota: keys with the history that is kept, and leases.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.size().total_bytes + self.leases.bytes()
    }

    /// The memory that grows with the keyspace even on [`Storage`], in bytes: its index, the engine's tables, and
    /// leases with room to delete their keys.
    #[must_use]
    pub fn index_bytes(&self) -> usize {
        self.store.index.memory() + self.size().versions * TABLE_BYTES + self.leases.bytes() * LEASE_WEIGHT
    }

    /// The lease with this id, if it exists.
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(id)
    }

    /// All leases, by id.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter()
    }

    /// The members that have published themselves, by id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// The features of the members that have published themselves, by id.
    pub fn features(&self) -> impl Iterator<Item = (MemberId, Features)> {
        let known = |id| self.features.get(id).copied().unwrap_or_default();
        self.members.keys().map(move |id| (*id, known(id)))
    }

    /// The raised alarms, in order.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.alarms.iter().copied()
    }

    /// The resource whose shortage has led to this alarm. `None` if the alarm has another cause, an operator raised
    /// it, or release 0.1.0 logged it.
    #[must_use]
    pub fn shortage(&self, alarm: &Alarm) -> Option<Resource> {
        let resource = self.shortages.get(&alarm.member).copied();
        resource.filter(|_| alarm.kind == AlarmKind::NoSpace)
    }

    /// Users, roles and permissions.
    #[must_use]
    pub fn auth(&self) -> &AuthStore {
        &self.auth
    }

    /// True if a compaction has left versions to remove.
    #[must_use]
    pub fn needs_compact_step(&self) -> bool {
        self.sweep.is_needed(&self.store)
    }

    /// Removes up to about `budget` versions that compactions have made unreadable. Returns true if there are more
    /// to remove. While a snapshot or an earlier reader needs them, nothing is removed and the result is false.
    pub fn compact_step(&mut self, budget: usize) -> bool {
        // Other threads can only drop their handles meanwhile, which delays the removal at worst.
        let snapshot_open = Arc::strong_count(&self.snapshots) > 1;
        !snapshot_open && self.sweep.step(&mut self.store, budget.max(1))
    }

    fn execute(&mut self, command: Command, effects: &mut Effects) -> Result<Response, Error> {
        self.check_alarms(&command)?;
        match command {
            Command::Put(put) => self.put(&put, effects),
            Command::DeleteRange(delete) => self.delete_range(&delete, effects),
            Command::Txn(txn) => self.txn(&txn, effects),
            Command::Compact { revision } => self
                .sweep
                .compact(&mut self.store, revision)
                .map(|()| Response::Compact),
            Command::LeaseGrant { id, ttl_secs } => self.lease_grant(id, ttl_secs, effects),
            Command::LeaseRevoke { id, cause } => self.lease_revoke(id, cause, effects),
            Command::LeaseRenew { ids } => Ok(self.lease_renew(&ids, effects)),
            Command::PublishMember(member) => {
                // Release 0.1.0 logged this command, and had no features.
                self.features.remove(&member.id);
                self.members.insert(member.id, member);
                Ok(Response::PublishMember)
            }
            Command::Announce(Announcement { member, features, .. }) => {
                self.features.insert(member.id, features);
                self.members.insert(member.id, member);
                Ok(Response::PublishMember)
            }
            Command::Alarm { action, alarm } => Ok(self.alarm(action, alarm)),
            Command::ReportShortage { member, resource } => {
                self.shortages.insert(member, resource);
                let kind = AlarmKind::NoSpace;
                Ok(self.alarm(AlarmAction::Activate, Alarm { member, kind }))
            }
            Command::Auth(auth) => self
                .auth
                .apply(auth, &mut effects.sessions)
                .map(|()| Response::Auth),
        }
    }

    /// Refuses commands that a raised alarm forbids.
    fn check_alarms(&self, command: &Command) -> Result<(), Error> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        let writes = match command {
            Command::Put(_)
            | Command::LeaseGrant { .. }
            | Command::Txn(_)
            | Command::DeleteRange(_)
            | Command::Compact { .. }
            | Command::LeaseRevoke { .. } => true,
            Command::LeaseRenew { .. }
            | Command::PublishMember(_)
            | Command::Announce(_)
            | Command::Alarm { .. }
            | Command::ReportShortage { .. }
            | Command::Auth(_) => false,
        };
        let raised = |kind| self.alarms.iter().any(|alarm| alarm.kind == kind);
        if writes && raised(AlarmKind::Corrupt) {
            Err(Error::Corrupt)
        } else if command.may_grow() && raised(AlarmKind::NoSpace) {
            Err(Error::NoSpace)
        } else {
            Ok(())
        }
    }

    fn put(&mut self, put: &Put, effects: &mut Effects) -> Result<Response, Error> {
        check::put(put)?;
        self.check_put(put)?;
        let mut writer = self.writer(&mut effects.changes);
        let response = writer.put(put)?;
        effects.deferred = writer.finish();
        Ok(Response::Put(response))
    }

    fn delete_range(&mut self, delete: &DeleteRange, effects: &mut Effects) -> Result<Response, Error> {
        check::keys(&delete.keys)?;
        let mut writer = self.writer(&mut effects.changes);
        let response = writer.delete_range(delete)?;
        effects.deferred = writer.finish();
        Ok(Response::DeleteRange(response))
    }

    fn txn(&mut self, txn: &Txn, effects: &mut Effects) -> Result<Response, Error> {
        check::check_committed(txn)?;
        self.run_txn(txn, effects).map(Response::Txn)
    }

    fn lease_grant(&mut self, id: LeaseId, ttl_secs: i64, effects: &mut Effects) -> Result<Response, Error> {
        check::ttl(ttl_secs)?;
        effects.leases.push(self.leases.grant(id, ttl_secs)?);
        Ok(Response::LeaseGrant { id, ttl_secs })
    }

    /// Ends a lease and deletes its keys, in order, in one revision.
    fn lease_revoke(
        &mut self,
        id: LeaseId,
        cause: RevokeCause,
        effects: &mut Effects,
    ) -> Result<Response, Error> {
        let lease = self.leases.revoke(id, cause)?;
        let mut writer = self.writer(&mut effects.changes);
        // `revoke` has taken the lease out with all its keys, so deleting them does not change any lease.
        for key in &lease.keys {
            writer.delete(key)?;
        }
        effects.leases.push(LeaseEvent::Ended { id });
        effects.deferred = writer.finish();
        Ok(Response::LeaseRevoke)
    }

    fn lease_renew(&mut self, ids: &[LeaseId], effects: &mut Effects) -> Response {
        let renew = |&id: &LeaseId| {
            let event = self.leases.renew(id);
            effects.leases.extend(event);
            Renewal {
                id,
                ttl_secs: event
                    .and_then(|_| self.leases.get(id))
                    .map(|lease| lease.ttl_secs),
            }
        };
        Response::LeaseRenew(ids.iter().map(renew).collect())
    }

    fn alarm(&mut self, action: AlarmAction, alarm: Alarm) -> Response {
        let changed = match action {
            AlarmAction::Activate => {
                // As in etcd, an alarm that was raised before is returned like a new one.
                self.alarms.insert(alarm);
                true
            }
            AlarmAction::Deactivate => {
                if alarm.kind == AlarmKind::NoSpace {
                    self.shortages.remove(&alarm.member);
                }
                self.alarms.remove(&alarm)
            }
        };
        Response::Alarm(changed.then_some(alarm).into_iter().collect())
    }

    /// Refuses a put that is impossible in this state.
    pub(crate) fn check_put(&self, put: &Put) -> Result<(), Error> {
        self.check_lease(put)?;
        self.check_kept(put)
    }

    /// Refuses a put in a transaction that is impossible in this state. If both checks fail, etcd reports the
    /// other error here than for a plain put.
    pub(crate) fn check_put_within(&self, put: &Put) -> Result<(), Error> {
        self.check_kept(put)?;
        self.check_lease(put)
    }

    fn check_lease(&self, put: &Put) -> Result<(), Error> {
        match put.lease {
            Assign::Set(Some(lease)) if self.leases.get(lease).is_none() => Err(Error::LeaseNotFound(lease)),
            Assign::Set(_) | Assign::Keep => Ok(()),
        }
    }

    fn check_kept(&self, put: &Put) -> Result<(), Error> {
        let keeps = put.value == Assign::Keep || put.lease == Assign::Keep;
        match keeps && self.store.latest(&put.key).is_none() {
            true => Err(Error::KeyNotFound),
            false => Ok(()),
        }
    }

    pub(crate) fn writer<'a>(&'a mut self, changes: &'a mut Vec<Change>) -> Writer<'a> {
        Writer::new(&mut self.store, &mut self.leases, changes)
    }
}

/// The effects of a command besides its response.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) changes: Vec<Change>,
    pub(crate) deferred: Option<DeferredReads>,
    leases: Vec<LeaseEvent>,
    sessions: Vec<TokenEvent>,
}

/// The memory in which the storage engine notes the location of one record.
const TABLE_BYTES: usize = 4;
/// The keys of a lease are deleted in one revision, which takes several times their memory and cannot be refused.
const LEASE_WEIGHT: usize = 5;
