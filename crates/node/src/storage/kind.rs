//! The kind of machine whose data a directory holds.
//!
//! ```text
//! quorate kind of machine
//! format 1
//! kind a state machine with sessions
//! crc32c 1a2b3c4d                        (of all lines above)
//! ```
//!
//! - A machine of another kind would misread the log and the snapshots, sometimes without an error. It is refused.
//! - A directory without the file, such as one of an earlier release, shows its kind by its data. The file is written
//!   only if the data leaves no doubt, or if there is no data yet.
//! - So a damaged file is no loss, and counts as missing.

use quorate_raft::{EntryId, Index, Payload};
use quorate_wal::Disk;

use super::metadata::{Corruption, MetadataFile, Verified, field};
use super::{LogReader, RESTORED, SEGMENTS_DIR, Snapshots, StorageError, whole_file};
use crate::contract::{is_own, without_stamp};

/// The name of the file in the data directory.
pub const FILE: &str = "MACHINE";

/// The text of the file for `kind`, which is a [`Machine::kind`](crate::contract::Machine::kind).
#[must_use]
pub fn format(kind: &str) -> String {
    let kind = one_line(kind);
    METADATA.text_of(&format!("kind {kind}\n"))
}

/// The kind that a directory has recorded.
///
/// # Errors
/// Fails if the disk fails, or a later release has written the file.
pub fn recorded(disk: &dyn Disk) -> Result<Option<String>, StorageError> {
    METADATA.read(disk)?.unless_corrupt()
}

/// Refuses a machine of another kind than the recorded one. Returns false if none is recorded.
///
/// # Errors
/// If the kinds differ, or the disk fails.
pub fn check_recorded(disk: &dyn Disk, kind: &str) -> Result<bool, StorageError> {
    match recorded(disk)? {
        Some(found) if found != one_line(kind) => Err(other_kind(&found, kind)),
        found => Ok(found.is_some()),
    }
}

/// Records the kind of a directory. On a full disk that is left to a later start.
///
/// # Errors
/// If the disk fails.
pub fn record(disk: &dyn Disk, kind: &str) -> Result<(), StorageError> {
    match whole_file::replace(disk, FILE, &format(kind)) {
        Err(error) if error.is_full() => Ok(()),
        written => written,
    }
}

/// The data of a directory: a snapshot, and the log after it.
pub struct Data<'a> {
    /// The snapshots of the directory.
    pub snapshots: &'a Snapshots,
    /// The snapshot from which the node starts.
    pub snapshot: EntryId,
    /// The log.
    pub log: &'a LogReader,
    /// The last entry of the log.
    pub last: Index,
}

impl Data<'_> {
    /// Refuses a machine of another kind than the one that wrote the data. Returns true if `kind` may be recorded.
    /// Call it before the machine has opened its segments.
    ///
    /// # Errors
    /// If the kinds differ, or the data cannot be read.
    pub fn check(&self, kind: &str) -> Result<bool, StorageError> {
        let first_command = self.first_command_has_session()?;
        let Some(has_sessions) = self.snapshot_has_sessions()?.or(first_command) else {
            return Ok(self.snapshot.index == Index::ZERO);
        };
        // Nothing is known of the formats of other machines.
        let Some(own) = KINDS.iter().find(|known| known.name == kind) else {
            return Ok(false);
        };
        let is_large = self.is_large(first_command.is_some())?;
        let shown = (has_sessions, is_large.unwrap_or(own.is_large));
        match KINDS
            .iter()
            .find(|known| (known.has_sessions, known.is_large) == shown)
        {
            Some(found) if found.name != kind => Err(other_kind(found.name, kind)),
            _ => Ok(is_large.is_some()),
        }
    }

    fn snapshot_has_sessions(&self) -> Result<Option<bool>, StorageError> {
        if self.snapshot.index == Index::ZERO {
            return Ok(None);
        }
        let mut start = Vec::new();
        for chunk in self.snapshots.read(self.snapshot)? {
            start.extend_from_slice(
                &chunk.map_err(|error| StorageError::io("failed to read the snapshot", error))?,
            );
            if start.len() >= SESSIONS_MAGIC.len() {
                break;
            }
        }
        Ok((!start.is_empty()).then(|| start.starts_with(SESSIONS_MAGIC)))
    }

    fn first_command_has_session(&self) -> Result<Option<bool>, StorageError> {
        let mut next = self.snapshot.index.next();
        while next <= self.last {
            for entry in self.log.entries(next, self.last, READ_BYTES)? {
                next = entry.id.index.next();
                let Payload::Command(command) = entry.payload else {
                    continue;
                };
                // The supervisor's entries are the same for all kinds.
                if !is_own(&command) {
                    // In MessagePack the byte 1 is a whole value, so nothing would follow it.
                    return Ok(Some(matches!(without_stamp(&command), [SESSIONS_VERSION, _, ..])));
                }
            }
        }
        Ok(None)
    }

    fn is_large(&self, has_commands: bool) -> Result<Option<bool>, StorageError> {
        if self.snapshot.index > Index::ZERO {
            // Only the snapshot that `bootstrap` writes can be a large machine's without having a list.
            let is_listed = self.snapshots.is_listed(self.snapshot)?;
            if is_listed || self.snapshot != RESTORED {
                return Ok(Some(is_listed));
            }
        }
        let names = self.snapshots.disk().list(std::path::Path::new(""));
        let names = names.map_err(|error| StorageError::io(".", error))?;
        // A large machine creates this directory at its first start.
        let has_segments = names.iter().any(|name| name == SEGMENTS_DIR);
        Ok((has_segments || has_commands).then_some(has_segments))
    }
}

fn other_kind(found: &str, expected: &str) -> StorageError {
    let known = KINDS.iter().find(|known| known.name == found);
    StorageError::OtherKind {
        found: found.to_owned(),
        expected: expected.to_owned(),
        start: known.map_or("the state machine that wrote it", |known| known.start),
    }
}

fn from_file(file: &Verified<'_>) -> Result<String, Corruption> {
    let kind = field(&file.lines, "kind").ok_or(Corruption::MissingField("kind"))?;
    Ok(kind.to_owned())
}

fn one_line(kind: &str) -> String {
    kind.replace(char::is_control, " ")
}

/// One of the library's own kinds of machine.
struct Kind {
    name: &'static str,
    has_sessions: bool,
    is_large: bool,
    /// The call that starts such a machine.
    start: &'static str,
}

const KINDS: [Kind; 4] = [
    Kind {
        name: "a state machine",
        has_sessions: false,
        is_large: false,
        start: "`Config::start`",
    },
    Kind {
        name: "a state machine with sessions",
        has_sessions: true,
        is_large: false,
        start: "`Setup::with_sessions`",
    },
    Kind {
        name: "a large state machine",
        has_sessions: false,
        is_large: true,
        start: "a `LargeStateMachine`",
    },
    Kind {
        name: "a large state machine with sessions",
        has_sessions: true,
        is_large: true,
        start: "a `LargeStateMachine` and `Setup::with_sessions`",
    },
];
pub(super) const METADATA: MetadataFile<String> = MetadataFile {
    name: FILE,
    title: "quorate kind of machine",
    format: 1,
    max_bytes: 4096,
    parse: from_file,
};
const READ_BYTES: u64 = 1 << 20;
const SESSIONS_MAGIC: &[u8] = b"QUORSES\n";
const SESSIONS_VERSION: u8 = 1;
