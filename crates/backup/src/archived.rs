//! Reads a state of the keyspace from a continuous backup.

use std::time::SystemTime;

use quorate::archive::{Archive, ArchiveError, Goal, Moment, Point, Scratch, Watch};
use quorate::config::ClusterId;

use crate::offline::{Losses, OfflineState};
use crate::position::Position;
use crate::replaying::Replaying;

/// A state from a continuous backup. Its values are in the scratch folder that it was read with.
#[non_exhaustive]
pub struct Archived {
    /// The state.
    pub state: OfflineState,
    /// Its position in the backup.
    pub origin: Origin,
    /// The id of the cluster that has written it, and the number of its lineage.
    pub source: [u64; 2],
    /// The number of lineages after its own.
    pub later_lineages: u64,
    /// The highest revision that the backup has ever held.
    pub highest_revision: u64,
    /// A time at which the old cluster had this state, or an earlier one.
    pub time: SystemTime,
}

/// What the user should know of a restored state.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Origin {
    /// Its revision and its time, unless a revision was asked for, or its time is not known.
    pub point: Option<Point>,
    /// True if the backup has later writes that cannot be restored.
    pub skips_writes: bool,
}

impl Archived {
    /// Reads the state that `goal` names.
    ///
    /// # Errors
    /// If it cannot be restored, the scratch folder cannot be written, or `watch` stops the work.
    pub fn read(
        archive: &Archive,
        goal: Goal,
        scratch: &Scratch,
        watch: &mut Watch<'_>,
    ) -> Result<Archived, ArchiveError> {
        let until = if let Moment::Revision(revision) = goal.moment {
            Some(revision)
        } else {
            None
        };
        let machine = || Replaying::new(Some(until.unwrap_or(u64::MAX)), Losses::Refused);
        let replayed = scratch.replay(archive, goal, machine, watch)?;
        if replayed.replay.machine().keyspace.is_loading() {
            return Err(ArchiveError::Local(format!(
                "cannot restore this state: from revision {} on, the cluster was loading a snapshot of the \
                 cluster that it replicates; restore an earlier or later state, or a backup of that cluster",
                replayed.revision()
            )));
        }
        // An object that is full can end between two points.
        let is_dated = until.is_none() && replayed.point.revision == replayed.revision();
        let last = replayed.last();
        let mut state = OfflineState::of(replayed.replay);
        state.position = Some(Position {
            cluster: ClusterId(replayed.cluster),
            last,
            committed: last.index,
            ancestry: archive.ancestry(replayed.lineage)?,
        });
        Ok(Archived {
            source: [replayed.cluster, replayed.lineage],
            state,
            origin: Origin {
                point: is_dated.then_some(replayed.point),
                skips_writes: replayed.skips_writes,
            },
            time: replayed.point.time,
            later_lineages: replayed.later_lineages,
            highest_revision: replayed.highest_revision,
        })
    }
}
