//! Runs generated SQL on plain SQLite and on a simulated cluster with crashes and snapshot transfers.
//!
//! The results of the latest command are part of the replicated state, so the simulation compares every member's
//! results with those of its reference replica. An invariant compares the reference replica with plain SQLite after
//! each log entry, and every member's database at the end of a run. Set `QUORATE_SEEDS` to run more seeds.

mod command;
pub(crate) mod dump;
mod oracle;
mod schemas;
mod statements;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use quorate::store::Store;
use quorate::{Context, QueryTask, StateMachine};
use quorate_sim::{Random, Simulation};
use quorate_sqlite::Sqlite;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use self::command::{Outcome, Write};
use self::oracle::Oracle;

#[test]
fn cluster_with_faults_matches_plain_sqlite() {
    let oracle = Rc::new(RefCell::new(Oracle::new()));
    let checker = Rc::clone(&oracle);
    let summary = Simulation::<App>::new(generate)
        .queries(statements::select)
        .invariant(move |app| checker.borrow_mut().check(app))
        .seeds(0..3)
        .run();

    let counts = oracle.borrow().counts;
    let installs = INSTALLED_IMAGES.get();
    println!("{summary:?}, {counts:?}, {installs} installed images");
    if std::env::var_os("QUORATE_REPLAY").is_none() {
        // Each run has three members and the reference replica.
        assert_eq!(oracle.borrow().compared.len() as u64, 4 * summary.runs);
        assert!(summary.power_cuts > 0);
        assert!(summary.queries > 0);
        assert!(installs > 0);
        assert!(counts.rollbacks >= summary.runs);
        assert!(counts.failed_commits > 0);
        assert!(counts.raised > 0);
        assert!(counts.successes > counts.errors);
    }
}

fn generate(random: &mut Random, app: &App) -> Vec<Write> {
    let is_missing = |table: &str| !app.db.inspect(|db| db.table_exists(None, table)).unwrap();
    let mut writes = schemas::create_missing(random, is_missing);
    for _ in 0..random.range(1..=4) {
        writes.push(statements::write(random));
    }
    writes
}

#[derive(Serialize, Deserialize)]
struct App {
    commands: u64,
    latest: Option<Applied>,
    #[serde(skip)]
    db: Sqlite,
}

/// A command, its inputs from the log, and the outcome of each write.
#[derive(Serialize, Deserialize)]
struct Applied {
    writes: Vec<Write>,
    time: Duration,
    seed: u64,
    outcomes: Vec<Outcome>,
}

impl Default for App {
    fn default() -> Self {
        Self {
            commands: 0,
            latest: None,
            db: Sqlite::default()
                .on_connect(schemas::register_collation)
                .on_connect(count_installed_image),
        }
    }
}

impl StateMachine for App {
    type Command = Vec<Write>;
    type Response = Vec<Outcome>;
    type Query = String;
    type Answer = String;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn apply_with(&mut self, writes: Vec<Write>, context: &mut Context<'_, Self>) -> Vec<Outcome> {
        let run = |write: &Write| command::outcome(self.db.write(|db| write.run(db, || Ok(()))));
        let outcomes: Vec<_> = writes.iter().map(run).collect();
        self.commands += 1;
        self.latest = Some(Applied {
            writes,
            time: context.now().duration_since(UNIX_EPOCH).unwrap(),
            seed: context.seed(),
            outcomes: outcomes.clone(),
        });
        outcomes
    }

    /// The answer is one string, because the simulation ignores the order of lists in answers.
    fn start_query(&self, sql: String) -> QueryTask<String> {
        self.db
            .query(move |db| dump::rows(db, &sql))
            .map(|rows| format!("{rows:?}"))
    }
}

thread_local! {
    static INSTALLED_IMAGES: Cell<u64> = const { Cell::new(0) };
}

/// A member connects to a received image once, just before it switches to that file.
fn count_installed_image(db: &Connection) -> rusqlite::Result<()> {
    if db.path().is_some_and(|path| path.ends_with("incoming.db")) {
        INSTALLED_IMAGES.set(INSTALLED_IMAGES.get() + 1);
    }
    Ok(())
}
