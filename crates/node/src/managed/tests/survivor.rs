//! Tests for a member whose `recover` line names an unreachable survivor.

use quorate_raft::Target;

use super::late_mount::open_storage;
use super::*;
use crate::managed::recovery::{RecoveryStage, RecoveryWatch};

const CLUSTER: ClusterId = ClusterId(8);

/// If the recovery is canceled, the old cluster may need this member's vote.
#[test]
fn unlisted_voter_waits_for_the_survivor_instead_of_exiting() {
    let disk = MemDisk::new();
    let progress = open_storage(&disk, CLUSTER).progress_file();
    let mut process = Lifecycle::new("a", directory(&disk));
    process.on_started((CLUSTER, &status()), progress, Duration::from_secs(1), 0);

    let wanted = "b=h:2,recover b 8 12@3".parse().unwrap();
    let actions = process.reconcile(&status(), &wanted, &Answers::default(), Duration::ZERO);
    assert!(actions.stop.is_some());
    assert!(process.on_stopped(Stop::Removed, &wanted));
    assert_eq!(process.start(&wanted).unwrap(), None);

    let canceled = "b=h:2".parse().unwrap();
    assert!(matches!(process.start(&canceled).unwrap(), Some(Next::Open(_))));
}

#[test]
fn plan_does_not_apply_to_emptied_or_replaced_data() {
    let disk = MemDisk::new();
    drop(open_storage(&disk, CLUSTER));
    let mut process = Lifecycle::new("a", directory(&disk));
    let Some(Next::Open(plan)) = process.start(&"a=h:1".parse().unwrap()).unwrap() else {
        panic!("intact data must start");
    };
    assert!(process.has_data_for(&plan));

    let other = MemDisk::new();
    process.mount(directory(&other));
    assert!(!process.has_data_for(&plan));
    drop(open_storage(&other, ClusterId(9)));
    assert!(!process.has_data_for(&plan));
}

/// A leftover member of an earlier cluster also has the survivor's address in its configuration.
#[test]
fn other_cluster_proves_the_recovery_only_if_it_has_a_leader() {
    let wanted: Wanted = "a=h:1,b=h:2,c=h:3,recover b 8 12@3".parse().unwrap();
    let listed = wanted.members().iter().map(WantedMember::info);
    let target = Target::new((1..).map(NodeId).zip(listed), []).unwrap();

    for (leader, expected) in [
        (None, RecoveryStage::Unknown),
        (Some(NodeId(3)), RecoveryStage::Done),
    ] {
        let peer = Status {
            id: NodeId(3),
            leader,
            configuration: Arc::new(status().configuration.enter(&target)),
            ..status()
        };
        let answer = ProcessStatus::of_member("c", ClusterId(9), &peer, &wanted, true);
        let answers = Answers::from_iter([("h:3".to_owned(), answer)]);
        let stage = RecoveryWatch::default().stage("a", CLUSTER, &wanted, &answers);
        assert_eq!(stage, expected);
    }
}
