//! Golden files of the tests of formats.

use std::path::{Path, PathBuf};

use bytes::Bytes;

/// Compares `lines`, in hexadecimal, with a golden file. `UPDATE_GOLDEN` writes the file first.
pub(crate) fn check_golden<'a>(name: &str, lines: impl IntoIterator<Item = &'a Bytes>) {
    let text: String = lines.into_iter().map(|bytes| format!("{bytes:x}\n")).collect();
    let path = path_of(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), text);
}

/// Returns the bytes that each line of a golden file stands for.
pub(crate) fn read_golden(name: &str) -> Vec<Bytes> {
    let decode = |line: &str| {
        let starts = (0..line.len()).step_by(2);
        starts
            .map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap())
            .collect()
    };
    std::fs::read_to_string(path_of(name))
        .unwrap()
        .lines()
        .map(decode)
        .collect()
}

fn path_of(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name)
}
