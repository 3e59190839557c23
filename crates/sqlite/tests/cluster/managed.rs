//! The members of a managed cluster, each in the loop that the manual shows.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate::blocking::wait;
use quorate::managed::{Managed, Wanted};
use quorate::{Config, ReplicaOf, StartError, Stopped, Typed};
use quorate_sqlite::Sqlite;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::app::{New, Query};
use super::harness::eventually;

pub(super) struct ManagedCluster {
    listeners: BTreeMap<u64, Arc<TcpListener>>,
    processes: BTreeMap<u64, Process>,
    runtime: Runtime,
    directory: TempDir,
}

struct Process {
    node: Arc<Mutex<Option<ReplicaOf<New>>>>,
    task: JoinHandle<Result<Stopped, StartError>>,
}

impl ManagedCluster {
    /// Starts all members, and waits until they vote.
    pub(super) fn start(size: u64, store: fn() -> Sqlite) -> Self {
        let listener = |id| (id, Arc::new(TcpListener::bind("127.0.0.1:0").unwrap()));
        let mut cluster = Self {
            listeners: (1..=size).map(listener).collect(),
            processes: BTreeMap::new(),
            runtime: Runtime::new().unwrap(),
            directory: TempDir::new().unwrap(),
        };
        (1..=size).for_each(|id| cluster.start_member(id, store));
        cluster.await_voters();
        cluster
    }

    pub(super) fn start_member(&mut self, id: u64, store: fn() -> Sqlite) {
        let line = |(id, port): (&u64, &Arc<TcpListener>)| format!("m{id}={}\n", port.local_addr().unwrap());
        let wanted: Wanted = String::from_iter(self.listeners.iter().map(line))
            .parse()
            .unwrap();
        let managed = Managed::new(format!("m{id}"), wanted);
        let config = self.config(id);
        let node = Arc::new(Mutex::new(None));
        let current = Arc::clone(&node);
        let task = self.runtime.spawn(async move {
            loop {
                let started = managed
                    .start(&config, move || Typed::from(New { db: store() }))
                    .await?;
                *current.lock() = Some(started.clone());
                let reason = started.closed().await;
                if !managed.comes_back(&reason) {
                    return Ok(reason);
                }
            }
        });
        self.processes.insert(id, Process { node, task });
    }

    pub(super) fn config(&self, id: u64) -> Config {
        let mut config = Config::new(0).data_dir(self.path(&id.to_string()));
        config.listener = Some(Arc::clone(&self.listeners[&id]));
        // A request that fails is repeated, and must not use up the timeout of the test.
        config.request_timeout = Duration::from_secs(2);
        config
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn database(&self, id: u64) -> PathBuf {
        self.path(&format!("{id}/quorate-store/state.db"))
    }

    /// Returns the member's node, unless it has none that is running.
    pub(super) fn node(&self, id: u64) -> Option<ReplicaOf<New>> {
        let node = self.processes[&id].node.lock().clone();
        node.filter(|node| node.failure().is_none())
    }

    pub(super) fn stop(&mut self, id: u64) {
        eventually("the member shuts down", || {
            (wait(self.node(id)?.shutdown()) == Stopped::Shutdown).then_some(())
        });
        self.await_exit(id).unwrap();
    }

    pub(super) fn await_exit(&mut self, id: u64) -> Result<Stopped, StartError> {
        let task = self.processes.remove(&id).unwrap().task;
        eventually("the process exits", || task.is_finished().then_some(()));
        self.runtime.block_on(task).unwrap()
    }

    /// Waits until each member runs a node, and these nodes are the voters.
    pub(super) fn await_voters(&self) {
        eventually("all members vote", || {
            let nodes: Vec<_> = self
                .listeners
                .keys()
                .map(|id| self.node(*id))
                .collect::<Option<_>>()?;
            let ids = nodes.iter().map(ReplicaOf::<New>::node).collect();
            let is_settled = |node: &ReplicaOf<New>| {
                let status = node.watch_status().borrow().clone();
                status.leader.is_some() && *status.configuration.voters() == ids
            };
            nodes.iter().all(is_settled).then_some(())
        });
    }

    /// Applies `sql` at least once.
    pub(super) fn write(&self, id: u64, sql: &str) {
        let mut attempts = 0;
        let response = eventually("a write is acknowledged", || {
            let node = self.node(id)?;
            attempts += 1;
            wait(node.propose(sql.to_owned())).ok()
        });
        assert!(attempts > 1 || response.is_ok(), "{response:?}");
    }

    /// Returns `None` if the member cannot answer, or the query fails.
    pub(super) fn try_read(&self, id: u64, query: Query) -> Option<Vec<String>> {
        wait(self.node(id)?.read(query)).ok()?.ok()
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }
}

impl Drop for ManagedCluster {
    fn drop(&mut self) {
        for process in self.processes.values() {
            process.task.abort();
            let node = process.node.lock().take();
            if let Some(node) = node {
                wait(node.shutdown());
            }
        }
    }
}
