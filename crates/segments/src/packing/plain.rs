//! Storing records as they are, in builds without zstd.

use bytes::Bytes;

use super::UnpackError;
use crate::layout::Packing;

/// True if records that zstd packed can be read.
pub(crate) const CAN_UNPACK: bool = false;

/// Stores records as they are.
pub(crate) struct Packer;

impl Packer {
    pub(crate) fn new(_dictionary: Option<&[u8]>) -> Option<Packer> {
        Some(Packer)
    }

    /// Appends a record to `out`.
    pub(crate) fn pack(&mut self, record: &[u8], out: &mut Vec<u8>) -> Packing {
        out.extend_from_slice(record);
        Packing::Plain
    }
}

/// Reads records that were stored as they are.
pub(crate) struct Unpacker;

impl Unpacker {
    pub(crate) fn new(_dictionary: Option<&[u8]>) -> Option<Unpacker> {
        Some(Unpacker)
    }

    pub(crate) fn unpack(&self, packing: Packing, body: &[u8], length: usize) -> Result<Bytes, UnpackError> {
        match packing {
            Packing::Plain if body.len() == length => Ok(Bytes::copy_from_slice(body)),
            Packing::Plain => Err(UnpackError::Damaged),
            Packing::Zstd | Packing::Dictionary => Err(UnpackError::NotSupported),
        }
    }
}

/// Makes no dictionary.
pub(crate) fn train(_samples: &[Bytes], _limit: usize, _present: Option<&[u8]>) -> Option<Vec<u8>> {
    None
}
