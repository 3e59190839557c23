//! Collects the objects of a backup for `list` and `verify`, and decides which absent objects count as lost.
//!
//! A *lineage* is one uninterrupted history of a cluster. It has *bases* (full backups) and a log of consecutively
//! numbered *chunks*, whose end is the *tip*. Each base names the first chunk that a restore from it reads.
//!
//! That chunk's number is `name.log.object`. A base is *finished* if its metadata object exists, which is written last
//! and deleted first. A *heartbeat* is an idle cluster's chunk without entries.
//!
//! A running cluster uploads and deletes objects during a survey. *Expiry* deletes the oldest bases first, and then the
//! chunks that no remaining base needs. Reporting those as lost would raise false alarms about a healthy backup.
//!
//! Invariants:
//!
//! - A chunk is reported only if a finished base needs it, or if it is the last one.
//! - An unfinished base is not corrupt: its upload or deletion is in progress, or was interrupted.
//! - After verification, every chunk in [`Inventory::log`] has been read and has an [`Extent`].
//! - The backup is never modified.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use quorate_node::codec::frame::ClusterId;
use quorate_raft::Index;

use crate::archive::{Archive, Base, LogListing, ProgressMeter, Tip, bytes_of};
use crate::error::{ArchiveError, Damage, or_unreadable};
use crate::names::{CHUNKS_PER_DIRECTORY, Lineage, NUMBER_LIMIT};
use crate::objects::{LogChunk, Point};
use crate::provenance::Provenance;

/// The objects of all surveyed lineages.
#[derive(Default)]
pub(super) struct BackupInventory {
    /// Oldest first.
    pub(super) lineages: Vec<Inventory>,
    /// The numbers of the *open* lineages, ascending: their tip is readable, and no successor, such as a restored
    /// cluster, has closed them. The survey reports them, because two are competing histories that the operator must
    /// choose between, and uses them to tell such a fork from a gap in one history.
    pub(super) open: Vec<u64>,
    /// The number of listed objects, including those that no restore needs.
    pub(super) objects: u64,
    /// The total size of those objects.
    pub(super) bytes: u64,
}

/// The objects of one lineage that matter for a restore.
pub(super) struct Inventory {
    pub(super) lineage: Lineage,
    /// Oldest first.
    pub(super) bases: Vec<FinishedBase>,
    /// The relevant chunks, except those known to be unreadable.
    pub(super) log: LogListing,
    /// The entries in each chunk, by chunk number. Empty unless the lineage has been verified.
    pub(super) extents: BTreeMap<u64, Extent>,
    /// The numbers of the relevant chunks, readable or not, except those known to be another cluster's heartbeats.
    listed_numbers: BTreeSet<u64>,
    /// One more than the last of `listed_numbers`.
    pub(super) log_end: u64,
    pub(super) tip: Option<TipState>,
    /// Whether the lineage has a log but no base, and neither a first upload nor expiry explains that.
    pub(super) lacks_base: bool,
    pub(super) damage: Vec<Damage>,
}

/// A base whose upload was completed.
pub(super) struct FinishedBase {
    pub(super) base: Base,
    pub(super) failed_verification: bool,
}

/// The range of entries in a chunk.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    /// The index before the first entry.
    pub(super) after: Index,
    pub(super) last: Index,
    /// The last restore point up to `last`.
    pub(super) reached: Point,
    /// The cluster that wrote the chunk, if the chunk has no entries.
    heartbeat_of: Option<ClusterId>,
}

/// The state at the newest readable chunk.
#[derive(Clone, Copy)]
pub(super) struct TipState {
    number: u64,
    pub(super) cluster: ClusterId,
    pub(super) last: Index,
    /// The last time at which this state is known to have been current.
    pub(super) as_of: SystemTime,
}

impl BackupInventory {
    /// Lists `lineages`, which must be in ascending order. Only their tips are downloaded.
    pub(super) fn list(archive: &Archive, lineages: &[Lineage]) -> Result<Self, ArchiveError> {
        let mut backup = Self::default();
        // The tips are returned newest first. A lineage without a log has none.
        let tips = archive.tips(lineages)?;
        let open = tips.iter().rev().filter(|tip| tip.is_open);
        backup.open.extend(open.map(|tip| tip.lineage.0));

        for &lineage in lineages {
            // The log is listed first. In the other order, expiry could delete a listed base and its chunks between
            // the two listings, and those chunks would look lost.
            let log = archive.log(lineage, 0..NUMBER_LIMIT)?;
            let bases = archive.bases(lineage)?;
            let objects = log
                .values()
                .chain(bases.iter().flat_map(|base| base.pieces.values()));
            backup.objects += objects.clone().count() as u64;
            backup.bytes = backup.bytes.saturating_add(bytes_of(objects));

            let is_newest = lineages.last() == Some(&lineage);
            // Only the newest lineage is expected to be waiting for its first base, and expiry never deletes all of its
            // bases.
            let may_lack_base = if is_newest {
                may_await_first_base(&log)
            } else {
                may_be_expiring(&backup.lineages)
            };
            let tip = tips.iter().find(|tip| tip.lineage == lineage);
            let mut inventory = Inventory::new(lineage, bases, log, tip);
            // Chunk 0 only claims the lineage, and has no writes to lose.
            let may_have_writes = inventory.log_end > 1;
            inventory.lacks_base = inventory.bases.is_empty() && may_have_writes && !may_lack_base;
            backup.lineages.push(inventory);
        }
        Ok(backup)
    }
}

impl Inventory {
    pub(super) fn new(lineage: Lineage, bases: Vec<Base>, mut log: LogListing, tip: Option<&Tip>) -> Self {
        let finished = bases.into_iter().filter(Base::is_finished);
        let bases = Vec::from_iter(finished.map(|base| FinishedBase {
            base,
            failed_verification: false,
        }));
        let log_end = end_of(&log);
        let first_needed = first_needed_chunk(&bases);
        log.retain(|&number, _| is_relevant_chunk(number, first_needed, log_end));

        // Only the first chunk of each missing range is reported. Chunk numbers come from the bucket, so a range can be
        // too large to enumerate.
        let mut damage = Vec::new();
        let successors = log.keys().map(|number| number + 1);
        for expected in first_needed.into_iter().chain(successors) {
            // Chunks from `log_end` on may not have been written yet.
            if expected < log_end && !log.contains_key(&expected) {
                damage.push(Damage::missing(&lineage.log_object(expected)));
            }
        }

        let newest_readable = tip.and_then(|tip| tip.newest_readable.as_ref().ok());
        let tip = newest_readable.map(|newest| TipState {
            number: newest.number,
            cluster: newest.chunk.writer.cluster,
            last: newest.chunk.last(),
            as_of: newest.chunk.as_of,
        });
        Self {
            lineage,
            bases,
            listed_numbers: log.keys().copied().collect(),
            log,
            extents: BTreeMap::new(),
            log_end,
            tip,
            lacks_base: false,
            damage,
        }
    }

    /// Checked only before verification. If no lineage has a readable tip, `Archive::verify` runs `list` first, to
    /// report a wrong key without downloading everything.
    pub(super) fn has_readable_tip(&self) -> bool {
        self.tip.is_some()
    }

    /// Treats another cluster's heartbeat as absent, as a restore does. It shows neither where this log ends nor until
    /// when it was current.
    pub(super) fn ignore_foreign_heartbeat(&mut self, number: u64) {
        self.log.remove(&number);
        self.listed_numbers.remove(&number);
        self.log_end = self.listed_numbers.last().map_or(0, |last| last + 1);
        // `spans` extends a span's time to the tip's `as_of` if their cluster ID and last index match, as a foreign
        // cluster's can. Clearing the tip only skips that extension, and reports no damage.
        self.tip = self.tip.filter(|tip| tip.number != number);
    }

    /// True if every chunk from `first` on is a verified heartbeat of a cluster other than `cluster`. An unreadable
    /// chunk has no extent and does not qualify, because it may have contained writes.
    pub(super) fn has_only_foreign_heartbeats_from(&self, first: u64, cluster: ClusterId) -> bool {
        self.listed_numbers.range(first..).all(|number| {
            let writer = self.extents.get(number).and_then(|extent| extent.heartbeat_of);
            writer.is_some_and(|writer| writer != cluster)
        })
    }

    /// Downloads every object, and records those that a restore could not use.
    pub(super) fn verify(
        &mut self,
        archive: &Archive,
        meter: &mut ProgressMeter<'_, '_>,
    ) -> Result<(), ArchiveError> {
        let base_clusters = self.verify_bases(archive, meter)?;
        self.verify_chunks(archive, base_clusters, meter)?;
        assert_eq!(
            self.log.len(),
            self.extents.len(),
            "an unverified chunk would count as restorable"
        );

        // This listing must follow the downloads, to account for everything that expired while they ran.
        let current_bases = archive.bases(self.lineage)?;
        self.forget_expired(&current_bases);
        Ok(())
    }

    /// Returns the cluster ID of each readable base, keyed by the first chunk that the base needs.
    fn verify_bases(
        &mut self,
        archive: &Archive,
        meter: &mut ProgressMeter<'_, '_>,
    ) -> Result<BTreeMap<u64, ClusterId>, ArchiveError> {
        let mut base_clusters = BTreeMap::new();
        for finished in &mut self.bases {
            let base = &finished.base;
            // A missing or corrupt object, or a key mismatch, is damage. A failed request aborts the verification.
            // A key mismatch is reported under `label()`, the name of the base's metadata object.
            match or_unreadable(base.label(), download_base(archive, base, meter))? {
                Ok(cluster) => {
                    base_clusters.insert(base.name.log.object, cluster);
                }
                Err(damage) => {
                    finished.failed_verification = true;
                    self.damage.push(damage);
                }
            }
        }
        Ok(base_clusters)
    }

    fn verify_chunks(
        &mut self,
        archive: &Archive,
        mut base_clusters: BTreeMap<u64, ClusterId>,
        meter: &mut ProgressMeter<'_, '_>,
    ) -> Result<(), ArchiveError> {
        let mut reading = archive.reading(self.log.values());
        let mut provenance = None;
        for (number, listed) in std::mem::take(&mut self.log) {
            // A restore rejects chunks from other clusters, judged from its base onwards. Restart that check at each
            // base, so that an earlier foreign chunk does not invalidate chunks that a restore would accept.
            while let Some(base) = base_clusters.first_entry()
                && *base.key() <= number
            {
                provenance = Some(Provenance::new(base.remove()));
            }

            let read = or_unreadable(&listed.name, reading.next_as(LogChunk::decode))?;
            let admitted = match &mut provenance {
                // `admit` returns an error for another cluster's entries, and `None` for its heartbeat.
                Some(provenance) => read.and_then(|chunk| provenance.admit(&listed.name, chunk)),
                // No readable base precedes this chunk, so no restore uses it, and there is no cluster to compare with.
                None => read.map(Some),
            };
            meter.count(&listed)?;

            match admitted {
                Ok(None) => self.ignore_foreign_heartbeat(number),
                Ok(Some(chunk)) => {
                    self.extents.insert(number, Extent::of(&chunk));
                    self.log.insert(number, listed);
                }
                Err(damage) => self.damage.push(damage),
            }
        }
        Ok(())
    }

    /// Drops the bases that have expired since the first listing, and the damage to their listed objects and to the
    /// chunks that only they needed.
    fn forget_expired(&mut self, current_bases: &[Base]) {
        // Deleting a base first makes it unfinished, so its remaining parts do not count.
        let still_finished = current_bases.iter().filter(|base| base.is_finished());
        let remaining = BTreeSet::from_iter(still_finished.map(|base| base.name));
        let (kept, expired): (Vec<_>, Vec<_>) = std::mem::take(&mut self.bases)
            .into_iter()
            .partition(|finished| remaining.contains(&finished.base.name));
        self.bases = kept;

        let first_needed = first_needed_chunk(&self.bases);
        self.damage.retain(|damage| {
            if let Some(number) = self.lineage.parse_log_object(&damage.object) {
                return is_relevant_chunk(number, first_needed, self.log_end);
            }
            // Other damage names an object of a base, and `pieces` has that base's objects from the first listing. A
            // part that was already absent from that listing is therefore still reported after its base has expired.
            let mut expired_objects = expired.iter().flat_map(|finished| finished.base.pieces.values());
            !expired_objects.any(|object| object.name == damage.object)
        });
    }
}

impl Extent {
    pub(super) fn of(chunk: &LogChunk) -> Self {
        Self {
            after: chunk.after,
            last: chunk.last(),
            reached: chunk.reached(),
            heartbeat_of: chunk.entries.is_empty().then_some(chunk.writer.cluster),
        }
    }
}

/// Reads and checks every object of a base. Returns the ID of the cluster that wrote it.
fn download_base(
    archive: &Archive,
    base: &Base,
    meter: &mut ProgressMeter<'_, '_>,
) -> Result<ClusterId, ArchiveError> {
    let end = archive.base_end(base)?;
    archive.read_parts(base, |object, _| meter.count(object))?;
    Ok(end.cluster)
}

/// Returns `true` if the newest lineage may still be uploading its first base.
fn may_await_first_base(log: &LogListing) -> bool {
    // A busy cluster writes this many chunks (1,000) in about half an hour. Without a limit, an upload that never
    // succeeds would never be reported.
    let is_young = end_of(log) <= CHUNKS_PER_DIRECTORY;
    // Expiry deletes chunk 1 only if the lineage has a base. If both are gone, that base was lost.
    let has_whole_log = log.contains_key(&1);
    is_young && has_whole_log
}

/// Returns `true` if expiry can explain why the lineage after the `earlier` ones has no base. Expiry deletes the oldest
/// bases first, so it is no explanation if an older base remains.
fn may_be_expiring(earlier: &[Inventory]) -> bool {
    earlier.iter().all(|inventory| inventory.bases.is_empty())
}

/// The first chunk that any base needs. A newer base can name an earlier chunk, if its writer was lagging.
fn first_needed_chunk(bases: &[FinishedBase]) -> Option<u64> {
    bases.iter().map(|finished| finished.base.name.log.object).min()
}

/// Returns `true` if the loss of this chunk matters. Expiry may delete the other chunks at any time.
fn is_relevant_chunk(number: u64, first_needed: Option<u64>, log_end: u64) -> bool {
    let is_needed_by_base = first_needed.is_some_and(|first| number >= first);
    // The last chunk shows who owns the lineage and until when it was current, even if no base needs its entries.
    let is_last = number + 1 == log_end;
    is_needed_by_base || is_last
}

fn end_of(log: &LogListing) -> u64 {
    log.last_key_value().map_or(0, |(number, _)| number + 1)
}
