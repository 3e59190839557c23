//! The applier's part in running a [supervisor](Supervise), if the machine has one.

use bytes::Bytes;
use quorate_raft::{EntryId, MemberKind, NodeId};

use super::{Applier, Respond};
use crate::contract::{ApplyError, Effect, Machine, Supervise, Tick, TooNew, is_own};

/// What has become of a committed command.
pub(crate) enum Outcome<R> {
    Response(R),
    /// Every member has skipped it.
    Refused(TooNew),
    /// The command was an internal one of the supervisor.
    Own(Effect),
}

/// Gives a committed command to the supervisor or to the machine.
pub(crate) fn dispatch<M: Machine>(
    machine: &mut M,
    id: EntryId,
    command: Bytes,
) -> Result<Outcome<M::Response>, ApplyError> {
    if let Some(supervisor) = machine.supervisor() {
        if is_own(&command) {
            return supervisor.apply_own(id, &command).map(Outcome::Own);
        }
        if let Some(Err(refusal)) = M::inner_command(&command).map(|inner| supervisor.admit(inner)) {
            return Ok(Outcome::Refused(refusal));
        }
    }
    machine.apply(id, command).map(Outcome::Response)
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// The machine's supervisor, if it has one.
    pub fn supervisor(&mut self) -> Option<&dyn Supervise> {
        Some(self.machine.supervisor()?)
    }

    /// Returns the entries that the supervisor wants proposed. Call it on every member, at each tick. Nobody waits for
    /// these entries: what is lost is returned again later.
    pub fn tick(&mut self, tick: &Tick<'_>) -> Vec<Bytes> {
        self.tick_store(tick.passed);
        if self.check_store().is_ok() {
            self.scrub_store(tick);
        }
        if self.check_store().is_err() {
            return Vec::new();
        }
        let members = self.members_with_state();
        match self.machine.supervisor() {
            // A joining member may need a decision about an entry that precedes its addition.
            Some(supervisor) if members.contains(&tick.node) || supervisor.awaits_decision() => {
                if self.remedies.reconciliation.is_some() {
                    supervisor.await_agreement();
                }
                let entries = supervisor.tick(tick, &members);
                if let Some(error) = supervisor.take_store_failure() {
                    self.fail_store(error);
                }
                entries
            }
            _ => Vec::new(),
        }
    }

    /// True while a snapshot waits for its turn, because other members have paused applying.
    pub fn awaits_turn(&mut self) -> bool {
        self.machine.supervisor().is_some_and(|it| it.awaits_turn())
    }

    pub(super) fn members_with_state(&self) -> Vec<NodeId> {
        let members = self.configuration.members().into_iter();
        Vec::from_iter(members.filter(|member| self.configuration.kind(*member) == MemberKind::Full))
    }
}
