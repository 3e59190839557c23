//! Starts after the first one: the ids come from the data directory, and the other members from the log.

use std::io::ErrorKind;
use std::net::TcpStream;

use quorate_server::{ClusterState, InitialCluster, Server, ServerConfig, Url};

use tokio::net::TcpListener;

use crate::harness::{
    Cluster, Scratch, TIMEOUT, check_says, eventually, name_only_itself, own_host, own_url, peer_url,
    refusal_of,
};

/// Stops a member, starts it with a changed configuration, and checks that it gets the writes made meanwhile.
async fn restart_with(cluster: &mut Cluster, member: usize, change: impl FnOnce(&mut ServerConfig)) {
    let id = cluster.id(member);
    cluster.stop(member).await;
    let other = (0..3).find(|other| *other != member).unwrap();
    cluster.client(other).put_again_and_again("meanwhile", "1").await;
    cluster.change(member, change);
    cluster.restart_ready(member).await;
    assert_eq!(cluster.id(member), id);
    assert!(cluster.client(member).get("meanwhile").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_said_of_the_cluster_counts_at_the_first_start_only() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(0).put("a", "1").await;
    restart_with(&mut cluster, 0, |config| {
        config.initial_cluster_token = "another".to_owned()
    })
    .await;
    restart_with(&mut cluster, 1, |config| {
        config.initial_cluster = InitialCluster::default()
    })
    .await;
    restart_with(&mut cluster, 2, |config| {
        let (x, y) = (own_url(), own_url().with_scheme(quorate_server::Scheme::Https));
        config.initial_cluster = format!("x={x},y={y}").parse().unwrap();
        config.initial_witnesses = ["z".to_owned()].into();
        config.name = "renamed".to_owned();
    })
    .await;
    let listed = cluster.client(0).members().await;
    let mut names: Vec<&str> = listed.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["m1", "m2", "renamed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_lost_its_first_snapshot_does_not_lead_alone() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(2).put("a", "1").await;
    cluster.stop(2).await;
    cluster.change(2, |config| {
        std::fs::remove_dir_all(config.data_dir.join("snapshots")).unwrap();
        name_only_itself(config);
    });
    cluster.restart(2).await;
    // A lone voter would have elected itself before it could hear from the others.
    eventually("the member knows a leader", async || {
        cluster.server(2).has_leader()
    })
    .await;
    assert!(!cluster.server(2).is_leader());
}

/// Starts a member like `kubeadm upgrade`: with the flags of its first start, which list the members of that
/// time.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joined_later_starts_as_a_first_one_would() {
    let mut cluster = Cluster::start(2).await;
    let joining = cluster.room("m3");
    cluster.client(0).add_voter(peer_url(&joining)).await.unwrap();
    let joined = cluster.join_ready(joining).await;
    restart_with(&mut cluster, joined, |config| {
        config.initial_cluster_state = ClusterState::New;
    })
    .await;
    restart_with(&mut cluster, joined, name_only_itself).await;
}

/// Its unit says `--initial-cluster-state new`, as that of the member that it replaces.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_joins_whatever_its_settings_call_the_cluster() {
    let mut cluster = Cluster::start(2).await;
    cluster.client(0).put("a", "1").await;
    let mut joining = cluster.room("m3");
    joining.initial_cluster_state = ClusterState::New;
    cluster.client(0).add_voter(peer_url(&joining)).await.unwrap();
    let joined = cluster.join(joining).await;
    let ready = tokio::time::timeout(TIMEOUT, cluster.server(joined).ready());
    ready.await.expect("it belongs to the cluster that added it");
    assert!(cluster.client(joined).get("a").await.is_some());

    // It lost its directory, and its unit is the one with which it joined.
    cluster.stop(joined).await;
    let mut config = cluster.config(joined).clone();
    config.initial_cluster_state = ClusterState::Existing;
    std::fs::remove_dir_all(&config.data_dir).unwrap();
    check_says(
        refusal_of(config).await,
        &["this member has lost its data", "quorate recover --data-dir"],
    );
}

/// New members that start together ask each other, and none of them can answer yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_still_asks_the_others_refuses_their_connections() {
    let cluster = Cluster::start(1).await;
    let host = own_host();
    let other = TcpListener::bind((host.as_str(), 0)).await.unwrap();
    let mut config = cluster.room("m2");
    let own = config.listen_peer_urls[0].clone();
    config.initial_cluster_state = ClusterState::New;
    name_only_itself(&mut config);
    let port = other.local_addr().unwrap().port();
    config.initial_cluster.insert("m3", Url::new(&host, port));

    let mut starting = tokio::spawn(Server::start(config));
    let asked = tokio::select! {
        started = &mut starting => panic!("it asks first: {:?}", started.unwrap().map(drop)),
        asked = other.accept() => asked.unwrap(),
    };
    let connected = TcpStream::connect(own.authority());
    assert_eq!(connected.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    drop(asked);
    let _server = starting.await.unwrap().unwrap();
    TcpStream::connect(own.authority()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_moves_to_another_address() {
    let mut cluster = Cluster::start(3).await;
    let url = own_url();
    let mut client = cluster.client(0);
    client.update(cluster.id(2), &[&url.to_string()]).await.unwrap();
    restart_with(&mut cluster, 2, |config| {
        config.listen_peer_urls = vec![url.clone()];
        config.initial_advertise_peer_urls = vec![url];
    })
    .await;
    // The member is needed for a majority, so a write proves that the others reach it.
    cluster.stop(0).await;
    cluster.client(1).put_again_and_again("b", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_another_program_is_refused() {
    let dir = Scratch::new();
    std::fs::create_dir_all(dir.path().join("member/wal")).unwrap();
    let mut config = ServerConfig::new("a", dir.path());
    (config.listen_client_urls, config.listen_peer_urls) = (vec![own_url()], vec![own_url()]);
    config.initial_advertise_peer_urls = config.listen_peer_urls.clone();
    name_only_itself(&mut config);
    check_says(refusal_of(config).await, &["an etcd data directory"]);
}
