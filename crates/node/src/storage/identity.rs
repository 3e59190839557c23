//! The owner of a data directory, written once when the directory is first used.
//!
//! ```text
//! quorate data directory
//! format 1
//! cluster 00000000cafe0001
//! node 2
//! incarnation 6f1c…            (32 hexadecimal digits)
//! crc32c 1a2b3c4d              (of all lines above)
//! ```
//!
//! The file is read before anything else in the directory is touched, so that a wrong setting does no harm.
//!
//! The incarnation distinguishes a directory from an empty one that replaced it. Each node keeps the
//! incarnations of its peers in `PEERS`, and refuses a peer that comes with another: it has forgotten its votes.

use std::str::FromStr;

use quorate_raft::NodeId;
use quorate_wal::Disk;

use super::metadata::{self, MetadataFile, Verified, corrected};
pub use super::metadata::{Corruption, ParseError};
use super::watermark::Watermark;
use super::{StorageError, layout, refuse_data_store, whole_file};
use crate::codec::Incarnation;
use crate::codec::frame::ClusterId;

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of the node.
    pub node: NodeId,
    /// The random name of the directory.
    pub incarnation: Incarnation,
}

/// The version of the directory layout that this code reads and writes.
pub const FORMAT: u32 = 1;

/// Checks that the directory has the expected owner, or records that owner in an empty directory.
///
/// The incarnation in `expected` is used only for an empty directory.
pub(super) fn establish(
    disk: &dyn Disk,
    directory: &str,
    expected: Identity,
) -> Result<Identity, StorageError> {
    let Some(found) = METADATA.read(disk)?.require_intact(directory, corrupt)? else {
        refuse_data_store(disk, directory)?;
        Watermark::remove(disk, |_| true)?;
        Watermark::of_setup(expected.incarnation).write(disk)?;
        write(disk, expected)?;
        return Ok(expected);
    };
    let mismatch = |what, expected: String, found: String| StorageError::Foreign {
        directory: directory.to_owned(),
        what,
        expected,
        found,
    };
    if found.cluster != expected.cluster {
        let (expected, found) = (expected.cluster.to_string(), found.cluster.to_string());
        return Err(mismatch("cluster", expected, found));
    }
    if found.node != expected.node {
        let (expected, found) = (
            format!("{:016x}", expected.node.0),
            format!("{:016x}", found.node.0),
        );
        return Err(mismatch("node", expected, found));
    }
    Ok(found)
}

/// The owner of a directory, unless its identity is missing, unreadable or damaged.
pub fn owner(disk: &dyn Disk) -> Option<Identity> {
    parse_corrected(METADATA.read_bytes(disk).ok()??).ok()
}

/// Returns the cluster and member ID if their lines are well-formed, even if the checksum does not match.
pub(crate) fn salvage(disk: &dyn Disk) -> Result<Option<(ClusterId, NodeId)>, StorageError> {
    let text = corrected(METADATA.read_bytes(disk)?.unwrap_or_default());
    METADATA.classify(Some(&text)).unless_corrupt()?;
    let text = String::from_utf8_lossy(&text);
    let lines = Vec::from_iter(text.lines());
    let cluster = metadata::field(&lines, "cluster").and_then(|hex| u64::from_str_radix(hex, 16).ok());
    let node = metadata::field(&lines, "node").and_then(|digits| digits.parse().ok());
    Ok(cluster.map(ClusterId).zip(node.map(NodeId)))
}

/// True for the entries of a data directory that can hold data of a node. A subdirectory can hold foreign files too:
/// see [`layout`].
#[must_use]
pub fn is_data(name: &str) -> bool {
    layout::is_data_file(name.as_ref())
        || layout::DIRECTORIES.contains(&name)
        || name == crate::embedded_store::FOLDER
}

/// True for the files that no other program has. A folder named `wal` proves nothing.
#[must_use]
pub fn is_proof_of_node(name: &str) -> bool {
    name == super::progress::FILE || name == super::starts::FILE
}

/// The folder in which a managed member keeps the data of its earlier ids.
pub const SET_ASIDE: &str = "set-aside";

/// Refuses a directory that a node uses already.
pub(super) fn refuse_used(disk: &dyn Disk, directory: &str) -> Result<(), StorageError> {
    match METADATA.read_bytes(disk)? {
        None => Ok(()),
        Some(_) => Err(StorageError::NotEmpty {
            directory: directory.to_owned(),
            found: FILE.to_owned(),
        }),
    }
}

/// Writes the identity durably, as a whole.
pub(crate) fn write(disk: &dyn Disk, identity: Identity) -> Result<(), StorageError> {
    whole_file::replace(disk, FILE, &format(identity))
}

fn format(identity: Identity) -> String {
    METADATA.text_of(&format!(
        "cluster {}\nnode {}\nincarnation {}\n",
        identity.cluster, identity.node.0, identity.incarnation
    ))
}

/// As [`parse`], for a text in which one bit may have flipped. The start of a node corrects that in the file.
///
/// # Errors
/// As [`parse`].
pub fn parse_corrected(text: Vec<u8>) -> Result<Identity, ParseError> {
    parse(&corrected(text))
}

/// As [`parse_corrected`], for the file in `directory`.
///
/// # Errors
/// [`StorageError::Identity`] if the file is corrupt, or [`StorageError::NewerFormat`].
pub fn parse_in(directory: &str, text: Vec<u8>) -> Result<Identity, StorageError> {
    let reading = METADATA.classify(Some(&corrected(text)));
    let identity = reading.require_intact(directory, corrupt)?;
    Ok(identity.expect("a file with contents is not missing"))
}

fn corrupt(directory: String, problem: String) -> StorageError {
    StorageError::Identity { directory, problem }
}

/// Reads the text of the file.
///
/// # Errors
/// If it is corrupt, or has a newer format.
pub fn parse(text: &[u8]) -> Result<Identity, ParseError> {
    METADATA.parse(text)
}

fn from_file(file: &Verified<'_>) -> Result<Identity, Corruption> {
    let mut lines = file.lines.iter().copied();
    let identity = Identity {
        cluster: ClusterId(field(lines.next(), "cluster", |hex| {
            u64::from_str_radix(hex, 16)
        })?),
        node: NodeId(field(lines.next(), "node", FromStr::from_str)?),
        incarnation: Incarnation(field(lines.next(), "incarnation", |hex| {
            u128::from_str_radix(hex, 16)
        })?),
    };
    // This compares every byte, the checksum included, and refuses anything behind it.
    if file.text != format(identity) {
        return Err(Corruption::Checksum);
    }
    Ok(identity)
}

fn field<T, E>(
    line: Option<&str>,
    name: &'static str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, Corruption> {
    let value = line.and_then(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let value = value.ok_or(Corruption::MissingField(name))?;
    parse(value).map_err(|_| Corruption::MalformedField(name))
}

pub(super) const METADATA: MetadataFile<Identity> = MetadataFile {
    name: FILE,
    title: "quorate data directory",
    format: FORMAT,
    max_bytes: 4096,
    parse: from_file,
};
/// The name of the file in the data directory.
pub const FILE: &str = "IDENTITY";
/// The file which says that the folder `member` beside it is the server's, and not etcd's. The server checks that folder.
pub const GUARD: &str = "GUARD";
pub(crate) const TEMPORARY: &str = "IDENTITY.tmp";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_format_is_not_corruption() {
        let newer = parse_in("data", format!("{}\nformat 99\n", METADATA.title).into_bytes()).unwrap_err();
        assert!(matches!(newer, StorageError::NewerFormat { file: FILE, .. }));
        assert_eq!(newer.damage(), None);
        assert!(newer.names_directory());
        let corrupt = parse_in("data", b"garbage".to_vec()).unwrap_err();
        assert!(corrupt.damage().is_some());
    }
}
