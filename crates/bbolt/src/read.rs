//! Reading a file that may be damaged or malicious.
//!
//! - Ids, counts, distances and lengths are checked before they are used.
//! - A tree is read with one page in memory for each level. Reading stops at a page that is reached twice, so it
//!   always ends. The longest page bounds the memory, and the file's length bounds that page.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use thiserror::Error;

use crate::layout::{
    ANNOTATION_AT, ANNOTATION_HEADER, BUCKET, BUCKET_HEADER, ELEMENT, MAGIC, META, META_CHECKED, PAGE_BYTES,
    PAGE_HEADER, PageKind, VERSION, fnv, u16_at, u32_at, u64_at,
};

/// A source of bytes that can be read at any offset.
pub trait ReadAt {
    /// Fills `buf` with the bytes at `offset`.
    ///
    /// # Errors
    /// If there are too few bytes, or they cannot be read.
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;
}

impl ReadAt for File {
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        FileExt::read_exact_at(self, buf, offset)
    }
}

impl ReadAt for [u8] {
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let found = self.get(start..).and_then(|rest| rest.get(..buf.len()));
        buf.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

impl<T: ReadAt + ?Sized> ReadAt for &T {
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        (**self).read_exact_at(offset, buf)
    }
}

/// The reason why a file cannot be read.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The operating system reported an error.
    #[error("cannot read the database at byte {offset}: {source}")]
    Io {
        /// The offset of the read.
        offset: u64,
        /// The system's error.
        source: io::Error,
    },
    /// Neither of the first two pages is a valid description of a database.
    #[error("the file is not a bbolt database, or both meta pages are corrupt")]
    NotADatabase,
    /// The file ends before its last page does.
    #[error("the database file is truncated: expected {expected} bytes, found {found}")]
    CutOff {
        /// The length according to its first pages, in bytes.
        expected: u64,
        /// The actual length, in bytes.
        found: u64,
    },
    /// The content contradicts itself.
    #[error("database page {page} (byte {offset}) is corrupt: {what}")]
    Damaged {
        /// The damaged page.
        page: u64,
        /// The offset of the page in the file.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
}

/// An open database file.
#[derive(derive_more::Debug)]
#[debug("Database {{ page_bytes: {page_bytes:?}, pages: {pages:?}, .. }}")]
pub struct Database<R> {
    source: R,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

impl<R: ReadAt> Database<R> {
    /// Opens the first `bytes` bytes of a source as a database.
    ///
    /// # Errors
    /// If they are not a database, or are cut off.
    pub fn open(source: R, bytes: u64) -> Result<Self, ReadError> {
        let meta = newest_meta(&source, bytes)?;
        let expected = meta.pages.checked_mul(meta.page_bytes);
        match expected {
            Some(expected) if expected <= bytes => Ok(Self {
                source,
                page_bytes: meta.page_bytes,
                pages: meta.pages,
                root: meta.root,
            }),
            Some(_) | None => Err(ReadError::CutOff {
                expected: expected.unwrap_or(u64::MAX),
                found: bytes,
            }),
        }
    }

    /// The bytes that the pages of the database take. The file may be longer.
    pub fn bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// Returns the annotation that [`crate::Writer::annotated`] has stored, unless it is absent or unreadable.
    pub fn annotation(&self) -> Option<Vec<u8>> {
        if self.page_bytes != PAGE_BYTES as u64 {
            return None;
        }
        let mut page = [0; PAGE_BYTES];
        self.source.read_exact_at(self.page_bytes, &mut page).ok()?;
        let (header, rest) = page[ANNOTATION_AT..].split_at(ANNOTATION_HEADER);
        let length = usize::try_from(u64_at(header, 8)).ok()?;
        let annotation = rest.get(..length)?;
        (u64_at(header, 0) == fnv(annotation)).then(|| annotation.to_vec())
    }

    /// The bucket that contains all buckets.
    pub fn root(&self) -> Bucket {
        Bucket(BucketLocation::Page {
            id: self.root,
            named_by: 0,
        })
    }

    /// Returns the bucket with this name, or `None` if there is none.
    ///
    /// # Errors
    /// If a page on the way to it is damaged.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, ReadError> {
        let mut buckets = self.entries(&self.root())?;
        while let Some(entry) = buckets.next_entry()? {
            if entry.key == name {
                return entry.bucket();
            }
        }
        Ok(None)
    }

    /// Returns the entries of a bucket, in the order of their keys.
    ///
    /// # Errors
    /// If the first page of the bucket is damaged.
    pub fn entries(&self, bucket: &Bucket) -> Result<Entries<'_, R>, ReadError> {
        let mut entries = Entries {
            database: self,
            stack: Vec::new(),
            seen: Seen::default(),
            last: Vec::new(),
            is_first: true,
        };
        let root = match &bucket.0 {
            BucketLocation::Page { id, named_by } => entries.load(*id, *named_by)?,
            BucketLocation::Inline { page, named_by } => {
                Page::parse(*named_by, self.page_bytes, page.clone())?
            }
        };
        entries.stack.push(Level { page: root, next: 0 });
        Ok(entries)
    }

    fn damaged(&self, page: u64, what: &'static str) -> ReadError {
        damaged(page, self.page_bytes, what)
    }

    fn read(&self, offset: u64, buf: &mut [u8]) -> Result<(), ReadError> {
        let read = self.source.read_exact_at(offset, buf);
        read.map_err(|source| ReadError::Io { offset, source })
    }

    /// Reads a page with its overflow pages. `named_by` is the page that refers to it, for the error.
    fn page(&self, id: u64, named_by: u64) -> Result<Page, ReadError> {
        if id < 2 || id >= self.pages {
            return Err(self.damaged(named_by, "reference to a page that does not exist"));
        }
        let mut header = [0; PAGE_HEADER];
        self.read(id * self.page_bytes, &mut header)?;
        if u64_at(&header, 0) != id {
            return Err(self.damaged(id, "the page header contains the wrong page ID"));
        }
        let count = u64::from(u32_at(&header, 12)) + 1;
        if count > self.pages - id {
            return Err(self.damaged(id, "the page extends past the end of the file"));
        }
        let bytes = usize::try_from(count * self.page_bytes);
        let bytes = bytes.map_err(|_| self.damaged(id, "the page is too large to load into memory"))?;
        let mut page = vec![0; bytes];
        self.read(id * self.page_bytes, &mut page)?;
        Page::parse(id, self.page_bytes, page)
    }
}

/// The description of a database in page 0 or 1.
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

/// Returns the valid description of the database. The second page begins after one page size, which only the first
/// page tells. If the first page is damaged, all possible sizes are tried.
fn newest_meta(source: &impl ReadAt, bytes: u64) -> Result<Meta, ReadError> {
    let first = meta_at(source, bytes, 0)?;
    let second = match &first {
        Some(first) => meta_at(source, bytes, first.page_bytes)?,
        None => {
            let mut found = None;
            for shift in 9..=16 {
                let meta = meta_at(source, bytes, 1 << shift)?;
                found = found.or(meta.filter(|meta| meta.page_bytes == 1 << shift));
            }
            found
        }
    };
    let metas = [first, second].into_iter().flatten();
    metas
        .max_by_key(|meta| meta.transaction)
        .ok_or(ReadError::NotADatabase)
}

fn meta_at(source: &impl ReadAt, bytes: u64, offset: u64) -> Result<Option<Meta>, ReadError> {
    let mut page = [0; PAGE_HEADER + META];
    if offset + page.len() as u64 > bytes {
        return Ok(None);
    }
    let read = source.read_exact_at(offset, &mut page);
    read.map_err(|source| ReadError::Io { offset, source })?;
    let meta = &page[PAGE_HEADER..];
    let page_bytes = u64::from(u32_at(meta, 8));
    let is_whole = u32_at(meta, 0) == MAGIC
        && u32_at(meta, 4) == VERSION
        && u64_at(meta, META_CHECKED) == fnv(&meta[..META_CHECKED])
        && page_bytes.is_power_of_two()
        && (512..=65536).contains(&page_bytes);
    Ok(is_whole.then(|| Meta {
        page_bytes,
        root: u64_at(meta, 16),
        pages: u64_at(meta, 40),
        transaction: u64_at(meta, 48),
    }))
}

fn damaged(page: u64, page_bytes: u64, what: &'static str) -> ReadError {
    ReadError::Damaged {
        page,
        offset: page.saturating_mul(page_bytes),
        what,
    }
}

/// The location of a bucket.
#[derive(Clone, Debug)]
pub struct Bucket(BucketLocation);

#[derive(Clone, Debug)]
enum BucketLocation {
    Page {
        id: u64,
        named_by: u64,
    },
    /// A small bucket without a page of its own.
    Inline {
        page: Vec<u8>,
        named_by: u64,
    },
}

/// A key with its value in a bucket.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value. If the entry is a bucket, use [`Self::bucket`] instead.
    pub value: &'a [u8],
    flags: u32,
    page: u64,
    page_bytes: u64,
}

impl Entry<'_> {
    /// Returns the bucket, or `None` if the entry is a plain value.
    ///
    /// # Errors
    /// If the bucket is damaged.
    pub fn bucket(&self) -> Result<Option<Bucket>, ReadError> {
        if self.flags & BUCKET == 0 {
            return Ok(None);
        }
        let named_by = self.page;
        if self.value.len() < BUCKET_HEADER {
            let what = "a bucket header is truncated";
            return Err(damaged(named_by, self.page_bytes, what));
        }
        Ok(Some(Bucket(match u64_at(self.value, 0) {
            0 => BucketLocation::Inline {
                page: self.value[BUCKET_HEADER..].to_vec(),
                named_by,
            },
            id => BucketLocation::Page { id, named_by },
        })))
    }
}

/// The entries of a bucket that have not been read yet.
#[derive(derive_more::Debug)]
#[debug("Entries {{ depth: {:?}, .. }}", self.stack.len())]
pub struct Entries<'a, R> {
    database: &'a Database<R>,
    /// The pages from the root to the current leaf.
    stack: Vec<Level>,
    seen: Seen,
    /// The previous key.
    last: Vec<u8>,
    is_first: bool,
}

struct Level {
    page: Page,
    next: usize,
}

impl<R: ReadAt> Entries<'_, R> {
    /// Returns the next entry, or `None` at the end.
    ///
    /// # Errors
    /// If the file is damaged at this entry. The entries after it cannot be read.
    pub fn next_entry(&mut self) -> Result<Option<Entry<'_>>, ReadError> {
        let (flags, key, value) = loop {
            let Some(level) = self.stack.last_mut() else {
                return Ok(None);
            };
            let number = level.next;
            if number == level.page.count {
                self.stack.pop();
                continue;
            }
            level.next += 1;
            match level.page.element(number)? {
                Element::Leaf { flags, key, value } => break (flags, key, value),
                Element::Branch { child } => {
                    let named_by = level.page.id;
                    if self.stack.len() >= MAX_DEPTH {
                        return Err(self
                            .database
                            .damaged(named_by, "the B+tree exceeds the maximum depth"));
                    }
                    let page = self.load(child, named_by)?;
                    self.stack.push(Level { page, next: 0 });
                }
            }
        };
        let Some(level) = self.stack.last() else {
            return Ok(None);
        };
        let page = &level.page;
        let key = &page.bytes[key];
        if !self.is_first && key <= &self.last[..] {
            return Err(self.database.damaged(page.id, "keys are out of order"));
        }
        self.is_first = false;
        self.last.clear();
        self.last.extend_from_slice(key);
        Ok(Some(Entry {
            key,
            value: &page.bytes[value],
            flags,
            page: page.id,
            page_bytes: self.database.page_bytes,
        }))
    }

    fn load(&mut self, id: u64, named_by: u64) -> Result<Page, ReadError> {
        let page = self.database.page(id, named_by)?;
        match self.seen.add(id) {
            true => Ok(page),
            false => Err(self
                .database
                .damaged(named_by, "reference to a page that is already in use")),
        }
    }
}

/// The pages that have been read, as a set of bits.
#[derive(Debug, Default)]
struct Seen(Vec<u64>);

impl Seen {
    /// Adds a page, and returns true if it is new. Its id must be below the number of pages, which bounds the
    /// memory.
    fn add(&mut self, id: u64) -> bool {
        let word = usize::try_from(id / 64).unwrap_or(usize::MAX - 1);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let bit = 1 << (id % 64);
        let is_new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        is_new
    }
}

/// A leaf or branch, with its overflow pages.
struct Page {
    id: u64,
    page_bytes: u64,
    kind: PageKind,
    count: usize,
    bytes: Vec<u8>,
}

enum Element {
    Leaf {
        flags: u32,
        key: std::ops::Range<usize>,
        value: std::ops::Range<usize>,
    },
    Branch {
        child: u64,
    },
}

impl Page {
    fn parse(id: u64, page_bytes: u64, bytes: Vec<u8>) -> Result<Self, ReadError> {
        let flags = u16_at(&bytes, 8);
        let kind = [PageKind::Leaf, PageKind::Branch];
        let kind = kind.into_iter().find(|kind| kind.flags() == flags);
        let kind = kind.ok_or_else(|| damaged(id, page_bytes, "the page type is neither leaf nor branch"))?;
        let count = usize::from(u16_at(&bytes, 10));
        if PAGE_HEADER + count * ELEMENT > bytes.len() {
            return Err(damaged(
                id,
                page_bytes,
                "the element count exceeds the page capacity",
            ));
        }
        if count == 0 && kind == PageKind::Branch {
            return Err(damaged(id, page_bytes, "the branch page has no children"));
        }
        Ok(Self {
            id,
            page_bytes,
            kind,
            count,
            bytes,
        })
    }

    fn element(&self, number: usize) -> Result<Element, ReadError> {
        let at = PAGE_HEADER + number * ELEMENT;
        let field = |offset| u32_at(&self.bytes, at + offset) as usize;
        if self.kind == PageKind::Branch {
            let child = u64_at(&self.bytes, at + 8);
            return Ok(Element::Branch { child });
        }
        let (key_bytes, value_bytes) = (field(8), field(12));
        let key_start = at + field(4);
        let value_start = key_start.checked_add(key_bytes);
        let end = value_start.and_then(|start| start.checked_add(value_bytes));
        match value_start.zip(end) {
            Some((value_start, end)) if end <= self.bytes.len() => Ok(Element::Leaf {
                flags: u32_at(&self.bytes, at),
                key: key_start..value_start,
                value: value_start..end,
            }),
            Some(_) | None => Err(damaged(
                self.id,
                self.page_bytes,
                "an entry extends past the end of the page",
            )),
        }
    }
}

/// The deepest tree that is accepted. No tree that fits on a disk is as deep.
const MAX_DEPTH: usize = 32;
