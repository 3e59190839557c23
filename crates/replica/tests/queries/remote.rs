//! Slow queries of remote clients.

use std::sync::Arc;
use std::time::Duration;

use quorate::raft::RoleKind;
use quorate::{ClientConfig, ClientError, ClientOf, ClientPort, LocalNetwork};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Counter, Gate, Node, Query, setup, start_alone};
use crate::common::{TIMEOUT, eventually, local_config, until};

async fn serve(node: &Node) -> String {
    let address = node.serve_clients(ClientPort::new("127.0.0.1:0")).await;
    address.unwrap().to_string()
}

/// Connects to `first`, and lets the client fail over to `others`.
async fn connect(first: &String, others: &[String]) -> ClientOf<Counter> {
    let mut config = ClientConfig::new([first]);
    config.request_timeout = TIMEOUT;
    let client = config.connect::<Counter>().await.unwrap();
    let others = others.iter().filter(|other| *other != first);
    client.set_members(others.chain([first])).unwrap();
    client
}

async fn start_three(network: &LocalNetwork, gate: &Arc<Gate>) -> (Vec<Node>, Vec<String>) {
    let mut nodes = Vec::new();
    let mut addresses = Vec::new();
    for id in 1..=3 {
        let mut config = local_config(id, 1..=3);
        // The deadline of a client's query must override this.
        config.request_timeout = Duration::from_secs(1);
        let node = setup(&config, gate).start_local(network).unwrap();
        addresses.push(serve(&node).await);
        nodes.push(node);
    }
    (nodes, addresses)
}

/// The deadline is too late to be the cause of a cancellation that a test waits for.
fn spawn_read(client: &ClientOf<Counter>, query: Query) -> JoinHandle<Result<u64, ClientError>> {
    let client = client.clone();
    tokio::spawn(async move { client.read_until(query, Instant::now() + TIMEOUT * 2).await })
}

/// Forwards one connection at a time. After a message on the returned channel, the client's end stays open but silent,
/// and the member's end is closed.
async fn relay(member: String) -> (String, oneshot::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (freeze, frozen) = oneshot::channel();
    tokio::spawn(async move {
        let mut frozen = std::pin::pin!(frozen);
        let _silent = loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut member = TcpStream::connect(&member).await.unwrap();
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut member) => {}
                _ = &mut frozen => break client,
            }
        };
        std::future::pending::<()>().await;
    });
    (address, freeze)
}

#[tokio::test]
async fn a_slow_query_on_the_leader_runs_once_and_does_not_stop_writes() {
    let gate = Arc::default();
    let (nodes, addresses) = start_three(&LocalNetwork::new(), &gate).await;
    let leads = |node: &Node| node.watch_status().borrow().role == RoleKind::Leader;
    let leader = eventually("there is a leader", || async { nodes.iter().position(leads) }).await;
    let client = connect(&addresses[leader], &addresses).await;
    let reader = connect(&addresses[leader], &addresses).await;
    let slow = spawn_read(&client, Query::SlowForeground);
    gate.reached_by(1).await;

    // Both requests first time out on the leader, so the slow query outlasts the timeout of an attempt.
    assert_eq!(client.propose(1).await, Ok(1));
    assert_eq!(reader.read(Query::Quick).await, Ok(1));
    let through_follower = connect(&addresses[(leader + 1) % 3], &[]).await;
    assert_eq!(through_follower.propose(1).await, Ok(2));
    gate.open();
    assert_eq!(slow.await.unwrap(), Ok(0));
    assert_eq!(gate.count(), 1);
}

#[tokio::test]
async fn a_query_fails_over_from_a_member_without_a_quorum() {
    let network = LocalNetwork::new();
    let (_nodes, addresses) = start_three(&network, &Arc::default()).await;
    let client = connect(&addresses[0], &addresses).await;
    network.isolate(1);
    assert_eq!(client.read(Query::Quick).await, Ok(0));
}

#[tokio::test]
async fn a_lost_connection_cancels_a_running_query_and_the_client_fails_over() {
    let (node, gate) = start_alone(|_| {});
    let direct = serve(&node).await;
    let (relayed, freeze) = relay(direct.clone()).await;
    let client = connect(&relayed, &[direct]).await;
    let read = spawn_read(&client, Query::SlowBackground);
    gate.reached_by(1).await;
    freeze.send(()).unwrap();
    gate.reached_by(2).await;
    let is_cancelled = async || gate.arrivals.lock()[0].is_cancelled();
    until("the first query is cancelled", is_cancelled).await;
    gate.open();
    assert_eq!(read.await.unwrap(), Ok(0));
}

#[tokio::test]
async fn dropped_reads_are_cancelled_even_if_they_fill_the_connection() {
    let (node, gate) = start_alone(|_| {});
    let client = connect(&serve(&node).await, &[]).await;
    let reads = Vec::from_iter((0..200).map(|_| spawn_read(&client, Query::SlowBackground)));
    gate.reached_by(16).await;
    assert_eq!(client.propose(1).await, Ok(1));
    reads.iter().for_each(JoinHandle::abort);
    gate.all_cancelled().await;
    gate.open();
    assert_eq!(client.read(Query::Quick).await, Ok(1));
}
