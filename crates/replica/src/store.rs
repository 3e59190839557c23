//! Support for keeping the replicated state in an embedded database, such as SQLite or redb.
//!
//! Add a field that implements [`Store`] to your [`StateMachine`](crate::StateMachine), mark the field with
//! `#[serde(skip)]`, and return it from `embedded_store`. For SQLite, use the `quorate-sqlite` crate. This crate's
//! `redb_store` example shows how to implement the trait for another database. See the
//! [embedded store guide](https://github.com/quorate/quorate/blob/main/docs/4-library/stores.md) for details.

use std::path::Path;
use std::{fs, io};

pub use quorate_node::contract::{
    Checkpoint, CommandEnd, CommandStart, CorruptStore, Durability, Image, Row, Store, WorkLimit,
};
pub(crate) use quorate_node::embedded_store::FOLDER;
use quorate_wal::{copy_folder, inherit_owner};
use tempfile::TempDir;

use crate::Machine;

/// Opens the machine's store within this directory, if it has one.
pub(crate) fn open(machine: &mut impl Machine, directory: &Path) -> io::Result<()> {
    let Some(store) = machine.embedded_store() else {
        return Ok(());
    };
    let folder = directory.join(FOLDER);
    fs::create_dir_all(&folder)?;
    store.open(&folder)?;
    inherit_owner(&folder);
    // Not every store makes the names of its files durable.
    fs::File::open(folder)?.sync_all()?;
    fs::File::open(directory)?.sync_all()
}

/// Opens a copy of a stopped node's store, in a temporary folder beside the path `beside`.
/// Dropping the result deletes the copy, so keep it while the machine is in use.
pub(crate) fn open_copy(
    machine: &mut impl Machine,
    data_dir: &Path,
    beside: &Path,
) -> io::Result<Option<TempDir>> {
    if machine.embedded_store().is_none() {
        return Ok(None);
    }
    let scratch = TempDir::with_prefix_in("unfinished-backup-", beside.with_file_name(""))?;
    copy_folder(&data_dir.join(FOLDER), &scratch.path().join(FOLDER))?;
    open(machine, scratch.path()).map(|()| Some(scratch))
}
