//! Tests for the plan with which intact data starts.

use super::late_mount::open_storage;
use super::*;

const CLUSTER: ClusterId = ClusterId(8);

/// The other members may not have learned of the replacement yet.
#[test]
fn replaced_member_does_not_return_to_its_cluster() {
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
    crate::succession::replacement::record(&disk, CLUSTER).unwrap();
    assert!(process.on_stopped(Stop::Replaced, &inputs.wanted));
    assert_eq!(process.start().unwrap(), None);

    let peer_in = |cluster| {
        let answer = ProcessStatus::of_member("b", cluster, &status(), &inputs.wanted, true);
        Answers::from_iter([("h:2".to_owned(), answer)])
    };
    assert_eq!(process.decide(&inputs, &Answers::default()).unwrap(), None);
    assert_eq!(process.decide(&inputs, &peer_in(ClusterId(9))).unwrap(), None);
    assert_eq!(process.decide(&inputs, &peer_in(CLUSTER)).unwrap(), None);
}

#[test]
fn joiner_follows_an_unlisted_node_only_if_it_has_the_same_members_file() {
    let inputs = Inputs {
        wanted: Arc::new("d=h:4,e=h:5,f=h:6".parse().unwrap()),
        now: Duration::ZERO,
        fresh_id: NodeId(3),
        backup: Backup::Absent,
        expects_cluster: false,
    };
    let mut process = Lifecycle::new("d", directory(&MemDisk::new()));
    assert_eq!(process.start().unwrap(), None);
    assert_eq!(process.addresses_to_poll(&inputs), ["h:5", "h:6"]);
    process.on_inquiry("h:1".to_owned());
    assert_eq!(process.addresses_to_poll(&inputs), ["h:5", "h:6", "h:1"]);

    // The configuration in this status includes the joiner's ID.
    let mut decide = |wanted: &Wanted| {
        let answer = ProcessStatus::of_member("a", CLUSTER, &status(), wanted, true);
        let answers = Answers::from_iter([("h:1".to_owned(), answer)]);
        process.decide(&inputs, &answers).unwrap()
    };
    assert_eq!(decide(&"a=h:1,b=h:2,d=h:4".parse().unwrap()), None);
    assert!(matches!(decide(&inputs.wanted), Some(Next::Join(_))));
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
