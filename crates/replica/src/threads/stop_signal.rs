//! The reason for which a node ends.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_node::apply::ApplyFailure;

use super::inbox::Inbox;
use crate::CommandId;
use crate::error::Stopped;
use crate::hang::skip_advice;
use crate::machine::{ApplyError, Machine};

/// The reason why the node ends. The first one is kept.
pub(crate) struct StopSignal<M: Machine> {
    cause: OnceLock<Cause>,
    /// True if a caller waits for the end, and nothing has failed. A machine with a supervisor then saves a last
    /// snapshot, so that the next start need not apply the log again.
    is_in_good_order: AtomicBool,
    inbox: Arc<Inbox<M>>,
    directory: String,
}

/// Both fields are set in one step, so they describe the same failure even if two threads fail at once.
struct Cause {
    reason: Stopped,
    apply_error: Option<ApplyError>,
}

impl<M: Machine> StopSignal<M> {
    pub(crate) fn new(inbox: Arc<Inbox<M>>, directory: &Path) -> Self {
        Self {
            directory: directory.display().to_string(),
            cause: OnceLock::new(),
            is_in_good_order: AtomicBool::new(false),
            inbox,
        }
    }

    /// Ends the node for `reason`, unless it is ending already.
    pub(crate) fn seal(&self, reason: Stopped) {
        self.seal_with(reason, None);
    }

    fn seal_with(&self, reason: Stopped, apply_error: Option<ApplyError>) {
        let cause = Cause {
            reason: reason.clone(),
            apply_error,
        };
        if self.cause.set(cause).is_ok() {
            match &reason {
                Stopped::Shutdown
                | Stopped::Fenced
                | Stopped::QueryPanicked
                | Stopped::QueryAborted
                | Stopped::MigrationFailed(_) => {
                    tracing::info!("shutting down node")
                }
                Stopped::Failed(why) | Stopped::Corrupt(why) | Stopped::DirectoryReplaced(why) => {
                    tracing::error!(%why, "stopping node")
                }
                Stopped::Removed(why) => tracing::warn!(%why, "stopping node"),
                Stopped::Recovered(evidence) => {
                    tracing::warn!(%evidence, "stopping node because another cluster has replaced this one")
                }
            }
            self.inbox.stop();
        }
    }

    /// Ends the node for a caller that waits for the end, so that there is time to save the state.
    pub(crate) fn stop_in_good_order(&self, reason: Stopped) {
        if self.cause.get().is_none() {
            self.is_in_good_order.store(true, Ordering::SeqCst);
        }
        self.seal(reason);
    }

    pub(crate) fn is_in_good_order(&self) -> bool {
        self.is_in_good_order.load(Ordering::SeqCst)
            && matches!(self.reason(), Some(Stopped::Shutdown | Stopped::Fenced))
    }

    /// Ends the node because of a failure.
    pub(crate) fn fail(&self, why: &dyn std::fmt::Display) {
        self.fail_with(Stopped::Failed(why.to_string().into()), None);
    }

    fn fail_with(&self, reason: Stopped, apply_error: Option<ApplyError>) {
        // Work that is finished after a shutdown can fail too, and may leave the state half changed.
        self.is_in_good_order.store(false, Ordering::SeqCst);
        self.seal_with(reason, apply_error);
    }

    /// Ends the node because of a failure in its data directory. The message names the directory.
    pub(crate) fn fail_on_disk(&self, error: &(dyn std::error::Error + 'static)) {
        self.fail_with(Stopped::Failed(self.describe(error).into()), None);
    }

    /// Like [`Self::fail_on_disk`], but also records the error that the state machine returned, if there is one.
    /// `command` is set if the operator could skip the failed command.
    pub(crate) fn fail_to_apply(&self, failure: ApplyFailure, command: Option<CommandId>) {
        let message = format!("{}{}", self.describe(&failure), skip_advice(command)).into();
        if let ApplyFailure::Apply(error) = failure {
            self.fail_with(Stopped::Failed(message), Some(error));
        } else if let ApplyFailure::CorruptStore(_) = failure {
            self.fail_with(Stopped::Corrupt(message), None);
        } else {
            self.fail_with(Stopped::Failed(message), None);
        }
    }

    fn describe(&self, error: &(dyn std::error::Error + 'static)) -> String {
        let advice = crate::storage::disk_full_advice(error);
        // A node of a local network has no directory.
        let separator = if self.directory.is_empty() { "" } else { ": " };
        format!("{}{separator}{error}{advice}", self.directory)
    }

    pub(crate) fn reason(&self) -> Option<Stopped> {
        self.cause.get().map(|cause| cause.reason.clone())
    }

    pub(crate) fn apply_error(&self) -> Option<&ApplyError> {
        self.cause.get()?.apply_error.as_ref()
    }
}
