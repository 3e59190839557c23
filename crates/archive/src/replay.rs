//! Restores a state from a continuous backup: chooses where to start, and decides when to fall back to older data.
//!
//! A backup has *lineages*, each an uninterrupted history of one cluster. A lineage has *bases* (full backups) and a
//! log of *chunks*, whose end is the *tip*. It is *open* until a successor closes it. A restore loads the newest base
//! at or before the target (a [`Moment`]) and applies the log after it. See `docs/internals/design/backup.md`.
//!
//! A base's name gives its index, revision and time (`name.point`), and the first chunk to replay after it
//! (`name.log.object`). `moment.includes(point)` means that the point is at or before the target.
//!
//! Invariants:
//!
//! - Falling back to an older base never changes the target. It only replays more of the log.
//! - Corruption that no base can bypass is an error. It never causes a fallback to an older lineage. However, a base
//!   that has lost its metadata object looks unfinished, and a lineage without a finished base is skipped.
//! - Each attempt gets a new state machine and disk, so a failed attempt leaves nothing in the result.
//! - Only the [`Workspace`] is written to. After a crash at any step, the restore can be run again.

mod base;
mod goal;
mod log;

use std::io;
use std::sync::Arc;

use quorate_node::apply::CurrentCommand;
use quorate_node::codec::frame::ClusterId;
use quorate_node::contract::{CommandId, Machine};
use quorate_node::replay::Replay;
use quorate_raft::{Configuration, EntryId};
use quorate_segments::Segments;
use quorate_wal::Disk;

use self::base::load_base;
pub(crate) use self::goal::PRECISION;
pub use self::goal::{Goal, Moment};
use self::log::{LogOutcome, apply_log};
use crate::archive::{Archive, Base, ProgressMeter, Tip, Watch, bytes_of};
use crate::error::{ArchiveError, or_unreadable};
use crate::history::{History, candidates, not_kept};
use crate::names::{Lineage, NUMBER_LIMIT};
use crate::objects::Point;
use crate::provenance::Provenance;

/// The machine and the disk into which a state is restored. Each attempt gets new ones.
pub trait Workspace<M> {
    /// A machine in its initial state.
    fn machine(&mut self) -> M;

    /// Returns an empty disk. The disk from the previous call is no longer in use, and may be erased.
    ///
    /// # Errors
    /// If the disk cannot be prepared.
    fn disk(&mut self) -> io::Result<Arc<dyn Disk>>;

    /// The commands that the cluster has skipped, because they cannot be applied.
    fn skipped_commands(&self) -> &[CommandId] {
        &[]
    }

    /// Called before the log is replayed, so that another thread can notice a command that hangs.
    fn watch(&mut self, _: CurrentCommand) {}

    /// Opens an empty store for a machine that has one. It is called after [`Self::disk`].
    ///
    /// # Errors
    /// If the store cannot be opened.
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
    /// The highest revision that any lineage may contain, including unreadable chunks. A restored server bumps its
    /// revision above this value.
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
        let tips = self.tips(&lineages)?;
        let mut histories = self.list_histories(&lineages, &tips)?;
        // Checked before filtering, so that a wrong lineage number is not reported as an empty backup.
        if histories.iter().all(|history| history.bases.is_empty()) {
            return Err(ArchiveError::Empty);
        }
        if let Some(wanted) = goal.lineage {
            histories.retain(|history| history.lineage.0 == wanted);
        }

        // `candidates` fails if several lineages match the target. Otherwise it returns the matching one and all older
        // ones, or all of them if none matches, newest first.
        for history in candidates(&histories, goal.moment)? {
            let Some(mut state) = self.replay_lineage(history, goal.moment, workspace, watch)? else {
                continue;
            };
            assert!(
                goal.moment.includes(&state.point),
                "restored {}, which is after {goal}",
                state.point
            );

            state.later_lineages = lineages.last().map_or(0, |last| last.0 - state.lineage);
            state.highest_revision = self.highest_revision(&tips)?;
            state.skips_writes = skips_newer_writes(goal, history.lineage, &tips);
            return Ok(state);
        }
        Err(not_kept(goal, &histories))
    }

    /// Lists the bases of each lineage. Returns the lineages that have data, newest first.
    fn list_histories<'a>(
        &self,
        lineages: &[Lineage],
        tips: &'a [Tip],
    ) -> Result<Vec<History<'a>>, ArchiveError> {
        let mut histories = Vec::new();
        for &lineage in lineages.iter().rev() {
            let mut bases = self.bases(lineage)?;
            // A base is finished if its metadata object exists, which is written last and deleted first. An interrupted
            // upload or deletion must not be reported as corruption.
            bases.retain(Base::is_finished);
            let tip = tips.iter().find(|tip| tip.lineage == lineage);
            // Empty directories from a failed write would otherwise count as the newest lineage, and make the restore
            // ambiguous.
            if tip.is_none() && bases.is_empty() {
                continue;
            }

            // A restore of the latest state matches the *current* lineages. Every open one is current, so that the
            // operator has to choose between competing clusters. So is the newest one even if it is not open: its tip
            // may be unreadable, or its successor may have crashed right after closing it.
            let is_newest = histories.is_empty();
            let is_current = is_newest || tip.is_some_and(|tip| tip.is_open);
            histories.push(History {
                lineage,
                bases,
                tip,
                is_current,
            });
        }
        Ok(histories)
    }

    /// Tries the bases of one lineage, newest first. Returns `None` if the lineage does not contain `moment`.
    fn replay_lineage<M: Machine>(
        &self,
        history: &History<'_>,
        moment: Moment,
        workspace: &mut dyn Workspace<M>,
        watch: &mut Watch<'_>,
    ) -> Result<Option<Replayed<M>>, ArchiveError> {
        // A base after the target contains writes that a replay cannot undo.
        let is_eligible = |base: &Base| moment.includes(&base.name.point);
        let bases = &history.bases;
        let Some(newest) = bases.iter().rposition(is_eligible) else {
            return Ok(None);
        };
        // Avoid downloading a base only to find that the log ends too early. A base after the target shows that the
        // lineage did extend that far.
        let base_after_target = bases.get(newest + 1);
        if base_after_target.is_none() && history.ends_before(moment, bases[newest].name.point) {
            return Ok(None);
        }
        // This affects only the progress report.
        let estimated_log_end = base_after_target.map_or(NUMBER_LIMIT, |base| base.name.log.object);

        let mut first_failure = None;
        // Bases are ordered by index. A clock can go backwards, so each one is compared with the target again.
        for base in bases[..=newest].iter().rev().filter(|base| is_eligible(base)) {
            let log = self.log(history.lineage, base.name.log.object..NUMBER_LIMIT)?;
            let log_bytes = bytes_of(log.range(..estimated_log_end).map(|(_, object)| object));
            let mut meter = ProgressMeter::new(base.bytes().saturating_add(log_bytes), watch);

            let loaded = load_base(self, base, workspace, &mut meter);
            let mut state = match or_unreadable(base.label(), loaded)? {
                Ok(state) => state,
                // The base is incomplete, corrupt or does not match the keys. Bases share no objects, so an older one
                // may be usable. A key mismatch is reported as such, and not as data loss.
                Err(damage) => {
                    first_failure.get_or_insert(damage.key_error().unwrap_or(damage.into()));
                    continue;
                }
            };

            let mut provenance = Provenance::new(ClusterId(state.cluster));
            match apply_log(self, &mut state, base, &log, moment, &mut provenance, &mut meter) {
                Ok(LogOutcome::Reached) => return Ok(Some(state)),
                // The log is intact, but ends before the target or skips its revision. The state may lack writes that
                // were never uploaded, so it is accepted only for a target time at which the tip or a base shows that
                // it was still the latest.
                Ok(LogOutcome::NotReached) => {
                    let was_idle = history.was_latest_at(state.last().index, moment, &provenance);
                    return Ok(was_idle.then_some(state));
                }
                // A required chunk is missing, corrupt, from another cluster, or does not continue the log.
                Err(error @ ArchiveError::Broken { .. }) => {
                    // The log breaks after this base, so a replay from an older base would have to cross the break too.
                    let has_applied_entries = state.last().index != base.name.point.index;
                    if has_applied_entries {
                        return Err(latest_break(first_failure, error));
                    }
                    // The base may be at fault: it can come from a copy of the backup whose chunks are numbered
                    // differently.
                    first_failure.get_or_insert(error);
                }
                // An older base does not help with other errors, such as a failed request, a full disk or a
                // cancellation.
                Err(error) => return Err(error),
            }
        }
        Err(first_failure.expect("at least one base was tried, and every attempt failed"))
    }
}

/// Chooses which break in the log to report. One that was found from a newer base names a later restorable point, so
/// an operator who follows its advice loses fewer writes.
fn latest_break(from_newer_base: Option<ArchiveError>, current: ArchiveError) -> ArchiveError {
    if let Some(error @ ArchiveError::Broken { .. }) = from_newer_base {
        error
    } else {
        current
    }
}

/// Returns `true` if the operator asked for the latest state, but got an older lineage and must be warned. With an
/// explicit target or lineage, omitting newer writes is intended.
fn skips_newer_writes(goal: Goal, restored: Lineage, tips: &[Tip]) -> bool {
    let wants_latest = goal.moment == Moment::Latest && goal.lineage.is_none();
    // A lineage that consists of a takeover's closing chunk has no writes.
    let has_writer = |tip: &&Tip| tip.last > 0 || tip.object().is_none_or(|chunk| chunk.closed_for.is_none());
    wants_latest && tips.iter().filter(has_writer).any(|tip| tip.lineage > restored)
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
