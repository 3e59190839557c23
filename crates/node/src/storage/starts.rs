//! Detects a peer that runs on an older copy of its data directory. Each start of a node has a sequence number and a
//! random id, its *name*. This file records each peer's last start, and an index that its log must reach.
//!
//! ```text
//! quorate starts of peers
//! format 1
//! peer 2 7 1f2e… 1234           (its id, the number and the name of its last start, an entry that it must have)
//! crc32c 1a2b3c4d               (of all lines above)
//! ```
//!
//! - A peer must have every entry that it acknowledged to this node as the leader and that is committed.
//! - A start is believed only of the process that answers at the peer's address. So a copy that runs elsewhere cannot
//!   make the original look old.
//! - Only a contradiction counts. If all directories of a cluster are restored together, no node remembers more
//!   than the others have.
//! - Losing the end of this file in a crash breaks no promise of Raft: some old copies are then not noticed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use quorate_raft::{Index, NodeId};
use quorate_wal::Disk;
use quorate_wal::locks::Mutex;

use super::StorageError;
use super::metadata::{Corruption, MetadataFile, Verified};
use super::updated_file::UpdatedFile;
use crate::codec::StartRecord;

/// The record of the peers' starts.
#[derive(derive_more::Debug)]
#[debug("PeerStarts {{ known: {known:?}, .. }}")]
pub struct PeerStarts {
    disk: Arc<dyn Disk>,
    known: BTreeMap<NodeId, Known>,
    is_saved: bool,
    /// The sequence number of the last `Unsaved` that was handed out.
    handed_out: u64,
    written: Arc<Mutex<Written>>,
}

struct Written {
    /// The sequence number of the last `Unsaved` that was written.
    number: u64,
    file: UpdatedFile,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Known {
    number: u64,
    name: u64,
    /// An entry that the peer's log must reach.
    holds: Index,
}

/// The proof that a peer's data directory is an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OldCopy {
    /// The directory has had later starts.
    #[error("the member reports a startup count of {found}, but previously reported {known}")]
    Earlier {
        /// The number of the start that the peer reports.
        found: u64,
        /// The number of the last start that was seen.
        known: u64,
    },
    /// The directory has had another start with this number.
    #[error(
        "the data directory has no record of process start number {known}, which the member previously \
         reported"
    )]
    Forked {
        /// The number of the start.
        known: u64,
    },
    /// The log ends before entries that the peer acknowledged.
    #[error(
        "the member's Raft log ends at index {found}, but it previously acknowledged entries up to index \
         {known}"
    )]
    Shorter {
        /// The end of the log.
        found: Index,
        /// The last entry that was acknowledged and committed.
        known: Index,
    },
}

/// The process that answers at the address of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtAddress {
    /// No node with the peer's id answers.
    Nobody,
    /// A node in the start with this name.
    Start(u64),
}

/// The reason why a caller is not taken for the member that it claims to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unproven {
    /// Another process has the member's address.
    #[error(
        "another process with the same member ID is running at the member's peer address, so the \
         connecting process must be using a copy of the member's data directory. Stop the process that \
         uses the copy. To create a test cluster, restore a backup instead of copying a data directory"
    )]
    Copy,
    /// Nothing shows who has the member's address.
    #[error(
        "the member does not respond at its peer address, so its identity cannot be confirmed. \
         Connections will be accepted once that address is reachable"
    )]
    Unreachable,
}

impl PeerStarts {
    /// Reads the file. Without a file nothing is known.
    ///
    /// # Errors
    /// If the file is damaged, of a newer version, or cannot be read. `directory` names the data directory in errors.
    pub fn open(disk: Arc<dyn Disk>, directory: &str) -> Result<Self, StorageError> {
        let corrupt = |directory, problem| StorageError::Starts { directory, problem };
        let known = METADATA
            .read(disk.as_ref())?
            .require_intact(directory, corrupt)?
            .unwrap_or_default();
        Ok(Self {
            disk,
            known,
            is_saved: true,
            handed_out: 0,
            written: Arc::new(Mutex::new(Written {
                number: 0,
                file: UpdatedFile::new(FILE),
            })),
        })
    }

    /// True if this start is the recorded one, so that a caller needs no further proof.
    #[must_use]
    pub fn knows(&self, peer: NodeId, start: &StartRecord) -> bool {
        let known = self.known.get(&peer);
        known.is_some_and(|known| known.number == start.number && known.name == start.name())
    }

    /// Decides whether a caller with an unknown start may be [met](Self::meet).
    ///
    /// # Errors
    /// If the caller is not the process at the peer's address. An unreachable caller that contradicts the record passes
    /// here, because `meet` refuses it.
    pub fn check_caller(&self, peer: NodeId, start: &StartRecord, found: AtAddress) -> Result<(), Unproven> {
        let is_old = self
            .known
            .get(&peer)
            .is_some_and(|known| known.check(start).is_err());
        match found {
            AtAddress::Start(name) if name != start.name() => Err(Unproven::Copy),
            AtAddress::Nobody if !is_old => Err(Unproven::Unreachable),
            AtAddress::Start(_) | AtAddress::Nobody => Ok(()),
        }
    }

    /// Compares the start that a peer reports with the record, and remembers it.
    ///
    /// # Errors
    /// If the two contradict each other: the peer's directory is an older copy, or has lost the end of its log.
    pub fn meet(&mut self, peer: NodeId, start: &StartRecord) -> Result<(), OldCopy> {
        let known = self.known.get(&peer).copied();
        if let Some(known) = known {
            known.check(start)?;
        }
        let seen = Known {
            number: start.number,
            name: start.name(),
            holds: known.map_or(Index::ZERO, |known| known.holds),
        };
        // Beyond the limit a peer is not recorded. At worst, an old copy of its directory goes unnoticed.
        if known != Some(seen) && (known.is_some() || self.known.len() < MOST_PEERS) {
            self.known.insert(peer, seen);
            self.is_saved = false;
        }
        Ok(())
    }

    /// Records that a peer has acknowledged the entries up to `index`, which are committed.
    pub fn acknowledged(&mut self, peer: NodeId, index: Index) {
        if let Some(known) = self.known.get_mut(&peer)
            && known.holds < index
        {
            known.holds = index;
            self.is_saved = false;
        }
    }

    /// The changes that are not on the disk yet, if there are any. [`Unsaved::write`] writes them, on a thread
    /// that may wait for the disk.
    pub fn unsaved(&mut self) -> Option<Unsaved> {
        // Changes count as saved even if writing them fails: the next change writes the whole file again.
        if std::mem::replace(&mut self.is_saved, true) {
            return None;
        }
        self.handed_out += 1;
        Some(Unsaved {
            disk: Arc::clone(&self.disk),
            text: format(&self.known),
            number: self.handed_out,
            written: Arc::clone(&self.written),
        })
    }
}

/// Changes that are not on the disk yet. Several may be written at the same time, and in any order.
#[derive(derive_more::Debug)]
#[debug("Unsaved {{ .. }}")]
pub struct Unsaved {
    disk: Arc<dyn Disk>,
    text: String,
    number: u64,
    written: Arc<Mutex<Written>>,
}

impl Unsaved {
    /// Writes the file durably, as a whole, unless it has later changes already.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn write(self) -> Result<(), StorageError> {
        // Locked until the file is there: two writers would take each other's temporary file away.
        let mut written = self.written.lock();
        if written.number < self.number {
            written.file.write(self.disk.as_ref(), self.text)?;
            written.number = self.number;
        }
        Ok(())
    }
}

impl Known {
    fn check(&self, start: &StartRecord) -> Result<(), OldCopy> {
        let known = self.number;
        if start.number < known {
            let found = start.number;
            return Err(OldCopy::Earlier { found, known });
        }
        // The peer no longer reports the names of its oldest starts, and a missing name proves nothing.
        if start.name_of(known).is_some_and(|name| name != self.name) {
            return Err(OldCopy::Forked { known });
        }
        // Only a new start reports the end of its log anew: during a start the log grows beyond it.
        if start.number > known && start.last.index < self.holds {
            return Err(OldCopy::Shorter {
                found: start.last.index,
                known: self.holds,
            });
        }
        Ok(())
    }
}

fn format(known: &BTreeMap<NodeId, Known>) -> String {
    let mut lines = String::new();
    for (node, Known { number, name, holds }) in known {
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "peer {} {number} {name:016x} {}", node.0, holds.0);
    }
    METADATA.text_of(&lines)
}

fn from_file(file: &Verified<'_>) -> Result<BTreeMap<NodeId, Known>, Corruption> {
    let peers: Option<_> = file.lines.iter().copied().map(peer).collect();
    peers.ok_or(Corruption::MalformedLine)
}

fn peer(line: &str) -> Option<(NodeId, Known)> {
    let words: Vec<&str> = line.strip_prefix("peer ")?.split(' ').collect();
    let [node, number, name, holds] = words[..] else {
        return None;
    };
    let known = Known {
        number: number.parse().ok()?,
        name: u64::from_str_radix(name, 16).ok()?,
        holds: Index(holds.parse().ok()?),
    };
    Some((NodeId(node.parse().ok()?), known))
}

pub(super) const METADATA: MetadataFile<BTreeMap<NodeId, Known>> = MetadataFile {
    name: FILE,
    title: "quorate starts of peers",
    format: 1,
    max_bytes: MAX_BYTES,
    parse: from_file,
};
pub(super) const FILE: &str = "STARTS";
const MAX_BYTES: usize = 1 << 20;
/// More members than any cluster has in its lifetime. Their lines take a third of `MAX_BYTES`.
const MOST_PEERS: usize = 4096;

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryId, Term};
    use quorate_wal::MemDisk;

    use super::*;

    const PEER: NodeId = NodeId(2);

    fn open(disk: &MemDisk) -> PeerStarts {
        PeerStarts::open(Arc::new(disk.clone()), "data").unwrap()
    }

    fn save(starts: &mut PeerStarts) {
        starts.unsaved().unwrap().write().unwrap();
    }

    fn log(last: u64) -> EntryId {
        EntryId::new(Index(last), Term(1))
    }

    fn known(number: u64, name: u64, holds: u64) -> Known {
        let holds = Index(holds);
        Known { number, name, holds }
    }

    #[test]
    fn an_older_copy_is_known_by_its_starts_after_a_restart_too() {
        let disk = MemDisk::new();
        let mut starts = open(&disk);
        let copied = StartRecord::default().next(1, log(0));
        let second = copied.next(2, log(5));
        let third = second.next(3, log(5));
        for start in [copied, second, second, third] {
            starts.meet(PEER, &start).unwrap();
        }
        save(&mut starts);
        let mut starts = open(&disk);
        assert!(starts.unsaved().is_none());
        let (found, known) = (2, 3);
        assert_eq!(starts.meet(PEER, &second), Err(OldCopy::Earlier { found, known }));
        let mut again = copied.next(20, log(5)).next(30, log(5));
        for name in 40..50 {
            assert_eq!(starts.meet(PEER, &again), Err(OldCopy::Forked { known }));
            again = again.next(name, log(5));
        }
        starts.meet(PEER, &third).unwrap();
        starts.meet(PEER, &third.next(4, log(5))).unwrap();
    }

    #[test]
    fn a_log_that_lost_what_was_acknowledged_is_known_at_the_next_start() {
        let disk = MemDisk::new();
        let mut starts = open(&disk);
        let first = StartRecord::default().next(1, log(0));
        starts.meet(PEER, &first).unwrap();
        starts.acknowledged(PEER, Index(10));
        starts.acknowledged(PEER, Index(8));
        save(&mut starts);
        let mut starts = open(&disk);
        starts.meet(PEER, &first).unwrap();
        let (found, known) = (Index(9), Index(10));
        let shorter = Err(OldCopy::Shorter { found, known });
        assert_eq!(starts.meet(PEER, &first.next(2, log(9))), shorter);
        starts.meet(PEER, &first.next(2, log(10))).unwrap();
    }

    #[test]
    fn directories_that_are_put_back_together_contradict_nobody() {
        let disk = MemDisk::new();
        let mut starts = open(&disk);
        let copied = StartRecord::default().next(1, log(0));
        starts.meet(PEER, &copied).unwrap();
        save(&mut starts);
        let all = disk.fork();
        starts.meet(PEER, &copied.next(2, log(9))).unwrap();
        starts.acknowledged(PEER, Index(20));
        save(&mut starts);
        open(&all).meet(PEER, &copied.next(3, log(4))).unwrap();
    }

    #[test]
    fn changes_that_are_written_late_replace_no_later_ones() {
        let disk = MemDisk::new();
        let mut starts = open(&disk);
        let first = StartRecord::default().next(1, log(0));
        starts.meet(PEER, &first).unwrap();
        let early = starts.unsaved().unwrap();
        starts.meet(PEER, &first.next(2, log(0))).unwrap();
        save(&mut starts);
        early.write().unwrap();
        let (found, known) = (1, 2);
        assert_eq!(
            open(&disk).meet(PEER, &first),
            Err(OldCopy::Earlier { found, known })
        );
    }

    /// A released format never changes: what one version writes, every later one reads.
    #[test]
    fn the_format_is_as_it_was_released() {
        let peers = [(PEER, known(3, 0xfeed, 7)), (NodeId(u64::MAX), known(1, 1, 0))];
        let released = include_str!("../../tests/golden/starts-v1.txt");
        assert_eq!(METADATA.parse(released.as_bytes()), Ok(peers.into()));
        assert_eq!(format(&peers.into()), released);
    }

    #[test]
    fn any_damage_is_refused() {
        let known = known(3, 5, 7);
        let text = format(&[(PEER, known)].into());
        assert_eq!(METADATA.parse(text.as_bytes()), Ok([(PEER, known)].into()));
        for byte in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[byte] ^= 1;
            assert!(METADATA.parse(&damaged).is_err(), "byte {byte}");
        }
    }
}
