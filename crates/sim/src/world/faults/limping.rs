//! The pace of the faults of a limping run, and the harsher forms that four of them take there.

use std::time::Duration;

use quorate_raft::NodeId;

use crate::fault::Fault;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::server::Death;
use crate::world::World;
use crate::world::events::ScheduledEvent;

impl World {
    /// The time to the next strike. Half of the strikes meet the one before; after the others there is so much time
    /// that a member which does not serve is noticed.
    pub(super) fn limping_pause(&mut self) -> Duration {
        let every = self.profile.strike_every;
        match self.faults_rng.coin() {
            true => self.faults_rng.span(Duration::ZERO, every / 4),
            false => self.faults_rng.span(every, every * 2),
        }
    }

    /// The time that a strike lasts: an election timeout or two, or much longer. It ends with the faults.
    pub(super) fn limping_span(&self, rng: &mut Rng) -> Duration {
        let longest = self.profile.strike_lasts;
        let lasts = match rng.below(3) {
            0 => rng.span(Duration::ZERO, longest / 8),
            _ => rng.span(longest / 2, longest),
        };
        lasts.min(self.faults_end.since(self.now()))
    }

    /// Applies a fault in its harsher form. Returns false if it has none. A fault that is under way is never
    /// shortened, because the events that wait for its end would not come sooner.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other faults are as in any run"
    )]
    pub(super) fn limp(&mut self, fault: Fault, node: NodeId, until: Time, rng: &mut Rng) -> bool {
        let server = self.server(node);
        match fault {
            Fault::DiskStall => server.hung_until = server.hung_until.max(until),
            Fault::SlowNode => server.crawls_until = server.crawls_until.max(Some(until)),
            Fault::Pause => server.paused_until = server.paused_until.max(until),
            Fault::Clog => self.narrow_links(node, until, rng),
            Fault::Blackhole => {
                self.blackhole(node);
                self.crashing.insert(node, rng.clone());
            }
            _ => return false,
        }
        true
    }

    /// A part of a snapshot has arrived at a node, or all of it. If the node is to crash, it may do so before it has
    /// told its leader. It starts again at once, so that its peers may not even notice.
    pub(in crate::world) fn crash_if_planned(&mut self, node: NodeId, is_whole: bool) {
        let Some(mut rng) = self.crashing.remove(&node) else {
            return;
        };
        if !is_whole && rng.below(16) > 0 {
            self.crashing.insert(node, rng);
            return;
        }
        if !self.are_faults_over() {
            let after = rng.span(Duration::ZERO, self.profile.disk.latency * 2);
            let death = *rng.pick(&[Death::Killed, Death::PowerLost]);
            self.schedule.after(after, ScheduledEvent::Bounce(node, death));
        }
    }
}
