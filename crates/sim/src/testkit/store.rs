//! The real files of a machine's own store. A loss of power takes them back to the store's last sync.

use std::{fs, io};

use quorate_node::apply::ApplyFailure;
use quorate_node::contract::Machine;
use quorate_raft::EntryId;
use quorate_wal::copy_folder;
use tempfile::TempDir;

#[derive(Default)]
pub(super) struct StoreFolder {
    /// `None` for a machine without a store.
    root: Option<TempDir>,
    synced: EntryId,
}

impl StoreFolder {
    pub(super) fn open<M: Machine>(&mut self, mut machine: M) -> Result<M, ApplyFailure> {
        let mut open = || -> io::Result<()> {
            let Some(store) = machine.embedded_store() else {
                return Ok(());
            };
            let root = self.root.take().map_or_else(TempDir::new, Ok)?;
            let folder = self.root.insert(root).path().join(IN_USE);
            fs::create_dir_all(&folder).and_then(|()| store.open(&folder))
        };
        open().map_err(|error| ApplyFailure::Store(error.to_string()))?;
        Ok(machine)
    }

    /// Call it right after each step in which the store may have synced.
    pub(super) fn note_sync(&mut self, synced: Option<EntryId>) {
        if let Some(synced) = synced.filter(|it| it.index > self.synced.index) {
            self.synced = synced;
            self.replace(IN_USE, SYNCED);
        }
    }

    pub(super) fn lose_unsynced(&self) {
        self.replace(SYNCED, IN_USE);
    }

    /// A second store with what this one has committed.
    pub(super) fn fork(&self) -> Self {
        let root = self.root.as_ref().map(|own| {
            let new = TempDir::new().expect(USABLE);
            copy_folder(own.path(), new.path()).expect(USABLE);
            new
        });
        Self { root, ..*self }
    }

    fn replace(&self, from: &str, to: &str) {
        if let Some(root) = self.root.as_ref().map(TempDir::path) {
            // It may not exist yet.
            let _ = fs::remove_dir_all(root.join(to));
            copy_folder(&root.join(from), &root.join(to)).expect(USABLE);
        }
    }
}

const IN_USE: &str = "in-use";
const SYNCED: &str = "synced";
const USABLE: &str = "the temporary directory must be writable";
