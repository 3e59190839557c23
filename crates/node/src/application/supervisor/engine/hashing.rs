//! Hashing the state of a supervised machine, and the pauses that a large one needs.

use quorate_raft::Index;

use super::{Application, Supervisor, blaming};
use crate::application::encoding::fields::Fields;
use crate::application::encoding::{Summary, mix};
use crate::application::supervisor::QUICK_WORK;
use crate::application::supervisor::entries::Check;
use crate::application::supervisor::state_digest::StateDigest;
use crate::contract::{Effect, Pause};

impl<A: Application> Supervisor<A> {
    pub(super) fn check(&mut self, index: Index, check: Check) -> Effect {
        let outputs = self.effects.outputs.replace(Fields::default());
        // A member that had the turn before this entry pauses already, so no other one may.
        let is_called_off = check.spared.len() > 1 || self.turns.is_taken();
        let is_spared = is_called_off || self.node.is_some_and(|node| check.spared.contains(&node.0));

        let mut summary = None;
        if self.comparison.may_hash() {
            summary = self.summary_if_small();
            if summary.is_none() && !is_spared {
                summary = Some(self.summary_in_pause());
            }
        }

        let is_left_out = summary.is_none();
        let own = summary.map(|summary| StateDigest {
            outputs: outputs.map(Fields::finish).unwrap_or_default(),
            ..self.digest_of(summary)
        });
        self.comparison.on_check(index, check, own);
        if is_left_out && is_called_off {
            self.comparison.call_off();
        }
        if !self.has_store || is_left_out {
            return Effect::None;
        }
        self.comparison.await_rows();
        Effect::HashRows
    }

    /// True if a snapshot may be begun now. A large state, or a store that must sync, waits for its turn.
    pub(super) fn take_turn(&mut self) -> bool {
        if !self.has_store && !self.turns.is_wanted() && self.summary_if_small().is_some() {
            return true;
        }
        // Until a program is recorded, there may be members that cannot read the entry of a turn.
        let may = self.recorded.is_none() || self.turns.take();
        if may {
            self.effects.notices.begin_pause(Pause::Snapshot);
        }
        may
    }

    fn summary_if_small(&mut self) -> Option<Summary> {
        if self.comparison.is_large {
            return None;
        }

        let summary = self.summary(QUICK_WORK);
        self.comparison.is_large = summary.digest.work > QUICK_WORK;
        (!self.comparison.is_large).then_some(summary)
    }

    fn summary_in_pause(&mut self) -> Summary {
        self.effects.notices.begin_pause(Pause::Comparison);
        let summary = self.summary(u64::MAX);
        self.comparison.is_large = summary.digest.work > QUICK_WORK;
        summary
    }

    fn summary(&self, most_work: u64) -> Summary {
        // The time is not hashed, because a snapshot of an earlier release does not contain it.
        let timers = self.effects.timers.schedule();
        let changes = self.effects.notices.last_change();
        let all = (self.application.state(), timers, changes);
        let parts = &["", "(the timers)", "(the number of changes)"];
        let culprit = || "the state's `Serialize` implementation".to_owned();
        blaming(culprit, || Summary::of_parts(&all, parts, most_work))
    }

    fn digest_of(&self, summary: Summary) -> StateDigest {
        let own = self.program();
        let is_complete = self.state.is_complete();
        // Where the type hides its fields, those in the value must tell two programs apart.
        let names = if is_complete { 0 } else { summary.names };
        let is_recorded = self
            .recorded
            .as_ref()
            .is_some_and(|it| it.program.state == own.state);
        StateDigest {
            layout: mix(own.state, names ^ u64::from(summary.has_negative_zero)),
            digest: summary.digest,
            awaits_migration: self.effects.version < own.version && !(is_complete && is_recorded),
            fields: summary.fields,
            ..StateDigest::default()
        }
    }
}
