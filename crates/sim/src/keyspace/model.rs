//! The right answers: a second keyspace that forgets nothing, and has neither files nor snapshots.
//!
//! It shares only the types of requests and responses with production's. It applies a command when the first member
//! has done so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::{
    Access, Assign, Command, Compare, DeleteRange, DeleteRangeResponse, Error, Event, KeyRange, KeyValue,
    LeaseEpoch, LeaseId, Op, OpResponse, Operand, Projection, Proposal, Put, PutResponse, Range,
    RangeResponse, Relation, Renewal, Response, Revision, RevokeCause, Txn, TxnResponse, WindowCheckpoint,
};
use quorate_raft::Index;

use super::keep_alives::KeepAlives;
use super::rights::Rights;

/// The whole history of a cluster's keyspace.
#[derive(Debug)]
pub(crate) struct Model {
    pub(super) newest: State,
    states: BTreeMap<Index, State>,
    results: BTreeMap<Index, Result<Response, Error>>,
    events: Vec<Event>,
    /// The positions of each key's events in `events`.
    keys: BTreeMap<Bytes, Vec<usize>>,
    /// The earliest time at which each epoch of a lease may expire.
    pub(super) deadlines: BTreeMap<LeaseEpoch, Duration>,
    /// The highest index that any member has applied.
    pub(crate) last_applied: Index,
    pub(super) keep_alives: KeepAlives,
}

/// Everything but the keys, at one index of the log.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    /// The time to live and the epoch of each lease.
    pub(super) leases: BTreeMap<LeaseId, (i64, LeaseEpoch)>,
    pub(super) rights: Arc<Rights>,
}

impl State {
    pub(super) fn check_readable(&self, at: Option<Revision>) -> Result<(), Error> {
        let (current, compacted) = (self.revision, self.compacted);
        match at {
            Some(at) if at > current => Err(Error::FutureRevision { current }),
            Some(at) if at < compacted => Err(Error::Compacted { compacted }),
            _ => Ok(()),
        }
    }
}

impl Model {
    pub(crate) fn new() -> Self {
        let newest = State {
            revision: Revision::FIRST,
            compacted: Revision::NOTHING_COMPACTED,
            leases: BTreeMap::new(),
            rights: Arc::default(),
        };
        Self {
            states: [(Index::ZERO, newest.clone())].into(),
            newest,
            results: BTreeMap::new(),
            events: Vec::new(),
            keys: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            last_applied: Index::ZERO,
            keep_alives: KeepAlives::default(),
        }
    }

    /// A command that cannot be applied without the values of all keys.
    pub(crate) fn use_of_all_values(&self) -> Proposal {
        let live = self.keys.keys().filter(|key| self.latest(key).is_some());
        let keep = |key: &Bytes| {
            let mut put = Put::new(key.clone(), Bytes::new());
            put.value = Assign::Keep;
            Op::Put(put)
        };
        let command = Command::Txn(Txn {
            compares: Vec::new(),
            success: live.map(keep).collect(),
            failure: Vec::new(),
        });
        let caller = quorate_kv::Caller::Member;
        Proposal { caller, command }
    }

    /// The command that compacts all history.
    pub(crate) fn compaction(&self) -> Proposal {
        let revision = self.newest.revision;
        Proposal {
            caller: quorate_kv::Caller::Member,
            command: Command::Compact { revision },
        }
    }

    /// The next command on the way to a keyspace without keys and history; none if it has neither.
    pub(crate) fn step_to_empty(&self) -> Option<Proposal> {
        let State {
            revision, compacted, ..
        } = self.newest;
        if self.keys.keys().all(|key| self.latest(key).is_none()) {
            return (compacted < revision).then(|| self.compaction());
        }
        Some(Proposal {
            caller: quorate_kv::Caller::Member,
            command: Command::DeleteRange(DeleteRange {
                keys: KeyRange::all(),
                prev_kv: false,
            }),
        })
    }

    pub(super) fn at(&self, index: Index) -> &State {
        let last = self.states.range(..=index).next_back();
        last.expect("there is a state at index 0").1
    }

    /// The result of the command at `index`, which is applied if it is new.
    pub(super) fn result(
        &mut self,
        index: Index,
        proposal: &Proposal,
        now: Duration,
    ) -> &Result<Response, Error> {
        if !self.results.contains_key(&index) {
            let result = self
                .permit(proposal)
                .and_then(|()| self.execute(&proposal.command, now));
            self.newest.revision = self.written();
            self.states.insert(index, self.newest.clone());
            self.results.insert(index, result);
        }
        &self.results[&index]
    }

    /// Applies the window checkpoint at `index` if it is new. It starts new epochs, but promises no additional time.
    pub(super) fn open_windows(&mut self, index: Index, entry: &WindowCheckpoint, now: Duration) {
        if self.results.contains_key(&index) {
            return;
        }
        let before = self.newest.leases.clone();
        self.result(index, &entry.renewal(), now);
        for (id, (_, epoch)) in before {
            self.deadlines
                .insert(self.newest.leases[&id].1, self.deadlines[&epoch]);
        }
    }

    /// The events from one revision up to and including another.
    pub(super) fn events(&self, from: Revision, through: Revision) -> &[Event] {
        let rest = &self.events[self.events.partition_point(|event| event.revision() < from)..];
        &rest[..rest.partition_point(|event| event.revision() <= through)]
    }

    pub(super) fn read(&self, range: &Range, state: &State) -> Result<RangeResponse, Error> {
        state.check_readable(range.at)?;
        Ok(self.range(range, state.revision))
    }

    /// The response of a keyspace at `revision` to a range that can be read.
    pub(super) fn range(&self, range: &Range, revision: Revision) -> RangeResponse {
        let mut kvs = self.alive(&range.keys, range.at.unwrap_or(revision));
        let count = kvs.len();
        kvs.truncate(range.limit.map_or(count, usize::from));
        if range.projection == Projection::KeysOnly {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        let more = kvs.len() < count;
        RangeResponse {
            revision,
            kvs,
            more,
            count,
        }
    }

    pub(super) fn alive(&self, keys: &KeyRange, at: Revision) -> Vec<KeyValue> {
        let within = self
            .keys
            .range(keys.to_pair().0..)
            .take_while(|(key, _)| keys.contains(key));
        within
            .filter_map(|(_, positions)| self.version(positions, at))
            .cloned()
            .collect()
    }

    pub(super) fn latest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.version(self.keys.get(key)?, self.written())
    }

    pub(super) fn attached(&self, lease: LeaseId, at: Revision) -> impl Iterator<Item = &KeyValue> {
        let alive = self
            .keys
            .values()
            .filter_map(move |positions| self.version(positions, at));
        alive.filter(move |kv| kv.lease == Some(lease))
    }

    fn version(&self, positions: &[usize], at: Revision) -> Option<&KeyValue> {
        let mut events = positions.iter().map(|position| &self.events[*position]);
        match events.rfind(|event| event.revision() <= at)? {
            Event::Put { kv, .. } => Some(kv),
            Event::Delete { .. } => None,
        }
    }

    /// The last revision with an event, even if its command is not finished.
    fn written(&self) -> Revision {
        self.events.last().map_or(Revision::FIRST, Event::revision)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "all other commands are for root")]
    fn permit(&self, Proposal { caller, command }: &Proposal) -> Result<(), Error> {
        let needs = match command {
            Command::Put(put) => self.needs(&Op::Put(put.clone())),
            Command::DeleteRange(delete) => self.needs(&Op::DeleteRange(delete.clone())),
            Command::Txn(txn) => self.needs(&Op::Txn(txn.clone())),
            Command::LeaseGrant { .. } => Vec::new(),
            // Only a leader proposes an expiry, and in nobody's name.
            Command::LeaseRevoke {
                cause: RevokeCause::Expired { .. },
                ..
            } => return Ok(()),
            Command::LeaseRevoke { id, .. } => self.lease_needs(*id),
            Command::LeaseRenew { ids } => ids.iter().flat_map(|id| self.lease_needs(*id)).collect(),
            _ => vec![(Access::Write, KeyRange::all())],
        };
        self.newest.rights.permit(caller, &needs)
    }

    fn needs(&self, op: &Op) -> Vec<(Access, KeyRange)> {
        let write = |keys: KeyRange, prev_kv: bool| {
            let read = prev_kv.then(|| (Access::Read, keys.clone()));
            read.into_iter().chain([(Access::Write, keys)])
        };
        match op {
            Op::Range(range) => vec![(Access::Read, range.keys.clone())],
            Op::DeleteRange(delete) => write(delete.keys.clone(), delete.prev_kv).collect(),
            Op::Put(put) => {
                let of_lease = new_lease(put).into_iter().flat_map(|id| self.lease_needs(id));
                write(KeyRange::Single(put.key.clone()), put.prev_kv)
                    .chain(of_lease)
                    .collect()
            }
            Op::Txn(txn) => {
                let compared = txn
                    .compares
                    .iter()
                    .map(|compare| (Access::Read, compare.keys.clone()));
                let ops = txn.success.iter().chain(&txn.failure);
                ops.flat_map(|op| self.needs(op)).chain(compared).collect()
            }
        }
    }

    fn lease_needs(&self, id: LeaseId) -> Vec<(Access, KeyRange)> {
        let attached = self.attached(id, self.written());
        attached
            .map(|kv| (Access::Write, KeyRange::Single(kv.key.clone())))
            .collect()
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the workload has no other commands"
    )]
    fn execute(&mut self, command: &Command, now: Duration) -> Result<Response, Error> {
        Ok(match *command {
            Command::Put(ref put) => {
                self.check_lease(put).and(self.check_kept(put))?;
                Response::Put(self.put(put))
            }
            Command::DeleteRange(ref delete) => Response::DeleteRange(self.delete_range(delete)),
            Command::Txn(ref txn) => Response::Txn(self.txn(txn)?),
            Command::Compact { revision } => {
                self.newest.check_readable(Some(revision))?;
                self.newest.check_readable(Some(revision.prev()))?;
                self.newest.compacted = revision;
                Response::Compact
            }
            Command::LeaseGrant { id, .. } if self.newest.leases.contains_key(&id) => {
                return Err(Error::LeaseExists(id));
            }
            Command::LeaseGrant { id, ttl_secs } => {
                self.keep_alives.forget(id);
                self.start_lease(id, ttl_secs, now);
                Response::LeaseGrant { id, ttl_secs }
            }
            Command::LeaseRenew { ref ids } => {
                Response::LeaseRenew(ids.iter().map(|id| self.renew(*id, now)).collect())
            }
            Command::LeaseRevoke { id, cause } => {
                let (_, epoch) = *self.newest.leases.get(&id).ok_or(Error::LeaseNotFound(id))?;
                if ![RevokeCause::Requested, RevokeCause::Expired { epoch }].contains(&cause) {
                    return Err(Error::LeaseRenewed(id));
                }
                self.newest.leases.remove(&id);
                if cause == RevokeCause::Requested {
                    self.keep_alives.forget(id);
                }
                let attached: Vec<KeyValue> = self.attached(id, self.written()).cloned().collect();
                self.delete(&attached);
                Response::LeaseRevoke
            }
            Command::Auth(ref auth) => {
                Arc::make_mut(&mut self.newest.rights).apply(auth.clone())?;
                Response::Auth
            }
            _ => unreachable!("the workload has no {command:?}"),
        })
    }

    fn renew(&mut self, id: LeaseId, now: Duration) -> Renewal {
        let ttl_secs = self.newest.leases.get(&id).map(|lease| lease.0);
        if let Some(ttl_secs) = ttl_secs {
            self.start_lease(id, ttl_secs, now);
        }
        Renewal { id, ttl_secs }
    }

    fn start_lease(&mut self, id: LeaseId, ttl_secs: i64, now: Duration) {
        let epoch = LeaseEpoch(self.deadlines.len() as u64 + 1);
        self.deadlines
            .insert(epoch, now + Duration::from_secs(ttl_secs.unsigned_abs()));
        self.newest.leases.insert(id, (ttl_secs, epoch));
    }

    fn txn(&mut self, txn: &Txn) -> Result<TxnResponse, Error> {
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let mut of_ranges = Ok(());
        for op in ops {
            match op {
                Op::Put(put) => self.check_kept(put).and(self.check_lease(put))?,
                Op::Range(range) => of_ranges = of_ranges.and(self.newest.check_readable(range.at)),
                Op::DeleteRange(_) | Op::Txn(_) => {}
            }
        }
        of_ranges?;
        let run = |op: &Op| match op {
            Op::Range(range) => OpResponse::Range(self.range(range, self.written())),
            Op::Put(put) => OpResponse::Put(self.put(put)),
            Op::DeleteRange(delete) => OpResponse::DeleteRange(self.delete_range(delete)),
            Op::Txn(_) => unreachable!("the workload nests no transactions"),
        };
        Ok(TxnResponse {
            responses: ops.iter().map(run).collect(),
            revision: self.written(),
            succeeded,
        })
    }

    /// The workload compares single keys, and only for equality.
    fn holds(&self, compare: &Compare) -> bool {
        assert_eq!(compare.relation, Relation::Equal);
        let kv = self.latest(&compare.keys.to_pair().0);
        match &compare.operand {
            Operand::Version(version) => kv.map_or(0, |kv| kv.version) == *version,
            Operand::Create(revision) => kv.map_or(0, |kv| kv.create_revision.0) == revision.0,
            Operand::Mod(revision) => kv.map_or(0, |kv| kv.mod_revision.0) == revision.0,
            Operand::Value(value) => kv.is_some_and(|kv| kv.value == value),
            Operand::Lease(lease) => kv.and_then(|kv| kv.lease) == *lease,
        }
    }

    fn check_lease(&self, put: &Put) -> Result<(), Error> {
        let unknown = new_lease(put).filter(|id| !self.newest.leases.contains_key(id));
        unknown.map_or(Ok(()), |id| Err(Error::LeaseNotFound(id)))
    }

    fn check_kept(&self, put: &Put) -> Result<(), Error> {
        match self.latest(&put.key) {
            None if put.value == Assign::Keep || put.lease == Assign::Keep => Err(Error::KeyNotFound),
            _ => Ok(()),
        }
    }

    fn put(&mut self, put: &Put) -> PutResponse {
        let (prev, revision) = (self.latest(&put.key).cloned(), self.newest.revision.next());
        let mut kv = prev.clone().unwrap_or(KeyValue {
            key: put.key.clone(),
            value: Bytes::new(),
            create_revision: revision,
            mod_revision: revision,
            version: 0,
            lease: None,
        });
        (kv.mod_revision, kv.version) = (revision, kv.version + 1);
        if let Assign::Set(value) = &put.value {
            kv.value = value.clone();
        }
        if let Assign::Set(lease) = put.lease {
            kv.lease = lease;
        }
        let response = PutResponse {
            revision,
            prev: prev.clone().filter(|_| put.prev_kv),
        };
        self.push(Event::Put { kv, prev });
        response
    }

    fn delete_range(&mut self, delete: &DeleteRange) -> DeleteRangeResponse {
        let found = self.alive(&delete.keys, self.written());
        self.delete(&found);
        DeleteRangeResponse {
            revision: self.written(),
            deleted: found.len(),
            prev: if delete.prev_kv { found } else { Vec::new() },
        }
    }

    fn delete(&mut self, kvs: &[KeyValue]) {
        for kv in kvs {
            self.push(Event::Delete {
                key: kv.key.clone(),
                revision: self.newest.revision.next(),
                // As in etcd, this is not a version that the same transaction has put.
                prev: self.version(&self.keys[&kv.key], self.newest.revision).cloned(),
            });
        }
    }

    fn push(&mut self, event: Event) {
        self.keys
            .entry(event.key().clone())
            .or_default()
            .push(self.events.len());
        self.events.push(event);
    }
}

fn new_lease(put: &Put) -> Option<LeaseId> {
    match put.lease {
        Assign::Set(lease) => lease,
        Assign::Keep => None,
    }
}
