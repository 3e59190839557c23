//! Restores a state: a base is received as a snapshot from a peer would be, and the log after it is applied.
//!
//! - The newest lineage that has the moment is used, and its newest base up to that moment.
//! - If that base is damaged, an earlier one and more of the log take its place.
//! - The machine's segments are written to a disk, so the state need not fit into memory.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use quorate_node::apply::{Applier, ApplyFailure, ApplyTask, Respond};
use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{SNAPSHOTS_DIR, Snapshots, StorageError};
use quorate_node::{Machine, SnapshotPolicy};
use quorate_raft::{Configuration, Entry, EntryId, Index, Payload, SnapshotMeta};
use quorate_segments::Segments;
use quorate_wal::Disk;

use crate::archive::{Archive, Base, LogListing, Meter, Watch, bytes_of};
use crate::error::{ArchiveError, Damage, or_damage};
use crate::names::{Lineage, MOST};
use crate::objects::{BaseEnd, LogObject, Point};

/// The state that a restore is to give.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Goal {
    /// Its place in the history.
    pub moment: Moment,
    /// The lineage, if not the newest one that has this moment.
    pub lineage: Option<u64>,
}

/// A place in the history of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// The last state in the backup.
    #[default]
    Latest,
    /// The state at this revision. For a state machine of your own, that is the index of an entry.
    Revision(u64),
    /// The last state that is known from this time or before it. It has no later write.
    Time(SystemTime),
}

/// The means of a restore. Each attempt gets new ones.
pub trait Workshop<M> {
    /// A machine in its initial state.
    fn machine(&mut self) -> M;

    /// An empty disk. Nothing uses the one that the last call has returned.
    ///
    /// # Errors
    /// If there is none.
    fn disk(&mut self) -> io::Result<Arc<dyn Disk>>;
}

/// A restored state.
pub struct Replayed<M: Machine> {
    applier: Applier<M, Nobody>,
    snapshots: Snapshots,
    /// The last point that is known up to the state. It is the state's own unless a revision was asked for.
    pub point: Point,
    /// The members at that time.
    pub members: Arc<Configuration>,
    /// The id of the cluster that has written it.
    pub cluster: u64,
    /// The number of its lineage.
    pub lineage: u64,
    /// The number of lineages after that one.
    pub later_lineages: u64,
    /// The cluster whose backup the restored one may continue.
    pub predecessor: Option<Predecessor>,
}

impl From<Moment> for Goal {
    fn from(moment: Moment) -> Self {
        Self {
            moment,
            lineage: None,
        }
    }
}

impl Moment {
    /// True if the point is this moment, or before it.
    fn follows(self, point: &Point) -> bool {
        match self {
            Self::Latest => true,
            Self::Revision(revision) => point.revision <= revision,
            Self::Time(time) => point.time <= time,
        }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.moment {
            Moment::Latest => write!(f, "any state")?,
            Moment::Revision(revision) => write!(f, "revision {revision}")?,
            Moment::Time(time) => {
                let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                write!(
                    f,
                    "a state from {} or before",
                    Point::new(Index::ZERO, 0, since).rfc3339()
                )?;
            }
        }
        self.lineage
            .map_or(Ok(()), |lineage| write!(f, " in lineage {lineage}"))
    }
}

impl Archive {
    /// Restores the state that `goal` names.
    ///
    /// # Errors
    /// If it is not kept, an object that it needs is damaged, the bucket or the disk fails, or `watch` stops it.
    #[doc(hidden)]
    pub fn replay<M: Machine>(
        &self,
        goal: Goal,
        workshop: &mut dyn Workshop<M>,
        watch: &mut Watch<'_>,
    ) -> Result<Replayed<M>, ArchiveError> {
        let lineages = self.lineages()?;
        // Before anything else is read: if the old cluster writes after this, the new one must not take its place.
        let predecessor = self.newest_tip(&lineages)?.and_then(|tip| tip.predecessor());
        let (bases, mut failure) = (self.choose(goal, &lineages)?, None);
        for (base, next) in bases.iter().rev() {
            let log = self.log(base.name.lineage, base.name.log.object..MOST)?;
            let expected = log.range(..next).map(|(_, object)| object);
            let mut meter = Meter::new(base.bytes().saturating_add(bytes_of(expected)), watch);
            match or_damage(self.load(base, workshop, &mut meter))? {
                Err(damage) => drop(failure.get_or_insert(damage)),
                Ok(mut state) => {
                    if !self.apply_log(&mut state, base, &log, goal.moment, &mut meter)? {
                        break;
                    }
                    state.later_lineages = lineages.last().map_or(0, |last| last.0 - state.lineage);
                    state.predecessor = predecessor;
                    return Ok(state);
                }
            }
        }
        Err(failure.map_or(ArchiveError::NotKept(goal.to_string()), ArchiveError::Damaged))
    }

    /// The bases from which the goal can be reached, the oldest first. Each comes with the number of a log object near
    /// the goal.
    fn choose(&self, goal: Goal, lineages: &[Lineage]) -> Result<Vec<(Base, u64)>, ArchiveError> {
        let mut is_empty = true;
        for lineage in lineages.iter().rev() {
            let mut bases = self.bases(*lineage)?;
            bases.retain(Base::is_finished);
            is_empty &= bases.is_empty();
            let usable = bases
                .iter()
                .rposition(|base| goal.moment.follows(&base.name.point));
            let Some(newest) = usable.filter(|_| goal.lineage.is_none_or(|wanted| wanted == lineage.0))
            else {
                continue;
            };
            let next = bases.get(newest + 1).map(|base| base.name.log.object);
            if let (Moment::Revision(revision), None) = (goal.moment, next)
                && bases[newest].name.point.revision < revision
                && self.ends_before(*lineage, revision)?
            {
                continue;
            }
            bases.truncate(newest + 1);
            return Ok(bases
                .into_iter()
                .map(|base| (base, next.unwrap_or(MOST)))
                .collect());
        }
        Err(match is_empty {
            true => ArchiveError::Empty,
            false => ArchiveError::NotKept(goal.to_string()),
        })
    }

    fn ends_before(&self, lineage: Lineage, revision: u64) -> Result<bool, ArchiveError> {
        Ok(self.tip(lineage)?.is_none_or(|tip| match tip.sound {
            Ok((number, object)) => number == tip.last && object.reached().revision < revision,
            Err(_) => false,
        }))
    }

    fn load<M: Machine>(
        &self,
        base: &Base,
        workshop: &mut dyn Workshop<M>,
        meter: &mut Meter<'_, '_>,
    ) -> Result<Replayed<M>, ArchiveError> {
        let (end, machine) = (self.base_end(base)?, workshop.machine());
        if end.kind != machine.kind() {
            let kind = end
                .kind
                .map(|kind| format!("the data of {}", kind.escape_debug()));
            return Err(ArchiveError::OtherKind(kind.unwrap_or_else(|| RAW.to_owned())));
        }
        let disk = workshop.disk().map_err(ArchiveError::local)?;
        disk.create_dir(Path::new(SNAPSHOTS_DIR))
            .map_err(ArchiveError::local)?;
        let snapshots = Snapshots::of(disk);
        let nothing = SnapshotMeta {
            id: EntryId::ZERO,
            configuration: Arc::new(Configuration::unknown()),
        };
        let applier = Applier::new(machine, snapshots.clone(), &nothing, SnapshotPolicy::default());
        let mut state = Replayed {
            applier: applier.map_err(ArchiveError::local)?,
            snapshots,
            point: base.name.point,
            members: Arc::clone(&end.meta.configuration),
            cluster: end.cluster.0,
            lineage: base.name.lineage.0,
            later_lineages: 0,
            predecessor: None,
        };
        self.receive(base, &end, &state.snapshots, meter)?;
        let task = ApplyTask::<Nobody, _> {
            restore: Some(end.meta),
            ..ApplyTask::default()
        };
        state.applier.process(task).map_err(ArchiveError::local)?;
        Ok(state)
    }

    /// Stores a base as a snapshot.
    fn receive(
        &self,
        base: &Base,
        end: &BaseEnd,
        snapshots: &Snapshots,
        meter: &mut Meter<'_, '_>,
    ) -> Result<(), ArchiveError> {
        let name = &base.end()?.name;
        let failed = |error: StorageError| match error.is_senders_fault() {
            true => Damage::new(name, "ends a base whose parts do not fit together").into(),
            false => ArchiveError::local(error),
        };
        let Some(chunks) = end.listed_chunks else {
            let mut writer = snapshots.create(&end.meta).map_err(failed)?;
            self.read_parts(base, |object, part| {
                let mut chunks = part.answers.iter().flat_map(|answer| &answer.pieces);
                chunks
                    .try_for_each(|chunk| writer.write_chunk(chunk))
                    .map_err(failed)?;
                meter.count(object)
            })?;
            return writer.finish().map_err(failed);
        };
        let mut incoming = snapshots.receive(&end.meta, chunks).map_err(failed)?;
        self.read_parts(base, |object, part| {
            for answer in part.answers {
                if let Some(wanted) = incoming.wanted() {
                    incoming.take(&wanted, &answer.pieces).map_err(failed)?;
                }
            }
            meter.count(object)
        })?;
        incoming.finish().map_err(failed)
    }

    /// Applies the log up to the moment. Returns false if the lineage does not have the revision.
    fn apply_log<M: Machine>(
        &self,
        state: &mut Replayed<M>,
        base: &Base,
        log: &LogListing,
        moment: Moment,
        meter: &mut Meter<'_, '_>,
    ) -> Result<bool, ArchiveError> {
        let mut reading = self.reading(log.values());
        // For a time, entries wait here until a point says that they are early enough.
        let mut waiting: Vec<Entry> = Vec::new();
        for (expected, (number, listed)) in (base.name.log.object..).zip(log) {
            if state.has_reached(moment) {
                break;
            }
            let last = waiting.last().map_or(state.last(), |entry| entry.id);
            let read = match *number == expected {
                true => or_damage(reading.next_as(LogObject::decode))?,
                false => Err(Damage::missing(&base.name.lineage.log_object(expected))),
            };
            let read = read.and_then(|object| {
                continuation(object, last).ok_or_else(|| Damage::new(&listed.name, ASIDE))
            });
            let reached = state.point;
            let object = read.map_err(|damage| ArchiveError::Broken { damage, reached })?;
            meter.count(listed)?;
            waiting.extend(object.entries);
            let early = object
                .points
                .iter()
                .take_while(|point| moment.follows(point))
                .count();
            state.point = object.points[..early].last().copied().unwrap_or(state.point);
            let through = match moment {
                Moment::Time(_) => waiting.partition_point(|entry| entry.id.index <= state.point.index),
                Moment::Latest | Moment::Revision(_) => waiting.len(),
            };
            state
                .apply(waiting.drain(..through), moment)
                .map_err(ArchiveError::local)?;
            if early < object.points.len() {
                break;
            }
        }
        Ok(match moment {
            Moment::Revision(revision) => state.revision() == revision,
            Moment::Latest | Moment::Time(_) => true,
        })
    }
}

/// What an object has after the entry `last`, unless something is missing in between.
fn continuation(mut object: LogObject, last: EntryId) -> Option<LogObject> {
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
    /// The machine with the state.
    pub fn machine(&mut self) -> &mut M {
        self.applier.machine_mut()
    }

    /// The machine's segments, if it has any.
    #[must_use]
    pub fn segments(&self) -> Option<Segments> {
        self.snapshots.records().map(|records| records.segments())
    }

    /// The last entry in the state.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.applier.applied()
    }

    /// The revision of the state.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.applier.machine().archived_revision(self.last().index)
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
            if let Payload::Configuration(members) = &entry.payload {
                self.members = Arc::clone(members);
            }
            self.applier.process(ApplyTask::<Nobody, _> {
                entries: vec![entry],
                ..ApplyTask::default()
            })?;
        }
        Ok(())
    }
}

impl<M: Machine> fmt::Debug for Replayed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replayed")
            .field("point", &self.point)
            .finish_non_exhaustive()
    }
}

/// Stands for the callers of a machine that has none.
struct Nobody;

impl<T> Respond<T> for Nobody {
    fn respond(self, _value: T) {}
}

const RAW: &str = "the keys of a server, or the data of a raw machine";
const ASIDE: &str = "does not continue the entries before it";
