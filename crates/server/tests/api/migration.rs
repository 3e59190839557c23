//! A member's part in a live migration. The tests play the replicator.

use std::time::Duration;

use hyper_util::rt::TokioIo;
use prost::Message;
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::{EtcdError, Untyped, own_member_urls};
use quorate_kv::Revision;
use quorate_kv::follow::{FollowEntry, Pairing, Phase, Proxy, Side, Takeover};
use quorate_kv::load::{LoadEntry, LoadPosition, LoadStep};
use serde_json::{Value, json};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

use crate::dashboard::call;
use crate::harness::*;
use crate::http::{get, post};
use crate::users::{cheap, guard};
use crate::watch::Stream;

struct Replicator {
    client: Client,
    pairing: Pairing,
}

impl Replicator {
    /// Restarts a member with the flag, and stores the first pairing once that member is chosen.
    async fn start(cluster: &mut Cluster, member: usize) -> Replicator {
        cluster.host_replicator(member).await;
        let host = cluster.server(member).replicator_host().unwrap().clone();
        in_time(host.until_chosen()).await;
        let connect = tower::service_fn(move |_| std::future::ready(host.connect().map(TokioIo::new)));
        let channel = Endpoint::from_static("http://in-process").connect_with_connector_lazy(connect);
        let mut replicator = Replicator {
            client: Client::new(channel),
            pairing: Pairing::default(),
        };
        let begin = |pairing: &mut Pairing| {
            pairing.is_closed = true;
            pairing.set_phase(Phase::Following);
            takeover(pairing).proxies.push(Proxy {
                name: "etcd".to_owned(),
                address: "127.0.0.1:1".to_owned(),
                client_urls: vec![PROXY_URL.to_owned()],
            });
        };
        replicator.store(begin).await;
        replicator
    }

    async fn store(&mut self, change: impl FnOnce(&mut Pairing)) {
        let epoch = self.pairing.epoch;
        self.pairing.epoch += 1;
        self.pairing.heartbeats += 1;
        change(&mut self.pairing);
        let entry = FollowEntry {
            epoch,
            pairing: Some(self.pairing.clone()),
            ..FollowEntry::default()
        };
        follow(&self.client, "Propose", entry.encode()).await.unwrap();
    }

    /// Returns root's client. A cluster refuses to enable authentication while it is the source.
    async fn enable_authentication(&mut self, cluster: &Cluster) -> Client {
        self.store(|it| it.set_source(Side::Old)).await;
        let root = guard(cluster).await;
        self.store(|it| it.set_source(Side::New)).await;
        root
    }

    async fn finish_load(&self) {
        let entry = FollowEntry {
            epoch: self.pairing.epoch,
            load: Some(LoadEntry {
                from: LoadPosition::of(Revision::FIRST, None),
                compacted: 0,
                step: Some(LoadStep::Finish(())),
            }),
            ..FollowEntry::default()
        };
        follow(&self.client, "Propose", entry.encode()).await.unwrap();
    }
}

fn takeover(pairing: &mut Pairing) -> &mut Takeover {
    pairing.takeover.get_or_insert_default()
}

async fn follow(client: &Client, method: &str, message: impl Message) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(client.channel.clone());
    grpc.ready().await.unwrap();
    let path = format!("/quoratepb.Follow/{method}").parse().unwrap();
    grpc.unary(Request::new(message.encode_to_vec()), path, Untyped)
        .await
        .map(drop)
}

async fn after_cutover(change: impl Fn(&mut quorate_server::ServerConfig)) -> (Cluster, Replicator) {
    let mut cluster = Cluster::start_with(1, change).await;
    let mut replicator = Replicator::start(&mut cluster, 0).await;
    replicator.finish_load().await;
    let cut_over = |pairing: &mut Pairing| {
        pairing.is_closed = false;
        pairing.set_source(Side::New);
        pairing.target_revision = 1;
    };
    replicator.store(cut_over).await;
    (cluster, replicator)
}

/// Waits for a finding, checks that it fails no probe, and returns the health page.
async fn wait_for_warning(cluster: &Cluster, member: usize, cause: &str) -> String {
    let health = async || get(cluster, member, "/health?verbose").await;
    let (_, page) = until(health, |(status, page)| *status == 200 && page.contains(cause)).await;
    for probe in ["/readyz", "/livez"] {
        assert_eq!(get(cluster, member, probe).await.0, 200);
    }
    page
}

async fn check_only_monitoring_works(cluster: &Cluster) {
    let mut client = cluster.client(0);
    let raise = alarm(AlarmAction::Activate, 0, AlarmType::Nospace);
    let refusals = [
        client.try_put("a").await.err(),
        client.kv.range(range("a", "")).await.err(),
        client.try_grant(100, 1).await.err(),
        client.user_add("root").await.err(),
        client.backup().await.err(),
        client.remove(1).await.err(),
        client.maintenance.alarm(raise).await.err(),
        follow(&client, "Read", ()).await.err(),
    ];
    assert_eq!(
        refusals.map(|status| status.unwrap().code()),
        [Code::Unavailable; 8]
    );
    assert_eq!(
        post(cluster, "/v3/kv/put", "", r#"{"key":"YQ=="}"#).await.status,
        503
    );
    for (name, status) in [("list", 503), ("du", 503), ("status", 200), ("diagnosis", 200)] {
        assert_eq!(call(cluster, None, name, &json!({})).await.0, status, "{name}");
    }
    assert_eq!(client.get("health").await, None);
    assert_eq!(client.alarms().await, []);
    assert_eq!(client.status().await.leader, cluster.id(0));
    wait_for_warning(cluster, 0, "migration_").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_replica_serves_only_monitoring_until_it_is_loaded() {
    let mut cluster = Cluster::start(1).await;
    cluster.host_replicator(0).await;
    check_only_monitoring_works(&cluster).await;
    let replicator = Replicator::start(&mut cluster, 0).await;
    check_only_monitoring_works(&cluster).await;

    replicator.finish_load().await;
    let mut client = cluster.client(0);
    assert_eq!(client.get("a").await, None);
    assert_eq!(
        client.try_put("a").await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    assert_ne!(client.members().await[0].client_ur_ls, [PROXY_URL]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_its_own_data_keeps_serving_and_says_so() {
    let (mut cluster, mut client) = Cluster::start_with_client(1).await;
    client.put("a", "1").await;
    cluster.host_replicator(0).await;
    assert_eq!(cluster.client(0).put("a", "2").await, 3);
    wait_for_warning(&cluster, 0, "migration_skipped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_hosts_the_replicator_if_the_leader_lacks_the_flag() {
    let mut cluster = Cluster::start_led(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    Replicator::start(&mut cluster, follower).await;
    wait_for_warning(&cluster, leader, "started without --replicate-from").await;
    in_time(cluster.server(follower).replicator_host().unwrap().until_chosen()).await;
    assert!(cluster.client(leader).try_put("a").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn replicator_needs_no_login_and_only_root_sees_its_problems() {
    let (cluster, mut replicator) = after_cutover(cheap).await;
    let mut stream = Stream::open(&mut replicator.client).await;
    stream.create(watch("a", "")).await;
    let mut root = replicator.enable_authentication(&cluster).await;
    root.put("a", "1").await;
    assert_eq!(stream.next_keys().await, ["a"]);
    check_error(follow(&cluster.client(0), "Read", ()).await, EtcdError::UserEmpty);

    replicator
        .store(|it| it.problems.push("/private differs".to_owned()))
        .await;
    assert!(
        !wait_for_warning(&cluster, 0, "migration_stalled")
            .await
            .contains("/private")
    );
    let alice = cluster.user(0, "alice").await;
    for (client, is_shown) in [(root, true), (alice, false)] {
        let (_, report) = call(&cluster, client.token(), "diagnosis", &json!({})).await;
        assert_eq!(report.to_string().contains("/private"), is_shown);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_replicator_reads_password_hashes() {
    let (cluster, replicator) = after_cutover(cheap).await;
    let read = async |client: &Client| follow(client, "PasswordHash", "root".to_owned()).await;
    read(&replicator.client).await.unwrap();
    check_error(read(&cluster.client(0)).await, EtcdError::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_from_etcd_makes_clients_log_in_again() {
    let (cluster, mut replicator) = after_cutover(cheap).await;
    let token = "sGkDpQwXyZaBcDeF.42";
    let mut client = replicator
        .enable_authentication(&cluster)
        .await
        .showing(Some(token));
    check_error(client.try_put("a").await, EtcdError::InvalidAuthToken);
    let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let mut stream = Stream::open(&mut client).await;
    stream.ask_for_all([watch("a", "")]);
    stream.check_refused(&watch("a", ""), reason).await;

    let header = format!("Authorization: {token}\r\n");
    for path in ["/v3/kv/range", "/v3/lease/keepalive", "/v3/cluster/member/list"] {
        let page = post(&cluster, path, &header, "{}").await;
        assert_eq!(page.status, 401, "{path}");
        check_says(page.body, &[EtcdError::InvalidAuthToken.message()]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_discover_the_proxies_until_the_flag_is_removed() {
    let (mut cluster, mut replicator) = after_cutover(|_| {}).await;
    let mut client = cluster.client(0);
    let page = post(&cluster, "/v3/cluster/member/list", "", "{}").await;
    let list: Value = serde_json::from_str(&page.body).unwrap();
    assert_eq!(list["members"][0]["clientURLs"], json!([PROXY_URL]));
    let own = ok(client
        .cluster
        .member_list(own_member_urls(MemberListRequest::default()))
        .await);
    assert_eq!(
        own.members[0].client_ur_ls,
        [format!("http://{}", cluster.addr(0))]
    );

    replicator.store(|it| it.set_phase(Phase::Ended)).await;
    in_time(cluster.server(0).replicator_host().unwrap().until_dismissed()).await;
    assert_eq!(client.members().await[0].client_ur_ls, [PROXY_URL]);
    cluster.stop(0).await;
    cluster.restart_ready(0).await;
    assert_ne!(cluster.client(0).members().await[0].client_ur_ls, [PROXY_URL]);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_proxy_do_not_share_the_connection_limit() {
    let (cluster, _replicator) = after_cutover(|config| config.limits.max_connections_per_address = 2).await;
    let mut clients = Vec::from_iter((0..5).map(|_| cluster.client(0)));
    for client in &mut clients {
        retry(async || client.try_put("a").await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_delays_only_writes() {
    let (cluster, mut replicator) = after_cutover(|_| {}).await;
    let mut client = cluster.client(0);
    client.grant(100, 1).await;
    replicator.store(|it| takeover(it).write_limit = Some(0)).await;
    let mut writer = client.clone();
    let mut write = tokio::spawn(async move { writer.put("a", "1").await });
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut write)
            .await
            .is_err()
    );
    assert!(client.keep_alive(&[1]).await[0].is_ok());
    assert_eq!(client.get("a").await, None);

    replicator.store(|it| takeover(it).write_limit = None).await;
    assert_eq!(in_time(write).await.unwrap(), 2);
}

async fn is_compacted(client: &mut Client, revision: i64) -> bool {
    let read = client.kv.range(range_at("a", revision)).await;
    read.is_err_and(|status| status.message() == EtcdError::Compacted.message())
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_completes_once_etcd_has_caught_up() {
    let (cluster, mut replicator) = after_cutover(|_| {}).await;
    let mut client = cluster.client(0);
    let last = client.put_many("a", 9, "1").await;
    replicator.store(|it| it.target_revision = 5).await;
    client.compact(last - 1).await;
    client.compact(last).await;
    assert!(is_compacted(&mut client, 4).await);
    assert!(!is_compacted(&mut client, 5).await);
    let future = CompactionRequest {
        revision: last + 1,
        physical: false,
    };
    check_error(client.kv.compact(future).await, EtcdError::FutureRev);

    replicator.store(|it| it.target_revision = last).await;
    eventually("the compaction completes", async || {
        is_compacted(&mut client, last - 1).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_etcd_does_not_exhaust_the_quota() {
    let (cluster, _replicator) = after_cutover(|config| config.limits.quota_bytes = Some(1_000_000)).await;
    let mut client = cluster.client(0);
    for _ in 0..8 {
        client.put("a", &"x".repeat(100_000)).await;
    }
    client.compact(9).await;
    eventually("the history is released", async || {
        is_compacted(&mut client, 8).await
    })
    .await;
}

const PROXY_URL: &str = "http://127.0.0.1:1";
