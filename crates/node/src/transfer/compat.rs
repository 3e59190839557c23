//! Sends a listed snapshot to a member whose release is too old to read one.
//!
//! A listed snapshot names the segment files that hold its records (docs/internals/design/storage.md). Its export
//! contains the data itself.
//!
//! An offer names the number of chunks, so the machine exports twice: once to count, and once to send. No copy of the
//! state is kept, on the disk or in memory.

use std::io;

use super::{Out, TransferError};
use crate::codec::Frame;
use crate::codec::frame::SnapshotOffer;
use crate::storage::Outgoing;

/// The checksums of the chunks of an export.
#[derive(Debug)]
pub(crate) struct Exported(Vec<u32>);

impl Exported {
    /// Exports a snapshot for the first time.
    pub(crate) fn count(outgoing: &Outgoing) -> Result<Self, TransferError> {
        let mut checksums = Vec::new();
        let counted = outgoing.export(&mut |chunk| {
            checksums.push(crc32c::crc32c(&chunk));
            Ok(())
        });
        counted.map_err(|error| outgoing.unreadable(error))?;
        Ok(Self(checksums))
    }

    /// Turns the offer of the listed snapshot into that of its export.
    pub(crate) fn offer(&self, mut offer: SnapshotOffer) -> SnapshotOffer {
        offer.chunks = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        // The peer resumes a transfer only if `life` is the same. Mixing in the checksums keeps it from combining these
        // chunks with those of a different export.
        let add = |all, checksum: &u32| crc32c::crc32c_append(all, &checksum.to_le_bytes());
        offer.life ^= u64::from(self.0.iter().fold(1, add)) << 32;
        offer
    }

    /// Exports again, and sends the chunks from the number `first` on. Each is compared with the first export.
    pub(crate) fn send(&self, outgoing: &Outgoing, first: u32, out: Out<'_>) -> Result<(), TransferError> {
        let differ = || io::Error::other("exporting the same snapshot twice produced different data");
        let mut expected = (0..).zip(&self.0);
        let mut is_broken = false;
        let exported = outgoing.export(&mut |data| {
            let next = expected
                .next()
                .filter(|(_, checksum)| **checksum == crc32c::crc32c(&data));
            match next.ok_or_else(differ)? {
                (number, _) if number < first => Ok(()),
                (number, _) => out(Frame::SnapshotChunk { number, data }).inspect_err(|_| is_broken = true),
            }
        });
        match exported {
            Err(error) if is_broken => Err(TransferError::Broken(error)),
            Err(error) => Err(outgoing.unreadable(error)),
            Ok(()) if expected.next().is_some() => Err(TransferError::Unsendable(differ())),
            Ok(()) => Ok(()),
        }
    }
}

impl Outgoing {
    /// The error for a failed read, when the peer's release cannot be told that a record is lost. It is `Damaged`,
    /// which asks for a new snapshot, only if a new one might be readable.
    pub(crate) fn unreadable(&self, error: io::Error) -> TransferError {
        match error.kind() != io::ErrorKind::Unsupported && self.is_worth_replacing() {
            true => TransferError::Damaged(error),
            false => TransferError::Unsendable(error),
        }
    }
}
