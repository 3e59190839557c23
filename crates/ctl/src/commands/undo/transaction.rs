//! Packs changes into one guarded transaction. The dashboard's `undo-plan.js` follows the same rules.
//!
//! - A server limits the length of each list of operations. Three nested levels, each with a third of the limit,
//!   hold 74,088 operations in place of 128.
//! - Comparisons cannot be nested in this way. So many changes are guarded by ranges, in which no key may be newer
//!   than the preview. A range notices every write, but no deletion.

use super::changes::Change;
use super::scan::after;
use clap::Args;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

/// The server's limits on a transaction.
#[derive(Args, Clone, Copy)]
pub(super) struct Limits {
    /// The server's setting of this name
    #[arg(long, value_name = "N", default_value_t = 128)]
    max_txn_ops: usize,
    /// The server's setting of this name
    #[arg(long, value_name = "BYTES", default_value_t = 1_572_864)]
    max_request_bytes: usize,
}

/// The part of a transaction's limits that is used.
pub(super) struct Room {
    limits: Limits,
    changes: usize,
    bytes: usize,
    longest_key: usize,
}

impl Limits {
    /// The room of an empty transaction.
    pub(super) fn room(self) -> Room {
        Room {
            limits: self,
            changes: 0,
            bytes: REQUEST_OVERHEAD,
            longest_key: 0,
        }
    }

    /// The length of each list in a nested transaction.
    fn width(self) -> usize {
        self.max_txn_ops / 3
    }
}

impl Room {
    /// Counts a change, and returns true if it fits.
    pub(super) fn take(&mut self, change: &Change) -> bool {
        let limits = self.limits;
        self.changes += 1;
        self.bytes += change.key.len() + change.then.as_ref().map_or(0, |kv| kv.value.len()) + OVERHEAD;
        self.longest_key = self.longest_key.max(change.key.len());
        let guards = self.changes.min(limits.max_txn_ops) * (self.longest_key + OVERHEAD);
        self.changes <= limits.max_txn_ops.max(limits.width().saturating_pow(3))
            && self.bytes + guards <= limits.max_request_bytes
    }
}

/// The transaction for changes that fit into one. It fails if a key was written after the revision `seen`.
pub(super) fn build(changes: &[Change], seen: i64, limits: Limits) -> TxnRequest {
    let mut success: Vec<RequestOp> = changes.iter().map(operation).collect();
    let compare = if changes.len() <= limits.max_txn_ops.max(1) {
        changes
            .iter()
            .map(|change| guard(change, CompareResult::Equal, change.mod_revision))
            .collect()
    } else {
        while success.len() > limits.width() {
            success = success.chunks(limits.width()).map(nested).collect();
        }
        let span = |span: &[Change]| Compare {
            range_end: after(&span[span.len() - 1].key),
            ..guard(&span[0], CompareResult::Less, seen + 1)
        };
        changes
            .chunks(changes.len().div_ceil(limits.width()))
            .map(span)
            .collect()
    };
    TxnRequest {
        compare,
        success,
        failure: Vec::new(),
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

fn operation(change: &Change) -> RequestOp {
    let key = change.key.clone();
    let request = Some(match &change.then {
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
