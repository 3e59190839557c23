//! Reads the state of a stopped member from its data directory.
//!
//! - This needs neither a cluster nor a login, and changes nothing in the directory.
//! - The last entries of a log may or may not have been acknowledged: see [`Entries`].

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::backup::{Entries, Rebuild, Replay, Stopped, Unreadable, copy_records};
use quorate::machine::segments::Segments;
use quorate::members::Configuration;
use quorate::raft::EntryId;
use quorate::storage::ancestry::Ancestry;
use quorate::storage::{OfflineDirectory, OfflineError, OsDisk, StorageError};
use quorate::{Entry, MemberContext, NodeId, Payload};
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::follow::FollowEntry;
use quorate_kv::{
    AccessList, Backup, BackupLimits, KeyRange, Keyspace, LogEntry, Member, MemberId, Projection, Range,
    RevisionBump, Version,
};
use sha2::{Digest, Sha256};
use thiserror::Error;

use crate::export::{Contents, ExportError, measure, write};
use crate::position::Position;
use crate::replaying::Replaying;

/// The rule for a directory with missing or damaged files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Losses {
    /// The directory is refused, because another member may have all data.
    #[default]
    Refused,
    /// Whatever is readable is used.
    Accepted,
}

/// The state in a data directory.
pub struct OfflineState {
    keyspace: Keyspace,
    segments: Segments,
    members: Vec<Member>,
    last: EntryId,
    pub(crate) position: Option<Position>,
    uncommitted: u64,
    losses: Losses,
    notes: Vec<String>,
}

/// The reason why the state cannot be read, in one line that says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OfflineStateError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Directory(#[from] OfflineError),
    /// Some of the data is missing.
    #[error(
        "{}: {what}. Try another member's data directory, which may be intact; if this is the only \
         remaining copy, pass --partial to save the data that is still readable",
        directory.display()
    )]
    Incomplete {
        /// The path of the directory.
        directory: PathBuf,
        /// The missing part, and the reason.
        what: String,
    },
    /// The directory belongs to a witness, which keeps no data.
    #[error(
        "{} belongs to a witness member, which stores no key-value data: use another member's data \
         directory",
        .0.display()
    )]
    Witness(PathBuf),
    /// The directory belongs to a program that embeds the library.
    #[error(
        "{} is not a Quorate server data directory; it contains the data of {kind} from an \
         application that embeds the Quorate library: back it up from that application with \
         `Setup::backup`",
        directory.display()
    )]
    OfLibrary {
        /// The path of the directory.
        directory: PathBuf,
        /// The kind of machine.
        kind: String,
    },
    /// The log has a command that this version of the program does not know.
    #[error(
        "{}: cannot decode Raft log entry {id}: {what}; use the Quorate release that wrote this data \
         directory",
        directory.display()
    )]
    Unknown {
        /// The path of the directory.
        directory: PathBuf,
        /// The log entry with the command.
        id: EntryId,
        /// The error of the decoder.
        what: String,
    },
}

impl From<StorageError> for OfflineStateError {
    fn from(error: StorageError) -> OfflineStateError {
        OfflineStateError::Directory(error.into())
    }
}

impl OfflineState {
    /// Reads the data directory of a stopped member.
    ///
    /// After quorum loss, pass [`Entries::All`]. The default, [`Entries::Committed`], omits acknowledged writes that
    /// this member had not yet recorded as committed.
    ///
    /// # Errors
    /// See [`OfflineStateError`].
    pub fn load(
        data_dir: &Path,
        entries: Entries,
        losses: Losses,
    ) -> Result<OfflineState, OfflineStateError> {
        let directory = match losses {
            Losses::Refused => OfflineDirectory::open(data_dir)?,
            Losses::Accepted => OfflineDirectory::salvage(data_dir)?,
        };
        if let Some(kind) = directory.kind() {
            let directory = data_dir.to_owned();
            return Err(OfflineStateError::OfLibrary { directory, kind });
        }
        let corrected = directory.corrected().iter();
        let mut stopped = Stopped {
            skipped_commands: &[],
            directory: &directory,
            salvage: (losses == Losses::Accepted).then_some(Replaying::rebuild as Rebuild<_>),
            notes: corrected
                .map(|bit| format!("{bit} was corrected in memory while reading"))
                .collect(),
        };
        let machine = Replaying::new(None, losses);
        let has_unknown_command = Arc::clone(&machine.has_unknown_command);
        let replay = stopped.replay(machine, entries);
        // An unknown command is an error, unless a partial read has already reported it as missing committed entries.
        let is_reported_as_loss = match &replay {
            Ok(replay) => replay.last().index < directory.committed()?,
            Err(_) => false,
        };
        if has_unknown_command.load(Ordering::Relaxed)
            && !is_reported_as_loss
            && let Some(error) = first_unknown(&directory, data_dir)
        {
            return Err(error);
        }
        let replay = replay.map_err(|error| match error {
            Unreadable::Witness => OfflineStateError::Witness(data_dir.to_owned()),
            Unreadable::Storage(error) => error.into(),
            Unreadable::Incomplete(what) => OfflineStateError::Incomplete {
                directory: data_dir.to_owned(),
                what,
            },
        })?;
        let mut state = OfflineState::of(replay);
        state.notes.splice(..0, stopped.notes);
        state.uncommitted = state.last.index.0.saturating_sub(directory.committed()?.0);
        // A salvaged state may lack earlier writes, so it must not be compared with others by its last entry.
        if losses == Losses::Refused {
            state.position = position_in(&directory, data_dir, state.last);
        }
        if losses == Losses::Accepted
            && let count @ 1.. = unreadable_versions(&state.keyspace)
        {
            state.notes.push(format!(
                "skipped {count} corrupt key versions: the affected keys have an older value in the \
                 snapshot, or are missing"
            ));
        }
        Ok(state)
    }

    pub(crate) fn of(mut replay: Replay<Replaying>) -> OfflineState {
        let keyspace = std::mem::take(&mut replay.machine_mut().keyspace);
        OfflineState {
            members: members(&replay.members, keyspace.members(), None),
            keyspace,
            segments: replay.segments().expect("a keyspace has segments"),
            last: replay.last(),
            position: None,
            uncommitted: 0,
            losses: replay.machine().losses,
            notes: replay.machine().notes.clone(),
        }
    }

    /// Copies the values to the segments of a new cluster's directory, and returns its first state.
    ///
    /// # Errors
    /// If a value cannot be read or written, the revision would be too high, or `stop` is set.
    #[doc(hidden)]
    pub fn store(mut self, bump: RevisionBump, to: &Segments, stop: &AtomicBool) -> io::Result<Keyspace> {
        self.keyspace.begin_anew(bump).map_err(io::Error::other)?;
        copy_records(&self.segments, to, &|| stop.load(Ordering::Relaxed))?;
        Ok(self.keyspace)
    }

    /// The users and roles.
    #[must_use]
    pub fn access(&self) -> AccessList {
        self.keyspace.auth().into()
    }

    /// Replaces the users and roles in this state. The data directory is not changed.
    pub fn set_access(&mut self, list: AccessList) {
        self.keyspace.set_access(list);
    }

    /// The latest revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.keyspace.revision().0
    }

    /// The index and the term of the last log entry in the state.
    #[must_use]
    pub fn last_entry(&self) -> (u64, u64) {
        (self.last.index.0, self.last.term.0)
    }

    /// The position in its cluster's history, if it is known.
    #[must_use]
    pub fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    /// The number of entries in the state that are not known to be committed.
    #[must_use]
    pub fn uncommitted(&self) -> u64 {
        self.uncommitted
    }

    /// The id, the name and the peer URLs of each member, according to the log.
    pub fn members(&self) -> impl Iterator<Item = (u64, &str, &[String])> {
        let members = self.members.iter();
        members.map(|member| (member.id.0, member.name.as_str(), member.peer_urls.as_slice()))
    }

    /// The members as in [`Self::members`], including their client URLs.
    pub fn published(&self) -> impl Iterator<Item = &Member> {
        self.members.iter()
    }

    /// The problems found in the directory, as sentences.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The keys of a range that `is_wanted` chooses, with their values, in their order.
    ///
    /// # Errors
    /// If a value cannot be read, or the state is that of an incomplete replica.
    pub fn keys(&self, range: RangeRequest, is_wanted: &dyn Fn(&[u8]) -> bool) -> io::Result<Vec<KeyValue>> {
        self.keyspace.check_complete().map_err(io::Error::other)?;
        let read = |range: Range| {
            self.keyspace
                .range(&range)
                .map(|it| it.kvs)
                .map_err(io::Error::other)
        };
        let all = Range::new(KeyRange::parse(range.key, range.range_end).map_err(io::Error::other)?);
        let names = read(Range {
            projection: Projection::KeysOnly,
            ..all
        })?;
        let mut keys = Vec::new();
        for name in names.into_iter().filter(|kv| is_wanted(&kv.key)) {
            for kv in read(Range::new(KeyRange::Single(name.key)))? {
                keys.push(KeyValue {
                    key: kv.key,
                    value: kv.value,
                    lease: kv.lease.map_or(0, |lease| lease.0),
                    ..KeyValue::default()
                });
            }
        }
        Ok(keys)
    }

    /// Writes the state as a backup that etcd's tools can read.
    ///
    /// # Errors
    /// If `out` cannot be written, or the state is that of an incomplete replica.
    pub fn write(&self, out: impl Write) -> io::Result<()> {
        self.keyspace.check_complete().map_err(io::Error::other)?;
        let backup = self.keyspace.begin_backup();
        let mut contents = Contents::of(&backup, &self.members, self.last_entry());
        contents.position = self.position();
        let mut out = Hashed {
            out,
            digest: Sha256::new(),
        };
        // The first pages of the file name its last ones, so the state is read once to compute the layout
        // (docs/internals/design/backup.md).
        let written = measure(&contents, &mut self.versions(&backup))
            .and_then(|plan| write(&mut out, plan, &contents, &mut self.versions(&backup)));
        written.map_err(|error| match error {
            ExportError::Source(problem) => io::Error::other(problem),
            ExportError::Write(error) => io::Error::other(error),
        })?;
        let Hashed { mut out, digest } = out;
        out.write_all(&digest.finalize())?;
        out.flush()
    }

    /// Returns a function that reads the versions of the backup from the beginning, batch by batch.
    fn versions(&self, backup: &Backup) -> impl FnMut() -> Result<Vec<Version>, String> {
        let mut backup = backup.clone();
        backup.rewind();
        if self.losses == Losses::Accepted {
            backup.skip_unreadable();
        }
        let mut is_done = false;
        move || {
            while !is_done {
                let batch = self.keyspace.reader().backup_batch(&mut backup, LIMITS);
                let batch = batch.map_err(|error| {
                    format!(
                        "{error}; use another member's data directory, or pass --partial to save the data \
                         that is still readable"
                    )
                })?;
                let batch =
                    batch.ok_or("the key-value store was replaced while the snapshot was being saved")?;
                is_done = batch.is_last;
                // A batch may be empty before the last one, but an empty one would end the file.
                if !batch.versions.is_empty() {
                    return Ok(batch.versions);
                }
            }
            Ok(Vec::new())
        }
    }
}

/// Returns `None` if the directory's metadata is unreadable, which must not prevent saving its data.
fn position_in(directory: &OfflineDirectory, path: &Path, last: EntryId) -> Option<Position> {
    Some(Position {
        cluster: quorate::storage::owner(path).ok()??.cluster,
        last,
        committed: directory.committed().ok()?.min(last.index),
        ancestry: Ancestry::read(&OsDisk::open(path).ok()?).ok()?,
    })
}

fn first_unknown(directory: &OfflineDirectory, path: &Path) -> Option<OfflineStateError> {
    directory.remaining_entries().find_map(|Entry { id, payload }| {
        let Payload::Command(command) = payload else {
            return None;
        };
        let error = match FollowEntry::decode(&command).transpose() {
            Some(entry) => entry.err(),
            None => LogEntry::decode(command).err(),
        };
        let directory = path.to_owned();
        let what = error?.to_string();
        Some(OfflineStateError::Unknown { directory, id, what })
    })
}

fn unreadable_versions(keyspace: &Keyspace) -> usize {
    let (reader, mut backup) = (keyspace.reader(), keyspace.begin_backup());
    backup.skip_unreadable();
    while matches!(reader.backup_batch(&mut backup, LIMITS), Ok(Some(batch)) if !batch.is_last) {}
    backup.skipped()
}

/// The members of a cluster, as published by themselves or else as named in the log. `scheme` is the beginning of the
/// peer URLs, such as `http://`; if it is `None`, the published URLs determine it.
pub fn members<'a>(
    configuration: &Configuration,
    published: impl Iterator<Item = &'a Member>,
    scheme: Option<&str>,
) -> Vec<Member> {
    let published: Vec<&Member> = published.collect();
    let is_secure = || {
        let mut urls = published.iter().flat_map(|member| &member.peer_urls);
        urls.any(|url| url.starts_with("https://"))
    };
    let scheme = scheme.unwrap_or_else(|| match is_secure() {
        true => "https://",
        false => "http://",
    });
    let member = |id: NodeId| {
        let published = published.iter().find(|member| member.id.0 == id.0);
        published.copied().cloned().unwrap_or_else(|| {
            let context = MemberContext::of(&configuration.info(id));
            let urls = context
                .addresses
                .iter()
                .map(|address| format!("{scheme}{address}"));
            Member {
                id: MemberId(id.0),
                name: context.name,
                peer_urls: urls.collect(),
                client_urls: Vec::new(),
            }
        })
    };
    configuration.members().into_iter().map(member).collect()
}

/// Forwards bytes to `out` and computes their hash.
struct Hashed<W> {
    out: W,
    digest: Sha256,
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.digest.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// The size of the batches read from the keyspace.
const LIMITS: BackupLimits = BackupLimits {
    bytes: 4 << 20,
    scanned: 100_000,
};
