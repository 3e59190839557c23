//! Applies the faults that the injector draws.

use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_raft::{Limits, NodeId};
use quorate_wal::DiskOp;

use crate::clock::Direction;
use crate::cut::Cut;
use crate::fault::Fault;
use crate::invariant::Violation;
use crate::marks::Mark;
use crate::network::NetworkFaultId;
use crate::profile::{Losses, NodeProfile};
use crate::rng::{Chance, Rng};
use crate::scenario::Scenario;
use crate::server::Death;
use crate::world::World;
use crate::world::amnesia::{copy_directory, cut_end};
use crate::world::corruption::{Overwrite, RotTarget, destroy_file, flip_bit};
use crate::world::events::ScheduledEvent;
use crate::world::faults::leader_partition::{LeaderPartition, partition_leader, reconnect_leader_if_due};
use crate::world::faults::{SHORTEST, Strike, blackhole, clog, cut, lasts, restart_often};
use crate::world::operator::can_lose;

impl World {
    pub(in crate::world) fn strike(&mut self) -> Result<(), Violation> {
        if self.env.are_faults_over() {
            return Ok(());
        }
        self.injector.plan_strike(&mut self.env);
        self.strike_near(None)
    }

    /// Strikes once. A fault of one node hits `near` in half of the cases.
    pub(in crate::world) fn strike_near(&mut self, near: Option<NodeId>) -> Result<(), Violation> {
        let Some((strike, mut rng)) = self.injector.draw_strike(&mut self.env, &self.cluster, near) else {
            return Ok(());
        };
        self.injector
            .disturb_files(&mut self.env, &mut self.cluster, strike.fault, strike.node)?;
        self.apply_fault(strike, &mut rng)
    }

    #[expect(clippy::too_many_lines, reason = "an arm for each fault")]
    fn apply_fault(&mut self, strike: Strike, rng: &mut Rng) -> Result<(), Violation> {
        let Strike { fault, node, lasts } = strike;
        let nodes = &self.cluster.remaining_nodes()[..];
        let until = self.env.now() + lasts;
        if self.env.scenario() == Scenario::Limping
            && self
                .injector
                .limp(&mut self.env, &mut self.cluster, &mut self.links, strike, rng)
        {
            return Ok(());
        }
        if self.env.is_managed() && self.apply_managed_fault(fault, node, lasts, rng) {
            return Ok(());
        }
        if self.env.scenario() == Scenario::Startup && self.apply_startup_fault(strike, rng) {
            return Ok(());
        }
        match fault {
            Fault::Halves => cut(&mut self.env, &mut self.cluster, Cut::halves(nodes, rng), lasts),
            Fault::Isolate => cut(&mut self.env, &mut self.cluster, Cut::isolate(nodes, rng), lasts),
            Fault::OneWay => cut(&mut self.env, &mut self.cluster, Cut::one_way(nodes, rng), lasts),
            Fault::Bridge => cut(&mut self.env, &mut self.cluster, Cut::bridge(nodes, rng), lasts),
            Fault::Ring => cut(&mut self.env, &mut self.cluster, Cut::ring(nodes, rng), lasts),
            Fault::Chain => cut(&mut self.env, &mut self.cluster, Cut::chain(nodes, rng), lasts),
            Fault::Star => cut(&mut self.env, &mut self.cluster, Cut::star(nodes, rng), lasts),
            Fault::HalfOpen => cut(
                &mut self.env,
                &mut self.cluster,
                Cut::half_open(nodes, rng),
                lasts,
            ),
            Fault::Blackhole => blackhole(&mut self.env, &mut self.cluster, node),
            Fault::Comeback => partition_leader(&mut self.env, &mut self.cluster, rng),
            Fault::Clog => clog(&mut self.env, &mut self.cluster, node, lasts, rng),
            Fault::Crash => self.restart(node, Death::draw(rng), lasts),
            Fault::RestartLoop => restart_often(&mut self.env, node, rng),
            Fault::PowerLoss => self.lose_all_power(rng),
            Fault::Pause => {
                let server = self.cluster.server_mut(node);
                server.paused_until = until;
                if rng.coin() {
                    server.clock.suspend(lasts);
                }
            }
            Fault::SlowNode => self.cluster.server_mut(node).slow_until = until,
            Fault::ClockJump => return self.jump(node, rng),
            Fault::Strobe => self.cluster.server_mut(node).clock.strobe_until = until,
            Fault::DiskStall => self.cluster.server_mut(node).stalled_until = until,
            Fault::DiskError => {
                let op = *rng.pick(&FAILING);
                self.cluster.server_mut(node).fail_next(op);
            }
            Fault::DiskFull => self.fill_disk(strike, rng),
            Fault::Transfer => return self.ask_for_transfer(node, rng),
            Fault::Reconfigure => {
                self.ask_for_members(node, rng)?;
                if rng.chance(TWO_OPERATORS) {
                    let after = rng.span(SHORTEST, SECOND_THOUGHTS);
                    self.env
                        .schedule(after, ScheduledEvent::SecondOperator(self.injector.strikes()));
                }
            }
            Fault::Rot => {
                for _ in 0..rng.log_between(1, 6) {
                    self.rot(node, lasts, rng);
                }
            }
            Fault::BrokenStep => self.corruption.break_a_step(lasts, rng),
            Fault::LostDirectory => self.lose_directory(node),
            Fault::OldCopy => copy_directory(&mut self.env, &mut self.cluster, node, lasts, rng),
            Fault::LostEnd => {
                self.lose_log_tail(node, rng);
                self.env.schedule(lasts, ScheduledEvent::Restart(node));
            }
            Fault::FalseReport => {
                let life = self.cluster.server(node).life;
                let other = self.cluster.any_node(rng);
                return self.give(node, life, DriverInput::PeerGone(other));
            }
            Fault::Drop
            | Fault::Duplicate
            | Fault::Reorder
            | Fault::SlowTail
            | Fault::Corrupt
            | Fault::Replay
            | Fault::Drift
            | Fault::BrokenSnapshot => unreachable!("{fault} does not strike: see Fault::strikes"),
        }
        Ok(())
    }

    fn fill_disk(&mut self, strike: Strike, rng: &mut Rng) {
        let Strike { node, lasts, .. } = strike;
        self.cluster.server_mut(node).fill_disk();
        self.env.schedule(lasts, ScheduledEvent::Room(node));
        if rng.chance(DIES_WHEN_FULL) {
            self.restart(node, Death::draw(rng), lasts / 2);
        }
    }

    pub(in crate::world) fn die_again(&mut self, node: NodeId) {
        if !self.env.are_faults_over() {
            let death = Death::draw(&mut self.cluster.server_mut(node).rng);
            self.die(node, death);
        }
    }

    /// Makes a clock jump by up to two election timeouts: ticks come early, or the time of day is set forward or
    /// back.
    fn jump(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let life = self.cluster.server(node).life;
        let NodeProfile { tick, leases, .. } = self.env.profile().node;
        let ticks = rng.between(1, 2 * u64::from(self.env.profile().node.election_ticks));
        if leases.is_some() && rng.coin() {
            let direction = *rng.pick(&[Direction::Forward, Direction::Back]);
            let by = tick * u32::try_from(ticks).expect("twice what was a u32, and small");
            self.cluster.server_mut(node).clock.set(by, direction);
            return Ok(());
        }
        for _ in 0..ticks {
            self.give(node, life, DriverInput::Tick)?;
        }
        Ok(())
    }

    fn lose_all_power(&mut self, rng: &mut Rng) {
        for node in self.cluster.remaining_nodes() {
            self.restart(node, Death::PowerLost, lasts(&self.env, rng));
        }
    }

    pub(in crate::world) fn end_leader_partition_if_due(&mut self, partition: LeaderPartition) {
        if let Some(successor) = reconnect_leader_if_due(&mut self.env, &mut self.cluster, partition) {
            self.restart(successor, Death::Killed, self.env.profile().strike_lasts);
        }
    }

    /// Loses a node's directory, if the members can bear that or the run allows any loss.
    fn lose_directory(&mut self, node: NodeId) {
        let is_too_much = match self.env.profile().losses {
            Losses::Tolerable => !can_lose(&self.cluster, &self.oracle, &self.clients, node),
            Losses::Any => self.cluster.remaining_nodes().len() == 1,
        };
        if is_too_much {
            return;
        }
        self.env.note(format!("{node} lost its data directory"));
        self.env.reach(Mark::DirectoryLost);
        self.kill(node);
        self.cluster.server_mut(node).is_lost = true;
        self.clients.set_endpoints(self.cluster.remaining_nodes());
    }

    pub(in crate::world) fn put_back(&mut self, node: NodeId, behind: Option<(NodeId, NetworkFaultId)>) {
        if let Some((_, cut)) = behind {
            self.cluster.network_mut().mend(cut);
        }
        let copy = self.cluster.server_mut(node).copy.take();
        let Some(copy) = copy.filter(|_| {
            !self.env.are_faults_over()
                && self
                    .amnesia
                    .may_forget(&self.cluster, &self.oracle, &self.clients, node)
        }) else {
            return;
        };
        self.env.note(format!(
            "replaced the data directory of {node} with an older copy"
        ));
        self.die(node, Death::Killed);
        self.cluster.server_mut(node).disk = copy;
        self.env.schedule(Duration::ZERO, ScheduledEvent::Restart(node));
        let Some((behind, _)) = behind else { return };
        for other in self.cluster.remaining_nodes() {
            if other != node && other != behind {
                self.restart(other, Death::Killed, self.env.profile().strike_lasts);
            }
        }
    }

    /// Cuts off the end of a node's log while the node does not run.
    fn lose_log_tail(&mut self, node: NodeId, rng: &mut Rng) {
        if !self
            .amnesia
            .may_forget(&self.cluster, &self.oracle, &self.clients, node)
        {
            return;
        }
        let death = self
            .amnesia
            .plan_lost_tail(&mut self.env, &self.cluster, node, rng);
        self.die(node, death);
        cut_end(&self.cluster.server_mut(node).disk, rng);
    }

    /// Damages a segment or a snapshot.
    fn rot(&mut self, struck: NodeId, lasts: Duration, rng: &mut Rng) {
        let Some(target) = self.corruption.draw_rot_target(&self.cluster, struck, rng) else {
            return;
        };
        let RotTarget {
            node, is_snapshot, ..
        } = target;

        let has_long_logs =
            self.env.profile().node.limits.retained_entries == Limits::default().retained_entries;
        if !is_snapshot && has_long_logs && self.cluster.server(node).process.is_some() {
            self.stay_away(node);
            self.corruption.rot_segments(&self.cluster, node, rng);
        }
        if is_snapshot || rng.below(6) > 0 {
            flip_bit(&mut self.env, target, rng);
            return;
        }
        self.restart(node, Death::Killed, lasts);
        destroy_file(&mut self.env, &self.cluster, target, struck, rng);
    }

    /// Keeps a node down while the others use its values, overwrite them and compact them.
    fn stay_away(&mut self, node: NodeId) {
        self.die(node, Death::Killed);
        for (after, step) in [(AWAY / 8, Overwrite::Values), (AWAY / 4, Overwrite::History)] {
            self.env.schedule(after, ScheduledEvent::Overwrite(step));
        }
        self.env.schedule(AWAY, ScheduledEvent::Restart(node));
    }

    pub(in crate::world) fn overwrite(&mut self, step: Overwrite) -> Result<(), Violation> {
        let leader = self
            .cluster
            .newest_leader()
            .filter(|_| !self.env.are_faults_over());
        let Some((leader, model)) = leader.zip(self.keyspace.model()) else {
            return Ok(());
        };
        let proposal = match step {
            Overwrite::Values => model.use_of_all_values(),
            Overwrite::History => model.compaction(),
        };
        self.propose(leader, &proposal)
    }
}

/// Long enough for the others to rewrite their segments.
const AWAY: Duration = Duration::from_secs(4);
/// The calls that a disk may refuse. Reads are left out: data that cannot be read are damage, which has rules of
/// its own.
const FAILING: [DiskOp; 7] = [
    DiskOp::Sync,
    DiskOp::Sync,
    DiskOp::Write,
    DiskOp::Write,
    DiskOp::Rename,
    DiskOp::SyncDir,
    DiskOp::Create,
];
const TWO_OPERATORS: Chance = Chance::percent(30);
/// The longest time between the requests of the first and the second operator.
const SECOND_THOUGHTS: Duration = Duration::from_millis(200);
const DIES_WHEN_FULL: Chance = Chance::percent(40);
