//! A member that misses the decision about a long write catches up from a snapshot.

use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate::blocking::wait;
use quorate::store::Store;
use quorate::{Config, LocalNetwork, ReplicaWithSessions, SessionLimits, StateMachine};
use quorate_sqlite::Sqlite;
use serde::{Deserialize, Serialize};

use super::app::Adapter;
use super::harness::{IDS, TIMEOUT, assert_contains, eventually};
use crate::differential::dump;

/// Counts the attempts of the endless write, and holds them while `GATE` is locked.
static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
static GATE: RwLock<()> = RwLock::new(());

#[derive(Serialize, Deserialize)]
struct Gated {
    #[serde(skip)]
    db: Sqlite,
}

impl Default for Gated {
    fn default() -> Self {
        let db = Sqlite::default()
            .preliminary_steps(50_000)
            .max_write_steps(1_000_000);
        Self { db }
    }
}

impl StateMachine for Gated {
    /// True to follow the insert with an endless write.
    type Command = bool;
    type Response = Result<(), String>;
    type Query = ();
    type Answer = Vec<String>;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn apply(&mut self, is_endless: bool) -> Self::Response {
        let insert =
            format!("CREATE TABLE IF NOT EXISTS t (is_endless); INSERT INTO t VALUES ({is_endless})");
        self.db.execute(&insert)?;
        if !is_endless {
            return Ok(());
        }
        ATTEMPTS.fetch_add(1, Ordering::SeqCst);
        drop(GATE.read());
        self.db.execute(ENDLESS)
    }

    fn query(&self, (): ()) -> Vec<String> {
        let count = |db: &_| dump::rows(db, "SELECT count(*) FROM t WHERE is_endless");
        self.db.inspect(count).unwrap()
    }
}

#[test]
fn snapshot_replaces_an_undecided_write_whose_session_gets_the_response() {
    let network = LocalNetwork::new();
    let nodes = IDS.map(|id| start(id, &network));
    let [majority, minority] = [0, 2].map(|node| wait(nodes[node].open_session()).unwrap());
    wait(majority.propose(false)).unwrap().unwrap();

    // The third member learns that the write is committed, but not how it is decided.
    let gate = GATE.write().unwrap();
    let session = minority.clone();
    let caller = std::thread::spawn(move || wait(session.propose(true)));
    eventually("all members attempt the write", || {
        (ATTEMPTS.load(Ordering::SeqCst) >= IDS.len()).then_some(())
    });
    network.isolate(3);
    drop(gate);

    wait(majority.propose(false)).unwrap().unwrap();
    let missed = wait(nodes[2].status()).unwrap().last.index;
    for node in &nodes[..2] {
        eventually("the log is compacted", || {
            wait(majority.propose(false)).unwrap().unwrap();
            wait(node.trigger_snapshot()).unwrap();
            (wait(node.status()).unwrap().base.index > missed).then_some(())
        });
    }
    network.heal();

    assert_contains(caller.join().unwrap().unwrap().unwrap_err(), "max_write_steps");
    // The member accepts commands again, and takes part in the next decision.
    assert_contains(
        wait(minority.propose(true)).unwrap().unwrap_err(),
        "max_write_steps",
    );
    for node in &nodes {
        assert_eq!(wait(node.read(())).unwrap(), ["2"]);
    }
    for node in nodes {
        wait(node.shutdown());
    }
}

fn start(id: u64, network: &LocalNetwork) -> ReplicaWithSessions<Gated> {
    let mut config = Config::new(id).peers(IDS.map(|id| (id, format!("node{id}:1"))));
    config.request_timeout = TIMEOUT;
    config.limits.retained_entries = 1;
    let setup = config.machine(Gated::default());
    let setup = setup.with_sessions(SessionLimits::default());
    setup.start_local(network).unwrap()
}

const ENDLESS: &str = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) DELETE FROM t WHERE 2 IN n";
