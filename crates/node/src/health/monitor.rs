//! Keeps the reports of the peers, and makes a member's report and verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{Index, NodeId, Status};

use super::disk_space::SpaceGauge;
use super::disk_waits::DiskFigures;
use super::finding::{Cause, Effect, Finding, Span};
use super::links::Reports;
use super::own::Timers;
use super::report::{BackupReport, Hearing, Report, printable};
use super::stale_leader::StaleLeader;
use super::verdict::{MemberHealth, State, Verdict};
use crate::contract::{CommandId, Pause, Program};
use crate::roster::shares_address;
use crate::timeouts::MAX_SKEW;

/// The health of a cluster, followed by one member from its start on.
#[derive(Debug)]
pub struct Monitor {
    /// The time for which work may wait, and a member may be silent.
    timeout: Duration,
    started: Duration,
    last_tick: Duration,
    /// The start, or the end of the latest pause of this member.
    awake_since: Duration,
    timers: Timers,
    peers: BTreeMap<NodeId, Peer>,
    report: Report,
    successor: Option<NodeId>,
    stale_leader: StaleLeader,
}

/// The measurements of a member at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sample<'a> {
    /// The state of the consensus core.
    pub status: &'a Status,
    /// The time since 1970.
    pub time_of_day: Duration,
    /// The state of the disk.
    pub disk: DiskFigures,
    /// True if the log has found no room for its reserve.
    pub is_disk_full: bool,
    /// The latest measurement of the disk space.
    pub space: Option<SpaceGauge>,
    /// The error with which the latest probe of the disk has failed.
    pub disk_error: Option<&'a str>,
    /// The time for which the state machine has had work and finished none.
    pub apply_wait: Duration,
    /// The command that it is applying, if that can be skipped.
    pub command: Option<CommandId>,
    /// The work that explains this wait.
    pub pause: Option<Pause>,
    /// The time since the main loop last took its inputs.
    pub loop_wait: Duration,
    /// The number of proposals that have ended with an unknown outcome since the last one that succeeded.
    pub lost_proposals: u64,
    /// The troubles that only the caller knows. Those of this member are told to the others, unless they stop all
    /// writes: each member must know these itself, so that one that is behind cannot fail the others.
    pub findings: &'a [Finding],
    /// The program that this member runs, if its machine has a supervisor.
    pub program: Option<Program>,
    /// The highest index that it knows to be in the continuous backup.
    pub archived_index: Index,
    /// What else it knows of that backup.
    pub backup: BackupReport,
    /// The name and version of its embedded database.
    pub engine_version: Option<&'a str>,
}

impl<'a> Sample<'a> {
    /// The sample of a member in which no thread waits.
    #[must_use]
    pub fn new(status: &'a Status, time_of_day: Duration) -> Self {
        Self {
            status,
            time_of_day,
            disk: DiskFigures::default(),
            is_disk_full: false,
            space: None,
            disk_error: None,
            apply_wait: Duration::ZERO,
            command: None,
            pause: None,
            loop_wait: Duration::ZERO,
            lost_proposals: 0,
            findings: &[],
            program: None,
            archived_index: Index::ZERO,
            backup: BackupReport::default(),
            engine_version: None,
        }
    }
}

/// What the transport knows of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Connection {
    /// Nothing that explains a silence.
    #[default]
    Ordinary,
    /// Its host answers that nothing listens on its port.
    Refused,
    /// A process answers at its address, and gives this reason why it does not take part.
    Rejected(String),
    /// It cannot be reached, for this reason.
    Failed(String),
}

#[derive(Debug)]
struct Peer {
    /// The last sign of life, or the time at which the peer became a member.
    heard: Duration,
    /// The first sign of life after the latest gap. `None` if there never was one.
    heard_since: Option<Duration>,
    /// The latest report, and the time of its arrival.
    report: Option<(Report, Duration)>,
    connection: Connection,
}

impl Monitor {
    /// The monitor of a member that starts now.
    #[must_use]
    pub fn new(election_timeout: Duration, now: Duration) -> Self {
        Self {
            timeout: LEAST_TIMEOUT.max(2 * election_timeout),
            started: now,
            last_tick: now,
            awake_since: now,
            timers: Timers::default(),
            peers: BTreeMap::new(),
            report: Report::default(),
            successor: None,
            stale_leader: StaleLeader::default(),
        }
    }

    /// Takes a report that arrived at the time `at`. Unreadable bytes are only a sign of life, and those of a node
    /// that was no member at the last tick are ignored.
    pub fn receive(&mut self, from: NodeId, bytes: &[u8], at: Duration) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.hear(at, self.timeout);
            peer.report = Report::decode(bytes).ok().map(|report| (report, at));
        }
    }

    /// Takes another sign of life, which counts even while the peer's reports do not arrive.
    pub fn hear(&mut self, from: NodeId, at: Duration) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.hear(at, self.timeout);
        }
    }

    /// Records what the transport knows of a peer. It holds until the next call.
    pub fn set_connection(&mut self, peer: NodeId, connection: Connection) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.connection = connection;
        }
    }

    /// The programs of the peers whose reports are recent at the time `now`. The supervisor learns from them which
    /// version of the state machine each peer runs.
    #[must_use]
    pub fn programs(&self, now: Duration) -> BTreeMap<NodeId, Program> {
        // A process that has ended may come back as another program.
        let running = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.connection == Connection::Ordinary);
        running
            .filter_map(|(node, _)| Some((*node, self.recent_report(*node, now)?.program?)))
            .collect()
    }

    /// The report for the other members, as of the last tick.
    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// The member to which this leader should hand over, as of the last tick, because only that one can commit.
    #[must_use]
    pub fn successor(&self) -> Option<NodeId> {
        self.successor
    }

    /// Makes the verdict, and the next report.
    pub fn tick(&mut self, now: Duration, sample: &Sample<'_>) -> Verdict {
        if now.saturating_sub(self.last_tick) >= self.timeout / 2 {
            self.awake_since = now;
        }
        self.last_tick = now;
        self.follow_members(sample.status, now);
        self.report = self.own_report(sample, now);
        let verdict = self.judge(sample, now);
        let is_leader = sample.status.leader == Some(verdict.node);
        let mut findings = verdict.findings.iter();
        let lost = findings.find(|finding| is_leader && finding.cause == Cause::NoMajority);
        self.successor = lost.and_then(|_| self.reports(sample.status, now).voter_with_majority());
        // A follower may not hear the members whose troubles the leader has counted.
        self.report.findings.splice(..0, lost.cloned());
        verdict
    }

    fn follow_members(&mut self, status: &Status, now: Duration) {
        self.peers.retain(|node, _| status.configuration.is_member(*node));
        for node in status
            .configuration
            .members()
            .into_iter()
            .filter(|node| *node != status.id)
        {
            self.peers.entry(node).or_insert_with(|| Peer::new(now));
        }
    }

    fn own_report(&mut self, sample: &Sample<'_>, now: Duration) -> Report {
        let status = sample.status;
        let awake = now.saturating_sub(self.awake_since);
        let leader = status.leader.and_then(|leader| self.recent_report(leader, now));
        let committed = leader.map_or(Index(0), |report| report.commit_index);
        let waits = self.timers.measure(sample, committed, now, awake);
        let mut findings = waits.findings(sample, self.timeout);
        let given = sample.findings.iter();
        // A member that refuses its leader does not catch up.
        if given
            .clone()
            .any(|finding| finding.cause == Cause::HistoryDiffers)
        {
            findings.retain(|finding| finding.cause != Cause::Behind);
        }
        let own =
            given.filter(|finding| finding.member == Some(status.id) && finding.effect < Effect::WritesStop);
        findings.extend(own.cloned());
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.effect));
        // After a pause, what has been waiting since before it is not known to be a trouble yet.
        let was_paused = self.awake_since > self.started && awake < self.timeout / 2;
        let peers = || self.peers.iter();
        Report {
            time_of_day: sample.time_of_day,
            uptime: now.saturating_sub(self.started),
            commit_index: status.commit_index,
            applied_index: status.applied_index,
            disk_wait: sample.disk.log_wait.max(sample.disk.other_wait),
            sync: sample.disk.sync,
            disk_space: sample.space.and_then(|gauge| gauge.space()),
            commit_wait: waits.uncommitted,
            is_in_doubt: was_paused || waits.raise_doubt(self.timeout / 2),
            findings,
            program: sample.program,
            archived_index: sample.archived_index,
            backup: sample.backup,
            // Peers receive the sanitized text, and must find it equal to their own.
            engine_version: sample.engine_version.map(printable),
            hearing: peers()
                .filter_map(|(node, peer)| Some((*node, self.hearing(peer, now)?)))
                .collect(),
            clocks_ahead: peers()
                .filter_map(|(node, peer)| Some((*node, peer.clock_ahead(sample.time_of_day, now)?)))
                .collect(),
        }
    }

    fn hearing(&self, peer: &Peer, now: Duration) -> Option<Hearing> {
        let half = self.timeout / 2;
        if now.saturating_sub(peer.heard.max(self.awake_since)) >= self.timeout {
            return Some(Hearing::Missed);
        }
        let has_no_gap = now.saturating_sub(peer.heard) < half && peer.heard >= peer.heard_since? + half;
        has_no_gap.then_some(Hearing::Steady)
    }

    fn recent_report(&self, node: NodeId, now: Duration) -> Option<&Report> {
        let (report, at) = self.peers.get(&node)?.report.as_ref()?;
        (now.saturating_sub(*at) < self.timeout).then_some(report)
    }

    fn reports<'a>(&'a self, status: &'a Status, now: Duration) -> Reports<'a> {
        let of_peers = self.peers.keys();
        let of_peers = of_peers.filter_map(|node| Some((*node, self.recent_report(*node, now)?)));
        Reports {
            status,
            all: of_peers.chain([(status.id, &self.report)]).collect(),
            is_settled: now.saturating_sub(self.awake_since) >= self.timeout,
        }
    }

    fn judge(&mut self, sample: &Sample<'_>, now: Duration) -> Verdict {
        let status = sample.status;
        let reports = self.reports(status, now);
        let mut members = BTreeMap::from([(status.id, MemberHealth::of(Some(&self.report), Some(0)))]);
        for (node, peer) in &self.peers {
            // A report that was read just after a pause of this member may have waited for as long as the pause.
            let is_timely = |(_, at): &(Report, Duration)| {
                self.awake_since == self.started || *at >= self.awake_since + self.timeout / 2
            };
            let offset = peer.clock_offset_millis(sample.time_of_day, now);
            let offset = offset.filter(|_| peer.report.as_ref().is_some_and(is_timely));
            let mut member = MemberHealth::of(reports.all.get(node).copied(), offset);
            if now.saturating_sub(peer.heard) >= self.timeout / 2 {
                member.state = State::Unknown;
            }
            members.insert(*node, member);
        }
        let is_known = members.values().all(|member| member.state == State::Well);
        let mut verdict = Verdict {
            node: status.id,
            state: if is_known { State::Well } else { State::Unknown },
            findings: self.findings(&reports, sample, now),
            members,
            backup_lag: None,
        };
        self.stale_leader
            .reattribute(&mut verdict.findings, status, now, self.timeout);
        verdict.conclude();
        verdict.downgrade_standby_findings(&status.configuration);
        verdict
    }

    fn findings(&self, reports: &Reports<'_>, sample: &Sample<'_>, now: Duration) -> Vec<Finding> {
        let status = sample.status;
        let mut findings = Vec::new();
        for (node, report) in &reports.all {
            let own = report
                .findings
                .iter()
                .filter(|finding| finding.member == Some(*node));
            findings.extend(own.cloned().map(|mut finding| {
                // A member that has been replaced as the leader may not know it.
                if finding.effect == Effect::WritesStop && status.leader != Some(*node) {
                    finding.effect = Effect::NotServing;
                }
                finding
            }));
        }
        for (node, peer) in self.peers.iter().filter(|(node, _)| reports.is_silent(**node)) {
            let mut silence = peer.silence(*node, now);
            let is_being_replaced = silence.cause == Cause::Down
                && shares_address(&status.configuration, *node)
                && status.configuration.is_voter(*node);
            if is_being_replaced {
                "is down and is being replaced by a member with a new ID at the same address"
                    .clone_into(&mut silence.detail);
            }
            findings.push(silence);
            if status.leader == Some(*node) {
                let detail = "is not receiving messages from the leader";
                findings.push(Finding::new(
                    status.id,
                    Cause::NoLeader,
                    Effect::NotServing,
                    detail,
                ));
            }
        }
        let silent = findings
            .iter()
            .filter(|finding| finding.cause == Cause::Silent)
            .count();
        // A sole voter keeps serving when all of its standbys are unreachable.
        let needs_peers = !status.configuration.has_quorum(|node| node == status.id);
        if needs_peers && silent >= 2 && silent == self.peers.len() {
            let detail = "is not receiving messages from any peer: either it is partitioned or all other members \
                 are unresponsive";
            findings.push(Finding::new(
                status.id,
                Cause::LinkCut,
                Effect::NotServing,
                detail,
            ));
        }
        findings.extend(reports.cut_links());
        findings.extend(reports.wrong_clocks());
        findings.extend(reports.differing_engines());
        let leader = status.leader.and_then(|leader| reports.all.get(&leader));
        let of_leader = leader.into_iter().flat_map(|report| &report.findings);
        let mut of_cluster = of_leader.filter(|finding| finding.cause == Cause::NoMajority);
        let lost = reports.lost_majority(&findings);
        findings.extend(lost.or_else(|| of_cluster.next().cloned()));
        for given in sample.findings {
            if !findings.contains(given) {
                findings.push(given.clone());
            }
        }
        findings
    }
}

impl Peer {
    fn new(now: Duration) -> Self {
        Self {
            heard: now,
            heard_since: None,
            report: None,
            connection: Connection::Ordinary,
        }
    }

    fn hear(&mut self, at: Duration, timeout: Duration) {
        if self.heard_since.is_none() || at.saturating_sub(self.heard) >= timeout / 2 {
            self.heard_since = Some(at);
        }
        self.heard = self.heard.max(at);
    }

    /// The time by which its clock is ahead at least, if that is too much.
    fn clock_ahead(&self, time_of_day: Duration, now: Duration) -> Option<Duration> {
        let millis = u64::try_from(self.clock_offset_millis(time_of_day, now)?).ok()?;
        Some(Duration::from_millis(millis)).filter(|ahead| *ahead > MAX_SKEW)
    }

    fn clock_offset_millis(&self, time_of_day: Duration, now: Duration) -> Option<i64> {
        let (report, at) = self.report.as_ref()?;
        let at_arrival = time_of_day.saturating_sub(now.saturating_sub(*at));
        let millis = |time: Duration| i64::try_from(time.as_millis()).ok();
        Some(millis(report.time_of_day)? - millis(at_arrival)?)
    }

    fn silence(&self, node: NodeId, now: Duration) -> Finding {
        let silence = Span(now.saturating_sub(self.heard));
        let (cause, detail) = match &self.connection {
            Connection::Refused => (
                Cause::Down,
                "is down: connection refused on its peer port".to_owned(),
            ),
            Connection::Rejected(reason) => (
                Cause::Down,
                format!("is running but not participating in the cluster ({reason})"),
            ),
            Connection::Failed(reason) => (
                Cause::Silent,
                format!("is unreachable: no messages received for {silence} ({reason})"),
            ),
            Connection::Ordinary => (
                Cause::Silent,
                format!("is unreachable: no messages received for {silence}"),
            ),
        };
        Finding::new(node, cause, Effect::NotStoring, detail)
    }
}

/// The shortest timeout. Adding the disk probe interval and a report's delay, all members see a problem within 5 s.
const LEAST_TIMEOUT: Duration = Duration::from_millis(2500);
