//! The space alarm of a limping run, raised and cleared by production's rules.
//!
//! As in the server, an alarm is replicated state, so a member may see an outdated one or be unable to change it.
//! Each member's alarm is a register, in which an odd value means that it is raised. A member that sees any alarm
//! refuses the probes' writes.

use quorate_node::driver::DriverInput;
use quorate_node::health::space_alarm::AlarmDecision;
use quorate_node::health::{Verdict, space_alarm};
use quorate_node::machine::Machine;
use quorate_raft::{NodeId, RoleKind, Status};

use crate::clients::Proposal;
use crate::history::{Action, Key, Value};
use crate::invariant::Violation;
use crate::ports::Caller;
use crate::registers::Command;
use crate::replicated::Replicated;
use crate::world::World;

#[derive(Clone, Copy, Debug)]
enum AlarmState {
    Cleared = 0,
    Raised = 1,
}

impl World {
    /// The members whose alarm is raised in the state of `node`.
    pub(in crate::world) fn space_alarms(&mut self, node: NodeId) -> Vec<NodeId> {
        let mut members = self.everyone();
        let Some(process) = &mut self.server(node).process else {
            return Vec::new();
        };
        let machine = process.apply.applier.machine_mut();
        members.retain(|member| {
            let value = machine.query(key_of(*member));
            value.is_some_and(|value| value.0 % 2 == AlarmState::Raised as u64)
        });
        members
    }

    /// Proposes the changes of alarms that follow from a member's verdict.
    pub(in crate::world) fn update_space_alarms(
        &mut self,
        verdict: &Verdict,
        status: &Status,
    ) -> Result<(), Violation> {
        let node = verdict.node;
        let raised = self.space_alarms(node);
        match (
            space_alarm::decide(verdict, &status.configuration),
            raised.contains(&node),
        ) {
            (AlarmDecision::Raise, false) => self.propose_alarm(node, node, AlarmState::Raised)?,
            (AlarmDecision::Clear, true) => self.propose_alarm(node, node, AlarmState::Cleared)?,
            _ => {}
        }
        if status.role != RoleKind::Leader {
            return Ok(());
        }
        for member in raised {
            if space_alarm::should_clear_for(verdict, &status.configuration, member) {
                self.propose_alarm(node, member, AlarmState::Cleared)?;
            }
        }
        Ok(())
    }

    fn propose_alarm(&mut self, node: NodeId, member: NodeId, state: AlarmState) -> Result<(), Violation> {
        let life = self.servers[&node].life;
        let Some(outbox) = self.process(node, life).map(|process| process.outbox.clone()) else {
            return Ok(());
        };
        self.note(format!(
            "{node} proposed setting the space alarm of {member} to {state:?}"
        ));
        let request = self.clients.nobody_asks(node);
        let command = Proposal::Plain(Command {
            key: key_of(member),
            action: Action::Write(Value(FIRST_VALUE + 2 * request.0 + state as u64)),
            padding: 0,
        });
        let input = DriverInput::Propose {
            command: Replicated::encode(command).expect("a write has bytes"),
            proposer: Caller { request, outbox },
        };
        self.give(node, life, input)
    }
}

fn key_of(member: NodeId) -> Key {
    Key(u64::MAX - member.0)
}

/// No client or probe writes values from this one on.
const FIRST_VALUE: u64 = 1 << 41;
