//! The keys and bytes under a prefix, divided into its largest parts.
//!
//! One walk through the index finds them, in bounded memory. No file is read, and no write pays for it.

use std::cmp::Reverse;

use crate::Reader;
use crate::index::Bookmark;
use crate::record::Position;

/// The space that some keys take, counted as for the quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sizes {
    /// The number of existing keys.
    pub keys: usize,
    /// The number of stored versions, those of deleted keys included.
    pub versions: usize,
    /// The bytes of the newest versions of existing keys.
    pub live_bytes: usize,
    /// The bytes of all other versions, which a compaction can free.
    pub history_bytes: usize,
}

/// One key, or all keys with a longer prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixPart {
    /// The key, or the prefix.
    pub name: Vec<u8>,
    /// True if `name` is the prefix of several keys.
    pub is_prefix: bool,
    /// Their space.
    pub sizes: Sizes,
}

/// The answer of [`Reader::prefix_sizes`]. The parts and the others add up to the total.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixSizes {
    /// All keys with the prefix.
    pub total: Sizes,
    /// The largest parts, the largest first.
    pub parts: Vec<PrefixPart>,
    /// The parts that are too small to be listed.
    pub others: Sizes,
}

impl Sizes {
    /// The bytes of all versions.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.live_bytes + self.history_bytes
    }

    fn add(&mut self, other: Sizes) {
        self.keys += other.keys;
        self.versions += other.versions;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
    }
}

impl Reader {
    /// Divides the keys with a prefix into folders, which end with `/`, and lists the `limit` largest. If those leave
    /// out more than a quarter of the bytes, as with keys like `user:123`, it divides them by their next byte instead.
    ///
    /// The cost is linear in the number of versions under the prefix.
    #[must_use]
    pub fn prefix_sizes(&self, prefix: &[u8], limit: usize) -> PrefixSizes {
        let mut divisions = [Cut::AfterSlash, Cut::AfterByte].map(|cut| Division::new(cut, prefix, limit));
        let mut cursor = self.store.index.after(Bookmark {
            key: prefix.to_vec(),
            position: Position::FIRST,
        });
        let mut sizes = Sizes::default();
        while let Some(entry) = cursor.advance()
            && cursor.key().starts_with(prefix)
        {
            let (key, is_newest) = (cursor.key(), cursor.successor().is_none());
            sizes.versions += 1;
            if is_newest && entry.is_put() {
                (sizes.keys, sizes.live_bytes) = (1, entry.size(key));
            } else {
                sizes.history_bytes += entry.size(key);
            }
            if is_newest {
                let sizes = std::mem::take(&mut sizes);
                divisions.iter_mut().for_each(|division| division.add(key, sizes));
            }
        }
        let [folders, by_byte] = divisions.map(Division::finish);
        let left_out = folders.others.bytes();
        match left_out > folders.total.bytes() / 4 && by_byte.others.bytes() < left_out {
            true => by_byte,
            false => folders,
        }
    }
}

/// The boundary after the prefix up to which the keys of one part agree.
#[derive(Clone, Copy)]
enum Cut {
    AfterSlash,
    AfterByte,
}

/// Collects keys, which come in order, into parts.
struct Division {
    cut: Cut,
    prefix_len: usize,
    limit: usize,
    /// The part of the last key. Its name is the beginning that all its keys share.
    open: PrefixPart,
    /// The length of the beginning by which a key belongs to that part. `None` if no other key can.
    open_len: Option<usize>,
    /// A part that is no larger cannot be among the largest.
    floor: usize,
    result: PrefixSizes,
}

impl Division {
    fn new(cut: Cut, prefix: &[u8], limit: usize) -> Division {
        Division {
            cut,
            prefix_len: prefix.len(),
            limit,
            open: PrefixPart::default(),
            open_len: None,
            floor: 0,
            result: PrefixSizes::default(),
        }
    }

    fn add(&mut self, key: &[u8], sizes: Sizes) {
        self.result.total.add(sizes);
        let open = &mut self.open;
        if self
            .open_len
            .is_some_and(|len| key.starts_with(&open.name[..len]))
        {
            if !key.starts_with(&open.name) {
                let shared = open.name.iter().zip(key).take_while(|(a, b)| a == b).count();
                open.name.truncate(shared);
            }
            open.is_prefix = true;
            open.sizes.add(sizes);
            return;
        }
        self.close();
        let rest = &key[self.prefix_len..];
        let last = match self.cut {
            Cut::AfterSlash => rest.iter().position(|byte| *byte == b'/'),
            Cut::AfterByte => (!rest.is_empty()).then_some(0),
        };
        self.open_len = last.map(|last| self.prefix_len + last + 1);
        self.open.name.clear();
        self.open.name.extend_from_slice(key);
        (self.open.is_prefix, self.open.sizes) = (false, sizes);
    }

    fn close(&mut self) {
        if self.open.sizes.bytes() <= self.floor {
            return self.result.others.add(self.open.sizes);
        }
        let mut part = self.open.clone();
        let last_slash = part.name[self.prefix_len..]
            .iter()
            .rposition(|byte| *byte == b'/');
        if let Some(slash) = last_slash.filter(|_| part.is_prefix) {
            part.name.truncate(self.prefix_len + slash + 1);
        }
        self.result.parts.push(part);
        if self.result.parts.len() > self.limit.saturating_mul(2) {
            self.keep_largest();
        }
    }

    fn keep_largest(&mut self) {
        let PrefixSizes { parts, others, .. } = &mut self.result;
        parts.sort_by_key(|part| Reverse(part.sizes.bytes()));
        for part in parts.drain(self.limit.min(parts.len())..) {
            self.floor = self.floor.max(part.sizes.bytes());
            others.add(part.sizes);
        }
    }

    fn finish(mut self) -> PrefixSizes {
        self.close();
        self.keep_largest();
        self.result
    }
}
