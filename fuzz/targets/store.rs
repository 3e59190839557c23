//! The copy of a user's store, and its mark without the checksum. A state that was accepted can be copied again.

#![no_main]

#[allow(dead_code, reason = "this target runs no commands or queries")]
#[path = "../../crates/replica/examples/redb_store/store.rs"]
mod redb;

use quorate::{Machine, StateMachine, Typed, storage::RESTORED};
use quorate_node::contract::{Durability, Store};
use quorate_node::embedded_store::{Copying, resume};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    assert_ne!(install_and_copy::<redb::Redb>(data), Some(false));
    // An image is installed without parsing all pages, so copying it again may find corruption.
    install_and_copy::<quorate_sqlite::Sqlite>(data);
});

/// Returns `None` if the data is rejected, and otherwise whether the store can be copied again.
fn install_and_copy<S: Store + Default>(data: &[u8]) -> Option<bool> {
    let mut machine = Typed::<Tables<S>>::default();
    let folder = tempfile::tempdir().unwrap();
    let store = machine.embedded_store().unwrap();
    store.open(folder.path()).unwrap();
    if data.starts_with(b"QUORMRK") {
        let mark = [data, &crc32c::crc32c(data).to_le_bytes()].concat();
        store.commit(&mark, Durability::Unsynced).unwrap();
    }
    let mut chunks = data.chunks(7).map(|chunk| Ok(chunk.to_vec().into()));
    resume(&mut machine, RESTORED, &mut chunks).ok()?;
    Some(Copying::of(&mut machine).is_ok_and(|mut copy| copy.all(|chunk| chunk.is_ok())))
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tables<S: Default> {
    #[serde(skip)]
    db: S,
}

impl<S: Store + Default> StateMachine for Tables<S> {
    type Command = ();
    type Response = ();
    type Query = ();
    type Answer = ();

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}
