//! The health of the members: production's monitor in each process, and its reports on the simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_node::health::{
    Cause, DiskWaits, Effect, Finding, Monitor, Operation, ReportChanges, ReportPace, Sample, SpaceGauge,
    SpaceNeeds, Started, TICK, Verdict, space_alarm,
};
use quorate_raft::{NodeId, Status};

use super::Cluster;
use crate::digest::Digest;
use crate::schedule::Time;
use crate::server::Life;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;
use crate::world::probes::space_alarms::space_alarms;

/// The monitor of one process, and the calls to the disk that it times.
#[derive(Debug)]
pub(crate) struct Health {
    monitor: Monitor,
    report_changes: ReportChanges,
    report_pace: ReportPace,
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

/// The result of one tick of a health monitor.
pub(in crate::world) struct HealthTick {
    pub(in crate::world) verdict: Verdict,
    pub(in crate::world) status: Status,
    /// The encoded report for the other members, if one is due.
    pub(in crate::world) report: Option<Bytes>,
    /// The member to which this node should transfer leadership.
    pub(in crate::world) successor: Option<NodeId>,
    /// The members that are out of disk space, if that set has changed.
    pub(in crate::world) without_space: Option<BTreeSet<NodeId>>,
}

impl Cluster {
    /// Gives a process that has started its monitor.
    pub(in crate::world) fn start_monitor(&mut self, env: &mut Environment, node: NodeId, life: Life) {
        let timeout = env.profile().node.election_timeout();
        let space = SpaceGauge::new(env.profile().node.segment_bytes);
        let now = env.elapsed();
        if let Some(process) = self.process(node, life) {
            process.health = Some(Health {
                monitor: Monitor::new(timeout, now),
                report_changes: ReportChanges::default(),
                report_pace: ReportPace::default(),
                disk: DiskWaits::default(),
                space,
                without_space: BTreeSet::new(),
                calls: BTreeMap::new(),
            });
            env.schedule(TICK, ScheduledEvent::Verdict(node, life));
        }
    }

    /// Samples a process and runs its monitor. Returns `None` if the process has ended or has no monitor.
    pub(in crate::world) fn tick_monitor(
        &mut self,
        env: &mut Environment,
        node: NodeId,
        life: Life,
    ) -> Option<HealthTick> {
        let alarm = |member| Finding::new(member, Cause::Alarm, Effect::WritesStop, "has a space alarm");
        let alarms: Vec<Finding> = space_alarms(self, node).into_iter().map(alarm).collect();
        let time = env.now();
        let server = self.server_mut(node);
        let now = time.since(Time::START);
        let time_of_day = server.clock.reading(time).real;
        let is_disk_full = server.is_full;
        let process = server.process_of(life)?;
        let status = process.driver.status();
        let health = process.health.as_mut()?;
        // As in production, a failed measurement leaves the previous one in effect.
        let _ = health
            .space
            .measure(&process.log.storage.snapshots(), SPACE_NEEDS);
        let mut sample = Sample::new(&status, time_of_day);
        sample.space = Some(health.space);
        sample.findings = &alarms;
        sample.disk = health.disk.figures(now);
        sample.is_disk_full = is_disk_full;
        let verdict = health.monitor.tick(now, &sample);
        let without_space = space_alarm::members_without_space(&verdict);
        let has_space_changed = without_space != health.without_space;
        health.without_space.clone_from(&without_space);
        let report = health.monitor.report().encode();
        let generation = health
            .report_changes
            .observe(health.monitor.report(), verdict.state);
        // Simulated monitors see only reports, so all links use the schedule of a link without messages.
        let is_report_due = health.report_pace.on_tick(generation, 0);
        let successor = health.monitor.successor();
        if health.disk.next_probe() <= now && !health.calls.contains_key(&DiskCall::Probe) {
            self.begin_call(env, node, DiskCall::Probe);
            let after = self.disk_time(env, node);
            env.schedule(after, ScheduledEvent::DiskProbed(node, life));
        }
        let digest = Digest::EMPTY.number(node.0).bytes(&report);
        env.record(digest, || format!("{node} reported health status \"{verdict}\""));
        Some(HealthTick {
            verdict,
            status,
            report: is_report_due.then_some(report),
            successor,
            without_space: has_space_changed.then_some(without_space),
        })
    }

    pub(in crate::world) fn report_arrives(
        &mut self,
        env: &Environment,
        from: NodeId,
        to: NodeId,
        life: Life,
        report: &[u8],
    ) {
        let is_current = self.server(to).life == life;
        if let Some((health, now)) = self.health_of(env, to).filter(|_| is_current) {
            health.monitor.receive(from, report, now);
        }
    }

    pub(in crate::world) fn begin_call(&mut self, env: &Environment, node: NodeId, call: DiskCall) {
        if let Some((health, now)) = self.health_of(env, node) {
            health
                .calls
                .insert(call, health.disk.begin(Operation::LogSync, now));
        }
    }

    pub(in crate::world) fn end_call(&mut self, env: &Environment, node: NodeId, life: Life, call: DiskCall) {
        let is_current = self.server(node).life == life;
        if let Some((health, now)) = self.health_of(env, node).filter(|_| is_current)
            && let Some(started) = health.calls.remove(&call)
        {
            health.disk.end(started, now);
        }
    }

    /// The monitor of a node, and the time.
    fn health_of(&mut self, env: &Environment, node: NodeId) -> Option<(&mut Health, Duration)> {
        let now = env.elapsed();
        Some((self.server_mut(node).process.as_mut()?.health.as_mut()?, now))
    }
}

/// The simulated log reserves nothing ahead of time, so only the free space decides.
pub(in crate::world) const SPACE_NEEDS: SpaceNeeds = SpaceNeeds {
    has_log_reserve: true,
    next_snapshot_bytes: None,
};
