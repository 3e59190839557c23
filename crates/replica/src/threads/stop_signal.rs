//! The reason for which a node ends.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use super::inbox::Inbox;
use crate::error::Stopped;
use crate::machine::Machine;

/// The reason why the node ends. The first one is kept.
pub(crate) struct StopSignal<M: Machine> {
    reason: OnceLock<Stopped>,
    inbox: Arc<Inbox<M>>,
    directory: String,
}

impl<M: Machine> StopSignal<M> {
    pub(crate) fn new(inbox: Arc<Inbox<M>>, directory: &Path) -> Self {
        Self {
            directory: directory.display().to_string(),
            reason: OnceLock::new(),
            inbox,
        }
    }

    /// Ends the node for `reason`, unless it is ending already.
    pub(crate) fn seal(&self, reason: Stopped) {
        if self.reason.set(reason.clone()).is_ok() {
            match &reason {
                Stopped::Shutdown => tracing::info!("the node shuts down"),
                Stopped::Failed(why) => tracing::error!(%why, "the node stops"),
                Stopped::Removed(why) => tracing::warn!(%why, "the node stops"),
            }
            self.inbox.stop();
        }
    }

    /// Ends the node because of a failure.
    pub(crate) fn fail(&self, why: &dyn std::fmt::Display) {
        self.seal(Stopped::Failed(why.to_string().into()));
    }

    /// Ends the node because of a failure in its data directory. The message names the directory.
    pub(crate) fn fail_on_disk(&self, error: &(dyn std::error::Error + 'static)) {
        let advice = crate::storage::disk_full_advice(error);
        self.fail(&format!("{}: {error}{advice}", self.directory));
    }

    pub(crate) fn reason(&self) -> Option<Stopped> {
        self.reason.get().cloned()
    }
}
