//! Slow queries, background queries and their cancellation.

mod remote;
mod store;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate::raft::Rejection;
use quorate::{
    Cancellation, Config, Consistency, LocalNetwork, ProposeError, QueryTask, ReadError, ReplicaWithSessions,
    SessionLimits, SessionOf, SetupWithSessions, StateMachine, Stopped,
};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::common::{TIMEOUT, eventually, local_config, until};

/// Blocks queries until the test opens it.
#[derive(Default)]
struct Gate {
    /// The cancellation of each query that has arrived.
    arrivals: Mutex<Vec<Cancellation>>,
    is_open: Mutex<bool>,
    opened: Condvar,
}

impl Gate {
    fn pass(&self, cancellation: &Cancellation) {
        self.arrivals.lock().push(cancellation.clone());
        self.opened
            .wait_while_for(&mut self.is_open.lock(), |is_open| !*is_open, TIMEOUT * 2);
    }

    fn open(&self) {
        *self.is_open.lock() = true;
        self.opened.notify_all();
    }

    fn count(&self) -> usize {
        self.arrivals.lock().len()
    }

    async fn reached_by(&self, count: usize) {
        until("the queries have started", async || self.count() >= count).await;
    }

    async fn all_cancelled(&self) {
        let are_cancelled = async || self.arrivals.lock().iter().all(Cancellation::is_cancelled);
        until("the queries are cancelled", are_cancelled).await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    value: u64,
    #[serde(skip)]
    gate: Arc<Gate>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Query {
    Quick,
    SlowForeground,
    SlowBackground,
    Panic,
}

impl StateMachine for Counter {
    type Command = u64;
    type Response = u64;
    type Query = Query;
    type Answer = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.value += amount;
        self.value
    }

    fn start_query(&self, query: Query) -> QueryTask<u64> {
        let value = self.value;
        let gate = Arc::clone(&self.gate);
        let slow = QueryTask::background(move |cancellation| {
            gate.pass(cancellation);
            value
        });
        match query {
            Query::Quick => QueryTask::background(move |_| value),
            Query::SlowForeground => QueryTask::Ready(slow.run()),
            Query::SlowBackground => slow,
            Query::Panic => QueryTask::background(|_| panic!("this query always panics")),
        }
    }
}

type Node = ReplicaWithSessions<Counter>;

fn setup(config: &Config, gate: &Arc<Gate>) -> SetupWithSessions<Counter> {
    let gate = Arc::clone(gate);
    config
        .machine(Counter { value: 0, gate })
        .with_sessions(SessionLimits::default())
}

fn start_alone(configure: fn(&mut Config)) -> (Node, Arc<Gate>) {
    let mut config = local_config(1, [1]);
    configure(&mut config);
    let gate = Arc::default();
    let node = setup(&config, &gate).start_local(&LocalNetwork::new());
    (node.unwrap(), gate)
}

fn spawn_read(node: &Node, query: Query) -> JoinHandle<Result<u64, ReadError>> {
    let node = node.clone();
    tokio::spawn(async move { node.read(query).await })
}

/// Polls a read once, which submits it.
async fn submit(read: impl Future) {
    tokio::select! {
        biased;
        _ = read => panic!("the read must wait"),
        () = std::future::ready(()) => {}
    }
}

fn soon() -> Instant {
    Instant::now() + Duration::from_millis(20)
}

#[tokio::test]
async fn slow_background_queries_block_neither_writes_nor_quick_queries() {
    let (node, gate) = start_alone(|_| {});
    let slow = Vec::from_iter((0..8).map(|_| spawn_read(&node, Query::SlowBackground)));
    gate.reached_by(8).await;
    let session: SessionOf<Counter> = node.open_session().await.unwrap();
    assert_eq!(session.propose(5).await, Ok(5));
    for quick in Vec::from_iter((0..500).map(|_| spawn_read(&node, Query::Quick))) {
        assert_eq!(quick.await.unwrap(), Ok(5));
    }
    gate.open();
    for read in slow {
        assert_eq!(read.await.unwrap(), Ok(0));
    }
}

#[tokio::test]
async fn a_query_does_not_start_after_its_caller_has_left() {
    for query in [Query::SlowForeground, Query::SlowBackground] {
        let (node, gate) = start_alone(|config| config.max_query_threads = 1);
        let first = spawn_read(&node, query);
        gate.reached_by(1).await;
        submit(node.read_local(query)).await;
        for consistency in [Consistency::Linearizable, Consistency::Local] {
            let outcome = node.query_until(query, consistency, soon()).await;
            assert_eq!(outcome, Err(ReadError::TimedOut));
        }
        gate.open();
        assert_eq!(first.await.unwrap(), Ok(0));
        assert_eq!(node.read(Query::Quick).await, Ok(0));
        assert_eq!(gate.count(), 1);
    }
}

#[tokio::test]
async fn the_deadline_cancels_a_query_whose_future_is_not_polled() {
    let (node, gate) = start_alone(|_| {});
    assert_eq!(node.read(Query::Quick).await, Ok(0));
    let mut timeout = Duration::from_millis(500);
    let read = loop {
        let deadline = Instant::now() + timeout;
        let mut read = Box::pin(node.query_until(Query::SlowBackground, Consistency::Local, deadline));
        submit(&mut read).await;
        tokio::time::sleep_until(deadline).await;
        if gate.count() > 0 {
            break read;
        }
        // On a busy machine, the deadline can pass before the query starts.
        timeout *= 2;
        assert!(timeout < TIMEOUT, "the query has never started");
    };
    gate.all_cancelled().await;
    gate.open();
    assert_eq!(read.await, Err(ReadError::TimedOut));
}

#[tokio::test]
async fn a_panic_or_a_full_queue_fails_only_one_query() {
    let (node, gate) = start_alone(|config| {
        config.max_query_threads = 1;
        config.max_waiting = 1;
    });
    assert_eq!(node.read(Query::Panic).await, Err(ReadError::Panicked));
    let running = spawn_read(&node, Query::SlowBackground);
    gate.reached_by(1).await;
    let mut queued = Box::pin(node.read_local(Query::Quick));
    submit(&mut queued).await;
    let error = node.read(Query::Quick).await.unwrap_err();
    assert_eq!(error, ReadError::Rejected(Rejection::Overloaded));
    assert!(error.is_retryable());
    assert_eq!(node.read_local(Query::Quick).await, Err(Stopped::QueryAborted));
    gate.open();
    assert_eq!(running.await.unwrap(), Ok(0));
    assert_eq!(queued.await, Ok(0));
}

#[tokio::test]
async fn shutdown_does_not_wait_for_a_query_that_ignores_its_cancellation() {
    let (node, gate) = start_alone(|_| {});
    let read = spawn_read(&node, Query::SlowBackground);
    gate.reached_by(1).await;
    tokio::time::timeout(TIMEOUT, node.shutdown()).await.unwrap();
    assert_eq!(read.await.unwrap(), Err(Stopped::Shutdown.into()));
    gate.all_cancelled().await;
    gate.open();
}

#[tokio::test]
async fn errors_report_whether_a_command_may_have_been_applied() {
    let (node, gate) = start_alone(|_| {});
    let session = node.open_session().await.unwrap();
    assert_eq!(session.propose(1).await, Ok(1));
    let _blocker = spawn_read(&node, Query::SlowForeground);
    gate.reached_by(1).await;
    let error = session.propose_until(1, soon()).await.unwrap_err();
    assert!(error.may_have_been_applied() && !error.is_retryable(), "{error}");
    gate.open();
    until("it is applied", async || node.read(Query::Quick).await == Ok(2)).await;

    let config = local_config(1, 1..=3);
    let leaderless = config
        .machine(Counter::default())
        .start_local(&LocalNetwork::new());
    let leaderless = leaderless.unwrap();
    // On a busy machine, the deadline can pass before the node rejects the command.
    let error = eventually("the command is rejected", || async {
        let error = leaderless.propose_until(1, soon()).await.unwrap_err();
        (error != ProposeError::Unknown).then_some(error)
    })
    .await;
    assert!(!error.may_have_been_applied() && error.is_retryable(), "{error}");
}
