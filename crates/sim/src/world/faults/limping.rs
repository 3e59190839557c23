//! The pace of the faults of a limping run, and the harsher forms that four of them take there.

use std::time::Duration;

use quorate_raft::NodeId;

use super::{FaultInjector, Strike, blackhole};
use crate::fault::Fault;
use crate::rng::Rng;
use crate::server::Death;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;
use crate::world::links::Links;

impl FaultInjector {
    /// The time to the next strike. Half of the strikes meet the one before; after the others there is so much time
    /// that a member which does not serve is noticed.
    pub(super) fn limping_pause(&mut self, env: &Environment) -> Duration {
        let every = env.profile().strike_every;
        if self.rng.coin() {
            self.rng.span(Duration::ZERO, every / 4)
        } else {
            self.rng.span(every, every * 2)
        }
    }

    /// Applies a fault in its harsher form. Returns false if it has none. A fault that is under way is never
    /// shortened, because the events that wait for its end would not come sooner.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other faults are as in any run"
    )]
    pub(in crate::world) fn limp(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        links: &mut Links,
        strike: Strike,
        rng: &mut Rng,
    ) -> bool {
        let Strike { fault, node, lasts } = strike;
        let until = env.now() + lasts;
        let server = cluster.server_mut(node);
        match fault {
            Fault::DiskStall => server.hung_until = server.hung_until.max(until),
            Fault::SlowNode => server.crawls_until = server.crawls_until.max(Some(until)),
            Fault::Pause => server.paused_until = server.paused_until.max(until),
            Fault::Clog => links.narrow_links(env, cluster, node, until, rng),
            Fault::Blackhole => {
                blackhole(env, cluster, node);
                self.crashing.insert(node, rng.clone());
            }
            _ => return false,
        }
        true
    }

    /// A part of a snapshot has arrived at a node, or all of it. If the node is to crash, it may do so before it has
    /// told its leader. It starts again at once, so that its peers may not even notice.
    pub(in crate::world) fn crash_if_planned(&mut self, env: &mut Environment, node: NodeId, is_whole: bool) {
        let Some(mut rng) = self.crashing.remove(&node) else {
            return;
        };
        if !is_whole && rng.below(16) > 0 {
            self.crashing.insert(node, rng);
            return;
        }
        if !env.are_faults_over() {
            let after = rng.span(Duration::ZERO, env.profile().disk.latency * 2);
            let death = *rng.pick(&[Death::Killed, Death::PowerLost]);
            env.schedule(after, ScheduledEvent::Bounce(node, death));
        }
    }
}

/// The time that a strike lasts: an election timeout or two, or much longer. It ends with the faults.
pub(super) fn limping_span(env: &Environment, rng: &mut Rng) -> Duration {
    let longest = env.profile().strike_lasts;
    let lasts = match rng.below(3) {
        0 => rng.span(Duration::ZERO, longest / 8),
        _ => rng.span(longest / 2, longest),
    };
    lasts.min(env.faults_end().since(env.now()))
}
