//! Manual membership changes and renamed members, in a cluster that has healed.

use quorate_node::codec::MemberContext;
use quorate_raft::{MemberInfo, NodeId, Status, Target};

use crate::world::environment::Environment;
use crate::world::managed::checker::ManagedChecker;
use crate::world::managed::hosts::{Hosts, draw_id};
use crate::world::managed::{HealingMark, letter, name_of};

/// Draws a manual change. If the members file of `host` forbids it, returns the rename of a member instead.
pub(in crate::world::managed) fn draw_manual_change(
    env: &mut Environment,
    hosts: &Hosts,
    checker: &mut ManagedChecker,
    host: usize,
    leader: &Status,
) -> Target {
    let members = &leader.configuration;

    let node = *env.managed_rng().pick(&Vec::from_iter(members.members()));
    let name = letter(name_of(members, node));
    let described = |as_name: &str, port: u16| MemberInfo {
        context: MemberContext::at(as_name, format!("{name}:{port}")).encode(),
        ..members.info(node)
    };
    let present = Target::of(members);
    let request = match env.managed_rng().below(4) {
        0 => present.without(node),
        1 => present.with_voter(node, described(name, 2381)),
        2 => present.with_voter(NodeId(draw_id(env)), described(name, 2381)),
        _ => present.with_learner(node, members.info(node)),
    };
    if let Ok(target) = request
        && hosts.host(host).list.check_change(members, &target).is_ok()
    {
        checker.note_manual_change();
        return target;
    }
    // The simulator identifies hosts by their names. So it produces the state after a rename from the other side:
    // the log gets a former name, while the list and the process agree on the current one.
    let renamed = Target::of(members).with_voter(node, described(&format!("{name}-former"), 2380));
    env.reach_healing(HealingMark::Renamed);
    renamed.expect("the voters are unchanged")
}
