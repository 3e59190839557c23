//! Runs an entry within the embedded store's work limit, and undoes it if a [decision](super::super::long_writes) is
//! needed.
//!
//! An undone attempt leaves no trace in the replicated state: the store and the application's fields are rebuilt from
//! the [journal](super::redo), timers are restored, and its published changes never become visible.

use quorate_raft::{Entry, EntryId, NodeId, Payload};

use super::error::EntryError;
use super::{Application, Supervisor};
use crate::application::supervisor::entries::{Decision, Own};
use crate::contract::{Difference, Effect, WorkLimit};

impl<A: Application> Supervisor<A> {
    /// Calls `apply`, which runs the timers and the command of the entry `id`.
    #[inline]
    pub(super) fn within_limit<T>(
        &mut self,
        id: EntryId,
        apply: impl FnOnce(&mut Self) -> Result<T, EntryError>,
    ) -> Result<T, EntryError> {
        if !self.long_writes.limits(id.index) {
            return apply(self);
        }
        let Some(start) = self.undo_point().map_err(EntryError::Store)? else {
            return apply(self);
        };
        let time = self.effects.time;
        self.effects.begin_attempt();
        self.attempt = self.long_writes.attempt();
        let result = apply(self);
        let is_probe = std::mem::take(&mut self.attempt).limit == WorkLimit::Full;

        let stopped_at = self.stopped_at.take();
        let must_undo = stopped_at.is_some() || (is_probe && result.is_ok());
        if !must_undo {
            self.effects.keep_attempt();
            self.long_writes.on_applied();
            return result;
        }
        self.effects.undo_attempt();
        self.effects.time = time;
        self.undo_all_to(start).map_err(EntryError::Store)?;
        self.long_writes.on_undone(id, stopped_at);
        Err(EntryError::Undecided)
    }

    pub(super) fn preview_long_writes(&mut self, entries: &[Entry]) {
        if !self.has_store || self.long_writes.is_enabled() {
            return;
        }
        for entry in entries {
            if let Payload::Command(command) = &entry.payload
                && let Some(own) = Own::of_entry(command)
            {
                self.long_writes.preview(&own);
            }
        }
    }

    pub(super) fn apply_decision(&mut self, decision: &Decision) -> Effect {
        if !self.long_writes.on_decision(decision) {
            return decision.cancel.map_or(Effect::None, |_| Effect::WriteCanceled);
        }
        Effect::Differs(Difference {
            text: format!(
                "this member has completed a write in entry {} that the other members have canceled, probably \
                 because its database engine differs from theirs",
                decision.question.entry
            ),
            members: decision.members.iter().copied().map(NodeId).collect(),
            has_program_in_effect: self.has_program_in_effect(),
        })
    }
}
