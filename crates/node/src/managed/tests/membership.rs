//! Tests for member replacement across leader changes, renames, and manual membership changes.
//!
//! The *list* is the members file. A *newcomer* is a learner that becomes a voter once it has caught up. Dropping it
//! discards the data that it has fetched, so neither an election nor a lagging peer may cause that.

use quorate_raft::{PeerMode, PeerStatus, RoleKind, Target};

use super::*;
use crate::codec::MemberContext;

const CLUSTER: ClusterId = ClusterId(8);
const LIST: &str = "a=a:1,b=b:1,c=c:1";

fn info(name: &str) -> MemberInfo {
    MemberContext::at(name, format!("{name}:1")).into_info()
}

/// The members `a`, `b` and `c` with these ids.
fn target(ids: [u64; 3]) -> Target {
    Target::new(ids.map(NodeId).into_iter().zip(["a", "b", "c"].map(info)), []).unwrap()
}

fn settled() -> Configuration {
    status().configuration.enter(&target([1, 2, 3]))
}

/// Id 5 is replacing voter 3. Id 4 was an earlier attempt, and is still a learner.
fn replacing() -> Configuration {
    let first_attempt = settled().with_learning_voters(&target([1, 2, 4]));
    first_attempt.with_learning_voters(&target([1, 2, 5]))
}

/// The status of node 1 directly after its election.
fn new_leader(members: Configuration) -> Status {
    let presumed_active = PeerStatus {
        match_index: Index::ZERO,
        next_index: Index(12),
        mode: PeerMode::Probe,
        active: true,
    };
    let peers = members.members().into_iter().skip(1);
    Status {
        role: RoleKind::Leader,
        leader: Some(NodeId(1)),
        progress: peers.map(|node| (node, presumed_active)).collect(),
        configuration: Arc::new(members),
        ..status()
    }
}

/// The answer of node 2, which runs under `name` and has the same log as `status`.
fn answer_of_second(name: &str, status: &Status, list: &str, is_intact: bool) -> Answers {
    let own = Status {
        id: NodeId(2),
        ..status.clone()
    };
    let answer = ProcessStatus::of_member(name, CLUSTER, &own, &list.parse().unwrap(), is_intact);
    Answers::from_iter([("b:1".to_owned(), answer)])
}

/// The decision after a situation has lasted for a minute.
fn decide(status: &Status, list: &str, answers: &Answers) -> Option<Action> {
    let mut reconciler = Reconciler::new("a", CLUSTER, Duration::from_secs(1)).joined_at(Index(10));
    let wanted = list.parse().unwrap();
    reconciler.addresses_to_poll(status, &wanted, Duration::ZERO);
    reconciler.decide(status, &wanted, answers, Duration::from_secs(60))
}

#[test]
fn new_leader_reverses_a_replacement_only_if_the_old_voter_responds() {
    let mut status = new_leader(replacing());
    let answers = answer_of_second("b", &status, LIST, true);
    assert_eq!(decide(&status, LIST, &answers), None);
    status.progress.get_mut(&NodeId(3)).unwrap().match_index = Index(12);
    assert_eq!(
        decide(&status, LIST, &answers),
        Some(Action::Change(target([1, 2, 3])))
    );
}

#[test]
fn active_voter_is_kept_despite_a_duplicate_process_and_a_copy_of_its_directory() {
    let mut status = new_leader(settled());
    let wanted = LIST.parse().unwrap();
    let second = Status {
        id: NodeId(2),
        ..status.clone()
    };
    // An empty process answers at the address of node 2, and a copy of node 2 at another listed address.
    let duplicate = Joiner::new("b", NodeId(6), PriorData::Nothing).process_status(&wanted);
    let copy = ProcessStatus::of_member("c", CLUSTER, &second, &wanted, true);
    let answers = Answers::from_iter([("b:1".to_owned(), duplicate), ("c:1".to_owned(), copy)]);
    assert_eq!(decide(&status, LIST, &answers), None);

    status.progress.get_mut(&NodeId(2)).unwrap().active = false;
    assert_eq!(
        decide(&status, LIST, &answers),
        Some(Action::Change(target([1, 6, 3])))
    );
}

#[test]
fn unreachable_newcomer_is_dropped_only_if_it_blocks_another_change() {
    let mut status = new_leader(replacing());
    for (node, peer) in &mut status.progress {
        peer.active = *node == NodeId(2);
    }
    let list = "a=a:1,b=b:1,c=c:1,d=d:1";
    let mut answers = answer_of_second("b", &status, list, true);
    assert_eq!(decide(&status, list, &answers), None);

    let joiner = Joiner::new("d", NodeId(6), PriorData::Nothing);
    answers
        .0
        .insert("d:1".to_owned(), joiner.process_status(&list.parse().unwrap()));
    let grown = target([1, 2, 3]).with_voter(NodeId(6), info("d")).unwrap();
    assert_eq!(decide(&status, list, &answers), Some(Action::Change(grown)));
}

#[test]
fn newcomer_ignores_a_peer_that_has_not_seen_it_join() {
    let newcomer = Status {
        id: NodeId(5),
        configuration: Arc::new(Configuration::unknown()),
        last: EntryId::ZERO,
        ..status()
    };
    for (commit, gives_up) in [(9, false), (11, true)] {
        let peer = Status {
            commit_index: Index(commit),
            ..status()
        };
        let action = decide(&newcomer, LIST, &answer_of_second("b", &peer, LIST, true));
        assert_eq!(matches!(action, Some(Action::GiveUp)), gives_up, "{commit}");
    }
}

#[test]
fn rename_is_recorded_once_the_list_and_the_process_agree() {
    let status = new_leader(settled());
    let renamed = "a=a:1,x=b:1,c=c:1";
    let decision = |name, list| decide(&status, list, &answer_of_second(name, &status, list, true));
    assert_eq!(decision("b", renamed), None);
    assert_eq!(decision("x", LIST), None);
    let Some(Action::Change(target)) = decision("x", renamed) else {
        panic!("the new name is not recorded");
    };
    assert_eq!(
        MemberContext::of(&target.info()[&NodeId(2)]),
        MemberContext::at("x", "b:1")
    );
}

#[test]
fn only_attempts_between_the_voters_data_and_the_newest_are_superseded() {
    let cases: [(&[u64], bool, &[&str]); 5] = [
        (&[3, 10], true, &[]),
        (&[3, 10, 11, 4], true, &["set-aside/2", "set-aside/3"]),
        (&[3, 10, 11, 4], false, &[]),
        (&[9, 3, 10, 4], true, &["set-aside/3"]),
        (&[10, 11, 4], true, &["set-aside/2"]),
    ];
    for (ids, is_intact, expected) in cases {
        let disk = MemDisk::new();
        let directory = directory(&disk);
        for (number, id) in (1..).zip(ids) {
            let path = format!("set-aside/{number}");
            write_node_files(&disk, &path, "old");
            let owner = Identity {
                cluster: CLUSTER,
                node: NodeId(*id),
                incarnation: Incarnation(9),
            };
            identity::write(directory.subdirectory(Path::new(&path)).as_ref(), owner).unwrap();
        }
        let assignment = Assignment {
            cluster: CLUSTER,
            node: NodeId(5),
            members: replacing(),
        };
        let answers = answer_of_second("b", &status(), LIST, is_intact);
        let expected = Vec::from_iter(expected.iter().map(Path::new));
        assert_eq!(
            old_data::superseded(&directory, &assignment, &answers),
            expected,
            "{ids:?}"
        );
    }
}

#[test]
fn manual_change_is_refused_only_if_it_contradicts_the_list() {
    let wanted: Wanted = "a=a:1,b=moved:1,d=d:1".parse().unwrap();
    let present = || target([1, 2, 3]);
    let moved = MemberContext::at("b", "moved:1").into_info();
    for (change, advice) in [
        (present().with_voter(NodeId(9), info("x")), Some("Add NAME=x:1")),
        (present().with_voter(NodeId(9), info("d")), Some("Start \"d\"")),
        (present().with_learner(NodeId(9), info("d")), Some("Start \"d\"")),
        (
            present().with_learner(NodeId(1), info("a")),
            Some("would add \"a\" again"),
        ),
        (present().without(NodeId(2)), Some("would add \"b\" again")),
        (
            present().with_voter(NodeId(1), info("x")),
            Some("address of \"a\""),
        ),
        (present().with_learner(NodeId(9), info("x")), None),
        (present().with_voter(NodeId(2), moved), None),
        (present().without(NodeId(3)), None),
    ] {
        let change = change.unwrap();
        match (wanted.check_change(&settled(), &change), advice) {
            (Ok(()), None) => {}
            (Err(conflict), Some(advice)) if conflict.to_string().contains(advice) => {}
            (outcome, _) => panic!("{change}: {outcome:?}"),
        }
    }
}
