//! Restores a state: a base is received as a snapshot from a peer would be, and the log after it is applied.
//!
//! - The lineage that has the moment is used, and its newest base up to that moment. If several have it, the caller
//!   must choose.
//! - A time is restored only if the backup shows that the state lacks no write from before it.
//! - If that base is unreadable, or the log does not continue it, an earlier one and more of the log take its place.
//! - A damaged log object does no harm if the base has all its entries.
//! - The machine's segments are written to a disk, so the state need not fit into memory.

mod base;
mod goal;
mod log;

use std::io;
use std::sync::Arc;

use quorate_node::Machine;
use quorate_node::replay::Replay;
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::{Configuration, EntryId};
use quorate_segments::Segments;
use quorate_wal::Disk;

pub(crate) use self::goal::PRECISION;
pub use self::goal::{Goal, Moment};
use crate::archive::{Archive, Base, ProgressMeter, Tip, Watch, bytes_of};
use crate::error::{ArchiveError, or_unreadable};
use crate::history::{History, not_kept};
use crate::names::NUMBER_LIMIT;
use crate::objects::Point;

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
        let meant = Vec::from_iter(histories.iter().filter(|history| history.matches(goal.moment)));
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
        let Some(newest) = bases.iter().rposition(|base| moment.includes(&base.name.point)) else {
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
            .filter(|base| moment.includes(&base.name.point))
        {
            let log = self.log(name.lineage, base.name.log.object..NUMBER_LIMIT)?;
            let expected = log.range(..near_goal).map(|(_, object)| object);
            let mut meter = ProgressMeter::new(base.bytes().saturating_add(bytes_of(expected)), watch);
            let mut state = match or_unreadable(base.label(), self.load(base, workspace, &mut meter))? {
                Ok(state) => state,
                Err(damage) => {
                    failure.get_or_insert(damage.key_error().unwrap_or(damage.into()));
                    continue;
                }
            };
            match self.apply_log(&mut state, base, &log, moment, &mut meter) {
                Ok(is_reached) => {
                    let has_moment = is_reached || history.was_latest_at(state.last().index, moment);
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
}
