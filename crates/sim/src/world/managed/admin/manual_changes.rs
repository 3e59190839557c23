//! Manual membership changes and renamed members, in a cluster that has healed.

use quorate_node::codec::MemberContext;
use quorate_raft::{MemberInfo, NodeId, Status, Target};

use crate::world::World;
use crate::world::managed::{Checked, HealingMark, letter, name_of};

impl World {
    /// Requests a manual change, which G16 forbids the leader to undo. If it is refused, renames a member instead.
    pub(in crate::world::managed) fn change_by_hand(&mut self, leader: &Status) -> Checked {
        let members = &leader.configuration;
        let host = self.managed.ledger.drawn_by[&leader.id];
        let node = *self.managed.rng.pick(&Vec::from_iter(members.members()));
        let name = letter(name_of(members, node));
        let described = |as_name: &str, port: u16| MemberInfo {
            context: MemberContext::at(as_name, format!("{name}:{port}")).encode(),
            ..members.info(node)
        };
        let present = Target::of(members);
        let request = match self.managed.rng.below(4) {
            0 => present.without(node),
            1 => present.with_voter(node, described(name, 2381)),
            2 => present.with_voter(NodeId(self.draw_id()), described(name, 2381)),
            _ => present.with_learner(node, members.info(node)),
        };
        if let Ok(target) = request
            && self.host(host).list.check_change(members, &target).is_ok()
        {
            self.managed.ledger.has_manual_change = true;
            return self.propose_members(host, leader, target);
        }
        // The simulator identifies hosts by their names. So it produces the state after a rename from the other side:
        // the log gets a former name, while the list and the process agree on the current one.
        let renamed = Target::of(members).with_voter(node, described(&format!("{name}-former"), 2380));
        self.reach(HealingMark::Renamed);
        self.propose_members(host, leader, renamed.expect("the voters are unchanged"))
    }
}
