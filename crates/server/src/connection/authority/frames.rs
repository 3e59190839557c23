//! A parser for HTTP/2 frames that finds the headers of requests (RFC 9113, sections 3.4, 4.1, 6.2).

use super::header_block::{self, Seen};
use crate::routing::read_filter::PREFACE;

/// The parser of one connection.
#[derive(Debug)]
pub(super) struct Frames {
    state: State,
    /// Bytes that must wait for the rest of their frame.
    held: Vec<u8>,
}

#[derive(Debug)]
enum State {
    /// Within the connection preface, after this number of bytes.
    Preface(usize),
    FrameHeader,
    /// Within a HEADERS frame whose payload has this length.
    Headers(usize),
    /// Within a frame of another type, with this number of bytes left.
    Skip(usize),
    /// Everything from here on is passed on without inspection.
    Proper,
}

impl Default for Frames {
    fn default() -> Frames {
        Frames {
            state: State::Preface(0),
            held: Vec::new(),
        }
    }
}

impl Frames {
    /// Parses bytes from the connection, and appends to `out` those that can be passed on.
    pub(super) fn push(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        while !bytes.is_empty() {
            bytes = match self.state {
                State::Preface(seen) => self.preface(seen, bytes, out),
                State::FrameHeader => self.frame_header(bytes, out),
                State::Headers(length) => self.headers(length, bytes, out),
                State::Skip(count) => {
                    let (skipped, rest) = bytes.split_at(count.min(bytes.len()));
                    out.extend_from_slice(skipped);
                    self.skip(count - skipped.len());
                    rest
                }
                State::Proper => {
                    out.extend_from_slice(bytes);
                    &[]
                }
            };
        }
    }

    /// True if the connection needs no further inspection.
    pub(super) fn are_proper(&self) -> bool {
        matches!(self.state, State::Proper)
    }

    /// Passes on the held bytes unchanged, and stops inspecting.
    pub(super) fn give_up(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.held);
        self.state = State::Proper;
    }

    fn preface<'a>(&mut self, seen: usize, bytes: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
        let expected = &PREFACE[seen..];
        let (new, rest) = bytes.split_at(expected.len().min(bytes.len()));
        out.extend_from_slice(new);
        self.state = if new != &expected[..new.len()] {
            State::Proper
        } else if new.len() == expected.len() {
            State::FrameHeader
        } else {
            State::Preface(seen + new.len())
        };
        rest
    }

    fn frame_header<'a>(&mut self, bytes: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
        let Some(rest) = self.hold(FRAME_HEADER, bytes) else {
            return &[];
        };
        let length = payload_length(&self.held);
        // The HTTP library refuses longer frames, so they need not be held in memory.
        if self.held[3] == HEADERS && (1..=MAX_FRAME).contains(&length) {
            self.state = State::Headers(length);
        } else {
            out.append(&mut self.held);
            self.skip(length);
        }
        rest
    }

    fn headers<'a>(&mut self, length: usize, bytes: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
        let Some(rest) = self.hold(FRAME_HEADER + length, bytes) else {
            return &[];
        };
        let block = block_of(&self.held);
        match header_block::look(&self.held[block.clone()]) {
            Seen::Proper => {
                self.state = State::Proper;
                out.append(&mut self.held);
                return rest;
            }
            Seen::Nothing => {}
            Seen::Mended(mended) => {
                let length = length - block.len() + mended.len();
                // Huffman-coded text grows when it is written out. A frame beyond the limit would end the
                // connection.
                if length <= MAX_FRAME {
                    let length = u32::try_from(length).expect("a frame's length").to_be_bytes();
                    self.held.splice(block, mended);
                    self.held[..3].copy_from_slice(&length[1..]);
                }
            }
        }
        out.append(&mut self.held);
        self.state = State::FrameHeader;
        rest
    }

    /// Collects bytes until `count` are held. Then returns the rest of `bytes`; `None` if more are needed.
    fn hold<'a>(&mut self, count: usize, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (new, rest) = bytes.split_at((count - self.held.len()).min(bytes.len()));
        self.held.extend_from_slice(new);
        (self.held.len() == count).then_some(rest)
    }

    fn skip(&mut self, count: usize) {
        self.state = match count {
            0 => State::FrameHeader,
            _ => State::Skip(count),
        };
    }
}

/// The length of the payload that follows the header of a frame.
pub(in crate::connection) fn payload_length(header: &[u8]) -> usize {
    u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize
}

/// The range of the header block in a HEADERS frame, without padding and priority.
pub(in crate::connection) fn block_of(frame: &[u8]) -> std::ops::Range<usize> {
    let flags = frame[4];
    let (mut start, mut end) = (FRAME_HEADER, frame.len());
    if flags & PADDED != 0 {
        end = end.saturating_sub(usize::from(frame[start]));
        start += 1;
    }
    if flags & PRIORITY != 0 {
        start += 5;
    }
    // The padding is longer than the frame. The HTTP library reports that.
    if start > end {
        FRAME_HEADER..FRAME_HEADER
    } else {
        start..end
    }
}

pub(in crate::connection) const FRAME_HEADER: usize = 9;

/// The maximum frame size that this server accepts: the protocol's default, since it never announces another.
const MAX_FRAME: usize = 16_384;
pub(in crate::connection) const HEADERS: u8 = 1;
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;

#[cfg(test)]
pub(super) mod testing {
    pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::super::header_block::testing::{get, huffman_http_a, plain};
    use super::testing::frame;
    use super::*;

    fn pushed(frames: &[Vec<u8>]) -> (Frames, Vec<u8>) {
        let (mut reader, mut out) = (Frames::default(), Vec::new());
        reader.push(PREFACE, &mut out);
        assert_eq!(out, PREFACE);
        out.clear();
        reader.push(&frames.concat(), &mut out);
        (reader, out)
    }

    #[test]
    fn padding_and_priority_stay_where_they_are() {
        let dress = |block: &[u8]| [&[2, 0, 0, 0, 1, 200], block, &[0, 0]].concat();
        let flags = 4 | PADDED | PRIORITY;
        let improper = frame(1, flags, 1, &dress(&get(&plain("http://b"))));
        let mended = frame(1, flags, 1, &dress(&get(&plain("http---b"))));
        assert_eq!(pushed(&[improper]).1, mended);
    }

    #[test]
    fn other_frames_do_not_end_the_search() {
        let settings = frame(4, 0, 0, &[0, 4, 0, 1, 0, 0]);
        let update = frame(8, 0, 0, &[0, 0, 1, 0]);
        let (reader, out) = pushed(&[settings.clone(), update.clone()]);
        assert!(!reader.are_proper());
        assert_eq!(out, [settings, update].concat());
    }

    #[test]
    fn headers_that_make_no_sense_go_on_as_they_came() {
        let cases = [
            frame(1, 4, 1, &[]),
            frame(1, 4 | PADDED, 1, &[9, 0x82]),
            frame(1, 4 | PRIORITY, 1, &[0x82]),
            frame(1, 4, 1, &[0x41, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0x0f]),
            frame(1, 4, 1, &vec![0x41; MAX_FRAME + 1]),
        ];
        for case in cases {
            assert_eq!(pushed(std::slice::from_ref(&case)).1, case);
        }
    }

    /// A frame must not grow beyond the size that this server accepts.
    #[test]
    fn a_full_frame_is_left_alone() {
        let mut block = get(&huffman_http_a());
        block.resize(MAX_FRAME, 0x82);
        let full = frame(1, 4, 1, &block);
        assert_eq!(pushed(std::slice::from_ref(&full)).1, full);
    }
}
