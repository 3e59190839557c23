//! The frames of a snapshot, as a restore reads them.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;

use crate::index::{Builder, Entry, Flaw, MALFORMED};
use crate::snapshot::{
    EndMessage, FORMAT_OF_CHANGES, FORMAT_OF_INDEX, FORMAT_WITHOUT_AUTH, FRAME_HEADER, FrameKind,
    HeadMessage, LeasesMessage, MAGIC, frame_crc,
};
use crate::{LeaseEpoch, RestoreError, Revision};

/// The chunks of a snapshot. Their borders have no meaning.
pub(super) type Chunks<'a> = dyn Iterator<Item = io::Result<Bytes>> + 'a;

/// The format and the first frame of a snapshot.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub(super) format: u8,
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) last_lease_epoch: LeaseEpoch,
    pub(super) lease_checkpoint: u64,
    /// In a snapshot of changes: the revision after which they begin.
    pub(super) since: Option<Revision>,
}

/// A frame whose checksum was right.
pub(super) struct Frame {
    offset: u64,
    pub(super) kind: u8,
    payload: Bytes,
}

impl Frame {
    pub(super) fn wrong(&self, what: Flaw) -> RestoreError {
        RestoreError::Inconsistent {
            offset: self.offset,
            what,
        }
    }

    /// Visits the parts of a payload, each of which follows its length.
    pub(super) fn each_block(
        &self,
        mut take: impl FnMut(&[u8]) -> Result<(), Flaw>,
    ) -> Result<(), RestoreError> {
        let mut left = &self.payload[..];
        while !left.is_empty() {
            let (block, rest) = split_block(left).ok_or_else(|| self.wrong(MALFORMED))?;
            take(block).map_err(|what| self.wrong(what))?;
            left = rest;
        }
        Ok(())
    }

    pub(super) fn message<M: Message + Default>(&self) -> Result<M, RestoreError> {
        M::decode(self.payload.clone()).map_err(|_| self.wrong("cannot decode a protobuf message"))
    }
}

/// The chunks, read as one stream of bytes.
pub(super) struct Input<'a, 'b> {
    chunks: &'a mut Chunks<'b>,
    buffer: BytesMut,
    offset: u64,
    /// The offset of the last frame that was read, and the number of frames since the last head.
    last_frame: u64,
    frames: u64,
}

impl<'a, 'b> Input<'a, 'b> {
    pub(super) fn new(chunks: &'a mut Chunks<'b>) -> Self {
        Self {
            chunks,
            buffer: BytesMut::new(),
            offset: 0,
            last_frame: 0,
            frames: 0,
        }
    }

    /// An error at the last frame that was read.
    pub(super) fn wrong(&self, what: Flaw) -> RestoreError {
        let offset = self.last_frame;
        RestoreError::Inconsistent { offset, what }
    }

    /// Reads the beginning of a snapshot.
    pub(super) fn head(&mut self) -> Result<Head, RestoreError> {
        let format = self.expect_magic()?;
        self.frames = 0;
        let frame = self.next_frame()?;
        if frame.kind != FrameKind::Head as u8 {
            return Err(frame.wrong("the first frame is not a snapshot header"));
        }
        let message: HeadMessage = frame.message()?;
        let (revision, compacted) = (Revision(message.revision), Revision(message.compacted));
        // After the highest revision there would be none for the next write.
        let possible = revision >= Revision::FIRST && revision < Revision(i64::MAX);
        if !possible || compacted > revision || compacted < Revision::NOTHING_COMPACTED {
            return Err(frame.wrong("the current or compacted revision is out of range"));
        }
        if message.last_lease_epoch > MAX_LEASE_EPOCH {
            return Err(frame.wrong("the last lease epoch is out of range"));
        }
        if message.since.is_some() != (format == FORMAT_OF_CHANGES) {
            return Err(frame.wrong("the snapshot header does not match the format version"));
        }
        Ok(Head {
            format,
            revision,
            compacted,
            last_lease_epoch: LeaseEpoch(message.last_lease_epoch),
            lease_checkpoint: message.lease_checkpoint,
            since: message.since.map(Revision),
        })
    }

    /// Reads the next frame, unless the index or the end of the snapshot with this head comes next.
    pub(super) fn next_of_state(&mut self, head: Head) -> Result<Option<Frame>, RestoreError> {
        self.next_if(|kind| {
            kind != FrameKind::End as u8 && !(head.format >= FORMAT_OF_INDEX && is_of_index(kind))
        })
    }

    /// Gives `builder` the versions in the next frames, as long as they are of this kind. Returns false if there is none.
    pub(super) fn read_versions(
        &mut self,
        kind: FrameKind,
        builder: &mut Builder<'_, impl FnMut(&[u8], &Entry, Option<Entry>) -> Result<bool, Flaw>>,
    ) -> Result<bool, RestoreError> {
        let before = self.frames;
        while let Some(frame) = self.next_if(|next| next == kind as u8)? {
            let beside = self.next_if(|next| next == FrameKind::Leases as u8)?;
            let beside = beside.map(|frame| frame.message::<LeasesMessage>()).transpose()?;
            let mut checksums = beside.as_ref().map(|message| &message.checksums[..]);
            frame.each_block(|block| builder.push_saved(block, &mut checksums))?;
            if let Some([_, ..]) = checksums {
                return Err(frame.wrong("there are more checksums than key versions"));
            }
        }
        Ok(self.frames > before)
    }

    /// Reads the last frame of a snapshot that has this many records.
    pub(super) fn expect_end(&mut self, records: usize) -> Result<(), RestoreError> {
        let (frames, frame) = (self.frames, self.next_frame()?);
        if frame.kind != FrameKind::End as u8 {
            return Err(frame.wrong("frames are out of order"));
        }
        let end: EndMessage = frame.message()?;
        match (end.frames, end.records) == (frames, records as u64) {
            true => Ok(()),
            false => Err(frame.wrong("frames are missing")),
        }
    }

    /// Reads the next frame if its kind is wanted.
    pub(super) fn next_if(
        &mut self,
        is_wanted: impl FnOnce(u8) -> bool,
    ) -> Result<Option<Frame>, RestoreError> {
        self.fill(FRAME_HEADER)?;
        is_wanted(self.buffer[FRAME_HEADER - 1])
            .then(|| self.next_frame())
            .transpose()
    }

    /// Reads the first bytes and returns the format's number.
    fn expect_magic(&mut self) -> Result<u8, RestoreError> {
        let start = self.take(MAGIC.len() + 1)?;
        if start[..MAGIC.len()] != MAGIC[..] {
            return Err(RestoreError::NotASnapshot);
        }
        let found = start[MAGIC.len()];
        if (FORMAT_WITHOUT_AUTH..=FORMAT_OF_CHANGES).contains(&found) {
            Ok(found)
        } else {
            Err(RestoreError::UnknownFormat {
                found,
                known: FORMAT_OF_CHANGES,
            })
        }
    }

    fn next_frame(&mut self) -> Result<Frame, RestoreError> {
        let offset = self.offset;
        (self.last_frame, self.frames) = (offset, self.frames + 1);
        let mut header = self.take(FRAME_HEADER)?;
        let (length, crc, kind) = (header.get_u32_le(), header.get_u32_le(), header.get_u8());
        let payload = self.take(length as usize)?;
        if frame_crc(kind, &payload) == crc {
            Ok(Frame {
                offset,
                kind,
                payload,
            })
        } else {
            Err(RestoreError::Checksum { offset })
        }
    }

    pub(super) fn expect_nothing(&mut self) -> Result<(), RestoreError> {
        let offset = self.offset;
        match self.take(1) {
            Err(RestoreError::CutOff { .. }) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(RestoreError::Inconsistent {
                offset,
                what: "unexpected data after the end of the snapshot",
            }),
        }
    }

    /// True if the next frame begins as one of the index does. Its kind alone could be that of a damaged frame of
    /// users, and then authentication would be off.
    pub(super) fn is_at_index(&mut self) -> Result<bool, RestoreError> {
        self.fill(FRAME_HEADER + 4)?;
        let mut start = &self.buffer[..];
        let (length, _crc, kind) = (start.get_u32_le(), start.get_u32_le(), start.get_u8());
        let first_block = start.get_u32_le();
        Ok(is_of_index(kind) && first_block < length && length < LARGEST_INDEX_FRAME)
    }

    fn take(&mut self, length: usize) -> Result<Bytes, RestoreError> {
        self.fill(length)?;
        self.offset += length as u64;
        Ok(self.buffer.split_to(length).freeze())
    }

    fn fill(&mut self, length: usize) -> Result<(), RestoreError> {
        // Memory grows only with the bytes that come, so a made-up length does not fill it.
        while self.buffer.len() < length {
            let Some(chunk) = self.chunks.next() else {
                return Err(RestoreError::CutOff {
                    offset: self.offset + self.buffer.len() as u64,
                });
            };
            self.buffer.extend_from_slice(&chunk?);
        }
        Ok(())
    }
}

fn is_of_index(kind: u8) -> bool {
    kind == FrameKind::Index as u8 || kind == FrameKind::Deletions as u8
}

/// Splits the first block off a payload. Returns `None` if it is cut.
fn split_block(payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = payload.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

const LARGEST_INDEX_FRAME: u32 = 16 << 20;

/// The highest epoch accepted from a snapshot. Each grant or renewal adds only 1, so no real cluster comes near
/// it.
const MAX_LEASE_EPOCH: u64 = u64::MAX / 2;
