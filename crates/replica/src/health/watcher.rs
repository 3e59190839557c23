//! The thread that measures a node, exchanges reports, and publishes and logs the verdict.
//!
//! It waits for no disk, no socket and no other thread, since any of them may be what hangs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_node::apply::CurrentCommand;
use quorate_node::cluster_clock::ClusterClock;
use quorate_node::codec::MemberContext;
use quorate_node::contract::Pause;
use quorate_node::health::{
    Cause, Change, Connection, Effect, Finding, Monitor, ReportChanges, Sample, TICK, Verdict, space_alarm,
};
use quorate_raft::{Index, NodeId, Status};
use tokio::sync::watch;

use super::finding_log::FindingLog;
use super::{Board, DiskActivity};
use crate::archive::Archiving;
use crate::clock::{ClockReading, read_clocks};
use crate::config::{Config, Observer};
use crate::host::Host;
use crate::local::LocalNetwork;
use crate::queue::{Queue, Taken};
use crate::startup::Severity;
use crate::storage::Snapshots;
use crate::supervision::Supervision;
use crate::transport::{Link, LinkState, LinkStep, Links};

/// The links over which this node exchanges health reports with its peers.
pub(crate) enum Peers {
    Sockets(Arc<Links>),
    Local(LocalNetwork),
}

/// Returns the certificates for peers that are in use, each with its name and its dates in seconds since 1970.
/// The watcher uses the dates to warn of expiry.
pub(crate) type Certificates = Box<dyn Fn() -> Vec<(&'static str, RangeInclusive<i64>)> + Send>;

/// Returns a finding while the node is waiting for another member's import, or has detected split brain.
pub(crate) type AdmissionFinding = Box<dyn Fn(&Status) -> Option<Finding> + Send>;

/// The parts of a node that are measured. `W` is the work of its apply thread.
pub(crate) struct Sources<W> {
    pub(crate) status: watch::Receiver<Arc<Status>>,
    pub(crate) peers: Peers,
    pub(crate) certificates: Certificates,
    pub(crate) admission_finding: AdmissionFinding,
    /// The name and version of the embedded database.
    pub(crate) engine_version: Option<String>,
    pub(crate) disk: Arc<DiskActivity>,
    /// True while the log has its reserve of disk space. Without it, the disk is reported as full.
    pub(crate) has_log_reserve: Arc<AtomicBool>,
    pub(crate) snapshots: Snapshots,
    pub(crate) apply: Arc<Queue<W>>,
    pub(crate) current_command: CurrentCommand,
    /// The number of ticks of the main loop. If it stops growing, the loop hangs.
    pub(crate) ticks: Arc<AtomicU64>,
    pub(crate) supervision: Option<Arc<Supervision>>,
    pub(crate) archiving: Option<Arc<Archiving>>,
    /// Asks the main loop to transfer the leadership, and does not wait for it.
    /// A leader calls it when only the given member can commit.
    pub(crate) hand_over: Box<dyn Fn(NodeId) + Send>,
    /// Tells the main loop which members are out of space, and does not wait for it.
    pub(crate) set_without_space: Box<dyn Fn(BTreeSet<NodeId>) + Send>,
}

/// Follows the health of the cluster for one node.
pub(crate) struct Watcher<W> {
    sources: Sources<W>,
    board: Arc<Board>,
    origin: Instant,
    monitor: Monitor,
    report_changes: ReportChanges,
    clock: ClusterClock,
    /// Tracks which findings have begun or ended, so that only changes are logged.
    journal: FindingLog,
    /// The batch that the apply thread works on, and the index that it has reached.
    apply: Unchanged<Option<(u64, Index)>>,
    ticks: Unchanged<u64>,
    /// The members that were last reported to the main loop as out of space.
    without_space: BTreeSet<NodeId>,
    host: Host,
    names: BTreeMap<NodeId, String>,
    observer: Option<Arc<dyn Observer>>,
}

impl<W> Watcher<W> {
    pub(crate) fn new(config: &Config, sources: Sources<W>, board: Arc<Board>) -> Self {
        Self {
            sources,
            board,
            origin: Instant::now(),
            monitor: Monitor::new(config.election_timeout(), Duration::ZERO),
            report_changes: ReportChanges::default(),
            clock: ClusterClock::default(),
            journal: FindingLog::default(),
            apply: Unchanged::default(),
            ticks: Unchanged::default(),
            without_space: BTreeSet::new(),
            host: config.host,
            names: config.names.clone(),
            observer: config.observer.clone(),
        }
    }

    /// Makes verdicts until `stop` is closed.
    pub(crate) fn run(&mut self, stop: &Queue<()>) {
        let mut next = Instant::now();
        while stop.take(&mut Vec::new(), Some(next)) == Taken::Open {
            next = Instant::now() + TICK;
            let status = Arc::clone(&self.sources.status.borrow());
            self.take_reports(&status);
            let clocks = read_clocks(self.origin);
            #[cfg(test)]
            let clocks = ClockReading {
                real: (self.sources.supervision.iter())
                    .fold(clocks.real, |real, it| real + *it.clock_step.lock()),
                ..clocks
            };
            let mut verdict = self.judge(&status, clocks);
            let report = self.monitor.report().encode();
            let generation = self.report_changes.observe(self.monitor.report(), verdict.state);
            match &self.sources.peers {
                Peers::Sockets(links) => links.publish(report, generation),
                Peers::Local(network) => network.publish_report(status.id, report),
            }
            let time = self.clock.follow(&verdict, &status, clocks);
            let time = time.map(|time| (time, self.origin + clocks.monotonic));
            if let Some(supervision) = &self.sources.supervision {
                *supervision.programs.lock() = self.monitor.programs(self.origin.elapsed());
                supervision.time.set(time);
                for warning in supervision.notices.take_news() {
                    tracing::warn!(node = %status.id, "{warning}");
                }
                // The first commands wait until the cluster's time is known.
                if time.is_none() && clocks.monotonic < 4 * TICK {
                    next = Instant::now() + TICK / 25;
                }
            }
            if let Some(archiving) = &self.sources.archiving {
                archiving.tick(&mut verdict, &status, time.map(|(time, at)| time + at.elapsed()));
            }
            if let Some(successor) = self.monitor.successor() {
                (self.sources.hand_over)(successor);
            }
            let without_space = space_alarm::members_without_space(&verdict);
            if without_space != self.without_space {
                self.without_space.clone_from(&without_space);
                (self.sources.set_without_space)(without_space);
            }
            let verdict = Arc::new(verdict);
            self.board.post(Arc::clone(&verdict));
            self.log(&verdict, &status);
        }
    }

    fn take_reports(&mut self, status: &Status) {
        let mut take = |peer, heard: Option<Instant>, report: Option<(Bytes, Instant)>, connection| {
            if let Some(at) = heard {
                self.monitor.hear(peer, at.saturating_duration_since(self.origin));
            }
            if let Some((bytes, at)) = report {
                self.monitor
                    .receive(peer, &bytes, at.saturating_duration_since(self.origin));
            }
            self.monitor.set_connection(peer, connection);
        };
        match &self.sources.peers {
            Peers::Sockets(links) => {
                for (peer, link) in links.all() {
                    let connection = connection_of(&link);
                    take(peer, link.heard, link.report, connection);
                }
            }
            Peers::Local(network) => {
                for peer in status.configuration.members() {
                    let report = network.report_for(status.id, peer);
                    let connection = match report {
                        Some(_) => Connection::Ordinary,
                        None => Connection::Refused,
                    };
                    take(peer, None, report, connection);
                }
            }
        }
    }

    fn judge(&mut self, status: &Status, clocks: ClockReading) -> Verdict {
        let now = clocks.monotonic;
        let batch = self.sources.apply.batch_in_work();
        let apply_wait = self
            .apply
            .since(batch.map(|batch| (batch, status.applied_index)), now);
        // Only an application can skip a command, and only a stall is worth its checksum.
        let is_named = self.host == Host::Library && apply_wait >= TICK;
        let command = is_named.then(|| self.sources.current_command.id()).flatten();
        let supervision = self.sources.supervision.as_ref();
        let long_write = self
            .sources
            .current_command
            .is_long_write()
            .then_some(Pause::LongWrite);
        let pause = long_write.or_else(|| supervision?.notices.pause());
        let disk_error = self.sources.disk.probe_error.lock().clone();
        let (archived_index, backup) = self
            .sources
            .archiving
            .as_ref()
            .map(|it| it.report())
            .unwrap_or_default();
        let space = *self.board.space.lock();
        let sample = Sample {
            disk: self.sources.disk.figures(),
            is_disk_full: !self.sources.has_log_reserve.load(Ordering::Relaxed),
            space,
            disk_error: disk_error.as_deref(),
            apply_wait: batch.map_or(Duration::ZERO, |_| apply_wait),
            command,
            pause,
            loop_wait: self.ticks.since(self.sources.ticks.load(Ordering::Relaxed), now),
            lost_proposals: self.board.lost_proposals.load(Ordering::Relaxed),
            findings: &self.findings(status, clocks.real),
            engine_version: self.sources.engine_version.as_deref(),
            archived_index,
            backup,
            program: self.sources.supervision.as_ref().map(|own| own.notices.program()),
            ..Sample::new(status, clocks.real)
        };
        self.monitor.tick(now, &sample)
    }

    /// The troubles that are not waits.
    fn findings(&self, status: &Status, time_of_day: Duration) -> Vec<Finding> {
        let (node, mut findings) = (status.id, self.board.given());
        findings.extend(self.sources.archiving.iter().flat_map(|it| it.findings()));
        findings.extend(self.sources.supervision.iter().flat_map(|own| own.findings(node)));
        findings.extend((self.sources.admission_finding)(status));
        if let Peers::Sockets(links) = &self.sources.peers {
            for mismatch in links.outdated() {
                let detail = format!(
                    "is connected to a peer at {}, but that peer's registered address is {}",
                    mismatch.connected, mismatch.registered
                );
                findings.push(Finding::new(node, Cause::AddressDiffers, Effect::Warning, detail));
            }
        }
        let records = self.sources.snapshots.records();
        let damaged = records.map_or(0, |records| records.segments().usage().damaged_records);
        if damaged > 0 {
            let detail = match damaged {
                1 => "has a corrupt record on disk".to_owned(),
                _ => format!("has {damaged} corrupt records on disk"),
            };
            findings.push(Finding::new(node, Cause::DamagedRecord, Effect::Warning, detail));
        }
        let now = i64::try_from(time_of_day.as_secs()).unwrap_or(i64::MAX);
        for (what, valid) in (self.sources.certificates)() {
            self.board.certificate_expiry.lock().insert(what, *valid.end());
            // Open connections survive a certificate's expiry. A failure to reconnect shows as a silent member.
            findings.extend(Finding::of_certificate(node, what, valid, now, Effect::Warning));
        }
        findings
    }

    fn log(&mut self, verdict: &Verdict, status: &Status) {
        let changes = self.journal.changes(verdict, self.origin.elapsed());
        let unnamed = |node: NodeId| format!("node {:016x}", node.0);
        let name = |node: NodeId| match self.name_of(node, status) {
            Some(name) => format!("member {name:?}"),
            None => unnamed(node),
        };
        let by = self
            .name_of(status.id, status)
            .unwrap_or_else(|| unnamed(status.id));
        let health = verdict.state.name();
        let has_alarm = verdict
            .findings
            .iter()
            .any(|finding| finding.cause == Cause::Alarm);
        let without_space = space_alarm::members_without_space(verdict);
        let is_full = |finding: &Finding| {
            finding
                .member
                .is_some_and(|member| without_space.contains(&member))
        };
        for (severity, change) in changes {
            match change {
                // Whoever raises an alarm logs it.
                Change::Began(finding) | Change::Ended(finding) if finding.cause == Cause::Alarm => {}
                // Space that was low has run out.
                Change::Ended(finding) if finding.cause == Cause::SpaceLow && has_alarm => {}
                Change::Ended(finding) if finding.cause == Cause::DiskLow && is_full(&finding) => {}
                Change::Began(finding) if severity == Severity::Info => {
                    let text = finding.describe(name);
                    let cause = finding.cause.name();
                    tracing::info!(name = %by, %health, %cause, "cluster is not healthy yet: {text}");
                }
                Change::Began(finding) => {
                    let (text, cause) = (finding.describe(name), finding.cause.name());
                    tracing::warn!(name = %by, %health, %cause, "{text}. {}", self.host.advice(finding.cause));
                }
                Change::Ended(finding) => {
                    let (text, cause) = (finding.describe(name), finding.cause.name());
                    tracing::info!(name = %by, %health, %cause, "health finding cleared: {text}");
                }
            }
        }
    }

    fn name_of(&self, node: NodeId, status: &Status) -> Option<String> {
        let observed = self.observer.as_ref().and_then(|observer| observer.name_of(node));
        let in_log = MemberContext::of(&status.configuration.info(node)).name;
        let mut names = [observed, Some(in_log), self.names.get(&node).cloned()]
            .into_iter()
            .flatten();
        names.find(|name| !name.is_empty())
    }
}

fn connection_of(link: &Link) -> Connection {
    match &link.state {
        LinkState::Connected | LinkState::Connecting => Connection::Ordinary,
        LinkState::Down {
            step: LinkStep::Refused,
            ..
        } => Connection::Refused,
        LinkState::Down {
            step: LinkStep::Rejected,
            error,
            ..
        } => Connection::Rejected(error.clone()),
        LinkState::Down { error, .. } => Connection::Failed(error.clone()),
    }
}

/// Measures how long a value has stayed the same.
#[derive(Default)]
struct Unchanged<T> {
    value: T,
    changed: Duration,
}

impl<T: PartialEq> Unchanged<T> {
    fn since(&mut self, value: T, now: Duration) -> Duration {
        if value != self.value {
            (self.value, self.changed) = (value, now);
        }
        now.saturating_sub(self.changed)
    }
}
