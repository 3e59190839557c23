//! Uploads ("ships") a member's committed entries to the log of a lineage: one gapless history in the backup.
//!
//! | the first row that fits | the shipper |
//! |---|---|
//! | an open lineage ends with entries of this member's log | continues it, or replaces it if its end is damaged |
//! | this cluster's newest lineage has entries that this member lacks | writes nothing, unless a copy has taken the lineage while this member was writing it: then it begins another |
//! | that lineage is closed | begins another |
//! | that lineage ends before this member's log | replaces it, once it is silent |
//! | a lineage is of this cluster's [`Predecessor`], which has not written since the restore | replaces it, once it is silent |
//! | there are lineages of other clusters | writes nothing |
//! | the folder is empty, and has had this cluster's backup | writes nothing, because it may be a mount point |
//! | there is no lineage | begins the first |
//!
//! To replace a lineage is to close it with one more object, and to begin the next. Each log object has a *lease*: the
//! time within which its writer promises the next object, which is an empty heartbeat if the cluster is idle. A lineage
//! that gets no object for that long is *silent*: its writer has stopped, or cannot reach the bucket.
//!
//! The leader runs it, but nothing depends on there being only one: committed entries are the same on all members.

mod ownership;

use std::time::Duration;

use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{LogReader, StorageError};
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, Index};
use quorate_wal::ReadError;

use crate::archive::{Archive, Tip};
use crate::bucket::Creation;
use crate::error::ArchiveError;
use crate::head::Head;
use crate::names::Lineage;
use crate::objects::{COMPARED, LogObject, Point, Recent, Writer};
use crate::policy::{MAX_HEARTBEAT_INTERVAL, Policy};

/// The writer of a lineage's log.
#[derive(Debug)]
pub(crate) struct Shipper {
    archive: Archive,
    policy: Policy,
    head: Option<Head>,
    /// The time of its last object.
    written: Duration,
    /// A lineage whose entries differ from this member's log. Remembered so that it stays refused after compaction.
    diverged: Option<Lineage>,
    /// The last object of a lineage that is to be replaced, and the time from which its silence counts. That is the
    /// start of the step after the one that first saw the object, because a step may read the bucket long after its own
    /// start.
    watched: Option<((Lineage, u64), Option<Duration>)>,
    /// The number of steps that found entries this member lacks, since `head` was last set. `None` if it has not been
    /// set in this term.
    refusals: Option<u32>,
}

/// What a member has to ship.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    /// The member.
    pub(crate) writer: &'a Writer,
    /// The cluster that the member's data was restored from.
    pub(crate) predecessor: Option<Predecessor>,
    /// Its log.
    pub(crate) log: &'a LogReader,
    /// The index up to which the entries on its disk are committed.
    pub(crate) stored: Index,
    /// The points of its [`Timeline`](crate::timeline::Timeline), and then its present state.
    pub(crate) points: &'a [Point],
    /// True if the cluster has had a backup at this URL. An empty folder is then taken for a missing mount.
    pub(crate) had_backup: bool,
    /// A monotonic time.
    pub(crate) now: Duration,
}

/// How a member's log compares with the end of a lineage of its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    /// The log no longer has those entries.
    Unknown,
    /// The lineage goes beyond this member's stored committed entries, or differs from them.
    Lacking,
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shipment {
    /// There was nothing to ship.
    Nothing,
    /// All entries up to the last point were shipped.
    All,
    /// The next step has more to do.
    Partial,
}

impl Shipper {
    /// A shipper that knows nothing of the bucket yet.
    pub(crate) fn new(archive: Archive, policy: Policy) -> Self {
        Self {
            archive,
            policy,
            head: None,
            written: Duration::ZERO,
            diverged: None,
            watched: None,
            refusals: None,
        }
    }

    /// The index after which a member should keep its log, if the lineage ends at `shipped`.
    pub(crate) fn needs_after(shipped: Index) -> Index {
        Index(shipped.0.saturating_sub(COMPARED as u64))
    }

    /// The end of the lineage, while it is known.
    pub(crate) fn head(&self) -> Option<Head> {
        self.head
    }

    /// Makes the next step look at the bucket first, because others may have changed it.
    pub(crate) fn forget(&mut self) {
        self.head = None;
    }

    /// Begins the work of a new term.
    pub(crate) fn lead(&mut self) {
        (self.head, self.refusals) = (None, None);
    }

    /// True if the lineage has the entries up to `applied`, and no heartbeat is due.
    pub(crate) fn is_idle(&self, applied: Index, now: Duration) -> bool {
        self.head.is_some_and(|head| head.last >= applied) && now < self.written + self.policy.beat_every
    }

    /// Finds the end of the lineage, or writes one object.
    /// After an error the next step begins anew.
    pub(crate) fn step(&mut self, source: &Source<'_>) -> Result<Shipment, ArchiveError> {
        let stored = source.points.iter().rfind(|point| point.index <= source.stored);
        let is_due = |goal: &&Point| goal.index > Index::ZERO && !self.is_idle(goal.index, source.now);
        let Some(&goal) = stored.filter(is_due) else {
            return Ok(Shipment::Nothing);
        };
        self.head = match self.head.take() {
            None => self.open(source, goal)?,
            Some(head) => self.append(source, head, goal)?,
        };
        if let Some(head) = self.head {
            self.diverged.take_if(|lineage| *lineage == head.lineage);
            self.refusals = Some(0);
        }
        Ok(match self.head.is_some_and(|head| head.last >= goal.index) {
            true => Shipment::All,
            false => Shipment::Partial,
        })
    }

    /// Follows the table at the top. Returns `None` if another writer was faster.
    fn open(&mut self, source: &Source<'_>, goal: Point) -> Result<Option<Head>, ArchiveError> {
        let lineages = self.archive.lineages()?;
        if lineages.is_empty() && source.had_backup && self.archive.bucket.is_file_system() {
            return Err(ArchiveError::Vanished);
        }
        // A base is finished only after the log has reached it, so the log that is read next must reach each of these.
        let mut bases = Vec::new();
        for lineage in &lineages {
            bases.extend(self.archive.bases(*lineage)?);
        }
        let tips = self.archive.tips(&lineages)?;
        let mut own = Vec::new();
        for tip in tips.iter().filter(|tip| tip.is_of(source.writer)) {
            let (number, object) = tip.sound.as_ref().map_err(Clone::clone)?;
            let comparison = self.compare(tip.lineage, object, source)?;
            let mut its_bases = bases.iter().filter(|base| base.name.lineage == tip.lineage);
            let is_whole =
                *number == tip.last && !its_bases.any(|base| base.is_beyond(object.last(), number + 1));
            if comparison == Comparison::Equal && tip.is_open && is_whole {
                // Release 0.2.0 tests the store only after its first object.
                if *number == 0 && object.lease.is_none() {
                    self.require_conditional_writes(source.writer)?;
                }
                return Ok(Some(Head::after(tip.lineage, *number, object)));
            }
            own.push((tip, comparison));
        }
        let next = lineages.last().map_or(Lineage(1), |&newest| {
            let mut used =
                (tips.iter().map(|tip| tip.lineage)).chain(bases.iter().map(|base| base.name.lineage));
            // Its folders may be those of a creation that has failed, or that is under way.
            Lineage(newest.0 + u64::from(used.any(|lineage| lineage == newest)))
        });
        let replaced = self.lineage_to_replace(&tips, &own, source)?;
        self.require_conditional_writes(source.writer)?;
        if let Some(tip) = replaced.filter(|tip| tip.is_open)
            && let Some(object) = tip.object()
        {
            let mut last = object.next();
            last.closed_for = Some(next);
            if self.create(tip.lineage, tip.last + 1, &last)?.is_none() {
                return Ok(None);
            }
        }
        self.begin(next, Tip::highest_revision(&tips), source, goal)
    }

    /// Claims a lineage with its first object. Returns `None` if another writer was faster.
    fn begin(
        &mut self,
        lineage: Lineage,
        highest_before: u64,
        source: &Source<'_>,
        goal: Point,
    ) -> Result<Option<Head>, ArchiveError> {
        let first = LogObject {
            writer: source.writer.clone(),
            after: goal.index,
            entries: Vec::new(),
            start: goal,
            points: Vec::new(),
            bytes_before: 0,
            recent: read_recent(source.log, goal.index)?,
            as_of: goal.time,
            lease: Some(self.policy.lease()),
            closed_for: None,
            highest_before,
            closes_earlier: false,
        };
        self.archive.bucket.create_folder(&lineage.folder())?;
        self.written = source.now;
        self.create(lineage, 0, &first)
    }

    /// Fails if the bucket lets the same name be created twice. Only that refusal keeps two writers apart.
    fn require_conditional_writes(&self, writer: &Writer) -> Result<(), ArchiveError> {
        let probe = format!("probe-{}", writer.directories[0]);
        let is_safe = !self.archive.bucket.overwrites(&probe)?;
        is_safe.then_some(()).ok_or(ArchiveError::Overwrites)
    }

    /// Writes the next object. Returns `None` if the log has lost its entries, or the lineage has another end.
    fn append(&mut self, source: &Source<'_>, head: Head, goal: Point) -> Result<Option<Head>, ArchiveError> {
        // Check that the previous object is still there. Infrequent heartbeats to a cloud bucket skip the check,
        // because it would double the cost of an idle cluster.
        let is_rare = goal.index <= head.last && self.policy.beat_every >= MAX_HEARTBEAT_INTERVAL;
        if (self.archive.bucket.is_file_system() || !is_rare) && !self.archive.has_head(&head)? {
            return Ok(None);
        }
        let (mut entries, mut last, mut bytes) = (Vec::new(), head.last, 0);
        while last < goal.index && bytes < self.policy.object_bytes {
            let most = (self.policy.object_bytes - bytes).min(READ_BYTES);
            let Some(more) = read(source.log, last.next(), goal.index, most)? else {
                return Ok(None);
            };
            (last, bytes) = (Index(last.0 + more.len() as u64), bytes + weight_of(&more));
            entries.extend(more);
        }
        let mut points = source.points.to_vec();
        points.retain(|point| point.index > head.last && point.index <= last);
        points.dedup_by_key(|point| point.index);
        // A full object can end between two points, and then does not know of later times.
        let reached = points.last().unwrap_or(&head.reached);
        let latest = source
            .points
            .iter()
            .rfind(|point| point.index == last && reached.index == last);
        let as_of = latest.or(points.last()).map_or(head.as_of, |point| point.time);
        let object = LogObject {
            writer: source.writer.clone(),
            after: head.last,
            recent: head.recent.after(&entries),
            entries,
            start: head.reached,
            points,
            bytes_before: head.next.bytes,
            as_of,
            lease: Some(self.policy.lease()),
            closed_for: None,
            highest_before: head.highest_before,
            closes_earlier: head.closes_earlier,
        };
        let next = self.create(head.lineage, head.next.object, &object)?;
        self.written = source.now;
        Ok(next.map(|next| Head {
            inherited_lease: head.inherited_lease,
            ..next
        }))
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
