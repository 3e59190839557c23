//! Client sessions with real nodes: each command is applied once, whichever node is killed. The length of a
//! journal is the counter.

use std::time::Duration;

use crate::common::{Cluster, Journal, TIMEOUT, eventually, until, until_status};
use quorate::sessions::{Command, Refusal, Reply, Seq, SessionId, Sessions, TimeToLive};
use quorate::{Config, NodeId, OpenError, Replica, SessionError, SessionLimits, Typed};
use tokio::task::JoinSet;

type Node = Replica<Sessions<Typed<Journal>>>;

/// Starts journals with sessions, which make snapshots often.
fn start(size: u64, limits: SessionLimits) -> Cluster<Sessions<Typed<Journal>>> {
    let settings = |mut config: Config| {
        config.learn_patience = None;
        config.snapshots.every_entries = 50;
        config.limits.retained_entries = 2;
        config
    };
    let start = move |config: Config| {
        config
            .machine(Journal::default())
            .with_sessions(limits)
            .start()
            .unwrap()
    };
    let mut cluster = Cluster::prepare_for(size, size, settings, start);
    for node in 1..=size {
        cluster.start_node(node);
    }
    cluster
}

/// Opens a session without a handle, and returns it with its first request.
async fn first_request(node: &Node, ttl: TimeToLive) -> (SessionId, Command<u64>) {
    let Reply::Opened(session) = node.propose(Command::Open { ttl }).await.unwrap() else {
        panic!("it is opened");
    };
    let request = Command::Apply {
        session,
        seq: Seq(1),
        acknowledged_below: Seq(1),
        command: 1,
    };
    (session, request)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_is_exact_while_leaders_are_killed_between_and_during_proposals() {
    let mut cluster = start(3, SessionLimits::default());
    let entry = cluster.follower().await;
    let session = cluster.nodes[&entry].open_session().await.unwrap();
    let mut expected = 0;
    for round in 0..4 {
        assert_eq!(
            session.propose(1).await,
            Ok(expected + 1),
            "one by one, each is the next"
        );
        expected += 1;
        let mut requests = JoinSet::new();
        for _ in 0..60 {
            let session = session.clone();
            requests.spawn(async move { session.propose(1).await });
        }
        // Some of them are answered, some are on their way.
        requests.join_next().await.unwrap().unwrap().unwrap();
        let leader = cluster.leader().await;
        if leader == entry {
            // The client's own node must stay: it loses its leadership only.
            let other = NodeId(*cluster.nodes.keys().find(|node| **node != entry).unwrap());
            let _ = cluster.nodes[&entry].transfer_leadership(other).await;
        } else {
            cluster.stop_node(leader).await;
        }
        let counts = requests.join_all().await;
        assert!(counts.iter().all(Result::is_ok), "round {round}: {counts:?}");
        expected += 60;
        assert_eq!(cluster.nodes[&entry].read(()).await.unwrap().len(), expected);
        if leader != entry {
            cluster.start_node(leader);
        }
    }
    for (id, node) in &cluster.nodes {
        let is_exact = async || node.read_local(()).await.unwrap().len() == expected;
        until(&format!("n{id} counts {expected}"), is_exact).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_repeated_after_a_snapshot_by_a_restarted_node_is_applied_once() {
    let mut cluster = start(1, SessionLimits::default());
    let node = &cluster.nodes[&1];
    let (_, request) = first_request(node, TimeToLive::new(TIMEOUT)).await;
    assert_eq!(node.propose(request.clone()).await.unwrap(), Reply::Applied(1));
    for _ in 0..120 {
        node.propose(Command::Plain(1)).await.unwrap();
    }
    until_status(node, "a snapshot is saved", |status| status.snapshot.index.0 > 50).await;
    cluster.stop_node(1).await;
    cluster.start_node(1);
    let node = &cluster.nodes[&1];
    assert_eq!(
        node.propose(request).await.unwrap(),
        Reply::Applied(1),
        "as it was said at first"
    );
    assert_eq!(node.read(()).await.unwrap().len(), 121);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_lives_as_long_as_its_handle_and_no_longer() {
    let limits = SessionLimits {
        max_sessions: 1,
        ..SessionLimits::default()
    };
    let cluster = start(3, limits);
    let node = &cluster.nodes[&cluster.follower().await];
    // Longer than a busy machine delays a sign of life.
    let ttl = TimeToLive::new(Duration::from_secs(5));
    let session = eventually("the first session is opened", || async {
        match node.open_session_for(ttl).await {
            Ok(session) => Some(session),
            // An attempt that timed out has opened one, which takes the only session slot until it expires.
            Err(OpenError::Refused(Refusal::TooManySessions { max: 1 })) => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await;
    // The leader's limits come to hold soon after it leads.
    eventually("the limit holds", || async {
        match node.open_session_for(ttl).await {
            Ok(_dropped) => None,
            Err(OpenError::Refused(Refusal::TooManySessions { max: 1 })) => Some(()),
            Err(error) => panic!("{error}"),
        }
    })
    .await;
    // Far longer than it lives without a sign of life.
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(session.propose(1).await, Ok(1));
    drop(session);
    let second = eventually("there is room for another", || async {
        node.open_session_for(ttl).await.ok()
    })
    .await;
    assert_eq!(second.propose(1).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_without_a_sign_of_life_expires_and_says_so() {
    let cluster = start(3, SessionLimits::default());
    let node = &cluster.nodes[&cluster.follower().await];
    let (session, request) = first_request(node, TimeToLive::MIN).await;
    assert_eq!(node.propose(request.clone()).await.unwrap(), Reply::Applied(1));
    // Each question is a sign of life, so each waits longer for the end.
    let mut silence = Duration::from_secs(4);
    loop {
        tokio::time::sleep(silence).await;
        let reply = node.propose(request.clone()).await.unwrap();
        if reply == Reply::Refused(Refusal::UnknownSession(session)) {
            break;
        }
        assert_eq!(reply, Reply::Applied(1));
        silence *= 2;
        assert!(silence < TIMEOUT, "it does not expire");
    }
    assert_eq!(node.read(()).await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handle_whose_session_has_ended_goes_on_with_one_new_session() {
    let cluster = start(1, SessionLimits::default());
    let node = &cluster.nodes[&1];
    let session = node.open_session().await.unwrap();
    assert_eq!(
        node.propose(Command::Close {
            session: session.id()
        })
        .await
        .unwrap(),
        Reply::Done
    );
    let old = session.id();
    let (first, second) = tokio::join!(session.propose(1), session.propose(1));
    // On a busy machine an attempt can time out, and then the end of its session leaves it open.
    for outcome in [&first, &second] {
        assert!(matches!(outcome, Ok(_) | Err(SessionError::Ended)), "{outcome:?}");
    }
    let applied = usize::from(first.is_ok()) + usize::from(second.is_ok());
    assert_eq!(session.propose(1).await, Ok(applied + 1));
    assert_ne!(session.id(), old);
    let stopped = node.shutdown().await;
    assert_eq!(session.propose(1).await, Err(SessionError::Stopped(stopped)));
    assert_eq!(
        node.open_session().await.map(|session| session.id()),
        Err(OpenError::Stopped(node.closed().await))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_log_does_not_grow() {
    let cluster = start(1, SessionLimits::default());
    let node = &cluster.nodes[&1];
    node.wait_for_version(1).await.unwrap();
    // The version is followed by one comparison of the members.
    let before = eventually("the log stands still", || async {
        let before = node.status().await.unwrap().last;
        tokio::time::sleep(Duration::from_millis(1500)).await;
        (node.status().await.unwrap().last == before).then_some(before)
    })
    .await;
    let _session = node.open_session().await.unwrap();
    until_status(node, "time passes", |status| {
        status.last.index.0 >= before.index.0 + 3
    })
    .await;
}
