//! Restarted members: they never return older data than before, and do not answer until that is certain.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::poll;
use http::Request;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb::permission::Type;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;

use crate::harness::{
    Client, Cluster, TIMEOUT, check_error, check_says, eventually, own_url, peer_url, put, range, watch,
};
use crate::hostile_http::{PREFACE, frame};
use crate::http::{ask, get, request};
use crate::users::{cheap, check_denied, guard, guarded_cluster};
use crate::watch::Stream;

/// Starts members with fixed client ports, whose logs reach far behind their snapshots.
async fn cluster_with(size: usize, change: impl Fn(&mut ServerConfig)) -> Cluster {
    Cluster::start_with(size, |config| {
        config.listen_client_urls = vec![own_url()];
        config.snapshot_count = 300;
        if size == 1 {
            // The member waits this long before it becomes leader at each start.
            config.heartbeat_interval = Duration::from_millis(10);
            config.election_timeout = Duration::from_millis(50);
        }
        cheap(config);
        change(config);
    })
    .await
}

/// Clients of all members that write without pause, whichever members are running.
struct Load {
    _writers: tokio::task::JoinSet<()>,
    written: Arc<AtomicU64>,
}

impl Load {
    fn begin(cluster: &Cluster, size: usize) -> Load {
        let (mut _writers, written) = (tokio::task::JoinSet::new(), Arc::new(AtomicU64::new(0)));
        for member in 0..size {
            let (mut client, written) = (cluster.client(member), Arc::clone(&written));
            _writers.spawn(async move {
                for n in 0..=u64::MAX {
                    let request = put(&format!("load/{member}/{}", n % 100), "x");
                    // The HTTP client can lose a request that it is given just as its connection ends.
                    match tokio::time::timeout(Duration::from_secs(5), client.kv.put(request)).await {
                        Ok(Ok(_)) => drop(written.fetch_add(1, Ordering::Relaxed)),
                        Ok(Err(_)) | Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
                    }
                }
            });
        }
        Load { _writers, written }
    }

    /// Waits for some more writes.
    async fn go_on(&self) {
        let written = || self.written.load(Ordering::Relaxed);
        let goal = written() + 5;
        eventually("more writes", async || written() >= goal).await;
    }
}

/// The latest data that a member has returned to a client.
#[derive(Clone, Copy)]
struct Told {
    round: i64,
    revision: i64,
    lease: i64,
}

/// Writes something new of each kind, and reads it back.
async fn tell(client: &mut Client, round: i64) -> Told {
    let lease = client.grant(10_000, 0).await.id;
    client.put("round", &round.to_string()).await;
    let answer = client.range(local("round")).await;
    assert_eq!(answer.kvs[0].value, round.to_string());
    let revision = answer.header.unwrap().revision;
    Told {
        round,
        revision,
        lease,
    }
}

/// A serializable read, which the member answers from its own state.
fn local(key: &str) -> RangeRequest {
    RangeRequest {
        serializable: true,
        ..range(key, "")
    }
}

async fn check_reads(mut client: Client, told: Told) {
    let answer = client.range(local("round")).await;
    assert!(
        answer.header.unwrap().revision >= told.revision,
        "round {}",
        told.round
    );
    assert_eq!(answer.kvs[0].value, told.round.to_string());
}

async fn check_known_revision(mut client: Client, told: Told) {
    let known = RangeRequest {
        revision: told.revision,
        ..local("round")
    };
    let answer = client.kv.range(known).await;
    let answer = answer.expect("a revision that was told before");
    assert_eq!(answer.into_inner().kvs[0].value, told.round.to_string());
}

async fn check_watch(mut client: Client, told: Told) {
    let mut stream = Stream::open(&mut client).await;
    let created = stream.ask_for(watch("", "\0")).await;
    assert!(created.created && created.header.unwrap().revision >= told.revision);
    client.put_again_and_again("news", "1").await;
    loop {
        for event in stream.next().await.events {
            let event = event.kv.unwrap();
            assert!(
                event.mod_revision > told.revision,
                "the past came as news: {event:?}"
            );
            if event.key == "news" {
                return;
            }
        }
    }
}

async fn check_leases(mut client: Client, told: Told) {
    let leases = client.lease.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    let leases = leases.into_inner().leases;
    assert!(leases.iter().any(|lease| lease.id == told.lease), "{leases:?}");
}

async fn check_members(mut client: Client, size: usize) {
    let members = client.known_members().await;
    assert_eq!(members.len(), size);
    for member in members {
        assert!(
            !member.name.is_empty() && !member.client_ur_ls.is_empty(),
            "{member:?}"
        );
    }
}

/// Restarts each member in turn, and immediately asks it for data that it has returned before.
async fn restart_again_and_again(size: usize, rounds: i64) {
    let mut cluster = cluster_with(size, |_| {}).await;
    let load = Load::begin(&cluster, size);
    for round in 0..rounds {
        let member = usize::try_from(round).unwrap() % size;
        let told = tell(&mut cluster.client(member), round).await;
        load.go_on().await;
        cluster.stop(member).await;
        cluster.restart(member).await;
        let client = || cluster.client(member);
        tokio::join!(
            check_reads(client(), told),
            check_known_revision(client(), told),
            check_watch(client(), told),
            check_leases(client(), told),
            check_members(client(), size),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_alone_never_tells_a_past() {
    restart_again_and_again(1, 15).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_among_others_never_tells_a_past() {
    restart_again_and_again(3, 6).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
async fn no_member_tells_a_past_in_many_restarts() {
    restart_again_and_again(1, 150).await;
    restart_again_and_again(3, 90).await;
    take_and_give_a_right(60).await;
}

/// Users and roles are replicated data, so they must not be outdated either.
#[tokio::test(flavor = "multi_thread")]
async fn a_right_that_was_taken_never_comes_back() {
    take_and_give_a_right(8).await;
}

async fn take_and_give_a_right(rounds: usize) {
    let (mut cluster, mut root) = guarded_cluster(1).await;
    for round in 0..rounds {
        let mut alice = cluster.user(0, "alice").await;
        match round % 2 {
            0 => root.permit("r", Type::Read, "b", "").await.unwrap(),
            _ => root.forbid("r", "b", "").await.unwrap(),
        }
        cluster.stop(0).await;
        cluster.restart(0).await;
        root = root.moved_to(&cluster, 0);
        alice = alice.moved_to(&cluster, 0);
        let answer = alice.kv.range(local("b")).await;
        match round % 2 {
            0 => drop(answer.expect("she was given the right")),
            _ => check_denied(answer),
        }
        let anonymous = cluster.client(0).kv.range(local("b")).await;
        check_error(anonymous, EtcdError::UserEmpty);
    }
}

/// Opens a connection and sends the HTTP/2 preface with an empty SETTINGS frame.
async fn dial(cluster: &Cluster) -> TcpStream {
    let mut stream = cluster.connect(0).await;
    let begun = [PREFACE, &frame(4, 0, 0, &[])].concat();
    stream.write_all(&begun).await.unwrap();
    stream
}

/// A request to the gateway for the key `a`.
fn read_by_gateway() -> String {
    request("POST", "/v3/kv/range", "", r#"{"key":"YQ=="}"#)
}

/// A cluster of three with one running member. It had all data, and cannot know whether that is still true.
/// It waits for a leader for `leader_patience` before it answers serializable reads.
async fn survivor(leader_patience: Duration) -> Cluster {
    let mut cluster = cluster_with(3, |config| config.leader_patience = leader_patience).await;
    cluster.client(0).put("a", "1").await;
    cluster.stop_all().await;
    cluster.restart(0).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_comes_early_waits_and_is_served() {
    let mut cluster = survivor(TIMEOUT).await;
    let mut early = dial(&cluster).await;
    let gone = dial(&cluster).await;
    let stream = cluster.connect(0).await;
    let by_gateway = tokio::spawn(async move { ask(stream, &read_by_gateway()).await.unwrap() });
    let mut by_grpc = cluster.client(0);
    let by_grpc = tokio::spawn(async move { by_grpc.get("a").await });

    let (status, health) = get(&cluster, 0, "/health").await;
    assert_eq!(status, 503, "{health}");
    check_says(health, &["RAFT NO LEADER"]);
    assert_eq!(get(&cluster, 0, "/livez").await.0, 200);
    assert_eq!(get(&cluster, 0, "/readyz").await.0, 503);
    assert!(get(&cluster, 0, "/version").await.1.contains("not_decided"));
    check_says(
        get(&cluster, 0, "/metrics").await.1,
        &["etcd_server_has_leader 0"],
    );
    assert!(!by_gateway.is_finished() && !by_grpc.is_finished());
    let nothing = early.try_read(&mut [0; 100]).map_err(|error| error.kind());
    assert_eq!(
        nothing,
        Err(std::io::ErrorKind::WouldBlock),
        "it was not to be answered"
    );
    drop(gone);

    cluster.restart(1).await;
    let mut settings = [0; 4];
    early.read_exact(&mut settings).await.unwrap();
    assert_eq!(settings[3], 4, "settings come first: {settings:?}");
    let answer = by_gateway.await.unwrap();
    assert_eq!(answer.status, 200);
    check_says(answer.body, &[r#""value":"MQ==""#]);
    assert_eq!(by_grpc.await.unwrap().unwrap().value, "1");
}

/// Requests a page over HTTP/2, as `curl` does from `https://` URLs, and returns its status.
async fn page_by_http2(channel: &Channel, method: &str, path: &str) -> u16 {
    let request = Request::builder().method(method).uri(path);
    let answer = channel.clone().oneshot(request.body(Body::empty()).unwrap());
    let answer = tokio::time::timeout(TIMEOUT / 2, answer).await;
    answer.expect("no answer comes").unwrap().status().as_u16()
}

/// Sends a call on `channel`, and checks that it is still waiting after the member has answered a later request.
async fn deliver(mut call: Pin<&mut impl Future>, channel: &Channel) {
    assert!(poll!(call.as_mut()).is_pending());
    assert_eq!(page_by_http2(channel, "GET", "/livez").await, 200);
    // A call that does not wait could still be answered a little later than the page.
    let answer = tokio::time::timeout(Duration::from_millis(500), call).await;
    assert!(answer.is_err(), "the call did not wait");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_are_answered_early_by_http_2_and_calls_wait() {
    let mut cluster = survivor(TIMEOUT).await;
    for (method, path, status) in [
        ("GET", "/health", 503),
        ("GET", "/livez", 200),
        ("GET", "/readyz", 503),
        ("GET", "/version", 200),
        ("GET", "/metrics", 200),
        ("HEAD", "/metrics", 200),
    ] {
        let answered = page_by_http2(&cluster.client(0).channel, method, path).await;
        assert_eq!(answered, status, "{method} {path}");
    }
    // A call waits even on a connection that has brought a page.
    let mut client = cluster.client(0);
    page_by_http2(&client.channel, "GET", "/livez").await;
    let channel = client.channel.clone();
    let mut call = pin!(client.range(local("a")));
    deliver(call.as_mut(), &channel).await;
    cluster.restart(1).await;
    assert_eq!(call.await.kvs[0].value, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_is_let_go_when_the_member_stops() {
    let mut cluster = survivor(TIMEOUT).await;
    let mut early = dial(&cluster).await;
    let mut by_gateway = cluster.connect(0).await;
    by_gateway.write_all(read_by_gateway().as_bytes()).await.unwrap();
    // The response is to a later connection, so the earlier ones have been accepted by then.
    assert_eq!(get(&cluster, 0, "/livez").await.0, 200);
    cluster.stop(0).await;
    let mut heard = Vec::new();
    let ended = early.read_to_end(&mut heard).await;
    assert!(heard.is_empty(), "{ended:?}: {heard:?}");
    // A connection whose request was not read yet ends with a reset.
    let mut answer = String::new();
    let _ = by_gateway.read_to_string(&mut answer).await;
    assert!(
        answer.is_empty() || answer.starts_with("HTTP/1.1 503"),
        "{answer}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_survivor_of_a_lost_majority_shows_what_its_disk_knows() {
    let cluster = survivor(Duration::from_millis(100)).await;
    let mut client = cluster.client(0);
    let answer = client.range(local("a")).await;
    assert_eq!(answer.kvs[0].value, "1");
    let current = tokio::time::timeout(Duration::from_millis(300), client.kv.range(range("a", ""))).await;
    assert!(
        !matches!(current, Ok(Ok(_))),
        "nobody can know whether this is current"
    );
}

/// An election may take longer than `leader_patience`. Its end is awaited, because the member would show a past
/// although nothing is wrong.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_election_is_awaited() {
    let mut cluster = cluster_with(1, |config| {
        config.heartbeat_interval = Duration::from_millis(100);
        config.election_timeout = Duration::from_secs(1);
        config.leader_patience = Duration::from_millis(10);
    })
    .await;
    cluster.client(0).put("a", "1").await;
    cluster.stop(0).await;
    let started = Instant::now();
    cluster.restart_ready(0).await;
    // A pause of the machine can make the election take longer than the four timeouts for which it is awaited.
    assert!(cluster.server(0).has_leader() || started.elapsed() >= 4 * cluster.config(0).election_timeout);
}

/// Restarts the last of three members alone, so that it serves what it knew before `meanwhile` happened on the
/// others. `meanwhile` also gets its id.
pub(crate) async fn left_behind(meanwhile: impl AsyncFnOnce(&Cluster, u64)) -> Cluster {
    let mut cluster = cluster_with(3, |config| config.leader_patience = Duration::from_millis(10)).await;
    cluster.client(2).put("a", "1").await;
    let member_id = cluster.id(2);
    cluster.stop(2).await;
    meanwhile(&cluster, member_id).await;
    cluster.stop(0).await;
    cluster.stop(1).await;
    cluster.restart_ready(2).await;
    assert!(!cluster.server(2).has_leader());
    cluster
}

/// The request waits for a leader. By then authentication is known to be on.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_left_behind_lets_no_stranger_change_the_members() {
    let mut cluster = left_behind(async |cluster, _| drop(guard(cluster).await)).await;
    let id = cluster.id(2);
    let same_as_before = peer_url(cluster.config(2));
    let mut stranger = cluster.client(2);
    assert_eq!(stranger.range(local("a")).await.kvs[0].value, "1");
    let channel = stranger.channel.clone();
    let mut update = pin!(async { stranger.update(id, &[&same_as_before]).await });
    deliver(update.as_mut(), &channel).await;
    cluster.restart(0).await;
    cluster.restart(1).await;
    check_error(update.await, EtcdError::UserEmpty);
}
