//! Rebuilds the state of a stopped node, as the node itself would: from its latest readable snapshot and its log.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::replay::Replay;
use quorate_raft::{Configuration, Entry, EntryId, Index, Payload, SnapshotMeta};
use quorate_segments::Segments;

use super::Entries;
use crate::CommandId;
use crate::hang::{self, skip_advice};
use crate::machine::Machine;
use crate::storage::{OfflineDirectory, StorageError};

/// The reading of a stopped node's directory.
pub struct Stopped<'a, M> {
    /// The directory.
    pub directory: &'a OfflineDirectory,
    /// `None` if missing data is refused. Otherwise whatever is readable is used, and this function rebuilds the
    /// machine from its records if it cannot be restored from a snapshot's chunks.
    pub salvage: Option<Rebuild<M>>,
    /// The commands that are not replayed.
    pub skipped_commands: &'a [CommandId],
    /// The problems that were found, as sentences.
    pub notes: Vec<String>,
}

/// Restores a machine from its records and from chunks that may be damaged. Returns the number of lost records.
pub type Rebuild<M> = fn(&mut M, &mut dyn Iterator<Item = io::Result<Bytes>>) -> Option<usize>;

/// The reason why the state cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    /// The directory is a witness's.
    #[error(
        "the data directory belongs to a witness, which stores no application data; use another member's \
         data directory"
    )]
    Witness,
    /// Some data is missing.
    #[error("{0}")]
    Incomplete(String),
    /// The directory cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl<M: Machine> Stopped<'_, M> {
    /// Gives `machine`, which is in its initial state, the state after the chosen entries.
    ///
    /// # Errors
    /// See [`Unreadable`].
    pub fn replay(&mut self, machine: M, entries: Entries) -> Result<Replay<M>, Unreadable> {
        let mut replay = self.beginning(machine)?;
        replay.skip_commands(self.skipped_commands);
        let committed = self.directory.committed()?;
        if let Some(damage) = self.directory.damage() {
            self.lose(format!("the write-ahead log is corrupt: {damage}"))?;
        }
        let end = match self.directory.last_after(replay.last()) {
            Ok(last) if entries == Entries::All => last.index,
            Ok(last) => last.index.min(committed),
            Err(contradiction) => self.lose(contradiction.to_string()).map(|()| Index::ZERO)?,
        };
        let _watch = hang::watch_replay(replay.current_command());
        self.go_on(&mut replay, end)?;
        // The directory knows that these entries were committed, so they were once in it.
        if replay.last().index < committed {
            self.lose(format!(
                "committed log entries {} to {committed} are missing",
                replay.last().index.next()
            ))?;
        }
        Ok(replay)
    }

    /// Loads the latest readable snapshot, or the empty state if there is none.
    fn beginning(&mut self, mut machine: M) -> Result<Replay<M>, Unreadable> {
        if machine.embedded_store().is_some() {
            let (mut meta, mut chunks) = self.directory.snapshot(self.directory.beginnings()?[0])?;
            let resumed = quorate_node::embedded_store::resume(&mut machine, meta.id, &mut chunks);
            meta.id = resumed.map_err(|error| Unreadable::Incomplete(error.to_string()))?;
            return Ok(Replay::detached(machine, meta, None));
        }
        for id in self
            .directory
            .beginnings()?
            .into_iter()
            .filter(|id| *id != EntryId::ZERO)
        {
            match self.load(id, &mut machine) {
                Ok((meta, segments)) => return Ok(Replay::detached(machine, meta, segments)),
                Err(Unreadable::Witness) => return Err(Unreadable::Witness),
                Err(what) => self.notes.push(format!("skipped unusable snapshot {id}: {what}")),
            }
        }
        // A new group starts with an empty state, even if the file with its initial members is damaged.
        let first = self.directory.snapshot(EntryId::ZERO).map(|(meta, _)| meta);
        let meta = first.unwrap_or_else(|_| SnapshotMeta {
            id: EntryId::ZERO,
            configuration: Arc::new(Configuration::unknown()),
        });
        let segments = machine.segment_options().map(|_| Segments::in_memory());
        if let Some(segments) = &segments {
            machine.attach(segments.clone());
        }
        Ok(Replay::detached(machine, meta, segments))
    }

    /// Restores `machine` from a snapshot. Returns its header and its segments, whose new records stay in memory.
    fn load(&mut self, id: EntryId, machine: &mut M) -> Result<(SnapshotMeta, Option<Segments>), Unreadable> {
        let (meta, chunks) = self.directory.snapshot(id)?;
        let mut chunks = chunks.peekable();
        // A witness writes snapshots that consist of a header only.
        chunks.peek().ok_or(Unreadable::Witness)?;
        let listed = self.directory.segments(id)?;
        let salvage = self.salvage.filter(|_| listed.is_some());
        let mut segments = match machine.segment_options() {
            None if listed.is_some() => return Err(StorageError::NeedsSegments { id }.into()),
            options => options.map(|_| listed.unwrap_or_else(Segments::in_memory)),
        };
        if let Some(segments) = &segments {
            machine.attach(segments.clone());
        }
        if let Err(error) = machine.restore(&mut chunks) {
            segments = self.directory.segments(id)?;
            if let Some(segments) = &segments {
                machine.attach(segments.clone());
            }
            let mut unchecked = self.directory.snapshot(id)?.1.unchecked().map(Ok);
            let lost = salvage.and_then(|rebuild| rebuild(machine, &mut unchecked));
            let lost = lost.ok_or_else(|| Unreadable::Incomplete(error.to_string()))?;
            self.notes.push(format!(
                "rebuilt the corrupt index of snapshot {id} from the stored records (unrecoverable \
                 records: {lost})"
            ));
        }
        Ok((meta, segments))
    }

    /// Applies the entries of the log up to `end`.
    fn go_on(&mut self, replay: &mut Replay<M>, end: Index) -> Result<(), Unreadable> {
        let mut skipped = 0;
        while replay.last().index < end {
            let id = EntryId::new(replay.last().index.next(), replay.last().term);
            let entries = self.directory.entries(id.index, end).or_else(|error| {
                skipped += 1;
                if skipped <= MOST_NOTES {
                    self.lose(format!(
                        "log entry {} is unrecoverable, so later writes may be restored with different \
                         revision numbers: {error}",
                        id.index
                    ))?;
                }
                let payload = Payload::Noop;
                Ok::<_, Unreadable>(vec![Entry { id, payload }])
            })?;
            for entry in entries {
                // Only witnesses store entries without their commands.
                if entry.payload == Payload::Stripped {
                    return Err(Unreadable::Witness);
                } else if let Err(failure) = replay.apply(entry) {
                    // The server's machine has no kind, and the server has no setting that skips a command.
                    let command = replay
                        .current_command()
                        .id()
                        .filter(|_| replay.machine().kind().is_some());
                    return self.lose(format!("{failure}{}", skip_advice(command)));
                }
            }
        }
        if skipped > MOST_NOTES {
            self.lose(format!("a total of {skipped} log entries are unrecoverable"))?;
        }
        if let Err(failure) = replay.finish() {
            self.lose(failure.to_string())?;
        }
        Ok(())
    }

    /// Records that data is missing, or fails if that is not accepted.
    fn lose(&mut self, what: String) -> Result<(), Unreadable> {
        self.notes.push(what);
        let refusal = || Unreadable::Incomplete(self.notes.join("; "));
        self.salvage.map(drop).ok_or_else(refusal)
    }
}

/// The most lost entries that are named one by one.
const MOST_NOTES: u64 = 5;
