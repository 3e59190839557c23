//! The file `ORIGIN`, which records whether the cluster started with an empty store or with an import.
//!
//! ```text
//! quorate origin
//! format 1
//! import 88969dbf9c292978    (or "empty")
//! crc32c 1a2b3c4d            (of all lines above)
//! ```

use quorate_wal::Disk;

use super::metadata::{Corruption, MetadataFile, Verified};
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
    Some(METADATA.text_of(&format!("{line}\n")))
}

/// Reads the file. A corrupt file counts as missing, which disables the comparison of imports on this member but
/// cannot cause an empty cluster.
pub(crate) fn read(disk: &dyn Disk) -> Result<Origin, StorageError> {
    Ok(METADATA
        .read(disk)?
        .unless_corrupt()?
        .unwrap_or(Origin::Unrecorded))
}

/// Records an origin durably.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(disk: &dyn Disk, origin: Origin) -> Result<(), StorageError> {
    format(origin).map_or(Ok(()), |text| whole_file::replace(disk, FILE, &text))
}

fn from_file(file: &Verified<'_>) -> Result<Origin, Corruption> {
    let origin = match file.lines[..] {
        ["empty"] => Some(Origin::Empty),
        [line] => line
            .strip_prefix("import ")
            .and_then(|fingerprint| u64::from_str_radix(fingerprint, 16).ok())
            .map(Origin::Import),
        _ => None,
    };
    origin.ok_or(Corruption::MalformedLine)
}

pub(super) const METADATA: MetadataFile<Origin> = MetadataFile {
    name: FILE,
    title: "quorate origin",
    format: 1,
    max_bytes: 4096,
    parse: from_file,
};
