//! Uploads ("ships") a leader's committed entries to the backup.
//!
//! A *lineage* is one cluster history without gaps, stored as consecutively numbered *log chunks* ([`LogChunk`]). The
//! *head* summarizes the last chunk. A *heartbeat* is a chunk without entries, which shows that an idle cluster is
//! running. A *restore point* is a log index with its revision and time.
//!
//! Without a head, a step reads the bucket and lets [`ownership`] choose a lineage. With a head, it appends one chunk,
//! or looks for the claim of a [takeover](crate::takeover) if there is nothing to append.
//!
//! A *tip* is the end of a lineage's log as read from the bucket. The caller ships only on a leader that stores
//! commands (not a witness), and only after it has applied the entries of earlier terms, so that its state is current.
//! A lineage is *open* until it is *closed*, after which no leader continues it.
//!
//! Invariants:
//!
//! - Only committed entries are shipped. They are identical on all members, so a deposed leader that is still shipping
//!   does no harm.
//! - A chunk is created only if its name is unused. This is the only lock: of two writers with the same head, one
//!   succeeds, and the other discards its head.
//! - Any error discards the head, because a failed request may still have created its chunk. The shipper has no
//!   durable state, so a crash has the same effect: the next step finds the end of the log in the bucket.
//!
//! See `docs/internals/design/backup.md`.

mod ownership;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use quorate_node::health::EntryChecksums;
use quorate_node::recovery::Successor;
use quorate_node::startup::Claimant;
use quorate_node::storage::LogReader;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::entry::weight_of;
use quorate_raft::{Entry, Index};

use self::ownership::{Decision, Ownership};
use crate::archive::{Archive, Tip};
use crate::bucket::Creation;
use crate::error::ArchiveError;
use crate::head::Head;
use crate::names::Lineage;
use crate::objects::{COMPARED_ENTRIES, LogChunk, Point, Writer};
use crate::policy::{MAX_HEARTBEAT_INTERVAL, Policy, WATCH_EVERY};
use crate::recent::{read, read_recent};
use crate::retention_clock::RetentionClock;

/// The writer of a lineage's log.
#[derive(Debug)]
pub(crate) struct Shipper {
    archive: Archive,
    policy: Policy,
    head: Option<Head>,
    /// The monotonic time of the last upload, from which the next heartbeat is scheduled.
    written_at: Duration,
    /// The monotonic time at which the name of the next chunk was last found unused.
    watched_at: Duration,
    /// True if the lineage ends with a claim, which the next chunk answers.
    must_object: bool,
    ownership: Ownership,
    retention_clock: RetentionClock,
}

/// The member's state at the start of a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    /// The identity to record in each chunk.
    pub(crate) writer: &'a Writer,
    /// The addresses to record in each chunk.
    pub(crate) addresses: &'a BTreeSet<String>,
    /// How the cluster was created. It is used only by a step that starts without a head.
    pub(crate) ancestry: &'a Ancestry,
    /// True if the recovery that created the cluster could not reach this location, and has left its takeover pending.
    pub(crate) has_pending_takeover: bool,
    pub(crate) log: &'a LogReader,
    /// The checksums of the entries just before `log`, if another member has supplied them.
    pub(crate) prefix: Option<EntryChecksums>,
    /// The highest index that is both committed and durable in `log`.
    pub(crate) stored: Index,
    /// The restore points that are not yet known to be restorable, oldest first, followed by the current state.
    pub(crate) points: &'a [Point],
    /// Whether the cluster has ever had a restorable backup at this URL.
    pub(crate) had_backup: bool,
    /// The monotonic time.
    pub(crate) now: Duration,
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shipment {
    /// Nothing was due.
    Nothing,
    /// The lineage reaches the newest restore point that can be shipped.
    All,
    /// Entries remain, or the head must be found again.
    Partial,
}

impl Writer {
    /// Describes the writer's cluster, which has this ancestry, for a comparison with the takeovers in a backup.
    pub(crate) fn claimant(&self, ancestry: &Ancestry) -> Claimant {
        Claimant {
            cluster: self.cluster,
            directories: Some(self.directories.clone()),
            recovery: ancestry.recovery.map(|attempt| attempt.nonce),
        }
    }
}

impl Shipper {
    pub(crate) fn new(archive: Archive, policy: Policy) -> Self {
        Self {
            archive,
            policy,
            head: None,
            written_at: Duration::ZERO,
            watched_at: Duration::ZERO,
            must_object: false,
            ownership: Ownership::default(),
            retention_clock: RetentionClock::default(),
        }
    }

    /// The index after which a member should retain its log if the lineage ends at `shipped`. A new leader needs the
    /// last shipped entries to recognize the lineage as its own, and would otherwise have to start another.
    pub(crate) fn needs_after(shipped: Index) -> Index {
        Index(shipped.0.saturating_sub(COMPARED_ENTRIES as u64))
    }

    pub(crate) fn head(&self) -> Option<Head> {
        self.head
    }

    /// The newest lineage that is known to conflict with the cluster's committed entries.
    pub(crate) fn diverged(&self) -> Option<Lineage> {
        self.ownership.diverged
    }

    /// Adds a conflict that an earlier process or another member has found.
    pub(crate) fn note_diverged(&mut self, lineage: Option<Lineage>) {
        self.ownership.diverged = self.ownership.diverged.max(lineage);
    }

    /// Discards the head, so that the next step reads the bucket first.
    pub(crate) fn forget(&mut self) {
        self.head = None;
    }

    /// Discards the state of the previous term. Other leaders may have extended the lineage since.
    pub(crate) fn lead(&mut self) {
        self.head = None;
        self.ownership.start_term();
    }

    /// Whether the lineage contains the entries up to `applied` and no heartbeat is due.
    pub(crate) fn is_idle(&self, applied: Index, now: Duration) -> bool {
        let is_shipped = self.head.is_some_and(|head| head.last >= applied);
        // A heartbeat shows a restore by time that the state was still current.
        let is_heartbeat_due = now >= self.written_at + self.policy.heartbeat_every;
        is_shipped && !is_heartbeat_due && !self.must_object
    }

    /// Whether it is time for an idle leader to look for a takeover.
    pub(crate) fn is_watch_due(&self, now: Duration) -> bool {
        now >= self.written_at.max(self.watched_at) + WATCH_EVERY
    }

    /// Finds the head, or appends one chunk.
    pub(crate) fn step(&mut self, source: &Source<'_>) -> Result<Shipment, ArchiveError> {
        // Beyond `stored`, the local log may contain entries that will be overwritten.
        let Some(&goal) = source.points.iter().rfind(|point| point.index <= source.stored) else {
            return Ok(Shipment::Nothing);
        };
        // A lineage that starts at index zero has no entry checksums by which a later leader could recognize it.
        if goal.index == Index::ZERO {
            return Ok(Shipment::Nothing);
        }
        if self.is_idle(goal.index, source.now) {
            return self.watch(source.now);
        }

        // `take` leaves no head behind if the step fails.
        self.head = match self.head.take() {
            None => self.open(source, goal)?,
            Some(head) => self.append(source, head, goal)?,
        };
        let Some(head) = self.head else {
            return Ok(Shipment::Partial);
        };
        self.ownership.note_writing(head.lineage);

        if head.last >= goal.index && !self.must_object {
            Ok(Shipment::All)
        } else {
            Ok(Shipment::Partial)
        }
    }

    /// Reads the name of the next chunk, which another writer may have taken.
    fn watch(&mut self, now: Duration) -> Result<Shipment, ArchiveError> {
        let Some(head) = self.head.filter(|_| self.is_watch_due(now)) else {
            return Ok(Shipment::Nothing);
        };
        // A failed read has changed nothing, so it keeps the head.
        let Some(chunk) = self.archive.chunk(head.lineage, head.next.object)? else {
            self.watched_at = now;
            return Ok(Shipment::Nothing);
        };
        self.head = self.after_claim(head, &chunk);
        Ok(Shipment::Partial)
    }

    /// Returns the head after `next` if that is a claim. Finding the head again would take too many requests to be sure
    /// of objecting in time.
    fn after_claim(&mut self, head: Head, next: &LogChunk) -> Option<Head> {
        self.must_object = next.claim.is_some() && head.is_continued_by(next);
        self.must_object.then(|| head.followed_by(next))
    }

    /// Finds or starts this cluster's lineage. Returns `None` after losing a race with another writer.
    fn open(&mut self, source: &Source<'_>, goal: Point) -> Result<Option<Head>, ArchiveError> {
        let lineages = self.archive.lineages()?;
        // Writing beneath an empty mount point would put the backup on the member's own disk and report it as healthy.
        // An empty location is normal before the first backup, and object storage has no mount points.
        let may_be_unmounted =
            lineages.is_empty() && source.had_backup && self.archive.bucket.is_file_system();
        if may_be_unmounted {
            return Err(ArchiveError::Vanished);
        }

        // Full backups (bases) are listed before the ends of the logs (tips). In the opposite order, a base finished
        // in between would appear to be ahead of its log, which is taken as evidence of lost chunks.
        let mut bases = Vec::new();
        for lineage in &lineages {
            bases.extend(self.archive.bases(*lineage)?);
        }
        let tips = self.archive.tips(&lineages)?;

        match self.ownership.decide(&tips, &bases, source)? {
            // The lineage is open and ends with entries that are in the local log. `tip.last` is its last chunk number.
            Decision::Continue { tip, chunk } => {
                // Release 0.2.0, which records no lease, tests the bucket only after it has written chunk 0.
                let may_be_untested = tip.last == 0 && chunk.lease.is_none();
                if may_be_untested {
                    self.require_conditional_writes(source.writer)?;
                }
                self.must_object = chunk.claim.is_some();
                // From now on, this process can vouch for the time that passes.
                self.retention_clock.read(chunk.retention_time(), source.now);
                Ok(Some(Head::after(tip.lineage, tip.last, chunk)))
            }
            // No lineage can be continued, but this cluster may start one. `closing` is the open lineage it replaces.
            Decision::Start { closing } => {
                // Test first, so that an unsuitable bucket is not left with a closed lineage and no successor.
                self.require_conditional_writes(source.writer)?;

                let next = self.archive.next_lineage(&tips)?;
                // `Exists` means that the lineage has grown since the decision, so its writer may be running. Starting
                // the successor anyway could leave two open lineages, which makes a restore ambiguous.
                if let Some(tip) = closing
                    && self.close(tip, next)? == Creation::Exists
                {
                    return Ok(None);
                }
                self.begin(next, &tips, source, goal)
            }
            // The next step finds the closing chunk that names this cluster.
            Decision::CompleteTakeover(terms) => {
                let successor = Successor::Cluster(source.writer.cluster);
                // The ID of this member's directory is random.
                let nonce = u64::try_from(source.writer.directories[0].0 >> 64).expect("64 bits remain");
                let takeover = self.archive.claim(&terms, nonce)?;
                takeover.complete(successor, goal.revision).map(|()| None)
            }
        }
    }

    fn require_conditional_writes(&self, writer: &Writer) -> Result<(), ArchiveError> {
        // The first directory ID is this member's own.
        self.archive.require_conditional_writes(writer.directories[0])
    }

    /// Closes one of this cluster's lineages. The closing chunk takes the name of the previous writer's next chunk, so
    /// either that writer is fenced off, or this call returns [`Creation::Exists`].
    ///
    /// A crash before this step changes nothing. After it, the lineage is still restorable, and the next leader finds
    /// it closed and starts the successor. The closing chunk continues the newest readable chunk, so a restore does not
    /// accept it as evidence that corrupt chunks before it were empty.
    fn close(&self, tip: &Tip, successor: Lineage) -> Result<Creation, ArchiveError> {
        assert!(
            tip.lineage < successor,
            "a successor must be newer than the lineage that it closes"
        );
        let mut closing = tip
            .object()
            .expect("only a lineage with a known writer is closed")
            .next();
        closing.closed_for = Some(successor);
        // Without this, the chunk would look like a takeover by an earlier release.
        closing.watches_for_claims = true;
        closing.highest_before = tip.revision_limit();
        self.create(tip.lineage, tip.last + 1, &closing)
    }

    /// Starts a lineage by creating chunk 0. Returns `None` if that chunk already exists.
    ///
    /// A crash before the creation leaves at most empty directories, which the next attempt reuses. After it, the next
    /// leader continues the lineage. Nothing in it is restorable until its first full backup is finished.
    fn begin(
        &mut self,
        lineage: Lineage,
        tips: &[Tip],
        source: &Source<'_>,
        goal: Point,
    ) -> Result<Option<Head>, ArchiveError> {
        let highest_before = self.archive.highest_revision(tips)?;
        // This lineage will expire the earlier ones, so it continues their retention clock.
        let recorded = tips
            .iter()
            .filter_map(Tip::object)
            .map(LogChunk::retention_time)
            // A takeover from an unknown writer records no time.
            .filter(|time| *time > SystemTime::UNIX_EPOCH)
            .max();
        let first = LogChunk {
            writer: source.writer.clone(),
            after: goal.index,
            entries: Vec::new(),
            start: goal,
            points: Vec::new(),
            bytes_before: 0,
            recent: read_recent(source.log, goal.index, source.prefix)?,
            as_of: goal.time,
            lease: Some(self.policy.lease()),
            closed_for: None,
            highest_before,
            closes_earlier: false,
            successor: None,
            claim: None,
            watches_for_claims: true,
            addresses: source.addresses.clone(),
            retention_clock: Some(
                self.retention_clock
                    .read(recorded.unwrap_or(goal.time), source.now),
            ),
        };

        self.archive.bucket.create_folder(&lineage.directory())?;
        self.written_at = source.now;
        self.must_object = false;
        Ok(match self.create(lineage, 0, &first)? {
            Creation::Created => Some(Head::after(lineage, 0, &first)),
            Creation::Exists => None,
        })
    }

    /// Writes the next chunk. Returns `None` if `head` is outdated or the entries after it have been compacted.
    fn append(&mut self, source: &Source<'_>, head: Head, goal: Point) -> Result<Option<Head>, ArchiveError> {
        // `has_head` is false if the head's chunk is missing, corrupt or different.
        if self.must_confirm_head(&head, goal) && !self.archive.has_head(&head)? {
            return Ok(None);
        }
        // Skipping compacted entries would leave a gap. Without a head, later steps start a new lineage instead.
        let Some(entries) = self.read_chunk_entries(source.log, head.last, goal.index)? else {
            return Ok(None);
        };

        let chunk = self.next_chunk(&head, entries, source);
        assert!(
            chunk.entries.is_empty() || chunk.last() <= source.stored,
            "shipping entry {}, but the log is committed and durable only up to {}",
            chunk.last(),
            source.stored
        );
        let creation = self.create(head.lineage, head.next.object, &chunk)?;
        self.written_at = source.now;
        self.must_object = false;
        if creation == Creation::Created {
            return Ok(Some(head.followed_by(&chunk)));
        }
        let winner = self.archive.chunk(head.lineage, head.next.object)?;
        Ok(winner.and_then(|chunk| self.after_claim(head, &chunk)))
    }

    /// Whether to read the previous chunk before appending. If the bucket was emptied or replaced, the next name may
    /// be unused, and the entries would follow a gap or end up in another cluster's lineage.
    fn must_confirm_head(&self, head: &Head, goal: Point) -> bool {
        // A stray heartbeat contains no entries, so it cannot change a restored state.
        let is_heartbeat = goal.index <= head.last;
        // Only the longest interval is meant to minimize billed requests. On a file system, the read is free.
        let is_infrequent = self.policy.heartbeat_every >= MAX_HEARTBEAT_INTERVAL;
        self.archive.bucket.is_file_system() || !(is_heartbeat && is_infrequent)
    }

    /// Reads the entries in `(after, through]` until a chunk is full. Returns `None` if the log no longer has them.
    fn read_chunk_entries(
        &self,
        log: &LogReader,
        after: Index,
        through: Index,
    ) -> Result<Option<Vec<Entry>>, ArchiveError> {
        let mut entries = Vec::new();
        let mut last = after;
        let mut bytes = 0;
        while last < through && bytes < self.policy.object_bytes {
            let limit = (self.policy.object_bytes - bytes).min(READ_BYTES);
            let Some(batch) = read(log, last.next(), through, limit)? else {
                return Ok(None);
            };
            last = Index(last.0 + batch.len() as u64);
            bytes += weight_of(&batch);
            entries.extend(batch);
        }
        Ok(Some(entries))
    }

    /// Builds the chunk that continues `head` with `entries`.
    fn next_chunk(&mut self, head: &Head, entries: Vec<Entry>, source: &Source<'_>) -> LogChunk {
        let last = Index(head.last.0 + entries.len() as u64);
        let mut points = source.points.to_vec();
        // Earlier points belong to earlier chunks. A later one would announce a state that the log does not reach.
        points.retain(|point| point.index > head.last && point.index <= last);
        // The first point at an index is the closest to the time of the write.
        points.dedup_by_key(|point| point.index);

        LogChunk {
            writer: source.writer.clone(),
            after: head.last,
            recent: head.recent.after(&entries),
            entries,
            start: head.reached,
            as_of: current_as_of(head, last, &points, source.points),
            points,
            bytes_before: head.next.bytes,
            lease: Some(self.policy.lease()),
            closed_for: None,
            highest_before: head.highest_before,
            closes_earlier: head.closes_earlier,
            successor: None,
            claim: None,
            watches_for_claims: true,
            addresses: source.addresses.clone(),
            retention_clock: Some(self.retention_clock.read(head.retention_time, source.now)),
        }
    }

    fn create(&self, lineage: Lineage, number: u64, chunk: &LogChunk) -> Result<Creation, ArchiveError> {
        let (creation, _) = self.archive.create(lineage.log_object(number), &chunk.encode())?;
        Ok(creation)
    }
}

/// The latest time at which the last restore point of a chunk that ends at `last` is known to have been the cluster's
/// current state. If this were too late, a restore to that time could succeed although it lacks writes.
fn current_as_of(head: &Head, last: Index, chunk_points: &[Point], all_points: &[Point]) -> SystemTime {
    // A full chunk can end between two restore points. Later observations then do not apply to its last point.
    let ends_at_point = chunk_points.last().unwrap_or(&head.reached).index == last;
    if ends_at_point && let Some(latest) = all_points.iter().rfind(|point| point.index == last) {
        return latest.time;
    }
    chunk_points.last().map_or(head.as_of, |point| point.time)
}

/// Limits one read of the local log, and with it the memory used in addition to the chunk itself.
const READ_BYTES: u64 = 1 << 20;
