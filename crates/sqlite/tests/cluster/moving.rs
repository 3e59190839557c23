//! Moving a cluster from the `sqlite.rs` example of release 0.2.1 to this crate, and back.

use quorate::blocking::wait;
use rusqlite::Connection;

use super::app::{ADD_NOTE, COUNT_NOTES, EXTERNAL_INDEX, New, Old, SET_METADATA};
use super::harness::{Build, Cluster, IDS, assert_contains};
use super::reconcile_third;

#[test]
fn old_data_directories_and_backups_open() {
    let mut cluster = Cluster::new();
    let [node, ..] = cluster.start_all::<Old>();
    // The old adapter cannot restore its own backup of this index.
    cluster.write(1, &[EXTERNAL_INDEX, ADD_NOTE].join(";"));
    let without_metadata = cluster.contents();
    cluster.stop(3);
    cluster
        .config(3)
        .machine(Old::default())
        .backup(cluster.path("offline"))
        .unwrap();
    wait(node.backup(cluster.path("online"))).unwrap();
    for name in ["online", "offline"] {
        assert_eq!(
            Cluster::restored::<New>(&cluster.path(name)).contents(),
            without_metadata
        );
    }

    cluster.write(1, SET_METADATA);
    let expected = cluster.contents();
    cluster.stop(1);
    cluster.stop(2);
    cluster.start_all::<New>();
    assert_eq!(cluster.contents(), expected);
}

/// Restarts the members one at a time, with writes during each restart and a state comparison after it.
fn roll<S: Build>(cluster: &mut Cluster, order: [u64; 3]) {
    for id in order {
        cluster.stop(id);
        cluster.write(id % 3 + 1, ADD_NOTE);
        cluster.start::<S>(id);
        cluster.write(id, "INSERT INTO tags VALUES ('blue')");
        cluster.await_comparison();
        cluster.contents();
    }
}

/// Returns a cluster of build `S` whose member 3, which runs the old adapter, is stopped and needs a snapshot.
fn cluster_with_third_behind<S: Build>() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start_all::<Old>();
    cluster.contents();
    cluster.start::<S>(1);
    cluster.start::<S>(2);
    cluster.stop(3);
    cluster.write(1, &[ADD_NOTE, SET_METADATA].join(";"));
    // A second segment, which a snapshot with rows merges with the first.
    cluster.write(1, "INSERT INTO tags VALUES ('blue')");
    cluster.compact_logs();
    cluster
}

fn old_cluster_whose_third_member_differs() -> Cluster {
    let mut cluster = cluster_with_third_behind::<Old>();
    cluster.start::<Old>(3);
    assert_eq!(
        IDS.map(|id| cluster.select(id, "PRAGMA user_version")),
        ["7", "7", "0"]
    );
    cluster.await_comparison();
    cluster
}

#[test]
fn members_that_differ_move_and_roll_back_after_their_metadata_is_set() {
    let mut cluster = old_cluster_whose_third_member_differs();
    cluster.write(1, SET_METADATA);
    roll::<New>(&mut cluster, [3, 1, 2]);
    roll::<Old>(&mut cluster, [1, 2, 3]);
    assert_eq!(cluster.select(3, COUNT_NOTES), "7");
    assert_eq!(cluster.select(3, "PRAGMA user_version"), "7");
}

#[test]
fn member_that_still_differs_stops_alone_and_is_repaired_by_reconciling() {
    let mut cluster = old_cluster_whose_third_member_differs();
    cluster.start_all::<New>();
    cluster.write(1, ADD_NOTE);
    assert_contains(cluster.await_failure(3), "differs in");
    cluster.write(1, ADD_NOTE);
    reconcile_third(&mut cluster);

    // The old adapter can also open a database that was installed from an image.
    cluster.start::<Old>(3);
    cluster.write(3, ADD_NOTE);
    cluster.contents();
}

#[test]
fn new_member_installs_the_snapshot_of_an_old_one() {
    let mut cluster = cluster_with_third_behind::<Old>();
    cluster.start::<New>(3);
    assert_eq!(cluster.select(3, COUNT_NOTES), "1");
    assert_eq!(cluster.select(3, "PRAGMA user_version"), "0");
    cluster.await_comparison();
    cluster.await_finding(3, "cannot compare its state");

    // The two adapters must agree on the effect of `ANALYZE`, although only the old one analyzes the node's own table.
    cluster.write(1, SET_METADATA);
    cluster.contents();
    cluster.start_all::<New>();
    cluster.await_comparison();
}

#[test]
fn old_member_stops_at_the_snapshot_of_a_new_one_until_it_is_moved() {
    let mut cluster = cluster_with_third_behind::<New>();
    cluster.start::<Old>(3);
    assert_contains(cluster.await_failure(3), "upgrade this member");
    cluster.write(1, ADD_NOTE);
    cluster.start::<New>(3);
    cluster.await_comparison();
    cluster.contents();
}

#[test]
fn old_member_does_not_decide_between_new_members_that_differ() {
    let mut cluster = old_cluster_whose_third_member_differs();
    cluster.start::<New>(3);
    cluster.start::<New>(2);
    cluster.write(1, ADD_NOTE);
    cluster.await_finding(2, "waiting for state hashes");
    assert_eq!(IDS.map(|id| cluster.select(id, COUNT_NOTES)), ["2"; 3]);

    cluster.start::<New>(1);
    assert_contains(cluster.await_failure(3), "differs in");
}

/// Restarts all members with the crate, after giving each database another `user_version`.
fn restart_with_different_headers(cluster: &mut Cluster) {
    for id in IDS {
        cluster.stop(id);
        let path = cluster.path(&format!("{id}/quorate-store/state.db"));
        let db = Connection::open(path).expect("the database exists");
        db.execute_batch(&format!("PRAGMA user_version = {id}"))
            .expect("the database is writable");
    }
    cluster.start_all::<New>();
}

#[test]
fn members_that_all_differ_keep_serving_until_their_metadata_is_set() {
    let mut cluster = Cluster::new();
    cluster.start_all::<Old>();
    cluster.await_comparison();
    restart_with_different_headers(&mut cluster);
    cluster.write(1, ADD_NOTE);
    cluster.await_finding(1, "run a command that sets");
    // The members also keep serving after a restart from a snapshot.
    cluster.compact_logs();
    restart_with_different_headers(&mut cluster);
    cluster.await_finding(1, "run a command that sets");
    assert_eq!(IDS.map(|id| cluster.select(id, COUNT_NOTES)), ["1"; 3]);

    cluster.write(1, SET_METADATA);
    cluster.await_no_finding(1, "differ");
    cluster.contents();

    // Once the members have agreed, the same difference counts as divergence.
    restart_with_different_headers(&mut cluster);
    assert_contains(cluster.await_any_failure(), "differs in");
}
