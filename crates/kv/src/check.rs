//! Checks of requests that need no state.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{DeleteRange, Error, KeyRange, KeyRanges, Limits, Op, Put, ReadTxn, Txn};

/// The longest time to live of a lease, in seconds. The number is etcd's.
pub const MAX_TTL_SECS: i64 = 9_000_000_000;

/// The deepest nesting of transactions. It bounds the recursion of everything that walks them, decoders included,
/// so that no client can overflow the stack.
pub const MAX_TXN_DEPTH: usize = 32;

impl ReadTxn {
    /// Refuses a transaction that would fail in every state, as [`crate::Command::check`] does.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Error::TooManyOps`].
    pub fn check(&self, limits: &Limits) -> Result<(), Error> {
        txn(&self.txn, limits)
    }
}

pub(crate) fn keys(keys: &KeyRange) -> Result<(), Error> {
    if keys.start().is_empty() {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

pub(crate) fn put(put: &Put) -> Result<(), Error> {
    if put.key.is_empty() {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

pub(crate) fn ttl(ttl_secs: i64) -> Result<(), Error> {
    if ttl_secs > MAX_TTL_SECS {
        Err(Error::LeaseTtlTooLarge)
    } else {
        Ok(())
    }
}

pub(crate) fn txn(txn: &Txn, limits: &Limits) -> Result<(), Error> {
    ops(txn, limits.max_txn_ops, MAX_TXN_DEPTH)?;
    for ops in [&txn.success, &txn.failure] {
        // One plain operation cannot collide with anything.
        if !matches!(ops[..], [] | [Op::Put(_) | Op::Range(_) | Op::DeleteRange(_)]) {
            written(ops)?;
        }
    }
    Ok(())
}

/// Checks a committed transaction before it is applied. The operator's limits play no part: they may differ
/// between members, and all members must decide alike.
pub(crate) fn check_committed(applied: &Txn) -> Result<(), Error> {
    txn(
        applied,
        &Limits {
            max_txn_ops: usize::MAX,
        },
    )
}

/// Bounds the number of operations. A nested transaction may use as many as its parent's longest list leaves.
fn ops(txn: &Txn, allowed: usize, depth: usize) -> Result<(), Error> {
    let most = txn.compares.len().max(txn.success.len()).max(txn.failure.len());
    if most > allowed || depth == 0 {
        return Err(Error::TooManyOps);
    }
    txn.compares.iter().try_for_each(|compare| keys(&compare.keys))?;
    txn.success
        .iter()
        .chain(&txn.failure)
        .try_for_each(|op| match op {
            Op::Range(range) => keys(&range.keys),
            Op::Put(one) => put(one),
            Op::DeleteRange(delete) => keys(&delete.keys),
            Op::Txn(nested) => ops(nested, allowed - most, depth - 1),
        })
}

/// The keys that one list of operations may change.
#[derive(Default)]
struct WrittenKeys {
    puts: BTreeSet<Bytes>,
    deletes: KeyRanges,
}

impl WrittenKeys {
    fn put(&mut self, key: &Bytes) -> Result<(), Error> {
        let fresh = !self.deletes.contains(key) && self.puts.insert(key.clone());
        if fresh { Ok(()) } else { Err(Error::DuplicateKey) }
    }
}

/// Refuses a list of operations that may put a key twice, or put a key that it deletes.
///
/// The order of the checks is etcd's: deletes of this level, nested transactions, puts of this level. The deletes
/// of a nested transaction are compared only to what follows them in this order.
fn written(ops: &[Op]) -> Result<WrittenKeys, Error> {
    let mut written = WrittenKeys::default();
    for op in ops {
        match op {
            // etcd takes the end "\0" literally here: as a range that ends before it begins and so deletes
            // nothing. So a put beside such a deletion is allowed, and both run in their order.
            Op::DeleteRange(DeleteRange {
                keys: KeyRange::From(_),
                ..
            }) => {}
            Op::DeleteRange(delete) => written.deletes.insert(&delete.keys),
            Op::Range(_) | Op::Put(_) | Op::Txn(_) => {}
        }
    }
    for op in ops {
        if let Op::Txn(nested) = op {
            add_nested(&mut written, nested)?;
        }
    }
    for op in ops {
        if let Op::Put(put) = op {
            written.put(&put.key)?;
        }
    }
    Ok(written)
}

/// Adds the keys of a nested transaction. Only one of its two lists runs, so both may put the same key.
fn add_nested(written_here: &mut WrittenKeys, nested: &Txn) -> Result<(), Error> {
    let success = written(&nested.success)?;
    let failure = written(&nested.failure)?;
    for key in &success.puts {
        written_here.put(key)?;
    }
    for key in failure.puts.difference(&success.puts) {
        written_here.put(key)?;
    }
    // Only after the puts, because one of the two lists may put a key that the other one deletes.
    written_here.deletes.append(success.deletes);
    written_here.deletes.append(failure.deletes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, LeaseId};

    fn put(key: &'static str) -> Op {
        Op::Put(Put::new(key, "v"))
    }

    fn delete(keys: KeyRange) -> Op {
        Op::DeleteRange(DeleteRange { keys, prev_kv: false })
    }

    fn either(success: Vec<Op>, failure: Vec<Op>) -> Txn {
        Txn {
            success,
            failure,
            compares: vec![],
        }
    }

    fn then(success: Vec<Op>) -> Txn {
        either(success, vec![])
    }

    fn nested(success: Vec<Op>) -> Op {
        Op::Txn(then(success))
    }

    fn check(txn: Txn) -> Result<(), Error> {
        Command::Txn(txn).check(&Limits::default())
    }

    #[test]
    fn the_longest_list_counts_against_the_limit() {
        let puts = |n: usize| (0..n).map(|i| Op::Put(Put::new(i.to_string(), ""))).collect();
        assert_eq!(check(then(puts(128))), Ok(()));
        assert_eq!(check(then(puts(129))), Err(Error::TooManyOps));
        let both = either(puts(100), puts(100));
        assert_eq!(check(both), Ok(()));
    }

    #[test]
    fn a_nested_transaction_has_what_its_parent_leaves() {
        let ranges = |n| vec![Op::Range(crate::Range::new(KeyRange::all())); n];
        assert_eq!(check(then(vec![nested(ranges(127))])), Ok(()));
        assert_eq!(check(then(vec![nested(ranges(128))])), Err(Error::TooManyOps));
    }

    #[test]
    fn nesting_is_bounded() {
        let nest = |depth| (1..depth).fold(then(vec![]), |inner, _| then(vec![Op::Txn(inner)]));
        assert_eq!(check(nest(MAX_TXN_DEPTH)), Ok(()));
        assert_eq!(check(nest(MAX_TXN_DEPTH + 1)), Err(Error::TooManyOps));
    }

    #[test]
    fn a_key_is_put_once() {
        assert_eq!(check(then(vec![put("a"), put("b")])), Ok(()));
        assert_eq!(check(then(vec![put("a"), put("a")])), Err(Error::DuplicateKey));
        assert_eq!(
            check(then(vec![put("a"), nested(vec![put("a")])])),
            Err(Error::DuplicateKey)
        );
        assert_eq!(check(either(vec![put("a")], vec![put("a")])), Ok(()));
    }

    #[test]
    fn a_put_key_is_not_deleted() {
        let span = || {
            delete(KeyRange::Span {
                start: "a".into(),
                end: "c".into(),
            })
        };
        assert_eq!(check(then(vec![span(), put("b")])), Err(Error::DuplicateKey));
        assert_eq!(check(then(vec![put("b"), span()])), Err(Error::DuplicateKey));
        assert_eq!(check(then(vec![put("c"), span()])), Ok(()));
        assert_eq!(check(then(vec![span(), delete(KeyRange::all())])), Ok(()));
        assert_eq!(
            check(then(vec![put("b"), nested(vec![span()])])),
            Err(Error::DuplicateKey)
        );
    }

    #[test]
    fn a_key_may_be_put_beside_a_deletion_without_an_end() {
        let rest = || delete(KeyRange::From("a".into()));
        assert_eq!(check(then(vec![rest(), put("b")])), Ok(()));
        assert_eq!(check(then(vec![nested(vec![rest()]), put("b")])), Ok(()));
    }

    #[test]
    fn the_lists_of_a_nested_transaction_exclude_each_other() {
        let inner = either(vec![put("a")], vec![put("a")]);
        assert_eq!(check(then(vec![Op::Txn(inner.clone())])), Ok(()));
        assert_eq!(
            check(then(vec![Op::Txn(inner.clone()), Op::Txn(inner)])),
            Err(Error::DuplicateKey)
        );
        let crossed = either(vec![put("a")], vec![delete(KeyRange::Single("a".into()))]);
        assert_eq!(check(then(vec![Op::Txn(crossed)])), Ok(()));
    }

    #[test]
    fn empty_keys_are_refused_wherever_they_are() {
        assert_eq!(
            Command::Put(Put::new("", "")).check(&Limits::default()),
            Err(Error::EmptyKey)
        );
        assert_eq!(check(then(vec![put("")])), Err(Error::EmptyKey));
        assert_eq!(
            check(then(vec![delete(KeyRange::Single("".into()))])),
            Err(Error::EmptyKey)
        );
    }

    #[test]
    fn a_ttl_has_a_bound() {
        let grant = |ttl_secs| {
            Command::LeaseGrant {
                id: LeaseId(1),
                ttl_secs,
            }
            .check(&Limits::default())
        };
        assert_eq!(grant(MAX_TTL_SECS), Ok(()));
        assert_eq!(grant(MAX_TTL_SECS + 1), Err(Error::LeaseTtlTooLarge));
    }
}
