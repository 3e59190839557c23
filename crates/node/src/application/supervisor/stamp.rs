//! The stamp: a command's trailer with the proposer's time and version. Releases without a supervisor ignore it.
//!
//! ```text
//! the command | time: 8 | shape: 4 | version: 4 | needs: 4 | blank: 1 | c1 53 01
//! ```
//!
//! Numbers are little-endian. A command without a stamp may end in the same three bytes, but it is then no whole value
//! without them. So a stamp counts only if the bytes before it decode.

use bytes::{Buf, BufMut};

use crate::application::encoding::Blank;
use crate::contract::{Program, STAMP_BYTES, STAMP_END, split_stamp};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    /// The microseconds since 1970 at the proposer.
    pub(super) time: u64,
    /// The upper 32 bits of the hash of the shape of the proposer's command type.
    pub(super) shape: u32,
    /// The version of the proposer's machine. Zero if the command has passed no member's [`Notices`](super::Notices).
    pub(super) version: u32,
    /// The first version that has this command.
    pub(super) needs: u32,
    /// The unknown fields that a member may ignore: 0 for the empty ones, 1 for `None` only.
    pub(super) blank: Blank,
}

impl Stamp {
    pub(super) const BYTES: usize = STAMP_BYTES;

    pub(super) fn sign(&mut self, program: Program, time: u64) {
        (self.time, self.shape, self.version) = (time, half(program), program.version);
    }

    /// True if the proposer's commands have the same shape as those of `program`.
    #[inline]
    pub(super) fn has_shape_of(&self, program: Program) -> bool {
        self.version != 0 && self.shape == half(program)
    }

    pub(super) fn write(&self, mut out: impl BufMut) {
        out.put_u64_le(self.time);
        out.put_u32_le(self.shape);
        out.put_u32_le(self.version);
        out.put_u32_le(self.needs);
        out.put_u8((self.blank == Blank::OnlyNone).into());
        out.put_slice(STAMP_END);
    }

    /// The bytes before the stamp, and the stamp.
    #[inline]
    pub(super) fn split(bytes: &[u8]) -> Option<(&[u8], Self)> {
        let (command, mut stamp) = split_stamp(bytes)?;
        let stamp = Self {
            time: stamp.get_u64_le(),
            shape: stamp.get_u32_le(),
            version: stamp.get_u32_le(),
            needs: stamp.get_u32_le(),
            blank: if stamp.get_u8() == 0 {
                Blank::Empty
            } else {
                Blank::OnlyNone
            },
        };
        Some((command, stamp))
    }
}

fn half(program: Program) -> u32 {
    (program.commands >> 32) as u32
}
