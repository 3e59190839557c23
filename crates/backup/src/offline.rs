//! Reads the state of a stopped member from its data directory.
//!
//! - This needs neither a cluster nor a login, and changes nothing in the directory.
//! - The latest readable snapshot is loaded, and the commands of the log are applied to it, as the member
//!   itself would do.
//! - The last entries of a log may or may not have been acknowledged: see [`Entries`].

use std::fmt;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::storage::{OfflineDirectory, OfflineError, StorageError};
use quorate::{Configuration, Entry, EntryId, Index, MemberContext, NodeId, Payload};
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::{
    Backup, BackupLimits, KeyRange, Keyspace, LogEntry, Member, MemberId, Projection, Range, Storage, Version,
};
use sha2::{Digest, Sha256};
use thiserror::Error;

use crate::export::{Contents, ExportError, measure, write};

/// The part of the log that is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Entries {
    /// All entries. If the majority is lost, nobody knows which of the last entries were acknowledged. An
    /// acknowledged entry must not be lost; an unacknowledged one may take effect, as after any timeout.
    #[default]
    All,
    /// Only entries that are known to be committed.
    Committed,
}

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
    members: Vec<Member>,
    last: EntryId,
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
        "{}: {what}. Another member's directory may have all data; if this is the last one, add --partial to save what can be read",
        directory.display()
    )]
    Incomplete {
        /// The path of the directory.
        directory: PathBuf,
        /// The missing part, and the reason.
        what: String,
    },
    /// The directory belongs to a witness, which keeps no data.
    #[error("{} is the directory of a witness, which keeps no data: take another member's", .0.display())]
    Witness(PathBuf),
    /// The directory belongs to a program that embeds the library.
    #[error(
        "{} holds the data of {kind} in a program that uses the library, not the keys of a server: save it from that program, with `Config::backup`",
        directory.display()
    )]
    OfLibrary {
        /// The path of the directory.
        directory: PathBuf,
        /// The kind of machine.
        kind: String,
    },
    /// The log has a command that this version of the program does not know.
    #[error("{}: entry {id} of its log: {what}; use the version of the program that wrote it", directory.display())]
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
    /// # Errors
    /// See [`OfflineStateError`].
    pub fn read(data_dir: &Path, take: Entries, losses: Losses) -> Result<OfflineState, OfflineStateError> {
        let directory = match losses {
            Losses::Refused => OfflineDirectory::open(data_dir)?,
            Losses::Accepted => OfflineDirectory::salvage(data_dir)?,
        };
        if let Some(kind) = directory.kind() {
            let directory = data_dir.to_owned();
            return Err(OfflineStateError::OfLibrary { directory, kind });
        }
        let corrected = directory.corrected().iter();
        let replay = Replay {
            path: data_dir,
            notes: corrected
                .map(|bit| format!("{bit} was read as corrected"))
                .collect(),
            directory,
            losses,
        };
        replay.run(take)
    }

    /// A state that has lost nothing, after the entry `last`.
    pub(crate) fn whole(keyspace: Keyspace, configuration: &Configuration, last: EntryId) -> OfflineState {
        OfflineState {
            members: members(configuration, keyspace.members(), None),
            keyspace,
            last,
            uncommitted: 0,
            losses: Losses::Refused,
            notes: Vec::new(),
        }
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
    /// If a value cannot be read.
    pub fn keys(&self, range: RangeRequest, is_wanted: &dyn Fn(&[u8]) -> bool) -> io::Result<Vec<KeyValue>> {
        let read = |range: Range| {
            self.keyspace
                .range(&range)
                .map(|it| it.kvs)
                .map_err(io::Error::other)
        };
        let all = Range::new(KeyRange::parse(range.key, range.range_end).map_err(io::Error::other)?);
        let (names, mut keys) = (
            read(Range {
                projection: Projection::KeysOnly,
                ..all
            })?,
            Vec::new(),
        );
        for name in names.into_iter().filter(|kv| is_wanted(&kv.key)) {
            keys.extend(
                read(Range::new(KeyRange::Single(name.key)))?
                    .into_iter()
                    .map(|kv| KeyValue {
                        key: kv.key,
                        value: kv.value,
                        lease: kv.lease.map_or(0, |lease| lease.0),
                        ..KeyValue::default()
                    }),
            );
        }
        Ok(keys)
    }

    /// Writes the state as a backup that etcd's tools can read.
    ///
    /// # Errors
    /// If `out` cannot be written.
    pub fn write(&self, out: impl Write) -> io::Result<()> {
        let backup = self.keyspace.begin_backup();
        let contents = Contents::of(&backup, &self.members, self.last_entry());
        let mut out = Hashed {
            out,
            digest: Sha256::new(),
        };
        // The first pages of the file name its last ones, so the state is read once to compute the layout
        // (ADR 0019).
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
                let batch = batch
                    .map_err(|error| format!("{error}; take another member's directory, or add --partial"))?;
                let batch = batch.ok_or("the backup is of another keyspace")?;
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

/// The reconstruction of a state from a data directory.
struct Replay<'a> {
    path: &'a Path,
    directory: OfflineDirectory,
    losses: Losses,
    notes: Vec<String>,
}

/// A state with its position in the log.
struct Place {
    keyspace: Keyspace,
    configuration: Arc<Configuration>,
    last: EntryId,
}

impl Replay<'_> {
    fn run(mut self, take: Entries) -> Result<OfflineState, OfflineStateError> {
        let mut place = self.beginning()?;
        let committed = self.directory.committed()?;
        let end = self.end(place.last)?;
        let end = match take {
            Entries::All => end,
            Entries::Committed => end.min(committed),
        };
        self.go_on(&mut place, end)?;
        // The directory knows that these entries were committed, so they were once in it.
        if place.last.index < committed {
            let (last, committed) = (place.last.index, committed);
            self.lose(format!("entries {} to {committed} are missing", last.next()))?;
        }
        if self.losses == Losses::Accepted
            && let count @ 1.. = unreadable_versions(&place.keyspace)
        {
            self.notes.push(format!(
                "{count} damaged versions are left out: their keys have an earlier value, or are missing"
            ));
        }
        let members = members(&place.configuration, place.keyspace.members(), None);
        Ok(OfflineState {
            losses: self.losses,
            members,
            last: place.last,
            uncommitted: place.last.index.0.saturating_sub(committed.0),
            keyspace: place.keyspace,
            notes: self.notes,
        })
    }

    /// Loads the latest readable snapshot, or the empty state if there is none.
    fn beginning(&mut self) -> Result<Place, OfflineStateError> {
        for id in self.directory.beginnings()? {
            let read = self.state_at(id).or_else(|unread| match unread {
                Unread::Damaged(_) if self.losses == Losses::Accepted => self.rebuilt(id).ok_or(unread),
                Unread::Damaged(_) | Unread::Witness => Err(unread),
            });
            match read {
                Ok(place) => return Ok(place),
                Err(Unread::Witness) => return Err(OfflineStateError::Witness(self.path.to_owned())),
                Err(Unread::Damaged(what)) => {
                    self.notes
                        .push(format!("the snapshot {id} is unusable and was skipped: {what}"));
                }
            }
        }
        Ok(Place::nothing())
    }

    fn state_at(&self, id: EntryId) -> Result<Place, Unread> {
        let read = self.directory.snapshot(id);
        if id == EntryId::ZERO {
            // A new group starts with an empty state, even if the file with its initial members is damaged.
            let configuration = read.ok().map(|(meta, _)| meta.configuration);
            let nothing = Place::nothing();
            return Ok(Place {
                configuration: configuration.unwrap_or(nothing.configuration),
                ..nothing
            });
        }
        let (meta, chunks) = read.map_err(Unread::damaged)?;
        let mut chunks = chunks.peekable();
        // A witness writes snapshots that consist of a header only.
        if chunks.peek().is_none() {
            return Err(Unread::Witness);
        }
        let keyspace = match self.directory.segments(id).map_err(Unread::damaged)? {
            Some(segments) => Keyspace::restore_on(Storage::new(segments), &mut chunks),
            None => Keyspace::restore(&mut chunks),
        };
        Ok(Place {
            keyspace: keyspace.map_err(Unread::damaged)?,
            configuration: meta.configuration,
            last: id,
        })
    }

    /// The state of a snapshot whose index is damaged, from its records.
    fn rebuilt(&mut self, id: EntryId) -> Option<Place> {
        let (meta, chunks) = self.directory.snapshot(id).ok()?;
        let storage = Storage::new(self.directory.segments(id).ok()??);
        let (keyspace, lost) = Keyspace::rebuild_on(storage, &mut chunks.unchecked().map(Ok)).ok()?;
        self.notes.push(format!(
            "the index in the snapshot {id} is damaged, and was built anew from the records, of which {lost} are lost"
        ));
        Some(Place {
            keyspace,
            configuration: meta.configuration,
            last: id,
        })
    }

    /// The index up to which the log continues this state.
    fn end(&mut self, state: EntryId) -> Result<Index, OfflineStateError> {
        if let Some(damage) = self.directory.damage() {
            let what = format!("the log is damaged: {damage}");
            self.lose(what)?;
        }
        match self.directory.last_after(state) {
            Ok(last) => Ok(last.index),
            Err(contradiction) => {
                self.lose(contradiction.to_string())?;
                Ok(state.index)
            }
        }
    }

    /// Applies the entries of the log up to `end`.
    fn go_on(&mut self, place: &mut Place, end: Index) -> Result<(), OfflineStateError> {
        let mut skipped = 0;
        while place.last.index < end {
            let next = place.last.index.next();
            let entries = match self.directory.entries(next, end) {
                Ok(entries) => entries,
                Err(error) => {
                    skipped += 1;
                    if skipped <= MOST_NOTES {
                        self.lose(format!("entry {next} of the log is lost, and later writes may get other revisions than they had: {error}"))?;
                    }
                    place.last.index = next;
                    continue;
                }
            };
            for entry in entries {
                let (id, before) = (entry.id, place.keyspace.size());
                match self.apply(place, entry) {
                    Err(OfflineStateError::Incomplete { what, .. }) if place.keyspace.size() == before => {
                        self.lose(format!(
                            "entry {id} of the log needs a lost value, and is left out: {what}"
                        ))?;
                        place.last = id;
                    }
                    // The revision of that command was not finished, so no backup sees a part of it.
                    Err(OfflineStateError::Incomplete { what, .. }) => return self.lose(what),
                    applied => applied?,
                }
            }
        }
        if skipped > MOST_NOTES {
            self.lose(format!("{skipped} entries of the log are lost in all"))?;
        }
        Ok(())
    }

    fn apply(&self, place: &mut Place, entry: Entry) -> Result<(), OfflineStateError> {
        match entry.payload {
            Payload::Noop => {}
            // Only witnesses store entries without their commands.
            Payload::Stripped => return Err(OfflineStateError::Witness(self.path.to_owned())),
            Payload::Configuration(configuration) => place.configuration = configuration,
            Payload::Command(command) => {
                let decoded = LogEntry::decode(command).map_err(|error| OfflineStateError::Unknown {
                    directory: self.path.to_owned(),
                    id: entry.id,
                    what: error.to_string(),
                })?;
                if let Err(error) = place.keyspace.replay(entry.id.index.0, decoded) {
                    return Err(OfflineStateError::Incomplete {
                        directory: self.path.to_owned(),
                        what: error.to_string(),
                    });
                }
            }
        }
        place.last = entry.id;
        Ok(())
    }

    /// Records that data are missing, or fails if that is not accepted.
    fn lose(&mut self, what: String) -> Result<(), OfflineStateError> {
        match self.losses {
            Losses::Accepted => {
                self.notes.push(what);
                Ok(())
            }
            Losses::Refused => Err(OfflineStateError::Incomplete {
                directory: self.path.to_owned(),
                what: [self.notes.as_slice(), &[what]].concat().join("; "),
            }),
        }
    }
}

impl Place {
    /// The empty state before the first log entry.
    fn nothing() -> Place {
        Place {
            keyspace: Keyspace::new(),
            configuration: Arc::new(Configuration::unknown()),
            last: EntryId::ZERO,
        }
    }
}

/// The reason why a snapshot cannot be used.
enum Unread {
    Witness,
    Damaged(String),
}

impl Unread {
    fn damaged(error: impl fmt::Display) -> Unread {
        Unread::Damaged(error.to_string())
    }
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

/// The most lost entries that are named one by one.
const MOST_NOTES: u64 = 5;
/// The size of the batches read from the keyspace.
const LIMITS: BackupLimits = BackupLimits {
    bytes: 4 << 20,
    scanned: 100_000,
};
