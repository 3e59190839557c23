//! Transactions, run in three steps: evaluate the conditions, check the operations, then write.
//!
//! - Every condition, of nested transactions too, is evaluated on the state before the transaction.
//! - Everything that can fail is checked on that same state, before anything is written. So a transaction takes
//!   effect as a whole or not at all.
//! - All writes share one revision. A read sees the writes before it in the transaction.

use crate::index::Entry;
use crate::keyspace::Effects;
use crate::store::Store;
use crate::writer::Writer;
use crate::{
    Compare, DeleteRange, Error, KeyRange, Keyspace, LeaseId, Listing, Op, OpResponse, Operand, Put, Range,
    RangeResponse, ReadTxn, Reader, Relation, Revision, Txn, TxnResponse,
};

/// A transaction whose conditions have been evaluated: only the operations that will run are left.
pub(crate) struct EvaluatedTxn<'a> {
    succeeded: bool,
    ops: Vec<EvaluatedOp<'a>>,
}

enum EvaluatedOp<'a> {
    Range(&'a Range),
    Put(&'a Put),
    DeleteRange(&'a DeleteRange),
    Nested(EvaluatedTxn<'a>),
}

impl Txn {
    /// Evaluates the conditions, and those of the nested transactions that will run.
    fn evaluate<'a>(&'a self, store: &Store) -> Result<EvaluatedTxn<'a>, Error> {
        let mut succeeded = true;
        for compare in &self.compares {
            succeeded = succeeded && compare.holds(store)?;
        }
        let ops = if succeeded { &self.success } else { &self.failure };
        let evaluate = |op: &'a Op| match op {
            Op::Txn(nested) => nested.evaluate(store).map(EvaluatedOp::Nested),
            Op::Range(range) => Ok(EvaluatedOp::Range(range)),
            Op::Put(put) => Ok(EvaluatedOp::Put(put)),
            Op::DeleteRange(delete) => Ok(EvaluatedOp::DeleteRange(delete)),
        };
        Ok(EvaluatedTxn {
            succeeded,
            ops: ops.iter().map(evaluate).collect::<Result<_, _>>()?,
        })
    }

    /// True if the transaction could put a key, whatever its conditions say.
    pub(crate) fn may_put(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            Op::Put(_) => true,
            // etcd overlooks these, and carries them out without space (`docs/6-reference/compatibility.md`).
            Op::Txn(nested) => nested.may_put(),
            Op::Range(_) | Op::DeleteRange(_) => false,
        })
    }
}

impl EvaluatedTxn<'_> {
    /// Refuses the transaction if one of its operations would fail. All puts are checked before all ranges, as in
    /// etcd, so that the client gets the same error.
    fn check(&self, keyspace: &Keyspace) -> Result<(), Error> {
        self.check_puts(keyspace)?;
        self.check_ranges(&keyspace.store)
    }

    fn check_puts(&self, keyspace: &Keyspace) -> Result<(), Error> {
        self.ops.iter().try_for_each(|op| match op {
            EvaluatedOp::Put(put) => keyspace.check_put_within(put),
            EvaluatedOp::Range(_) | EvaluatedOp::DeleteRange(_) => Ok(()),
            EvaluatedOp::Nested(nested) => nested.check_puts(keyspace),
        })
    }

    fn check_ranges(&self, store: &Store) -> Result<(), Error> {
        self.ops.iter().try_for_each(|op| match op {
            EvaluatedOp::Range(range) => range.check(store),
            EvaluatedOp::Put(_) | EvaluatedOp::DeleteRange(_) => Ok(()),
            EvaluatedOp::Nested(nested) => nested.check_ranges(store),
        })
    }

    fn run(self, writer: &mut Writer<'_>) -> Result<TxnResponse, Error> {
        let mut responses = Vec::with_capacity(self.ops.len());
        for op in self.ops {
            responses.push(match op {
                EvaluatedOp::Range(range) => OpResponse::Range(writer.range(range)),
                EvaluatedOp::Put(put) => OpResponse::Put(writer.put(put)?),
                EvaluatedOp::DeleteRange(delete) => OpResponse::DeleteRange(writer.delete_range(delete)?),
                EvaluatedOp::Nested(nested) => OpResponse::Txn(nested.run(writer)?),
            });
        }
        Ok(TxnResponse {
            revision: writer.visible_revision(),
            succeeded: self.succeeded,
            responses,
        })
    }

    /// Answers a transaction that has only ranges.
    fn read<E>(
        &self,
        revision: Revision,
        mut read: impl FnMut(&Range) -> Result<RangeResponse, E>,
    ) -> Result<TxnResponse, E> {
        let ranges = self.ops.iter().filter_map(|op| match op {
            EvaluatedOp::Range(range) => Some(read(range).map(OpResponse::Range)),
            EvaluatedOp::Put(_) | EvaluatedOp::DeleteRange(_) | EvaluatedOp::Nested(_) => None,
        });
        Ok(TxnResponse {
            revision,
            succeeded: self.succeeded,
            responses: ranges.collect::<Result<_, _>>()?,
        })
    }
}

impl ReadTxn {
    /// Evaluates the conditions, and checks the ranges that they choose.
    fn evaluate(&self, store: &Store) -> Result<EvaluatedTxn<'_>, Error> {
        crate::check::check_committed(&self.txn)?;
        let decided = self.txn.evaluate(store)?;
        decided.check_ranges(store).map(|()| decided)
    }
}

impl Reader {
    /// Runs a transaction that only reads.
    ///
    /// # Errors
    /// The errors of [`Keyspace::range`], for any of its ranges.
    pub fn read_txn(&self, read: &ReadTxn) -> Result<TxnResponse, Error> {
        let (store, revision, mut budget) = (&self.store, self.revision(), self.store.response_budget());
        read.evaluate(store)?
            .read(revision, |range| range.read(store, revision, &mut budget))
    }

    /// As [`Self::read_txn`], but the ranges in the response are empty. Each has a listing, in the same order.
    ///
    /// # Errors
    /// The errors of [`Self::list`], and [`Error::Unreadable`] for a value that is compared.
    pub fn list_txn(&self, read: &ReadTxn) -> Result<(TxnResponse, Vec<Listing>), Error> {
        let (revision, mut listings) = (self.revision(), Vec::new());
        let response = read.evaluate(&self.store)?.read(revision, |range| {
            listings.push(self.list(range)?);
            Ok::<_, Error>(RangeResponse::unread(revision))
        })?;
        Ok((response, listings))
    }
}

impl Keyspace {
    /// Runs a transaction that only reads, on the current state.
    ///
    /// # Errors
    /// The errors of [`Keyspace::range`], for any of its ranges.
    pub fn read_txn(&self, read: &ReadTxn) -> Result<TxnResponse, Error> {
        self.reader().read_txn(read)
    }

    /// As [`Self::read_txn`], if that succeeds without a disk and without a long walk. Otherwise ask a [`Reader`].
    #[must_use]
    pub fn read_txn_at_once(&self, read: &ReadTxn) -> Option<TxnResponse> {
        if !read.txn.compares.iter().all(Compare::is_one_lookup) {
            return None;
        }
        let mut budget = self.store.response_budget();
        let at_once = |range: &Range| range.read_at_once(&self.store, &mut budget).ok_or(());
        read.evaluate(&self.store)
            .ok()?
            .read(self.revision(), at_once)
            .ok()
    }

    /// Runs a transaction that [`crate::check::check_committed`] has accepted.
    pub(crate) fn run_txn(&mut self, txn: &Txn, effects: &mut Effects) -> Result<TxnResponse, Error> {
        let decided = txn.evaluate(&self.store).map_err(Error::while_applying)?;
        decided.check(self)?;
        // Everything that a request can get wrong has been checked, so a transaction is never left half written.
        let mut writer = self.writer(&mut effects.changes);
        let response = decided.run(&mut writer)?;
        effects.deferred = writer.finish();
        Ok(response)
    }
}

impl Compare {
    /// True if the condition holds for every key of the range.
    pub(crate) fn holds(&self, store: &Store) -> Result<bool, Error> {
        let mut holds = self.holds_without_keys();
        if let KeyRange::Single(key) = &self.keys {
            return store
                .latest(key)
                .map_or(Ok(holds), |entry| self.holds_for(store, &entry));
        }
        let mut keys = store.index.keys(&self.keys, Revision::NEWEST);
        while let Some(entry) = keys.next_alive() {
            holds = self.holds_for(store, &entry)?;
            if !holds {
                break;
            }
        }
        Ok(holds)
    }

    /// True if one search of the index decides the condition.
    fn is_one_lookup(&self) -> bool {
        matches!(self.keys, KeyRange::Single(_)) && !matches!(self.operand, Operand::Value(_))
    }

    /// Evaluates the condition for a range without keys. All numbers of a missing key are 0, and it has no value,
    /// not even an empty one.
    fn holds_without_keys(&self) -> bool {
        match &self.operand {
            Operand::Version(operand) => self.relation.holds(&0, operand),
            Operand::Create(operand) | Operand::Mod(operand) => self.relation.holds(&Revision(0), operand),
            Operand::Lease(operand) => self.relation.holds(&0, &number(*operand)),
            Operand::Value(_) => false,
        }
    }

    /// True if the condition holds for one key.
    pub(crate) fn holds_for(&self, store: &Store, entry: &Entry) -> Result<bool, Error> {
        Ok(match &self.operand {
            Operand::Version(operand) => self.relation.holds(&entry.version, operand),
            Operand::Create(operand) => self.relation.holds(&entry.create, operand),
            Operand::Mod(operand) => self.relation.holds(&entry.revision(), operand),
            // Values of different lengths are not equal, and the index has the length.
            Operand::Value(operand)
                if operand.len() != entry.value_bytes
                    && matches!(self.relation, Relation::Equal | Relation::NotEqual) =>
            {
                self.relation == Relation::NotEqual
            }
            Operand::Value(operand) => self.relation.holds(&store.value(entry)?, operand),
            Operand::Lease(operand) => self.relation.holds(&number(entry.lease), &number(*operand)),
        })
    }
}

impl Relation {
    fn holds<T: Ord + ?Sized>(self, property: &T, operand: &T) -> bool {
        match self {
            Self::Equal => property == operand,
            Self::Greater => property > operand,
            Self::Less => property < operand,
            Self::NotEqual => property != operand,
        }
    }
}

/// Converts a lease to its number on the wire, by which leases are compared.
fn number(lease: Option<LeaseId>) -> i64 {
    lease.map_or(0, |lease| lease.0)
}
