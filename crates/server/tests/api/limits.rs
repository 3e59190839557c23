//! Limits on requests and connections, and invalid configurations.

use std::net::TcpListener;

use quorate_etcd_api::EtcdError;
use quorate_server::AutoCompaction;
use quorate_server::StartError;
use tokio::io::AsyncReadExt;
use tonic::Code;

use crate::harness::{
    Client, Cluster, check_error, check_says, eventually, own_url, put, put_op, range, range_at, refusal_of,
    retry, txn_of, watch, with_metadata,
};
use crate::http::{ask, fetch, get, request};
use crate::watch::Stream;

#[tokio::test]
async fn a_request_above_the_limit_is_too_large_and_one_below_is_not() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    for megabytes in [2, 4] {
        let value = "x".repeat(megabytes << 20);
        check_error(client.kv.put(put("a", &value)).await, EtcdError::RequestTooLarge);
    }
    assert!(client.get("a").await.is_none());
    client.put("a", &"x".repeat(1_500_000)).await;
    assert_eq!(client.get("a").await.unwrap().value.len(), 1_500_000);
}

#[tokio::test]
async fn a_message_far_above_the_limit_is_refused_before_it_is_read() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let status = client.kv.put(put("a", &"x".repeat(8 << 20))).await.unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange);
    client.put("a", "1").await;
}

#[tokio::test]
async fn whoever_requires_a_leader_is_refused_without_one() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    eventually("no leader", async || !cluster.server(0).has_leader()).await;
    let request = with_metadata(range("a", ""), "hasleader", "true");
    check_error(cluster.client(0).kv.range(request).await, EtcdError::NoLeader);

    let mut local = range("a", "");
    local.serializable = true;
    assert_eq!(cluster.client(0).range(local).await.count, 0);

    // The member retries the write until its deadline. If the deadline passes during an attempt instead of between
    // two attempts, the outcome is unknown, which has its own message.
    let timeouts = [EtcdError::Timeout, EtcdError::TimeoutDueToLeaderFail].map(EtcdError::message);
    let status = cluster.client(0).kv.put(put("a", "1")).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(timeouts.contains(&status.message()), "{status}");
}

/// The error when a second server is started with the configuration of the first one, after `change`.
async fn start_error(change: impl FnOnce(&mut quorate_server::ServerConfig)) -> StartError {
    let mut cluster = Cluster::start(1).await;
    let mut config = cluster.config(0).clone();
    cluster.stop(0).await;
    change(&mut config);
    let error = refusal_of(config).await;
    assert!(!error.to_string().contains('\n'), "{error}");
    cluster.restart_ready(0).await;
    error
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let error = start_error(|config| {
        config.listen_client_urls = vec![format!("http://127.0.0.1:{port}").parse().unwrap()];
    })
    .await;
    check_says(error, &[&format!("127.0.0.1:{port}")]);
}

#[tokio::test]
async fn a_locked_directory_is_named() {
    let cluster = Cluster::start(1).await;
    let mut config = cluster.config(0).clone();
    config.listen_peer_urls = vec![own_url()];
    let error = refusal_of(config).await;
    let dir = cluster.config(0).data_dir.display().to_string();
    assert!(error.to_string().contains(&dir), "{error}");
    cluster.client(0).put("a", "1").await;
}

#[tokio::test]
async fn a_configuration_that_makes_no_sense_is_refused() {
    let error = start_error(|config| {
        config.name = "stranger".to_owned();
        // An empty directory, because the ids in a used one take precedence over the configuration.
        config.data_dir = config.data_dir.join("new");
    })
    .await;
    assert!(matches!(error, StartError::Config(_)), "{error}");
}

#[tokio::test]
async fn an_address_has_so_many_connections() {
    let cluster = Cluster::start_with(1, |config| config.limits.max_connections_per_address = 3).await;
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(cluster.connect(0).await);
    }
    // The system accepts one connection more, and the server closes it at once.
    let mut fourth = cluster.connect(0).await;
    let mut nothing = Vec::new();
    let closed = tokio::time::timeout(crate::harness::TIMEOUT, fourth.read_to_end(&mut nothing)).await;
    assert!(closed.is_ok() && nothing.is_empty());
    let metrics = ask(held.remove(0), &request("GET", "/metrics", "", "")).await;
    check_says(metrics.unwrap().body, &["quorate_connections_refused_total 1\n"]);
    held.clear();
    // Connections are refused until the server has seen the end of the others.
    retry(async || cluster.client(0).kv.put(put("a", "1")).await).await;
}

#[tokio::test]
async fn watchers_are_bounded_by_stream_and_in_all() {
    let (_cluster, mut client) = Cluster::single(|config| {
        config.limits.max_watchers_per_stream = 2;
        config.limits.max_watchers = 3;
    })
    .await;
    let mut open = async |count: usize| {
        let mut stream = Stream::open(&mut client).await;
        let mut reasons = Vec::new();
        stream.ask_for_all((0..count).map(|n| watch(&n.to_string(), "")));
        for _ in 0..count {
            reasons.push(stream.next().await.cancel_reason);
        }
        (stream, reasons)
    };
    let (_first, reasons) = open(3).await;
    assert_eq!(reasons[..2], ["", ""]);
    assert!(reasons[2].contains("--max-watchers-per-stream"), "{reasons:?}");
    let (_second, reasons) = open(2).await;
    assert_eq!(reasons[0], "");
    assert!(reasons[1].contains("--max-watchers)"), "{reasons:?}");
    client.put("0", "1").await;
}

#[tokio::test]
async fn leases_are_bounded() {
    let (_cluster, mut client) = Cluster::single(|config| config.limits.max_leases = 2).await;
    client.grant(60, 1).await;
    client.grant(60, 2).await;
    let status = client.try_grant(60, 3).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(status.message().contains("--max-leases"), "{status}");
    client.revoke(1).await;
    client.grant(60, 3).await;
}

#[tokio::test]
async fn bounds_on_requests_and_transactions_are_those_configured() {
    let (_cluster, mut client) = Cluster::single(|config| {
        config.limits.max_request_bytes = 8 << 20;
        config.limits.max_txn_ops = 1;
    })
    .await;
    client.put("a", &"x".repeat(7 << 20)).await;
    check_error(
        client.kv.put(put("a", &"x".repeat(9 << 20))).await,
        EtcdError::RequestTooLarge,
    );

    let txn = txn_of(vec![put_op("b", "1"), put_op("b", "1")]);
    check_error(client.kv.txn(txn).await, EtcdError::TooManyOps);
}

#[tokio::test]
async fn history_is_compacted_by_itself() {
    let kept = std::time::Duration::from_millis(300);
    let (_cluster, mut client) = Cluster::single(|config| {
        config.auto_compaction = Some(AutoCompaction::Periodic(kept));
    })
    .await;
    let old = client.put("a", "1").await;
    client.put("a", "2").await;
    eventually("a compaction", async || {
        let outcome = client.kv.range(range_at("a", old)).await;
        client.put("a", "3").await;
        outcome.is_err_and(|status| status.message() == EtcdError::Compacted.message())
    })
    .await;
    assert!(client.get("a").await.is_some());
}

#[tokio::test]
async fn metrics_have_a_port_of_their_own_that_serves_nothing_else() {
    let url = own_url();
    let cluster = Cluster::start_with(1, |config| config.listen_metrics_urls = vec![url.clone()]).await;
    let addr = url.authority().parse().unwrap();
    let get = async |path| {
        let stream = tokio::net::TcpStream::connect(addr).await.unwrap();
        ask(stream, &request("GET", path, "", "")).await.unwrap()
    };
    check_says(get("/metrics").await.body, &["etcd_server_has_leader"]);
    check_says(get("/health").await.body, &[r#"{"health":"true""#]);
    assert_eq!(get("/v3/kv/range").await.status, 404);
    let mut grpc = Client::at(addr);
    assert!(grpc.kv.put(put("a", "1")).await.is_err());
    cluster.client(0).put("a", "1").await;
}

#[tokio::test]
async fn browsers_are_told_who_may_read_and_foreign_names_are_not_answered() {
    let cluster = Cluster::start_with(1, |config| {
        config.web.origins = ["http://a.example".to_owned()].into();
        config.web.hosts = ["a.example".to_owned()].into();
    })
    .await;
    let page = async |line: &str, host: &str, origin: &str| {
        let head =
            format!("{line} HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\nconnection: close\r\n\r\n");
        ask(cluster.connect(0).await, &head).await.unwrap()
    };
    let known = page("GET /version", "a.example:1", "http://a.example").await;
    check_says(known.head, &["access-control-allow-origin: http://a.example"]);
    for (line, host) in [
        ("GET /version", "a.example:1"),
        ("OPTIONS /v3/kv/put", "a.example"),
    ] {
        let unknown = page(line, host, "http://b.example").await;
        assert_eq!(unknown.status, 200, "{unknown:?}");
        assert!(!unknown.head.contains("access-control"), "{unknown:?}");
    }
    let foreign = page("GET /version", "b.example:1", "http://a.example").await;
    assert_eq!(foreign.status, 421);
    check_says(foreign.body, &["--host-whitelist"]);
    // Browsers cannot use gRPC, so these rules do not apply to it.
    cluster.client(0).put("a", "1").await;
}

#[tokio::test]
async fn the_gateway_can_be_left_out() {
    let cluster = Cluster::start_with(1, |config| config.web.gateway = false).await;
    assert_eq!(fetch(&cluster, 0, "POST", "/v3/kv/range", "").await.status, 404);
    check_says(get(&cluster, 0, "/version").await.1, &["etcdserver"]);
}

#[tokio::test]
async fn a_port_is_shared_only_if_that_was_asked_for() {
    for reuse in [true, false] {
        let cluster = Cluster::start_with(1, |config| config.reuse_port = reuse).await;
        let addr = cluster.addr(0);
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
        assert_eq!(socket.bind(addr).is_ok(), reuse);
    }
}

#[tokio::test]
async fn there_are_no_pages_for_debugging() {
    let cluster = Cluster::start(1).await;
    for path in [
        "/debug/pprof/",
        "/debug/requests",
        "/debug/events",
        "/debug/vars",
        "/config",
        "/v2/keys",
    ] {
        assert_eq!(get(&cluster, 0, path).await.0, 404, "{path}");
    }
}
