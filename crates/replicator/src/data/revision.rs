//! The command that repeats one revision of the source, with the same changes in the same order.
//!
//! The request that caused the revision is unknown, so its changes must be arranged as a transaction that servers
//! accept. Such a transaction puts and deletes the same key only in these ways:
//!
//! - The deletion comes first, and its range has no end.
//! - The put comes first, and each is in a nested transaction of its own.

use crate::cluster::{Cluster, last_where};
use crate::error::Result;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::Relation::{Equal, Greater, Less};
use quorate_kv::{
    Assign, Command, Compare, DeleteRange, KeyRange, LeaseId, Op, Operand, Put, Revision, RevokeCause, Txn,
};
use std::collections::BTreeSet;

/// The operations that servers accept in one transaction by default.
pub(crate) const MAX_OPERATIONS: usize = 128;

/// How much effort goes into making a command small.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Form {
    /// The replica is read only for a revision with more than [`MAX_OPERATIONS`] changes.
    Plain,
    /// All adjacent deletions become ranges, and unchanged values and leases are omitted.
    Compact,
}

/// The command for the changes of one revision. If `replica` is read, it must be at the revision before.
pub(super) async fn command(replica: &Cluster, changes: &[KeyValue], form: Form) -> Result<Command> {
    let is_large = form == Form::Compact || changes.len() > MAX_OPERATIONS;
    if is_large
        && changes.iter().all(is_deletion)
        && let Some(id) = lease_of_exactly(replica, changes).await?
    {
        let cause = RevokeCause::Requested;
        return Ok(Command::LeaseRevoke { id, cause });
    }
    let puts = changes.iter().filter(|change| !is_deletion(change));
    let builder = Builder {
        replica,
        form,
        puts: puts.map(|put| &put.key).collect(),
    };
    Ok(Command::Txn(Txn {
        compares: guard(&changes[0]),
        success: builder.operations(changes).await?,
        failure: Vec::new(),
    }))
}

/// Returns an operation that runs `success` unconditionally.
pub(super) fn nested(success: Vec<Op>) -> Op {
    Op::Txn(Txn {
        compares: Vec::new(),
        success,
        failure: Vec::new(),
    })
}

struct Builder<'a> {
    replica: &'a Cluster,
    form: Form,
    /// The keys that the revision puts.
    puts: BTreeSet<&'a Bytes>,
}

impl Builder<'_> {
    async fn operations(&self, changes: &[KeyValue]) -> Result<Vec<Op>> {
        let short_lived = put_and_then_deleted(changes);
        let mut remaining_puts = self.puts.clone();
        let mut ops = Vec::new();
        let mut rest = changes;
        while let Some(first) = rest.first() {
            let key = first.key.clone();
            let count = if is_deletion(first) && remaining_puts.contains(&key) {
                ops.push(delete(KeyRange::From(key)));
                prefix_while(rest, continues_range).len()
            } else if short_lived.contains(&key) {
                let op = if is_deletion(first) {
                    delete(KeyRange::Single(key))
                } else {
                    self.put(first).await?
                };
                ops.push(nested(vec![op]));
                1
            } else if !is_deletion(first) {
                let run = prefix_while(rest, |_, next| {
                    !is_deletion(next) && !short_lived.contains(&next.key)
                });
                let puts = stream::iter(run).map(|change| self.put(change));
                ops.extend(puts.buffered(CONCURRENT_READS).try_collect::<Vec<_>>().await?);
                run.len()
            } else {
                let run = prefix_while(rest, |last, next| {
                    continues_range(last, next) && !self.puts.contains(&next.key)
                });
                ops.extend(self.deletions(run).await?);
                run.len()
            };
            for put in rest[..count].iter().filter(|change| !is_deletion(change)) {
                remaining_puts.remove(&put.key);
            }
            rest = &rest[count..];
        }
        Ok(ops)
    }

    async fn put(&self, change: &KeyValue) -> Result<Op> {
        let mut put = Put {
            lease: Assign::Set(LeaseId::from_wire(change.lease)),
            ..Put::new(change.key.clone(), change.value.clone())
        };
        // With `ignore_value`, a small request can write any amount of data.
        if self.form == Form::Compact && change.version > 1 {
            let request = RangeRequest {
                key: change.key.clone(),
                ..RangeRequest::default()
            };
            let previous = self.replica.range(request).await?.kvs.pop();
            if previous.as_ref().is_some_and(|it| it.value == change.value) {
                put.value = Assign::Keep;
            }
            if change.lease != 0 && previous.is_some_and(|it| it.lease == change.lease) {
                put.lease = Assign::Keep;
            }
        }
        Ok(Op::Put(put))
    }

    /// Deletes ascending keys, none of which the revision puts.
    async fn deletions(&self, mut rest: &[KeyValue]) -> Result<Vec<Op>> {
        // A search takes several reads. After one that finds no range, this many keys are deleted without another.
        let unsearched = match self.form {
            Form::Plain => MAX_OPERATIONS,
            Form::Compact => 1,
        };
        let mut ops = Vec::new();
        while !rest.is_empty() {
            let mut count = 1;
            if rest.len() > unsearched {
                count = self.adjacent(rest).await?;
            }
            if count > 1 {
                ops.push(delete(span(&rest[..count])));
            } else {
                count = unsearched.min(rest.len());
                ops.extend(
                    rest[..count]
                        .iter()
                        .map(|it| delete(KeyRange::Single(it.key.clone()))),
                );
            }
            rest = &rest[count..];
        }
        Ok(ops)
    }

    /// The number of keys at the beginning of `deletions` that have no other key between them.
    async fn adjacent(&self, deletions: &[KeyValue]) -> Result<usize> {
        let length = |count: i64| usize::try_from(count).expect("it is at most a length");
        let are_adjacent = async |count| {
            let (key, range_end) = span(&deletions[..length(count)]).to_pair();
            if self.puts.range::<&Bytes, _>(&key..&range_end).next().is_some() {
                return Ok(false);
            }
            let request = RangeRequest {
                count_only: true,
                key,
                range_end,
                ..RangeRequest::default()
            };
            Ok(self.replica.range(request).await?.count == count)
        };
        // Most large deletions are a single range, which needs no search.
        let all = deletions.len() as i64;
        if are_adjacent(all).await? {
            return Ok(deletions.len());
        }
        last_where(1, all, are_adjacent).await.map(length)
    }
}

/// The conditions that hold before a change and not after it. So a request that has timed out is not applied twice.
fn guard(change: &KeyValue) -> Vec<Compare> {
    let changed = |relation, revision| Compare {
        keys: KeyRange::Single(change.key.clone()),
        relation,
        operand: Operand::Mod(Revision(revision)),
    };
    if change.version == 1 {
        return vec![changed(Equal, 0)];
    }
    vec![changed(Greater, 0), changed(Less, change.mod_revision)]
}

/// The lease whose revocation deletes these keys in this order, and no others.
async fn lease_of_exactly(replica: &Cluster, deletions: &[KeyValue]) -> Result<Option<LeaseId>> {
    let Some(id) = replica.lease_of(deletions[0].key.clone()).await? else {
        return Ok(None);
    };
    let mut keys = replica.lease_keys(id).await?;
    keys.sort();
    Ok(keys.iter().eq(deletions.iter().map(|kv| &kv.key)).then_some(id))
}

/// The keys that are deleted after they were put.
fn put_and_then_deleted(changes: &[KeyValue]) -> BTreeSet<&Bytes> {
    let mut put = BTreeSet::new();
    let mut deleted = BTreeSet::new();
    for change in changes {
        if !is_deletion(change) {
            put.insert(&change.key);
        } else if put.contains(&change.key) {
            deleted.insert(&change.key);
        }
    }
    deleted
}

/// The first change, and those after it that each continue their predecessor.
fn prefix_while(changes: &[KeyValue], continues: impl FnMut(&KeyValue, &KeyValue) -> bool) -> &[KeyValue] {
    changes.chunk_by(continues).next().unwrap_or_default()
}

/// The keys of one range are deleted in ascending order.
fn continues_range(last: &KeyValue, next: &KeyValue) -> bool {
    is_deletion(next) && last.key < next.key
}

fn delete(keys: KeyRange) -> Op {
    Op::DeleteRange(DeleteRange { keys, prev_kv: false })
}

fn span(changes: &[KeyValue]) -> KeyRange {
    let start = changes[0].key.clone();
    let end = successor(&changes[changes.len() - 1].key);
    KeyRange::Span { start, end }
}

/// The smallest key after this one.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

fn is_deletion(change: &KeyValue) -> bool {
    change.version == 0
}

const CONCURRENT_READS: usize = 16;
