//! Decides which lineages a restore may use, without I/O and without replaying their logs.
//!
//! A *lineage* is one uninterrupted history of a cluster in a backup. It has *bases* (full backups) and a log of
//! *chunks*, whose end is the *tip*. A [`Point`] is a log index with its revision and time, and a [`Moment`] is the
//! restore target. A lineage is *open* until a successor closes it. After a restore or a clone, several lineages can
//! have different data for the same revision or time.
//!
//! For a chunk, `last()` is the index at which it ends, `reached()` is the last point up to there, and `as_of` is a
//! time at which that point was the cluster's latest state. An idle cluster advances `as_of` with *heartbeats*: chunks
//! without entries. `moment.is_well_after(t)` means that the target is a time more than one second after `t`, which is
//! the tolerance of a restore by time.
//!
//! Invariants:
//!
//! - If several lineages match the target, the operator must choose. The caller then passes only that lineage.
//! - A match only selects a lineage to try. The replay still has to prove that it reaches the target.
//! - An absence of log entries does not prove an absence of writes, because uploads may have been failing.

use std::fmt;

use quorate_raft::Index;

use crate::archive::{Base, Tip};
use crate::error::ArchiveError;
use crate::names::Lineage;
use crate::objects::{LogChunk, Point};
use crate::provenance::Provenance;
use crate::replay::{Goal, Moment};

/// What is known about a lineage before it is replayed.
pub(crate) struct History<'a> {
    pub(crate) lineage: Lineage,
    /// The finished bases, oldest first.
    pub(crate) bases: Vec<Base>,
    /// `None` if the lineage has no log.
    pub(crate) tip: Option<&'a Tip>,
    /// Whether the lineage is open or is the newest one. Its writer may have stopped.
    pub(crate) is_current: bool,
}

/// Selects the lineages to try for `moment`. Both `histories` and the result are ordered newest first.
pub(crate) fn candidates<'a, 'tip>(
    histories: &'a [History<'tip>],
    moment: Moment,
) -> Result<&'a [History<'tip>], ArchiveError> {
    assert!(
        histories.is_sorted_by(|newer, older| newer.lineage >= older.lineage),
        "restore candidates must be ordered newest first"
    );

    let matching = Vec::from_iter(histories.iter().filter(|history| history.matches(moment)));
    // Choosing the newest could silently restore a test clone's data instead of the production cluster's.
    if matching.len() > 1 {
        let names = Vec::from_iter(matching.iter().rev().map(ToString::to_string));
        return Err(ArchiveError::Ambiguous(names.join("; ")));
    }

    let Some(matched) = matching.first() else {
        // A replay may still succeed, for example if a tip is unreadable but the target lies before that chunk.
        return Ok(histories);
    };
    // Older lineages remain as a fallback, because the cluster may have been lost before the matching lineage got its
    // first base.
    let position = histories.partition_point(|history| history.lineage > matched.lineage);
    Ok(&histories[position..])
}

impl History<'_> {
    /// The earliest restorable point. Log entries before the oldest base have no state to be applied to.
    fn first_point(&self) -> Option<Point> {
        self.bases.first().map(|base| base.name.point)
    }

    fn newest_readable_chunk(&self) -> Option<&LogChunk> {
        self.tip?.object()
    }

    /// Returns `true` if an operator who asks for `moment` may mean this lineage.
    fn matches(&self, moment: Moment) -> bool {
        let bounds = self.first_point().zip(self.newest_readable_chunk());
        match (moment, bounds) {
            // If superseded lineages matched too, every backup with more than one lineage would be ambiguous.
            (Moment::Latest, _) => self.is_current,
            (Moment::Time(time), Some((first, end))) => {
                // A current lineage's cluster may have kept running after its last upload. Ignoring it would silently
                // select a competing lineage.
                let may_have_been_running = self.is_current || time <= end.as_of;
                // Without either bound, a lineage would also match the times of its predecessor or successor, and make
                // them ambiguous.
                first.time <= time && may_have_been_running
            }
            (Moment::Revision(revision), Some((first, end))) => {
                // The base is restorable even if the log's last point is older.
                let last_revision = end.reached().revision.max(first.revision);
                (first.revision..=last_revision).contains(&revision)
            }
            // Without a base nothing is restorable, and without a readable chunk the range is unknown.
            (_, None) => false,
        }
    }

    /// Returns `true` if the lineage certainly ends before `moment`. This only saves a useless download, so the answer
    /// is `false` in case of doubt. A wrong `true` would refuse a restorable target. The caller ensures that
    /// `newest_base` is not after `moment`.
    pub(crate) fn ends_before(&self, moment: Moment, newest_base: Point) -> bool {
        // There is no log, or its last chunk is unreadable. That chunk may have held the target, and the replay must
        // report it.
        let Some(end) = self.tip.and_then(Tip::last_chunk) else {
            return false;
        };
        // The writer of a closing chunk may have skipped a corrupt chunk, which may since have been repaired.
        if !end.accounts_for_earlier_chunks() {
            return false;
        }
        // A last chunk that is older than the base may be left over from a backup that was overwritten. The chunks
        // before it can then reach further.
        if end.last() < newest_base.index || end.as_of < newest_base.time {
            return false;
        }

        match moment {
            Moment::Latest => false,
            Moment::Revision(revision) => {
                // A chunk at its size limit can have entries after its last point. Their revisions are unknown.
                let is_last_revision_known = end.reached().index == end.last();
                // The base is restorable even if the log's last point is older.
                let last_revision = end.reached().revision.max(newest_base.revision);
                is_last_revision_known && last_revision < revision
            }
            Moment::Time(_) => {
                let may_have_been_idle =
                    self.tip_confirms(end.last(), moment) || self.base_confirms(end.last(), moment);
                // Within the tolerance of its time, the base alone may satisfy the target.
                moment.is_well_after(newest_base.time) && !may_have_been_idle
            }
        }
    }

    /// Returns `true` if `moment` is a time, and the backup shows that no entry had followed `last` by then. This lets
    /// an idle cluster be restored to a time long after its last write. `provenance` comes from the replay.
    pub(crate) fn was_latest_at(&self, last: Index, moment: Moment, provenance: &Provenance) -> bool {
        // The time checks below pass for any other target, and would accept a revision that was never reached.
        if !matches!(moment, Moment::Time(_)) {
            return false;
        }

        // The tip must come from the cluster whose chunks were replayed. Another cluster's heartbeat shows only that
        // the other cluster was idle. `continues_chain` cannot tell a clone from the original.
        let is_own_tip = self
            .newest_readable_chunk()
            .is_some_and(|end| provenance.continues_chain(&end.writer));
        (is_own_tip && self.tip_confirms(last, moment)) || self.base_confirms(last, moment)
    }

    /// Returns `true` if a base shows that the state at `last` was still current at `moment`.
    fn base_confirms(&self, last: Index, moment: Moment) -> bool {
        self.bases.iter().any(|base| {
            let point = base.name.point;
            // A base at another index, or from too long before the target, does not rule out writes after `last`.
            point.index == last && !moment.is_well_after(point.time)
        })
    }

    /// Returns `true` if the log ends at `last`, and was up to date at `moment`.
    fn tip_confirms(&self, last: Index, moment: Moment) -> bool {
        let Some(end) = self.newest_readable_chunk() else {
            return false;
        };
        // `as_of` is when the tip's own state was current. It says nothing about a state at another index.
        if end.last() != last {
            return false;
        }

        // Only chunks of release 0.2.0 have no `lease` (the deadline for the next chunk). That release writes no
        // heartbeats and could never give this proof, so its lineage is assumed to be up to date while it is open.
        // After that, later writes may be in a successor.
        let is_assumed_current = end.lease.is_none() && self.tip.is_some_and(|tip| tip.is_open);
        is_assumed_current || !moment.is_well_after(end.as_of)
    }
}

impl fmt::Display for History<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lineage {}", self.lineage.0)?;
        if let Some(end) = self.newest_readable_chunk() {
            write!(f, " of cluster {} up to {}", end.writer.cluster, end.reached())?;
        }
        Ok(())
    }
}

/// Builds the error for a target that no lineage contains. It names the nearest restore points, so that the operator
/// decides whether one of them is acceptable.
pub(crate) fn not_kept(goal: Goal, histories: &[History<'_>]) -> ArchiveError {
    let mut ends = Vec::new();
    for history in histories {
        // Only lineages with a known range are suggested. The range includes the base even if the log ends before it.
        if let Some(first) = history.first_point()
            && let Some(end) = history.newest_readable_chunk()
        {
            ends.push(first);
            ends.push(first.max(end.reached()));
        }
    }
    match goal.moment {
        Moment::Time(_) => ends.sort_by_key(|point| point.time),
        Moment::Latest | Moment::Revision(_) => ends.sort_by_key(|point| point.revision),
    }

    let (before, after) = ends.split_at(ends.partition_point(|point| goal.moment.includes(point)));
    ArchiveError::NotKept(match (before.last(), after.first()) {
        (Some(before), Some(after)) => format!("{goal}; the nearest restore points are {before} and {after}"),
        (Some(before), None) => format!("{goal}; the latest restore point is {before}"),
        (None, Some(after)) => format!("{goal}; the earliest restore point is {after}"),
        (None, None) => goal.to_string(),
    })
}
