//! Packs changes into one guarded transaction.
//!
//! - A server limits the length of each list of operations. Three nested levels, each with a third of the limit,
//!   hold 74,088 operations in place of 128.
//! - Comparisons cannot be nested in this way. So many changes are guarded by ranges, in which no key may be newer
//!   than the preview. A range notices every write, but no deletion. A put with `ignore_lease` fails on a deleted key,
//!   and is used wherever the lease stays the same.

use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::Conflicts;
use crate::changes::Change;
use crate::kubernetes::REGISTRY;

/// The server's limits on a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of operations in a list.
    pub max_txn_ops: usize,
    /// The size of a request.
    pub max_request_bytes: usize,
}

impl Limits {
    /// The length of each list in a nested transaction.
    fn width(self) -> usize {
        self.max_txn_ops / 3
    }
}

/// The changes for one transaction.
pub(crate) struct Batch {
    limits: Limits,
    changes: Vec<Change>,
    bytes: usize,
    longest_key: usize,
}

impl Batch {
    pub(crate) fn new(limits: Limits) -> Batch {
        Batch {
            limits,
            changes: Vec::new(),
            bytes: REQUEST_OVERHEAD,
            longest_key: 0,
        }
    }

    /// Adds a change. If it does not fit, it begins a new batch, and the changes before it are returned.
    pub(crate) fn push(&mut self, change: Change) -> Option<Vec<Change>> {
        let is_full = !self.changes.is_empty() && !self.fits(&change);
        let full = is_full.then(|| std::mem::replace(self, Batch::new(self.limits)).finish());
        self.bytes += change.bytes() + OVERHEAD;
        self.longest_key = self.longest_key.max(change.key.len());
        self.changes.push(change);
        full
    }

    pub(crate) fn finish(self) -> Vec<Change> {
        self.changes
    }

    fn fits(&self, change: &Change) -> bool {
        let (limits, changes) = (self.limits, self.changes.len() + 1);
        let guards = changes.min(limits.max_txn_ops) * (self.longest_key.max(change.key.len()) + OVERHEAD);
        changes <= limits.max_txn_ops.max(limits.width().saturating_pow(3))
            && self.bytes + change.bytes() + OVERHEAD + guards <= limits.max_request_bytes
    }
}

/// The transaction for changes that fit into one. Unless conflicts are overwritten, it fails if a key was written or
/// deleted after the revision `seen`.
pub(crate) fn build(changes: &[Change], seen: i64, limits: Limits, conflicts: Conflicts) -> TxnRequest {
    let is_guarded = conflicts == Conflicts::Keep;
    let is_nested = changes.len() > limits.max_txn_ops.max(1);
    let mut success = Vec::from_iter(
        changes
            .iter()
            .map(|change| operation(change, is_guarded && is_nested)),
    );
    while is_nested && success.len() > limits.width() {
        success = success.chunks(limits.width()).map(nested).collect();
    }
    let compare = match (is_guarded, is_nested) {
        (false, _) => Vec::new(),
        (true, false) => changes.iter().map(unchanged).collect(),
        (true, true) => range_guards(changes, seen, limits),
    };
    TxnRequest {
        compare,
        success,
        failure: Vec::new(),
    }
}

fn range_guards(changes: &[Change], seen: i64, limits: Limits) -> Vec<Compare> {
    let span = |span: &[Change]| Compare {
        range_end: [&span[span.len() - 1].key[..], b"\0"].concat().into(),
        ..guard(&span[0], CompareResult::Less, seen + 1)
    };
    // No range reaches across the keys of Kubernetes, which are written all the time. That can take one more.
    let length = changes.len().div_ceil(limits.width() - 1);
    let sides = changes.chunk_by(|one, next| (one.key < REGISTRY) == (next.key < REGISTRY));
    sides.flat_map(|side| side.chunks(length)).map(span).collect()
}

fn unchanged(change: &Change) -> Compare {
    guard(
        change,
        CompareResult::Equal,
        change.now.as_ref().map_or(0, |kv| kv.mod_revision),
    )
}

/// The operation that reads a key.
pub(crate) fn read(key: &Bytes) -> RequestOp {
    let range = RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestRange(range)),
    }
}

fn guard(change: &Change, result: CompareResult, revision: i64) -> Compare {
    Compare {
        key: change.key.clone(),
        result: result.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

fn operation(change: &Change, detects_deletion: bool) -> RequestOp {
    let key = change.key.clone();
    let request = Some(match &change.then {
        Some(then) if detects_deletion && change.now.as_ref().is_some_and(|now| now.lease == then.lease) => {
            Request::RequestPut(PutRequest {
                key,
                value: then.value.clone(),
                ignore_lease: true,
                ..PutRequest::default()
            })
        }
        Some(then) => Request::RequestPut(PutRequest {
            key,
            value: then.value.clone(),
            lease: then.lease,
            ..PutRequest::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        }),
    });
    RequestOp { request }
}

fn nested(operations: &[RequestOp]) -> RequestOp {
    let txn = TxnRequest {
        success: operations.to_vec(),
        ..TxnRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestTxn(txn)),
    }
}

/// Bounds on the bytes that the encoding adds to an operation or a comparison, and to a request.
const OVERHEAD: usize = 32;
const REQUEST_OVERHEAD: usize = 1024;
