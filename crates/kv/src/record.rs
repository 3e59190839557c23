//! One version of one key, in an immutable block of bytes that the log of revisions and responses share.
//!
//! The block is a header of [`HEADER`] bytes, then the key, then the value:
//!
//! | bytes | field | |
//! |---|---|---|
//! | 0..8 | main | the revision that wrote it |
//! | 8..12 | sub | its index among the changes of that revision, from 0 |
//! | 12..16 | key length | |
//! | 16..24 | create | the revision that created the key; 0 in a tombstone |
//! | 24..32 | version | puts since then, from 1; 0 in a tombstone |
//! | 32..40 | lease | 0 for none |
//!
//! Numbers are little-endian. The same block is in the log of revisions, in watch events and in
//! snapshots, and the checksums are computed over it. So a version costs one allocation and is never copied.
//!
//! - Every block in memory is well formed: [`Record::parse`] refuses any other.

use std::fmt;

use bytes::Bytes;

use crate::{KeyValue, LeaseId, Revision};

/// The number of bytes of a block before its key.
pub(crate) const HEADER: usize = 40;

/// The bytes that a version counts for besides its block. They stand for its entries in the index and the log.
const OVERHEAD: usize = 72;

/// A position in the history of the keyspace: a revision, and a change within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) main: Revision,
    pub(crate) sub: u32,
}

impl Position {
    /// The position before every version.
    pub(crate) const FIRST: Self = Self {
        main: Revision(0),
        sub: 0,
    };

    /// The last position that a change of a revision can have.
    pub(crate) fn end_of(main: Revision) -> Self {
        Self { main, sub: u32::MAX }
    }

    /// The position of the first change of a revision.
    pub(crate) fn start_of(main: Revision) -> Self {
        Self { main, sub: 0 }
    }

    /// The position right before this one.
    pub(crate) fn prev(self) -> Self {
        match self.sub.checked_sub(1) {
            Some(sub) => Self { sub, ..self },
            None => Self::end_of(self.main.prev()),
        }
    }

    /// The position right after this one.
    pub(crate) fn next(self) -> Self {
        Self {
            sub: self.sub.saturating_add(1),
            ..self
        }
    }
}

/// The contents of a new version that a put writes.
pub(crate) struct NewVersion<'a> {
    pub(crate) position: Position,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) create: Revision,
    pub(crate) version: i64,
    pub(crate) lease: Option<LeaseId>,
}

/// A handle to a version. It is cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Record(Bytes);

impl Record {
    /// Creates a version with a value.
    pub(crate) fn put(new: &NewVersion<'_>) -> Self {
        let lease = new.lease.map_or(0, |lease| lease.0);
        let numbers = [new.create.0, new.version, lease];
        Self(build(new.position, numbers, new.key, new.value))
    }

    /// Creates the version that marks a key as deleted.
    pub(crate) fn tombstone(position: Position, key: &[u8]) -> Self {
        Self(build(position, [0; 3], key, &[]))
    }

    /// Parses a block from a file. Returns `None` if it is not well formed.
    pub(crate) fn parse(block: Bytes) -> Option<Self> {
        let record = (block.len() > HEADER).then_some(Self(block))?;
        let block = &record.0;
        let key_len = usize::try_from(record.u32_at(12)).ok()?;
        let whole = key_len > 0 && key_len <= block.len() - HEADER;
        let put = record.create().0 > 0 && record.create() <= record.revision() && record.version() > 0;
        let tombstone = block[16..HEADER].iter().all(|&byte| byte == 0) && block.len() == HEADER + key_len;
        (whole && (put || tombstone)).then_some(record)
    }

    pub(crate) fn position(&self) -> Position {
        Position {
            main: self.revision(),
            sub: self.u32_at(8),
        }
    }

    /// The order of records in the index and in snapshots: by key, then by position.
    pub(crate) fn order(&self) -> (&[u8], Position) {
        (self.key(), self.position())
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.i64_at(0))
    }

    pub(crate) fn create(&self) -> Revision {
        Revision(self.i64_at(16))
    }

    pub(crate) fn version(&self) -> i64 {
        self.i64_at(24)
    }

    pub(crate) fn lease(&self) -> Option<LeaseId> {
        LeaseId::from_wire(self.i64_at(32))
    }

    /// False for a tombstone, which marks the deletion of its key.
    pub(crate) fn is_put(&self) -> bool {
        self.version() != 0
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.0[HEADER..self.value_start()]
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.0[self.value_start()..]
    }

    /// The whole block.
    pub(crate) fn block(&self) -> &Bytes {
        &self.0
    }

    /// The bytes that the version counts for. All members count alike, however they have packed it.
    pub(crate) fn size(&self) -> usize {
        OVERHEAD + self.0.len()
    }

    /// Returns the version as clients see it. Key and value share the memory of the block.
    pub(crate) fn to_key_value(&self) -> KeyValue {
        let block = &self.0;
        let key_end = self.value_start();
        KeyValue {
            key: block.slice(HEADER..key_end),
            value: block.slice(key_end..),
            create_revision: self.create(),
            mod_revision: self.revision(),
            version: self.version(),
            lease: self.lease(),
        }
    }

    fn value_start(&self) -> usize {
        HEADER + self.u32_at(12) as usize
    }

    fn i64_at(&self, at: usize) -> i64 {
        i64::from_le_bytes(self.0[at..at + 8].try_into().expect("the slice has 8 bytes"))
    }

    fn u32_at(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.0[at..at + 4].try_into().expect("the slice has 4 bytes"))
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { main, sub } = self.position();
        let kind = if self.is_put() { "Put" } else { "Tombstone" };
        write!(f, "{}@{main}.{sub} {kind}", self.key().escape_ascii())
    }
}

/// The [`Record::size`] of a version with this many bytes of key and value.
pub(crate) fn size_of(content: usize) -> usize {
    OVERHEAD + HEADER + content
}

fn build(position: Position, [create, version, lease]: [i64; 3], key: &[u8], value: &[u8]) -> Bytes {
    let key_len = u32::try_from(key.len()).expect("requests are far smaller than 4 GiB");
    let mut block = Vec::with_capacity(HEADER + key.len() + value.len());
    block.extend_from_slice(&position.main.0.to_le_bytes());
    block.extend_from_slice(&position.sub.to_le_bytes());
    block.extend_from_slice(&key_len.to_le_bytes());
    for number in [create, version, lease] {
        block.extend_from_slice(&number.to_le_bytes());
    }
    block.extend_from_slice(key);
    block.extend_from_slice(value);
    block.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(block: &[u8]) -> Option<Record> {
        Record::parse(Bytes::copy_from_slice(block))
    }

    fn position() -> Position {
        Position {
            main: Revision(7),
            sub: 3,
        }
    }

    fn put() -> Record {
        Record::put(&NewVersion {
            position: position(),
            key: b"key",
            value: b"value",
            create: Revision(5),
            version: 2,
            lease: Some(LeaseId(-9)),
        })
    }

    #[test]
    fn a_put_reads_back_as_written() {
        let kv = put().to_key_value();
        assert_eq!((&kv.key[..], &kv.value[..]), (&b"key"[..], &b"value"[..]));
        assert_eq!(
            (kv.create_revision, kv.mod_revision, kv.version),
            (Revision(5), Revision(7), 2)
        );
        assert_eq!((kv.lease, put().position()), (Some(LeaseId(-9)), position()));
    }

    #[test]
    fn blocks_survive_a_round_trip() {
        for record in [put(), Record::tombstone(position(), b"key")] {
            assert_eq!(parse(record.block()), Some(record));
        }
    }

    #[test]
    fn malformed_blocks_are_refused() {
        let good = put().block().to_vec();
        let broken = |at: usize, byte: u8| {
            let mut block = good.clone();
            block[at] = byte;
            parse(&block)
        };
        assert_eq!(parse(&good[..HEADER]), None, "no key");
        assert_eq!(broken(12, 9), None, "a key longer than the block");
        assert_eq!(broken(12, 0), None, "an empty key");
        assert_eq!(broken(16, 8), None, "created after it was changed");
        assert_eq!(broken(24, 0), None, "a tombstone with a value");
    }
}
