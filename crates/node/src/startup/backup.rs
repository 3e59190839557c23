//! Compares a data directory with the continuous backup.
//!
//! The backup has only committed entries, and only a cluster or its *successor*, which was restored or recovered from
//! it, can add a lineage to it.
//!
//! # Invariants
//!
//! - A backup that cannot be read is no evidence.
//! - The backup of an unrelated cluster is no evidence against existing data. It is a wrong setting, which health
//!   checks report, and must not cause an outage.

use std::sync::Arc;

use quorate_raft::Index;
use quorate_wal::Disk;

use super::Hold;
use crate::codec::Incarnation;
use crate::codec::frame::ClusterId;
use crate::source::Source;
use crate::storage::ancestry::Ancestry;
use crate::storage::outline::{GROUP, Outline};
use crate::storage::{KnownPeers, identity};

/// A function that returns the latest state of each lineage in the continuous backup. It may block for a bounded time.
pub type BackupReader = Box<dyn Fn(BackupCheck) -> Result<Vec<Source>, BackupFailure> + Send + Sync>;

/// The occasion on which the continuous backup is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupCheck {
    /// A node of this cluster, whose log ends at this index, is about to start. This is routine, so the wait must be
    /// short. The reader may return nothing if the newest lineage belongs to that cluster and has no later entry.
    Start(ClusterId, Index),
    /// An empty cluster is about to be bootstrapped.
    Bootstrap,
}

/// The reason why the continuous backup was not read. The reader has logged it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupFailure {
    /// The location is unreachable, or its contents are unusable.
    Unavailable,
    /// The backup exists, but needs another key. Contains the error message.
    Key(String),
    /// In a [`BackupCheck::Start`], the member's keys decrypt its cluster's earlier objects, but not the latest ones.
    OutdatedKey,
}

/// A comparison with the backup, which can run on any thread.
pub struct BackupQuestion(Subject);

enum Subject {
    Bootstrap,
    Data(Arc<dyn Disk>, ClusterId, IdOrigin),
}

/// How a cluster got its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdOrigin {
    /// No other cluster has it.
    Random,
    /// Another cluster has it too if that has the same settings, or was restored from the same backup.
    Settings,
}

/// What the backup shows about a data directory. The default is no evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupEvidence {
    /// True if the directory is empty, and the location contains a backup.
    pub(super) contradicts_bootstrap: bool,
    /// The cluster that has replaced that of the directory.
    pub(super) successor: Option<ClusterId>,
    pub(super) hold: Option<Hold>,
}

impl BackupQuestion {
    pub(super) fn before_bootstrap() -> Self {
        Self(Subject::Bootstrap)
    }

    pub(crate) fn about(disk: &Arc<dyn Disk>, cluster: ClusterId, origin: IdOrigin) -> Self {
        Self(Subject::Data(Arc::clone(disk), cluster, origin))
    }

    /// Reads the local log and the backup. Blocks.
    #[must_use]
    pub fn ask(&self, read_backup: &BackupReader) -> BackupEvidence {
        // An unreadable backup must not cause an outage.
        self.try_ask(read_backup).unwrap_or_default()
    }

    /// Like [`Self::ask`], for a caller that must tell an unreadable backup from one without evidence.
    pub(crate) fn try_ask(&self, read_backup: &BackupReader) -> Result<BackupEvidence, BackupFailure> {
        let mut evidence = BackupEvidence::default();
        let Subject::Data(disk, cluster, origin) = &self.0 else {
            evidence.contradicts_bootstrap = match read_backup(BackupCheck::Bootstrap) {
                Ok(lineages) => !lineages.is_empty(),
                Err(BackupFailure::Key(_) | BackupFailure::OutdatedKey) => true,
                Err(failure @ BackupFailure::Unavailable) => return Err(failure),
            };
            return Ok(evidence);
        };

        // An unreadable log does not count as behind, because opening it reports the actual problem.
        let last = Outline::last_index(disk, GROUP).unwrap_or(Index(u64::MAX));
        match read_backup(BackupCheck::Start(*cluster, last)) {
            Ok(mut lineages) => {
                let successor = successor_among(&lineages, *cluster, disk.as_ref());
                evidence.successor = successor.and_then(|lineage| lineage.data.cluster());
                if *origin == IdOrigin::Settings {
                    let known = known_directories(disk);
                    lineages.retain(|lineage| lineage.data.directories.iter().any(|id| known.contains(id)));
                }
                evidence.hold = backed_up_index(&lineages, *cluster)
                    .filter(|backed_up| *backed_up > last)
                    .map(|backed_up| Hold::Behind { last, backed_up });
            }
            Err(BackupFailure::OutdatedKey) => evidence.hold = Some(Hold::OutdatedKey),
            Err(failure @ (BackupFailure::Unavailable | BackupFailure::Key(_))) => return Err(failure),
        }
        Ok(evidence)
    }
}

impl BackupEvidence {
    /// True if another cluster has taken over the backup.
    pub(crate) fn has_successor(&self) -> bool {
        self.successor.is_some()
    }
}

/// Returns the random IDs of this data directory and of its peers' directories. The backup's writer recognizes the
/// lineages of its cluster by them too.
fn known_directories(disk: &Arc<dyn Disk>) -> Vec<Incarnation> {
    let mut known = Vec::from_iter(identity::owner(disk.as_ref()).map(|owner| owner.incarnation));
    // Opening the directory reports an unreadable file.
    if let Ok(peers) = KnownPeers::open(Arc::clone(disk), "") {
        known.extend(
            peers
                .nodes()
                .into_iter()
                .filter_map(|node| peers.incarnation_of(node)),
        );
    }
    known
}

/// Returns an index up to which `cluster` is known to have committed entries.
fn backed_up_index(lineages: &[Source], cluster: ClusterId) -> Option<Index> {
    // If a copy of the cluster has written one lineage, the members may be continuing another.
    let logs = lineages.iter().filter_map(|lineage| lineage.data.log.as_ref());
    logs.filter(|log| log.cluster == cluster)
        .map(|log| log.committed)
        .min()
}

/// Returns the newest lineage if its cluster has replaced `cluster`, whose data directory is at the root of `disk`.
fn successor_among<'a>(lineages: &'a [Source], cluster: ClusterId, disk: &dyn Disk) -> Option<&'a Source> {
    let newest = lineages.iter().max_by_key(|lineage| &lineage.id)?;
    let writer = newest.data.cluster().filter(|writer| *writer != cluster)?;
    let follows_own_lineage = lineages
        .iter()
        .any(|lineage| lineage.data.cluster() == Some(cluster));
    let is_related = follows_own_lineage || newest.data.ancestry.ancestors.contains_key(&cluster);
    // An ancestor that has come back also starts a new lineage, but does not supersede this cluster.
    let own = Ancestry::read(disk).unwrap_or_default();
    (is_related && !own.ancestors.contains_key(&writer)).then_some(newest)
}
