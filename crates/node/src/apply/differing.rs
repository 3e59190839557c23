//! Handles a member whose state has diverged from that of the others.
//!
//! A *verdict* is the log entry with the result of comparing the members' states. By default a member that differs
//! stops there. If it may heal, it restores a peer's snapshot that covers the verdict, as after a [damaged
//! record](super::rescue). A peer that has diverged too has no such snapshot.

use quorate_raft::{EntryId, Index, NodeId};

use super::{Applier, ApplyFailure, Respond};
use crate::contract::{ApplyError, Difference, Machine, Pause};

/// What a member may do instead of stopping, if its state differs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Remedies {
    /// It heals if a majority agrees and it runs the program in effect. It does that once, so that a machine that is not
    /// deterministic still stops.
    pub heals_alone: bool,
    /// If set, a difference does not stop the member. Cleared when a new comparison finds its state equal.
    pub reconciliation: Option<Reconciliation>,
}

/// An operator's instruction to resolve the state differences that have stopped members.
#[derive(Clone, Copy, Debug)]
pub struct Reconciliation {
    /// This member.
    pub node: NodeId,
    /// The last entry of its log at its start. Verdicts up to there may be about another program.
    pub last: Index,
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Sets what this member may do if its state differs.
    pub fn set_remedies(&mut self, remedies: Remedies) {
        self.remedies = remedies;
    }

    pub(super) fn on_agreement(&mut self, check: Index) {
        self.remedies.reconciliation.take_if(|it| it.last < check);
    }

    /// Takes the verdict `id`. Returns true if a snapshot has replaced the state, and false if that is kept.
    pub(super) fn on_difference(
        &mut self,
        id: EntryId,
        difference: &Difference,
    ) -> Result<bool, ApplyFailure> {
        let Difference { text, members, .. } = difference;
        let is_majority = members.len() * 2 > self.members_with_state().len();
        let may_heal = is_majority && difference.has_program_in_effect && self.remedies.heals_alone;
        let keeps_state = match self.remedies.reconciliation {
            // Nobody may have the state of an old verdict any more, so the next one decides.
            Some(Reconciliation { node, last }) => members.contains(&node) || id.index <= last,
            None if may_heal => {
                self.remedies.heals_alone = false;
                false
            }
            None => return Err(ApplyError(format!("entry {id}: {text}. {ADVICE}")).into()),
        };

        let supervisor = self.supervisor().expect("only a supervisor finds a difference");
        if keeps_state {
            supervisor.warn(format!(
                "{text}. This member keeps its own state and continues running because \
                `Config::reconcile` is set"
            ));
            // Take a snapshot, so that a restart does not replay this verdict.
            self.is_owed = true;
            return Ok(false);
        }

        supervisor.warn(format!("{text}. Requesting a snapshot from the other members"));
        supervisor.begin_pause(Pause::Healing);
        if self.rescue(id)? {
            Ok(true)
        } else {
            Err(ApplyError(format!(
                "entry {id}: {text}. No other member provided a snapshot to replace the diverged state"
            ))
            .into())
        }
    }
}

const ADVICE: &str = "If you have just upgraded the application, a command's behavior changed without \
     a new `VERSION` and a `context.version()` check; roll back the upgrade. \
     Otherwise, the initial states differ or `apply` is non-deterministic (it depends \
     on a clock, random numbers or hash map iteration order); fix the cause. Then \
     start the members once with `Config::reconcile` so that they converge on the \
     same state";
