//! Background queries that see only what an embedded store has committed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use quorate::raft::{EntryId, Term};
use quorate::store::{Checkpoint, Durability, Row, Store};
use quorate::{
    Consistency, Context, Entry, LocalNetwork, Machine, NodeId, Payload, QueryTask, ReadError, SessionLimits,
    StateMachine, Typed,
};
use quorate_node::apply::{Applier, ApplyTask, Reading, Respond};
use quorate_node::contract::Tick;
use quorate_sim::Simulation;
use serde::{Deserialize, Serialize};

use super::Gate;
use crate::common::{local_config, small_snapshots, until_status};

/// A store with at most one number.
#[derive(Default)]
struct Register {
    file: Option<PathBuf>,
    pending: Option<u64>,
    committed: Arc<Mutex<Committed>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Committed {
    value: Option<u64>,
    mark: Option<Vec<u8>>,
    commits: u64,
    is_broken: bool,
}

impl Store for Register {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        if let Ok(bytes) = fs::read(self.file.insert(folder.join("register"))) {
            *self.committed.lock() = rmp_serde::from_slice(&bytes).unwrap();
        }
        self.pending = self.committed.lock().value;
        Ok(())
    }

    fn mark(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.committed.lock().mark.clone())
    }

    fn commit(&mut self, mark: &[u8], _: Durability) -> io::Result<()> {
        let mut committed = self.committed.lock();
        if committed.is_broken {
            return Err(io::ErrorKind::StorageFull.into());
        }
        committed.value = self.pending;
        committed.mark = Some(mark.to_vec());
        committed.commits += 1;
        let Some(file) = &self.file else { return Ok(()) };
        fs::write(file, rmp_serde::to_vec(&*committed).unwrap())
    }

    fn check(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        let row = self.committed.lock().value.map(|value| Row {
            table: "register".to_owned(),
            bytes: value.to_le_bytes().to_vec(),
        });
        Ok(Box::new(row.into_iter().map(Ok)))
    }

    fn clear(&mut self) -> io::Result<()> {
        self.pending = None;
        Ok(())
    }

    fn insert(&mut self, row: Row) -> io::Result<()> {
        self.pending = Some(u64::from_le_bytes(row.bytes.try_into().unwrap()));
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Total {
    /// Makes the mark larger.
    padding: String,
    #[serde(skip)]
    db: Register,
    #[serde(skip)]
    gate: Option<Arc<Gate>>,
}

impl StateMachine for Total {
    type Command = u64;
    type Response = ();
    type Query = ();
    type Answer = u64;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn migrate(&mut self, _: &mut Context<'_, Self>) {
        self.db.pending = Some(0);
    }

    fn apply(&mut self, amount: u64) {
        *self.db.pending.as_mut().unwrap() += amount;
    }

    fn start_query(&self, (): ()) -> QueryTask<u64> {
        let committed = Arc::clone(&self.db.committed);
        let gate = self.gate.clone();
        QueryTask::background(move |cancellation| {
            if let Some(gate) = gate {
                gate.pass(cancellation);
            }
            committed.lock().value.unwrap()
        })
    }
}

struct Ignored;

impl<T> Respond<T> for Ignored {
    fn respond(self, _: T) {}
}

struct Harness {
    applier: Applier<Typed<Total>, Ignored>,
    committed: Arc<Mutex<Committed>>,
}

impl Harness {
    fn with_mark_of(bytes: usize) -> Self {
        let state = Total {
            padding: "x".repeat(bytes),
            ..Total::default()
        };
        let committed = Arc::clone(&state.db.committed);
        let applier = Applier::detached(Typed::from(state), EntryId::ZERO);
        Self { applier, committed }
    }

    fn increment_and_query(&mut self) {
        let id = EntryId::new(self.applier.applied().index.next(), Term(1));
        let payload = Payload::Command(Typed::<Total>::encode(1).unwrap());
        let task = ApplyTask {
            entries: vec![Entry { id, payload }],
            ..ApplyTask::default()
        };
        self.applier.process::<Ignored>(task).unwrap();
        self.query();
    }

    fn query(&mut self) {
        self.applier.read_local(Reading {
            query: (),
            responder: Ignored,
        });
    }

    fn end_batch(&mut self) -> Vec<u64> {
        let released = self.applier.release_queries().unwrap();
        Vec::from_iter(released.into_iter().map(|(work, _)| work.run(|| false).unwrap()))
    }

    fn tick(&mut self, passed: Duration) {
        let applied = self.applier.applied().index;
        self.applier.tick(&Tick {
            node: NodeId(1),
            is_leader: false,
            time_of_day: Duration::ZERO,
            passed,
            applied,
            committed: applied,
            programs: &BTreeMap::new(),
        });
    }
}

#[test]
fn a_small_mark_is_committed_once_per_batch_and_only_after_writes() {
    let mut harness = Harness::with_mark_of(20_000);
    for batch in 1..=100 {
        harness.increment_and_query();
        harness.increment_and_query();
        assert_eq!(harness.end_batch(), [batch * 2, batch * 2]);
        harness.query();
        assert_eq!(harness.end_batch(), [batch * 2]);
        assert_eq!(harness.committed.lock().commits, batch);
    }
}

#[test]
fn a_large_mark_makes_queries_wait_for_the_budget() {
    let mut harness = Harness::with_mark_of(2_000_000);
    // The first commit measures the mark, and the second overdraws the budget.
    for total in 1..=2 {
        harness.increment_and_query();
        assert_eq!(harness.end_batch(), [total]);
    }
    for _ in 0..3 {
        harness.increment_and_query();
        assert!(harness.end_batch().is_empty());
        harness.tick(Duration::from_millis(50));
    }
    assert_eq!(harness.end_batch(), [5, 5, 5]);
    assert_eq!(harness.committed.lock().commits, 3);
}

#[test]
fn no_query_is_released_after_a_failed_commit() {
    let mut harness = Harness::with_mark_of(0);
    harness.increment_and_query();
    harness.committed.lock().is_broken = true;
    assert!(harness.applier.release_queries().is_err());
    harness.committed.lock().is_broken = false;
    assert!(harness.applier.release_queries().is_err());
}

#[tokio::test]
async fn a_snapshot_interrupts_running_queries_and_local_reads_see_own_writes() {
    let network = LocalNetwork::new();
    let gate = Arc::<Gate>::default();
    let nodes = [1, 2, 3].map(|id| {
        let state = Total {
            gate: (id == 3).then(|| Arc::clone(&gate)),
            ..Total::default()
        };
        let setup = small_snapshots(local_config(id, 1..=3)).machine(state);
        setup
            .with_sessions(SessionLimits::default())
            .start_local(&network)
            .unwrap()
    });
    let lagging = nodes[2].clone();
    let read = tokio::spawn(async move { lagging.query((), Consistency::Local).await });
    gate.reached_by(1).await;
    network.isolate(3);
    let last = nodes[2].status().await.unwrap().last.index;
    let session = nodes[0].open_session().await.unwrap();
    let mut total = 0;
    while nodes[..2]
        .iter()
        .any(|node| node.watch_status().borrow().base.index.0 <= last.0 + 20)
    {
        session.propose(1).await.unwrap();
        total += 1;
        assert_eq!(nodes[0].read_local(()).await, Ok(total));
    }
    network.heal();
    until_status(&nodes[2], "it has a snapshot", |status| {
        status.snapshot.index > last
    })
    .await;
    gate.all_cancelled().await;
    gate.open();
    assert_eq!(read.await.unwrap(), Err(ReadError::Interrupted));
    assert_eq!(nodes[2].read(()).await, Ok(total));
    for node in nodes {
        node.shutdown().await;
    }
}

#[test]
fn the_simulation_runs_background_queries_and_waits_for_the_first_migration() {
    let summary = Simulation::<Total>::new(|_, state| state.db.pending.unwrap() % 7 + 1)
        .invariant(|state| state.db.pending.is_some())
        .queries(|_| ())
        .seeds(0..4)
        .run();
    assert!(summary.queries > 0 && summary.commands > 0, "{summary:?}");
}
