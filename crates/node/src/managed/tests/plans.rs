//! Tests for the plan with which intact data starts.

use super::late_mount::open_storage;
use super::*;

const CLUSTER: ClusterId = ClusterId(8);

/// If the operator keeps the old cluster, it may need this member's vote.
#[test]
fn refused_member_waits_until_the_new_cluster_is_gone() {
    let disk = MemDisk::new();
    let progress = open_storage(&disk, CLUSTER).progress_file();
    let mut process = Lifecycle::new("a", directory(&disk));
    process.on_started((CLUSTER, &status()), progress, Duration::from_secs(1), 0);
    let inputs = Inputs {
        wanted: Arc::new("a=h:1,b=h:2,c=h:3".parse().unwrap()),
        now: Duration::ZERO,
        fresh_id: NodeId(7),
        backup: Backup::Absent,
        expects_cluster: false,
    };
    assert!(process.on_stopped(Stop::Recovered("h:2".to_owned()), &inputs.wanted));
    assert_eq!(process.start().unwrap(), None);

    let peer_in = |cluster| {
        let answer = ProcessStatus::of_member("b", cluster, &status(), &inputs.wanted, true);
        Answers::from_iter([("h:2".to_owned(), answer)])
    };
    assert_eq!(process.decide(&inputs, &Answers::default()).unwrap(), None);
    assert_eq!(process.decide(&inputs, &peer_in(ClusterId(9))).unwrap(), None);
    assert!(matches!(
        process.decide(&inputs, &peer_in(CLUSTER)).unwrap(),
        Some(Next::Open(_))
    ));
}

#[test]
fn plan_does_not_apply_to_emptied_or_replaced_data() {
    let disk = MemDisk::new();
    drop(open_storage(&disk, CLUSTER));
    let mut process = Lifecycle::new("a", directory(&disk));
    let Some(Next::Open(plan)) = process.start().unwrap() else {
        panic!("intact data must start");
    };
    assert!(process.has_data_for(&plan));

    let other = MemDisk::new();
    process.mount(directory(&other));
    assert!(!process.has_data_for(&plan));
    drop(open_storage(&other, ClusterId(9)));
    assert!(!process.has_data_for(&plan));
}
