//! Routes, fences and tunnels.

use std::time::Duration;

use quorate_migration::directive::{ForcedRollback, Successor};
use quorate_migration::{Contact, Phase, Side};
use quorate_proxy::Health;
use quorate_proxy::control::{self, Error, Tunnel};
use quorate_proxy::state::State;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::fixture::{
    Machine, backend, directive, eventually, expect_client, expect_closed, forced, identity, key, state,
};

#[tokio::test]
async fn cutover_fences_existing_clients_and_holds_new_ones() {
    let mut a = Machine::new("a").await;
    let following = a.directive(1, Phase::Following, Side::Old);
    let server = a.start(following.clone()).await;
    let mut client = a.client(1).await;
    let mut at_etcd = expect_client(&a.etcd, 1).await;

    let preparing = a.directive(2, Phase::Preparing, Side::Old);
    a.push(&preparing).await;
    at_etcd.write_u8(9).await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), 9);

    let draining = a.directive(3, Phase::Draining, Side::Old);
    let late_response = async {
        expect_closed(&mut at_etcd).await;
        assert_eq!(
            server.state().directive,
            preparing,
            "etcd has not closed its side"
        );
        assert_eq!(
            State::read(a.directory.path()).unwrap().unwrap().directive,
            draining
        );
        at_etcd.write_u8(9).await.unwrap();
        drop(at_etcd);
    };
    assert_eq!(tokio::join!(a.push(&draining), late_response).0, draining);
    expect_closed(&mut client).await;

    let _paused = a.client(2).await;
    assert_eq!(a.push(&following).await, draining);
    a.push(&a.directive(4, Phase::Settling, Side::New)).await;
    expect_client(&a.quorate[0], 2).await;
}

#[tokio::test]
async fn successor_takes_the_clients_from_a_replaced_cluster_that_still_answers() {
    let mut a = Machine::new("a").await;
    let server = a.start(a.directive(5, Phase::Following, Side::New)).await;
    server.set_health(0, Health::Serving);
    let mut client = a.client(1).await;
    let _at_replaced = expect_client(&a.quorate[0], 1).await;

    let mut ended = a.directive(5, Phase::Ended, Side::New);
    ended.successor = Some(Successor {
        number: 1,
        cluster_id: 8,
    });
    assert_eq!(a.push(&ended).await, ended);

    expect_closed(&mut client).await;
    assert_eq!(State::read(a.directory.path()).unwrap().unwrap().directive, ended);
    server.set_health(1, Health::Serving);
    let _client = a.client(2).await;
    expect_client(&a.quorate[1], 2).await;
}

#[tokio::test]
async fn half_closed_client_receives_a_large_response() {
    let mut a = Machine::new("a").await;
    a.start(a.directive(1, Phase::Following, Side::Old)).await;
    let mut client = a.client(1).await;
    client.shutdown().await.unwrap();
    let response: Vec<u8> = (0..251).cycle().take(4 << 20).collect();
    let etcd = async {
        let mut stream = expect_client(&a.etcd, 1).await;
        expect_closed(&mut stream).await;
        stream.write_all(&response).await.unwrap();
    };
    let mut received = Vec::new();
    tokio::join!(client.read_to_end(&mut received), etcd).0.unwrap();
    assert!(received == response);
}

#[tokio::test]
async fn fence_closes_writers_but_not_readers_even_if_etcd_hangs() {
    let mut a = Machine::new("a").await;
    let current = a.directive(5, Phase::Following, Side::New);
    a.start(current.clone()).await;
    let open = async |tunnel| control::tunnel(&a.identity.address, &key(7), tunnel).await;
    assert!(matches!(
        open(Tunnel::WriteOld { epoch: 4 }).await,
        Err(Error::WriterRefused)
    ));
    assert!(matches!(open(Tunnel::ProbeNew(2)).await, Err(Error::Failed(_))));
    let mut writer = open(Tunnel::WriteOld { epoch: 5 }).await.unwrap();
    writer.write_u8(1).await.unwrap();
    let _hanging = expect_client(&a.etcd, 1).await;
    let mut reader = open(Tunnel::ReadOld).await.unwrap();

    let fence = forced(&current, ForcedRollback::Fencing);
    assert_eq!(a.push(&fence).await, fence);
    expect_closed(&mut writer).await;
    assert!(matches!(
        open(Tunnel::WriteOld { epoch: 5 }).await,
        Err(Error::WriterRefused)
    ));
    reader.write_u8(2).await.unwrap();
    expect_client(&a.etcd, 2).await;
}

#[tokio::test]
async fn failover_skips_endpoints_that_are_down_or_foreign() {
    let mut a = Machine::new("a").await;
    let down = backend(a.closed_port());
    a.config.new_endpoints.insert(0, down);
    let server = a.start(a.directive(5, Phase::Following, Side::New)).await;
    let _first = a.client(1).await;
    expect_client(&a.quorate[0], 1).await;
    server.set_health(2, Health::Serving);
    let _second = a.client(2).await;
    expect_client(&a.quorate[1], 2).await;
    server.set_health(1, Health::Foreign);
    server.set_health(2, Health::Foreign);
    server.set_health(2, Health::Unknown);
    expect_closed(&mut a.client(3).await).await;
}

#[tokio::test]
async fn other_pairings_and_other_names_get_no_confirmation() {
    let mut a = Machine::new("a").await;
    let current = a.directive(1, Phase::Following, Side::Old);
    let server = a.start(current.clone()).await;
    let next = a.directive(2, Phase::Draining, Side::Old);
    let outcome = control::exchange(&a.identity.address, &key(8), Some(&next)).await;
    assert!(matches!(outcome, Err(Error::WrongKey)));
    server.adopt(&key(8), next).await;

    let proxies = [a.identity.clone(), identity("b", &a.identity.address)];
    let reports = control::exchange_all(&proxies, &key(7), None).await;
    assert_eq!(reports["a"], Contact::Reached(current));
    assert_eq!(reports["b"], Contact::Unreachable);
}

#[tokio::test]
async fn proxy_adopts_a_peers_fence_at_startup_and_its_commit_by_polling() {
    let mut a = Machine::new("a").await;
    let mut b = Machine::new("b").await;
    let current = directive(&[&a.identity, &b.identity], 5, Phase::Following, Side::New);
    let fence = forced(&current, ForcedRollback::Fencing);
    a.start(fence.clone()).await;
    b.start(current.clone()).await;
    assert_eq!(b.report().await, Some(fence));
    let _paused = b.client(1).await;
    a.push(&forced(&current, ForcedRollback::Committed)).await;
    expect_client(&b.etcd, 1).await;
}

#[tokio::test]
async fn storage_failure_confirms_nothing_and_stops_only_an_outdated_route() {
    let mut a = Machine::new("a").await;
    let current = a.directive(1, Phase::Following, Side::Old);
    a.start(current.clone()).await;
    std::fs::remove_file(a.directory.path().join("PROXY")).unwrap();
    assert_eq!(a.push(&a.directive(2, Phase::Draining, Side::Old)).await, current);
    let mut client = a.client(1).await;
    let _at_etcd = expect_client(&a.etcd, 1).await;
    assert_eq!(
        a.push(&directive(&[], 3, Phase::Following, Side::Old)).await,
        current
    );
    expect_closed(&mut client).await;
}

#[tokio::test]
async fn too_many_paused_clients_do_not_block_control_requests() {
    let mut a = Machine::new("a").await;
    a.config.descriptor_limit = 16;
    a.start(a.directive(1, Phase::Draining, Side::Old)).await;
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(a.client(1).await);
    }
    expect_closed(clients.last_mut().unwrap()).await;
    a.push(&a.directive(2, Phase::Settling, Side::Old)).await;
    expect_client(&a.etcd, 1).await;
}

#[tokio::test]
async fn public_port_is_taken_only_after_etcd_has_moved() {
    let mut a = Machine::new("a").await;
    a.config.etcd = a.closed_port();
    let first = state(&a.identity, a.directive(1, Phase::Following, Side::Old));
    a.spawn(State {
        has_taken_over: false,
        ..first
    });
    tokio::time::sleep(TIME_TO_TAKE_A_PORT).await;
    drop(
        TcpListener::bind(a.config.listen[0])
            .await
            .expect("etcd can restart on its public port"),
    );

    let _moved = TcpListener::bind(a.config.etcd).await.unwrap();
    eventually(async || a.report().await.is_some()).await;
    assert!(State::read(a.directory.path()).unwrap().unwrap().has_taken_over);
}

#[tokio::test]
async fn proxy_that_starts_first_leaves_the_port_to_an_etcd_that_was_moved_back() {
    let mut a = Machine::new("a").await;
    a.config.etcd = a.closed_port();
    let server = a.spawn(state(&a.identity, a.directive(1, Phase::Following, Side::Old)));
    for _ in 0..2 {
        tokio::time::sleep(TIME_TO_TAKE_A_PORT).await;
        let _etcd = TcpListener::bind(a.config.listen[0])
            .await
            .expect("etcd can start on its public port");
        eventually(async || !server.state().has_taken_over).await;
    }
}

#[tokio::test]
async fn finished_proxy_listens_only_if_quorate_is_still_behind_it() {
    let mut a = Machine::new("a").await;
    let endpoint = a.closed_port();
    a.config.new_endpoints = vec![backend(endpoint)];
    a.spawn(state(&a.identity, a.directive(5, Phase::Ended, Side::New)));
    tokio::time::sleep(TIME_TO_TAKE_A_PORT).await;
    assert_eq!(a.report().await, None);

    let _quorate = TcpListener::bind(endpoint).await.unwrap();
    eventually(async || a.report().await.is_some()).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn inspection_reports_only_the_connections_of_other_processes() {
    use std::os::fd::OwnedFd;
    use std::process::{Command, Stdio};

    let mut a = Machine::new("a").await;
    a.start(a.directive(1, Phase::Following, Side::Old)).await;
    let connect = || std::net::TcpStream::connect(a.config.etcd).unwrap();
    let inspect = async || control::inspect(&a.identity.address, &key(7)).await.unwrap();
    let connections = [connect(), connect()];
    let inspection = inspect().await;
    assert_eq!(inspection.cannot_check, None);
    assert_eq!(inspection.storage_problem, None);
    assert!(inspection.bypasses.is_empty(), "{inspection:?}");

    // One of the two connections counts as that of the gateway.
    let [first, second] = connections.map(OwnedFd::from);
    let mut child = Command::new("cat")
        .stdin(Stdio::piped())
        .stdout(first)
        .stderr(second)
        .spawn()
        .unwrap();
    let bypasses = inspect().await.bypasses;
    child.wait().unwrap();
    assert!(
        matches!(&bypasses[..], [only] if only.starts_with("1 connection")),
        "{bypasses:?}"
    );
}

/// Longer than a proxy needs to take a port by mistake. A slow machine can hide such a bug, but cannot fail a test.
const TIME_TO_TAKE_A_PORT: Duration = Duration::from_millis(300);
