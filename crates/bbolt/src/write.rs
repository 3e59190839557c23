//! Writing a file. The trees are built from left to right, one page at a time.
//!
//! - A page is written when the next entry does not fit on it, so each tree keeps one open page for each level.
//! - Pages get their ids in the order of writing, so the output is a stream. What the first pages must say of the
//!   last ones comes from measuring the same entries before.

use std::collections::BTreeMap;
use std::io::{self, Write};

use thiserror::Error;

use crate::layout::{
    ANNOTATION_AT, BUCKET, BUCKET_HEADER, ELEMENT, MAGIC, MAX_ANNOTATION_BYTES, MAX_KEY_BYTES,
    MAX_VALUE_BYTES, META, PAGE_BYTES, PAGE_HEADER, PageKind, VERSION, fnv,
};

/// The facts about a file that its first pages contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    root: u64,
    pages: u64,
}

impl Plan {
    /// The length of the file, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pages.saturating_mul(PAGE_BYTES as u64)
    }
}

/// The reason why a file cannot be written.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The output reported an error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A key is not greater than the one before it.
    #[error("keys in a bbolt bucket must be written in strictly ascending order")]
    Order,
    /// A key is empty or too long.
    #[error("invalid key size of {0} bytes: bbolt keys must be 1 to {MAX_KEY_BYTES} bytes long")]
    Key(usize),
    /// A value is too long.
    #[error("value size of {0} bytes exceeds the bbolt limit of {MAX_VALUE_BYTES} bytes")]
    Value(usize),
    /// There already is a bucket with this name.
    #[error("duplicate bbolt bucket name")]
    Twice,
    /// A key was put before a bucket was begun.
    #[error("cannot write a key before a bbolt bucket is created")]
    NoBucket,
    /// The entries differ from those that were measured.
    #[error("the database entries changed between calculating the file size and writing the file")]
    Differs,
}

/// Writes a file of buckets, one after the other, each with its keys in order.
#[derive(Debug)]
pub struct Writer<W> {
    pages: Pages<W>,
    plan: Option<Plan>,
    /// The completed buckets by name, each encoded as the value that it will have among all buckets.
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
    open: Option<(Vec<u8>, Tree)>,
}

impl Writer<io::Sink> {
    /// Creates a writer that writes nothing, and only computes the plan of the file.
    #[must_use]
    pub fn measure() -> Self {
        Self::with(io::sink(), None)
    }
}

impl<W: Write> Writer<W> {
    /// Creates a writer for a file that has been measured.
    ///
    /// # Errors
    /// If the first pages cannot be written.
    pub fn new(out: W, plan: Plan) -> Result<Self, WriteError> {
        Self::annotated(out, plan, &[])
    }

    /// Like [`Self::new`], but stores `annotation` in the unused part of the older meta page. bbolt ignores it, and
    /// erases it with its first transaction, so an annotation never outlives the contents that it describes.
    ///
    /// # Errors
    /// If the first pages cannot be written.
    ///
    /// # Panics
    /// If the annotation is longer than [`MAX_ANNOTATION_BYTES`].
    pub fn annotated(out: W, plan: Plan, annotation: &[u8]) -> Result<Self, WriteError> {
        assert!(
            annotation.len() <= MAX_ANNOTATION_BYTES,
            "the annotation does not fit on a meta page"
        );
        let mut older_meta = meta_page(1, 1, plan);
        if !annotation.is_empty() {
            let header = [fnv(annotation), annotation.len() as u64].map(u64::to_le_bytes);
            let framed = [header.as_flattened(), annotation].concat();
            older_meta[ANNOTATION_AT..][..framed.len()].copy_from_slice(&framed);
        }

        let mut writer = Self::with(out, Some(plan));
        // Both pages describe the same state. The next transaction of a program that opens the file overwrites the
        // older one.
        writer.pages.out.write_all(&meta_page(0, 2, plan))?;
        writer.pages.out.write_all(&older_meta)?;
        let mut free_list = page_header(FREE_LIST, PageKind::FreeList, 0, 0).to_vec();
        free_list.resize(PAGE_BYTES, 0);
        writer.pages.out.write_all(&free_list)?;
        Ok(writer)
    }

    /// Begins a bucket, which receives all keys until the next call. Buckets may come in any order.
    ///
    /// # Errors
    /// If there already is one with this name, if the name is not a valid key, or if the end of the previous
    /// bucket cannot be written.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.close()?;
        check_key(name)?;
        if self.buckets.contains_key(name) {
            return Err(WriteError::Twice);
        }
        self.open = Some((name.to_vec(), Tree::default()));
        Ok(())
    }

    /// Adds a key to the bucket that was begun last.
    ///
    /// # Errors
    /// If the key is not greater than the previous one, if it is empty or too long, or if a page cannot be
    /// written.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        check_key(key)?;
        if value.len() > MAX_VALUE_BYTES {
            return Err(WriteError::Value(value.len()));
        }
        let (_, tree) = self.open.as_mut().ok_or(WriteError::NoBucket)?;
        tree.put(&mut self.pages, 0, key, value)
    }

    /// Writes the remaining pages, and returns the plan of the file.
    ///
    /// # Errors
    /// If they cannot be written, or if the file differs from what was measured.
    pub fn finish(mut self) -> Result<Plan, WriteError> {
        self.close()?;
        let mut tree = Tree::default();
        for (name, bucket) in &self.buckets {
            tree.put(&mut self.pages, BUCKET, name, bucket)?;
        }
        let root = tree.finish(&mut self.pages)?;
        let root = match root {
            Root::Page(id) => id,
            Root::Leaf(leaf) => self.pages.write(&leaf)?,
        };
        let plan = Plan {
            root,
            pages: self.pages.count,
        };
        self.pages.out.flush()?;
        match self.plan {
            Some(expected) if expected != plan => Err(WriteError::Differs),
            Some(_) | None => Ok(plan),
        }
    }

    fn with(out: W, plan: Option<Plan>) -> Self {
        Self {
            pages: Pages {
                out,
                count: FREE_LIST + 1,
            },
            plan,
            buckets: BTreeMap::new(),
            open: None,
        }
    }

    fn close(&mut self) -> Result<(), WriteError> {
        let Some((name, tree)) = self.open.take() else {
            return Ok(());
        };
        let bucket = match tree.finish(&mut self.pages)? {
            Root::Leaf(leaf) if leaf.bytes() <= MAX_INLINE => {
                let mut bucket = vec![0; BUCKET_HEADER];
                leaf.encode(0, &mut bucket);
                bucket
            }
            Root::Leaf(leaf) => bucket_at(self.pages.write(&leaf)?),
            Root::Page(id) => bucket_at(id),
        };
        self.buckets.insert(name, bucket);
        Ok(())
    }
}

fn check_key(key: &[u8]) -> Result<(), WriteError> {
    match key.len() {
        1..=MAX_KEY_BYTES => Ok(()),
        bytes => Err(WriteError::Key(bytes)),
    }
}

fn bucket_at(root: u64) -> Vec<u8> {
    let mut bucket = vec![0; BUCKET_HEADER];
    bucket[..8].copy_from_slice(&root.to_le_bytes());
    bucket
}

/// The output, with the number of pages written so far.
#[derive(Debug)]
struct Pages<W> {
    out: W,
    count: u64,
}

impl<W: Write> Pages<W> {
    /// Writes a page and returns its id.
    fn write(&mut self, node: &Node) -> Result<u64, WriteError> {
        let id = self.count;
        let count = node.bytes().div_ceil(PAGE_BYTES);
        let mut bytes = Vec::with_capacity(count * PAGE_BYTES);
        node.encode(id, &mut bytes);
        bytes.resize(count * PAGE_BYTES, 0);
        self.out.write_all(&bytes)?;
        self.count += count as u64;
        Ok(id)
    }
}

/// A tree that grows to the right. It keeps the unfinished page of each level, leaves first.
#[derive(Debug, Default)]
struct Tree {
    levels: Vec<Node>,
    last: Option<Vec<u8>>,
}

/// The root of a finished tree.
enum Root {
    Page(u64),
    /// The only leaf of a small tree. It has not been written yet.
    Leaf(Node),
}

impl Tree {
    fn put<W: Write>(
        &mut self,
        pages: &mut Pages<W>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        if self.last.as_deref().is_some_and(|last| last >= key) {
            return Err(WriteError::Order);
        }
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
        if self.levels.is_empty() {
            self.levels.push(Node::new(PageKind::Leaf));
        }
        if !self.levels[0].has_room_for(key.len() + value.len()) {
            self.write_level(pages, 0)?;
        }
        self.levels[0].add(Head::Leaf { flags }, key, value);
        Ok(())
    }

    /// Writes the full page of a level, adds it to the level above, and begins the next page.
    fn write_level<W: Write>(&mut self, pages: &mut Pages<W>, level: usize) -> Result<(), WriteError> {
        let full = std::mem::replace(&mut self.levels[level], Node::new(PageKind::Leaf));
        self.levels[level] = Node::new(full.kind);
        let child = pages.write(&full)?;
        let above = level + 1;
        if above == self.levels.len() {
            self.levels.push(Node::new(PageKind::Branch));
        } else if !self.levels[above].has_room_for(full.first_key().len()) {
            self.write_level(pages, above)?;
        }
        self.levels[above].add(Head::Branch { child }, full.first_key(), &[]);
        Ok(())
    }

    fn finish<W: Write>(mut self, pages: &mut Pages<W>) -> Result<Root, WriteError> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.write_level(pages, level)?;
            level += 1;
        }
        match self.levels.pop() {
            None => Ok(Root::Leaf(Node::new(PageKind::Leaf))),
            Some(top) if top.kind == PageKind::Leaf => Ok(Root::Leaf(top)),
            Some(top) => match top.only_child() {
                Some(child) => Ok(Root::Page(child)),
                None => Ok(Root::Page(pages.write(&top)?)),
            },
        }
    }
}

/// A page that is being built.
#[derive(Debug)]
struct Node {
    kind: PageKind,
    elements: Vec<Element>,
    /// The keys and values, one after the other.
    body: Vec<u8>,
}

#[derive(Debug)]
struct Element {
    head: Head,
    at: usize,
    key: usize,
    value: usize,
}

/// The fields of an element that depend on the kind of its page.
#[derive(Clone, Copy, Debug)]
enum Head {
    Leaf { flags: u32 },
    Branch { child: u64 },
}

impl Node {
    fn new(kind: PageKind) -> Self {
        Self {
            kind,
            elements: Vec::new(),
            body: Vec::new(),
        }
    }

    fn bytes(&self) -> usize {
        PAGE_HEADER + self.elements.len() * ELEMENT + self.body.len()
    }

    /// True if an element with this many bytes fits. A branch takes at least two children, however long their keys
    /// are: otherwise a level could have as many pages as the one below, and the tree would never end.
    fn has_room_for(&self, bytes: usize) -> bool {
        let least = match self.kind {
            PageKind::Branch => 2,
            PageKind::Leaf | PageKind::Meta | PageKind::FreeList => 1,
        };
        self.elements.len() < least || self.bytes() + ELEMENT + bytes <= PAGE_BYTES
    }

    fn add(&mut self, head: Head, key: &[u8], value: &[u8]) {
        self.elements.push(Element {
            head,
            at: self.body.len(),
            key: key.len(),
            value: value.len(),
        });
        self.body.extend_from_slice(key);
        self.body.extend_from_slice(value);
    }

    fn first_key(&self) -> &[u8] {
        self.elements.first().map_or(&[], |first| &self.body[..first.key])
    }

    fn only_child(&self) -> Option<u64> {
        match self.elements[..] {
            [
                Element {
                    head: Head::Branch { child },
                    ..
                },
            ] => Some(child),
            _ => None,
        }
    }

    fn encode(&self, id: u64, out: &mut Vec<u8>) {
        let overflow = (self.bytes().div_ceil(PAGE_BYTES)).saturating_sub(1);
        out.extend(page_header(id, self.kind, self.elements.len(), overflow));
        for (number, element) in self.elements.iter().enumerate() {
            let distance = (self.elements.len() - number) * ELEMENT + element.at;
            match element.head {
                Head::Leaf { flags } => {
                    out.extend(flags.to_le_bytes());
                    out.extend(narrow(distance).to_le_bytes());
                    out.extend(narrow(element.key).to_le_bytes());
                    out.extend(narrow(element.value).to_le_bytes());
                }
                Head::Branch { child } => {
                    out.extend(narrow(distance).to_le_bytes());
                    out.extend(narrow(element.key).to_le_bytes());
                    out.extend(child.to_le_bytes());
                }
            }
        }
        out.extend_from_slice(&self.body);
    }
}

fn page_header(id: u64, kind: PageKind, count: usize, overflow: usize) -> [u8; PAGE_HEADER] {
    let count = u16::try_from(count).expect("a page of 4 KiB has room for 255 elements");
    let mut header = [0; PAGE_HEADER];
    header[..8].copy_from_slice(&id.to_le_bytes());
    header[8..10].copy_from_slice(&kind.flags().to_le_bytes());
    header[10..12].copy_from_slice(&count.to_le_bytes());
    header[12..].copy_from_slice(&narrow(overflow).to_le_bytes());
    header
}

fn meta_page(id: u64, transaction: u64, plan: Plan) -> Vec<u8> {
    let mut page = page_header(id, PageKind::Meta, 0, 0).to_vec();
    page.extend(MAGIC.to_le_bytes());
    page.extend(VERSION.to_le_bytes());
    page.extend(narrow(PAGE_BYTES).to_le_bytes());
    page.extend(0u32.to_le_bytes());
    for number in [plan.root, 0, FREE_LIST, plan.pages, transaction] {
        page.extend(number.to_le_bytes());
    }
    let checksum = fnv(&page[PAGE_HEADER..]);
    page.extend(checksum.to_le_bytes());
    debug_assert_eq!(page.len(), PAGE_HEADER + META);
    page.resize(PAGE_BYTES, 0);
    page
}

fn narrow(number: usize) -> u32 {
    u32::try_from(number).expect("one value and one key of bounded length are all that a long page holds")
}

/// The page of the free list, which is empty.
const FREE_LIST: u64 = 2;
/// The size up to which a bucket is stored without a page of its own, in bytes.
const MAX_INLINE: usize = PAGE_BYTES / 4;
