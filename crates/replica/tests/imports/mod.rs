//! Importing a database on one member, and comparing the members' database engines.

mod protocol;
mod store;

use std::path::Path;
use std::{fs, io};

use quorate::health::Cause;
use quorate::managed::{Managed, Wanted};
use quorate::members::MemberContext;
use quorate::{Config, LocalNetwork, NodeId, ReplicaOf, Typed};
use quorate_node::codec::Origin;
use quorate_node::storage::origin;

use crate::common::{Cluster, Scratch, assert_says, eventually, local_config, logged, until};
use store::{App, CORRUPT};

type Members = Cluster<Typed<App>>;

fn cluster() -> Members {
    Cluster::prepare_for(4, 3, |config| config, |config| config.start().unwrap())
}

fn import(cluster: &Members, node: u64, values: &[u8]) {
    cluster
        .config(node)
        .machine(App::importing(values))
        .bootstrap()
        .unwrap();
}

fn start(cluster: &mut Members, nodes: &[u64]) {
    for node in nodes {
        cluster.start_node(*node);
    }
}

async fn wipe(cluster: &mut Members, node: u64) {
    cluster.stop_node(node).await;
    fs::remove_dir_all(cluster.data_dir(node)).unwrap();
}

async fn all_hold(cluster: &Members, values: &[u8]) {
    for node in cluster.nodes.values() {
        assert!(node.read(()).await.unwrap() == values);
    }
}

async fn reports(node: &ReplicaOf<App>, text: &str) {
    until(text, async || {
        node.health()
            .findings
            .iter()
            .any(|it| it.to_string().contains(text))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_members_wait_for_the_import_even_for_local_reads() {
    let mut cluster = cluster();
    start(&mut cluster, &[2, 3]);
    let reader = cluster.node(2).clone();
    let early_read = tokio::spawn(async move { reader.read_local(()).await });
    reports(cluster.node(2), "n2 has had no leader").await;
    reports(cluster.node(2), "n2 is waiting for n1, which may have imported").await;
    logged(&["awaiting_import", "is waiting for n1"]).await;
    cluster.stop_node(3).await;
    cluster.start_node(3);

    let values = vec![7; 1 << 20];
    import(&cluster, 1, &values);
    cluster.start_node(1);
    all_hold(&cluster, &values).await;
    assert!(early_read.await.unwrap().unwrap() == values);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_know_of_an_import_elect_no_leader_without_it() {
    let mut cluster = cluster();
    import(&cluster, 1, b"a");
    // This is the state after all members crash between their first handshakes and the first election.
    for node in 1..=3 {
        cluster.start_node(node);
        cluster.stop_node(node).await;
    }
    let file = |node| cluster.data_dir(node).join(origin::FILE);
    for node in 2..=3 {
        fs::copy(file(1), file(node)).unwrap();
    }
    start(&mut cluster, &[2, 3]);
    cluster.all_have_met().await;
    reports(cluster.node(2), "n2 has had no leader").await;
    reports(cluster.node(2), "n2 is waiting to receive the database").await;
    cluster.start_node(1);
    all_hold(&cluster, b"a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_member_is_refused_with_another_import_and_joins_without_the_importer() {
    let mut cluster = cluster();
    import(&cluster, 1, b"a");
    import(&cluster, 3, b"b");
    start(&mut cluster, &[1, 2]);
    all_hold(&cluster, b"a").await;
    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    start(&mut cluster, &[2, 3]);
    for node in 2..=3 {
        reports(cluster.node(node), "bootstrapped with different data").await;
    }
    wipe(&mut cluster, 3).await;
    cluster.start_node(3);
    all_hold(&cluster, b"a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn same_import_on_all_members_works_with_or_without_a_recorded_origin() {
    let mut cluster = cluster();
    for node in 1..=3 {
        import(&cluster, node, b"a");
    }
    fs::remove_file(cluster.data_dir(3).join(origin::FILE)).unwrap();
    start(&mut cluster, &[1, 2, 3]);
    cluster.all_have_met().await;
    all_hold(&cluster, b"a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_an_import_starts_once_all_members_run() {
    let mut cluster = cluster();
    start(&mut cluster, &[1, 2, 3]);
    all_hold(&cluster, b"").await;
    let recorded = fs::read_to_string(cluster.data_dir(1).join(origin::FILE));
    assert_eq!(recorded.ok(), origin::format(Origin::Empty));
}

#[tokio::test(flavor = "multi_thread")]
async fn majority_that_assumes_no_import_starts_and_refuses_a_late_import() {
    let mut cluster = cluster();
    cluster.start_from(cluster.config(1).assume_no_import());
    cluster.start_node(2);
    all_hold(&cluster, b"").await;
    import(&cluster, 3, b"a");
    cluster.start_node(3);
    reports(cluster.node(3), "its peer with an empty database").await;
    wipe(&mut cluster, 3).await;
    cluster.start_node(3);
    all_hold(&cluster, b"").await;
}

/// Wipes member 1 of a cluster that holds "a", and replaces it as the manual describes.
async fn replace_wiped_member(cluster: &mut Members, refusal: &str) {
    start(cluster, &[1, 2, 3]);
    all_hold(cluster, b"a").await;
    cluster.all_have_met().await;
    wipe(cluster, 1).await;
    let refused = cluster.config(1).start::<App>().unwrap_err();
    assert_says(refused, &["has already been part of the cluster"]);

    // A node that reaches no peer at its start is rejected by them later.
    cluster.stop_node(2).await;
    cluster.stop_node(3).await;
    start(cluster, &[1, 2, 3]);
    reports(cluster.node(1), refusal).await;
    assert_eq!(cluster.status(1).await.term.0, 0);
    cluster.stop_node(1).await;

    let peers = [2, 3, 4].map(|node| (node, cluster.address(node)));
    cluster.start_from(cluster.config(4).peers(peers).join());
    let info = MemberContext::at("", cluster.address(4)).into_info();
    cluster.node(2).replace(NodeId(1), NodeId(4), info).await.unwrap();
    all_hold(cluster, b"a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_member_of_an_imported_or_restored_cluster_is_refused_and_replaced() {
    let mut imported = cluster();
    import(&imported, 1, b"a");
    replace_wiped_member(&mut imported, "has lost its data").await;
    let backup = imported.data_dir(9);
    imported.node(2).backup(&backup).await.unwrap();

    let mut restored = cluster();
    for node in 1..=3 {
        restored.config(node).restore(&backup).unwrap();
    }
    replace_wiped_member(&mut restored, "cluster ID mismatch").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn managed_cluster_imports_on_its_first_member_and_replaces_it_after_a_wipe() {
    let mut cluster = cluster();
    let lines = (1..=3).map(|node| format!("m{node}={}", cluster.address(node)));
    let wanted: Wanted = Vec::from_iter(lines).join("\n").parse().unwrap();
    let member = |node: u64| Managed::new(format!("m{node}"), wanted.clone());
    let launch = |config: Config| {
        let managed = member(config.node.0);
        tokio::spawn(async move { managed.start(&config, Typed::<App>::default).await.unwrap() })
    };
    let import = |node| member(node).bootstrap(cluster.config(node).machine(App::importing(b"a")));
    assert_says(import(2).unwrap_err(), &["only member \"m1\" can import"]);
    let second = launch(cluster.config(2));
    let third = launch(cluster.config(3));
    import(1).unwrap();
    for (id, starting) in (1..).zip([launch(cluster.config(1)), second, third]) {
        let node = starting.await.unwrap();
        assert_eq!(node.read_local(()).await.unwrap(), b"a");
        cluster.nodes.insert(id, node);
    }
    until("all members vote", async || {
        let members = cluster.status(2).await.configuration;
        members.voters().len() == 3 && members.outgoing().is_empty()
    })
    .await;
    all_hold(&cluster, b"a").await;

    wipe(&mut cluster, 1).await;
    let repeated = member(1).bootstrap(cluster.config(1).machine(App::importing(b"outdated")));
    assert_says(repeated.unwrap_err(), &["would create a second cluster"]);
    let replacement = launch(cluster.config(1)).await.unwrap();
    assert_eq!(replacement.read_local(()).await.unwrap(), b"a");
}

fn alone(data_dir: &Path) -> Config {
    let mut config = Config::new(1).peers([(1, "127.0.0.1:0")]).data_dir(data_dir);
    config.request_timeout = crate::common::TIMEOUT;
    config
}

#[test]
fn rejected_import_changes_nothing() {
    let root = Scratch::new();
    for data_dir in [root.path(), &root.path().join("missing")] {
        let mut unsupported = App::importing(b"a");
        unsupported.store.on_import = Some(Box::new(|_| Err(io::Error::other("bad schema"))));
        for (app, reason) in [(unsupported, "bad schema"), (App::importing(CORRUPT), "bad page")] {
            assert_says(alone(data_dir).machine(app).bootstrap().unwrap_err(), &[reason]);
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        }
    }
}

#[test]
fn used_directory_is_refused_before_the_database_is_read() {
    let root = Scratch::new();
    alone(root.path())
        .machine(App::importing(b"a"))
        .bootstrap()
        .unwrap();
    let mut app = App::importing(b"b");
    app.store.on_import = Some(Box::new(|_| panic!("the import has started")));
    assert_says(
        alone(root.path()).machine(app).bootstrap().unwrap_err(),
        &["already contains node data"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_import_blocks_startup_and_is_cleaned_up_by_the_next_import() {
    for name in ["existing", "missing"] {
        let root = Scratch::new();
        let original = root.path().join("original");
        let crashed = root.path().join("crashed");
        fs::create_dir_all(original.join("existing")).unwrap();
        let first = alone(&original.join(name));
        let second = alone(&crashed.join(name));
        let mut app = App::importing(b"a");
        app.store.on_import = Some(Box::new(move |_| quorate_wal::copy_folder(&original, &crashed)));
        first.machine(app).bootstrap().unwrap();

        assert_says(second.clone().start::<App>().unwrap_err(), &["was interrupted"]);
        second.machine(App::importing(b"b")).bootstrap().unwrap();
        for leftover in ["import-scratch", "unfinished-restore", "../missing.restoring"] {
            assert!(!second.data_dir.join(leftover).exists(), "{leftover}");
        }
        let node = second.start::<App>().unwrap();
        assert_eq!(node.read(()).await.unwrap(), b"b");
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_reports_a_different_engine_until_the_member_is_upgraded() {
    let network = LocalNetwork::new();
    let start = |node, engine| {
        let mut app = App::default();
        app.store.engine = engine;
        local_config(node, 1..=4)
            .machine(app)
            .start_local(&network)
            .unwrap()
    };
    let outdated = start(1, Some("Test 1"));
    let others = [start(2, Some("Test 2")), start(3, Some("Test 2")), start(4, None)];
    assert_eq!(outdated.read(()).await.unwrap(), b"");
    for node in others.iter().chain([&outdated]) {
        reports(node, "n1 runs Test 1, which differs from Test 2 on n3").await;
    }
    outdated.shutdown().await;
    let upgraded = start(1, Some("Test 2"));
    let health = eventually("all members report", || async {
        Some(upgraded.health()).filter(|it| it.members.values().filter(|it| it.has_report).count() == 4)
    })
    .await;
    assert!(health.findings.iter().all(|it| it.cause != Cause::EngineDiffers));
    for node in others.iter().chain([&upgraded]) {
        node.shutdown().await;
    }
}
