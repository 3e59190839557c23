//! The log: appending, syncing, and freeing segments that are no longer needed.
//!
//! - An append is one write, of a frame after the last one. A batch that does not fit into the rest of a segment
//!   continues in the next one, as another frame.
//! - A segment is begun only when everything before it is durable.
//! - Before a segment is freed, the states and bases whose latest copy is in it are written again and synced.
//! - After the first error of the disk, the log refuses all work. What a file holds after a failed sync is
//!   unknown, and a repeated sync can succeed although data is lost.

mod reserve;

use std::path::Path;
use std::sync::Arc;

use crate::admit::BatchCheck;
use crate::disk::{Disk, DiskFile};
use crate::disk_error::{DiskContext, DiskError, Operation};
use crate::error::{OpenError, WalError};
use crate::frame::{FrameBuilder, Stamp, frame_len};
use crate::index::{Index, IndexUpdate};
use crate::layout::{
    DATA_START, FilePosition, MAX_BODY, MAX_SEGMENT, MIN_SEGMENT, RECORD_HEADER, SECTOR, SegmentHeader,
    SegmentId, body,
};
use crate::locks::RwLock;
use crate::reader::Reader;
use crate::record::{Record, Recovered};
use crate::recovery::{self, Recovery};
use crate::segment::SegmentDir;

/// The options of a log.
#[derive(Debug, Clone)]
pub struct Options {
    /// The size of a segment file in bytes: a multiple of 512 between 8 KiB and 1 GiB. It limits the size of a
    /// record. The segments of an existing log may have other sizes.
    pub segment_bytes: u64,
    /// The id of a new log, which should be random. It prevents a file of another log from being taken for a part
    /// of this one. An existing log keeps its own id.
    pub wal_id: u128,
    /// The number of unneeded segment files to keep for reuse. Further ones are deleted.
    pub spare_segments: usize,
}

impl Options {
    /// The default options for a log with the id `wal_id`: segments of 64 MiB and two spares.
    pub fn new(wal_id: u128) -> Options {
        Options {
            segment_bytes: 64 << 20,
            wal_id,
            spare_segments: 2,
        }
    }

    fn check(&self) -> Result<(), OpenError> {
        if !(MIN_SEGMENT..=MAX_SEGMENT).contains(&self.segment_bytes) {
            return Err(OpenError::BadOptions(
                "segment_bytes must be between 8 KiB and 1 GiB",
            ));
        }
        if !self.segment_bytes.is_multiple_of(SECTOR as u64) {
            return Err(OpenError::BadOptions("segment_bytes must be a multiple of 512"));
        }
        Ok(())
    }

    /// The largest body that fits into an empty segment, but at most 64 MiB.
    fn max_body(&self) -> u64 {
        // One sector holds the headers around a single record. The body gets all others.
        let room = self.segment_bytes - DATA_START - frame_len(RECORD_HEADER, 1) as u64;
        room.min(MAX_BODY)
    }
}

/// Figures about a log, counted since it was opened unless stated otherwise.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The number of segment files in use now.
    pub segments: u64,
    /// The number of spare segment files now.
    pub spares: u64,
    /// The number of appended records.
    pub records: u64,
    /// The number of bytes written, headers and padding included.
    pub bytes: u64,
    /// The number of calls of `fdatasync` for appended records.
    pub syncs: u64,
    /// The number of segments that were freed.
    pub reclaimed: u64,
}

/// The log of all groups of a node. A single thread owns it and writes to it.
pub struct Wal {
    dir: SegmentDir,
    options: Options,
    id: u128,
    pub(crate) index: Arc<RwLock<Index>>,
    pub(crate) active: Active,
    /// The number of the next frame.
    pub(crate) next_frame: u64,
    /// The chain value for the next frame.
    chain: u32,
    /// The number of the last frame that is durable.
    pub(crate) synced: u64,
    /// The lowest segment in use.
    pub(crate) floor: SegmentId,
    pub(crate) builder: FrameBuilder,
    /// The effects on the index of the records in the frame that is being built.
    pub(crate) effects: Vec<IndexUpdate>,
    /// True if a base has moved or a segment was begun since segments were last freed. Only then can there be more
    /// to free.
    compacted: bool,
    /// The text of the first error.
    pub(crate) failed: Option<String>,
    stats: Stats,
}

/// The segment that is being written.
pub(crate) struct Active {
    pub(crate) segment: SegmentId,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) length: u64,
    /// The offset of the next frame.
    pub(crate) offset: u64,
}

impl Wal {
    /// Opens the log in `dir`, or creates one if there is none. Only one process may have it open, which
    /// [`crate::DirLock`] ensures.
    ///
    /// Everything in the result is durable. An unfinished tail, which was never synced, is cut off and reported.
    /// Anything else that is wrong is reported as [`OpenError::Damaged`], and nothing is changed.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: Options) -> Result<(Wal, Recovered), OpenError> {
        options.check()?;
        let mut dir = SegmentDir::open(disk, dir, options.spare_segments, options.segment_bytes)?;
        let listing = dir.list()?;
        let recovery = match recovery::read(&dir, &listing)? {
            Some(recovery) => recovery,
            None => Recovery::fresh(options.wal_id),
        };
        // Only after reading, because the files of a damaged log must stay as they are.
        dir.adopt(listing)?;
        let (cut, recovered) = (recovery.cut.clone(), recovery.index.recovered());
        let wal = Wal::start(dir, options, recovery)?;
        Ok((
            wal,
            Recovered {
                groups: recovered,
                cut,
            },
        ))
    }

    /// Writes records, in order, after all earlier ones. They can be read at once, but are durable only after
    /// [`Wal::sync`].
    ///
    /// If a record is refused ([`WalError::TooLarge`], [`WalError::Gap`], [`WalError::BeforeBase`]), no record of
    /// the batch is written, and the log remains usable.
    pub fn append(&mut self, records: &[Record]) -> Result<(), WalError> {
        self.check_alive()?;
        self.admit(records)?;
        self.write(records).map_err(|refused| self.fail(refused))
    }

    /// Makes everything appended durable. If a base has moved, it then frees the segments that are no longer
    /// needed.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.check_alive()?;
        self.flush()
            .and_then(|()| self.reclaim())
            .map_err(|refused| self.fail(refused))
    }

    /// Creates a reader, which any thread can use while this one writes and syncs.
    pub fn reader(&self) -> Reader {
        Reader::new(self.index.clone(), self.dir.path.clone(), self.id)
    }

    /// The id of this log, which is the [`Options::wal_id`] with which it was created.
    pub fn id(&self) -> u128 {
        self.id
    }

    /// Figures for logs and metrics.
    pub fn stats(&self) -> Stats {
        let segments = self.index.read().segments.len() as u64;
        Stats {
            segments,
            spares: self.dir.spares() as u64,
            ..self.stats
        }
    }

    fn start(mut dir: SegmentDir, options: Options, mut recovery: Recovery) -> Result<Wal, DiskError> {
        let active = recovery.make_durable(&mut dir, options.segment_bytes)?;
        let position = FilePosition {
            wal_id: recovery.wal_id,
            segment: active.segment,
            offset: active.offset,
        };
        Ok(Wal {
            dir,
            options,
            id: recovery.wal_id,
            floor: recovery
                .index
                .segments
                .keys()
                .next()
                .copied()
                .unwrap_or(active.segment),
            index: Arc::new(RwLock::new(recovery.index)),
            active,
            next_frame: recovery.next_frame,
            chain: recovery.chain,
            // `make_durable` has synced everything that was read.
            synced: recovery.next_frame - 1,
            builder: FrameBuilder::new(position),
            effects: Vec::new(),
            // A crash may have come before segments were freed.
            compacted: true,
            failed: None,
            stats: Stats::default(),
        })
    }

    fn check_alive(&self) -> Result<(), WalError> {
        match &self.failed {
            Some(first) => Err(WalError::Poisoned { first: first.clone() }),
            None => Ok(()),
        }
    }

    fn fail(&mut self, refused: DiskError) -> WalError {
        let (action, file, source) = refused.into_parts();
        // Kept as text, because the system's error goes to the caller and cannot be cloned.
        self.failed = Some(format!("cannot {action} {}: {source}", file.display()));
        WalError::Io { action, file, source }
    }

    /// A failure in the active segment. Its path is made only now, and not for each write.
    fn failure(&self, operation: Operation, source: std::io::Error) -> DiskError {
        let file = self.dir.file_of(self.active.segment);
        DiskError {
            operation,
            file,
            source,
        }
    }

    fn admit(&self, records: &[Record]) -> Result<(), WalError> {
        let index = self.index.read();
        let mut admission = BatchCheck::new(&index, self.options.max_body());
        records.iter().try_for_each(|record| admission.admit(record))
    }

    fn write(&mut self, records: &[Record]) -> Result<(), DiskError> {
        for record in records {
            self.make_room(body(record).len())?;
            self.add_to_frame(record);
        }
        if self.builder.is_empty() {
            Ok(())
        } else {
            self.write_frame()
        }
    }

    /// Makes room for a record whose body has this size. If it does not fit, the frame is finished, and if
    /// necessary a new segment is begun.
    fn make_room(&mut self, body_len: usize) -> Result<(), DiskError> {
        if self.fits(body_len) {
            return Ok(());
        }
        if !self.builder.is_empty() {
            self.write_frame()?;
        }
        if self.fits(body_len) {
            Ok(())
        } else {
            self.next_segment()
        }
    }

    fn fits(&self, body_len: usize) -> bool {
        self.active.offset + self.builder.len_with(body_len) as u64 <= self.active.length
    }

    fn add_to_frame(&mut self, record: &Record) {
        let offset = self.builder.next_offset();
        let header = self.builder.push(record);
        // A state stays in memory, because it is written again before its segment is freed.
        let state = match record {
            Record::State { body, .. } => Some(body.clone()),
            Record::Entry { .. } | Record::Reset { .. } | Record::Compact { .. } => None,
        };
        self.compacted |= matches!(record, Record::Reset { .. } | Record::Compact { .. });
        let effect = IndexUpdate::new(&header, self.active.segment, offset, state);
        self.effects.push(effect);
    }

    /// Writes the frame that was built. Readers see its records only after the write has succeeded.
    fn write_frame(&mut self) -> Result<(), DiskError> {
        let stamp = Stamp {
            frame: self.next_frame,
            // If one of these frames is missing later, recovery reports damage instead of cutting off a tail.
            synced: self.synced,
            floor: self.floor,
            chain: self.chain,
        };
        let (bytes, chain) = self.builder.finish(stamp);
        let (active, len) = (&self.active, bytes.len() as u64);
        assert!(
            active.offset + len <= active.length,
            "a frame of {len} bytes leaves its segment at {}",
            active.offset
        );
        let unused = active.length - active.offset - len;
        let written = active.file.write_before_unused(active.offset, bytes, unused);
        written.map_err(|source| self.failure(Operation::Write, source))?;
        self.stats.records += self.effects.len() as u64;
        self.stats.bytes += len;
        self.active.offset += len;
        self.next_frame += 1;
        self.chain = chain;
        self.begin_frame();
        self.publish();
        Ok(())
    }

    fn begin_frame(&mut self) {
        let Active { segment, offset, .. } = self.active;
        self.builder.begin(FilePosition {
            wal_id: self.id,
            segment,
            offset,
        });
    }

    fn publish(&mut self) {
        // Locked once for the whole frame, so that no reader sees half of it.
        let mut index = self.index.write();
        for effect in self.effects.drain(..) {
            if let Err(gap) = index.apply(effect) {
                panic!("an admitted entry {} leaves a gap after {}", gap.index, gap.last);
            }
        }
    }

    fn next_segment(&mut self) -> Result<(), DiskError> {
        assert!(
            self.builder.is_empty(),
            "a frame is left behind in {:?}: it must be written first",
            self.active.segment
        );
        // The header of a segment says that everything before it is durable, so that must be true first.
        self.flush()?;
        let segment = next_id(self.active.segment, &self.dir)?;
        let header = SegmentHeader {
            wal_id: self.id,
            segment,
            length: self.options.segment_bytes,
            first_frame: self.next_frame,
            chain: self.chain,
            floor: self.floor,
        };
        let file = self.dir.create(&header)?;
        // Readers rely on finding the file of every entry here, so it comes before the first entry.
        self.index.write().segments.insert(segment, file.clone());
        self.active = Active {
            segment,
            file,
            length: header.length,
            offset: DATA_START,
        };
        // The segment before this one may hold nothing needed. It could not be freed while it was written.
        self.compacted = true;
        self.begin_frame();
        Ok(())
    }

    /// Makes all written frames durable.
    fn flush(&mut self) -> Result<(), DiskError> {
        if self.synced + 1 == self.next_frame {
            return Ok(());
        }
        self.active
            .file
            .sync_data()
            .map_err(|source| self.failure(Operation::Sync, source))?;
        self.synced = self.next_frame - 1;
        self.stats.syncs += 1;
        Ok(())
    }

    /// Frees the segments before the first one that has an entry still needed.
    fn reclaim(&mut self) -> Result<(), DiskError> {
        if !std::mem::take(&mut self.compacted) {
            return Ok(());
        }
        let floor = self.index.read().lowest_needed(self.active.segment);
        if floor <= self.floor {
            return Ok(());
        }
        let carried = self.index.read().carry(floor);
        // The frames written next carry the new floor, so it must be set before them.
        self.floor = floor;
        self.write(&carried)?;
        if carried.is_empty() {
            // The lowest needed segment must be on the disk before others go, in the header of a frame. Otherwise
            // the next recovery would report missing segments.
            self.make_room(0)?;
            self.write_frame()?;
        }
        self.flush()?;
        // Bases that were written again have set it, although they free nothing.
        self.compacted = false;
        self.retire_below(floor)
    }

    fn retire_below(&mut self, floor: SegmentId) -> Result<(), DiskError> {
        assert!(
            floor <= self.active.segment && self.synced + 1 == self.next_frame,
            "the files below {floor:?} are freed while {:?} is active and frame {} of {} is synced: the new floor must be durable first",
            self.active.segment,
            self.synced,
            self.next_frame - 1
        );
        // Readers may still have these files open. They check each record, so reusing a file does no harm.
        let retired: Vec<SegmentId> = {
            let mut index = self.index.write();
            let kept = index.segments.split_off(&floor);
            std::mem::replace(&mut index.segments, kept).into_keys().collect()
        };
        self.stats.reclaimed += retired.len() as u64;
        self.dir.retire(&retired)
    }
}

/// The number of the next segment. Fails if all numbers have been used.
pub(crate) fn next_id(segment: SegmentId, dir: &SegmentDir) -> Result<SegmentId, DiskError> {
    let none_left = || std::io::Error::other("WAL segment numbers are exhausted");
    segment
        .next()
        .ok_or_else(none_left)
        .while_trying(Operation::BeginSegment, &dir.path)
}
