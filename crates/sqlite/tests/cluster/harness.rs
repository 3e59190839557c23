//! Nodes with real files and loopback connections, each of which can run a different build.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::blocking::wait;
use quorate::raft::Status;
use quorate::{Config, ReplicaOf, StateMachine};
use tempfile::TempDir;

use super::app::{Query, Rows};
use crate::differential::dump;

pub(super) struct Cluster {
    /// The sockets stay open while a node is down, so that no other test gets its port.
    listeners: BTreeMap<u64, Arc<TcpListener>>,
    members: BTreeMap<u64, Box<dyn Member>>,
    directory: TempDir,
    retained_entries: u64,
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self::with_size(3)
    }

    pub(super) fn with_size(size: u64) -> Self {
        let listener = |id| (id, Arc::new(TcpListener::bind("127.0.0.1:0").unwrap()));
        Self {
            listeners: (1..=size).map(listener).collect(),
            members: BTreeMap::new(),
            directory: TempDir::new().unwrap(),
            retained_entries: RETAINED_ENTRIES,
        }
    }

    /// Members append entries while they are idle, so a slow test would otherwise lose the start of the log.
    pub(super) fn without_compaction() -> Self {
        let mut cluster = Self::new();
        cluster.retained_entries = 1_000_000;
        cluster
    }

    pub(super) fn restored<S: Build>(backup: &Path) -> Self {
        quorate::backup::verify(backup).unwrap();
        let mut cluster = Self::new();
        for id in IDS {
            cluster.config(id).restore(backup).unwrap();
        }
        cluster.start_all::<S>();
        cluster
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn config(&self, id: u64) -> Config {
        let peers = self
            .listeners
            .iter()
            .map(|(id, port)| (*id, port.local_addr().unwrap().to_string()));
        let mut config = Config::new(id).peers(peers).data_dir(self.path(&id.to_string()));
        config.listener = Some(Arc::clone(&self.listeners[&id]));
        config.request_timeout = TIMEOUT;
        config.learn_patience = Some(false);
        config.limits.retained_entries = self.retained_entries;
        config
    }

    /// Starts a member, after stopping it if it is running.
    pub(super) fn start<S: Build>(&mut self, id: u64) -> ReplicaOf<S> {
        self.start_from(self.config(id))
    }

    pub(super) fn start_from<S: Build>(&mut self, config: Config) -> ReplicaOf<S> {
        let id = config.node.0;
        self.stop(id);
        let node = config.start::<S>().unwrap();
        self.members.insert(id, Box::new(node.clone()));
        node
    }

    pub(super) fn start_all<S: Build>(&mut self) -> [ReplicaOf<S>; 3] {
        IDS.map(|id| self.start(id))
    }

    pub(super) fn stop(&mut self, id: u64) {
        if let Some(member) = self.members.remove(&id) {
            member.stop();
        }
    }

    /// Applies `sql` exactly once. A receipt in the same write makes a retry after a leader change safe.
    pub(super) fn write(&self, id: u64, sql: &str) {
        self.select(id, "SELECT 1");
        let receipt = self.members[&id].status().commit_index.0;
        let command = format!(
            "CREATE TABLE IF NOT EXISTS receipts (id INTEGER PRIMARY KEY);
             INSERT INTO receipts VALUES ({receipt}); {sql}"
        );
        let mut attempts = 0;
        let response = eventually("a write is acknowledged", || {
            attempts += 1;
            self.members[&id].propose(&command)
        });
        if let Err(error) = response {
            assert!(attempts > 1 && error.contains("receipts.id"), "{error}");
        }
    }

    /// Returns the response to `sql`, which may be applied more than once.
    pub(super) fn try_write(&self, id: u64, sql: &str) -> Result<(), String> {
        eventually("a write is answered", || self.members[&id].propose(sql))
    }

    pub(super) fn select(&self, id: u64, sql: &'static str) -> String {
        self.members[&id]
            .read(Box::new(|db| dump::rows(db, sql)))
            .join("; ")
    }

    /// Returns the contents of the database, which all running members must have.
    pub(super) fn contents(&self) -> Vec<String> {
        let mut dumps = self
            .members
            .values()
            .map(|member| member.read(Box::new(dump::contents)));
        let first = dumps.next().unwrap();
        for other in dumps {
            assert_eq!(other, first);
        }
        first
    }

    /// Waits until the members have compared their states, and checks that none has stopped.
    pub(super) fn await_comparison(&self) {
        // A comparison appends a request, at least two hashes and a verdict. The first one may have started earlier.
        for _ in 0..2 {
            let before = self.members[&1].status().commit_index.0;
            self.write(1, "");
            eventually("the members compare their states", || {
                (self.members[&1].status().commit_index.0 >= before + 5).then_some(())
            });
        }
        for id in self.members.keys() {
            self.select(*id, "SELECT 1");
        }
    }

    /// Makes the running members compact their logs, so that a stopped member needs a snapshot.
    pub(super) fn compact_logs(&self) {
        let written = self.members[&1].status().commit_index;
        for _ in 0..RETAINED_ENTRIES {
            self.write(1, "");
        }
        for member in self.members.values() {
            eventually("the log is compacted", || {
                member.snapshot();
                (member.status().base.index >= written).then_some(())
            });
        }
    }

    pub(super) fn await_failure(&self, id: u64) -> String {
        eventually("the member stops", || self.members[&id].failure())
    }

    pub(super) fn await_any_failure(&self) -> String {
        eventually("a member stops", || {
            self.members.values().find_map(|member| member.failure())
        })
    }

    pub(super) fn await_finding(&self, id: u64, text: &str) {
        eventually(text, || self.has_finding(id, text).then_some(()));
    }

    pub(super) fn await_no_finding(&self, id: u64, text: &str) {
        eventually("the finding is cleared", || {
            (!self.has_finding(id, text)).then_some(())
        });
    }

    fn has_finding(&self, id: u64, text: &str) -> bool {
        for member in self.members.values() {
            assert_eq!(member.failure(), None);
        }
        self.members[&id].overview().contains(text)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in IDS {
            self.stop(id);
        }
    }
}

pub(super) trait Build:
    StateMachine<Command = String, Response = Result<(), String>, Query = Query, Answer = Rows>
{
}

impl<S: StateMachine<Command = String, Response = Result<(), String>, Query = Query, Answer = Rows>> Build
    for S
{
}

/// A node of any build.
trait Member {
    fn propose(&self, sql: &str) -> Option<Result<(), String>>;
    fn read(&self, query: Query) -> Vec<String>;
    fn status(&self) -> Status;
    fn overview(&self) -> String;
    fn failure(&self) -> Option<String>;
    fn snapshot(&self);
    fn stop(&self);
}

impl<S: Build> Member for ReplicaOf<S> {
    fn propose(&self, sql: &str) -> Option<Result<(), String>> {
        assert_eq!(self.failure(), None);
        wait(self.propose(sql.to_owned())).ok()
    }

    fn read(&self, query: Query) -> Vec<String> {
        wait(self.read(query)).unwrap().unwrap()
    }

    fn status(&self) -> Status {
        wait(self.status()).unwrap()
    }

    fn overview(&self) -> String {
        self.overview().to_string()
    }

    fn failure(&self) -> Option<String> {
        self.failure().map(|reason| reason.to_string())
    }

    fn snapshot(&self) {
        wait(self.trigger_snapshot()).unwrap();
    }

    fn stop(&self) {
        wait(self.shutdown());
    }
}

pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[track_caller]
pub(super) fn assert_contains(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is missing in: {text}");
}

pub(super) const IDS: [u64; 3] = [1, 2, 3];
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// Enough for a member to catch up from the log after a restart.
const RETAINED_ENTRIES: u64 = 60;
