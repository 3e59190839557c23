//! The faults of a run, and the times at which they strike.

pub(super) mod external_files;
pub(super) mod leader_partition;
mod limping;

use std::fmt;
use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_raft::{NodeId, Transferee};
use quorate_wal::DiskOp;

use super::World;
use super::events::ScheduledEvent;
use crate::clients::OperatorRequest;
use crate::clock::Direction;
use crate::cut::Cut;
use crate::fault::Fault;
use crate::incident::Incident;
use crate::invariant::Violation;
use crate::marks::Mark;
use crate::network::NetworkFaultId;
use crate::ports::Caller;
use crate::profile::NodeProfile;
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::{Death, Process};

/// One strike of a fault.
#[derive(Clone, Copy, Debug)]
struct Strike {
    fault: Fault,
    /// The node that it strikes, if it strikes a single one.
    node: NodeId,
    /// The time that it lasts, if it does not end at once.
    lasts: Duration,
}

impl fmt::Display for Strike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fault, node, lasts } = self;
        let is_cut = Fault::PARTIAL.contains(fault);
        write!(f, "{fault}")?;
        // These faults choose their nodes by themselves.
        if !is_cut
            && !matches!(
                fault,
                Fault::Comeback | Fault::PowerLoss | Fault::Rot | Fault::BrokenStep
            )
        {
            write!(f, " on {node}")?;
        }
        if is_cut || LASTING.contains(fault) {
            write!(f, " for {lasts:?}")?;
        }
        Ok(())
    }
}

impl Death {
    fn draw(rng: &mut Rng) -> Self {
        *rng.pick(&[Self::Killed, Self::PowerLost, Self::Stopped])
    }
}

impl World {
    /// Schedules the next strike, if the run has any.
    pub(super) fn plan_strike(&mut self) {
        if self.profile.strikes.is_empty() {
            return;
        }
        let every = self.profile.strike_every;
        let after = match self.scenario {
            Scenario::Limping => self.limping_pause(),
            Scenario::Ordinary | Scenario::Filling => self.faults_rng.tail(every / 4, every / 2),
            Scenario::Healing | Scenario::Backup => self.faults_rng.span(Duration::ZERO, 2 * every),
        };
        self.schedule.after(after, ScheduledEvent::Strike);
    }

    pub(super) fn strike(&mut self) -> Result<(), Violation> {
        if self.are_faults_over() {
            return Ok(());
        }
        self.plan_strike();
        self.strike_near(None)
    }

    /// Strikes once. A fault of one node hits `near` in half of the cases.
    pub(super) fn strike_near(&mut self, near: Option<NodeId>) -> Result<(), Violation> {
        self.strikes += 1;
        let rng = &mut Rng::new(self.seed, Stream::Strike(self.strikes));
        let fault = *rng.pick(&self.profile.strikes);
        if !self.profile.faults.contains(&fault) || !self.incidents.happens(Incident::Strike(self.strikes)) {
            return Ok(());
        }
        *self.faults.entry(fault).or_default() += 1;
        self.disturbances += 1;
        let strike = Strike {
            fault,
            node: near.filter(|_| rng.coin()).unwrap_or_else(|| self.any_node(rng)),
            lasts: self.lasts(rng),
        };
        let number = self.strikes;
        self.note(format!("injected fault s{number}: {strike}"));
        self.disturb_files(fault, strike.node)?;
        self.befall(strike, rng)
    }

    #[expect(clippy::too_many_lines, reason = "an arm for each fault")]
    fn befall(&mut self, strike: Strike, rng: &mut Rng) -> Result<(), Violation> {
        let Strike { fault, node, lasts } = strike;
        let (nodes, until) = (&self.everyone()[..], self.now() + lasts);
        if self.scenario == Scenario::Limping && self.limp(fault, node, until, rng) {
            return Ok(());
        }
        if self.is_managed() && self.befall_managed(fault, node, lasts, rng) {
            return Ok(());
        }
        match fault {
            Fault::Halves => self.cut(Cut::halves(nodes, rng), lasts),
            Fault::Isolate => self.cut(Cut::isolate(nodes, rng), lasts),
            Fault::OneWay => self.cut(Cut::one_way(nodes, rng), lasts),
            Fault::Bridge => self.cut(Cut::bridge(nodes, rng), lasts),
            Fault::Ring => self.cut(Cut::ring(nodes, rng), lasts),
            Fault::Chain => self.cut(Cut::chain(nodes, rng), lasts),
            Fault::Star => self.cut(Cut::star(nodes, rng), lasts),
            Fault::HalfOpen => self.cut(Cut::half_open(nodes, rng), lasts),
            Fault::Blackhole => self.blackhole(node),
            Fault::Comeback => self.cut_off_leader(rng),
            Fault::Clog => {
                let other = self.any_node(rng);
                let clog = self.network.clog(node, other, rng);
                self.schedule.after(lasts, ScheduledEvent::Mend(clog));
            }
            Fault::Crash => self.restart(node, Death::draw(rng), lasts),
            Fault::RestartLoop => self.restart_often(node, rng),
            Fault::PowerLoss => self.lose_all_power(rng),
            Fault::Pause => {
                let server = self.server(node);
                server.paused_until = until;
                if rng.coin() {
                    server.clock.suspend(lasts);
                }
            }
            Fault::SlowNode => self.server(node).slow_until = until,
            Fault::ClockJump => return self.jump(node, rng),
            Fault::Strobe => self.server(node).clock.strobe_until = until,
            Fault::DiskStall => self.server(node).stalled_until = until,
            Fault::DiskError => {
                let op = *rng.pick(&FAILING);
                self.server(node).fail_next(op);
            }
            Fault::DiskFull => self.fill_disk(strike, rng),
            Fault::Transfer => return self.ask_for_transfer(node, rng),
            Fault::Reconfigure => {
                self.ask_for_members(node, rng)?;
                if rng.chance(TWO_OPERATORS) {
                    let after = rng.span(SHORTEST, SECOND_THOUGHTS);
                    self.schedule
                        .after(after, ScheduledEvent::SecondOperator(self.strikes));
                }
            }
            Fault::Rot => (0..rng.log_between(1, 6)).for_each(|_| self.rot(node, lasts, rng)),
            Fault::BrokenStep => self.break_a_step(lasts, rng),
            Fault::LostDirectory => self.lose_directory(node),
            Fault::OldCopy => self.copy_directory(node, lasts, rng),
            Fault::LostEnd => {
                self.lose_end(node, rng);
                self.schedule.after(lasts, ScheduledEvent::Restart(node));
            }
            Fault::FalseReport => {
                let (life, other) = (self.servers[&node].life, self.any_node(rng));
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
        self.server(node).fill_disk();
        self.schedule.after(lasts, ScheduledEvent::Room(node));
        if rng.chance(DIES_WHEN_FULL) {
            self.restart(node, Death::draw(rng), lasts / 2);
        }
    }

    fn cut(&mut self, cut: Cut, lasts: Duration) {
        let cut = self.network.cut(cut);
        self.schedule.after(lasts, ScheduledEvent::Mend(cut));
    }

    /// Cuts a node off until it needs a snapshot, or for four times as long as a strike lasts at most.
    fn blackhole(&mut self, node: NodeId) {
        let cut = self.network.cut(Cut::around(node, &self.everyone()));
        let latest = self.now() + self.profile.strike_lasts * 4;
        self.schedule
            .after(BEHIND_EVERY, ScheduledEvent::MendWhenBehind(node, latest, cut));
    }

    pub(super) fn mend_when_behind(&mut self, node: NodeId, latest: Time, cut: NetworkFaultId) {
        let last = |node: &NodeId| Some(self.servers[node].process.as_ref()?.view().last.index);
        let mine = last(&node).unwrap_or_default();
        let is_behind = self.processes().map(Process::base_index).any(|base| base > mine);
        if self.are_faults_over() || !self.network.is_cut_by(cut) {
            return;
        }
        if is_behind || self.now() >= latest {
            self.note(format!("network partition around {node} healed"));
            self.network.mend(cut);
        } else {
            self.schedule
                .after(BEHIND_EVERY, ScheduledEvent::MendWhenBehind(node, latest, cut));
        }
    }

    /// Lets a node start and die again several times, mostly before it has found a leader.
    fn restart_often(&mut self, node: NodeId, rng: &mut Rng) {
        let mut at = Duration::ZERO;
        for _ in 0..rng.between(2, 6) {
            self.schedule.after(at, ScheduledEvent::DieAgain(node));
            at += rng.span(Duration::from_millis(1), Duration::from_millis(50));
            self.schedule.after(at, ScheduledEvent::Restart(node));
            at += rng.tail(Duration::from_millis(1), Duration::from_millis(50));
        }
    }

    pub(super) fn die_again(&mut self, node: NodeId) {
        if !self.are_faults_over() {
            let death = Death::draw(&mut self.server(node).rng);
            self.die(node, death);
        }
    }

    /// Makes a clock jump by up to two election timeouts: ticks come early, or the time of day is set forward or
    /// back.
    fn jump(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let life = self.servers[&node].life;
        let NodeProfile { tick, leases, .. } = self.profile.node;
        let ticks = rng.between(1, 2 * u64::from(self.profile.node.election_ticks));
        if leases.is_some() && rng.coin() {
            let direction = *rng.pick(&[Direction::Forward, Direction::Back]);
            let by = tick * u32::try_from(ticks).expect("twice what was a u32, and small");
            self.server(node).clock.set(by, direction);
            return Ok(());
        }
        (0..ticks).try_for_each(|_| self.give(node, life, DriverInput::Tick))
    }

    /// Stops a process whose storage has failed, as production does, and starts it again later.
    pub(super) fn stop_failed(&mut self, node: NodeId, error: &dyn fmt::Display) -> Result<(), Violation> {
        self.note(format!("{node} is stopping because of a disk error"));
        self.marks.reach(Mark::DiskFailed);
        let server = self.server(node);
        server.noticed_failure(error)?;
        let life = server.life;
        if let Some(process) = self.process(node, life) {
            process.driver.stop();
        }
        self.answer(node, life)?;
        self.die(node, self.servers[&node].death_by_disk);
        let after = if self.are_faults_over() {
            Duration::ZERO
        } else {
            let longest = self.profile.strike_lasts;
            self.server(node).rng.span(SHORTEST, longest)
        };
        self.schedule.after(after, ScheduledEvent::Restart(node));
        Ok(())
    }

    fn lose_all_power(&mut self, rng: &mut Rng) {
        for node in self.everyone() {
            self.restart(node, Death::PowerLost, self.lasts(rng));
        }
    }

    /// Ends a process, and starts another one when it has been `down` for this time.
    pub(super) fn restart(&mut self, node: NodeId, death: Death, down: Duration) {
        self.die(node, death);
        self.schedule.after(down, ScheduledEvent::Restart(node));
    }

    pub(super) fn die(&mut self, node: NodeId, death: Death) {
        self.stop_node(node, death);
        self.end_managed(node);
    }

    /// Ends the node of a machine. A managed process may go on without it.
    pub(super) fn stop_node(&mut self, node: NodeId, death: Death) {
        self.note(format!("{node} went down (cause: {death:?})"));
        self.end_backup(node, death);
        self.server(node).die(death);
        self.drop_unsent(node);
        if death != Death::PowerLost {
            self.refuse_connections(node);
        }
        self.drop_transfers(node);
        for wake in self.clients.node_died(node) {
            self.wake_later(wake);
        }
    }

    /// The process is gone but its host still runs, and refuses connections. The other nodes notice that soon.
    fn refuse_connections(&mut self, gone: NodeId) {
        let peer = self.servers[&gone].owner.1;
        for (node, server) in &mut self.servers {
            if *node == gone || !self.network.connects(gone, *node) {
                continue;
            }
            let after = server.rng.span(SHORTEST, LATEST_REFUSAL);
            self.schedule
                .after(after, ScheduledEvent::Gone(*node, server.life, peer));
        }
    }

    /// Ends a process together with its machine.
    pub(super) fn kill(&mut self, node: NodeId) {
        self.die(node, Death::PowerLost);
    }

    fn ask_for_transfer(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let to = Transferee::Node(self.any_node(rng));
        // A node that is shut down does not name a successor.
        let to = if rng.chance(NAMES_NOBODY) {
            Transferee::Best
        } else {
            to
        };
        self.transfer_leadership(node, to)
    }

    pub(super) fn transfer_leadership(&mut self, node: NodeId, to: Transferee) -> Result<(), Violation> {
        let life = self.servers[&node].life;
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let outbox = process.outbox.clone();
        let request = self.clients.operator_asks(node, OperatorRequest::Transfer);
        let operator = Caller { request, outbox };
        self.give(node, life, DriverInput::TransferLeadership { to, operator })
    }

    pub(super) fn any_node(&self, rng: &mut Rng) -> NodeId {
        *rng.pick(&self.everyone())
    }

    fn lasts(&self, rng: &mut Rng) -> Duration {
        if self.scenario == Scenario::Limping {
            return self.limping_span(rng);
        }
        rng.span(SHORTEST, self.profile.strike_lasts)
    }
}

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
const NAMES_NOBODY: Chance = Chance::percent(30);
const TWO_OPERATORS: Chance = Chance::percent(30);
/// The longest time between the requests of the first and the second operator.
const SECOND_THOUGHTS: Duration = Duration::from_millis(200);
const DIES_WHEN_FULL: Chance = Chance::percent(40);
const SHORTEST: Duration = Duration::from_millis(1);
/// The time between two checks if a node has fallen behind.
const BEHIND_EVERY: Duration = Duration::from_millis(50);
/// The longest time until another node notices that a process refuses connections.
const LATEST_REFUSAL: Duration = Duration::from_millis(20);
/// The faults of one node or link that end after the time that was drawn. All others end at once, or by a
/// condition of their own.
const LASTING: [Fault; 7] = [
    Fault::Clog,
    Fault::Crash,
    Fault::Pause,
    Fault::SlowNode,
    Fault::Strobe,
    Fault::DiskStall,
    Fault::DiskFull,
];
