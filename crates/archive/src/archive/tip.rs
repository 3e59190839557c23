//! Finds the *tip* (the end of the log) of each lineage, and decides which lineages are open.
//!
//! A *lineage* is one uninterrupted history of a cluster in a backup. Its log consists of numbered *chunks*. A lineage
//! is *open* until a successor, such as a restored cluster, closes it by appending a final chunk. Writers continue only
//! open lineages. Two open lineages are competing histories, so a restore asks the operator to choose.
//!
//! Invariants:
//!
//! - [`Tip::last`] counts corrupt chunks too, because their names are taken and they may have held writes.
//! - Only a missing or corrupt chunk is skipped. A failed request never makes an older chunk look like the tip.
//! - A lineage whose tip is unreadable is not open and belongs to no known cluster, so it is neither continued nor
//!   expired. *Unreadable* means that the backward search found no readable chunk, not just that the last is corrupt.

use super::{Archive, LogListing};
use crate::error::ArchiveError;
use crate::names::Lineage;
use crate::objects::{LogChunk, Writer};

/// The end of a lineage's log.
pub(crate) struct Tip {
    pub(crate) lineage: Lineage,
    /// The number of the last listed chunk, whether or not it is readable.
    pub(crate) last: u64,
    /// The newest readable chunk, or the error that ended the search for one.
    pub(crate) newest_readable: Result<NumberedChunk, ArchiveError>,
    /// Whether the tip is readable and no other lineage has superseded this one.
    pub(crate) is_open: bool,
}

/// A log chunk and its number within the lineage.
pub(crate) struct NumberedChunk {
    pub(crate) number: u64,
    pub(crate) chunk: LogChunk,
}

impl Archive {
    /// Reads the tips of `lineages`, which must be in ascending order. Returns them newest first, omitting lineages
    /// that have no log.
    pub(crate) fn tips(&self, lineages: &[Lineage]) -> Result<Vec<Tip>, ArchiveError> {
        assert!(lineages.is_sorted(), "lineages are out of order: {lineages:?}");

        let mut tips = Vec::new();
        for &lineage in lineages.iter().rev() {
            let Some(mut tip) = self.tip(lineage)? else {
                continue;
            };
            if tip.is_implicitly_closed(&tips) {
                tip.is_open = false;
            }
            tips.push(tip);
        }
        Ok(tips)
    }

    /// Chooses the number of a new lineage. `tips` has the newest lineage that had a log, and was read before this
    /// call.
    pub(crate) fn next_lineage(&self, tips: &[Tip]) -> Result<Lineage, ArchiveError> {
        // A lineage that has appeared since `tips` were read must not be skipped. Competing for its chunk 0 lets only
        // one writer succeed, whereas the next number would leave two open lineages.
        let mut next = tips.first().map_or(1, |tip| tip.lineage.0 + 1);
        // With only full backups left, reusing a number would attach a new log to the state of another history.
        while !self.bases(Lineage(next))?.is_empty() && self.newest_log(Lineage(next))?.is_empty() {
            next += 1;
        }
        Ok(Lineage(next))
    }

    /// A revision that no write in the backup exceeds, even in an unreadable chunk. A restored cluster starts above it,
    /// so that clients do not see a revision reused for different data. `tips` is sorted newest first.
    pub(crate) fn highest_revision(&self, tips: &[Tip]) -> Result<u64, ArchiveError> {
        let mut highest = Tip::highest_revision(tips);
        // A readable tip covers all earlier lineages. For the later ones, only the names of the objects remain.
        for tip in tips.iter().take_while(|tip| tip.object().is_none()) {
            let (revision, first_chunk) = match self.bases(tip.lineage)?.last() {
                Some(base) => (base.name.point.revision, base.name.log.object),
                None => (highest, 0),
            };
            let chunks = (tip.last + 1).saturating_sub(first_chunk);
            highest = highest.max(revision_after(revision, chunks));
        }
        Ok(highest)
    }

    /// Searches backwards for a readable chunk, so that one torn write does not hide who owns the lineage.
    fn tip(&self, lineage: Lineage) -> Result<Option<Tip>, ArchiveError> {
        let listing = self.newest_log(lineage)?;
        let Some((&last, _)) = listing.last_key_value() else {
            return Ok(None);
        };
        let unreadable = |error| Tip {
            lineage,
            last,
            newest_readable: Err(error),
            is_open: false,
        };

        let mut damage = None;
        for (&number, object) in listing.iter().rev() {
            match self.reading([object]).next_as(LogChunk::decode) {
                Ok(chunk) => {
                    return Ok(Some(Tip {
                        lineage,
                        last,
                        // Only a closing chunk has `closed_for`, which names the successor's lineage.
                        is_open: chunk.closed_for.is_none(),
                        newest_readable: Ok(NumberedChunk { number, chunk }),
                    }));
                }
                // The chunk is missing or corrupt, so a retry would not help.
                Err(error @ ArchiveError::Damaged(_)) => damage = Some(error),
                // The request failed. The chunk may be intact, and may be the one that closes the lineage.
                Err(error @ ArchiveError::Bucket(_)) => return Err(error),
                // The chunk needs another key or a newer release. That must not block the use of other lineages.
                Err(error) => return Ok(Some(unreadable(error))),
            }
        }
        Ok(damage.map(unreadable))
    }

    /// Lists the last [`TIP_SEARCH_DEPTH`] chunks. The newest directory may have fewer, or none after a failed write.
    pub(super) fn newest_log(&self, lineage: Lineage) -> Result<LogListing, ArchiveError> {
        let mut objects = LogListing::new();
        for first in self.log_directories(lineage)?.into_iter().rev() {
            objects.extend(self.log_directory(lineage, first)?);
            // This only saves listing requests.
            if objects.len() >= TIP_SEARCH_DEPTH {
                break;
            }
        }
        Ok(objects.into_iter().rev().take(TIP_SEARCH_DEPTH).collect())
    }
}

impl Tip {
    /// Returns `true` if one of the `newer` lineages supersedes this one even without a closing chunk.
    ///
    /// Release 0.2.0 writes no closing chunks, and uses only the newest lineage. Without this rule, every lineage that
    /// it left behind would look like a competing history.
    fn is_implicitly_closed(&self, newer: &[Self]) -> bool {
        // Release 0.2.0 may still be writing the newest lineage. If that counted as closed, an upgraded leader could
        // not continue it.
        if newer.is_empty() {
            return false;
        }

        // All later releases record a `lease` (the deadline for the writer's next chunk) in every chunk. The result for
        // an unreadable tip does not matter, because that lineage is not open anyway.
        let has_legacy_writer = self.object().is_none_or(|chunk| chunk.lease.is_none());
        // `closes_earlier` means that release 0.2.0 has written to that newer lineage. After a downgrade, it can
        // supersede a later release's lineage without closing it.
        let has_legacy_successor = newer
            .iter()
            .filter_map(Self::object)
            .any(|chunk| chunk.closes_earlier);
        has_legacy_writer || has_legacy_successor
    }

    /// The last chunk, if it is readable. Unlike [`Self::object`], it shows where the log really ends.
    pub(crate) fn last_chunk(&self) -> Option<&LogChunk> {
        let NumberedChunk { number, chunk } = self.newest_readable.as_ref().ok()?;
        (*number == self.last).then_some(chunk)
    }

    /// The newest readable chunk.
    pub(crate) fn object(&self) -> Option<&LogChunk> {
        self.newest_readable.as_ref().ok().map(|newest| &newest.chunk)
    }

    /// True if the lineage was written by the cluster of `writer`, or by a copy of that cluster. Such writers have the
    /// same cluster ID and share the random ID of a member's data directory.
    pub(crate) fn is_of(&self, writer: &Writer) -> bool {
        self.object().is_some_and(|it| it.writer.is_related_to(writer))
    }

    /// The highest [`Self::revision_limit`].
    pub(crate) fn highest_revision(tips: &[Self]) -> u64 {
        tips.iter().map(Self::revision_limit).max().unwrap_or(0)
    }

    /// A revision that this lineage and the earlier ones have not exceeded, or zero if the tip is unreadable. A closing
    /// chunk must record it, because that chunk hides any corrupt ones before it.
    pub(crate) fn revision_limit(&self) -> u64 {
        let Ok(NumberedChunk { number, chunk }) = &self.newest_readable else {
            return 0;
        };
        // A chunk at its size limit can have entries after its last restore point.
        let point = chunk.reached();
        let undated_entries = chunk.last().0.saturating_sub(point.index.0);
        let readable = point.revision.saturating_add(undated_entries);
        // `highest_before` covers the earlier lineages, which may have been deleted since.
        chunk
            .highest_before
            .max(revision_after(readable, self.last - number))
    }
}

/// The highest revision that `unreadable_chunks` can have reached from `revision`.
fn revision_after(revision: u64, unreadable_chunks: u64) -> u64 {
    revision.saturating_add(unreadable_chunks.saturating_mul(REVISIONS_PER_CHUNK))
}

/// Several times the number of entries in a full chunk, which has 4 MiB of entries of at least 16 bytes.
const REVISIONS_PER_CHUNK: u64 = 1_000_000;
/// The number of chunks that are searched for a readable one. A crash tears at most the chunk being written, so a few
/// are enough, and a log that is corrupt throughout is not downloaded on every attempt.
const TIP_SEARCH_DEPTH: usize = 8;
