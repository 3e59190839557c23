//! Checks whether a lineage covers the time or revision that a restore asks for, without replaying its log.
//!
//! If no lineage does, [`not_kept`] names the nearest states.

use std::fmt;

use quorate_raft::Index;

use crate::archive::{Base, Tip};
use crate::error::ArchiveError;
use crate::names::Lineage;
use crate::objects::{LogObject, Point};
use crate::replay::{Goal, Moment};

/// A lineage, as a restore finds it.
pub(crate) struct History<'a> {
    pub(crate) lineage: Lineage,
    /// The finished bases, the oldest first.
    pub(crate) bases: Vec<Base>,
    /// The end of its log, with the newest object that can be read.
    pub(crate) tip: Option<&'a Tip>,
    /// True if no other lineage has replaced it, or if it is the newest. Its writer may have stopped.
    pub(crate) is_current: bool,
}

impl History<'_> {
    fn first(&self) -> Option<Point> {
        self.bases.first().map(|base| base.name.point)
    }

    fn end(&self) -> Option<&LogObject> {
        self.tip?.object()
    }

    /// True if a person who asks for this moment may mean this lineage.
    pub(crate) fn matches(&self, moment: Moment) -> bool {
        match (moment, self.first().zip(self.end())) {
            (Moment::Latest, _) => self.is_current,
            (Moment::Time(time), Some((first, end))) => {
                first.time <= time && (self.is_current || time <= end.as_of)
            }
            (Moment::Revision(revision), Some((first, end))) => {
                (first.revision..=end.reached().revision.max(first.revision)).contains(&revision)
            }
            (_, None) => false,
        }
    }

    /// True if it is certain without a restore that the log after the last base does not reach this moment.
    /// `base` is the point of that base.
    pub(crate) fn ends_before(&self, moment: Moment, base: Point) -> bool {
        let whole = self
            .tip
            .and_then(|tip| tip.sound.as_ref().ok().filter(|(it, _)| *it == tip.last));
        whole.is_some_and(|(_, end)| match moment {
            // An object at its size limit can have entries after its last point. Their revisions are unknown.
            Moment::Revision(revision) => {
                end.reached().index == end.last() && end.reached().revision.max(base.revision) < revision
            }
            Moment::Latest | Moment::Time(_) => {
                moment.is_well_after(base.time) && !self.was_latest_at(end.last(), moment)
            }
        })
    }

    /// True if a later base or the end of the log shows that `last` was still the last entry at this time.
    pub(crate) fn was_latest_at(&self, last: Index, moment: Moment) -> bool {
        let is_saved_later =
            |base: &Base| base.name.point.index == last && !moment.is_well_after(base.name.point.time);
        let is_the_end = self.end().is_some_and(|end| {
            // Release 0.2.0 writes nothing while idle, and sets no deadline (`lease`) for its next object. So its last
            // state also counts for times after `as_of`, when it was last known to be current.
            let is_unbounded = end.lease.is_none() && self.tip.is_some_and(|tip| tip.is_open);
            end.last() == last && (is_unbounded || !moment.is_well_after(end.as_of))
        });
        matches!(moment, Moment::Time(_)) && (is_the_end || self.bases.iter().any(is_saved_later))
    }
}

impl fmt::Display for History<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lineage {}", self.lineage.0)?;
        self.end().map_or(Ok(()), |end| {
            write!(f, " of cluster {} up to {}", end.writer.cluster, end.reached())
        })
    }
}

/// The refusal of a moment that no lineage has. It names the nearest states.
pub(crate) fn not_kept(goal: Goal, histories: &[History<'_>]) -> ArchiveError {
    let spans = histories
        .iter()
        .filter_map(|it| Some([it.first()?, it.first()?.max(it.end()?.reached())]));
    let mut ends = Vec::from_iter(spans.flatten());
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
