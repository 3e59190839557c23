//! Appends a member's committed entries to the log of a lineage.
//!
//! | the newest lineage | the shipper |
//! |---|---|
//! | there is none | begins the first |
//! | is of this cluster, and ends with entries of this member's log | continues it |
//! | is of this cluster, and ends before this member's log, or with damage | begins the next |
//! | is of this cluster's [`Predecessor`], which has not written since the restore | begins the next |
//! | ends with entries that this member lacks, or is of another cluster | writes nothing |
//! | has once had other entries than this member's log, and can no longer be compared | writes nothing |
//!
//! The leader runs it, but nothing depends on there being only one: committed entries are the same on all members.

use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{LogReader, StorageError};
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, Index};
use quorate_wal::ReadError;

use crate::archive::{Archive, Base, Tip};
use crate::bucket::Creation;
use crate::error::ArchiveError;
use crate::names::{Cursor, Lineage};
use crate::objects::{COMPARED, LogObject, Point, Recent, Writer};

/// The writer of a lineage's log.
#[derive(Debug)]
pub struct Shipper {
    archive: Archive,
    /// The size of the entries after which an object ends.
    object_bytes: u64,
    head: Option<Head>,
    /// The lineage in which it has found other entries than in the log. A compaction must not lift that refusal.
    diverged: Option<Lineage>,
}

/// The end of the lineage that a shipper continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub(crate) lineage: Lineage,
    pub(crate) next: Cursor,
    last: Index,
    reached: Point,
    recent: Recent,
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
    Partial,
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
            recent: object.recent,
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
            diverged: None,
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
        self.diverged.take_if(|_| self.head.is_some());
        Ok(match self.head.is_some_and(|head| head.last >= goal.index) {
            true => Shipment::All,
            false => Shipment::Partial,
        })
    }

    /// Follows the table at the top. Returns `None` if another writer was faster.
    fn open(&mut self, source: &Source<'_>, goal: Point) -> Result<Option<Head>, ArchiveError> {
        let lineages = self.archive.lineages()?;
        let newest = lineages.last().copied();
        // A base is finished only after the log has reached it, so the log that is read next must reach each of these.
        let bases = newest.map_or(Ok(Vec::new()), |newest| self.archive.bases(newest))?;
        let tip = self.archive.newest_tip(&lineages)?;
        if let Some(tip) = &tip {
            let (number, object) = tip.sound.as_ref().map_err(Clone::clone)?;
            let is_whole = *number == tip.last && !Base::any_after(&bases, object.last());
            if self.may_continue(tip, object, source)? && is_whole && Some(tip.lineage) == newest {
                if *number == 0 {
                    self.refuse_overwrites(tip.lineage, object)?;
                }
                return Ok(Some(Head::after(tip.lineage, *number, object)));
            }
        }
        let next = match newest {
            // Its folders may be those of a creation that has failed, or that is under way.
            Some(newest) if bases.is_empty() && tip.is_none_or(|tip| tip.lineage < newest) => newest,
            Some(Lineage(newest)) => Lineage(newest + 1),
            None => Lineage(1),
        };
        let first = LogObject {
            writer: source.writer.clone(),
            after: goal.index,
            entries: Vec::new(),
            start: goal,
            points: Vec::new(),
            bytes_before: 0,
            recent: read_recent(source.log, goal.index)?,
        };
        let head = self.create(next, 0, &first)?;
        if head.is_some() {
            self.refuse_overwrites(next, &first)?;
        }
        Ok(head)
    }

    /// True if this member's log has the end of a lineage, and false if it may only begin the next one.
    fn may_continue(
        &mut self,
        tip: &Tip,
        object: &LogObject,
        source: &Source<'_>,
    ) -> Result<bool, ArchiveError> {
        if !source.writer.is_related_to(&object.writer) {
            let is_replaced = source.predecessor.is_some_and(|predecessor| {
                let is_unchanged = predecessor.end.is_none_or(|end| end == (tip.lineage.0, tip.last));
                predecessor.cluster == object.writer.cluster && is_unchanged
            });
            return match is_replaced {
                true => Ok(false),
                false => Err(ArchiveError::OtherCluster(object.writer.cluster.0)),
            };
        }
        if object.last() > source.stored {
            return Err(ArchiveError::Diverged);
        }
        let own = read_recent(source.log, object.last())?;
        let (own, theirs) = (own.sums(), object.recent.sums());
        let is_proven = !theirs.is_empty() && own.starts_with(theirs);
        let differs = own.iter().zip(theirs).any(|(own, theirs)| own != theirs);
        if differs {
            self.diverged = Some(tip.lineage);
        }
        match !is_proven && self.diverged == Some(tip.lineage) {
            true => Err(ArchiveError::Diverged),
            false => Ok(is_proven),
        }
    }

    /// Creates the first object of a lineage once more. All safety rests on the failure of that, and some imitations
    /// of S3 ignore the condition. No writer adds a second object before it has passed this test.
    fn refuse_overwrites(&self, lineage: Lineage, first: &LogObject) -> Result<(), ArchiveError> {
        if self.create(lineage, 0, first)?.is_some() {
            self.archive.bucket.delete(&[lineage.log_object(0)])?;
            return Err(ArchiveError::Overwrites);
        }
        Ok(())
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
            recent: head.recent.after(&entries),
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

/// The checksums of the entries up to `last`, as far as the log still has them.
fn read_recent(log: &LogReader, last: Index) -> Result<Recent, ArchiveError> {
    let mut sums = Vec::new();
    for index in (1..=last.0).rev().take(COMPARED).map(Index) {
        let Some(entries) = read(log, index, index, 0)? else {
            break;
        };
        sums.extend(entries.iter().map(Recent::checksum));
    }
    Ok(Recent::of(sums))
}

/// Some entries of the log from `from` on, or `None` if it no longer has that one.
fn read(log: &LogReader, from: Index, to: Index, bytes: u64) -> Result<Option<Vec<Entry>>, ArchiveError> {
    match log.entries(from, to, bytes) {
        Ok(entries) => Ok(Some(entries)),
        Err(StorageError::Read(ReadError::Compacted { .. } | ReadError::NotFound { .. })) => Ok(None),
        Err(error) => Err(ArchiveError::local(error)),
    }
}

const READ_BYTES: u64 = 1 << 20;
