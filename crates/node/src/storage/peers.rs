//! The data directory that each peer had when it was first seen, recorded for good.
//!
//! ```text
//! quorate peers
//! format 1
//! peer 2 6f1c…                 (32 hexadecimal digits; a line for each peer, by id)
//! crc32c 1a2b3c4d              (of all lines above)
//! ```
//!
//! - A peer is recorded before anything it says is believed. Otherwise a voter that lost its directory could come
//!   back after its peers restarted, without a vote that it gave or an entry that it acknowledged.
//! - The file is replaced as a whole. A damaged file is an error, and is not treated as empty.
//! - The number of peers is limited, so that strangers cannot make the file too large to be read at the next
//!   start.
//! - Members that left stay in the file: their ids must not be used again.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use quorate_raft::NodeId;
use quorate_wal::Disk;

use super::metadata::{Corruption, MetadataFile, Verified};
use super::{StorageError, whole_file};
use crate::codec::Incarnation;

/// The incarnation that each peer had when it was first seen, as recorded on the disk.
#[derive(Clone, derive_more::Debug)]
#[debug("{known:?}")]
pub struct KnownPeers {
    disk: Arc<dyn Disk>,
    directory: String,
    known: BTreeMap<NodeId, Incarnation>,
}

impl KnownPeers {
    /// Reads the file. Without a file no peer is known.
    ///
    /// # Errors
    /// If the file is damaged, of a newer version, or cannot be read. `directory` names the data directory in errors.
    pub fn open(disk: Arc<dyn Disk>, directory: &str) -> Result<Self, StorageError> {
        let corrupt = |directory, problem| StorageError::Peers { directory, problem };
        let known = METADATA
            .read(disk.as_ref())?
            .require_intact(directory, corrupt)?
            .unwrap_or_default();
        let directory = directory.to_owned();
        Ok(Self {
            disk,
            directory,
            known,
        })
    }

    /// True if `node` was seen before, with any incarnation.
    pub fn has_seen(&self, node: NodeId) -> bool {
        self.known.contains_key(&node)
    }

    /// All nodes that were seen.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.known.keys().copied().collect()
    }

    /// The incarnation with which `node` was first seen.
    pub fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.known.get(&node).copied()
    }

    /// The name of the data directory.
    pub fn directory(&self) -> &str {
        &self.directory
    }

    /// True if `node` was first seen with this incarnation.
    pub fn is_known(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.known.get(&node) == Some(&incarnation)
    }

    /// Returns the incarnation that `node` was first seen with. For a new node that is `seen`, which is then
    /// recorded durably.
    ///
    /// # Errors
    /// If the file cannot be written, or with [`StorageError::TooManyPeers`]. `node` stays unknown then.
    pub fn first_seen(&mut self, node: NodeId, seen: Incarnation) -> Result<Incarnation, StorageError> {
        if let Some(known) = self.known.get(&node) {
            return Ok(*known);
        }
        if self.known.len() >= MOST_PEERS {
            return Err(StorageError::TooManyPeers {
                directory: self.directory.clone(),
                most: MOST_PEERS,
            });
        }
        // Changed in a copy, so that the peer stays unknown if the file cannot be written.
        let mut known = self.known.clone();
        known.insert(node, seen);
        whole_file::replace(self.disk.as_ref(), FILE, &format(&known))?;
        self.known = known;
        Ok(seen)
    }
}

fn format(known: &BTreeMap<NodeId, Incarnation>) -> String {
    let mut lines = String::new();
    for (node, incarnation) in known {
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "peer {} {incarnation}", node.0);
    }
    METADATA.text_of(&lines)
}

fn from_file(file: &Verified<'_>) -> Result<BTreeMap<NodeId, Incarnation>, Corruption> {
    let peers: Option<_> = file.lines.iter().copied().map(peer).collect();
    peers.ok_or(Corruption::MalformedLine)
}

fn peer(line: &str) -> Option<(NodeId, Incarnation)> {
    let (node, incarnation) = line.strip_prefix("peer ")?.split_once(' ')?;
    let incarnation = u128::from_str_radix(incarnation, 16).ok()?;
    Some((NodeId(node.parse().ok()?), Incarnation(incarnation)))
}

pub(super) const METADATA: MetadataFile<BTreeMap<NodeId, Incarnation>> = MetadataFile {
    name: FILE,
    title: "quorate peers",
    format: 1,
    max_bytes: MAX_BYTES,
    parse: from_file,
};
pub(super) const FILE: &str = "PEERS";
const MAX_BYTES: usize = 1 << 20;
/// More members than any cluster has in its lifetime. Their lines take a quarter of `MAX_BYTES`.
const MOST_PEERS: usize = 4096;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quorate_wal::{MemDisk, OpenMode};

    use super::*;

    fn open(disk: &MemDisk) -> Result<KnownPeers, StorageError> {
        KnownPeers::open(Arc::new(disk.clone()), "data")
    }

    #[test]
    fn the_first_incarnation_is_the_one_that_is_kept() {
        let disk = MemDisk::new();
        let (two, three) = (NodeId(2), NodeId(3));
        let mut peers = open(&disk).unwrap();
        assert_eq!(peers.first_seen(two, Incarnation(20)).unwrap(), Incarnation(20));
        let mut peers = open(&disk).unwrap();
        assert_eq!(peers.first_seen(two, Incarnation(21)).unwrap(), Incarnation(20));
        assert_eq!(peers.first_seen(three, Incarnation(30)).unwrap(), Incarnation(30));
        let mut peers = open(&disk).unwrap();
        assert_eq!(peers.first_seen(three, Incarnation(31)).unwrap(), Incarnation(30));
        assert_eq!(peers.first_seen(two, Incarnation(22)).unwrap(), Incarnation(20));
    }

    #[test]
    fn more_strangers_than_can_be_written_down_are_refused() {
        let disk = MemDisk::new();
        let all = (0..MOST_PEERS as u64).map(|peer| (NodeId(u64::MAX - peer), Incarnation(u128::MAX)));
        let text = format(&all.collect());
        assert!(text.len() <= MAX_BYTES / 3, "{} bytes", text.len());
        whole_file::replace(&disk, FILE, &text).unwrap();
        let mut peers = open(&disk).unwrap();
        let refused = peers.first_seen(NodeId(1), Incarnation(1));
        assert!(
            matches!(refused, Err(StorageError::TooManyPeers { .. })),
            "{refused:?}"
        );
        let known = peers.first_seen(NodeId(u64::MAX), Incarnation(1)).unwrap();
        assert_eq!(known, Incarnation(u128::MAX));
    }

    #[test]
    fn any_damage_is_refused_by_name() {
        let disk = MemDisk::new();
        open(&disk)
            .unwrap()
            .first_seen(NodeId(2), Incarnation(20))
            .unwrap();
        let whole = whole_file::read(&disk, FILE, MAX_BYTES).unwrap().unwrap();
        for byte in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[byte] ^= 1;
            let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
            file.write_at(0, &damaged).unwrap();
            let error = open(&disk).map(|_| ()).unwrap_err().to_string();
            assert!(
                error.starts_with("data/PEERS is not usable"),
                "byte {byte}: {error}"
            );
        }
        for length in 0..whole.len() {
            assert!(METADATA.parse(&whole[..length]).is_err(), "cut to {length}");
        }
    }
}
