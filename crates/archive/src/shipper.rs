//! Appends a member's committed entries to the log of a lineage.
//!
//! | the newest lineage | the shipper |
//! |---|---|
//! | there is none | begins the first |
//! | is of this cluster, and ends with entries of this member's log | continues it |
//! | is of this cluster, and ends before this member's log, or with damage | begins the next |
//! | is of this cluster's [`Predecessor`], which has not written since the restore | begins the next |
//! | ends with entries that this member lacks, or is of another cluster | writes nothing |
//!
//! The leader runs it, but nothing depends on there being only one: committed entries are the same on all members.

use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{LogReader, StorageError};
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, Index};
use quorate_wal::ReadError;

use crate::archive::{Archive, Tip};
use crate::bucket::Creation;
use crate::error::ArchiveError;
use crate::names::{Cursor, Lineage};
use crate::objects::{LogObject, Point, Writer};

/// The writer of a lineage's log.
#[derive(Debug)]
pub struct Shipper {
    archive: Archive,
    /// The size of the entries after which an object ends.
    object_bytes: u64,
    head: Option<Head>,
}

/// The end of the lineage that a shipper continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub(crate) lineage: Lineage,
    pub(crate) next: Cursor,
    last: Index,
    reached: Point,
}

/// What a member has to ship.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The member.
    pub writer: &'a Writer,
    /// The cluster that the member's data was restored from.
    pub predecessor: Option<Predecessor>,
    /// Its log.
    pub log: &'a LogReader,
    /// The index up to which the entries on its disk are committed.
    pub stored: Index,
    /// The points of its [`Timeline`](crate::Timeline), and then its present state.
    pub points: &'a [Point],
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shipment {
    /// There was nothing to ship.
    Nothing,
    /// All entries up to the last point were shipped.
    All,
    /// The next step has more to do.
    Some,
}

impl Head {
    /// The number of the lineage.
    #[must_use]
    pub fn lineage(&self) -> u64 {
        self.lineage.0
    }

    /// The index of the last entry in it.
    #[must_use]
    pub fn last(&self) -> Index {
        self.last
    }

    fn after(lineage: Lineage, number: u64, object: &LogObject) -> Self {
        Self {
            lineage,
            next: Cursor {
                object: number + 1,
                bytes: object.bytes_through(),
            },
            last: object.last(),
            reached: object.reached(),
        }
    }
}

impl Shipper {
    /// A shipper that ends an object once its entries have `object_bytes`.
    #[must_use]
    pub fn new(archive: Archive, object_bytes: u64) -> Self {
        Self {
            archive,
            object_bytes,
            head: None,
        }
    }

    /// The index after which a member should keep its log, if the lineage ends at `shipped`.
    #[must_use]
    pub fn needs_after(shipped: Index) -> Index {
        Index(shipped.0.saturating_sub(COMPARED as u64))
    }

    /// The end of the lineage, while it is known.
    #[must_use]
    pub fn head(&self) -> Option<Head> {
        self.head
    }

    /// Makes the next step look at the bucket first, because others may have changed it.
    pub fn forget(&mut self) {
        self.head = None;
    }

    /// Finds the end of the lineage, or writes one object. An idle cluster causes no request.
    ///
    /// # Errors
    /// If the bucket fails, or this cluster must not write to it. The next step begins anew.
    pub fn step(&mut self, source: &Source<'_>) -> Result<Shipment, ArchiveError> {
        let stored = source.points.iter().rfind(|point| point.index <= source.stored);
        let Some(&goal) = stored.filter(|point| point.index > Index::ZERO) else {
            return Ok(Shipment::Nothing);
        };
        match self.head.take() {
            None => self.head = self.open(source, goal)?,
            Some(head) if head.last >= goal.index => {
                self.head = Some(head);
                return Ok(Shipment::Nothing);
            }
            Some(head) => self.head = self.append(source, head, goal)?,
        }
        Ok(match self.head.is_some_and(|head| head.last >= goal.index) {
            true => Shipment::All,
            false => Shipment::Some,
        })
    }

    /// Follows the table at the top. Returns `None` if another writer was faster.
    fn open(&self, source: &Source<'_>, goal: Point) -> Result<Option<Head>, ArchiveError> {
        let lineages = self.archive.lineages()?;
        let tip = self.archive.newest_tip(&lineages)?;
        let continued = tip.map(|tip| continuation(&tip, source)).transpose()?.flatten();
        let next = match (lineages.last(), continued) {
            (Some(newest), Some(head)) if head.lineage == *newest => return Ok(Some(head)),
            (Some(newest), _) if self.archive.is_unused(*newest)? => *newest,
            (newest, _) => Lineage(newest.map_or(1, |newest| newest.0 + 1)),
        };
        let first = LogObject {
            writer: source.writer.clone(),
            after: goal.index,
            entries: Vec::new(),
            start: goal,
            points: Vec::new(),
            bytes_before: 0,
        };
        let head = self.create(next, 0, &first)?;
        // All safety rests on this condition, which some imitations of S3 ignore.
        if head.is_some() && self.create(next, 0, &first)?.is_some() {
            self.archive.bucket.delete(&[next.log_object(0)])?;
            return Err(ArchiveError::Overwrites);
        }
        Ok(head)
    }

    /// Writes the next object. Returns `None` if the log has lost its entries, or another writer was faster.
    fn append(&self, source: &Source<'_>, head: Head, goal: Point) -> Result<Option<Head>, ArchiveError> {
        let (mut entries, mut last, mut bytes) = (Vec::new(), head.last, 0);
        while last < goal.index && bytes < self.object_bytes {
            let most = (self.object_bytes - bytes).min(READ_BYTES);
            let Some(more) = read(source.log, last.next(), goal.index, most)? else {
                return Ok(None);
            };
            (last, bytes) = (Index(last.0 + more.len() as u64), bytes + weight_of(&more));
            entries.extend(more);
        }
        let mut points = source.points.to_vec();
        points.retain(|point| point.index > head.last && point.index <= last);
        points.dedup_by_key(|point| point.index);
        let object = LogObject {
            writer: source.writer.clone(),
            after: head.last,
            entries,
            start: head.reached,
            points,
            bytes_before: head.next.bytes,
        };
        self.create(head.lineage, head.next.object, &object)
    }

    fn create(
        &self,
        lineage: Lineage,
        number: u64,
        object: &LogObject,
    ) -> Result<Option<Head>, ArchiveError> {
        let (creation, _) = self
            .archive
            .create(lineage.log_object(number), &object.encode())?;
        Ok((creation == Creation::Created).then(|| Head::after(lineage, number, object)))
    }
}

/// The head at which this member continues a lineage, or `None` if it may begin the next one.
fn continuation(tip: &Tip, source: &Source<'_>) -> Result<Option<Head>, ArchiveError> {
    let (number, object) = tip.sound.as_ref().map_err(Clone::clone)?;
    if !source.writer.is_related_to(&object.writer) {
        let is_replaced = source.predecessor.is_some_and(|predecessor| {
            let is_unchanged = predecessor.end.is_none_or(|end| end == (tip.lineage.0, tip.last));
            predecessor.cluster == object.writer.cluster && is_unchanged
        });
        return match is_replaced {
            true => Ok(None),
            false => Err(ArchiveError::OtherCluster(object.writer.cluster.0)),
        };
    }
    if object.last() > source.stored {
        return Err(ArchiveError::Diverged);
    }
    // Equal ids are not enough: two copies of a cluster can elect leaders of the same term.
    let mut is_proven = false;
    for entry in object.entries.iter().rev().take(COMPARED) {
        match read(source.log, entry.id.index, entry.id.index, 0)? {
            Some(own) if own.first() != Some(entry) => return Err(ArchiveError::Diverged),
            own => is_proven |= own.is_some(),
        }
    }
    // The first object has nothing to compare. Without it, each change of the leader could cost a lineage.
    if object.entries.is_empty() {
        is_proven = read(source.log, object.last(), object.last(), 0)?.is_some();
    }
    Ok((is_proven && *number == tip.last).then(|| Head::after(tip.lineage, *number, object)))
}

/// Some entries of the log from `from` on, or `None` if it no longer has that one.
fn read(log: &LogReader, from: Index, to: Index, bytes: u64) -> Result<Option<Vec<Entry>>, ArchiveError> {
    match log.entries(from, to, bytes) {
        Ok(entries) => Ok(Some(entries)),
        Err(StorageError::Read(ReadError::Compacted { .. } | ReadError::NotFound { .. })) => Ok(None),
        Err(error) => Err(ArchiveError::local(error)),
    }
}

/// The number of entries at the end of a lineage that are compared with the log.
const COMPARED: usize = 16;
const READ_BYTES: u64 = 1 << 20;
