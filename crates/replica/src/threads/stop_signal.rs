//! The reason for which a node ends.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::inbox::Inbox;
use crate::error::Stopped;
use crate::machine::Machine;

/// The reason why the node ends. The first one is kept.
pub(crate) struct StopSignal<M: Machine> {
    reason: OnceLock<Stopped>,
    /// True if a caller waits for the end, and nothing has failed. A machine with a supervisor then saves a last
    /// snapshot, so that the next start need not apply the log again.
    is_in_good_order: AtomicBool,
    inbox: Arc<Inbox<M>>,
    directory: String,
}

impl<M: Machine> StopSignal<M> {
    pub(crate) fn new(inbox: Arc<Inbox<M>>, directory: &Path) -> Self {
        Self {
            directory: directory.display().to_string(),
            reason: OnceLock::new(),
            is_in_good_order: AtomicBool::new(false),
            inbox,
        }
    }

    /// Ends the node for `reason`, unless it is ending already.
    pub(crate) fn seal(&self, reason: Stopped) {
        if self.reason.set(reason.clone()).is_ok() {
            match &reason {
                Stopped::Shutdown | Stopped::QueryPanicked => tracing::info!("shutting down node"),
                Stopped::Failed(why) | Stopped::DirectoryReplaced(why) => {
                    tracing::error!(%why, "stopping node")
                }
                Stopped::Removed(why) => tracing::warn!(%why, "stopping node"),
                Stopped::Recovered(survivor) => {
                    tracing::warn!(
                        %survivor,
                        "stopping node because another member bootstrapped a new cluster during quorum \
                         loss recovery"
                    )
                }
            }
            self.inbox.stop();
        }
    }

    /// Ends the node for a caller that waits for the end, so that there is time to save the state.
    pub(crate) fn stop_in_good_order(&self) {
        if self.reason.get().is_none() {
            self.is_in_good_order.store(true, Ordering::SeqCst);
        }
        self.seal(Stopped::Shutdown);
    }

    pub(crate) fn is_in_good_order(&self) -> bool {
        self.is_in_good_order.load(Ordering::SeqCst) && self.reason.get() == Some(&Stopped::Shutdown)
    }

    /// Ends the node because of a failure.
    pub(crate) fn fail(&self, why: &dyn std::fmt::Display) {
        // Work that is finished after a shutdown can fail too, and may leave the state half changed.
        self.is_in_good_order.store(false, Ordering::SeqCst);
        self.seal(Stopped::Failed(why.to_string().into()));
    }

    /// Ends the node because of a failure in its data directory. The message names the directory.
    pub(crate) fn fail_on_disk(&self, error: &(dyn std::error::Error + 'static)) {
        let advice = crate::storage::disk_full_advice(error);
        // A node of a local network has no directory.
        let separator = if self.directory.is_empty() { "" } else { ": " };
        self.fail(&format!("{}{separator}{error}{advice}", self.directory));
    }

    pub(crate) fn reason(&self) -> Option<Stopped> {
        self.reason.get().cloned()
    }
}
