//! Decides which backup objects may be deleted. These are pure functions of bucket listings; `expiry` does the I/O.
//!
//! A *lineage* is one cluster history without gaps, stored as *bases* (full backups) and numbered *log chunks*. Its
//! *tip* is the end of its log, and it is *open* until a successor closes it. A restore loads a base and replays the
//! chunks after it, so restoring the start of the retention period needs a base from before that period:
//!
//! ```text
//! base ---- base ---- base -------- base -------- base ----> now
//! |---- expired ----| cutoff   |----- retention period -----|
//! ```
//!
//! The caller expires nothing while the members disagree on the retention period. A listing reveals neither corruption
//! nor a wrong clock, so it also checks the cutoff's age by the retention clock, and reads all of that base.
//!
//! Invariants:
//!
//! - The *cutoff* base and everything after it never expire, so the latest state is kept, however old it is.
//!   Abandoned uploads and a cutoff that proves corrupt cannot be restored, and are deleted separately.
//! - A base that is dated within the retention period never expires.
//! - Another cluster's lineage expires only if it is closed, and keeps its last chunk. That chunk tells the cluster's
//!   members that they were replaced, however late they return.
//!
//! See `docs/internals/design/backup.md`.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use crate::archive::{Base, Tip};
use crate::names::{Lineage, NUMBER_LIMIT};
use crate::objects::distance;

/// A lineage from which a leader may delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpirableLineage {
    pub(crate) lineage: Lineage,
    /// The number of the first chunk that must never be deleted.
    pub(crate) kept_from: u64,
}

/// Returns the lineages from which the writer of `own` may delete, oldest first, or `None` if another writer may be
/// using them. `tips` is sorted newest first.
pub(crate) fn expirable_lineages(own: Lineage, tips: &[Tip]) -> Option<Vec<ExpirableLineage>> {
    // Without a readable chunk of its own lineage, the leader cannot tell which lineages belong to its cluster.
    let Some(own_chunk) = tips.iter().find(|tip| tip.lineage == own).and_then(Tip::object) else {
        return Some(Vec::new());
    };
    let mut lineages = Vec::new();
    for tip in tips.iter().rev() {
        // `is_of` holds if the tip is readable, and was written by this cluster or by a clone, which runs on copies of
        // its data directories. A restored cluster counts as a different one.
        let is_related = tip.is_of(&own_chunk.writer);
        // A leader whose lineage was closed no longer owns the backup location. Its retention period must not delete
        // history that its successor is keeping.
        let is_replaced = tip.lineage == own && !tip.is_open;
        // A clone of the cluster may be writing the other lineage. Both need the history from before the fork.
        let is_forked = is_related && tip.lineage != own && tip.is_open;
        if is_replaced || is_forked {
            return None;
        }
        let is_predecessor = !tip.is_open && tip.object().is_some();
        // A cutoff in a later lineage would expire all of the lineage that this leader is writing.
        if tip.lineage <= own && (is_related || is_predecessor) {
            lineages.push(ExpirableLineage {
                lineage: tip.lineage,
                kept_from: if is_related { NUMBER_LIMIT } else { tip.last },
            });
        }
    }
    Some(lineages)
}

/// Returns the position of the cutoff base, or `None` if nothing has expired. `bases` is sorted by lineage and log
/// index. Their timestamps can be out of order after a clock error.
pub(crate) fn cutoff_position(bases: &[Base], now: SystemTime, retention: Duration) -> Option<usize> {
    let mut cutoff = None;
    for (position, base) in bases.iter().enumerate() {
        let time = base.name.point.time;
        // Stop at the first recent base, so that a later base dated by a slow clock cannot expire it. The distance is
        // absolute, so that a base dated far in the future does not block expiry until that date.
        if distance(now, time) < retention {
            break;
        }

        // A base dated in the future may in fact be recent, in which case its predecessor is still needed.
        let is_old = time < now;
        // A base that is unfinished or has lost a part cannot be restored.
        let is_complete = base.end().is_ok();
        if is_old && is_complete {
            cutoff = Some(position);
        }
    }
    cutoff
}

/// Returns the numbers of the chunks in `lineage` that none of the `kept` bases needs.
pub(crate) fn expired_chunks(lineage: Lineage, kept: &[Base]) -> Range<u64> {
    // The oldest base is not enough: a later base refers to an earlier chunk if its writer's view was outdated. Each
    // lineage numbers its chunks separately, so the bases of other lineages do not count.
    let bases = kept.iter().filter(|base| base.name.lineage == lineage);
    // `log.object` is the first chunk that a restore from a base replays. Without a base, nothing expires.
    let first_needed = bases.map(|base| base.name.log.object).min().unwrap_or(0);

    // That chunk may not exist yet. The one before it is then the tip, which the leader needs to continue the log.
    let first_kept = first_needed.saturating_sub(1);
    // Creating chunk 0 claims a lineage. If it were deleted, a delayed writer could claim the lineage again. `max` is
    // only defensive: it keeps an empty range from being reversed.
    1..first_kept.max(1)
}

/// Returns the unfinished bases to delete before another upload, newest first, so that repeated failures do not fill
/// the bucket. A restore never uses an unfinished base. `bases` is sorted oldest first.
pub(crate) fn abandoned_uploads(bases: &[Base]) -> impl Iterator<Item = &Base> {
    let unfinished = bases.iter().rev().filter(|base| !base.is_finished());
    unfinished.skip(UNFINISHED_KEPT)
}

/// The newest unfinished bases are kept because leaders of other terms may be about to finish them. Each can be as
/// large as the whole state, so the number is small.
const UNFINISHED_KEPT: usize = 2;

#[cfg(test)]
mod tests {
    use quorate_node::codec::Incarnation;
    use quorate_node::codec::frame::ClusterId;
    use quorate_raft::Index;

    use super::*;
    use crate::archive::NumberedChunk;
    use crate::bucket::Object;
    use crate::names::{BaseName, Cursor, Piece};
    use crate::objects::{LogChunk, Point, Recent, Writer};

    const OURS: Incarnation = Incarnation(1);
    const THEIRS: Incarnation = Incarnation(2);

    #[test]
    fn cutoff_is_the_newest_base_before_the_retention_period() {
        assert_eq!(cutoff(&[]), None);
        assert_eq!(cutoff(&[901, 950].map(base)), None);
        assert_eq!(cutoff(&[800, 900, 901].map(base)), Some(1));
        assert_eq!(cutoff(&[1, 2].map(base)), Some(1));
    }

    #[test]
    fn base_dated_by_a_slow_clock_does_not_expire_recent_bases() {
        assert_eq!(cutoff(&[800, 950, 10].map(base)), Some(0));
    }

    #[test]
    fn base_dated_far_in_the_future_is_skipped() {
        assert_eq!(cutoff(&[800, 5000].map(base)), Some(0));
        assert_eq!(cutoff(&[5000, 800].map(base)), Some(1));
    }

    #[test]
    fn incomplete_base_is_never_the_cutoff() {
        for missing in [Piece::Part(0), Piece::End(1)] {
            assert_eq!(cutoff(&[base(700), base_without(800, missing)]), Some(0));
        }
    }

    #[test]
    fn chunk_zero_the_tip_and_needed_chunks_are_kept() {
        let starting_at = |chunk| {
            let mut base = base(0);
            base.name.log.object = chunk;
            base
        };
        assert_eq!(expired_chunks(Lineage(1), &[10, 20].map(starting_at)), 1..9);
        assert_eq!(expired_chunks(Lineage(1), &[10, 5].map(starting_at)), 1..4);
        assert_eq!(expired_chunks(Lineage(2), &[starting_at(10)]), 1..1);
        for chunk in 0..=2 {
            assert_eq!(expired_chunks(Lineage(1), &[starting_at(chunk)]), 1..1);
        }
    }

    #[test]
    fn finished_bases_and_the_two_newest_uploads_are_not_abandoned() {
        let unfinished = |seconds| base_without(seconds, Piece::End(1));
        let bases = [base(1), unfinished(2), unfinished(3), unfinished(4), base(5)];
        let abandoned = Vec::from_iter(abandoned_uploads(&bases).map(|base| base.name));
        assert_eq!(abandoned, [bases[1].name]);
    }

    #[test]
    fn closed_lineage_of_another_cluster_expires_except_for_its_last_chunk() {
        let predecessor = Tip {
            last: 7,
            ..closed(2, THEIRS)
        };
        let tips = [
            closed(5, OURS),
            open(4, OURS),
            closed(3, OURS),
            predecessor,
            open(1, THEIRS),
        ];
        let expirable = |(lineage, kept_from)| ExpirableLineage {
            lineage: Lineage(lineage),
            kept_from,
        };
        assert_eq!(
            expirable_lineages(Lineage(4), &tips).unwrap(),
            [(2, 7), (3, NUMBER_LIMIT), (4, NUMBER_LIMIT)].map(expirable)
        );
    }

    #[test]
    fn nothing_expires_if_the_lineage_is_forked_closed_or_missing() {
        let forked = [open(2, OURS), open(1, OURS)];
        assert_eq!(expirable_lineages(Lineage(1), &forked), None);
        assert_eq!(expirable_lineages(Lineage(2), &forked), None);
        assert_eq!(expirable_lineages(Lineage(1), &[closed(1, OURS)]), None);
        assert_eq!(expirable_lineages(Lineage(2), &[closed(1, OURS)]), Some(vec![]));
    }

    /// Applies a retention period from second 900 to second 1000.
    fn cutoff(bases: &[Base]) -> Option<usize> {
        cutoff_position(bases, point(1000).time, Duration::from_secs(100))
    }

    fn point(seconds: u64) -> Point {
        Point::new(Index(1), 1, Duration::from_secs(seconds))
    }

    fn base(seconds: u64) -> Base {
        let name = BaseName {
            lineage: Lineage(1),
            point: point(seconds),
            log: Cursor { object: 1, bytes: 0 },
            id: 0,
        };
        let listed = |piece| (piece, Object::unlisted(name.of(piece), 1));
        let pieces = [Piece::Part(0), Piece::End(1)].map(listed).into();
        Base { name, pieces }
    }

    fn base_without(seconds: u64, missing: Piece) -> Base {
        let mut base = base(seconds);
        base.pieces.remove(&missing);
        base
    }

    fn open(lineage: u64, directory: Incarnation) -> Tip {
        let chunk = LogChunk {
            writer: Writer {
                cluster: ClusterId(1),
                directories: vec![directory],
            },
            after: Index(1),
            entries: Vec::new(),
            start: point(0),
            points: Vec::new(),
            bytes_before: 0,
            recent: Recent::default(),
            as_of: SystemTime::UNIX_EPOCH,
            lease: None,
            closed_for: None,
            highest_before: 0,
            closes_earlier: false,
            successor: None,
            claim: None,
            watches_for_claims: true,
            addresses: [].into(),
            retention_clock: None,
        };
        Tip {
            lineage: Lineage(lineage),
            last: 0,
            newest_readable: Ok(NumberedChunk { number: 0, chunk }),
            is_open: true,
        }
    }

    fn closed(lineage: u64, directory: Incarnation) -> Tip {
        Tip {
            is_open: false,
            ..open(lineage, directory)
        }
    }
}
