//! Prepares the data directories of a new cluster: from a backup, or from a state in memory.

use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::path::Path;

use bytes::Bytes;
use quorate_node::embedded_store::image_in;
use quorate_node::storage::ancestry::{self, Ancestry};
use quorate_node::tuning::CHUNK_BYTES;
use quorate_raft::{EntryId, Index, Term};
use quorate_segments::{Position, Segments};

use super::file::{Block, Header, ReadError, Reader};
use super::{Backup, BackupError, Replay, Restoration, Staging};
use crate::config::{ClusterId, Config, Start};
use crate::error::StartError;
use crate::machine::Machine;
use crate::storage::{self, Beginning, StateChunks, kind};
use crate::{Setup, cluster_id, threads};

/// The relation of a restored cluster to the clusters before it, beyond what the file of a backup says.
#[derive(Clone, Debug, Default)]
pub(crate) struct Succession {
    /// The checksum from which the new cluster's id is derived.
    pub(crate) checksum: u32,
    /// The number of clusters that may have been restored from the same state before. It begins above their indexes.
    pub(crate) skipped: u64,
    /// The highest log index that clients may have seen elsewhere. It begins above that too.
    pub(crate) revision_floor: u64,
    /// The ancestry of the restored data, as far as it is known.
    pub(crate) inherited: Ancestry,
}

/// Verifies all checksums in a backup file and returns the backup's metadata.
///
/// # Errors
/// Returns an error if the file cannot be read, is not a backup, or is corrupt.
pub fn verify(file: impl AsRef<Path>) -> Result<Backup, BackupError> {
    let path = file.as_ref();
    let file = File::open(path).map_err(|error| BackupError::file(path, error))?;
    Ok(check(&file).map_err(|error| unreadable(path, error))?.0)
}

/// Passes the [image](crate::store::Image) in a backup file to `read`, or `None` if the backup has no image.
///
/// # Errors
/// Returns the same errors as [`verify`].
pub fn with_image<T>(
    path: &Path,
    read: impl FnOnce(Option<&mut dyn io::Read>) -> Result<T, BackupError>,
) -> Result<T, BackupError> {
    let mut file = File::open(path).map_err(|error| BackupError::file(path, error))?;
    check(&file).map_err(|error| unreadable(path, error))?;
    file.rewind().map_err(|error| BackupError::file(path, error))?;
    let (mut reader, _header) =
        Reader::begin(BufReader::new(file)).map_err(|error| unreadable(path, error))?;

    let chunks = std::iter::from_fn(|| match reader.next() {
        Ok(Some(Block::Chunk(chunk))) => Some(Ok(chunk)),
        // A machine with records has no store.
        Ok(Some(Block::Record(..)) | None) => None,
        Err(error) => Some(Err(io::Error::other(error))),
    });
    let mut chunks = chunks.fuse();
    let mut image = image_in(&mut chunks).map_err(|error| BackupError::file(path, error))?;
    read(image.as_mut().map(|image| image as _))
}

impl Config {
    /// Restores a backup file into this node's data directory to form a new cluster, blocking until the
    /// restore is complete.
    ///
    /// Call this method with the same file for every member in [`Config::peers`], then start the nodes as
    /// usual. The data directory must not contain an existing data store. If the backup file is corrupt, the
    /// directory is left unchanged.
    ///
    /// The restored cluster gets a new cluster ID, so members of the old and new clusters reject each other
    /// even if their configurations are identical. Log indexes and terms start far above the values in the
    /// backup. This prevents reuse of any index, session ID or [`FencingToken`](crate::FencingToken) that the
    /// old cluster issued after the backup was taken.
    ///
    /// # Errors
    /// Returns an error if the backup file is corrupt, the data directory is in use, the configuration is
    /// invalid, or a write fails.
    pub fn restore(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        self.restore_above(file.as_ref(), 0)
    }

    /// Like [`Self::restore`], with log indexes that are also far above `revision_floor`.
    pub(crate) fn restore_above(&self, path: &Path, revision_floor: u64) -> Result<Backup, BackupError> {
        // First, so that no node starts empty if this process is killed while it reads the file.
        let staging = self.stage()?;
        let mut file = File::open(path).map_err(|error| BackupError::file(path, error))?;
        let (backup, checksum) = check(&file).map_err(|error| unreadable(path, error))?;
        file.rewind().map_err(|error| BackupError::file(path, error))?;
        let (reader, header) =
            Reader::begin(BufReader::new(file)).map_err(|error| unreadable(path, error))?;
        let last = header.last_position.unwrap_or_default();
        let succession = Succession {
            checksum,
            revision_floor,
            ..Succession::default()
        };
        self.begin_cluster(&staging, &header, succession, |segments| {
            fill(reader, &segments, last)
        })?;
        staging.finish().map(|()| backup)
    }

    fn refuse_used(&self) -> Result<(), BackupError> {
        let problem =
            "the directory already contains node data; move it aside or restore into a new directory";
        if storage::is_used(&self.data_dir) {
            Err(BackupError::directory(&self.data_dir, problem))
        } else {
            Ok(())
        }
    }

    /// Begins a restore into this node's data directory.
    pub(crate) fn stage(&self) -> Result<Staging, BackupError> {
        self.refuse_used()?;
        if self.peers.is_empty() {
            let problem = "a restore needs the members of the new cluster; list them, or restore a managed cluster \
                with the `recover` command of `quorate-operations`";
            return Err(StartError::config("peers", problem).into());
        }
        self.check()?;
        Staging::begin(&self.data_dir, |path| {
            Ok(storage::examine_contents(path).map_err(StartError::from)?)
        })
    }

    /// Writes the directory of a new cluster that begins with a replayed state of the cluster `old`.
    pub(crate) fn begin_with<M: Machine>(
        &self,
        staging: &Staging,
        mut replay: Replay<M>,
        old: ClusterId,
        succession: Succession,
    ) -> Result<Backup, BackupError> {
        let header = Header::of(old, &replay);
        let records = replay.segments();
        self.begin_cluster(staging, &header, succession, |segments| {
            if let Some(records) = &records {
                copy_records(records, &segments, &|| false)?;
            }
            chunks_of(replay.commit().map_err(io::Error::other)?)
        })?;
        Ok(Backup::of(header, 0))
    }

    fn begin_cluster<'a>(
        &self,
        staging: &Staging,
        header: &Header,
        succession: Succession,
        fill: impl FnOnce(Segments) -> io::Result<StateChunks<'a>>,
    ) -> Result<(), StartError> {
        let mut config = self.clone();
        config.cluster = cluster_id::restored(self.cluster, succession.checksum);
        let ahead = succession.revision_floor.saturating_sub(header.last.index.0);
        let skipped = succession.skipped.max(ahead.div_ceil(crate::tuning::RESTORE_GAP));
        let gaps = skipped.min(MOST_SKIPPED) + 1;
        let beginning = Beginning {
            id: EntryId::new(
                Index(header.last.index.0 + gaps * crate::tuning::RESTORE_GAP),
                Term(header.last.term.0 + gaps * TERM_GAP),
            ),
            segments: header.last_position.map(|_| quorate_segments::Options::default()),
        };
        let ancestry = Ancestry {
            first_revision: beginning.id.index.0,
            ..succession.inherited.of_successor(header.cluster, header.last)
        };
        let kind = header.kind.as_deref().map(kind::format);
        let restoration = Restoration {
            beginning,
            ancestry,
            files: &Vec::from_iter(kind.iter().map(|text| (kind::FILE, text.as_bytes()))),
        };
        staging.install(&config, restoration, |segments, _| fill(segments))
    }

    /// Returns the file that makes a managed member wait for its peers before it serves an import.
    pub(super) fn import_ancestry(&self) -> Option<(&'static str, String)> {
        let ancestry = Ancestry {
            first_entry: quorate_node::storage::RESTORED,
            is_import: true,
            ..Ancestry::default()
        };
        self.is_managed.then(|| (ancestry::FILE, ancestry.format()))
    }

    pub(super) fn refuse_joining(&self) -> Result<(), StartError> {
        if self.start == Start::Join {
            let problem = "cannot bootstrap or restore a node configured with `Start::Join`; a joining node \
                 receives its state from the existing members";
            return Err(StartError::config("start", problem));
        }
        Ok(())
    }

    /// Writes the data directory. `extra_files` has the names and texts of the metadata files to include.
    pub(super) fn prepare<'a>(
        &self,
        kind: Option<String>,
        extra_files: impl IntoIterator<Item = (&'static str, String)>,
        beginning: Beginning,
        fill: impl FnOnce(Segments) -> io::Result<StateChunks<'a>>,
    ) -> Result<(), StartError> {
        self.refuse_joining()?;
        let kind = kind.map(|kind| (kind::FILE, kind::format(&kind)));
        let texts = Vec::from_iter(kind.into_iter().chain(extra_files));
        let files = Vec::from_iter(texts.iter().map(|(name, text)| (*name, text.as_bytes())));
        threads::bootstrap(self, &files, beginning, fill)
    }
}

impl<M: Machine> Setup<M> {
    /// Initializes the data directory for a new cluster, using this state machine's contents as the initial
    /// state.
    ///
    /// Call this method with the same state for every member in [`Config::peers`], then start the nodes as
    /// usual. If the embedded store [waits for an import](crate::store::Store::waits_for_import), as that of
    /// `quorate-sqlite` does, one member is sufficient: the others start with empty data directories and receive a
    /// copy. For a managed cluster, use [`Managed::bootstrap`](crate::managed::Managed::bootstrap).
    ///
    /// If the import of an embedded store fails, the data directory is unchanged. If the process is killed, the node
    /// refuses to start until you have repeated the import.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid, the data directory is not empty, or the state cannot
    /// be encoded or written.
    pub fn bootstrap(self) -> Result<(), StartError> {
        self.bootstrap_with(|_| Ok(()))
    }

    /// Like [`Self::bootstrap`], but calls `fill` to populate the state machine after its segment storage has
    /// been attached, for example with [`Large::begin_with`](crate::machine::Large::begin_with).
    ///
    /// # Errors
    /// Returns the same errors as [`Self::bootstrap`]. Also fails if `fill` returns an error.
    pub fn bootstrap_with(self, fill: impl FnOnce(&mut M) -> io::Result<()>) -> Result<(), StartError> {
        let Self { config, mut machine } = self;
        let beginning = Beginning::restored(machine.segment_options());
        if beginning.segments.is_none() && machine.embedded_store().is_some() {
            return super::import::import(&config, machine, fill);
        }
        if beginning.segments.is_none() {
            // First, so that a state that cannot be encoded leaves the directory as it is.
            let kind = machine.kind();
            let chunks = fill(&mut machine).and_then(|()| chunks_of(&mut machine));
            let chunks = chunks.map_err(|error| StartError::config("state", error))?;
            return config.prepare(kind, config.import_ancestry(), beginning, |_| Ok(chunks));
        }
        config.prepare(machine.kind(), config.import_ancestry(), beginning, |segments| {
            machine.attach(segments);
            fill(&mut machine)?;
            chunks_of(&mut machine)
        })
    }
}

/// The chunks of a snapshot of a machine that is not used afterwards. Fails if they cannot be read back.
pub(super) fn chunks_of<M: Machine>(machine: &mut M) -> io::Result<StateChunks<'_>> {
    if machine.embedded_store().is_some() {
        return Ok(Box::new(quorate_node::embedded_store::Copying::of(machine)?));
    }
    let mut view = quorate_node::contract::begin_checked_snapshot(machine)?;
    Ok(Box::new(std::iter::from_fn(move || {
        let chunk = machine.snapshot_chunk(&mut view, CHUNK_BYTES);
        chunk.map_err(io::Error::other).transpose()
    })))
}

/// Reads a file to its end. Returns its description and its checksum.
fn check(file: &File) -> Result<(Backup, u32), ReadError> {
    let (mut reader, header) = Reader::begin(BufReader::new(file))?;
    while reader.next()?.is_some() {}
    let (checksum, bytes) = reader.progress();
    Ok((Backup::of(header, bytes), checksum))
}

/// Appends the records of a backup, and returns its chunks.
fn fill(
    mut reader: Reader<BufReader<File>>,
    segments: &Segments,
    last_position: Position,
) -> io::Result<StateChunks<'static>> {
    let mut blocks = std::iter::from_fn(move || reader.next().map_err(io::Error::other).transpose())
        .fuse()
        .peekable();
    while let Some(Ok(Block::Record(position, record))) =
        blocks.next_if(|block| matches!(block, Ok(Block::Record(..))))
    {
        segments.append(position, record).map_err(io::Error::other)?;
    }
    use_up(segments, last_position)?;
    Ok(Box::new(blocks.map(|block| match block? {
        Block::Chunk(chunk) => Ok(chunk),
        Block::Record(..) => Err(io::Error::other(
            "invalid backup file: record found after a snapshot chunk",
        )),
    })))
}

/// Appends all records of a replayed state to the segments of a new directory.
///
/// # Errors
/// If one cannot be read or written, or `is_stopped` says so.
pub fn copy_records(from: &Segments, to: &Segments, is_stopped: &dyn Fn() -> bool) -> io::Result<()> {
    for (position, record) in from.from(Position::START).map_err(io::Error::other)? {
        if is_stopped() {
            return Err(io::Error::other("the restore was canceled"));
        }
        to.append(position, record.map_err(io::Error::other)?)
            .map_err(io::Error::other)?;
    }
    use_up(to, from.last())
}

/// Marks the positions up to `last` as used. The position of a removed record must not be reused, because the state may
/// still have its handle.
fn use_up(segments: &Segments, last: Position) -> io::Result<()> {
    if segments.last() < last {
        let placeholder = segments.append(last, Bytes::from_static(&[0]));
        placeholder
            .and_then(|()| segments.remove(last))
            .map_err(io::Error::other)?;
    }
    Ok(())
}

impl Header {
    pub(super) fn of<M: Machine>(cluster: ClusterId, replay: &Replay<M>) -> Self {
        Self {
            cluster,
            last: replay.last(),
            last_position: replay.segments().as_ref().map(Segments::last),
            kind: replay.machine().kind(),
        }
    }
}

fn unreadable(path: &Path, error: ReadError) -> BackupError {
    match error {
        ReadError::Io(source) => BackupError::file(path, source),
        ReadError::Foreign | ReadError::Newer(_) | ReadError::Damaged { .. } => BackupError::Invalid {
            path: path.to_owned(),
            problem: error.to_string(),
        },
    }
}

/// More terms than the old cluster can have had after a backup: 11 days of one election a second.
const TERM_GAP: u64 = 1_000_000;
/// A bound that keeps the indexes from overflowing.
const MOST_SKIPPED: u64 = 1000;
