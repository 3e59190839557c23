//! The rules of the keyspace, one test each: revisions, ranges, transactions, compaction, leases, alarms.
mod alarms;
mod changes;
mod compaction;
mod following;
mod lease_member;
mod lease_outages;
mod lease_slow_commits;
mod lease_time;
mod lease_windows;
mod leases;
mod listings;
mod loading;
mod on_files;
mod prefix_sizes;
mod ranges;
mod revisions;
mod snapshots;
mod transactions;

use crate::support::*;
use bytes::Bytes;
use quorate_kv::*;

fn prefix_of_three() -> Keyspace {
    let mut keyspace = Keyspace::new();
    put(&mut keyspace, "a", "3"); // 2
    put(&mut keyspace, "b", "2"); // 3
    put(&mut keyspace, "c", "1"); // 4
    put(&mut keyspace, "b", "2"); // 5
    keyspace
}

fn range(keys: KeyRange) -> Range {
    Range::new(keys)
}

fn limited(limit: usize) -> Range {
    Range {
        limit: limit.try_into().ok(),
        ..range(KeyRange::all())
    }
}

fn put_op(key: &str) -> Op {
    Op::Put(Put::new(key.to_owned(), "v"))
}

fn holds(keyspace: &mut Keyspace, condition: Compare) -> bool {
    txn(keyspace, when(condition)).succeeded
}

/// The revision and the key of each change.
fn changed_keys(changes: &[Change]) -> Vec<(i64, &[u8])> {
    Vec::from_iter(changes.iter().map(|change| (change.revision().0, change.key())))
}
