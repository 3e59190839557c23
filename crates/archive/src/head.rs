//! The end of a lineage's log.

use std::time::{Duration, SystemTime};

use quorate_node::codec::frame::ClusterId;
use quorate_raft::Index;

use crate::archive::Archive;
use crate::bucket::Object;
use crate::error::ArchiveError;
use crate::names::{Cursor, Lineage};
use crate::objects::{LogObject, Point, Recent, millis_of};

/// The end of the lineage that a shipper continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) lineage: Lineage,
    pub(crate) cluster: ClusterId,
    pub(crate) next: Cursor,
    /// The index of its last entry, and its last point.
    pub(crate) last: Index,
    pub(crate) reached: Point,
    pub(crate) recent: Recent,
    pub(crate) as_of: SystemTime,
    pub(crate) highest_before: u64,
    pub(crate) closes_earlier: bool,
    /// The lease of the last object when this shipper found or began the lineage. Expiry waits twice as long, so that a
    /// copy of the cluster deletes nothing before the original has noticed it.
    pub(crate) inherited_lease: Duration,
}

impl Head {
    /// True if `object` is what a shipper with this head could have written next. The point has a time in milliseconds,
    /// so this also tells apart two histories whose indexes and sizes coincide.
    pub(crate) fn is_continued_by(&self, object: &LogObject) -> bool {
        object.writer.cluster == self.cluster
            && object.after == self.last
            && object.bytes_before == self.next.bytes
            && object.start == self.reached
            && object.recent == self.recent.after(&object.entries)
    }

    /// True if the same objects continue both heads.
    pub(crate) fn is_same_end(&self, other: &Self) -> bool {
        let end = |head: &Self| (head.cluster, head.next, head.last, head.reached, head.recent);
        end(self) == end(other)
    }

    /// The end of a lineage whose last object is this one.
    pub(crate) fn after(lineage: Lineage, number: u64, object: &LogObject) -> Self {
        Self {
            lineage,
            cluster: object.writer.cluster,
            next: Cursor {
                object: number + 1,
                bytes: object.bytes_through(),
            },
            last: object.last(),
            reached: object.reached(),
            recent: object.recent,
            as_of: object.as_of,
            highest_before: object.highest_before,
            closes_earlier: object.closes_earlier,
            inherited_lease: object.lease.unwrap_or_default(),
        }
    }
}

impl Archive {
    /// True if the object that `head` was made from is still there. Another cluster's backup may have taken its place.
    pub(crate) fn has_head(&self, head: &Head) -> Result<bool, ArchiveError> {
        let name = head.lineage.log_object(head.next.object - 1);
        let is_same = |it: LogObject| {
            (it.last(), it.recent, millis_of(it.as_of)) == (head.last, head.recent, millis_of(head.as_of))
        };
        Ok(self
            .log_object(&Object::unlisted(name, READ_BYTES))?
            .is_ok_and(is_same))
    }
}

const READ_BYTES: u64 = 1 << 20;
