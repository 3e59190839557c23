//! The paths of the keyspace, on segments whose records are still in memory.

use std::sync::Arc;

use bytes::Bytes;
use quorate_kv::{
    Applied, Command, Compare, KeyRange, Keyspace, Op, Operand, Proposal, Put, Range, Relation, Response,
    Storage, Txn, WatchConfig, WatchHub, WatchOutput, WatchSpec,
};
use quorate_segments::Segments;

use super::{counted, value};

/// An operation decodes and applies a put. Half of the keys are new.
pub(crate) fn put() -> u64 {
    let mut keyspace = filled();
    let commands = scattered().map(|n| put_of(2 * n).encode());
    counted_over(commands.collect(), |command| {
        assert!(apply(&mut keyspace, command).result.is_ok());
    })
}

/// An operation decodes and applies the transaction with which Kubernetes updates an object.
pub(crate) fn compare_and_put() -> u64 {
    let mut keyspace = filled();
    let commands = scattered().map(|n| {
        let keys = KeyRange::Single(key(n));
        let read = Range::new(keys.clone());
        let revision = keyspace.range(&read).expect("a current read").kvs[0].mod_revision;
        let txn = Txn {
            compares: vec![Compare {
                keys,
                relation: Relation::Equal,
                operand: Operand::Mod(revision),
            }],
            success: vec![Op::Put(Put::new(key(n), value()))],
            failure: vec![Op::Range(read)],
        };
        Command::Txn(txn).encode()
    });
    counted_over(commands.collect(), |command| {
        let result = apply(&mut keyspace, command).result;
        assert!(matches!(result, Ok(Response::Txn(txn)) if txn.succeeded));
    })
}

/// An operation reads `count` keys with their values.
pub(crate) fn range(count: usize) -> u64 {
    let keyspace = filled();
    let starts = scattered().filter(|n| n + count <= KEYS).take(KEYS / count);
    let ranges = starts.map(|n| match count {
        1 => KeyRange::Single(key(n)),
        _ => KeyRange::Span {
            start: key(n),
            end: key(n + count),
        },
    });
    counted_over(ranges.map(Range::new).collect(), |range| {
        assert_eq!(keyspace.range(&range).expect("a current read").kvs.len(), count);
    })
}

/// An operation publishes one change to five watchers of all keys, and takes it from their streams.
pub(crate) fn publish() -> u64 {
    let mut keyspace = filled();
    let mut hub = WatchHub::new(WatchConfig::default(), keyspace.revision(), Arc::new(|| {}));
    let streams = [(); 5].map(|()| hub.open_stream(Arc::new(|| {})));
    for stream in streams {
        hub.create(stream, WatchSpec::new(KeyRange::prefix("/registry/")));
        hub.poll(stream);
    }
    let puts = scattered().map(|n| keyspace.apply(put_of(n)));
    counted_over(puts.collect(), |applied| {
        hub.publish(&applied.changes, applied.revision);
        for stream in streams {
            assert!(matches!(hub.poll(stream)[..], [WatchOutput::Events { .. }]));
        }
    })
}

fn counted_over<T>(inputs: Vec<T>, mut operation: impl FnMut(T)) -> u64 {
    let mut inputs = inputs.into_iter();
    counted(inputs.len() as u64, &mut |_| {
        operation(inputs.next().expect("one input each time"))
    })
}

fn filled() -> Keyspace {
    let mut keyspace = Keyspace::on(Storage::new(Segments::in_memory()));
    for n in scattered() {
        assert!(keyspace.apply(put_of(n)).result.is_ok());
    }
    keyspace
}

fn apply(keyspace: &mut Keyspace, command: Bytes) -> Applied {
    keyspace.apply(Proposal::decode(command).expect("an encoded command"))
}

fn put_of(n: usize) -> Command {
    Command::Put(Put::new(key(n), value()))
}

fn key(n: usize) -> Bytes {
    format!("/registry/leases/kube-node-lease/node-{n:06}").into()
}

/// Each number below [`KEYS`] once, out of order.
fn scattered() -> impl Iterator<Item = usize> {
    (0..KEYS).map(|n| n * 1237 % KEYS)
}

const KEYS: usize = 3000;
