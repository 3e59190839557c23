//! Members whose measurements and links a test sets, on a clock that it advances.

mod reports;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::{
    Config, Configuration, EntryId, GroupId, Index, Limits, MemberKind, Node, NodeId, RoleKind, Session,
    Status, Stored, Term,
};

use super::*;

struct Member {
    monitor: Monitor,
    status: Status,
    disk: DiskWaits,
    clock: Duration,
    given: Vec<Finding>,
    lost_proposals: u64,
    is_frozen: bool,
    verdict: Verdict,
}

/// Member 1 leads.
struct Cluster {
    now: Duration,
    members: Vec<Member>,
    /// From, to.
    cut: BTreeSet<(u64, u64)>,
}

impl Cluster {
    fn of(size: u64) -> Self {
        let members = Configuration::new((1..=size).map(NodeId), []).unwrap();
        let member = |id| {
            let node = Node::new(config(id), Stored::new(members.clone())).unwrap();
            let mut status = node.status();
            status.leader = Some(NodeId(1));
            status.role = if id == 1 {
                RoleKind::Leader
            } else {
                RoleKind::Follower
            };
            status.last = EntryId::ZERO;
            Member {
                monitor: Monitor::new(secs(1), Duration::ZERO),
                status,
                disk: DiskWaits::default(),
                clock: secs(1_000_000),
                given: Vec::new(),
                lost_proposals: 0,
                is_frozen: false,
                verdict: Verdict::unknown(NodeId(id)),
            }
        };
        let mut cluster = Self {
            now: Duration::ZERO,
            members: (1..=size).map(member).collect(),
            cut: BTreeSet::new(),
        };
        cluster.pass(3);
        assert!(cluster.verdicts().all(|verdict| verdict.state == State::Well));
        cluster
    }

    fn at(&mut self, id: usize) -> &mut Member {
        &mut self.members[id - 1]
    }

    fn pass(&mut self, seconds: u64) {
        (0..4 * seconds).for_each(|_| self.tick());
    }

    fn tick(&mut self) {
        self.now += TICK;
        let (now, mut sent) = (self.now, Vec::new());
        for member in self.members.iter_mut().filter(|member| !member.is_frozen) {
            let sample = Sample {
                disk: member.disk.figures(now),
                findings: &member.given,
                lost_proposals: member.lost_proposals,
                ..Sample::new(&member.status, member.clock + now)
            };
            member.verdict = member.monitor.tick(now, &sample);
            let report = member.monitor.report().encode();
            sent.push((member.status.id, report));
        }
        for member in self.members.iter_mut().filter(|member| !member.is_frozen) {
            let id = member.status.id.0;
            for (from, report) in sent.iter().filter(|(from, _)| !self.cut.contains(&(from.0, id))) {
                member.monitor.receive(*from, report, now);
            }
        }
    }

    fn hang_disk(&mut self, id: usize) -> Started {
        let now = self.now;
        self.at(id).disk.begin(Operation::LogSync, now)
    }

    fn free_disk(&mut self, id: usize, started: Started) {
        let now = self.now;
        self.at(id).disk.end(started, now);
    }

    fn deliver(&mut self, from: u64, to: usize, report: &[u8]) {
        let now = self.now;
        self.at(to).monitor.receive(NodeId(from), report, now);
    }

    fn verdicts(&self) -> impl Iterator<Item = &Verdict> {
        self.members.iter().map(|member| &member.verdict)
    }

    /// The state and the causes, such as `degraded silent:3`.
    fn seen_by(&mut self, id: usize) -> String {
        let verdict = &self.at(id).verdict;
        let causes = verdict.findings.iter().map(|finding| {
            let member = finding
                .member
                .map_or(String::new(), |node| format!(":{}", node.0));
            format!(" {}{member}", finding.cause.name())
        });
        format!("{}{}", verdict.state.name(), causes.collect::<String>())
    }

    fn seen_by_all(&mut self) -> Vec<String> {
        (1..=self.members.len()).map(|id| self.seen_by(id)).collect()
    }
}

fn config(id: u64) -> Config {
    Config {
        id: NodeId(id),
        group: GroupId(1),
        kind: MemberKind::Full,
        session: Session(id),
        seed: id,
        election_ticks: 10,
        heartbeat_ticks: 2,
        leases: None,
        limits: Limits::default(),
    }
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn messages_are_signs_of_life_while_reports_are_lost() {
    let mut cluster = Cluster::of(2);
    cluster.cut.extend([(1, 2), (2, 1)]);
    for _ in 0..40 {
        let now = cluster.now;
        cluster.at(1).monitor.hear(NodeId(2), now);
        cluster.at(2).monitor.hear(NodeId(1), now);
        cluster.tick();
    }
    assert_eq!(cluster.seen_by_all(), ["unknown", "unknown"]);
}

#[test]
fn terms_without_a_commit_count_as_one_outage() {
    for has_commits in [false, true] {
        let mut cluster = Cluster::of(3);
        for term in 1..=10 {
            let status = &mut cluster.at(2).status;
            status.leader = Some(NodeId(1));
            status.last.index = Index(term);
            status.durable_index = Index(term);
            if has_commits {
                status.commit_index = Index(term);
                status.applied_index = Index(term);
            }
            cluster.tick();
            cluster.at(2).status.leader = None;
            cluster.tick();
        }
        let seen = cluster.seen_by(2);
        assert_eq!(seen.contains("no_leader:2"), !has_commits, "{seen}");
    }
}

/// Member 1 campaigns for one second, wins, and appends an entry that it cannot commit.
fn win_slow_election(cluster: &mut Cluster) {
    let status = &mut cluster.at(1).status;
    status.role = RoleKind::Candidate;
    status.leader = None;
    cluster.pass(1);

    let status = &mut cluster.at(1).status;
    status.role = RoleKind::Leader;
    status.leader = Some(NodeId(1));
    status.last.index = status.last.index.next();
    status.durable_index = status.last.index;
}

/// Each of the two is shorter than the timeout of 2.5 seconds.
#[test]
fn a_slow_election_and_a_slow_first_commit_count_as_one_wait() {
    let mut cluster = Cluster::of(1);
    win_slow_election(&mut cluster);
    cluster.pass(1);
    assert_eq!(cluster.seen_by(1), "unknown");
    cluster.pass(1);
    assert_eq!(cluster.seen_by(1), "failing uncommitted:1");
}

#[test]
fn an_election_does_not_hide_the_longer_wait_of_an_older_entry() {
    let mut cluster = Cluster::of(1);
    let status = &mut cluster.at(1).status;
    status.last.index = Index(1);
    status.durable_index = Index(1);
    cluster.pass(2);
    win_slow_election(&mut cluster);
    cluster.tick();
    assert_eq!(cluster.seen_by(1), "failing uncommitted:1");
}

#[test]
fn a_report_that_waited_during_a_pause_tells_no_time() {
    let mut cluster = Cluster::of(2);
    let waiting = cluster.at(1).monitor.report().encode();
    cluster.at(2).is_frozen = true;
    cluster.pass(600);
    cluster.deliver(1, 2, &waiting);
    cluster.at(2).is_frozen = false;
    for (seconds, offset) in [(0, None), (3, Some(0))] {
        cluster.tick();
        cluster.pass(seconds);
        assert_eq!(
            cluster.at(2).verdict.members[&NodeId(1)].clock_offset_millis,
            offset
        );
    }
}

#[test]
fn hung_disks_fail_their_members_and_a_majority_of_them_fails_all() {
    let mut cluster = Cluster::of(3);
    let hung = cluster.hang_disk(3);
    cluster.pass(2);
    assert_eq!(cluster.seen_by_all(), ["unknown"; 3]);
    cluster.pass(1);
    assert_eq!(
        cluster.seen_by_all(),
        [
            "degraded disk_hung:3",
            "degraded disk_hung:3",
            "failing disk_hung:3"
        ]
    );
    let _hung = cluster.hang_disk(2);
    cluster.pass(3);
    assert_eq!(
        cluster.seen_by_all(),
        ["failing no_majority disk_hung:2 disk_hung:3"; 3]
    );
    cluster.free_disk(3, hung);
    cluster.pass(1);
    assert!(
        !cluster.at(1).verdict.serves(),
        "one sync that ends at last proves nothing"
    );
    let quick = cluster.hang_disk(3);
    cluster.free_disk(3, quick);
    cluster.pass(1);
    assert_eq!(cluster.seen_by(1), "degraded disk_hung:2");
}

#[test]
fn a_slow_disk_and_a_hung_snapshot_are_named_and_fail_nobody() {
    let mut cluster = Cluster::of(3);
    for expected in ["well", "well", "degraded disk_slow:2"] {
        let (sync, now) = (cluster.hang_disk(2), cluster.now);
        cluster.at(2).disk.end(sync, now + Duration::from_millis(400));
        cluster.pass(1);
        assert_eq!(cluster.seen_by(2), expected);
    }
    let now = cluster.now;
    let _snapshot = cluster.at(3).disk.begin(Operation::Other, now);
    cluster.pass(3);
    assert_eq!(cluster.seen_by_all(), ["degraded disk_slow:2 disk_slow:3"; 3]);
}

#[test]
fn a_frozen_member_is_silent_and_blames_nobody_when_it_wakes() {
    let mut cluster = Cluster::of(3);
    let sync = cluster.hang_disk(3);
    cluster.at(3).is_frozen = true;
    for _ in 0..40 {
        cluster.tick();
        assert!(!cluster.seen_by(1).contains("link_cut"));
    }
    assert_eq!(cluster.seen_by_all()[..2], ["degraded silent:3"; 2]);
    cluster.at(3).is_frozen = false;
    cluster.tick();
    assert_eq!(cluster.seen_by(3), "unknown");
    cluster.free_disk(3, sync);
    let probe = cluster.hang_disk(3);
    cluster.free_disk(3, probe);
    for _ in 0..12 {
        cluster.tick();
        assert!(cluster.verdicts().all(|verdict| verdict.findings.is_empty()));
    }
    assert_eq!(cluster.seen_by_all(), ["well"; 3]);
}

#[test]
fn a_cut_link_fails_a_member_only_if_it_leads_to_the_leader() {
    for (cut, of_third, text) in [
        (
            &[(2, 3), (3, 2)][..],
            "degraded",
            "n2 is partitioned in both directions from n3",
        ),
        (
            &[(1, 3)],
            "failing",
            "n3 has a one-way partition: it receives no messages from n1",
        ),
        (
            &[(3, 1)],
            "failing",
            "n3 has a one-way partition: its messages do not reach n1",
        ),
    ] {
        let mut cluster = Cluster::of(3);
        cluster.cut.extend(cut);
        cluster.pass(4);
        let bystander = if cut.len() == 2 { 1 } else { 2 };
        assert_eq!(
            cluster.at(bystander).verdict.to_string(),
            format!("degraded: {text}")
        );
        assert!(cluster.at(1).verdict.serves() && cluster.at(2).verdict.serves());
        let seen = cluster.seen_by(3);
        assert!(seen.starts_with(&format!("{of_third} link_cut")), "{seen}");
    }
}

#[test]
fn a_follower_learns_of_a_lost_majority_that_it_cannot_see() {
    let mut cluster = Cluster::of(5);
    cluster.cut.extend([(3, 2), (4, 2), (5, 2)]);
    cluster.pass(4);
    assert!(cluster.at(2).verdict.serves());
    let _hung = [3, 4, 5].map(|id| cluster.hang_disk(id));
    cluster.pass(4);
    assert!(cluster.seen_by(2).starts_with("failing no_majority"));
}

#[test]
fn a_leader_without_a_majority_hands_over_only_to_a_voter_that_has_one() {
    let successor = |cut: &[(u64, u64)], hung: &[usize]| {
        let mut cluster = Cluster::of(5);
        cluster
            .cut
            .extend(cut.iter().flat_map(|&(a, b)| [(a, b), (b, a)]));
        let _hung: Vec<_> = hung.iter().map(|id| cluster.hang_disk(*id)).collect();
        cluster.pass(4);
        assert!((2..=5).all(|id| cluster.at(id).monitor.successor().is_none()));
        cluster.at(1).monitor.successor()
    };
    let bridged = [(1, 3), (1, 4), (2, 3), (2, 4)];
    assert_eq!(successor(&bridged, &[2]), Some(NodeId(5)));
    assert_eq!(successor(&bridged, &[]), None, "the leader commits");
    assert_eq!(successor(&bridged, &[5]), None, "the bridge cannot lead");
    let apart = [&bridged[..], &[(5, 3), (5, 4)]].concat();
    assert_eq!(successor(&apart, &[2]), None, "nobody could be elected");
    assert_eq!(successor(&[], &[2, 3, 4]), None, "nobody could commit");
}

#[test]
fn member_that_refuses_or_rejects_connections_is_down() {
    let mut cluster = Cluster::of(3);
    cluster.pass(10);
    cluster.at(2).is_frozen = true;
    cluster
        .at(3)
        .monitor
        .set_connection(NodeId(2), Connection::Refused);
    cluster.pass(3);
    assert_eq!(cluster.seen_by(3), "degraded down:2");
    let rejected = Connection::Rejected("it has no data".to_owned());
    cluster.at(3).monitor.set_connection(NodeId(2), rejected);
    cluster.pass(1);
    assert_eq!(cluster.seen_by(3), "degraded down:2");
}

#[test]
fn the_clock_that_differs_from_the_others_is_named() {
    for (clock, way) in [(1_000_360, "ahead of"), (999_640, "behind")] {
        let mut cluster = Cluster::of(3);
        cluster.at(2).clock = secs(clock);
        cluster.pass(1);
        let text = format!("degraded: n2 has a clock that is 6 minutes {way} the other members");
        assert!(cluster.verdicts().all(|verdict| verdict.to_string() == text));
    }
}

#[test]
fn a_late_report_is_no_wrong_clock() {
    let mut cluster = Cluster::of(2);
    let old = cluster.at(2).monitor.report().encode();
    cluster.pass(60);
    cluster.deliver(2, 1, &old);
    cluster.tick();
    assert_eq!(cluster.seen_by(1), "well");
}

#[test]
fn entries_that_wait_are_timed_from_the_oldest() {
    let mut cluster = Cluster::of(3);
    // The commit index grows all the time, and stays `delay` ticks behind.
    let mut run = |ticks: std::ops::Range<u64>, delay: u64| {
        for tick in ticks {
            for member in &mut cluster.members {
                let status = &mut member.status;
                status.last = EntryId::new(Index(tick), Term(1));
                status.durable_index = Index(tick);
                status.commit_index = status.commit_index.max(Index(tick.saturating_sub(delay)));
                status.applied_index = status.commit_index;
            }
            cluster.tick();
        }
        cluster.seen_by(2)
    };
    assert_eq!(run(0..100, 2), "well");
    assert_eq!(
        run(100..200, 12),
        "failing uncommitted:1 uncommitted:2 uncommitted:3"
    );
    assert_eq!(run(200..204, 0), "well");
}

#[test]
fn a_member_that_gets_no_entries_is_behind() {
    let mut cluster = Cluster::of(3);
    for id in [1, 2] {
        let status = &mut cluster.at(id).status;
        (status.commit_index, status.durable_index, status.applied_index) = (Index(7), Index(7), Index(7));
    }
    cluster.pass(4);
    assert_eq!(
        cluster.seen_by_all()[1..],
        ["degraded behind:3", "failing behind:3"]
    );
}

#[test]
fn a_member_that_loses_every_proposal_fails_until_its_clients_rest() {
    let mut cluster = Cluster::of(3);
    cluster.at(2).lost_proposals = 100;
    cluster.pass(6);
    assert_eq!(
        cluster.seen_by(2),
        "well",
        "one burst is what a lost message causes"
    );
    for _ in 0..4 {
        cluster.at(2).lost_proposals += 1;
        cluster.pass(1);
    }
    assert_eq!(
        cluster.seen_by_all()[..2],
        ["degraded uncommitted:2", "failing uncommitted:2"]
    );
    cluster.pass(5);
    assert_eq!(cluster.seen_by(2), "well");
}

#[test]
fn a_member_that_hears_nobody_suspects_itself() {
    let mut cluster = Cluster::of(3);
    cluster.cut.extend([(1, 3), (2, 3), (3, 1), (3, 2)]);
    cluster.pass(4);
    assert_eq!(cluster.seen_by(1), "degraded silent:3");
    assert_eq!(
        cluster.seen_by(3),
        "failing silent:1 silent:2 link_cut:3 no_leader:3"
    );
}

#[test]
fn an_election_is_doubt_and_a_long_one_a_failure() {
    let mut cluster = Cluster::of(1);
    cluster.at(1).status.leader = None;
    cluster.tick();
    assert_eq!(cluster.seen_by(1), "unknown");
    cluster.pass(3);
    assert_eq!(cluster.seen_by(1), "failing no_leader:1");
}

#[test]
fn a_certificate_is_named_everywhere_and_an_outdated_alarm_nowhere_else() {
    let of =
        |now| Finding::of_certificate(NodeId(2), "certificate", 0..=30 * 86_400, now, Effect::NotServing);
    assert_eq!(of(27 * 86_400), None);
    assert_eq!(
        of(30 * 86_400 + 20).unwrap().to_string(),
        "n2 has a certificate that expired 20 s ago"
    );
    assert_eq!(of(-1).unwrap().cause, Cause::CertificateInvalid);
    let mut cluster = Cluster::of(3);
    let alarm = Finding::new(NodeId(2), Cause::Alarm, Effect::WritesStop, "has an alarm");
    cluster.at(2).given = vec![of(29 * 86_400).unwrap(), alarm];
    cluster.pass(1);
    assert_eq!(cluster.seen_by(2), "failing alarm:2 certificate_ending:2");
    let text = cluster.at(1).verdict.to_string();
    assert_eq!(text, "degraded: n2 has a certificate that expires in 24 hours");
}

#[test]
fn a_trouble_that_comes_and_goes_is_logged_once_a_minute() {
    let finding = Finding::new(NodeId(1), Cause::DiskSlow, Effect::Warning, "is slow");
    let (bad, good) = (
        Verdict::of(NodeId(1), finding.clone()),
        Verdict::unknown(NodeId(1)),
    );
    let mut journal = Journal::default();
    let mut changes = |verdict, at| journal.changes(verdict, secs(at));
    assert_eq!(changes(&bad, 0), [Change::Began(finding.clone())]);
    assert_eq!(changes(&bad, 1), []);
    assert_eq!(changes(&good, 2), [Change::Ended(finding.clone())]);
    assert_eq!(
        [changes(&bad, 3), changes(&good, 4), changes(&bad, 5)],
        [[], [], []]
    );
    assert_eq!(changes(&bad, 60), [Change::Began(finding)]);
    assert_eq!(changes(&bad, 600), []);
}

#[test]
fn space_alarm_is_raised_only_without_a_quorum_that_has_space() {
    use space_alarm::AlarmDecision::{Clear, Keep, Raise};

    let full = |id| {
        vec![Finding::new(
            NodeId(id),
            Cause::DiskFull,
            Effect::Warning,
            "is full",
        )]
    };
    let mut cluster = Cluster::of(3);
    let members = cluster.at(1).status.configuration.clone();
    let decisions =
        |cluster: &Cluster| Vec::from_iter(cluster.verdicts().map(|it| space_alarm::decide(it, &members)));

    cluster.at(2).given = full(2);
    cluster.pass(1);
    assert_eq!(decisions(&cluster), [Clear, Clear, Clear]);

    cluster.at(3).given = full(3);
    cluster.pass(1);
    assert_eq!(decisions(&cluster), [Clear, Raise, Raise]);

    // A restarted member has not heard of the other full disk yet.
    cluster.at(2).monitor = Monitor::new(secs(1), cluster.now);
    cluster.tick();
    assert_eq!(decisions(&cluster), [Clear, Keep, Raise]);

    cluster.at(3).is_frozen = true;
    cluster.pass(5);
    assert_eq!(decisions(&cluster)[1], Raise);
    assert!(!space_alarm::should_clear_for(
        &cluster.at(1).verdict,
        &members,
        NodeId(3)
    ));

    cluster.at(2).given.clear();
    cluster.pass(1);
    assert_eq!(decisions(&cluster)[1], Clear);
    assert!(space_alarm::should_clear_for(
        &cluster.at(1).verdict,
        &members,
        NodeId(3)
    ));
}
