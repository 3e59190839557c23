//! Decides whether a leader may write to a backup location, and to which lineage. Reads only the local Raft log.
//!
//! A *lineage* is one cluster history without gaps, stored as numbered *log chunks* and *bases* (full backups). Its
//! *tip* is the end of its log. A lineage is *open* until a successor closes it with a final chunk. It is *related* if
//! it was written by this cluster or by a *clone*, which runs on copies of the same data directories.
//!
//! A decision is not a lock: the caller acts on it by creating a chunk under an unused name, and decides again if that
//! name is taken. It retries refusals with backoff, except while it flushes its log before it stops or steps down.
//!
//! The first matching row applies, but no new lineage starts while the newest tip is unreadable:
//!
//! | Situation | Decision |
//! |---|---|
//! | A [takeover](crate::takeover) has replaced this cluster | Refuse. The member stops. |
//! | An open related lineage matches the local log | Continue it. If its end is corrupt or lost, close it and start a new one. |
//! | The newest related lineage has entries that this member lacks | Refuse. If a clone took it over during this term, start a new one and leave it open. |
//! | That lineage is closed | Start a new one. |
//! | That lineage ends with entries that were compacted locally | Close it and start a new one. |
//! | A takeover names this cluster | Start a new one. |
//! | The takeover of this cluster's recovery is pending | Complete it. |
//! | Other lineages exist | Refuse. |
//! | No lineage exists | Start the first. |
//!
//! Invariants:
//!
//! - A lineage is continued only if its last entries are in the local log or in its [prefix](crate::log_prefix).
//!   Otherwise a restore could replay a mixture of two histories.
//! - Without a recovery's decision, nothing is written after another cluster's lineage.
//! - No decision deletes anything. A clone whose lineage was closed starts another.
//!
//! See `docs/internals/design/backup.md`.

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::TakeoverTerms;

use super::Source;
use crate::archive::{Base, NumberedChunk, Tip};
use crate::names::Lineage;
use crate::objects::LogChunk;
use crate::recent::read_recent;
use crate::{ArchiveError, standing};

/// The evidence collected by earlier attempts. It is kept only in memory.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// The newest lineage found to conflict with the local log. Without this record, log compaction would erase the
    /// evidence, and the lineage would become eligible for closing.
    pub(super) diverged: Option<Lineage>,
    /// The number of attempts that found entries this member lacks, since it last held a lineage. `None` if it has not
    /// held one in this term.
    refusals: Option<u32>,
}

/// Permission to write to the backup location.
pub(super) enum Decision<'a> {
    /// Append after `chunk`, the last chunk of `tip`.
    Continue { tip: &'a Tip, chunk: &'a LogChunk },
    /// Start a new lineage, after closing the given one.
    Start { closing: Option<&'a Tip> },
    /// Complete the pending takeover, and decide again.
    CompleteTakeover(TakeoverTerms),
}

/// How the end of a related lineage compares with the local log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    /// No conflict was found, but too few entries are available to prove a match.
    Unknown,
    /// The lineage extends beyond the committed entries in the local log, or conflicts with them.
    Lacking,
}

/// A related lineage that cannot be continued.
struct Related<'a> {
    tip: &'a Tip,
    comparison: Comparison,
}

impl Ownership {
    /// Records a change of leadership.
    pub(super) fn start_term(&mut self) {
        self.refusals = None;
    }

    /// Records that this member holds `lineage`: it has matched or written the last chunk.
    pub(super) fn note_writing(&mut self, lineage: Lineage) {
        // The conflict is gone, for example because the bucket was emptied and the number reused. Keeping the record
        // would make this member refuse its own lineage after log compaction.
        if self.diverged == Some(lineage) {
            self.diverged = None;
        }
        self.refusals = Some(0);
    }

    /// Applies the table above, and returns a refusal as an error. `tips` is sorted newest first, and must
    /// have been read after `bases`.
    pub(super) fn decide<'a>(
        &mut self,
        tips: &'a [Tip],
        bases: &[Base],
        source: &Source<'_>,
    ) -> Result<Decision<'a>, ArchiveError> {
        let claimant = source.writer.claimant(source.ancestry);
        if standing::is_replaced(tips, &claimant) {
            return Err(ArchiveError::Replaced);
        }

        let mut related = Vec::new();
        // `is_of` selects the related lineages: the tip is readable, and has this cluster's ID and one of its data
        // directory IDs. Entries alone are not enough, because two new clusters can have identical logs.
        for tip in tips.iter().filter(|tip| tip.is_of(source.writer)) {
            let NumberedChunk { number, chunk } = tip.newest_readable.as_ref().map_err(Clone::clone)?;
            let comparison = self.compare(tip.lineage, chunk, source)?;
            // Appending to a closed lineage would reopen it and undo its successor's takeover.
            if comparison == Comparison::Equal && tip.is_open && is_end_intact(tip, *number, chunk, bases) {
                return Ok(Decision::Continue { tip, chunk });
            }
            related.push(Related { tip, comparison });
        }

        let Some(newest) = tips.first() else {
            return Ok(Decision::Start { closing: None });
        };
        // An unreadable lineage, such as one encrypted with another key, may belong to a running cluster.
        let owner = newest
            .newest_readable
            .as_ref()
            .map_err(Clone::clone)?
            .chunk
            .writer
            .cluster;
        // An open, matching lineage gets here only if its end is corrupt or lost. It takes precedence, because a
        // newer related lineage may belong to a clone.
        let broken = related
            .iter()
            .find(|it| it.tip.is_open && it.comparison == Comparison::Equal);
        let is_named = tips.iter().any(|tip| standing::names(tip, &claimant));
        match broken.or(related.first()) {
            Some(candidate) => self.follow_own(candidate),
            None if is_named => Ok(Decision::Start { closing: None }),
            None => pending_takeover(tips, owner, source).map(Decision::CompleteTakeover),
        }
    }

    /// Compares entry checksums. Indexes and terms are not enough, because clones can elect leaders in the same term.
    fn compare(
        &mut self,
        lineage: Lineage,
        chunk: &LogChunk,
        source: &Source<'_>,
    ) -> Result<Comparison, ArchiveError> {
        // Entries that this member never had must not be mistaken for entries that it has compacted. `stored` is the
        // highest index that is committed and durable in the local log.
        if chunk.last() > source.stored {
            return Ok(Comparison::Lacking);
        }

        // Both lists start at the chunk's last index and go backward. All archived checksums must match, because a
        // few equal entries, such as one no-op, can occur in different histories.
        let recent = read_recent(source.log, chunk.last(), source.prefix)?;
        let local = recent.sums();
        let archived = chunk.recent.sums();
        // A chunk has no checksums if its writer had compacted those entries. The empty list would match every log.
        if !archived.is_empty() && local.starts_with(archived) {
            return Ok(Comparison::Equal);
        }

        let has_conflict = local
            .iter()
            .zip(archived)
            .any(|(local, archived)| local != archived);
        if has_conflict {
            // An older conflict must not replace the record, because the newest related lineage decides.
            self.diverged = self.diverged.max(Some(lineage));
        }
        if has_conflict || self.diverged == Some(lineage) {
            Ok(Comparison::Lacking)
        } else {
            Ok(Comparison::Unknown)
        }
    }

    /// Decides whether a new lineage may follow one of this cluster's own that cannot be continued.
    fn follow_own<'a>(&mut self, own: &Related<'a>) -> Result<Decision<'a>, ArchiveError> {
        let closing = match own.comparison {
            // If the comparison is unknown, the backup has probably fallen behind log compaction. If a clone is writing
            // the lineage instead, it loses nothing, because the closing chunk names no successor.
            Comparison::Equal | Comparison::Unknown => Some(own.tip).filter(|tip| tip.is_open),
            Comparison::Lacking => {
                self.require_takeover_by_clone(own.tip.lineage)?;
                None
            }
        };
        Ok(Decision::Start { closing })
    }

    /// Counts a refusal, and fails unless a clone appears to have taken `lineage` from this leader. In that case the
    /// bucket does not show which cluster is the original, so each needs a lineage of its own.
    fn require_takeover_by_clone(&mut self, lineage: Lineage) -> Result<(), ArchiveError> {
        // A leader that has not held a lineage may be running on outdated copies of the data directories.
        let Some(refusals) = &mut self.refusals else {
            return Err(ArchiveError::Diverged);
        };
        *refusals += 1;

        // A deposed leader also lacks entries, and must not fork its own cluster's backup. But its committed entries
        // never conflict, and it soon steps down.
        let has_conflict = self.diverged == Some(lineage);
        // A clone whose log is ahead shows no conflict either. Without the count, this cluster would have no backup
        // until its own log reached the same index.
        let is_still_leader = *refusals > DEPOSED_LEADER_REFUSALS;
        if has_conflict || is_still_leader {
            Ok(())
        } else {
            Err(ArchiveError::Diverged)
        }
    }
}

/// Returns the terms on which a cluster without a lineage may take the location from `owner`.
fn pending_takeover(
    tips: &[Tip],
    owner: ClusterId,
    source: &Source<'_>,
) -> Result<TakeoverTerms, ArchiveError> {
    let ancestry = source.ancestry;
    // A copy also descends from its original, but its recovery has not covered the original's members.
    let newest = tips.first().and_then(Tip::object);
    let is_covered = newest.is_some_and(|chunk| ancestry.covers_addresses(&chunk.addresses));
    if source.has_pending_takeover && ancestry.replaces(owner) && is_covered {
        // This cluster may have acknowledged writes, so it is too late for an objection.
        return Ok(TakeoverTerms {
            held: ancestry.ancestors.keys().copied().collect(),
            overrules_held: true,
            ..TakeoverTerms::default()
        });
    }
    // Another recovery of the same cluster has reached the location first.
    let mut chunks = tips.iter().filter_map(Tip::object);
    let has_sibling =
        chunks.any(|chunk| chunk.successor.is_some() && ancestry.replaces(chunk.writer.cluster));
    if source.has_pending_takeover && has_sibling {
        return Err(ArchiveError::Replaced);
    }
    // Without this refusal, a copy or a cluster that lost its data would make its state the latest backup.
    Err(ArchiveError::OtherCluster(owner.0))
}

/// Whether the newest readable chunk of a lineage is, as far as the bucket shows, the last one written to it.
fn is_end_intact(tip: &Tip, number: u64, chunk: &LogChunk, bases: &[Base]) -> bool {
    // A later, corrupt chunk occupies the next name and cannot be overwritten. `tip.last` is the number of the last
    // listed chunk, whether or not it is readable.
    let is_last_listed = number == tip.last;
    // A base is finished only after the log has reached it, so a base beyond the end proves that chunks were lost.
    // Rewritten chunks would have other boundaries than those that the base refers to. `is_beyond` ignores unfinished
    // bases. Bases of other lineages refer to other logs.
    let has_lost_chunks = bases
        .iter()
        .any(|base| base.name.lineage == tip.lineage && base.is_beyond(chunk.last(), number + 1));
    is_last_listed && !has_lost_chunks
}

/// With retry backoff, this many attempts take about 15 seconds, by which time a deposed leader has stepped down. A
/// flush skips the backoff while it lasts.
const DEPOSED_LEADER_REFUSALS: u32 = 7;
