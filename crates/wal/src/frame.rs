//! Frames: encoding records into one, and decoding one into records.
//!
//! - Encoding copies each body once, into a buffer that is reused. The frame is then written in one call.
//! - Decoding trusts nothing. It reports what is wrong, where, and if the sectors there are known to have been
//!   written.

use std::ops::Range;

use crate::layout::{
    FOOTER, FRAME_HEADER, FilePosition, Footer, FrameHeader, RECORD_HEADER, RUN, RecordHeader, Run, SECTOR,
    body, size,
};
use crate::record::Record;

/// The fields of a frame's header that do not follow from its records.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stamp {
    pub(crate) frame: u64,
    pub(crate) synced: u64,
    pub(crate) floor: crate::layout::SegmentId,
    pub(crate) chain: u32,
}

/// Builds frames, one after the other, in the same buffer.
pub(crate) struct FrameBuilder {
    position: FilePosition,
    buf: Vec<u8>,
    runs: Vec<Run>,
    records: u32,
    digest: u32,
}

impl FrameBuilder {
    /// Creates a builder. Its first frame will be at `position`.
    pub(crate) fn new(position: FilePosition) -> FrameBuilder {
        // Room for the header, which is filled in last because it depends on the whole frame.
        let buf = vec![0; FRAME_HEADER];
        FrameBuilder {
            position,
            buf,
            runs: Vec::new(),
            records: 0,
            digest: 0,
        }
    }

    /// Begins a frame that will be at `position`.
    pub(crate) fn begin(&mut self, position: FilePosition) {
        self.position = position;
        self.buf.truncate(FRAME_HEADER);
        self.buf.shrink_to(KEPT_BUFFER);
        self.runs.clear();
        self.records = 0;
        self.digest = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// The offset in the file at which the next record would be.
    pub(crate) fn next_offset(&self) -> u64 {
        self.position.offset + self.buf.len() as u64
    }

    /// The length that the frame would have with one more record, whose body has `body_len` bytes.
    pub(crate) fn len_with(&self, body_len: usize) -> usize {
        frame_len(
            self.buf.len() - FRAME_HEADER + RECORD_HEADER + body_len,
            self.runs.len() + 1,
        )
    }

    /// Adds a record and returns its header.
    pub(crate) fn push(&mut self, record: &Record) -> RecordHeader {
        let header = RecordHeader::of(record);
        let bytes = header.encode(self.position.plus(self.buf.len()));
        self.buf.extend_from_slice(&bytes);
        self.buf.extend_from_slice(body(record));
        self.digest = digest_with(self.digest, &bytes);
        if !self.runs.last_mut().is_some_and(|run| run.extend(&header)) {
            self.runs.push(Run::starting(&header));
        }
        self.records += 1;
        header
    }

    /// Completes the frame. Returns its bytes and the chain value for the next frame.
    pub(crate) fn finish(&mut self, stamp: Stamp) -> (&[u8], u32) {
        let total = frame_len(self.buf.len() - FRAME_HEADER, self.runs.len());
        self.buf.resize(total, 0);
        let length = u32::try_from(total).expect("a frame fits into a segment");
        let Stamp {
            frame,
            synced,
            floor,
            chain,
        } = stamp;
        self.put_end(Footer {
            length,
            frame,
            synced,
            records: self.records,
            runs: u32::try_from(self.runs.len()).expect("no more runs than records"),
            digest: self.digest,
            runs_crc: 0,
        });
        let mut header = FrameHeader {
            length,
            frame,
            synced,
            floor,
            records: self.records,
            chain,
            crc: 0,
        };
        header.encode(self.position, &mut self.buf);
        (&self.buf, chain_after(&header, self.digest))
    }

    fn put_end(&mut self, mut footer: Footer) {
        let end = self.buf.len() - FOOTER;
        let runs_start = end - self.runs.len() * RUN;
        let (buffers, _) = self.buf[runs_start..end].as_chunks_mut::<RUN>();
        for (run, buf) in self.runs.iter().zip(buffers) {
            run.encode(buf);
        }
        footer.runs_crc = crc32c::crc32c(&self.buf[runs_start..end]);
        footer.encode(self.position.plus(end), &mut self.buf[end..]);
    }
}

/// The most memory that the buffer keeps between frames. What one large batch took beyond that is freed.
const KEPT_BUFFER: usize = 4 << 20;

/// The length of a frame whose records take `content` bytes, headers included.
pub(crate) fn frame_len(content: usize, runs: usize) -> usize {
    (FRAME_HEADER + content + runs * RUN + FOOTER).next_multiple_of(SECTOR)
}

/// Adds one more record header to the digest. The header's own checksum, its last four bytes, is left out: data
/// followed by its own CRC always gives the same CRC, whatever the data is.
fn digest_with(digest: u32, record_header: &[u8]) -> u32 {
    crc32c::crc32c_append(digest, &record_header[..RECORD_HEADER - 4])
}

/// The chain value that the next frame must carry. It depends on this frame's header and on the header and body of
/// every record, so no other frame can take its place.
fn chain_after(header: &FrameHeader, digest: u32) -> u32 {
    crc32c::crc32c_append(header.crc, &digest.to_le_bytes())
}

/// The content of a whole frame.
pub(crate) struct Contents {
    pub(crate) records: Vec<DecodedRecord>,
    /// The chain value of the next frame.
    pub(crate) next_chain: u32,
}

/// A record found in a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DecodedRecord {
    pub(crate) header: RecordHeader,
    /// The offset of the record's header in the frame.
    pub(crate) start: usize,
    /// The position of the body in the frame.
    pub(crate) body: Range<usize>,
}

/// A fault in a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) what: &'static str,
    /// The offset of the wrong bytes in the frame.
    pub(crate) at: usize,
    pub(crate) cause: Cause,
}

/// The possible causes of a fault. They decide if the frame may be cut off or is reported as damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The disk never wrote a sector before the crash, or changed it later.
    TornOrCorrupt,
    /// The disk changed data that it had written, or there is a bug: every sector concerned is known to have been
    /// written.
    Corruption,
}

/// Decodes a frame whose header is valid. `frame` is as long as the header says.
pub(crate) fn decode_frame(
    position: FilePosition,
    header: &FrameHeader,
    frame: &[u8],
) -> Result<Contents, Fault> {
    FrameDecoder {
        position,
        header,
        frame,
        written: vec![false; frame.len() / SECTOR],
    }
    .open()
}

/// The result of decoding the records of a frame.
#[derive(Default)]
struct Walk {
    found: Vec<DecodedRecord>,
    /// The digest of the record headers. See [`digest_with`].
    digest: u32,
    /// The first body whose checksum is wrong.
    bad_body: Option<Range<usize>>,
}

struct FrameDecoder<'a> {
    position: FilePosition,
    header: &'a FrameHeader,
    frame: &'a [u8],
    /// True for each sector that contains all of a valid header or footer. Disks write a sector as a whole or not
    /// at all, so a fault in such a sector does not come from an interrupted write.
    written: Vec<bool>,
}

impl FrameDecoder<'_> {
    fn open(mut self) -> Result<Contents, Fault> {
        self.mark_written(0, FRAME_HEADER);
        let footer_at = self.frame.len() - FOOTER;
        // Before the records: a valid footer proves that its sector was written, so a fault there is damage.
        let footer = Footer::decode(self.position.plus(footer_at), &self.frame[footer_at..]);
        if footer.is_some() {
            self.mark_written(footer_at, FOOTER);
        }
        let Walk {
            found,
            digest,
            bad_body,
        } = self.walk()?;
        // Only after all record headers were read, because each valid one proves that its sector was written.
        if let Some(bad) = bad_body {
            return Err(self.unreadable("WAL record checksum mismatch", bad));
        }
        let footer =
            footer.ok_or_else(|| self.unreadable("invalid WAL frame footer", footer_at..self.frame.len()))?;
        self.check_footer(&footer, footer_at, digest)?;
        self.check_runs(&footer, footer_at, &found)?;
        Ok(Contents {
            records: found,
            next_chain: chain_after(self.header, digest),
        })
    }

    fn walk(&mut self) -> Result<Walk, Fault> {
        let mut walk = Walk::default();
        let mut at = FRAME_HEADER;
        for _ in 0..self.header.records {
            let record = self.record_at(at)?;
            walk.digest = digest_with(walk.digest, &self.frame[at..at + RECORD_HEADER]);
            at = record.body.end;
            let sound = crc32c::crc32c(&self.frame[record.body.clone()]) == record.header.body_crc;
            if !sound && walk.bad_body.is_none() {
                walk.bad_body = Some(record.body.clone());
            }
            walk.found.push(record);
        }
        Ok(walk)
    }

    fn record_at(&mut self, at: usize) -> Result<DecodedRecord, Fault> {
        let limit = self.frame.len() - FOOTER;
        if limit < at + RECORD_HEADER {
            return Err(self.contradiction("the record count exceeds the WAL frame's capacity", at));
        }
        let bytes = &self.frame[at..at + RECORD_HEADER];
        let Some(header) = RecordHeader::decode(self.position.plus(at), bytes) else {
            return Err(self.unreadable("invalid WAL record header", at..at + RECORD_HEADER));
        };
        self.mark_written(at, RECORD_HEADER);
        let start = at + RECORD_HEADER;
        let end = start + size(u64::from(header.length));
        if limit < end {
            return Err(self.contradiction("a record extends past the end of its WAL frame", at));
        }
        Ok(DecodedRecord {
            header,
            start: at,
            body: start..end,
        })
    }

    fn check_footer(&self, footer: &Footer, at: usize, digest: u32) -> Result<(), Fault> {
        let header = self.header;
        let same = (footer.length, footer.frame, footer.synced, footer.records)
            == (header.length, header.frame, header.synced, header.records);
        if !same || footer.digest != digest {
            return Err(self.contradiction("the WAL frame footer does not match the frame header", at));
        }
        Ok(())
    }

    fn check_runs(&self, footer: &Footer, end: usize, found: &[DecodedRecord]) -> Result<(), Fault> {
        let last = found.last().map_or(FRAME_HEADER, |record| record.body.end);
        let len = size(u64::from(footer.runs)) * RUN;
        let Some(start) = end.checked_sub(len).filter(|start| last <= *start) else {
            return Err(self.contradiction("the WAL frame's entry summary overlaps its records", end));
        };
        let bytes = &self.frame[start..end];
        if crc32c::crc32c(bytes) != footer.runs_crc {
            return Err(self.unreadable("checksum mismatch in the WAL frame's entry summary", start..end));
        }
        if encode_runs(found) != bytes {
            return Err(self.contradiction("the WAL frame's entry summary does not match its records", start));
        }
        Ok(())
    }

    fn mark_written(&mut self, at: usize, len: usize) {
        let (first, last) = (at / SECTOR, (at + len - 1) / SECTOR);
        if first == last {
            self.written[first] = true;
        }
    }

    fn unreadable(&self, what: &'static str, bytes: Range<usize>) -> Fault {
        let at = bytes.start;
        let sectors = at / SECTOR..bytes.end.div_ceil(SECTOR);
        let written = self.written[sectors].iter().all(|written| *written);
        let cause = if written && !self.is_blank_from(bytes.end - 1) {
            Cause::Corruption
        } else {
            Cause::TornOrCorrupt
        };
        Fault { what, at, cause }
    }

    /// True if the frame is zero from `at` on. Such a frame was being written when the machine stopped, even if
    /// the disk writes units smaller than a sector.
    fn is_blank_from(&self, at: usize) -> bool {
        self.frame[at..].iter().all(|byte| *byte == 0)
    }

    /// Builds the fault for valid parts that contradict each other. Each position in a segment is written only
    /// once, so an interrupted write cannot cause that.
    fn contradiction(&self, what: &'static str, at: usize) -> Fault {
        Fault {
            what,
            at,
            cause: Cause::Corruption,
        }
    }
}

fn encode_runs(found: &[DecodedRecord]) -> Vec<u8> {
    let mut runs: Vec<Run> = Vec::new();
    for DecodedRecord { header, .. } in found {
        if !runs.last_mut().is_some_and(|run| run.extend(header)) {
            runs.push(Run::starting(header));
        }
    }
    let mut bytes = vec![0; runs.len() * RUN];
    let (buffers, _) = bytes.as_chunks_mut::<RUN>();
    for (run, buf) in runs.iter().zip(buffers) {
        run.encode(buf);
    }
    bytes
}
