//! A list of numbers whose second version rejects duplicates, and a small store that supports rollback.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quorate::store::{Checkpoint, Durability, Row, Store};
use quorate::{Context, MigrationError, Publishes, StateMachine};
use serde::{Deserialize, Serialize};

/// The migration fails if the list has duplicates.
pub(super) const STRICT: u8 = 0;
pub(super) const CORRECTED: u8 = 1;
/// The migration to the build's own version always fails.
pub(super) const TYPO: u8 = 2;
pub(super) const PANICS: u8 = 3;
pub(super) const DISK_FULL: u8 = 4;
/// The migration fails for half of all seeds.
pub(super) const GAMBLES: u8 = 5;

/// The number that the migration to version 2 appends.
pub(super) const MIGRATED: u8 = 200;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct App<const VERSION: u32, const BUILD: u8, const HAS_STORE: bool = true> {
    numbers: Vec<u8>,
    #[serde(skip)]
    store: ListStore,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Command {
    Add(u8),
    AddSoon(u8),
    Clear,
}

impl<const VERSION: u32, const BUILD: u8, const HAS_STORE: bool> StateMachine
    for App<VERSION, BUILD, HAS_STORE>
{
    type Command = Command;
    type Response = ();
    type Query = ();
    type Answer = Vec<u8>;

    const VERSION: u32 = VERSION;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        if HAS_STORE { Some(&mut self.store) } else { None }
    }

    fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) {
        match command {
            Command::Add(number) => {
                self.numbers.push(number);
                self.store.rows.push(number);
            }
            Command::AddSoon(number) => {
                context.set_timer("soon", Duration::from_millis(200), Command::Add(number))
            }
            Command::Clear => {
                self.numbers.clear();
                self.store.rows.clear();
            }
        }
    }

    fn query(&self, (): ()) -> Vec<u8> {
        if HAS_STORE {
            assert_eq!(self.store.rows, self.numbers);
        }
        self.numbers.clone()
    }

    fn try_migrate(&mut self, context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        if context.version() == 2 {
            self.apply_with(Command::Add(MIGRATED), context);
            context.cancel_timer("soon");
            context.publish(());
        }
        if context.version() < VERSION {
            return Ok(());
        }
        let has_duplicates = BTreeSet::from_iter(&self.numbers).len() < self.numbers.len();
        match BUILD {
            STRICT if has_duplicates => Err("duplicate number".into()),
            GAMBLES if context.seed().is_multiple_of(2) => Err("bad luck".into()),
            TYPO => Err("syntax error".into()),
            PANICS => panic!("index out of range"),
            DISK_FULL => {
                self.store.is_full = true;
                Err("write failed".into())
            }
            _ => Ok(()),
        }
    }
}

impl<const VERSION: u32, const BUILD: u8, const HAS_STORE: bool> Publishes
    for App<VERSION, BUILD, HAS_STORE>
{
    type Change = ();
}

/// Rewrites one file at each commit.
#[derive(Default)]
pub(super) struct ListStore<const CAN_ROLL_BACK: bool = true> {
    file: PathBuf,
    rows: Vec<u8>,
    committed: Committed,
    commits: u64,
    is_full: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Committed {
    rows: Vec<u8>,
    mark: Option<Vec<u8>>,
}

impl<const CAN_ROLL_BACK: bool> Store for ListStore<CAN_ROLL_BACK> {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        self.file = folder.join("list");
        if self.file.exists() {
            self.committed = rmp_serde::from_slice(&fs::read(&self.file)?).unwrap();
        }
        self.rollback()
    }

    fn mark(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.committed.mark.clone())
    }

    fn commit(&mut self, mark: &[u8], _: Durability) -> io::Result<()> {
        self.commits += 1;
        self.committed = Committed {
            rows: self.rows.clone(),
            mark: Some(mark.to_vec()),
        };
        fs::write(&self.file, rmp_serde::to_vec(&self.committed).unwrap())
    }

    fn check(&mut self) -> io::Result<()> {
        if self.is_full {
            Err(io::Error::other("disk full"))
        } else {
            Ok(())
        }
    }

    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        let row = |number| {
            Ok(Row {
                table: "list".to_owned(),
                bytes: vec![number],
            })
        };
        Ok(Box::new(self.committed.rows.clone().into_iter().map(row)))
    }

    fn clear(&mut self) -> io::Result<()> {
        self.rows.clear();
        Ok(())
    }

    fn insert(&mut self, row: Row) -> io::Result<()> {
        self.rows.extend(row.bytes);
        Ok(())
    }

    fn transaction_number(&self) -> Option<u64> {
        CAN_ROLL_BACK.then_some(self.commits)
    }

    fn rollback(&mut self) -> io::Result<()> {
        self.rows.clone_from(&self.committed.rows);
        Ok(())
    }
}
