//! The last segment of a log that is being opened: reading it in large pieces, and making its content durable.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::{DiskFile, is_full, read_exact_at};
use crate::disk_error::{DiskContext, DiskError, Operation};
use crate::layout::{DATA_START, SegmentHeader, SegmentId, size};
use crate::recovery::Recovery;
use crate::segment::SegmentDir;
use crate::wal::{Active, next_id};

/// Reads a file in large pieces.
pub(crate) struct Window {
    file: Arc<dyn DiskFile>,
    /// The length of the file.
    length: u64,
    start: u64,
    buf: Vec<u8>,
}

impl Window {
    pub(crate) fn new(file: Arc<dyn DiskFile>, length: u64) -> Window {
        Window {
            file,
            length,
            start: 0,
            buf: Vec::new(),
        }
    }

    /// Returns `len` bytes at `offset`, or `None` if the file ends before that.
    pub(crate) fn get(&mut self, offset: u64, len: usize) -> io::Result<Option<&[u8]>> {
        if self.length.saturating_sub(offset) < len as u64 {
            return Ok(None);
        }
        if offset < self.start || self.start + (self.buf.len() as u64) < offset + len as u64 {
            // Callers read forward, so the next bytes are probably needed soon.
            self.load(offset, len.max(PIECE))?;
        }
        let at = size(offset - self.start);
        Ok(Some(&self.buf[at..at + len]))
    }

    fn load(&mut self, offset: u64, len: usize) -> io::Result<()> {
        self.buf.resize(len.min(size(self.length - offset)), 0);
        self.start = offset;
        read_exact_at(&*self.file, offset, &mut self.buf)
    }
}

const PIECE: usize = 1 << 20;

/// The last segment, as it was found.
pub(crate) struct Tail {
    pub(crate) id: SegmentId,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) path: PathBuf,
    /// The length that the file was given when it was created.
    pub(crate) length: u64,
    /// The offset at which the last whole frame ends.
    pub(crate) end: u64,
    /// The offset of the first frame that is not known to be durable.
    pub(crate) rewrite_from: u64,
    /// True if there are only zeros after the last whole frame.
    pub(crate) blank: bool,
}

impl Tail {
    /// Writes frames again that may be only in the system's cache, and syncs them. After a failed sync, the system
    /// takes such data for written, and would never write it by itself.
    fn rewrite(&self) -> io::Result<()> {
        if self.rewrite_from == self.end {
            return Ok(());
        }
        let mut at = self.rewrite_from;
        while at < self.end {
            let mut piece = vec![0; PIECE.min(size(self.end - at))];
            read_exact_at(&*self.file, at, &mut piece)?;
            self.file.write_at(at, &piece)?;
            at += piece.len() as u64;
        }
        self.file.sync_data()
    }

    /// Frees the space after the last whole frame. It is useless once there is a next segment.
    fn shorten(&self) -> io::Result<()> {
        self.file.set_len(self.end)?;
        self.file.sync_data()
    }

    /// Overwrites the remains of an unfinished tail with zeros, so that the log can continue right after its last
    /// whole frame.
    ///
    /// If a crash interrupts this, some of the remains are still there. That looks like any other unfinished tail,
    /// so the next recovery handles it.
    fn clear(&self) -> io::Result<()> {
        let mut at = self.end;
        while at < self.length {
            let mut piece = vec![0; PIECE.min(size(self.length - at))];
            read_exact_at(&*self.file, at, &mut piece)?;
            if piece.iter().any(|byte| *byte != 0) {
                piece.fill(0);
                self.file.write_at(at, &piece)?;
            }
            at += piece.len() as u64;
        }
        self.file.sync_data()
    }

    fn into_active(self) -> Active {
        Active {
            segment: self.id,
            file: self.file,
            length: self.length,
            offset: self.end,
        }
    }
}

impl Recovery {
    /// Makes the recovered log durable, and returns the position at which it continues.
    pub(crate) fn make_durable(
        &mut self,
        dir: &mut SegmentDir,
        segment_bytes: u64,
    ) -> Result<Active, DiskError> {
        // First, because they become spares, and on a full disk the new segment needs one.
        if !self.leftovers.is_empty() {
            dir.retire(&self.leftovers)?;
        }
        let Some(tail) = self.tail.take() else {
            return self.begin(dir, SegmentId::FIRST, segment_bytes);
        };
        // Before a segment is begun, because its header says that everything before it is durable.
        tail.rewrite().while_trying(Operation::Write, &tail.path)?;
        if tail.blank {
            return Ok(tail.into_active());
        }
        let next = next_id(tail.id, dir)?;
        let active = match self.begin(dir, next, segment_bytes) {
            // A new segment needs space. On a full disk the old one is cleared and used further instead, unless the
            // new one has its name already: its header says where the old one ends.
            Err(refused) if is_full(&refused.source) && !dir.list()?.segments.contains(&next) => {
                tail.clear().while_trying(Operation::ClearEnd, &tail.path)?;
                return Ok(tail.into_active());
            }
            begun => begun?,
        };
        // Only now: a shortened segment without a successor would count as damaged.
        tail.shorten().while_trying(Operation::Shorten, &tail.path)?;
        Ok(active)
    }

    fn begin(&mut self, dir: &mut SegmentDir, segment: SegmentId, length: u64) -> Result<Active, DiskError> {
        let header = SegmentHeader {
            wal_id: self.wal_id,
            segment,
            length,
            first_frame: self.next_frame,
            chain: self.chain,
            // A new log has no earlier segments.
            floor: self.index.segments.keys().next().copied().unwrap_or(segment),
        };
        let file = dir.create(&header)?;
        self.index.segments.insert(segment, file.clone());
        Ok(Active {
            segment,
            file,
            length,
            offset: DATA_START,
        })
    }
}
