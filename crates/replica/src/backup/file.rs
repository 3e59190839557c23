//! The file of a backup. `docs/internals/formats/library.md` draws it.
//!
//! - Each block ends with the checksum of all bytes before it, so a changed, missing or moved block is found.
//! - Memory grows with the bytes that are there, not with a length that may be wrong.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use quorate_raft::{EntryId, Index, Term};
use quorate_segments::Position;

use quorate_node::codec::frame::ClusterId;

/// The description of the state in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) cluster: ClusterId,
    /// The last entry in the state.
    pub(super) last: EntryId,
    /// The last position that the machine has used in its segments, if it has any.
    pub(super) last_position: Option<Position>,
    pub(super) kind: Option<String>,
}

/// A part of the state. All records come before the first chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Block {
    Record(Position, Bytes),
    Chunk(Bytes),
}

/// The reason why a file cannot be read as a backup.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Io(io::Error),
    #[error("not a backup file created by `Replica::backup` or `Setup::backup`")]
    Foreign,
    #[error(
        "unsupported backup format version {0} (expected {VERSION}); use the application version that \
         created the backup"
    )]
    Newer(u32),
    #[error("backup file is corrupt at byte {offset}: {what}; use another copy of the backup")]
    Damaged { offset: u64, what: &'static str },
}

pub(super) struct Writer<W> {
    out: W,
    checksum: u32,
    bytes: u64,
}

impl<W: Write> Writer<W> {
    pub(super) fn begin(out: W, header: &Header) -> io::Result<Self> {
        let mut writer = Self {
            out,
            checksum: 0,
            bytes: 0,
        };
        writer.put(MAGIC)?;
        writer.put(&VERSION.to_le_bytes())?;
        let mut fields = Vec::new();
        for field in [header.cluster.0, header.last.index.0, header.last.term.0] {
            fields.put_u64_le(field);
        }
        fields.put_u8(header.last_position.is_some().into());
        fields.put_slice(&encode_position(header.last_position.unwrap_or_default()));
        writer.block(
            HEADER,
            &fields,
            header.kind.as_deref().unwrap_or_default().as_bytes(),
        )?;
        Ok(writer)
    }

    pub(super) fn write(&mut self, block: &Block) -> io::Result<()> {
        match block {
            Block::Record(position, record) => self.block(RECORD, &encode_position(*position), record),
            Block::Chunk(chunk) => self.block(CHUNK, &[], chunk),
        }
    }

    /// Ends the file, and returns its length.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        self.block(END, &[], &[])?;
        self.out.flush()?;
        Ok(self.bytes)
    }

    fn block(&mut self, kind: u8, fields: &[u8], body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(fields.len() + body.len()).map_err(io::Error::other)?;
        for part in [&[kind][..], &length.to_le_bytes(), fields, body] {
            self.put(part)?;
        }
        // Not part of later checksums: a CRC that is followed by itself always comes to the same value.
        self.bytes += 4;
        self.out.write_all(&self.checksum.to_le_bytes())
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}

pub(super) struct Reader<R> {
    input: R,
    checksum: u32,
    offset: u64,
    has_chunks: bool,
}

impl<R: Read> Reader<R> {
    pub(super) fn begin(input: R) -> Result<(Self, Header), ReadError> {
        let mut reader = Self {
            input,
            checksum: 0,
            offset: 0,
            has_chunks: false,
        };
        if reader.up_to(MAGIC.len() as u64)? != MAGIC {
            return Err(ReadError::Foreign);
        }
        match reader.exactly(4)?.get_u32_le() {
            VERSION => {}
            version => return Err(ReadError::Newer(version)),
        }
        let header = match reader.block()? {
            (HEADER, body) => decode_header(body),
            _ => None,
        };
        let header = header.ok_or_else(|| reader.damaged("invalid header"))?;
        Ok((reader, header))
    }

    /// The next block, or `None` if the file has ended as it should. Must not be called after that.
    pub(super) fn next(&mut self) -> Result<Option<Block>, ReadError> {
        match self.block()? {
            (RECORD, mut body) if !self.has_chunks => match decode_position(&mut body) {
                Some(position) => Ok(Some(Block::Record(position, body))),
                None => Err(self.damaged("record position is missing")),
            },
            (CHUNK, body) => {
                self.has_chunks = true;
                Ok(Some(Block::Chunk(body)))
            }
            (END, _) => {
                if self.up_to(1)?.is_empty() {
                    Ok(None)
                } else {
                    Err(self.damaged("unexpected data after the end marker"))
                }
            }
            _ => Err(self.damaged("unexpected block type")),
        }
    }

    /// The checksum and the number of the bytes that were read.
    pub(super) fn progress(&self) -> (u32, u64) {
        (self.checksum, self.offset)
    }

    fn block(&mut self) -> Result<(u8, Bytes), ReadError> {
        let offset = self.offset;
        let mut head = self.exactly(5)?;
        let (kind, length) = (head.get_u8(), head.get_u32_le());
        let body = self.exactly(length.into())?;
        let expected = self.checksum;
        if self.exactly(4)?.get_u32_le() != expected {
            let what = "block checksum mismatch";
            return Err(ReadError::Damaged { offset, what });
        }
        self.checksum = expected;
        Ok((kind, body))
    }

    fn exactly(&mut self, length: u64) -> Result<Bytes, ReadError> {
        let bytes = self.up_to(length)?;
        if bytes.len() as u64 == length {
            Ok(bytes)
        } else {
            Err(self.damaged("unexpected end of file"))
        }
    }

    fn up_to(&mut self, length: u64) -> Result<Bytes, ReadError> {
        let mut bytes = Vec::new();
        let read = (&mut self.input).take(length).read_to_end(&mut bytes);
        self.offset += read.map_err(ReadError::Io)? as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, &bytes);
        Ok(bytes.into())
    }

    fn damaged(&self, what: &'static str) -> ReadError {
        let offset = self.offset;
        ReadError::Damaged { offset, what }
    }
}

fn decode_header(mut body: Bytes) -> Option<Header> {
    let mut number = || body.try_get_u64_le().ok();
    let cluster = ClusterId(number()?);
    let last = EntryId::new(Index(number()?), Term(number()?));
    let has_segments = body.try_get_u8().ok()? != 0;
    let position = decode_position(&mut body)?;
    let kind = String::from_utf8(body.to_vec()).ok()?;
    // A restore adds to the index and the term, so they must be far from overflowing.
    (last.index.0.max(last.term.0) < 1 << 62).then(|| Header {
        cluster,
        last,
        last_position: has_segments.then_some(position),
        kind: (!kind.is_empty()).then_some(kind),
    })
}

fn encode_position(position: Position) -> Vec<u8> {
    [&position.main.to_le_bytes()[..], &position.sub.to_le_bytes()].concat()
}

fn decode_position(body: &mut Bytes) -> Option<Position> {
    Some(Position::new(
        body.try_get_u64_le().ok()?,
        body.try_get_u32_le().ok()?,
    ))
}

const MAGIC: &[u8] = b"QUORBAK\n";
const VERSION: u32 = 1;
const HEADER: u8 = 1;
const RECORD: u8 = 2;
const CHUNK: u8 = 3;
const END: u8 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../../tests/golden/backup-v1.bin");

    fn contents() -> (Header, Vec<Block>) {
        let header = Header {
            cluster: ClusterId(0x5ea7),
            last: EntryId::new(Index(9), Term(2)),
            last_position: Some(Position::new(4, 0)),
            kind: Some("a large state machine".to_owned()),
        };
        let record = Block::Record(Position::new(3, 1), Bytes::from_static(b"value"));
        (header, vec![record, Block::Chunk(Bytes::from_static(b"state"))])
    }

    fn read(bytes: &[u8]) -> Result<(Header, Vec<Block>), ReadError> {
        let (mut reader, header) = Reader::begin(bytes)?;
        let blocks = std::iter::from_fn(|| reader.next().transpose());
        Ok((header, blocks.collect::<Result<_, _>>()?))
    }

    #[test]
    fn a_backup_has_the_bytes_of_its_first_version() {
        let ((header, blocks), mut bytes) = (contents(), Vec::new());
        let mut writer = Writer::begin(&mut bytes, &header).unwrap();
        blocks.iter().for_each(|block| writer.write(block).unwrap());
        assert_eq!(writer.finish().unwrap(), GOLDEN.len() as u64);
        assert_eq!(bytes, GOLDEN);
        assert_eq!(read(GOLDEN).unwrap(), contents());
    }

    #[test]
    fn every_flipped_bit_and_every_cut_of_a_backup_is_found() {
        for at in 0..GOLDEN.len() {
            assert!(read(&GOLDEN[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut flipped = GOLDEN.to_vec();
                flipped[at] ^= 1 << bit;
                assert!(read(&flipped).is_err(), "bit {bit} of byte {at}");
            }
        }
        assert!(read(&[GOLDEN, b"\0"].concat()).is_err());
    }

    proptest::proptest! {
        #[test]
        fn blocks_of_a_backup_with_right_checksums_cause_no_panic(
            blocks in proptest::collection::vec((0..6_u8, proptest::collection::vec(0..=255_u8, 0..48)), 0..4),
        ) {
            let mut bytes = Vec::new();
            let mut writer = Writer { out: &mut bytes, checksum: 0, bytes: 0 };
            writer.put(&GOLDEN[..12]).unwrap();
            blocks.iter().for_each(|(kind, body)| writer.block(*kind, &[], body).unwrap());
            let _ = read(&bytes);
        }
    }
}
