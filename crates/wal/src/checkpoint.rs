//! Checkpoints: files that are written in chunks, have checksums, and become visible only when complete.
//!
//! A snapshot of a state machine is stored as a checkpoint. A checkpoint has a name, metadata that only its owner
//! understands, and chunks that can be read in any order.
//!
//! - A checkpoint appears under its name complete and durable, or not at all.
//! - Each chunk has a checksum that covers this file's header and the chunk's number, so a chunk in the wrong
//!   location is noticed. Another checksum covers all chunks together.
//! - A file that was cut, lengthened or changed anywhere is reported as [`CheckpointError::Damaged`], at the
//!   latest by [`CheckpointReader::verify`]. [`CheckpointReader::chunk`] returns only bytes that were written.
//!
//! Compression, encryption and the choice of checkpoints to keep are left to the caller.
//! `docs/internals/formats/wal.md` describes the format.

mod flipped;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::checkpoint_layout::{
    CHUNK_LOCATION, ChunkLocation, HEADER, HeaderError, MAX_CHUNKS, TRAILER, Trailer, VERSION, chunk_crc,
    decode_header, encode_header,
};
use crate::disk::{Disk, DiskFile, OpenMode, is_full, read_exact_at};
use crate::disk_error::{DiskError, Operation};
use crate::layout::size;
pub use flipped::flipped_bit;

/// The reason why a checkpoint could not be written or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// The operating system reported an error.
    #[error("cannot {action} {}: {source}", file.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file or directory that it was applied to.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// There is no checkpoint with this name.
    #[error("snapshot file {} does not exist", file.display())]
    NotFound {
        /// The file that was looked for.
        file: PathBuf,
    },
    /// The bytes of the file are not those that were written.
    #[error("{} is corrupt at byte {offset}: {what}", file.display())]
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// A later release wrote this checkpoint.
    #[error(
        "{} has format version {found}, but this release only supports versions up to {supported}: use a \
         newer release",
        file.display()
    )]
    NewerVersion {
        /// The checkpoint's file.
        file: PathBuf,
        /// The version in the file.
        found: u32,
        /// The highest version this release reads.
        supported: u32,
    },
    /// The name is empty, longer than 200 bytes, or has characters other than `A-Z a-z 0-9 _ -`.
    #[error("invalid snapshot file name {0:?}")]
    BadName(String),
    /// The metadata, a chunk or the number of chunks is over its limit.
    #[error("snapshot {what} is {size}, which exceeds the limit of {limit}")]
    TooLarge {
        /// The thing that is too large.
        what: &'static str,
        /// Its size.
        size: u64,
        /// The limit.
        limit: u64,
    },
    /// The checkpoint has fewer chunks.
    #[error("snapshot chunk {index} does not exist: the file has {chunks} chunks")]
    NoSuchChunk {
        /// The chunk that was asked for, from 0.
        index: u32,
        /// The number of chunks.
        chunks: u32,
    },
    /// An earlier call on this writer failed, so the checkpoint cannot be finished.
    #[error("cannot finish snapshot file {} because an earlier write failed", file.display())]
    Broken {
        /// The unfinished file.
        file: PathBuf,
    },
}

/// Writes one checkpoint. If it is dropped before [`CheckpointWriter::finish`], it leaves an unfinished file,
/// whose name is not that of a checkpoint. [`remove_unfinished_checkpoints`] removes such files.
pub struct CheckpointWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    name: String,
    draft: PathBuf,
    file: Arc<dyn DiskFile>,
    /// The checksum of the header. All other checksums build on it, so parts of another file are never valid here.
    header_crc: u32,
    /// The offset of the next chunk.
    offset: u64,
    chunks: Vec<ChunkLocation>,
    whole_crc: u32,
    broken: bool,
}

impl CheckpointWriter {
    /// Begins a checkpoint in `dir`, which is created if necessary. `meta`, of at most 1 MiB, is stored in the
    /// header. A name may have only one writer at a time.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        name: &str,
        meta: &[u8],
    ) -> Result<CheckpointWriter, CheckpointError> {
        check_name(name)?;
        check_limit("metadata size in bytes", meta.len() as u64, MAX_META)?;
        make_dir(&*disk, dir)?;
        let draft = dir.join(format!("{name}{DRAFT_SUFFIX}"));
        let file = create_anew(&*disk, &draft)?;
        let (header, header_crc) = encode_header(meta);
        if let Err(error) = file.write_at(0, &header) {
            if is_full(&error) {
                // As in `finish`: the file takes up room, and the first error says more than a second one.
                let _ = disk.remove(&draft);
            }
            return Err(error).while_trying(Operation::Write, &draft);
        }
        Ok(CheckpointWriter {
            disk,
            dir: dir.to_owned(),
            name: name.to_owned(),
            draft,
            file,
            header_crc,
            offset: header.len() as u64,
            chunks: Vec::new(),
            whole_crc: 0,
            broken: false,
        })
    }

    /// Adds a chunk of at most 16 MiB. Its number is the value of [`CheckpointWriter::chunks`] before the call.
    ///
    /// After an error of the disk, the writer is unusable: every further call returns [`CheckpointError::Broken`].
    pub fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), CheckpointError> {
        check_limit("chunk size in bytes", chunk.len() as u64, MAX_CHUNK)?;
        check_limit("chunk count", self.chunks.len() as u64 + 1, MAX_CHUNKS)?;
        self.write(chunk)?;
        let crc = chunk_crc(self.header_crc, self.chunks(), chunk);
        let length = u32::try_from(chunk.len()).expect("at most MAX_CHUNK");
        self.chunks.push(ChunkLocation {
            offset: self.offset,
            length,
            crc,
        });
        self.offset += chunk.len() as u64;
        self.whole_crc = crc32c::crc32c_append(self.whole_crc, chunk);
        Ok(())
    }

    /// The number of chunks so far, which is also the number of the next one.
    pub fn chunks(&self) -> u32 {
        u32::try_from(self.chunks.len()).expect("at most MAX_CHUNKS")
    }

    /// The checksum of the chunks so far, as [`CheckpointReader::checksum`] has it.
    pub fn checksum(&self) -> u32 {
        self.whole_crc
    }

    /// Makes the checkpoint durable, then visible under its name. It replaces an older one of the same name. If
    /// the disk is full, the unfinished file is removed.
    pub fn finish(mut self) -> Result<(), CheckpointError> {
        let finished = self.complete();
        if let Err(CheckpointError::Io { source, .. }) = &finished
            && is_full(source)
        {
            // The unfinished file takes up room that others need. If removing it fails too, the first error says
            // more.
            let _ = self.disk.remove(&self.draft);
        }
        finished
    }

    fn complete(&mut self) -> Result<(), CheckpointError> {
        let end = self.encode_end();
        self.write(&end)?;
        self.file.sync_data().while_trying(Operation::Sync, &self.draft)?;
        let to = file_of(&self.dir, &self.name);
        // The file must be durable before it gets its name, or a crash could leave a damaged checkpoint.
        self.disk
            .rename(&self.draft, &to)
            .while_trying(Operation::Rename, &self.draft)?;
        self.disk
            .sync_dir(&self.dir)
            .while_trying(Operation::Sync, &self.dir)
    }

    /// Removes the unfinished file.
    pub fn abandon(self) -> Result<(), CheckpointError> {
        // Not synced: if a crash undoes this, `remove_unfinished_checkpoints` does it again.
        self.disk
            .remove(&self.draft)
            .while_trying(Operation::Remove, &self.draft)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), CheckpointError> {
        if self.broken {
            return Err(CheckpointError::Broken {
                file: self.draft.clone(),
            });
        }
        let written = self
            .file
            .write_at(self.offset, bytes)
            .while_trying(Operation::Write, &self.draft);
        // In pieces: one sync of a large file would hold up those of the log, and its pages would fill the memory.
        let written = match self.offset / SYNC_EVERY < (self.offset + bytes.len() as u64) / SYNC_EVERY {
            true => written.and_then(|()| self.file.sync_data().while_trying(Operation::Sync, &self.draft)),
            false => written,
        };
        // It is unknown how much a failed write has left, so the file cannot be continued.
        self.broken = written.is_err();
        written
    }

    fn encode_end(&self) -> Vec<u8> {
        let mut end = vec![0; self.chunks.len() * CHUNK_LOCATION + TRAILER];
        let (buffers, _) = end.as_chunks_mut::<CHUNK_LOCATION>();
        for (location, buf) in self.chunks.iter().zip(buffers) {
            location.encode(buf);
        }
        let index_len = self.chunks.len() * CHUNK_LOCATION;
        let trailer = Trailer {
            chunks: self.chunks(),
            index_crc: crc32c::crc32c(&end[..index_len]),
            file_length: self.offset + end.len() as u64,
            whole_crc: self.whole_crc,
        };
        trailer.encode(self.header_crc, &mut end[index_len..]);
        end
    }
}

/// Reads one checkpoint. It can be used from any thread.
pub struct CheckpointReader {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    meta: Bytes,
    header_crc: u32,
    chunks: Vec<ChunkLocation>,
    whole_crc: u32,
}

impl CheckpointReader {
    /// Opens a finished checkpoint, and checks everything but the chunks.
    pub fn open(disk: &dyn Disk, dir: &Path, name: &str) -> Result<CheckpointReader, CheckpointError> {
        check_name(name)?;
        let path = file_of(dir, name);
        let file = match disk.open(&path, OpenMode::Read) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(CheckpointError::NotFound { file: path });
            }
            opened => opened.while_trying(Operation::Open, &path)?,
        };
        let parts = Parts {
            path: &path,
            file: &*file,
        };
        let (meta, header_crc) = parts.read_header()?;
        let data_start = HEADER as u64 + meta.len() as u64;
        let (trailer, index_start) = parts.read_trailer(header_crc, data_start)?;
        let chunks = parts.read_index(&trailer, data_start, index_start)?;
        Ok(CheckpointReader {
            path,
            file,
            meta,
            header_crc,
            chunks,
            whole_crc: trailer.whole_crc,
        })
    }

    /// The metadata that was given to [`CheckpointWriter::create`].
    pub fn meta(&self) -> &Bytes {
        &self.meta
    }

    /// The number of chunks.
    pub fn chunks(&self) -> u32 {
        u32::try_from(self.chunks.len()).expect("at most MAX_CHUNKS")
    }

    /// The size of all chunks together, in bytes.
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| u64::from(chunk.length)).sum()
    }

    /// The checksum of all chunks together.
    pub fn checksum(&self) -> u32 {
        self.whole_crc
    }

    /// Reads one chunk and checks it. The first chunk has the number 0.
    pub fn chunk(&self, index: u32) -> Result<Bytes, CheckpointError> {
        let location = usize::try_from(index).ok().and_then(|at| self.chunks.get(at));
        let location = location.ok_or(CheckpointError::NoSuchChunk {
            index,
            chunks: self.chunks(),
        })?;
        let mut bytes = vec![0; size(u64::from(location.length))];
        read_exact_at(&*self.file, location.offset, &mut bytes).while_trying(Operation::Read, &self.path)?;
        if chunk_crc(self.header_crc, index, &bytes) != location.crc {
            return Err(self.damaged(location.offset, "chunk checksum mismatch"));
        }
        Ok(Bytes::from(bytes))
    }

    /// Reads one chunk as it is, for a caller that has checksums of its own. Bytes that cannot be read are zero.
    pub fn unchecked_chunk(&self, index: u32) -> Option<Bytes> {
        let location = self.chunks.get(usize::try_from(index).ok()?)?;
        Some(crate::salvage::readable(&*self.file, location.offset, size(location.length.into())).into())
    }

    /// Reads and checks every chunk, one at a time, then the checksum of all together.
    pub fn verify(&self) -> Result<(), CheckpointError> {
        let mut whole = 0;
        for index in 0..self.chunks() {
            whole = crc32c::crc32c_append(whole, &self.chunk(index)?);
        }
        if whole == self.whole_crc {
            return Ok(());
        }
        Err(self.damaged(0, "combined checksum mismatch across all chunks"))
    }

    fn damaged(&self, offset: u64, what: &'static str) -> CheckpointError {
        CheckpointError::Damaged {
            file: self.path.clone(),
            offset,
            what,
        }
    }
}

/// Returns the names of the finished checkpoints in `dir`, sorted: if names grow, the newest is last. The result
/// is empty if there is no such directory.
pub fn list_checkpoints(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, CheckpointError> {
    let names = list(disk, dir)?.into_iter();
    let mut names: Vec<String> = names
        .filter_map(|name| Some(name.strip_suffix(SUFFIX)?.to_owned()))
        .collect();
    // No writer accepts other names, so such files belong to somebody else.
    names.retain(|name| check_name(name).is_ok());
    names.sort();
    Ok(names)
}

/// The name of the checkpoint that a finished or unfinished file holds, if it holds one.
pub fn name_in(file: &str) -> Option<&str> {
    file.strip_suffix(SUFFIX)
        .or_else(|| file.strip_suffix(DRAFT_SUFFIX))
}

/// True for the file of a checkpoint whose writer has not finished.
pub fn is_unfinished(file: &str) -> bool {
    file.ends_with(DRAFT_SUFFIX)
}

/// Removes a checkpoint. Readers that have it open can still read it.
pub fn remove_checkpoint(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), CheckpointError> {
    check_name(name)?;
    let file = file_of(dir, name);
    match disk.remove(&file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Err(CheckpointError::NotFound { file }),
        removed => removed.while_trying(Operation::Remove, &file),
    }?;
    // Otherwise a crash could bring the checkpoint back.
    disk.sync_dir(dir).while_trying(Operation::Sync, dir)
}

/// Removes the files of writers that never finished. No writer may be active in `dir`, so this is for the start of
/// a process.
pub fn remove_unfinished_checkpoints(disk: &dyn Disk, dir: &Path) -> Result<(), CheckpointError> {
    for name in list(disk, dir)?
        .into_iter()
        .filter(|name| name.ends_with(DRAFT_SUFFIX))
    {
        let file = dir.join(name);
        disk.remove(&file).while_trying(Operation::Remove, &file)?;
    }
    Ok(())
}

fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, CheckpointError> {
    match disk.list(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.while_trying(Operation::List, dir),
    }
}

/// Creates `dir`, and makes the names of all its parents durable.
fn make_dir(disk: &dyn Disk, dir: &Path) -> Result<(), CheckpointError> {
    disk.create_dir(dir).while_trying(Operation::Create, dir)?;
    // Even if `dir` exists, because a crash may have come between its creation and this sync.
    for parent in dir.ancestors().skip(1) {
        disk.sync_dir(parent).while_trying(Operation::Sync, parent)?;
    }
    Ok(())
}

/// Creates a file. A leftover of an earlier writer is removed first.
fn create_anew(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, CheckpointError> {
    match disk.remove(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.while_trying(Operation::Remove, path),
    }?;
    disk.open(path, OpenMode::CreateNew)
        .while_trying(Operation::Create, path)
}

/// The parts of a checkpoint file that are read when it is opened.
struct Parts<'a> {
    path: &'a Path,
    file: &'a dyn DiskFile,
}

impl Parts<'_> {
    fn read_header(&self) -> Result<(Bytes, u32), CheckpointError> {
        let bytes = self.read(0, HEADER as u64)?;
        let header = decode_header(&bytes).map_err(|error| match error {
            HeaderError::Damaged(what) => self.damaged(0, what),
            HeaderError::Newer(found) => CheckpointError::NewerVersion {
                file: self.path.to_owned(),
                found,
                supported: VERSION,
            },
        })?;
        let meta_len = u64::from(header.meta_len);
        if meta_len > MAX_META {
            return Err(self.damaged(0, "the metadata exceeds the maximum size"));
        }
        let meta = self.read(HEADER as u64, meta_len)?;
        if crc32c::crc32c(&meta) != header.meta_crc {
            return Err(self.damaged(HEADER as u64, "metadata checksum mismatch"));
        }
        Ok((Bytes::from(meta), header.crc))
    }

    /// Reads the trailer. Returns it with the offset of the index of chunks before it.
    fn read_trailer(&self, header_crc: u32, data_start: u64) -> Result<(Trailer, u64), CheckpointError> {
        let length = self.file.len().while_trying(Operation::Read, self.path)?;
        let Some(at) = length.checked_sub(TRAILER as u64).filter(|at| *at >= data_start) else {
            return Err(self.damaged(length, "the file is truncated"));
        };
        let bytes = self.read(at, TRAILER as u64)?;
        let Some(trailer) = Trailer::decode(header_crc, &bytes) else {
            return Err(self.damaged(at, "the file trailer is invalid or belongs to another file"));
        };
        let index_len = u64::from(trailer.chunks) * CHUNK_LOCATION as u64;
        match at.checked_sub(index_len).filter(|start| *start >= data_start) {
            Some(start) if trailer.file_length == length => Ok((trailer, start)),
            _ => Err(self.damaged(
                at,
                "the file size does not match the size recorded in the trailer",
            )),
        }
    }

    fn read_index(
        &self,
        trailer: &Trailer,
        data_start: u64,
        at: u64,
    ) -> Result<Vec<ChunkLocation>, CheckpointError> {
        let bytes = self.read(at, u64::from(trailer.chunks) * CHUNK_LOCATION as u64)?;
        if crc32c::crc32c(&bytes) != trailer.index_crc {
            return Err(self.damaged(at, "chunk index checksum mismatch"));
        }
        let (encoded, _) = bytes.as_chunks::<CHUNK_LOCATION>();
        let chunks: Vec<ChunkLocation> = encoded.iter().map(|buf| ChunkLocation::decode(buf)).collect();
        let mut next = data_start;
        for chunk in &chunks {
            if chunk.offset != next || u64::from(chunk.length) > MAX_CHUNK {
                return Err(self.damaged(at, "the chunk index contains invalid values"));
            }
            next += u64::from(chunk.length);
        }
        if next == at {
            Ok(chunks)
        } else {
            Err(self.damaged(at, "the chunk index does not match the size of the chunk data"))
        }
    }

    /// Reads `len` bytes. The file's length is checked first, so that a damaged length cannot allocate more than
    /// the file has.
    fn read(&self, offset: u64, len: u64) -> Result<Vec<u8>, CheckpointError> {
        let length = self.file.len().while_trying(Operation::Read, self.path)?;
        if length.saturating_sub(offset) < len {
            return Err(self.damaged(length, "the file is truncated"));
        }
        let mut bytes = vec![0; size(len)];
        read_exact_at(self.file, offset, &mut bytes).while_trying(Operation::Read, self.path)?;
        Ok(bytes)
    }

    fn damaged(&self, offset: u64, what: &'static str) -> CheckpointError {
        CheckpointError::Damaged {
            file: self.path.to_owned(),
            offset,
            what,
        }
    }
}

/// The path of the checkpoint with this name.
pub fn file_of(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}{SUFFIX}"))
}

fn check_name(name: &str) -> Result<(), CheckpointError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.is_empty() || name.len() > MAX_NAME || !name.chars().all(allowed) {
        return Err(CheckpointError::BadName(name.to_owned()));
    }
    Ok(())
}

fn check_limit(what: &'static str, size: u64, limit: u64) -> Result<(), CheckpointError> {
    if size > limit {
        Err(CheckpointError::TooLarge { what, size, limit })
    } else {
        Ok(())
    }
}

trait DiskContext<T> {
    fn while_trying(self, operation: Operation, file: &Path) -> Result<T, CheckpointError>;
}

impl<T> DiskContext<T> for io::Result<T> {
    fn while_trying(self, operation: Operation, file: &Path) -> Result<T, CheckpointError> {
        self.map_err(|source| {
            let file = file.to_owned();
            let error = DiskError {
                operation,
                file,
                source,
            };
            let (is_damage, (action, file, source)) = (error.is_damage(), error.into_parts());
            match is_damage {
                true => CheckpointError::Damaged {
                    file,
                    offset: 0,
                    what: "disk read error",
                },
                false => CheckpointError::Io { action, file, source },
            }
        })
    }
}

const SUFFIX: &str = ".ckpt";
const DRAFT_SUFFIX: &str = ".ckpt.tmp";
/// Together with a suffix, this is less than the 255 bytes that file systems allow.
const MAX_NAME: usize = 200;
const MAX_META: u64 = 1 << 20;
const MAX_CHUNK: u64 = 16 << 20;
const SYNC_EVERY: u64 = 1 << 20;
