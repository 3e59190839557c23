//! Compares a data directory with the continuous backup.
//!
//! The backup has only committed entries, and records the takeover by which a recovery replaces a cluster.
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
use crate::storage::ancestry::Ancestry;
use crate::storage::outline::{GROUP, Outline};
use crate::storage::{KnownPeers, identity};
use crate::succession::replacement;

/// A function that answers a check from the continuous backup. It may block for a bounded time.
pub type BackupReader = Box<dyn Fn(&BackupCheck) -> Result<BackupAnswer, BackupFailure> + Send + Sync>;

/// The occasion on which the continuous backup is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupCheck {
    /// A node of this cluster is about to start. This is routine, so the wait must be short.
    Start(Claimant),
    /// An empty cluster is about to be bootstrapped.
    Bootstrap,
}

/// Identifies a cluster among those that a backup mentions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claimant {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The random IDs of its data directories, or `None` if no other cluster can have the same cluster ID.
    pub directories: Option<Vec<Incarnation>>,
    /// The nonce of the recovery that created it.
    pub recovery: Option<u64>,
}

/// The result of a [`BackupCheck`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupAnswer {
    /// The location has nothing that concerns the check.
    Nothing,
    /// Before a bootstrap: the location contains a backup.
    Exists,
    /// The cluster has uploaded its entries up to this index.
    Committed(Index),
    /// A recovery has replaced the cluster.
    Replaced,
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
    /// True if a recovery has replaced the directory's cluster.
    pub(super) is_replaced: bool,
    pub(super) hold: Option<Hold>,
}

impl BackupQuestion {
    pub(super) fn before_bootstrap() -> Self {
        Self(Subject::Bootstrap)
    }

    pub(crate) fn about(disk: &Arc<dyn Disk>, cluster: ClusterId, origin: IdOrigin) -> Self {
        Self(Subject::Data(Arc::clone(disk), cluster, origin))
    }

    /// Reads the local log and the backup, and [records](replacement::record) a replacement. Blocks. An unreadable
    /// backup is no evidence, because it must not cause an outage.
    #[must_use]
    pub fn ask(&self, read_backup: &BackupReader) -> BackupEvidence {
        let mut evidence = BackupEvidence::default();
        let Subject::Data(disk, cluster, origin) = &self.0 else {
            let answer = read_backup(&BackupCheck::Bootstrap);
            evidence.contradicts_bootstrap = !matches!(
                answer,
                Ok(BackupAnswer::Nothing) | Err(BackupFailure::Unavailable)
            );
            return evidence;
        };

        let ancestry = Ancestry::read(disk.as_ref()).unwrap_or_default();
        let claimant = Claimant {
            cluster: *cluster,
            directories: (*origin == IdOrigin::Settings).then(|| known_directories(disk)),
            recovery: ancestry.recovery.map(|attempt| attempt.nonce),
        };
        match read_backup(&BackupCheck::Start(claimant)) {
            Ok(BackupAnswer::Replaced) => {
                evidence.is_replaced = true;
                // After a failure, the next start reads the backup again.
                let _ = replacement::record(disk.as_ref(), *cluster);
            }
            Ok(BackupAnswer::Committed(backed_up)) => {
                // An unreadable log does not count as behind, because opening it reports the actual problem.
                let last = Outline::last_index(disk, GROUP).filter(|last| *last < backed_up);
                evidence.hold = last.map(|last| Hold::Behind { last, backed_up });
            }
            Err(BackupFailure::OutdatedKey) => evidence.hold = Some(Hold::OutdatedKey),
            Ok(BackupAnswer::Nothing | BackupAnswer::Exists)
            | Err(BackupFailure::Unavailable | BackupFailure::Key(_)) => {}
        }
        evidence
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
