//! A leader that is cut off with entries that no other node has, and comes back at the worst moment.
//!
//! Its log may be the longest of all, and must not win an election; or a snapshot that ends inside its log may
//! replace it. Cuts that heal at random moments hardly ever cause either.

use std::time::Duration;

use quorate_raft::{NodeId, RoleKind};

use crate::cut::Cut;
use crate::network::NetworkFaultId;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::server::{Death, Process};
use crate::world::World;
use crate::world::events::ScheduledEvent;

/// A leader that is cut off.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct Comeback {
    leader: NodeId,
    cut: NetworkFaultId,
    when: ReturnCondition,
    /// The time at which it is reached again in any case.
    latest: Time,
}

/// The condition under which the leader comes back.
#[derive(Clone, Copy, Debug)]
enum ReturnCondition {
    /// It has a successor that has committed its whole log. The successor then dies.
    Succeeded,
    /// Another node has compacted entries that the leader does not know to be committed.
    Compacted,
}

impl World {
    /// Cuts off the leader of the highest term, if there is one.
    pub(super) fn cut_off_leader(&mut self, rng: &mut Rng) {
        let Some(leader) = self.newest_leader() else {
            return;
        };
        let cut = self.network.cut(Cut::around(leader, &self.everyone()));
        self.look_later(Comeback {
            leader,
            cut,
            when: *rng.pick(&[ReturnCondition::Succeeded, ReturnCondition::Compacted]),
            latest: self.now() + self.profile.strike_lasts * 4,
        });
    }

    pub(in crate::world) fn come_back_if_due(&mut self, comeback: Comeback) {
        let Comeback { leader, cut, .. } = comeback;
        if self.are_faults_over() || !self.network.is_cut_by(cut) {
            return;
        }
        let is_due = match comeback.when {
            ReturnCondition::Succeeded => self.has_successor(leader),
            ReturnCondition::Compacted => self.has_been_compacted(leader),
        };
        if !is_due && self.now() < comeback.latest {
            self.look_later(comeback);
            return;
        }
        self.note(format!("network partition around {leader} healed"));
        self.network.mend(cut);
        if is_due
            && matches!(comeback.when, ReturnCondition::Succeeded)
            && let Some(successor) = self.newest_leader()
        {
            self.restart(successor, Death::Killed, self.profile.strike_lasts);
        }
    }

    fn look_later(&mut self, comeback: Comeback) {
        self.schedule
            .after(LOOK_EVERY, ScheduledEvent::ComeBack(comeback));
    }

    /// True if another node leads, and has committed its whole log.
    fn has_successor(&self, old: NodeId) -> bool {
        let successor = self.newest_leader().filter(|leader| *leader != old);
        let process = successor.and_then(|leader| self.servers[&leader].process.as_ref());
        process
            .map(Process::view)
            .is_some_and(|view| view.last.term == view.term && view.commit_index == view.last.index)
    }

    fn has_been_compacted(&self, old: NodeId) -> bool {
        let Some(process) = &self.servers[&old].process else {
            return false;
        };
        let committed = process.view().commit_index;
        self.processes().any(|other| other.base_index() > committed)
    }

    /// The leader of the highest term.
    pub(in crate::world) fn newest_leader(&self) -> Option<NodeId> {
        let running = self.servers.iter();
        let processes = running.filter_map(|(id, server)| Some((*id, server.process.as_ref()?)));
        let leaders = processes.filter(|(_, process)| process.role() == RoleKind::Leader);
        let (id, _) = leaders.max_by_key(|(_, process)| process.view().term)?;
        Some(id)
    }
}

/// The time between two checks of the condition.
const LOOK_EVERY: Duration = Duration::from_millis(2);
