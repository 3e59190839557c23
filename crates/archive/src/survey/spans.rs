//! Computes the restorable ranges of a lineage.

use std::time::SystemTime;

use quorate_raft::Index;

use super::inventory::Inventory;
use super::{Loss, Span, Survey};
use crate::archive::Archive;
use crate::error::{ArchiveError, Damage, or_unreadable};
use crate::objects::{LogObject, Point};

impl Inventory {
    /// Follows consecutive log objects from the number `from`, and advances `last` and `point` over those that were read.
    /// Returns the number of the first object that is missing or skips entries.
    fn follow(&mut self, from: u64, last: &mut Index, point: &mut Point) -> u64 {
        let mut number = from;
        while let Some(listed) = self.log.get(&number) {
            if let Some(extent) = self.extents.get(&number) {
                if extent.after > *last {
                    // The object stays in the log, because it may continue a later base.
                    self.damage.push(Damage::new(
                        &listed.name,
                        "is not contiguous with the preceding log chunk",
                    ));
                    break;
                }
                *last = extent.last.max(*last);
                if extent.reached.index > point.index {
                    *point = extent.reached;
                }
            }
            number += 1;
        }
        number
    }
}

impl Archive {
    /// A span begins with a sound base, and ends where the log first lacks an object that no later base bridges.
    pub(super) fn add_spans(
        &self,
        inventory: &mut Inventory,
        survey: &mut Survey,
    ) -> Result<(), ArchiveError> {
        let (lineage, bases) = (inventory.lineage.0, std::mem::take(&mut inventory.bases));
        // The present span, and the number of the first log object that is not in it.
        let mut open: Option<(Span, u64)> = None;
        for (number, (base, _)) in bases.iter().enumerate().filter(|(_, (_, is_sound))| *is_sound) {
            let (first, from) = (base.name.point, base.name.log.object);
            if let Some((span, end)) = &mut open
                && from <= *end
                && base.end().is_ok()
                && first.index <= span.last.index
            {
                span.bases += 1;
                if first.index == span.last.index {
                    span.until = span.until.max(first.time);
                }
                continue;
            }
            let cluster = match or_unreadable(base.label(), self.base_end(base))? {
                Ok(end) => end.cluster.0,
                Err(damage) => {
                    inventory.damage.push(damage);
                    continue;
                }
            };
            let (end, last, until) = self.run_from(from, first, inventory)?;
            let mut span = Span {
                lineage,
                cluster,
                first,
                last,
                until,
                bases: 1,
            };
            match open {
                Some((earlier, _)) if first.revision <= earlier.last.revision.saturating_add(1) => {
                    (span.first, span.last, span.bases) =
                        (earlier.first, last.max(earlier.last), earlier.bases + 1);
                }
                // A base that was finished after the log was listed is no loss.
                Some((earlier, end)) if end >= inventory.end => survey.spans.push(earlier),
                None if number == 0 => {}
                Some(_) | None => {
                    let (after, before) = (open.map(|(span, _)| span.last), Some(first));
                    survey.losses.push(Loss {
                        lineage,
                        after,
                        before,
                    });
                    survey.spans.extend(open.map(|(span, _)| span));
                }
            }
            open = Some((span, end));
        }
        let after = open.map(|(span, _)| span.last);
        if open.map_or(!bases.is_empty() || inventory.lacks_base, |(_, end)| {
            end < inventory.end
        }) {
            survey.losses.push(Loss {
                lineage,
                after,
                before: None,
            });
        }
        survey.spans.extend(open.map(|(span, _)| span));
        Ok(())
    }

    /// Follows the log from a base as a restore does. Returns the first number that it cannot pass, the last point, and
    /// the last time at which that was the latest.
    fn run_from(
        &self,
        mut from: u64,
        base: Point,
        inventory: &mut Inventory,
    ) -> Result<(u64, Point, SystemTime), ArchiveError> {
        let (mut last, mut point, mut until) = (base.index, base, base.time);
        loop {
            let run = from..inventory.follow(from, &mut last, &mut point);
            let mut end = from;
            if let Some((number, object)) = self.first_readable(run.rev(), inventory)? {
                (end, last) = (number + 1, last.max(object.last()));
                until = if object.last() > base.index {
                    object.as_of
                } else {
                    until.max(object.as_of)
                };
                if object.reached().index > point.index {
                    point = object.reached();
                }
            }
            let later = Vec::from_iter(inventory.log.range(end..).map(|(number, _)| *number));
            match self.first_readable(later, inventory)? {
                Some((number, object)) if object.after <= last => from = number,
                Some(_) | None => {
                    // An idle cluster's base can follow its last heartbeat, and has the time of an older snapshot.
                    let tip = inventory.tip.filter(|(index, _)| *index == last);
                    return Ok((end, point, tip.map_or(until, |(_, as_of)| until.max(as_of))));
                }
            }
        }
    }

    /// The first of these listed objects that can be read. The damaged ones before it are taken out of the log.
    fn first_readable(
        &self,
        numbers: impl IntoIterator<Item = u64>,
        inventory: &mut Inventory,
    ) -> Result<Option<(u64, LogObject)>, ArchiveError> {
        for number in numbers {
            let listed = &inventory.log[&number];
            match or_unreadable(&listed.name, self.reading([listed]).next_as(LogObject::decode))? {
                Ok(object) => return Ok(Some((number, object))),
                Err(damage) => {
                    inventory.log.remove(&number);
                    inventory.damage.push(damage);
                }
            }
        }
        Ok(None)
    }
}
