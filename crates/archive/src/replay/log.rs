//! Applies the log after a full backup.

use std::sync::Arc;

use quorate_node::Machine;
use quorate_node::apply::ApplyFailure;
use quorate_node::codec::frame::ClusterId;
use quorate_raft::{Entry, EntryId, Payload};

use super::{Moment, Replayed};
use crate::archive::{Archive, Base, LogListing, ProgressMeter};
use crate::error::{ArchiveError, Damage, or_unreadable};
use crate::objects::{LogObject, Point, time_at};
use crate::provenance::Provenance;

impl Archive {
    /// Applies the log up to the moment. Returns false if the lineage ends before it.
    pub(super) fn apply_log<M: Machine>(
        &self,
        state: &mut Replayed<M>,
        base: &Base,
        log: &LogListing,
        moment: Moment,
        meter: &mut ProgressMeter<'_, '_>,
    ) -> Result<bool, ArchiveError> {
        let mut reading = self.reading(log.values());
        let mut provenance = Provenance::new(ClusterId(state.cluster));
        // For a time, entries wait here until a point says that they are early enough.
        let mut waiting: Vec<Entry> = Vec::new();
        // The damage since the last sound object. The next sound one shows whether the state needs those entries.
        let (mut expected, mut skipped) = (base.name.log.object, None);
        // The last time at which the state is known to have been the latest.
        let mut until = base.name.point.time;
        for (number, listed) in log {
            if state.has_reached(moment) {
                break;
            }
            if *number != expected {
                skipped.get_or_insert(Damage::missing(&base.name.lineage.log_object(expected)));
            }
            expected = number + 1;
            meter.count(listed)?;
            let last = waiting.last().map_or(state.last(), |entry| entry.id);
            let read = or_unreadable(&listed.name, reading.next_as(LogObject::decode))?;
            let read = read.and_then(|object| provenance.admit(&listed.name, object));
            let object = match read.map(|it| rest_after(it, last)) {
                Ok(Some(object)) => object,
                Ok(None) => {
                    skipped.get_or_insert(Damage::new(&listed.name, NOT_CONTINUED));
                    break;
                }
                Err(damage) => {
                    skipped.get_or_insert(damage);
                    continue;
                }
            };
            skipped = None;
            waiting.extend(object.entries);
            let early = object
                .points
                .iter()
                .take_while(|point| moment.includes(point))
                .count();
            let dated = object.points[..early].last().unwrap_or(&state.point).index;
            let through = match moment {
                Moment::Time(_) => waiting.partition_point(|entry| entry.id.index <= dated),
                Moment::Latest | Moment::Revision(_) => waiting.len(),
            };
            state
                .apply(waiting.drain(..through), moment)
                .map_err(ArchiveError::local)?;
            let applied = object.points[..early]
                .iter()
                .rfind(|point| point.index <= state.last().index);
            state.point = applied.copied().unwrap_or(state.point);
            // A member that was behind may have saved the base long after its entries.
            until = applied.map_or(until, |point| point.time);
            if let Some(&after) = object.points.get(early) {
                // The member that has made a vague point may have been behind at its time.
                let is_shown = state.point.vague_since.is_none() || until > state.point.time;
                let known = |since| if is_shown { until.max(since) } else { since };
                if (after.vague_since).is_some_and(|since| moment.is_well_after(known(time_at(since)))) {
                    state.refuse_undated(after, &waiting)?;
                }
                until = after.time;
                break;
            }
            until = until.max(object.as_of);
        }
        if let Some(damage) = skipped {
            return Err(state.stopped_by(damage));
        }
        Ok(match moment {
            Moment::Revision(revision) => state.revision() == revision,
            Moment::Latest | Moment::Time(_) => !moment.is_well_after(until),
        })
    }
}

/// What an object has after the entry `last`, unless something is missing in between.
fn rest_after(mut object: LogObject, last: EntryId) -> Option<LogObject> {
    let is_equal = |entry: &Entry| entry.id.index != last.index || entry.id == last;
    let fits = object.after <= last.index && object.entries.iter().all(is_equal);
    object.entries.retain(|entry| entry.id.index > last.index);
    object.points.retain(|point| point.index > last.index);
    let is_in_order = object
        .entries
        .first()
        .is_none_or(|first| first.id.term >= last.term);
    (fits && is_in_order).then_some(object)
}

impl<M: Machine> Replayed<M> {
    /// Refuses a time before the vague point `after`, if there are writes among the `waiting` entries up to that point.
    fn refuse_undated(&self, after: Point, waiting: &[Entry]) -> Result<(), ArchiveError> {
        let mut between = waiting.iter().take_while(|entry| entry.id.index <= after.index);
        let has_writes =
            after.revision != self.revision() && between.any(|it| matches!(it.payload, Payload::Command(_)));
        match has_writes {
            true => Err(ArchiveError::Undated {
                before: self.point,
                after,
            }),
            false => Ok(()),
        }
    }

    /// The error of a restore that cannot get past an object.
    fn stopped_by(&self, damage: Damage) -> ArchiveError {
        let reached = self.point;
        damage
            .key_error()
            .unwrap_or(ArchiveError::Broken { damage, reached })
    }

    fn has_reached(&self, moment: Moment) -> bool {
        matches!(moment, Moment::Revision(revision) if self.revision() >= revision)
    }

    /// Applies entries until the moment is reached.
    fn apply(&mut self, entries: impl Iterator<Item = Entry>, moment: Moment) -> Result<(), ApplyFailure> {
        for entry in entries {
            if self.has_reached(moment) {
                break;
            }
            self.replay.apply(entry)?;
            self.members = Arc::clone(&self.replay.members);
        }
        Ok(())
    }
}

const NOT_CONTINUED: &str = "is not contiguous with the preceding log entries";
