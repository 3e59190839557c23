//! Restores a state: a base is received as a snapshot from a peer would be, and the log after it is applied.
//!
//! - The lineage that has the moment is used, and its newest base up to that moment. If several have it, the caller
//!   must choose.
//! - A time is restored only if the backup shows that the state lacks no write from before it.
//! - If that base is unreadable, or the log does not continue it, an earlier one and more of the log take its place.
//! - A damaged log object does no harm if the base has all its entries.
//! - The machine's segments are written to a disk, so the state need not fit into memory.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_node::Machine;
use quorate_node::apply::ApplyFailure;
use quorate_node::codec::frame::ClusterId;
use quorate_node::replay::Replay;
use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{SNAPSHOTS_DIR, Snapshots, StorageError};
use quorate_raft::{Configuration, Entry, EntryId, Payload};
use quorate_segments::Segments;
use quorate_wal::Disk;

use crate::archive::{Archive, Base, LogListing, Meter, Tip, Watch, bytes_of};
use crate::error::{ArchiveError, Damage, or_unreadable};
use crate::history::{History, not_kept};
use crate::names::NUMBER_LIMIT;
use crate::objects::{BaseEnd, LogObject, Point, rfc3339, time_at};
use crate::provenance::Provenance;

/// The target of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Goal {
    /// The revision or time to restore to.
    pub moment: Moment,
    /// The backup lineage (timeline) to restore from. Required if more than one lineage contains `moment`.
    pub lineage: Option<u64>,
}

/// The revision or time to restore to in a point-in-time recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// The most recent state in the backup.
    #[default]
    Latest,
    /// The state at the given revision. For a custom state machine, the revision is a Raft log index.
    Revision(u64),
    /// The state at the given time. It excludes all later writes, and includes all writes made more than one second
    /// earlier.
    Time(SystemTime),
}

/// The machine and the disk into which a state is restored. Each attempt gets new ones.
pub trait Workspace<M> {
    /// A machine in its initial state.
    fn machine(&mut self) -> M;

    /// An empty disk. Nothing uses the one that the last call has returned.
    ///
    /// # Errors
    /// If there is none.
    fn disk(&mut self) -> io::Result<Arc<dyn Disk>>;

    /// Opens an empty store for a machine that has one. It is called after [`Self::disk`].
    ///
    /// # Errors
    /// If that fails.
    fn open_store(&mut self, _machine: &mut M) -> io::Result<()> {
        Ok(())
    }
}

/// A state machine restored from a continuous backup, with metadata about the restore.
#[derive(derive_more::Debug)]
#[debug("Replayed {{ point: {point:?}, .. }}")]
pub struct Replayed<M: Machine> {
    /// The restored state machine and its log replay state.
    pub replay: Replay<M>,
    /// The last recorded restore point at or before the restored state. When restoring to a time, this point
    /// matches the restored state exactly.
    pub point: Point,
    /// The cluster membership in the restored state.
    pub members: Arc<Configuration>,
    /// The ID of the cluster that wrote the backup.
    pub cluster: u64,
    /// The number of the backup lineage (timeline) that was restored.
    pub lineage: u64,
    /// The number of lineages newer than the restored lineage. Each may have started with an index or revision
    /// bump, so the restored cluster increases its own bump for each of them.
    pub later_lineages: u64,
    /// Whether a newer lineage contains writes up to the restore target that were omitted because that lineage has
    /// no full backup to restore them from.
    pub skips_writes: bool,
    /// The cluster whose backup location the restored cluster may take over.
    pub predecessor: Option<Predecessor>,
    /// The highest revision ever written to the backup. A restored server bumps its revision above this value.
    pub highest_revision: u64,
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
    pub(crate) fn follows(self, point: &Point) -> bool {
        match self {
            Self::Latest => true,
            Self::Revision(revision) => point.revision <= revision,
            Self::Time(time) => point.time <= time,
        }
    }

    /// True if this moment is a time more than `PRECISION` after `until`.
    pub(crate) fn is_after(self, until: SystemTime) -> bool {
        matches!(self, Self::Time(time) if time > until + PRECISION)
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.moment {
            Moment::Latest => write!(f, "a restorable state")?,
            Moment::Revision(revision) => write!(f, "revision {revision}")?,
            Moment::Time(time) => write!(f, "the state at {}", rfc3339(time))?,
        }
        self.lineage
            .map_or(Ok(()), |lineage| write!(f, " in lineage {lineage}"))
    }
}

impl Archive {
    /// Restores the state specified by `goal`.
    ///
    /// # Errors
    /// Returns an error if the backup does not contain that state, a required object is corrupt, the backup
    /// location or local disk fails, or `watch` cancels the restore.
    #[doc(hidden)]
    pub fn replay<M: Machine>(
        &self,
        goal: Goal,
        workspace: &mut dyn Workspace<M>,
        watch: &mut Watch<'_>,
    ) -> Result<Replayed<M>, ArchiveError> {
        let lineages = self.lineages()?;
        // Before anything else is read: if the old cluster writes after this, the new one must not take its place.
        let tips = self.tips(&lineages)?;
        let mut histories = Vec::new();
        for &lineage in lineages.iter().rev() {
            let (mut bases, tip) = (
                self.bases(lineage)?,
                tips.iter().find(|tip| tip.lineage == lineage),
            );
            bases.retain(Base::is_finished);
            if tip.is_none() && bases.is_empty() {
                continue;
            }
            let is_current = histories.is_empty() || tip.is_some_and(|tip| tip.is_open);
            histories.push(History {
                lineage,
                bases,
                tip,
                is_current,
            });
        }
        if histories.iter().all(|history| history.bases.is_empty()) {
            return Err(ArchiveError::Empty);
        }
        histories.retain(|history| goal.lineage.is_none_or(|wanted| wanted == history.lineage.0));
        let meant = Vec::from_iter(
            histories
                .iter()
                .filter(|history| history.may_be_meant(goal.moment)),
        );
        if let [_, _, ..] = meant[..] {
            let names = Vec::from_iter(meant.iter().rev().map(ToString::to_string));
            return Err(ArchiveError::Ambiguous(names.join("; ")));
        }
        let newest = meant.first().map(|history| history.lineage);
        let candidates = histories
            .iter()
            .filter(|it| newest.is_none_or(|newest| it.lineage <= newest));
        for history in candidates {
            let Some(mut state) = self.replay_lineage(history, goal.moment, workspace, watch)? else {
                continue;
            };
            state.later_lineages = lineages.last().map_or(0, |last| last.0 - state.lineage);
            state.highest_revision = Tip::highest_revision(&tips);
            // The new cluster takes the place of the one that has continued this history.
            let heir = tips
                .iter()
                .rfind(|tip| tip.is_open && tip.lineage >= history.lineage);
            state.predecessor = heir.or(tips.first()).and_then(Tip::predecessor);
            state.skips_writes =
                goal == Goal::default() && tips.iter().any(|tip| tip.lineage > history.lineage);
            return Ok(state);
        }
        Err(not_kept(goal, &histories))
    }

    /// Restores from the finished bases of one lineage. Returns `None` if that does not have the moment.
    fn replay_lineage<M: Machine>(
        &self,
        history: &History<'_>,
        moment: Moment,
        workspace: &mut dyn Workspace<M>,
        watch: &mut Watch<'_>,
    ) -> Result<Option<Replayed<M>>, ArchiveError> {
        let bases = &history.bases;
        let Some(newest) = bases.iter().rposition(|base| moment.follows(&base.name.point)) else {
            return Ok(None);
        };
        let (name, next) = (bases[newest].name, bases.get(newest + 1));
        if next.is_none() && history.ends_before(moment, name.point) {
            return Ok(None);
        }
        let (near_goal, mut failure) = (next.map_or(NUMBER_LIMIT, |next| next.name.log.object), None);
        for base in bases[..=newest]
            .iter()
            .rev()
            .filter(|base| moment.follows(&base.name.point))
        {
            let log = self.log(name.lineage, base.name.log.object..NUMBER_LIMIT)?;
            let expected = log.range(..near_goal).map(|(_, object)| object);
            let mut meter = Meter::new(base.bytes().saturating_add(bytes_of(expected)), watch);
            let mut state = match or_unreadable(base.label(), self.load(base, workspace, &mut meter))? {
                Ok(state) => state,
                Err(damage) => {
                    failure.get_or_insert(damage.key_error().unwrap_or(damage.into()));
                    continue;
                }
            };
            match self.apply_log(&mut state, base, &log, moment, &mut meter) {
                Ok(is_reached) => {
                    let has_moment = is_reached || history.lasts(state.last().index, moment);
                    return Ok(has_moment.then_some(state));
                }
                // The base may come from a copy of the backup whose log objects are numbered differently.
                Err(error @ ArchiveError::Broken { .. }) if state.last().index == base.name.point.index => {
                    failure.get_or_insert(error);
                }
                Err(error @ ArchiveError::Broken { .. }) => {
                    let later_break = failure.filter(|it| matches!(it, ArchiveError::Broken { .. }));
                    return Err(later_break.unwrap_or(error));
                }
                Err(error) => return Err(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    fn load<M: Machine>(
        &self,
        base: &Base,
        workspace: &mut dyn Workspace<M>,
        meter: &mut Meter<'_, '_>,
    ) -> Result<Replayed<M>, ArchiveError> {
        let (end, mut machine) = (self.base_end(base)?, workspace.machine());
        if end.kind != machine.kind() {
            let kind = end
                .kind
                .map(|kind| format!("the data of {}", kind.escape_debug()));
            return Err(ArchiveError::OtherKind(
                kind.unwrap_or_else(|| WITHOUT_KIND.to_owned()),
            ));
        }
        let disk = workspace.disk().map_err(ArchiveError::local)?;
        disk.create_dir(Path::new(SNAPSHOTS_DIR))
            .map_err(ArchiveError::local)?;
        workspace.open_store(&mut machine).map_err(ArchiveError::local)?;
        let snapshots = Snapshots::of(disk);
        let mut nothing = end.meta.clone();
        nothing.id = EntryId::ZERO;
        let mut replay =
            Replay::of_snapshot(machine, snapshots.clone(), &nothing).map_err(ArchiveError::local)?;
        self.receive(base, &end, &snapshots, meter)?;
        replay.restore(end.meta).map_err(ArchiveError::local)?;
        Ok(Replayed {
            members: Arc::clone(&replay.members),
            replay,
            point: base.name.point,
            cluster: end.cluster.0,
            lineage: base.name.lineage.0,
            later_lineages: 0,
            skips_writes: false,
            predecessor: None,
            highest_revision: 0,
        })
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
            true => Damage::new(name, "belongs to a full backup whose parts are inconsistent").into(),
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

    /// Applies the log up to the moment. Returns false if the lineage ends before it.
    fn apply_log<M: Machine>(
        &self,
        state: &mut Replayed<M>,
        base: &Base,
        log: &LogListing,
        moment: Moment,
        meter: &mut Meter<'_, '_>,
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
                .take_while(|point| moment.follows(point))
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
                if (after.vague_since).is_some_and(|since| moment.is_after(known(time_at(since)))) {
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
            Moment::Latest | Moment::Time(_) => !moment.is_after(until),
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
    /// Returns the restored state machine.
    pub fn machine(&mut self) -> &mut M {
        self.replay.machine_mut()
    }

    /// Returns the state machine's segment storage, if it has any.
    #[must_use]
    pub fn segments(&self) -> Option<Segments> {
        self.replay.segments()
    }

    /// Returns the ID of the last log entry applied to the restored state.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.replay.last()
    }

    /// Returns the revision of the restored state.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.replay.machine().archived_revision(self.last().index)
    }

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

/// A restore to a given time may miss writes made up to this long before that time.
pub(crate) const PRECISION: Duration = Duration::from_secs(1);
const WITHOUT_KIND: &str = "data for the Quorate server or for a custom `Machine` implementation";
const NOT_CONTINUED: &str = "is not contiguous with the preceding log entries";
