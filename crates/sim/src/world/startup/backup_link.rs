//! Gives a process the `BackupReader` with which it compares its data with the continuous backup.

use std::sync::Arc;

use quorate_archive::{Archive, ArchiveError};
use quorate_node::recovery::Source;
use quorate_node::startup::{BackupCheck, BackupFailure, BackupReader};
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
    /// The lineages of a backup that is simulated without an object store.
    Lineages(Vec<Source>),
}

impl BackupLink {
    pub(in crate::world) fn set(&self, view: BackupView) {
        *self.0.lock() = view;
    }

    pub(in crate::world) fn reader(&self) -> BackupReader {
        let view = Arc::clone(&self.0);
        Box::new(move |check| match &*view.lock() {
            BackupView::Unreachable => Err(BackupFailure::Unavailable),
            BackupView::Bucket(archive) => read_bucket(archive, check).map_err(|error| classify(&error)),
            BackupView::Lineages(lineages) => Ok(lineages.clone()),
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

/// Makes the same calls as the library's reader, without its timeouts.
fn read_bucket(archive: &Archive, check: BackupCheck) -> Result<Vec<Source>, ArchiveError> {
    if let BackupCheck::Start(cluster, last) = check
        && archive.ends_within(cluster, last)?
    {
        return Ok(Vec::new());
    }
    archive.sources()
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
