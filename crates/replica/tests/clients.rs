//! Clients that are no members, against real ports of members on a local network.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::sessions::{Command, Seq, SessionId, Sessions};
use quorate::{
    Client, ClientConfig, ClientError, ClientOf, ClientPort, LocalNetwork, Replica, ReplicaWithSessions,
    SessionLimits, Typed,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::common::{Journal, TIMEOUT, eventually, local_config, machine, until};

type Node = ReplicaWithSessions<Journal>;

fn start(size: u64) -> Vec<Node> {
    let network = LocalNetwork::new();
    let start = |id| {
        let machine = Sessions::new(Typed::default(), SessionLimits::default());
        Replica::start_local(local_config(id, 1..=size), machine, &network).unwrap()
    };
    (1..=size).map(start).collect()
}

fn any_port() -> ClientPort {
    ClientPort::new("127.0.0.1:0")
}

fn settings(addresses: &[SocketAddr]) -> ClientConfig {
    let mut config = ClientConfig::new(addresses.iter().map(ToString::to_string));
    config.request_timeout = TIMEOUT;
    config
}

/// The reason why a client with these settings is not served. It does not depend on how fast the member answers.
async fn refused_with(mut config: ClientConfig, words: &str) {
    config.request_timeout = Duration::from_millis(300);
    until(&format!("a client is told {words:?}"), async || {
        let error = config.clone().connect::<Journal>().await.unwrap_err().to_string();
        error.contains(words)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_applies_each_command_once_while_its_member_stops() {
    let nodes = start(3);
    // An address at which nobody ever answers.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut addresses = vec![silent.local_addr().unwrap()];
    for node in &nodes {
        addresses.push(node.serve_clients(any_port()).await.unwrap());
    }
    let client = settings(&addresses).connect::<Journal>().await.unwrap();
    let mut requests = JoinSet::new();
    for first in (0..400).step_by(20) {
        let client = client.clone();
        requests.spawn(async move {
            for value in first..first + 20 {
                client.propose(value).await.unwrap();
            }
        });
    }
    let used = eventually("the client has written", || async {
        let has_written = !client.read(()).await.unwrap().is_empty();
        client.member().filter(|_| has_written)
    })
    .await;
    let used = addresses
        .iter()
        .position(|address| address.to_string() == used)
        .unwrap();
    nodes[used - 1].shutdown().await;
    requests.join_all().await;
    let mut values = client.read(()).await.unwrap();
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter(0..400));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_other_types_or_settings_is_told_so() {
    // A program whose types are not the cluster's.
    machine!(Other {}, String, |_state, _| true, |_: String| -> bool { true });
    let node = start(1).remove(0);
    let mut port = any_port();
    port.max_request_bytes = 1 << 16;
    let address = node.serve_clients(port).await.unwrap();
    let other: ClientOf<Other> = Client::connect(settings(&[address])).await.unwrap();
    // On a busy machine an attempt can time out, and then the refusal of the next one does not settle the outcome.
    let propose = async |text: String| loop {
        match other.propose(text.clone()).await {
            Err(ClientError::Unknown) => {}
            outcome => break outcome,
        }
    };
    for (error, reason) in [
        (propose("text".to_owned()).await, "failed to decode the command"),
        (other.read("text".to_owned()).await, "failed to decode the query"),
        (propose("x".repeat(1 << 17)).await, "max_request_bytes"),
    ] {
        assert!(
            matches!(&error, Err(ClientError::Refused(why)) if why.contains(reason)),
            "{error:?}"
        );
    }
    refused_with(
        settings(&[address]).cluster_name("another"),
        "the member belongs to cluster",
    )
    .await;
    let nowhere = ClientConfig::new(["http://host"]).connect::<Journal>().await;
    assert!(matches!(nowhere, Err(ClientError::Config { .. })), "{nowhere:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_bytes_of_a_client_stop_the_member() {
    let node = start(1).remove(0);
    let address = node.serve_clients(any_port()).await.unwrap();
    let client = settings(&[address]).connect::<Journal>().await.unwrap();
    let frame = |command: Command<bytes::Bytes>| {
        let body = [&[0; 8][..], &[1], &u32::MAX.to_le_bytes(), &command.encode()].concat();
        [&u32::try_from(body.len()).unwrap().to_le_bytes()[..], &body].concat()
    };
    let apply = |command: Vec<u8>| Command::Apply {
        session: SessionId(2),
        seq: Seq(u64::MAX),
        acknowledged_below: Seq(u64::MAX),
        command: command.into(),
    };
    let limits = SessionLimits {
        max_sessions: 0,
        ..SessionLimits::default()
    };
    for (request, expected) in [
        (frame(Command::Configure(limits)), "can only open"),
        (frame(apply(vec![0xc1, 1, 2])), "failed to decode"),
        (frame(apply(vec![1, 2])), "failed to decode"),
        (frame(apply(vec![0x91; 60_000])), "failed to decode"),
        (u32::MAX.to_le_bytes().to_vec(), ""),
        (vec![1, 0, 0, 0, 9], ""),
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream
            .write_all(&[&b"QUORCLI\n\x02\0\0\0"[..], &request].concat())
            .await
            .unwrap();
        let mut answer = Vec::new();
        // Where nothing is expected, the member closes the connection.
        while expected.is_empty() || !String::from_utf8_lossy(&answer).contains(expected) {
            let read = tokio::time::timeout(TIMEOUT, stream.read_buf(&mut answer))
                .await
                .unwrap();
            if read.unwrap_or(0) == 0 {
                assert_eq!(expected, "");
                break;
            }
        }
    }
    assert_eq!(client.propose(7).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_limits_its_connections_and_ends_with_its_node() {
    let node = start(1).remove(0);
    let mut port = any_port();
    port.max_connections = 1;
    let address = node.serve_clients(port).await.unwrap();
    let first = settings(&[address]).connect::<Journal>().await.unwrap();
    refused_with(settings(&[address]), "handshake failed; check").await;
    drop(first);
    let second = settings(&[address]).connect::<Journal>().await.unwrap();
    assert_eq!(second.propose(1).await, Ok(1));
    drop(node);
    until("the connection is closed", async || second.member().is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_outlives_its_cluster_is_not_taken_for_one_of_the_next() {
    let (old, new) = (start(1).remove(0), start(1).remove(0));
    let mut clients = Vec::new();
    let mut address = String::new();
    for node in [&old, &new] {
        let port = node.serve_clients(any_port()).await.unwrap();
        clients.push(settings(&[port]).connect::<Journal>().await.unwrap());
        address = port.to_string();
    }
    // As a rule both sessions have the same id.
    clients[0].set_members([address]).unwrap();
    let mut applied = Vec::new();
    for (value, client) in (0..6).zip(clients.iter().cycle()) {
        match client.propose(value).await {
            Ok(_) => applied.push(value),
            // On a busy machine an attempt can time out before the client learns of the other.
            Err(error) => assert_eq!(error, ClientError::Unknown),
        }
    }
    let values = new.read(()).await.unwrap();
    assert!(
        applied.len() >= 4 && applied.iter().all(|value| values.contains(value)),
        "{values:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_takes_longer_than_the_first_attempt_is_answered() {
    machine!(Slow {}, (), |_state, ()| true, |(): ()| -> () {
        std::thread::sleep(Duration::from_millis(1100))
    });
    let machine = Sessions::new(Typed::<Slow>::default(), SessionLimits::default());
    let node = Replica::start_local(local_config(1, [1]), machine, &LocalNetwork::new()).unwrap();
    let address = node.serve_clients(any_port()).await.unwrap();
    let client = settings(&[address]).connect::<Slow>().await.unwrap();
    assert_eq!(client.read(()).await, Ok(()));
}

#[cfg(feature = "tls")]
#[tokio::test(flavor = "multi_thread")]
async fn a_port_with_tls_serves_only_clients_of_its_authority() {
    use quorate::{ClientTls, PortTls};
    use quorate_tls::testing::{Authority, Leaf};

    let files = crate::common::Scratch::new();
    let (path, ours, theirs) = (files.path(), Authority::new("ours"), Authority::new("theirs"));
    let (trusted, untrusted) = (ours.write(path, "ours"), theirs.write(path, "theirs"));
    let member = ours.issue(path, "member", &Leaf::for_hosts(["127.0.0.1"]));
    let node = start(1).remove(0);
    let port = any_port().tls(PortTls::mutual(member, &trusted));
    let config = settings(&[node.serve_clients(port).await.unwrap()]);
    let pair = ours.issue(path, "client", &Leaf::named("client"));
    let client = config.clone().tls(ClientTls::mutual(pair.clone(), &trusted));
    assert_eq!(client.connect::<Journal>().await.unwrap().propose(1).await, Ok(1));

    let stranger = theirs.issue(path, "stranger", &Leaf::named("stranger"));
    for (tls, words) in [
        (ClientTls::mutual(stranger, &trusted), "handshake failed; check"),
        (ClientTls::trusting(&trusted), "handshake failed; check"),
        (ClientTls::mutual(pair, untrusted), "certificate"),
    ] {
        refused_with(config.clone().tls(tls), words).await;
    }
    refused_with(config, "TLS is enabled on both sides").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_leader_gives_its_overview() {
    let nodes = start(2);
    let settings = settings(&[nodes[0].serve_clients(any_port()).await.unwrap()]);
    nodes[1].shutdown().await;
    until("it names the member that is down", async || {
        let overview = settings.overview().await.unwrap();
        assert_eq!(Vec::from_iter(overview.members.iter().map(|it| it.id)), [1, 2]);
        overview.leader.is_none() && !overview.serves && overview.to_string().contains("is down")
    })
    .await;
    assert!(settings.cluster_name("another").overview().await.is_err());
}
