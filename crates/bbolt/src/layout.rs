//! The layout of a bbolt file.
//!
//! A file is a sequence of pages, and all numbers are little-endian. If the content of a page does not fit, the
//! page continues over the following ones, whose number is in `overflow`.
//!
//! | bytes of a page | field | |
//! |---|---|---|
//! | 0..8 | id | the page's position in the file |
//! | 8..10 | flags | its kind: see [`PageKind`] |
//! | 10..12 | count | the number of its elements |
//! | 12..16 | overflow | the number of further pages that it takes |
//!
//! The elements follow, with 16 bytes each. In a leaf, an element has flags, the distance from the element to its
//! key, the length of the key and the length of the value, with 4 bytes each; the value follows the key. In a
//! branch, it has the distance and length of a key, and in 8 bytes the id of the child page whose keys begin with
//! it.
//!
//! If an element has the flag [`BUCKET`], its value is a bucket: the id of the root page of its tree and a
//! counter, with 8 bytes each. A small bucket has no page of its own. Its root is 0, and a leaf without an id
//! follows.
//!
//! Pages 0 and 1 describe the file. Of those with a correct checksum, the one with the higher transaction is
//! valid:
//!
//! | bytes after the page's header | field | |
//! |---|---|---|
//! | 0..4 | magic | [`MAGIC`] |
//! | 4..8 | version | [`VERSION`] |
//! | 8..12 | page size | |
//! | 12..16 | flags | 0 |
//! | 16..32 | root | the bucket that contains all buckets |
//! | 32..40 | free list | its page, or all ones if there is none |
//! | 40..48 | pages | one more than the id of the last page in use |
//! | 48..56 | transaction | |
//! | 56..64 | checksum | 64-bit FNV-1a of the 56 bytes before |

/// The size of the pages in files that are written here, in bytes.
pub const PAGE_BYTES: usize = 4096;

/// The longest key that bbolt allows, in bytes.
pub const MAX_KEY_BYTES: usize = 32 << 10;

/// The longest value that bbolt allows, in bytes.
pub const MAX_VALUE_BYTES: usize = (1 << 31) - 2;

/// The maximum length of an annotation: see [`crate::Writer::annotated`].
pub const MAX_ANNOTATION_BYTES: usize = PAGE_BYTES - ANNOTATION_AT - ANNOTATION_HEADER;

/// The offset of the annotation in meta page 1.
pub(crate) const ANNOTATION_AT: usize = PAGE_HEADER + META;
/// The checksum of the annotation and its length, 8 bytes each.
pub(crate) const ANNOTATION_HEADER: usize = 16;

pub(crate) const MAGIC: u32 = 0xED0C_DAED;
pub(crate) const VERSION: u32 = 2;

/// The size of a page's header, in bytes.
pub(crate) const PAGE_HEADER: usize = 16;
/// The size of an element in a leaf or a branch, in bytes.
pub(crate) const ELEMENT: usize = 16;
/// The size of a bucket's header, in bytes. In a small bucket, its only leaf follows.
pub(crate) const BUCKET_HEADER: usize = 16;
/// The size of the description in pages 0 and 1, in bytes.
pub(crate) const META: usize = 64;
/// The part of the description that the checksum covers, in bytes.
pub(crate) const META_CHECKED: usize = 56;
/// The flag of a leaf's elements that are buckets.
pub(crate) const BUCKET: u32 = 1;

/// The kind of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageKind {
    Branch,
    Leaf,
    Meta,
    FreeList,
}

impl PageKind {
    pub(crate) fn flags(self) -> u16 {
        match self {
            Self::Branch => 0x01,
            Self::Leaf => 0x02,
            Self::Meta => 0x04,
            Self::FreeList => 0x10,
        }
    }
}

/// The 64-bit FNV-1a checksum.
pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// The number in the two bytes at `at`, or 0 if there are too few bytes.
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    array_at(bytes, at).map_or(0, u16::from_le_bytes)
}

/// The number in the four bytes at `at`, or 0 if there are too few bytes.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    array_at(bytes, at).map_or(0, u32::from_le_bytes)
}

/// The number in the eight bytes at `at`, or 0 if there are too few bytes.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    array_at(bytes, at).map_or(0, u64::from_le_bytes)
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_the_published_one() {
        assert_eq!(fnv(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
