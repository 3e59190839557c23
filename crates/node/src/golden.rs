//! Golden files of the tests of formats.

use std::path::Path;

use bytes::Bytes;

/// Compares `lines`, in hexadecimal, with a golden file. `UPDATE_GOLDEN` writes the file first.
pub(crate) fn check_golden<'a>(name: &str, lines: impl IntoIterator<Item = &'a Bytes>) {
    let text: String = lines.into_iter().map(|bytes| format!("{bytes:x}\n")).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), text);
}
