//! The bound on the keys that one request deletes.
//!
//! A revision is written in memory as a whole. One that does not fit would end every member, and again at each start,
//! because it is committed by then. So it is refused before it is proposed.

use quorate_kv::{Caller, Command, KeyRange, Op, Projection, Range, Reader, Txn};
use tonic::Status;

use crate::keyspace::query::Query;
use crate::node::{Node, answer};
use crate::translate;

impl Node {
    /// Refuses a command that may delete more keys than this member has memory for.
    pub(crate) async fn check_deletions(&self, caller: &Caller, command: &Command) -> Result<(), Status> {
        let query = Query::CountDeleted(caller.clone(), Box::new(command.clone()));
        let count = answer!(self.read(query).await?, CountDeleted);
        let count = count.map_err(|error| translate::refused(&error))?;
        let most = self.shared().memory.deleted_keys();
        match count <= most {
            true => Ok(()),
            false => Err(Status::resource_exhausted(format!(
                "quorate: the request would delete {count} keys at once, and this member has memory for {most}; delete them in smaller ranges"
            ))),
        }
    }
}

/// The ranges of more than one key that a command may delete.
pub(crate) fn deleted_ranges(command: &Command) -> Vec<&KeyRange> {
    let mut ranges = Vec::new();
    if let Command::DeleteRange(delete) = command {
        ranges.push(&delete.keys);
    } else if let Command::Txn(txn) = command {
        add_ranges(txn, &mut ranges);
    }
    ranges.retain(|keys| !matches!(keys, KeyRange::Single(_)));
    ranges
}

/// The number of keys in those ranges.
pub(super) fn count_deleted(reader: &Reader, command: &Command) -> usize {
    let count = |keys: &KeyRange| {
        let range = Range {
            projection: Projection::CountOnly,
            ..Range::new(keys.clone())
        };
        // A range that cannot be counted cannot be deleted either, and is refused when it is applied.
        reader.range(&range).map_or(0, |response| response.count)
    };
    deleted_ranges(command).into_iter().map(count).sum()
}

fn add_ranges<'a>(txn: &'a Txn, ranges: &mut Vec<&'a KeyRange>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::DeleteRange(delete) => ranges.push(&delete.keys),
            Op::Txn(nested) => add_ranges(nested, ranges),
            Op::Range(_) | Op::Put(_) => {}
        }
    }
}
