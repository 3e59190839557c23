//! The bound on the keys that one request deletes.
//!
//! A revision is written in memory as a whole. One that does not fit would end every member, and again at each start,
//! because it is committed by then. So it is refused before it is proposed. The keys of leases cannot be refused when
//! they expire, so the room for that is part of [`quorate_kv::Keyspace::index_bytes`].

use quorate_kv::{Caller, Command, DeleteRange, KeyRange, Op, Txn};
use tonic::Status;

use crate::keyspace::query::Query;
use crate::node::{Node, answer};
use crate::translate;

impl Node {
    /// Refuses a command that may delete more than this member has memory for.
    pub(crate) async fn check_deletions(&self, caller: &Caller, command: &Command) -> Result<(), Status> {
        let query = Query::DeletionCost(caller.clone(), Box::new(command.clone()));
        let cost = answer!(self.read(query).await?, DeletionCost).map_err(translate::refused)?;
        if cost.revision_bytes <= self.shared().memory.deletion_bytes() {
            return Ok(());
        }
        let keys = cost.keys;
        Err(Status::resource_exhausted(format!(
            "quorate: this member does not have enough memory to delete {keys} keys in one request; delete \
             them in smaller ranges"
        )))
    }
}

/// The deletions of more than one key that a command may make.
pub(crate) fn deleted_ranges(command: &Command) -> Vec<&DeleteRange> {
    let mut ranges = Vec::new();
    if let Command::DeleteRange(delete) = command {
        ranges.push(delete);
    } else if let Command::Txn(txn) = command {
        add_ranges(txn, &mut ranges);
    }
    ranges.retain(|delete| !matches!(delete.keys, KeyRange::Single(_)));
    ranges
}

fn add_ranges<'a>(txn: &'a Txn, ranges: &mut Vec<&'a DeleteRange>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::DeleteRange(delete) => ranges.push(delete),
            Op::Txn(nested) => add_ranges(nested, ranges),
            Op::Range(_) | Op::Put(_) => {}
        }
    }
}
