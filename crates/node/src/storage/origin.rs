//! The file `ORIGIN`, which records whether the cluster started with an empty store or with an import.
//!
//! ```text
//! quorate origin
//! format 1
//! import 88969dbf9c292978    (or "empty")
//! crc32c 1a2b3c4d            (of all lines above)
//! ```

use quorate_wal::Disk;

use super::{StorageError, whole_file};
use crate::codec::Origin;

/// The name of the file.
pub const FILE: &str = "ORIGIN";

/// Returns the text of the file, or `None` for an origin that is represented by a missing file.
#[must_use]
pub fn format(origin: Origin) -> Option<String> {
    let line = match origin {
        Origin::Unrecorded | Origin::Undecided => return None,
        Origin::Empty => "empty".to_owned(),
        Origin::Import(fingerprint) => format!("import {fingerprint:016x}"),
    };
    Some(whole_file::sealed(format!("{HEAD}{line}\n")))
}

/// Reads the file. A corrupt file counts as missing, which disables the comparison of imports on this member but
/// cannot cause an empty cluster.
pub(crate) fn read(disk: &dyn Disk) -> Result<Origin, StorageError> {
    let text = whole_file::read(disk, FILE, MAX_BYTES)?;
    Ok(text.and_then(|text| parse(&text)).unwrap_or(Origin::Unrecorded))
}

/// Records an origin durably.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(disk: &dyn Disk, origin: Origin) -> Result<(), StorageError> {
    format(origin).map_or(Ok(()), |text| whole_file::replace(disk, FILE, &text))
}

fn parse(text: &[u8]) -> Option<Origin> {
    let text = std::str::from_utf8(text).ok()?;
    let line = text.strip_prefix(HEAD)?.lines().next()?;
    let origin = match line.strip_prefix("import ") {
        Some(fingerprint) => Origin::Import(u64::from_str_radix(fingerprint, 16).ok()?),
        None => Origin::Empty,
    };
    // This compares every byte, including the checksum.
    (format(origin)? == text).then_some(origin)
}

const HEAD: &str = "quorate origin\nformat 1\n";
const MAX_BYTES: usize = 4096;
