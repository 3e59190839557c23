//! One member's apply side, without threads, clocks or a network.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate::machine::Machine;
use quorate::store::Store;
use quorate::{Context, Publishes, StateMachine, Typed};
use quorate_node::application::supervisor::Notices;
use quorate_node::apply::{Applier, ApplyFailure, ApplyTask, Proposers, Respond, SnapshotPolicy};
use quorate_node::contract::{Program, Tick};
use quorate_node::storage::Snapshots;
use quorate_raft::{Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta};
use quorate_sqlite::Sqlite;
use quorate_wal::MemDisk;
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::differential::dump;

/// A state machine whose commands use every kind of state that an undone attempt must restore.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counter {
    statements: u64,
    #[serde(skip)]
    db: Sqlite,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    /// Each element is one write.
    Writes(Vec<Work>),
    /// Sets a timer that is due at the next entry.
    Later(Vec<Work>),
    /// Panics if the write fails.
    Expect(Work),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Work {
    /// Counts to this number in one statement, which takes about 20 steps for each.
    Count(u32),
    EndlessStatement,
    /// A loop in Rust around short statements, which changes the in-memory state each time.
    EndlessLoop,
    /// Takes almost no steps on a member with a fast engine, and exceeds every limit on the others.
    EngineDependent,
}

impl StateMachine for Counter {
    type Command = Command;
    type Response = Vec<String>;
    type Query = ();
    type Answer = ();

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> Vec<String> {
        context.publish(format!("{command:?} after {}", self.statements));
        match command {
            Command::Writes(writes) => writes.into_iter().map(|work| self.write(work)).collect(),
            Command::Expect(work) => {
                assert_eq!(self.write(work), "ok");
                Vec::new()
            }
            Command::Later(writes) => {
                let name = format!("timer {}", context.index());
                context.set_timer(name, Duration::ZERO, Command::Writes(writes));
                Vec::new()
            }
        }
    }

    fn query(&self, (): ()) {}
}

impl Publishes for Counter {
    type Change = String;
}

impl Counter {
    fn write(&mut self, work: Work) -> String {
        let count_to = |db: &Connection, end: &str| {
            let sql = format!(
                "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE {end}) SELECT max(i) FROM n"
            );
            db.query_row(&sql, [], |_| Ok(()))
        };
        let result = self.db.write(|db| {
            db.execute_batch("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (random())")?;
            self.statements += 1;
            match work {
                Work::Count(end) => count_to(db, &format!("i < {end}")),
                Work::EndlessStatement => count_to(db, "true"),
                Work::EngineDependent => count_to(db, "i < 30000 AND NOT is_fast_engine()"),
                Work::EndlessLoop => loop {
                    self.statements += 1;
                    db.query_row("SELECT 1", [], |_| Ok(()))?;
                },
            }
        });
        result.map_or_else(|error| error.to_string(), |()| "ok".to_owned())
    }
}

/// The settings in which members may differ.
#[derive(Clone, Copy, Debug)]
pub(super) struct Build {
    pub(super) max_steps: u64,
    pub(super) is_fast_engine: bool,
}

pub(super) struct Member {
    id: NodeId,
    members: Arc<Configuration>,
    applier: Applier<Typed<Counter>, Caller>,
    proposers: Proposers<Caller>,
    /// The number of log entries that were handed over.
    handed: usize,
    pub(super) responses: Responses,
    directory: TempDir,
}

type Responses = Rc<RefCell<BTreeMap<Index, Vec<String>>>>;

struct Caller(Index, Responses);

impl Respond<Vec<String>> for Caller {
    fn respond(self, response: Vec<String>) {
        let earlier = self.1.borrow_mut().insert(self.0, response.clone());
        assert!(
            earlier.is_none_or(|earlier| earlier == response),
            "a replay changed entry {}",
            self.0
        );
    }
}

impl Respond<()> for Caller {
    fn respond(self, (): ()) {}
}

impl Member {
    pub(super) fn new(id: NodeId, build: Build, members: Arc<Configuration>) -> Self {
        Self::open(id, build, members, TempDir::new().unwrap(), Responses::default())
    }

    /// Loses everything since the store's last commit.
    pub(super) fn restart(self, build: Build) -> Self {
        drop(self.applier);
        Self::open(self.id, build, self.members, self.directory, self.responses)
    }

    fn open(
        id: NodeId,
        build: Build,
        members: Arc<Configuration>,
        directory: TempDir,
        responses: Responses,
    ) -> Self {
        let start = SnapshotMeta {
            id: EntryId::ZERO,
            configuration: Arc::clone(&members),
        };
        let snapshots = Snapshots::of(Arc::new(MemDisk::new()));
        let applier = Applier::new(
            open_machine(build, &directory),
            snapshots,
            &start,
            SnapshotPolicy::default(),
        );
        Self {
            id,
            members,
            applier: applier.unwrap(),
            proposers: Proposers::default(),
            handed: 0,
            responses,
            directory,
        }
    }

    /// Hands over up to `count` more entries.
    pub(super) fn receive(&mut self, log: &[Entry], count: usize) -> Result<(), ApplyFailure> {
        let entries = Vec::from_iter(log[self.handed..].iter().take(count).cloned());
        self.handed += entries.len();
        let caller = |entry: &Entry| (entry.id, Caller(entry.id.index, Rc::clone(&self.responses)));
        let task = ApplyTask {
            proposers: entries.iter().map(caller).collect(),
            entries,
            ..ApplyTask::default()
        };
        self.applier
            .process_in_cluster(task, &mut self.proposers)
            .map(drop)
    }

    /// Returns the payloads that the member proposes.
    pub(super) fn tick(&mut self, log: &[Entry], programs: &BTreeMap<NodeId, Program>) -> Vec<Payload> {
        let committed = Index(log.len() as u64);
        let tick = Tick {
            node: self.id,
            is_leader: self.id == NodeId(1),
            time_of_day: Duration::from_secs(1),
            passed: TICK,
            applied: self.applied(),
            committed,
            programs,
        };
        let entries = self.applier.tick(&tick);
        self.applier.probe(committed).unwrap();
        entries.into_iter().map(Payload::Command).collect()
    }

    /// Restarts a member that has failed at a command, and makes it skip that command.
    pub(super) fn restart_and_skip(self, build: Build) -> Self {
        let command = self.applier.current_command().id().unwrap();
        let mut member = self.restart(build);
        member.applier.skip_commands(&[command]);
        member
    }

    pub(super) fn applied(&self) -> Index {
        self.applier.applied().index
    }

    pub(super) fn notices(&mut self) -> Arc<Notices> {
        Notices::of(self.applier.supervisor().unwrap()).unwrap()
    }

    pub(super) fn state(&mut self) -> Vec<String> {
        state_of(self.applier.machine_mut())
    }
}

pub(super) fn open_machine(build: Build, directory: &TempDir) -> Typed<Counter> {
    let mut db = Sqlite::default()
        .preliminary_steps(5000)
        .max_write_steps(build.max_steps)
        .on_connect(move |db| {
            let flags = FunctionFlags::SQLITE_DETERMINISTIC;
            db.create_scalar_function("is_fast_engine", 0, flags, move |_| Ok(build.is_fast_engine))
        });
    db.open(directory.path()).unwrap();
    Counter { statements: 0, db }.into()
}

/// Describes the rows, the in-memory state and the published changes.
pub(super) fn state_of(machine: &mut Typed<Counter>) -> Vec<String> {
    let mut state = machine.state().db.inspect(dump::contents).unwrap();
    state.push(machine.state().statements.to_string());
    let notices = Notices::of(machine.supervisor().unwrap()).unwrap();
    for number in 0..notices.last_change() {
        state.push(format!("{:?}", notices.change_after(number)));
    }
    state
}

const TICK: Duration = Duration::from_millis(200);
