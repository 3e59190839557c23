//! The description of one version in the index: everything but its key and its value.
//!
//! Puts, comparisons of numbers, counts, compactions and hashes need no more than this, so they read no disk.

use std::num::NonZeroU32;

use bytes::Bytes;

use crate::crc::Crc;
use crate::record::{self, HEADER, Position, Record};
use crate::{KeyValue, LeaseId, Revision};

/// The numbers of one version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) position: Position,
    /// The revision that created the key; 0 in a tombstone.
    pub(crate) create: Revision,
    /// The puts since then, from 1; 0 in a tombstone.
    pub(crate) version: i64,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) value_bytes: usize,
    /// The CRC-32C of the record. `None` if a snapshot without checksums had this version, or if that CRC is 0.
    pub(crate) checksum: Option<NonZeroU32>,
}

impl Entry {
    pub(crate) fn of(record: &Record) -> Self {
        Self {
            position: record.position(),
            create: record.create(),
            version: record.version(),
            lease: record.lease(),
            value_bytes: record.value().len(),
            checksum: NonZeroU32::new(crc32c::crc32c(record.block())),
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.position.main
    }

    pub(crate) fn is_put(&self) -> bool {
        self.version != 0
    }

    /// The [`Record::size`] of this version of `key`.
    pub(crate) fn size(&self, key: &[u8]) -> usize {
        record::size_of(key.len() + self.value_bytes)
    }

    /// True if no read or watch from `compacted` on can see this version. `next` is the next one of its key.
    ///
    /// A version written at `compacted` itself is kept, even a tombstone, because a watch may begin there.
    pub(crate) fn is_superseded(&self, next: Option<Entry>, compacted: Revision) -> bool {
        self.superseded_at(next)
            .is_some_and(|revision| revision <= compacted)
    }

    /// The oldest revision to which a compaction supersedes this version. `None` for the newest version of an existing key.
    pub(super) fn superseded_at(&self, next: Option<Entry>) -> Option<Revision> {
        let replaced = if self.is_put() {
            next?.revision()
        } else {
            self.revision()
        };
        Some(replaced.max(self.revision().next()))
    }

    /// The checksum of this version of `key`, if it is known.
    pub(crate) fn crc(&self, key: &[u8]) -> Option<Crc> {
        Some(Crc::new(
            self.checksum?.get(),
            HEADER + key.len() + self.value_bytes,
        ))
    }

    /// Returns the version as clients see it, without its value.
    pub(crate) fn to_key_only(self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            value: Bytes::new(),
            create_revision: self.create,
            mod_revision: self.revision(),
            version: self.version,
            lease: self.lease,
        }
    }

    /// Appends one byte of length, the numbers, and the checksum. The numbers that are mostly 0 come last, and are left out
    /// then.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let age = if self.is_put() {
            self.revision().0 - self.create.0
        } else {
            0
        };
        let numbers = [
            self.revision().0.cast_unsigned(),
            self.version.cast_unsigned(),
            self.value_bytes as u64,
            age.cast_unsigned(),
            u64::from(self.position.sub),
            self.lease.map_or(0, |lease| lease.0.cast_unsigned()),
        ];
        let used = numbers
            .iter()
            .rposition(|number| *number != 0)
            .map_or(0, |last| last + 1);
        let start = out.len();
        out.push(0);
        numbers[..used].iter().for_each(|number| put_varint(out, *number));
        out.extend(self.checksum.map_or(0, NonZeroU32::get).to_le_bytes());
        out[start] =
            u8::try_from(out.len() - start - 1).expect("six numbers and a checksum take at most 64 bytes");
    }

    /// Decodes only the revision, which is the first number.
    pub(super) fn decode_revision(mut bytes: &[u8]) -> Option<Revision> {
        take_varint(&mut bytes).map(|number| Revision(number.cast_signed()))
    }

    /// Decodes the numbers and the checksum, without the byte of length. Returns `None` if no version can have them.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (numbers, checksum) = bytes.split_last_chunk()?;
        Self::decode_parts(numbers, *checksum)
    }

    #[inline(always)]
    pub(super) fn decode_parts(mut bytes: &[u8], checksum: [u8; CHECKSUM_BYTES]) -> Option<Self> {
        let mut next = || {
            if bytes.is_empty() {
                Some(0)
            } else {
                take_varint(&mut bytes)
            }
        };
        let main = i64::try_from(next()?).ok()?;
        let version = i64::try_from(next()?).ok()?;
        let value_bytes = u32::try_from(next()?).ok()? as usize;
        let create = main - i64::try_from(next()?).ok()?;
        let sub = u32::try_from(next()?).ok()?;
        let lease = LeaseId::from_wire(next()?.cast_signed());
        let is_possible = create > 0 && (version > 0 || (value_bytes == 0 && lease.is_none()));
        (is_possible && bytes.is_empty()).then_some(Self {
            position: Position {
                main: Revision(main),
                sub,
            },
            create: Revision(if version > 0 { create } else { 0 }),
            version,
            lease,
            value_bytes,
            checksum: NonZeroU32::new(u32::from_le_bytes(checksum)),
        })
    }
}

/// The bytes of the checksum at the end of an encoded entry.
pub(super) const CHECKSUM_BYTES: usize = 4;

/// Appends a number, seven bits a byte, the lowest first. The highest bit says that another byte follows.
#[inline(always)]
pub(super) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Takes a number of [`put_varint`] from the front of `bytes`.
#[inline(always)]
pub(super) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    if let [byte @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some(u64::from(*byte));
    }
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}
