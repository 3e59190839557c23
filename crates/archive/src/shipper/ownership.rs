//! Decides whether a leader may write to a backup location, and to which lineage. Reads only the local Raft log.
//!
//! A *lineage* is one cluster history without gaps, stored as numbered *log chunks* and *bases* (full backups). Its
//! *tip* is the end of its log. A lineage is *open* until a successor closes it with a final chunk. It is *related* if
//! it was written by this cluster or by a *clone*, which runs on copies of the same data directories. Each chunk
//! records a *lease*: the time within which a running writer adds the next chunk, even if it is idle.
//!
//! A decision is not a lock: the caller acts on it by creating a chunk under an unused name, and decides again if that
//! name is taken. It retries refusals and waits with backoff, except while it flushes its log before it stops or steps
//! down.
//!
//! The first matching row applies, but no new lineage starts while the newest tip is unreadable:
//!
//! | Situation | Decision |
//! |---|---|
//! | An open related lineage matches the local log | Continue it. If its end is corrupt or lost, close it and start a new one. |
//! | The newest related lineage has entries that this member lacks | Refuse. If a clone took it over during this term, start a new one and leave it open. |
//! | That lineage is closed | Start a new one. |
//! | That lineage ends with entries that were compacted locally | Wait for its lease, close it and start a new one. |
//! | This cluster [succeeds](super::succession) the writer | Wait for its lease unless it is fenced, close it and start a new one. |
//! | Other lineages exist | Refuse. |
//! | No lineage exists | Start the first. |
//!
//! Invariants:
//!
//! - A lineage is continued only if its last entries are in the local log or in its [prefix](crate::log_prefix).
//!   Otherwise a restore could replay a mixture of two histories.
//! - A lineage that does not match the local log is closed only after a full lease without a new chunk, or if its
//!   writer is fenced. Otherwise a cluster restored for a test would take over the production cluster's backup.
//! - No decision deletes anything. A writer that was merely unreachable finds its lineage closed and starts another.
//!
//! See `docs/internals/design/backup.md`.

use std::time::Duration;

use super::Source;
use super::succession::Original;
use crate::archive::{Base, NumberedChunk, Tip, TipIdentity};
use crate::error::ArchiveError;
use crate::names::Lineage;
use crate::objects::LogChunk;
use crate::recent::read_recent;

/// The evidence collected by earlier attempts. It is kept only in memory.
#[derive(Debug)]
pub(super) struct Ownership {
    /// The lease assumed for chunks of release 0.2.0, which record none.
    default_lease: Duration,
    /// The newest lineage found to conflict with the local log. Without this record, log compaction would erase the
    /// evidence, and the lineage would become eligible for closing.
    pub(super) diverged: Option<Lineage>,
    lease_timer: Option<LeaseTimer>,
    /// The number of attempts that found entries this member lacks, since it last held a lineage. `None` if it has not
    /// held one in this term.
    refusals: Option<u32>,
    /// The end of an inherited lineage that the caller has yet to record.
    pub(super) first_seen_end: Option<(u64, u64)>,
}

/// Permission to write to the backup location.
pub(super) enum Claim<'a> {
    /// Append after `chunk`, the last chunk of `tip`.
    Continue { tip: &'a Tip, chunk: &'a LogChunk },
    /// Start a new lineage, after closing the given one.
    Start { closing: Option<&'a Tip> },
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

/// Measures how long a lineage has had the same last chunk. It uses the local monotonic clock, because a running
/// writer that is catching up writes chunks with old timestamps.
#[derive(Debug)]
struct LeaseTimer {
    tip: TipIdentity,
    /// The start of the second attempt that saw the chunk. The first attempt may have started long before the chunk
    /// was written, so counting from there would shorten the wait.
    started_at: Option<Duration>,
}

impl Ownership {
    pub(super) fn new(default_lease: Duration) -> Self {
        Self {
            default_lease,
            diverged: None,
            lease_timer: None,
            refusals: None,
            first_seen_end: None,
        }
    }

    /// Records a change of leadership.
    pub(super) fn start_term(&mut self) {
        self.refusals = None;
        // A follower does not watch the tip, so the time between two terms proves nothing.
        self.lease_timer = None;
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

    /// Applies the table above, and returns a refusal or a wait as an error. `tips` is sorted newest first, and must
    /// have been read after `bases`.
    pub(super) fn decide<'a>(
        &mut self,
        tips: &'a [Tip],
        bases: &[Base],
        source: &Source<'_>,
    ) -> Result<Claim<'a>, ArchiveError> {
        // A change ends the wait even if this attempt is refused for another reason. Otherwise an older copy of the
        // backup location could bring the watched chunk back, and the time since would count as the writer's silence.
        self.lease_timer
            .take_if(|timer| !tips.iter().any(|tip| tip.is_same_as(timer.tip)));

        let mut related = Vec::new();
        // `is_of` selects the related lineages: the tip is readable, and has this cluster's ID and one of its data
        // directory IDs. Entries alone are not enough, because two new clusters can have identical logs.
        for tip in tips.iter().filter(|tip| tip.is_of(source.writer)) {
            let NumberedChunk { number, chunk } = tip.newest_readable.as_ref().map_err(Clone::clone)?;
            let comparison = self.compare(tip.lineage, chunk, source)?;
            // Appending to a closed lineage would reopen it and undo its successor's takeover.
            if comparison == Comparison::Equal && tip.is_open && is_end_intact(tip, *number, chunk, bases) {
                return Ok(Claim::Continue { tip, chunk });
            }
            related.push(Related { tip, comparison });
        }

        let replaced = self.lineage_to_replace(tips, &related, source)?;
        // A closed lineage needs no second closing chunk.
        let closing = replaced.filter(|tip| tip.is_open);
        Ok(Claim::Start { closing })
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

    /// Returns the lineage that a new one replaces, if any. Fails if no new lineage may start.
    fn lineage_to_replace<'a>(
        &mut self,
        tips: &'a [Tip],
        related: &[Related<'a>],
        source: &Source<'_>,
    ) -> Result<Option<&'a Tip>, ArchiveError> {
        let Some(newest) = tips.first() else {
            return Ok(None);
        };
        // An unreadable lineage, such as one encrypted with another key, may belong to a running cluster.
        let newest_chunk = &newest.newest_readable.as_ref().map_err(Clone::clone)?.chunk;

        // An open, matching lineage gets here only if its end is corrupt or lost. It takes precedence, because a
        // newer related lineage may belong to a clone.
        let broken = related
            .iter()
            .find(|it| it.tip.is_open && it.comparison == Comparison::Equal);
        let tip = match broken.or(related.first()) {
            Some(candidate) => match candidate.comparison {
                // This is the cluster's own history, so there is no other owner to wait for.
                Comparison::Equal => return Ok(Some(candidate.tip)),
                // Probably the backup fell behind log compaction, but a clone could be writing the lineage.
                Comparison::Unknown => candidate.tip,
                Comparison::Lacking => {
                    self.require_takeover_by_clone(candidate.tip.lineage)?;
                    return Ok(None);
                }
            },
            None => {
                // Without this refusal, a cluster that lost its data would make its empty state the latest backup.
                let refusal = || ArchiveError::OtherCluster(newest_chunk.writer.cluster.0);
                let tip = source.succession.inherited_tip(tips).ok_or_else(refusal)?;
                match source.succession.original(source.writer.cluster, tip) {
                    Original::Fenced => return Ok(Some(tip)),
                    Original::Silent => {}
                    Original::FirstSeen if !source.had_backup => {
                        self.first_seen_end = Some((tip.lineage.0, tip.last));
                    }
                    // A cluster whose own lineage was removed from this location must not take over a second time.
                    Original::FirstSeen | Original::Continued => return Err(refusal()),
                }
                tip
            }
        };

        // A closed lineage has no writer to wait for. `object` is the newest readable chunk, which every open tip has.
        if tip.is_open
            && let Some(chunk) = tip.object()
        {
            self.await_lease_expiry(tip, chunk, source.now)?;
        }
        Ok(Some(tip))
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

    /// Fails until the lineage has had no new chunk for the lease recorded in `chunk`.
    fn await_lease_expiry(&mut self, tip: &Tip, chunk: &LogChunk, now: Duration) -> Result<(), ArchiveError> {
        // The writer's lease applies, because its heartbeat interval may be longer than this member's.
        let lease = chunk.lease.unwrap_or(self.default_lease);

        // Time spent watching another lineage proves nothing about this one.
        if let Some(timer) = &mut self.lease_timer
            && tip.is_same_as(timer.tip)
        {
            let started_at = *timer.started_at.get_or_insert(now);
            if now.saturating_sub(started_at) >= lease {
                return Ok(());
            }
        } else {
            self.lease_timer = Some(LeaseTimer {
                tip: tip.identity(),
                started_at: None,
            });
        }
        Err(ArchiveError::Waiting(lease.as_secs()))
    }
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
