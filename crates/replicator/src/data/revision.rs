//! The command that repeats one revision of the source, with the same changes in the same order.

use crate::cluster::{Cluster, last_where};
use crate::error::Result;
use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::Relation::{Equal, Greater, Less};
use quorate_kv::{
    Assign, Command, Compare, DeleteRange, KeyRange, LeaseId, Op, Operand, Put, Revision, RevokeCause, Txn,
};
use std::collections::BTreeSet;

/// The operations that servers accept in one transaction by default.
pub(crate) const MAX_OPERATIONS: usize = 128;

/// The command for the changes of one revision. If they are more than [`MAX_OPERATIONS`], `replica` is read, and must be
/// at the revision before.
pub(crate) async fn command(replica: &Cluster, changes: &[KeyValue]) -> Result<Command> {
    let is_large = changes.len() > MAX_OPERATIONS;
    let puts = changes.iter().filter(|change| !is_deletion(change));
    let puts: BTreeSet<&Bytes> = puts.map(|put| &put.key).collect();
    if is_large
        && puts.is_empty()
        && let Some(id) = lease_of_exactly(replica, changes).await?
    {
        let cause = RevokeCause::Requested;
        return Ok(Command::LeaseRevoke { id, cause });
    }
    let mut success = Vec::new();
    let mut rest = changes;
    let delete = |keys| Op::DeleteRange(DeleteRange { keys, prev_kv: false });
    while let Some(first) = rest.first() {
        let key = first.key.clone();
        let (op, count) = if !is_deletion(first) {
            let lease = Assign::Set(LeaseId::from_wire(first.lease));
            (
                Op::Put(Put {
                    lease,
                    ..Put::new(key, first.value.clone())
                }),
                1,
            )
        } else if puts.contains(&key) {
            // A transaction may put a key that it deletes only if the range has no end.
            (delete(KeyRange::From(key)), ascending_deletions(rest).len())
        } else if is_large {
            let count = adjacent(replica, ascending_deletions(rest), &puts).await?;
            (delete(span(&rest[..count])), count)
        } else {
            (delete(KeyRange::Single(key)), 1)
        };
        success.push(op);
        rest = &rest[count..];
    }
    Ok(Command::Txn(Txn {
        compares: guard(&changes[0]),
        success,
        failure: Vec::new(),
    }))
}

/// The conditions that hold before a change and not after it. So a request that has timed out is not applied twice.
fn guard(change: &KeyValue) -> Vec<Compare> {
    let changed = |relation, revision| Compare {
        keys: KeyRange::Single(change.key.clone()),
        relation,
        operand: Operand::Mod(Revision(revision)),
    };
    let existed = if change.version == 1 { Equal } else { Greater };
    vec![changed(existed, 0), changed(Less, change.mod_revision)]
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

/// The deletions at the beginning of `changes` whose keys ascend, as those of one range do.
fn ascending_deletions(changes: &[KeyValue]) -> &[KeyValue] {
    let mut runs = changes.chunk_by(|before, after| is_deletion(after) && before.key < after.key);
    runs.next().unwrap_or_default()
}

/// The number of keys at the beginning of `deletions` that have no other key between them.
async fn adjacent(replica: &Cluster, deletions: &[KeyValue], puts: &BTreeSet<&Bytes>) -> Result<usize> {
    let length = |count: i64| usize::try_from(count).expect("it is at most a length");
    let are_adjacent = async |count| {
        let keys = span(&deletions[..length(count)]);
        let (key, range_end) = keys.to_pair();
        let request = RangeRequest {
            count_only: true,
            key,
            range_end,
            ..RangeRequest::default()
        };
        Ok(!puts.iter().any(|put| keys.contains(put)) && replica.range(request).await?.count == count)
    };
    // Most large deletions are a single range, which needs no search.
    let all = deletions.len() as i64;
    if all == 1 || are_adjacent(all).await? {
        return Ok(deletions.len());
    }
    last_where(1, all, are_adjacent).await.map(length)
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
