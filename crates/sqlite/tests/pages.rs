//! Finds the pages of a closed database file, and corrupts them.

use std::fs;
use std::ops::Range;
use std::path::Path;

use rusqlite::{Connection, OpenFlags};

/// A table with an index, overflow pages and free pages.
pub(crate) const PEOPLE: &str = "
    CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT, photo BLOB);
    CREATE INDEX by_name ON people (name);
    WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000)
        INSERT INTO people SELECT i, printf('name-%04d', i), zeroblob(iif(i % 100, 10, 9000)) FROM n;
    CREATE TABLE dropped AS SELECT zeroblob(20000);
    DROP TABLE dropped";

#[derive(Clone, Copy, Debug)]
pub(crate) enum PageKind {
    Schema,
    PointerMap,
    Mark,
    TableInterior,
    TableLeaf,
    Overflow,
    IndexInterior,
    IndexLeaf,
    FreelistTrunk,
    FreelistLeaf,
}

impl PageKind {
    pub(crate) const ALL: [Self; 10] = [
        Self::Schema,
        Self::PointerMap,
        Self::Mark,
        Self::TableInterior,
        Self::TableLeaf,
        Self::Overflow,
        Self::IndexInterior,
        Self::IndexLeaf,
        Self::FreelistTrunk,
        Self::FreelistLeaf,
    ];

    /// Returns the byte range of a page of this kind in a database with [`PEOPLE`].
    fn locate(self, path: &Path, bytes: &[u8]) -> Range<usize> {
        let number_at = |offset: usize| u32::from_be_bytes(bytes[offset..offset + 4].try_into().unwrap());
        let start_of = |page: u32| (page as usize - 1) * PAGE_BYTES;
        let find = |name: &str, kind: &str| {
            let uri = format!("file:{}?immutable=1", path.display());
            let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
            let db = Connection::open_with_flags(uri, flags).unwrap();
            let sql = "SELECT pageno FROM dbstat WHERE name = ? AND pagetype = ?";
            db.query_row(sql, [name, kind], |row| row.get(0)).unwrap()
        };
        let first_trunk = number_at(32);
        let page = match self {
            Self::Schema => 1,
            Self::PointerMap => 2,
            Self::Mark => find("quorate_mark", "leaf"),
            Self::TableInterior => find("people", "internal"),
            Self::TableLeaf => find("people", "leaf"),
            Self::Overflow => find("people", "overflow"),
            Self::IndexInterior => find("by_name", "internal"),
            Self::IndexLeaf => find("by_name", "leaf"),
            Self::FreelistTrunk => first_trunk,
            Self::FreelistLeaf => number_at(start_of(first_trunk) + 8),
        };
        start_of(page)..start_of(page) + PAGE_BYTES
    }
}

/// Flips a bit in a page. It prefers nonzero bytes, because the others are mostly unused. Returns the offset.
pub(crate) fn flip_random_bit(path: &Path, kind: PageKind, random: &mut fastrand::Rng) -> usize {
    let mut bytes = fs::read(path).unwrap();
    let page = kind.locate(path, &bytes);
    let used = Vec::from_iter(page.clone().filter(|&offset| bytes[offset] != 0));
    let offset = random.choice(used).unwrap_or(page.start + 100);
    bytes[offset] ^= 1 << random.u8(..8);
    fs::write(path, bytes).unwrap();
    offset
}

/// Changes one key in the index of [`PEOPLE`], so that [`LOOKUP`] finds nothing. The b-tree's structure stays valid.
pub(crate) fn corrupt_index_key(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let page = PageKind::IndexLeaf.locate(path, &bytes);
    let key = b"name-0002";
    let found = bytes[page.clone()]
        .windows(key.len())
        .position(|window| window == key);
    bytes[page.start + found.unwrap() + key.len() - 1] ^= 1;
    fs::write(path, bytes).unwrap();
}

pub(crate) const LOOKUP: &str = "SELECT id FROM people WHERE name = 'name-0002'";
const PAGE_BYTES: usize = 4096;
