//! The space alarm of a limping run, raised and cleared by production's rules.
//!
//! As in the server, an alarm is replicated state, so a member may see an outdated one or be unable to change it.
//! Each member's alarm is a register, in which an odd value means that it is raised. A member that sees any alarm
//! refuses the probes' writes.

use quorate_node::contract::Machine;
use quorate_node::driver::DriverInput;
use quorate_raft::NodeId;

use crate::clients::Proposal;
use crate::history::{Action, Key, Value};
use crate::ports::Caller;
use crate::registers::Command;
use crate::replicated::Replicated;
use crate::world::client_workload::ClientWorkload;
use crate::world::cluster::{AddressedInput, Cluster};
use crate::world::environment::Environment;

#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum AlarmState {
    Cleared = 0,
    Raised = 1,
}

/// The members whose alarm is raised in the state of `node`.
pub(in crate::world) fn space_alarms(cluster: &mut Cluster, node: NodeId) -> Vec<NodeId> {
    let mut members = cluster.remaining_nodes();
    let Some(process) = &mut cluster.server_mut(node).process else {
        return Vec::new();
    };
    let machine = process.apply.applier.machine_mut();
    members.retain(|member| {
        let value = machine.query(key_of(*member));
        value.is_some_and(|value| value.0 % 2 == AlarmState::Raised as u64)
    });
    members
}

/// The input with which `node` proposes a change to the alarm of `member`. Returns `None` if `node` is down.
pub(in crate::world) fn alarm_input(
    env: &mut Environment,
    cluster: &mut Cluster,
    clients: &mut ClientWorkload,
    node: NodeId,
    member: NodeId,
    state: AlarmState,
) -> Option<AddressedInput> {
    let life = cluster.server(node).life;
    let outbox = cluster.process(node, life)?.outbox.clone();
    env.note(format!(
        "{node} proposed setting the space alarm of {member} to {state:?}"
    ));
    let request = clients.internal_request(node);
    let command = Proposal::Plain(Command {
        key: key_of(member),
        action: Action::Write(Value(FIRST_VALUE + 2 * request.0 + state as u64)),
        padding: 0,
    });
    let input = DriverInput::Propose {
        command: Replicated::encode(command).expect("a write has bytes"),
        proposer: Caller { request, outbox },
    };
    Some(AddressedInput { node, life, input })
}

fn key_of(member: NodeId) -> Key {
    Key(u64::MAX - member.0)
}

/// No client or probe writes values from this one on.
const FIRST_VALUE: u64 = 1 << 41;
