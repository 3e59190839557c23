//! Gives a process the `BackupReader` with which it compares its data with the continuous backup.

use std::sync::Arc;

use quorate_archive::{Archive, ArchiveError};
use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_node::startup::{BackupAnswer, BackupCheck, BackupFailure, BackupReader};
use quorate_raft::EntryId;
use quorate_raft::NodeId;
use quorate_wal::locks::Mutex;

use crate::rng::{Chance, Rng, Stream};
use crate::world::environment::Environment;

/// A process's connection to the backup. The reader outlives each event, so the link is updated before every call that
/// may read.
#[derive(Clone, Default)]
pub(in crate::world) struct BackupLink(Arc<Mutex<BackupView>>);

/// What a read of the backup finds at one moment.
#[derive(Default)]
pub(in crate::world) enum BackupView {
    #[default]
    Unreachable,
    /// The objects that production's archiver has written.
    Bucket(Archive),
    /// A backup that is simulated without an object store, if there is one yet.
    Summary(Option<BackupSummary>),
}

/// The last upload to a backup that is simulated without an object store.
#[derive(Clone, Debug)]
pub(in crate::world) struct BackupSummary {
    pub(in crate::world) cluster: ClusterId,
    pub(in crate::world) last: EntryId,
    /// The data directories that its writer knew.
    pub(in crate::world) directories: Vec<Incarnation>,
}

impl BackupSummary {
    fn answer(&self, check: &BackupCheck) -> BackupAnswer {
        let BackupCheck::Start(claimant) = check else {
            return BackupAnswer::Exists;
        };
        let is_related = |known: &Vec<Incarnation>| self.directories.iter().any(|id| known.contains(id));
        if claimant.cluster == self.cluster && claimant.directories.as_ref().is_none_or(is_related) {
            BackupAnswer::Committed(self.last.index)
        } else {
            BackupAnswer::Nothing
        }
    }
}

impl BackupLink {
    pub(in crate::world) fn set(&self, view: BackupView) {
        *self.0.lock() = view;
    }

    pub(in crate::world) fn reader(&self) -> BackupReader {
        let view = Arc::clone(&self.0);
        Box::new(move |check| match &*view.lock() {
            BackupView::Unreachable => Err(BackupFailure::Unavailable),
            BackupView::Bucket(archive) => archive.answer(check).map_err(|error| classify(&error)),
            BackupView::Summary(summary) => Ok(summary
                .as_ref()
                .map_or(BackupAnswer::Nothing, |it| it.answer(check))),
        })
    }
}

/// Draws whether `machine` can reach the backup now. The draw has its own stream, so it shifts no other.
pub(in crate::world) fn can_reach_backup(env: &Environment, machine: NodeId) -> bool {
    let rng = &mut Rng::new(env.seed(), Stream::BackupRead(machine, env.now().0));
    env.are_faults_over() || !rng.chance(UNREACHABLE)
}

pub(in crate::world) fn is_key_error(error: &ArchiveError) -> bool {
    matches!(
        error,
        ArchiveError::WrongKey | ArchiveError::NeedsKey | ArchiveError::NotEncrypted
    )
}

/// Keys are never rotated, so a key that does not fit is always that of another cluster.
fn classify(error: &ArchiveError) -> BackupFailure {
    if is_key_error(error) {
        BackupFailure::Key(error.to_string())
    } else {
        BackupFailure::Unavailable
    }
}

const UNREACHABLE: Chance = Chance::percent(15);
