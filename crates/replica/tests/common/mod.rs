//! Clusters of real nodes in one process: real TCP on loopback, real files in a temporary directory.

#![allow(dead_code, reason = "each test binary uses its part")]

pub(crate) mod line;

use std::collections::BTreeMap;
use std::fs;
use std::future::Future;
use std::io::{self, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use quorate::raft::Status;
use quorate::{Config, Machine, NodeId, ProposeError, Replica, StateMachine, Typed};
use quorate_wal::Disk;
use serde::{Deserialize, Serialize};

/// Every value that was ever appended, in order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Journal {
    values: Vec<u64>,
}

impl Journal {
    pub(crate) fn of(values: impl Into<Vec<u64>>) -> Self {
        let values = values.into();
        Self { values }
    }
}

impl StateMachine for Journal {
    type Command = u64;
    type Response = usize;
    type Query = ();
    type Answer = Vec<u64>;

    fn apply(&mut self, value: u64) -> usize {
        self.values.push(value);
        self.values.len()
    }

    fn query(&self, (): ()) -> Vec<u64> {
        self.values.clone()
    }
}

/// A machine that has this state, these commands and this rule. Its queries are `()`, unless they are named.
#[allow(unused_macros, reason = "each test binary uses its part")]
macro_rules! machine {
    ($name:ident $fields:tt, $command:ty, |$state:ident, $given:pat_param| $apply:expr, |$asked:tt: $query:ty| -> $answer:ty $body:block) => {
        #[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
        struct $name $fields

        impl quorate::StateMachine for $name {
            type Command = $command;
            type Response = bool;
            type Query = $query;
            type Answer = $answer;

            fn apply(&mut self, $given: $command) -> bool {
                let $state = self;
                $apply
            }

            fn query(&self, $asked: $query) -> $answer {
                let $state = self;
                $body
            }
        }
    };
    ($name:ident $fields:tt, $command:ty, |$state:ident, $given:pat_param| $apply:expr, $shown:expr) => {
        machine!($name $fields, $command, |$state, $given| $apply, |(): ()| -> String { format!("{:?}", $shown) });
    };
}
#[allow(unused_imports, reason = "each test binary uses its part")]
pub(crate) use machine;

pub(crate) type Node = Replica<Typed<Journal>>;

/// The addresses and directories of a cluster, and the nodes that run.
pub(crate) struct Cluster<M: Machine = Typed<Journal>> {
    listeners: BTreeMap<u64, Arc<TcpListener>>,
    directory: Scratch,
    /// The number of nodes with which the cluster began.
    first: u64,
    settings: fn(Config) -> Config,
    /// The election timeout, if it is not the default.
    election_ticks: Option<u32>,
    start: Box<dyn Fn(Config) -> Replica<M> + Send + Sync>,
    pub(crate) nodes: BTreeMap<u64, Replica<M>>,
}

impl Cluster {
    pub(crate) fn start(size: u64) -> Self {
        Self::start_with(size, |config| config)
    }

    /// A cluster whose nodes are set up as `settings` says.
    pub(crate) fn start_with(size: u64, settings: fn(Config) -> Config) -> Self {
        Self::start_of(size, size, settings)
    }

    /// As [`Self::start_with`], for a cluster that has committed the value 1.
    pub(crate) async fn start_written(size: u64, settings: fn(Config) -> Config) -> Self {
        let cluster = Self::start_with(size, settings);
        cluster.write(1, 1).await;
        cluster
    }

    /// The first `size` nodes of a cluster, with addresses for `room` of them.
    pub(crate) fn start_of(room: u64, size: u64, settings: fn(Config) -> Config) -> Self {
        let mut cluster = Self::prepare(room, size, settings);
        (1..=size).for_each(|node| cluster.start_node(node));
        cluster
    }

    /// A cluster whose leader stays while a disk or a thread stalls, because the election timeout is long.
    pub(crate) async fn start_led(size: u64, settings: fn(Config) -> Config) -> Self {
        let mut cluster = Self::prepare(size, size, settings);
        // Nobody has to wait for that timeout: the last node begins with the usual one, is elected, and hands over.
        cluster.start_node(size);
        cluster.election_ticks = Some(LONG_ELECTION_TICKS);
        (1..size).for_each(|node| cluster.start_node(node));
        while cluster.leader().await == size {
            let _ = cluster.node(size).transfer_leadership(NodeId(1)).await;
            cluster.all_serve().await;
        }
        cluster.stop_node(size).await;
        cluster.start_node(size);
        cluster.all_serve().await;
        cluster
    }

    /// As [`Self::start_of`], without starting a node.
    pub(crate) fn prepare(room: u64, size: u64, settings: fn(Config) -> Config) -> Self {
        Self::prepare_for(room, size, settings, |config| config.start::<Journal>().unwrap())
    }

    /// Stops a node, and starts it on this disk.
    pub(crate) async fn move_to_disk(&mut self, node: u64, disk: impl Disk) -> Node {
        self.stop_node(node).await;
        let started = Replica::start_on_disk(self.config(node), Typed::default(), Arc::new(disk)).unwrap();
        self.nodes.insert(node, started.clone());
        started
    }

    /// Appends `value` once, whatever becomes of the leader meanwhile.
    pub(crate) async fn write(&self, node: u64, value: u64) {
        let node = self.node(node);
        loop {
            match node.propose(value).await {
                Ok(_) => return,
                Err(ProposeError::Unknown) => {}
                Err(error) => panic!("{value} was not appended: {error}"),
            }
            // What was lost with its leader is not found by a later read; what was not lost is.
            if node.read(()).await.unwrap().contains(&value) {
                return;
            }
        }
    }

    /// Appends each of these values in turn.
    pub(crate) async fn write_all(&self, node: u64, values: impl IntoIterator<Item = u64>) {
        for value in values {
            self.write(node, value).await;
        }
    }

    /// Waits until every node that runs reaches the leader, and has all that was committed before.
    pub(crate) async fn all_serve(&self) {
        for node in self.nodes.values() {
            node.read(()).await.unwrap();
        }
    }

    /// Waits until every node that runs holds exactly these values.
    pub(crate) async fn all_hold(&self, expected: &[u64]) {
        for (id, node) in &self.nodes {
            until(&format!("n{id} holds all values"), async || {
                node.read_local(()).await.unwrap() == expected
            })
            .await;
        }
    }
}

impl<M: Machine> Cluster<M> {
    /// As [`Cluster::prepare`], for nodes that `start` starts with another machine.
    pub(crate) fn prepare_for(
        room: u64,
        size: u64,
        settings: fn(Config) -> Config,
        start: impl Fn(Config) -> Replica<M> + Send + Sync + 'static,
    ) -> Self {
        LazyLock::force(&LOG);
        // The sockets stay open while a node is down, so that nobody else is given its port.
        let listener = |node| (node, Arc::new(TcpListener::bind("127.0.0.1:0").unwrap()));
        Self {
            listeners: (1..=room).map(listener).collect(),
            first: size,
            directory: Scratch::new(),
            settings,
            election_ticks: None,
            start: Box::new(start),
            nodes: BTreeMap::new(),
        }
    }

    pub(crate) fn address(&self, node: u64) -> String {
        self.address_of(node).unwrap()
    }

    /// The address of a node, or `None` if it was stopped for good.
    fn address_of(&self, node: u64) -> Option<String> {
        Some(self.listeners.get(&node)?.local_addr().unwrap().to_string())
    }

    pub(crate) fn data_dir(&self, node: u64) -> PathBuf {
        self.directory.path().join(node.to_string())
    }

    pub(crate) fn config(&self, node: u64) -> Config {
        let mut config = Config::new(node)
            .peers((1..=self.first).filter_map(|node| Some((node, self.address_of(node)?))))
            .data_dir(self.data_dir(node));
        config.listener = Some(Arc::clone(&self.listeners[&node]));
        config.request_timeout = TIMEOUT;
        config.election_ticks = self.election_ticks.unwrap_or(config.election_ticks);
        // Other tests load the machine without warning, and a short pause is not to change the leader.
        config.learn_patience = Some(false);
        (self.settings)(config)
    }

    pub(crate) fn start_node(&mut self, node: u64) {
        self.start_from(self.config(node));
    }

    pub(crate) fn start_from(&mut self, config: Config) {
        self.nodes.insert(config.node.0, (self.start)(config));
    }

    pub(crate) async fn stop_node(&mut self, node: u64) {
        self.nodes.remove(&node).unwrap().shutdown().await;
    }

    /// Stops a node for good: where it listened, connections are refused.
    pub(crate) async fn end_node(&mut self, node: u64) {
        self.listeners.remove(&node);
        // As if its process were killed: it hands nothing over.
        let running = self.nodes.remove(&node).unwrap();
        let status = running.watch_status();
        drop(running);
        while status.has_changed().is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) fn node(&self, node: u64) -> &Replica<M> {
        &self.nodes[&node]
    }

    /// The node that leads, as soon as all that run agree on one.
    pub(crate) async fn leader(&self) -> u64 {
        let agreed = || {
            let leaders: Vec<_> = self
                .nodes
                .values()
                .map(|node| node.watch_status().borrow().leader)
                .collect();
            let first = leaders.first().copied().flatten()?;
            let is_running = self.nodes.contains_key(&first.0);
            (is_running && leaders.iter().all(|leader| *leader == Some(first))).then_some(first.0)
        };
        eventually("all agree on a leader", || async { agreed() }).await
    }

    pub(crate) async fn status(&self, node: u64) -> Status {
        self.node(node).status().await.unwrap()
    }

    pub(crate) async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self.nodes.keys().find(|node| **node != leader).unwrap()
    }

    /// Waits until every node that runs has recorded the directories of the others. Two followers need not have met
    /// for a command to be committed.
    pub(crate) async fn all_have_met(&self) {
        for id in self.nodes.keys() {
            until(&format!("n{id} has met the others"), async || {
                let known = fs::read_to_string(self.data_dir(*id).join("PEERS")).unwrap_or_default();
                let mut others = self.nodes.iter().filter(|(other, _)| *other != id);
                others.all(|(_, other)| known.contains(&other.incarnation().to_string()))
            })
            .await;
        }
    }
}

/// The settings of a node on a local network, with these members.
pub(crate) fn local_config(node: u64, members: impl IntoIterator<Item = u64>) -> Config {
    let mut config = Config::new(node).peers(members.into_iter().map(|member| (member, "unused")));
    config.request_timeout = TIMEOUT;
    config
}

/// Snapshots after few entries, and a log that keeps almost nothing before them.
pub(crate) fn small_snapshots(mut config: Config) -> Config {
    config.snapshots.every_entries = 20;
    config.limits.retained_entries = 2;
    config
}

/// A temporary directory that is removed even while dropped nodes, whose threads have not ended, create files in it.
pub(crate) struct Scratch(tempfile::TempDir);

impl Scratch {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let moved = self.path().with_extension("removed");
        let _ = fs::rename(self.path(), &moved).and_then(|()| fs::remove_dir_all(moved));
    }
}

/// Waits until `condition` gives something. How long that takes decides nothing.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, condition: impl Fn() -> F) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(Instant::now() < deadline, "waited too long until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until a condition is true.
pub(crate) async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    eventually(what, || async { is_so().await.then_some(()) }).await;
}

/// Waits until the status of a node meets a condition.
pub(crate) async fn until_status<M: Machine>(node: &Replica<M>, what: &str, is_so: impl Fn(Status) -> bool) {
    until(what, async || is_so(node.status().await.unwrap())).await;
}

/// Checks that a text contains each of these parts.
#[track_caller]
pub(crate) fn assert_says(text: impl ToString, parts: &[&str]) {
    let text = text.to_string();
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

/// True if a node of this process has logged a line with all these words.
pub(crate) fn log_contains(words: &[&str]) -> bool {
    count_in_log(words) > 0
}

/// The number of logged lines that contain all these words.
pub(crate) fn count_in_log(words: &[&str]) -> usize {
    let log = LOG.0.lock().unwrap();
    let text = String::from_utf8_lossy(&log);
    text.lines()
        .filter(|line| words.iter().all(|word| line.contains(word)))
        .count()
}

/// Waits until a line with all these words is logged; a [`Cluster`] or the test must have begun [`LOG`].
pub(crate) async fn logged(words: &[&str]) {
    until(&format!("{words:?} is logged"), async || log_contains(words)).await;
}

/// Takes down what is logged from when it is first used.
pub(crate) static LOG: LazyLock<Log> = LazyLock::new(|| {
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(|| &*LOG);
    let _ = subscriber.try_init();
    // A line that another test reached for the first time just now may have been switched off for good.
    tracing::callsite::rebuild_interest_cache();
    Log(Mutex::default())
});

pub(crate) struct Log(Mutex<Vec<u8>>);

impl Write for &Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// 20 seconds.
const LONG_ELECTION_TICKS: u32 = 400;
