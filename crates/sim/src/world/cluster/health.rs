//! The health of the members: production's monitor in each process, and its reports on the simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_node::health::{
    Cause, DiskWaits, Effect, Finding, Monitor, Operation, Sample, SpaceGauge, SpaceNeeds, Started, TICK,
    space_alarm,
};
use quorate_raft::{NodeId, Transferee};

use crate::digest::Digest;
use crate::invariant::Violation;
use crate::schedule::Time;
use crate::server::Life;
use crate::world::World;
use crate::world::events::ScheduledEvent;
use crate::world::links::Cargo;

/// The monitor of one process, and the calls to the disk that it times.
#[derive(Debug)]
pub(crate) struct Health {
    monitor: Monitor,
    disk: DiskWaits,
    space: SpaceGauge,
    /// The members that were last reported to the driver as out of space.
    without_space: BTreeSet<NodeId>,
    calls: BTreeMap<DiskCall, Started>,
}

/// A call to the disk. A process has at most one of each kind under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::world) enum DiskCall {
    LogSync,
    Probe,
}

impl World {
    /// Gives a process that has started its monitor, if the run checks verdicts.
    pub(super) fn start_monitor(&mut self, node: NodeId, life: Life) {
        let timeout = self.profile.node.election_timeout();
        let space = SpaceGauge::new(self.profile.node.segment_bytes);
        let (now, has_probes) = (self.elapsed(), self.probes.is_some());
        if let Some(process) = self.process(node, life).filter(|_| has_probes) {
            process.health = Some(Health {
                monitor: Monitor::new(timeout, now),
                disk: DiskWaits::default(),
                space,
                without_space: BTreeSet::new(),
                calls: BTreeMap::new(),
            });
            self.schedule.after(TICK, ScheduledEvent::Verdict(node, life));
        }
    }

    /// Makes and checks a verdict, and sends the report.
    pub(in crate::world) fn make_verdict(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let alarm = |member| Finding::new(member, Cause::Alarm, Effect::WritesStop, "has a space alarm");
        let alarms: Vec<Finding> = self.space_alarms(node).into_iter().map(alarm).collect();
        let (time, server) = (self.now(), self.server(node));
        let now = time.since(Time::START);
        let (time_of_day, is_disk_full) = (server.clock.reading(time).real, server.is_full);
        let Some(process) = server.process_of(life) else {
            return Ok(());
        };
        let status = process.driver.status();
        let Some(health) = &mut process.health else {
            return Ok(());
        };
        // As in production, a failed measurement leaves the previous one in effect.
        let _ = health
            .space
            .measure(&process.log.storage.snapshots(), SPACE_NEEDS);
        let mut sample = Sample::new(&status, time_of_day);
        sample.space = Some(health.space);
        sample.findings = &alarms;
        (sample.disk, sample.is_disk_full) = (health.disk.figures(now), is_disk_full);
        let verdict = health.monitor.tick(now, &sample);
        let without_space = space_alarm::members_without_space(&verdict);
        let has_space_changed = without_space != health.without_space;
        health.without_space.clone_from(&without_space);
        let (report, successor) = (health.monitor.report().encode(), health.monitor.successor());
        if health.disk.next_probe() <= now && !health.calls.contains_key(&DiskCall::Probe) {
            self.begin_call(node, DiskCall::Probe);
            let after = self.disk_time(node);
            self.schedule.after(after, ScheduledEvent::DiskProbed(node, life));
        }
        let digest = Digest::EMPTY.number(node.0).bytes(&report);
        self.trace.add(time, digest, || {
            format!("{node} reported health status \"{verdict}\"")
        });
        for peer in self.everyone().into_iter().filter(|peer| *peer != node) {
            self.transmit(node, peer, Cargo::Report(report.clone()));
        }
        self.schedule.after(TICK, ScheduledEvent::Verdict(node, life));
        if let Some(successor) = successor {
            self.transfer_leadership(node, Transferee::Node(successor))?;
        }
        if has_space_changed {
            self.give(node, life, DriverInput::MembersWithoutSpace(without_space))?;
        }
        self.update_space_alarms(&verdict, &status)?;
        let seen = self.observation();
        let Some(probes) = &mut self.probes else {
            return Ok(());
        };
        probes.liveness.look(&seen)?;
        probes.liveness.check_verdict(time, &verdict)
    }

    pub(in crate::world) fn report_arrives(
        &mut self,
        from: NodeId,
        (to, life): (NodeId, Life),
        report: &[u8],
    ) {
        let is_current = self.servers[&to].life == life;
        if let Some((health, now)) = self.health_of(to).filter(|_| is_current) {
            health.monitor.receive(from, report, now);
        }
    }

    pub(super) fn begin_call(&mut self, node: NodeId, call: DiskCall) {
        if let Some((health, now)) = self.health_of(node) {
            health
                .calls
                .insert(call, health.disk.begin(Operation::LogSync, now));
        }
    }

    pub(in crate::world) fn end_call(&mut self, node: NodeId, life: Life, call: DiskCall) {
        let is_current = self.servers[&node].life == life;
        if let Some((health, now)) = self.health_of(node).filter(|_| is_current)
            && let Some(started) = health.calls.remove(&call)
        {
            health.disk.end(started, now);
        }
    }

    /// The monitor of a node, and the time.
    fn health_of(&mut self, node: NodeId) -> Option<(&mut Health, Duration)> {
        let now = self.elapsed();
        Some((self.server(node).process.as_mut()?.health.as_mut()?, now))
    }
}

/// The simulated log reserves nothing ahead of time, so only the free space decides.
pub(in crate::world) const SPACE_NEEDS: SpaceNeeds = SpaceNeeds {
    has_log_reserve: true,
    next_snapshot_bytes: None,
};
