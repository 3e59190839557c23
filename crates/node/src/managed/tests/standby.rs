//! Tests for clusters with a standby site. The member named by the nth letter has ID n and the address `LETTER:1`.

use quorate_raft::{PeerMode, PeerStatus, RoleKind, Target};

use super::*;
use crate::codec::MemberContext;
use crate::codec::standby::marked;

const CLUSTER: ClusterId = ClusterId(8);
const NEW_ID: NodeId = NodeId(99);
const MINUTE: Duration = Duration::from_secs(60);

fn id(name: char) -> NodeId {
    NodeId(u64::from(name) - u64::from('a') + 1)
}

fn info(name: char) -> MemberInfo {
    MemberContext::at(name, format!("{name}:1")).into_info()
}

fn file(primary: &str, standby: &str) -> Wanted {
    let primary = primary.chars().map(|name| format!("{name}={name}:1\n"));
    let standby = standby.chars().map(|name| format!("{name}={name}:1 standby\n"));
    String::from_iter(primary.chain(standby)).parse().unwrap()
}

fn target(voters: &str, standbys: &str) -> Target {
    let voters = voters.chars().map(|name| (id(name), info(name)));
    Target::new(
        voters,
        standbys.chars().map(|name| (id(name), marked(info(name)))),
    )
    .unwrap()
}

fn assert_roles(actual: &Target, voters: &str, standbys: &str) {
    assert_eq!(actual.voters(), target(voters, standbys).voters());
    assert!(
        standbys
            .chars()
            .all(|name| site::is_planned_standby(actual, id(name)))
    );
}

/// A leader, and what it knows about the other processes.
struct Leader {
    reconciler: Reconciler,
    status: Status,
    wanted: Wanted,
    answers: Answers,
    now: Duration,
}

impl Leader {
    /// The first voter leads. All members are working and have the file `wanted`.
    fn new(voters: &str, standbys: &str, wanted: Wanted) -> Self {
        let names = || voters.chars().chain(standbys.chars());
        let own_id = id(names().next().unwrap());
        let replicating = PeerStatus {
            match_index: Index(11),
            next_index: Index(12),
            mode: PeerMode::Replicate,
            active: true,
        };
        let status = Status {
            id: own_id,
            role: RoleKind::Leader,
            leader: Some(own_id),
            progress: names().skip(1).map(|name| (id(name), replicating)).collect(),
            configuration: Arc::new(status().configuration.enter(&target(voters, standbys)).leave()),
            ..status()
        };
        let mut leader = Self {
            reconciler: Reconciler::new(&voters[..1], CLUSTER, Duration::from_secs(1)),
            status,
            wanted: wanted.clone(),
            answers: Answers::default(),
            now: Duration::ZERO,
        };
        for name in names() {
            leader.set_answer(name, id(name), &wanted);
        }
        leader
    }

    fn set_answer(&mut self, name: char, id: NodeId, wanted: &Wanted) {
        let status = Status {
            id,
            ..self.status.clone()
        };
        let answer = ProcessStatus::of_member(&name.to_string(), CLUSTER, &status, wanted, true);
        self.answers.0.insert(format!("{name}:1"), answer);
    }

    fn stop(&mut self, name: char) {
        self.answers.0.remove(&format!("{name}:1"));
        if let Some(peer) = self.status.progress.get_mut(&id(name)) {
            peer.active = false;
        }
    }

    fn start_empty(&mut self, name: char) {
        self.stop(name);
        let joiner = Joiner::new(&name.to_string(), NEW_ID, PriorData::Nothing);
        self.answers
            .0
            .insert(format!("{name}:1"), joiner.process_status(&self.wanted));
    }

    /// Runs a round that takes `duration`, and returns the proposal.
    fn round(&mut self, duration: Duration) -> Option<Target> {
        let polled = self
            .reconciler
            .addresses_to_poll(&self.status, &self.wanted, self.now);
        let mut answers = self.answers.clone();
        answers.0.retain(|address, _| polled.contains(address));
        self.now += duration;
        let action = self
            .reconciler
            .decide(&self.status, &self.wanted, &answers, self.now)?;
        let Action::Change(target) = action else {
            panic!("a leader decided on {action:?}");
        };
        Some(target)
    }

    fn switch_over(&mut self, site: Site) -> Option<Target> {
        self.reconciler.switch_over(site);
        self.round(ROUND)
    }

    fn warnings(&self) -> String {
        let findings = self
            .reconciler
            .findings(&self.status, &self.wanted, &self.answers, self.now);
        findings.into_iter().map(|finding| finding.detail).collect()
    }
}

#[test]
fn each_site_must_be_able_to_run_the_cluster() {
    for (text, problem) in [
        ("a=a:1 standby", "remove the keyword"),
        ("a=a:1, b=b:1, c=c:1 standby", "the primary site"),
        ("a=a:1, b=b:1 standby, c=c:1 standby", "the standby site"),
        ("a=a:1, b=b:1 standby witness", "are witnesses"),
        ("a=a:1, b=b:1 standby c=c:1", "line 1"),
    ] {
        let error = text.parse::<Wanted>().unwrap_err().to_string();
        assert!(error.contains(problem), "{text}: {error}");
    }
    let wanted: Wanted = "z=z:1, a=a:1 standby, b=b:1 standby, c=c:1 witness standby"
        .parse()
        .unwrap();
    assert_eq!(wanted.first_full_member().name, "z");
}

#[test]
fn checksum_and_mark_have_stable_encodings() {
    assert_eq!(file("a", "").checksum(), crc32c::crc32c(b"a=a:1 false\n"));
    assert_eq!(
        file("a", "b").checksum(),
        crc32c::crc32c(b"a=a:1 false\nb=b:1 false standby\n")
    );
    assert_eq!(
        &marked(marked(info('a'))).context[..],
        b"\x0a\x01a\x12\x03a:1\x18\x01"
    );
}

#[test]
fn healthy_cluster_is_idle_whichever_site_is_active() {
    for (voters, standbys) in [("abc", "d"), ("d", "abc")] {
        let mut leader = Leader::new(voters, standbys, file("abc", "d"));
        assert_eq!(leader.round(MINUTE), None);
        assert_eq!(leader.warnings(), "");
        assert!(
            leader
                .reconciler
                .addresses_to_poll(&leader.status, &leader.wanted, MINUTE)
                .is_empty()
        );
    }
}

#[test]
fn empty_member_of_the_inactive_site_joins_as_a_standby() {
    for (voters, standbys, joiner) in [("abc", "", 'd'), ("abc", "d", 'd'), ("d", "", 'a')] {
        let mut leader = Leader::new(voters, standbys, file("abc", "d"));
        leader.start_empty(joiner);
        assert_eq!(
            leader.round(MINUTE),
            target(voters, "").with_learner(NEW_ID, marked(info(joiner))).ok()
        );
    }
}

#[test]
fn unreachable_standby_is_kept_and_blocks_no_replacement() {
    let mut leader = Leader::new("abc", "d", file("abc", "d"));
    leader.stop('d');
    assert_eq!(leader.round(MINUTE), None);
    leader.start_empty('c');
    assert_eq!(
        leader.round(MINUTE),
        target("ab", "d").with_voter(NEW_ID, info('c')).ok()
    );
}

#[test]
fn old_id_of_a_standby_is_no_reason_to_drop_an_unreachable_newcomer() {
    let mut leader = Leader::new("abc", "d", file("abc", "d"));
    let pending = target("ab", "").with_voter(NEW_ID, info('c')).unwrap();
    let pending = pending.with_learner(NodeId(98), marked(info('d'))).unwrap();
    leader.status.configuration = Arc::new(leader.status.configuration.with_learning_voters(&pending));
    leader.stop('c');
    leader.stop('d');
    let progress = &mut leader.status.progress;
    progress.insert(NEW_ID, progress[&id('c')]);
    progress.insert(NodeId(98), progress[&id('b')]);
    assert_eq!(leader.round(MINUTE), None);
}

#[test]
fn standby_is_removed_only_by_a_stable_file_on_a_quorum() {
    let mut leader = Leader::new("abc", "d", file("abc", ""));
    assert_eq!(leader.round(ROUND), None);
    assert_eq!(leader.round(MINUTE), Some(target("abc", "")));
    for name in ['b', 'c'] {
        leader.set_answer(name, id(name), &file("abc", "d"));
    }
    assert_eq!(leader.round(MINUTE), None);
}

#[test]
fn no_file_promotes_a_standby_or_demotes_a_voter() {
    let sites = [
        "a", "d", "abc", "abd", "aef", "cef", "def", "abcd", "cdef", "abcdef",
    ];
    for primary in sites {
        let disjoint = sites
            .into_iter()
            .filter(|site| !site.contains(|name| primary.contains(name)));
        for standby in disjoint.chain([""]) {
            let mut leader = Leader::new("abc", "def", file(primary, standby));
            // An unreachable member makes the leader poll, and so learn that a quorum has its file.
            leader.stop('f');
            let before = target("abc", "def");
            if let Some(after) = leader.round(MINUTE) {
                assert!(
                    after.voters().is_subset(before.voters()),
                    "{primary}/{standby}: {after}"
                );
                assert!(
                    after.learners().is_subset(before.learners()),
                    "{primary}/{standby}: {after}"
                );
            }
        }
    }
}

#[test]
fn file_that_contradicts_the_roles_is_reported() {
    for wanted in [
        file("abc", ""),
        file("abcd", ""),
        file("abd", "c"),
        file("x", "y"),
    ] {
        let mut leader = Leader::new("d", "abc", wanted);
        assert_eq!(leader.round(MINUTE), None);
        assert!(leader.warnings().contains("is not applied"));
    }
}

#[test]
fn standby_does_not_gain_a_vote_under_a_new_name_and_address() {
    let wanted = file("abcx", "");
    let mut leader = Leader::new("abc", "d", wanted.clone());
    leader.stop('d');
    leader.set_answer('x', id('d'), &wanted);
    assert_eq!(leader.round(MINUTE), Some(target("abc", "")));
}

#[test]
fn switchover_swaps_the_roles_and_is_canceled_if_it_stalls() {
    for (voters, standbys, site) in [("abc", "def", Site::Standby), ("def", "abc", Site::Primary)] {
        let mut leader = Leader::new(voters, standbys, file("abc", "def"));
        assert_eq!(leader.switch_over(site.other()), None);
        let swapped = leader.switch_over(site).unwrap();
        assert_roles(&swapped, standbys, voters);

        leader.status.configuration = Arc::new(leader.status.configuration.with_learning_voters(&swapped));
        assert_eq!(leader.switch_over(site), None);
        assert_roles(&leader.round(MINUTE).unwrap(), voters, standbys);
    }
}

#[test]
fn switchover_needs_the_whole_new_site_and_is_not_remembered() {
    let mut leader = Leader::new("abc", "def", file("abc", "def"));
    leader.set_answer('f', id('f'), &file("abcdef", ""));
    assert_eq!(leader.switch_over(Site::Standby), None);
    leader.set_answer('f', id('f'), &file("abc", "def"));
    leader.stop('c');
    assert_eq!(leader.round(ROUND), None);
    assert!(leader.switch_over(Site::Standby).is_some());
    leader.stop('f');
    assert_eq!(leader.switch_over(Site::Standby), None);
}

#[test]
fn listed_standby_cannot_be_changed_manually() {
    let leader = Leader::new("abc", "d", file("abc", "d"));
    let check = |change: Result<Target, _>| {
        leader
            .wanted
            .check_change(&leader.status.configuration, &change.unwrap())
    };
    let present = || target("abc", "d");
    assert!(matches!(
        check(present().with_voter(id('d'), info('d'))),
        Err(ListConflict::Standby { .. })
    ));
    assert!(check(present().without(id('d'))).is_err());
    assert!(check(present().with_learner(id('d'), info('d'))).is_err());
    assert_eq!(check(present().with_learner(NEW_ID, info('x'))), Ok(()));
}

#[test]
fn bootstrap_waits_for_the_standby_but_omits_it() {
    let wanted = file("b", "a");
    let mut standby = Joiner::new("a", id('a'), PriorData::Nothing);
    let mut primary = Joiner::new("b", id('b'), PriorData::Nothing);
    let answer = |address: &str, joiner: &Joiner| {
        Answers::from_iter([(address.to_owned(), joiner.process_status(&wanted))])
    };

    let mut decision = primary.decide(&wanted, &Answers::default());
    assert!(matches!(decision, JoinDecision::Wait(Wait::ForAnswers(_))));
    for _ in 0..2 {
        assert!(matches!(
            standby.decide(&wanted, &answer("b:1", &primary)),
            JoinDecision::Wait(_)
        ));
        decision = primary.decide(&wanted, &answer("a:1", &standby));
    }
    assert!(
        matches!(decision, JoinDecision::Bootstrap(assignment) if assignment.members.is_at(&target("b", "")))
    );
}
