//! Reports why a managed process is not running a node, and what the operator can do about it.
//!
//! The *survivor* is the member that a `recover` line in the members file ([`Wanted`]) selects to bootstrap a new
//! cluster after quorum loss. Members of the old cluster wait while that may have happened, to avoid split brain.
//!
//! # Invariants
//!
//! - Nothing here changes any state. Callers that act on the reason use [`Blocker`], never the message text.
//! - No message advises deleting a data directory, because it may hold the only copy of acknowledged writes.

use super::{Lifecycle, State};
use crate::codec::frame::ClusterId;
use crate::health::RUN_RECOVERY;
use crate::managed::{PriorData, Recovery, Wait, Wanted};
use crate::startup::Conflict;
use crate::storage::StorageError;

/// The condition that keeps a member from starting its node.
#[derive(Clone, Copy, Debug)]
pub enum Blocker<'a> {
    /// The data is corrupt, and the disk has no space to move it to the `set-aside` subdirectory.
    DiskSpace(&'a StorageError),
    /// The survivor at this address has bootstrapped a new cluster to replace this one.
    Recovered(ClusterId, &'a str),
    /// The members file has this recovery line, and its survivor may have bootstrapped a new cluster.
    RecoveryLine(&'a Recovery),
    /// The data is intact, but another cluster competes with it.
    Contested(&'a Conflict),
    /// An operator's restore into the data directory is running or was interrupted, so the files are incomplete.
    Restore,
    /// The member has no usable data, and cannot join or bootstrap a cluster yet.
    Joining(PriorData, &'a Wait),
}

impl Lifecycle {
    /// Returns the reason why a process without usable data cannot join or bootstrap a cluster yet.
    #[must_use]
    pub fn wait(&self) -> Option<&Wait> {
        self.joining()?.wait.as_ref()
    }

    /// Returns the reason why no node can start, or `None` if no reason is known.
    #[must_use]
    pub fn blocker<'a>(&'a self, wanted: &'a Wanted) -> Option<Blocker<'a>> {
        // A process in any of the next three states is not joining, and would otherwise report no reason.
        if let State::AwaitingSpace { error, .. } = &self.state {
            return Some(Blocker::DiskSpace(error));
        }

        if let State::Contested(contested) = &self.state {
            return contested.startup.conflict().map(Blocker::Contested);
        }

        // The process has usable data of `cluster`, but a survivor may have replaced that cluster.
        if let State::AwaitingSurvivor(plan) = &self.state {
            let cluster = plan.cluster;
            // A survivor that refused this member's connection proves that the new cluster exists. That takes
            // precedence, because the advice for a line alone is to start the survivor or delete the line, and neither
            // would help.
            if let Some(address) = self.recovery.survivor_of(cluster) {
                return Some(Blocker::Recovered(cluster, address));
            }
            // If the operator has just deleted the line, there is nothing to report: the wait is about to end.
            if let Some(line) = wanted.recovery() {
                return Some(Blocker::RecoveryLine(line));
            }
        }

        // Joining is suspended during a restore, so the last reason for not joining would be stale.
        if self.directory.is_being_restored() {
            return Some(Blocker::Restore);
        }
        // `found` is what the data directory contained. There is no reason to report if the process is not joining, or
        // has not polled its peers yet.
        Some(Blocker::Joining(self.joining()?.found, self.wait()?))
    }

    /// Formats [`Self::blocker`] as a message for the operator.
    #[must_use]
    pub fn waiting(&self, wanted: &Wanted) -> Option<String> {
        let name = &self.name;
        Some(match self.blocker(wanted)? {
            Blocker::DiskSpace(error) => format!("member {name:?} is waiting for disk space: {error}"),
            Blocker::Recovered(cluster, address) => format!(
                "member {name:?} is waiting because cluster {cluster} was recovered as a new cluster from \
                 the surviving member at {address}. Each cluster may have acknowledged writes that the \
                 other lacks, so do not delete any data directory. To choose which cluster to keep, \
                 {RUN_RECOVERY}"
            ),
            Blocker::RecoveryLine(line) => format!(
                "member {name:?} is waiting for member {0:?}, which may have bootstrapped a new cluster \
                 because the members file contains `{line}`. Start {0:?}. Delete the line from the members \
                 file only if {0:?} has not bootstrapped a new cluster or has lost its data",
                line.survivor
            ),
            Blocker::Contested(conflict) => {
                format!("member {name:?} is not serving: {}", conflict.with_advice())
            }
            Blocker::Restore => format!(
                "member {name:?} is waiting for a restore into its data directory to finish; if the \
                 restore was interrupted, run it again, or delete the `unfinished-restore` subdirectory \
                 and restart the member"
            ),
            Blocker::Joining(found, wait) => {
                // `Declared` means that only a setting or a backup indicates a cluster. `Unknown` is data whose cluster
                // ID is unreadable. The distinction affects only the message.
                let data = match found {
                    PriorData::Nothing | PriorData::Declared => "no data",
                    PriorData::Unknown | PriorData::Cluster(_) => "corrupt or outdated data",
                };
                format!("member {name:?} has {data} and is waiting to join the cluster: {wait}")
            }
        })
    }
}
