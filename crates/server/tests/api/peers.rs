//! Metrics of the connections between members.

use std::time::Instant;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::exposition::{Exposition, until_metric};
use crate::harness::{Cluster, TIMEOUT, own_url};

fn id(cluster: &Cluster, member: usize) -> String {
    format!("{:x}", cluster.id(member))
}

const ROUND_TRIP: &str = "etcd_network_peer_round_trip_time_seconds";
const SENT_FAILURES: &str = "etcd_network_peer_sent_failures_total";
const ACTIVE: &str = "etcd_network_active_peers";
const DISCONNECTED: &str = "etcd_network_disconnected_peers_total";

#[tokio::test]
async fn each_member_measures_its_way_to_each_other() {
    let cluster = Cluster::start(3).await;
    let count = format!("{ROUND_TRIP}_count");
    // Each member measures the round trip when it connects, and again later.
    for least in [1.0, 2.0] {
        for member in 0..3 {
            for other in (0..3).filter(|other| *other != member) {
                let id = id(&cluster, other);
                until_metric(&cluster, member, &count, &[("To", &id)], |count| count >= least).await;
            }
        }
    }
    for member in 0..3 {
        let page = Exposition::of(&cluster, member).await;
        // Within one machine the time is above zero, and far below the threshold of etcd's alert
        // etcdMemberCommunicationSlow.
        let mean = page.sum(&format!("{ROUND_TRIP}_sum"), &[]) / page.sum(&count, &[]);
        assert!(mean > 0.0 && mean < 1.0, "{mean}");
        for bound in ["0.0001", "0.1024", "3.2768", "+Inf"] {
            let mut samples = page.families[ROUND_TRIP].samples.iter();
            let has_bound = |le: &String| le == bound;
            assert!(
                samples.any(|sample| sample.labels.get("le").is_some_and(has_bound)),
                "no bucket up to {bound}"
            );
        }
    }
}

#[tokio::test]
async fn a_member_that_is_gone_is_missed_and_comes_back() {
    let mut cluster = Cluster::start_led(3).await;
    let leader = cluster.leader().await;
    let (gone, ids) = ((leader + 1) % 3, [0, 1, 2].map(|member| id(&cluster, member)));
    let pair = [("Local", ids[leader].as_str()), ("Remote", ids[gone].as_str())];
    let to = [("To", ids[gone].as_str())];
    until_metric(&cluster, leader, ACTIVE, &pair, |active| active == 1.0).await;
    let page = Exposition::of(&cluster, leader).await;
    let (ended, failed) = (page.sum(DISCONNECTED, &pair), page.sum(SENT_FAILURES, &to));

    cluster.stop(gone).await;
    until_metric(&cluster, leader, ACTIVE, &pair, |active| active == 0.0).await;
    until_metric(&cluster, leader, DISCONNECTED, &pair, |now| now > ended).await;
    // Heartbeats are still sent, but not accepted.
    let failing = until_metric(&cluster, leader, SENT_FAILURES, &to, |now| now > failed).await;
    until_metric(&cluster, leader, SENT_FAILURES, &to, |now| now > failing).await;

    cluster.restart(gone).await;
    until_metric(&cluster, leader, ACTIVE, &pair, |active| active == 1.0).await;
    until_metric(&cluster, leader, ACTIVE, &[], |active| active == 2.0).await;
}

#[tokio::test]
async fn a_snapshot_is_counted_at_either_end() {
    let mut cluster = Cluster::start_with(3, |config| config.snapshot_count = 50).await;
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    let ids = [0, 1, 2].map(|member| id(&cluster, member));
    let mut client = cluster.client(leader);
    cluster.stop(behind).await;
    client.put_many("k", 400, "v").await;
    // Snapshots are written in the background, and the log stays until then. Either of the two may lead by now.
    let others = [leader, 3 - leader - behind];
    let deadline = Instant::now() + TIMEOUT;
    while others.iter().any(|member| cluster.snapshot_index(*member) < 200) {
        assert!(Instant::now() < deadline, "no snapshot is made");
        client.put("more", "v").await;
    }
    cluster.restart_ready(behind).await;
    let received = "etcd_network_snapshot_receive_success";
    until_metric(&cluster, behind, received, &[], |count| count >= 1.0).await;
    let page = Exposition::of(&cluster, behind).await;
    let has_sent = |member: &usize| page.sum(received, &[("From", &ids[*member])]) >= 1.0;
    let leader = others.into_iter().find(has_sent).unwrap();
    for (member, way, label, other) in [
        (leader, "send", "To", behind),
        (behind, "receive", "From", leader),
    ] {
        let name = |what: &str| format!("etcd_network_snapshot_{way}_{what}");
        let labels = [(label, ids[other].as_str())];
        let success = until_metric(&cluster, member, &name("success"), &labels, |sent| sent >= 1.0).await;
        until_metric(&cluster, member, &name("inflights_total"), &labels, |inflight| {
            inflight == 0.0
        })
        .await;
        let page = Exposition::of(&cluster, member).await;
        let measured = page.sum(&name("total_duration_seconds_count"), &labels);
        assert!(measured >= success, "{measured} of {success}");
        assert!(page.sum(&name("total_duration_seconds_sum"), &labels) > 0.0);
        let third = [(label, ids[3 - leader - behind].as_str())];
        assert_eq!(page.sum(&name("success"), &third), 0.0);
    }
}

#[tokio::test]
async fn connections_to_the_peer_port_are_bounded_as_configured() {
    let cluster = Cluster::start_with(1, |config| {
        config.limits.max_peer_connections_per_address = 2;
        config.limits.max_pending_peer_connections = 4;
    })
    .await;
    let url = &cluster.config(0).listen_peer_urls[0];
    let connect = async || TcpStream::connect((url.host(), url.port())).await.unwrap();
    let mut first = connect().await;
    let mut second = connect().await;
    // The first one is closed too, but only when its time for a handshake is over.
    tokio::select! {
        biased;
        ended = second.read_u8() => assert!(ended.is_err()),
        ended = first.read_u8() => panic!("the second one is not closed: {ended:?}"),
    }
    let refused = "quorate_peer_connections_refused_total";
    until_metric(&cluster, 0, refused, &[], |refused| refused == 1.0).await;
    drop(first);
}

#[tokio::test]
async fn peers_come_by_any_port_that_is_listened_at() {
    let cluster = Cluster::start_with(3, |config| {
        // The other members only know the second address.
        config.listen_peer_urls.insert(0, own_url());
    })
    .await;
    for member in 0..3 {
        cluster.client(member).put("a", "1").await;
    }
}
