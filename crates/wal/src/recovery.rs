//! Opening a log: reading its frames, cutting off an unfinished tail, and detecting damage.
//!
//! Frames are read one by one, in order. The next frame must have the next number, the chain value of the frame
//! before it, and the right position, so no other frame can take its place. If it is not whole:
//!
//! | | the next frame | later in its segment | verdict |
//! |---|---|---|---|
//! | 1 | whole | | taken |
//! | 2 | not whole, in a segment that has a successor | | damaged: it was durable before the next segment |
//! | 3 | not whole | something that was written when this frame was durable | damaged |
//! | 4 | readable parts contradict each other | | damaged: each position gets only one frame |
//! | 5 | unreadable in sectors that hold a readable part of it, and not zero from there on | | damaged: sectors are written as a whole or not at all |
//! | 6 | not whole for another reason | parts of it or of later frames | unfinished tail, which is cut off |
//! | 7 | no trace | nothing | the end of the log |
//!
//! Reading changes nothing. [`Recovery::make_durable`] then makes the result durable, before anything is appended.
//! Frames that may be only in the system's cache are written again and synced. Unless the rest of the last segment
//! is blank, a new segment is begun, whose header says where the log ends. So the remains of a tail that was cut
//! off are never read again.

use std::collections::VecDeque;
use std::path::PathBuf;

use bytes::Bytes;

use crate::disk_error::{DiskContext, Operation};
use crate::error::{OpenError, damaged};
use crate::frame::{Cause, DecodedRecord, decode_frame};
use crate::index::{Index, IndexUpdate};
use crate::layout::{
    DATA_START, FilePosition, Footer, FrameHeader, Kind, SECTOR, SegmentHeader, SegmentId, size,
};
use crate::open_segment::OpenSegment;
use crate::record::Cut;
use crate::segment::{Listing, SegmentDir};
use crate::tail::{Tail, Window};
use crate::tail_scan::{TailScan, footer_of};

/// The result of reading a log's files, before it is made durable.
pub(crate) struct Recovery {
    pub(crate) wal_id: u128,
    pub(crate) index: Index,
    /// The number of the next frame.
    pub(crate) next_frame: u64,
    /// The chain value that the next frame must carry.
    pub(crate) chain: u32,
    pub(crate) cut: Option<Cut>,
    pub(crate) tail: Option<Tail>,
    /// Segments below the first needed one. A crash came before they were taken out of use.
    pub(crate) leftovers: Vec<SegmentId>,
}

impl Recovery {
    /// The recovery of a log that does not exist yet.
    pub(crate) fn fresh(wal_id: u128) -> Recovery {
        let index = Index::default();
        Recovery {
            wal_id,
            index,
            next_frame: 1,
            chain: 0,
            cut: None,
            tail: None,
            leftovers: Vec::new(),
        }
    }
}

/// Reads the whole log. Returns `None` if the directory has no log.
pub(crate) fn read(dir: &SegmentDir, listing: &Listing) -> Result<Option<Recovery>, OpenError> {
    let (leftovers, needed) = listing.split_at_gap();
    let mut segments = Vec::new();
    for segment in needed {
        segments.push(OpenSegment::open(dir, *segment)?);
    }
    let (Some(first), Some(last)) = (segments.first(), segments.last()) else {
        // The first segment is durable before there is any spare, so all segments must have been lost.
        return if listing.has_spares() {
            Err(missing(dir.path.clone()))
        } else {
            Ok(None)
        };
    };
    let lowest = first.id;
    let mut replay = Replay::starting_with(dir, &first.header);
    for pair in segments.windows(2) {
        replay.earlier_segment(&pair[0], &pair[1].header)?;
    }
    let (tail, cut) = replay.last_segment(last)?;
    // The last header names the lowest segment still needed. If the files begin later, one was lost.
    if lowest > replay.floor {
        return Err(missing(dir.file_of(SegmentId(lowest.0 - 1))));
    }
    // Not earlier, because a base can be written again behind the entries that follow it.
    replay.index.check().map_err(|(group, gap)| {
        let what = format!(
            "the log of Raft group {group} starts at index {}, but should start immediately after entry {}",
            gap.index, gap.last
        );
        damaged(dir.file_of(lowest), DATA_START, what)
    })?;
    replay.index.segments = segments
        .iter()
        .map(|segment| (segment.id, segment.file.clone()))
        .collect();
    let Replay {
        wal_id,
        index,
        next_frame,
        chain,
        ..
    } = replay;
    let leftovers = leftovers.to_vec();
    Ok(Some(Recovery {
        wal_id,
        index,
        next_frame,
        chain,
        cut,
        tail: Some(tail),
        leftovers,
    }))
}

/// Reads the log up to the first damage. This saves as much as possible of a log without another copy.
///
/// The entries of a group may then begin later than right after its base, if the damage comes before the position
/// where the base was written again.
pub(crate) fn read_until_damage(dir: &SegmentDir, listing: &Listing) -> Recovery {
    let (_, needed) = listing.split_at_gap();
    let segments = needed.iter().map(|segment| OpenSegment::open(dir, *segment));
    let segments: Vec<OpenSegment> = segments.map_while(Result::ok).collect();
    let (Some(first), Some(last)) = (segments.first(), segments.last()) else {
        // Without entries to read, the id of the log does not matter.
        return Recovery::fresh(0);
    };
    let mut replay = Replay::starting_with(dir, &first.header);
    // An error only ends the reading. The frames before it are in the index.
    let mut pairs = segments.windows(2);
    if pairs.all(|pair| replay.earlier_segment(&pair[0], &pair[1].header).is_ok()) {
        let _ = replay.last_segment(last);
    }
    let files = segments.iter();
    replay.index.segments = files.map(|segment| (segment.id, segment.file.clone())).collect();
    let Replay { wal_id, index, .. } = replay;
    Recovery {
        index,
        ..Recovery::fresh(wal_id)
    }
}

/// The progress of reading the frames.
struct Replay<'a> {
    dir: &'a SegmentDir,
    wal_id: u128,
    index: Index,
    next_frame: u64,
    chain: u32,
    /// The lowest needed segment, according to the last header that was read.
    floor: SegmentId,
    /// The number and offset of each frame that no later frame reports as durable.
    unsynced: VecDeque<(u64, u64)>,
}

/// The reason why the next frame is not whole.
struct Broken {
    what: &'static str,
    offset: u64,
    cause: Cause,
}

enum NextFrame {
    Whole { length: u64 },
    Broken(Broken),
}

impl Replay<'_> {
    fn starting_with<'a>(dir: &'a SegmentDir, first: &SegmentHeader) -> Replay<'a> {
        Replay {
            dir,
            wal_id: first.wal_id,
            index: Index::default(),
            next_frame: first.first_frame,
            chain: first.chain,
            floor: first.floor,
            unsynced: VecDeque::new(),
        }
    }

    /// Reads a segment that has a successor. The successor's header says where this one ends.
    fn earlier_segment(&mut self, segment: &OpenSegment, next: &SegmentHeader) -> Result<(), OpenError> {
        self.enter(segment)?;
        let mut window = segment.window();
        let mut offset = DATA_START;
        // Bytes behind the last of these frames are no part of the log: a tail may have been cut off.
        while self.next_frame < next.first_frame {
            match self.take_frame(segment, &mut window, offset)? {
                NextFrame::Whole { length } => offset += length,
                NextFrame::Broken(broken) => {
                    return Err(damaged(segment.path.clone(), broken.offset, broken.what));
                }
            }
        }
        // The next segment was begun only when all of these were durable.
        self.unsynced.clear();
        if (self.next_frame, self.chain) != (next.first_frame, next.chain) {
            let what = "the WAL segment is not contiguous with the preceding segment";
            return Err(damaged(self.dir.file_of(next.segment), 0, what));
        }
        Ok(())
    }

    /// Reads the last segment, which ends after its last whole frame.
    fn last_segment(&mut self, segment: &OpenSegment) -> Result<(Tail, Option<Cut>), OpenError> {
        self.enter(segment)?;
        // Only a segment that has a successor is ever shortened.
        if segment.length < segment.header.length {
            return Err(damaged(
                segment.path.clone(),
                segment.length,
                "the WAL segment is truncated",
            ));
        }
        let mut window = segment.window();
        let mut end = DATA_START;
        let broken = loop {
            match self.take_frame(segment, &mut window, end)? {
                NextFrame::Whole { length } => end += length,
                NextFrame::Broken(broken) => break broken,
            }
        };
        let traces = TailScan::find(self.position(segment, end), &mut window)
            .while_trying(Operation::Read, &segment.path)?;
        let cut = self.classify_tail(segment, end, &broken, &traces)?;
        let rewrite_from = self.unsynced.front().map_or(end, |(_, offset)| *offset);
        let (id, file, path) = (segment.id, segment.file.clone(), segment.path.clone());
        let length = segment.header.length;
        Ok((
            Tail {
                id,
                file,
                path,
                length,
                end,
                rewrite_from,
                blank: traces.blank,
            },
            cut,
        ))
    }

    fn enter(&mut self, segment: &OpenSegment) -> Result<(), OpenError> {
        if segment.header.wal_id != self.wal_id {
            return Err(damaged(
                segment.path.clone(),
                0,
                "the segment file belongs to a different WAL",
            ));
        }
        self.floor = segment.header.floor;
        Ok(())
    }

    /// Decides about the first frame that is not whole, by rows 3 to 7 of the table.
    fn classify_tail(
        &self,
        segment: &OpenSegment,
        end: u64,
        broken: &Broken,
        traces: &TailScan,
    ) -> Result<Option<Cut>, OpenError> {
        if traces.synced >= self.next_frame {
            let what = format!("{} (in data that had already been synced to disk)", broken.what);
            return Err(damaged(segment.path.clone(), broken.offset, what));
        }
        match broken.cause {
            Cause::Corruption => Err(damaged(segment.path.clone(), broken.offset, broken.what)),
            // No trace of another frame: the log ends here, and nothing is cut off.
            Cause::TornOrCorrupt if traces.end == end => Ok(None),
            Cause::TornOrCorrupt => Ok(Some(Cut {
                file: segment.path.clone(),
                offset: end,
                bytes: traces.end - end,
            })),
        }
    }

    /// Reads the next frame at `offset` and applies it, if it is whole.
    fn take_frame(
        &mut self,
        segment: &OpenSegment,
        window: &mut Window,
        offset: u64,
    ) -> Result<NextFrame, OpenError> {
        let position = self.position(segment, offset);
        let Some(sector) = window
            .get(offset, SECTOR)
            .while_trying(Operation::Read, &segment.path)?
        else {
            return Ok(NextFrame::Broken(Broken::torn("a WAL frame is missing", offset)));
        };
        let Some(header) = FrameHeader::decode(position, sector) else {
            return Ok(NextFrame::Broken(without_header(position, sector)));
        };
        // Before the frame is read, because its length decides how much memory that takes.
        if let Err(broken) = self.check_header(segment, offset, &header) {
            return Ok(NextFrame::Broken(broken));
        }
        let length = u64::from(header.length);
        let Some(frame) = window
            .get(offset, size(length))
            .while_trying(Operation::Read, &segment.path)?
        else {
            return Ok(NextFrame::Broken(Broken::torn(
                "a WAL frame is truncated",
                offset,
            )));
        };
        match decode_frame(position, &header, frame) {
            Err(fault) => {
                let offset = offset + fault.at as u64;
                Ok(NextFrame::Broken(Broken {
                    what: fault.what,
                    offset,
                    cause: fault.cause,
                }))
            }
            Ok(contents) => {
                self.apply_records(segment, offset, frame, &contents.records)?;
                self.advance(&header, offset, contents.next_chain);
                Ok(NextFrame::Whole { length })
            }
        }
    }

    fn position(&self, segment: &OpenSegment, offset: u64) -> FilePosition {
        FilePosition {
            wal_id: self.wal_id,
            segment: segment.id,
            offset,
        }
    }

    fn check_header(&self, segment: &OpenSegment, offset: u64, header: &FrameHeader) -> Result<(), Broken> {
        let length = u64::from(header.length);
        let fits = length >= SECTOR as u64
            && length.is_multiple_of(SECTOR as u64)
            && offset + length <= segment.header.length;
        let due = header.frame == self.next_frame && header.chain == self.chain;
        // Each position gets only one frame, so no crash explains a valid header with a wrong number.
        if !due || header.synced >= header.frame {
            return Err(Broken::rotten("a WAL frame is out of sequence", offset));
        }
        if fits {
            Ok(())
        } else {
            Err(Broken::rotten("invalid WAL frame length", offset))
        }
    }

    fn advance(&mut self, header: &FrameHeader, offset: u64, next_chain: u32) {
        while self
            .unsynced
            .front()
            .is_some_and(|(frame, _)| *frame <= header.synced)
        {
            self.unsynced.pop_front();
        }
        self.unsynced.push_back((header.frame, offset));
        self.next_frame += 1;
        self.chain = next_chain;
        self.floor = header.floor;
    }

    fn apply_records(
        &mut self,
        segment: &OpenSegment,
        frame_offset: u64,
        frame: &[u8],
        found: &[DecodedRecord],
    ) -> Result<(), OpenError> {
        for record in found {
            let offset = frame_offset + record.start as u64;
            self.index
                .apply(effect(segment.id, offset, frame, record))
                .map_err(|gap| {
                    let (group, index, last) = (record.header.group, gap.index, gap.last);
                    let what = format!(
                        "Raft group {group}: log entries are missing between entry {last} and entry {index}"
                    );
                    damaged(segment.path.clone(), offset, what)
                })?;
        }
        Ok(())
    }
}

/// Builds the fault for a sector that should begin with a frame header but does not. If the sector ends with a
/// valid footer of a frame of one sector, it was written as a whole, so the header was damaged later.
fn without_header(position: FilePosition, sector: &[u8]) -> Broken {
    let same_sector = |footer: &Footer| size(u64::from(footer.length)) == SECTOR;
    if footer_of(position, sector).as_ref().is_some_and(same_sector) {
        return Broken::rotten("invalid WAL frame header", position.offset);
    }
    Broken::torn("missing or invalid WAL frame header", position.offset)
}

impl Broken {
    fn torn(what: &'static str, offset: u64) -> Broken {
        Broken {
            what,
            offset,
            cause: Cause::TornOrCorrupt,
        }
    }

    fn rotten(what: &'static str, offset: u64) -> Broken {
        Broken {
            what,
            offset,
            cause: Cause::Corruption,
        }
    }
}

fn effect(segment: SegmentId, offset: u64, frame: &[u8], record: &DecodedRecord) -> IndexUpdate {
    let header = &record.header;
    let state = (header.kind == Kind::State).then(|| Bytes::copy_from_slice(&frame[record.body.clone()]));
    IndexUpdate::new(header, segment, offset, state)
}

fn missing(file: PathBuf) -> OpenError {
    damaged(file, 0, "a WAL segment file is missing")
}
