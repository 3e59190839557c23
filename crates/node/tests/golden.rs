//! Golden files, in which bytes are hexadecimal. `UPDATE_GOLDEN=1 cargo test` writes them anew.
//!
//! The tests of the keyspace use this module too.

use std::path::Path;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");

/// The text of a golden file. `make` gives the new text if the files are to be written anew, which is right only for a
/// format that was never released.
pub(crate) fn read(file: &str, make: impl FnOnce() -> String) -> String {
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(Path::new(DIRECTORY).join(file), make()).unwrap();
    }
    text(file)
}

/// The text of a golden file as it is.
pub(crate) fn text(file: &str) -> String {
    std::fs::read_to_string(Path::new(DIRECTORY).join(file)).expect(file)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}
