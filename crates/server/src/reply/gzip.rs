//! One gzip stream (RFC 1952) from pieces that are compressed independently.
//!
//! A compressor has some 300 KB of state. Here none is kept while a client reads.

use std::io::Write;

use flate2::Compression;
use flate2::write::DeflateEncoder;

/// The progress of a stream.
#[derive(Clone, Default)]
pub(super) struct Gzip {
    has_begun: bool,
    checksum: crc32fast::Hasher,
    /// The length before compression, modulo 2^32.
    length: u32,
}

impl Gzip {
    /// Appends the next piece to `out`.
    pub(super) fn compress(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.has_begun, true) {
            out.extend_from_slice(&HEADER);
        }
        self.checksum.update(plain);
        self.length = self
            .length
            .wrapping_add(u32::try_from(plain.len()).expect("a piece has some megabytes"));
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        // A flush ends at a whole byte without ending the stream, so another compressor can go on from there.
        let flushed = encoder.write_all(plain).and_then(|()| encoder.flush());
        flushed.expect("writing to memory does not fail");
        out.extend_from_slice(encoder.get_ref());
    }

    /// Appends the end of the stream, after the last piece.
    pub(super) fn finish(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&LAST_BLOCK);
        out.extend_from_slice(&self.checksum.clone().finalize().to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
    }
}

/// Deflate, without a name and a time, from an unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty block that is marked as the last (RFC 1951, section 3.2.3).
const LAST_BLOCK: [u8; 2] = [3, 0];

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn pieces_make_one_stream() {
        let plain = b"the same words again and again, ".repeat(10_000);
        let (mut gzip, mut stream, mut read) = (Gzip::default(), Vec::new(), Vec::new());
        gzip.compress(&[], &mut stream);
        plain
            .chunks(70_001)
            .for_each(|piece| gzip.compress(piece, &mut stream));
        gzip.finish(&mut stream);
        flate2::read::GzDecoder::new(&stream[..])
            .read_to_end(&mut read)
            .unwrap();
        assert!(read == plain && stream.len() < plain.len() / 10);
    }
}
