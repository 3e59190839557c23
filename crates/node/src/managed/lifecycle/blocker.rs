//! Reports why a managed process is not running a node, and what the operator can do about it.
//!
//! # Invariants
//!
//! - Nothing here changes any state. Callers that act on the reason use [`Blocker`], never the message text.
//! - No message advises deleting a data directory, because it may hold the only copy of acknowledged writes.

use super::{Lifecycle, State};
use crate::managed::{PriorData, Wait};
use crate::startup::Conflict;
use crate::storage::StorageError;

/// The condition that keeps a member from starting its node.
#[derive(Clone, Copy, Debug)]
pub enum Blocker<'a> {
    /// The data is corrupt, and the disk has no space to move it to the `set-aside` subdirectory.
    DiskSpace(&'a StorageError),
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
    pub fn blocker(&self) -> Option<Blocker<'_>> {
        // A process in either of the next two states is not joining, and would otherwise report no reason.
        if let State::AwaitingSpace { error, .. } = &self.state {
            return Some(Blocker::DiskSpace(error));
        }

        if let State::Contested(contested) = &self.state {
            return contested.startup.conflict().map(Blocker::Contested);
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
    pub fn waiting(&self) -> Option<String> {
        let name = &self.name;
        Some(match self.blocker()? {
            Blocker::DiskSpace(error) => format!("member {name:?} is waiting for disk space: {error}"),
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
