//! Finds, reads and creates the objects in a bucket. Everything that leaves this module has passed its checksum.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_node::managed::Backup;
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::Index;

use crate::bucket::{Bucket, Creation, Object};
use crate::error::{ArchiveError, Damage, or_damage};
use crate::keys::Keys;
use crate::names::{BaseName, Lineage, NUMBER_LIMIT, OBJECTS_IN_A_FOLDER, Piece};
use crate::objects::{BaseEnd, LogObject, Part, Writer};

/// A handle to a continuous backup in a directory or object storage bucket. Its methods block. Clones share the
/// same connection.
#[derive(Clone, derive_more::Debug)]
#[debug("Archive {{ .. }}")]
pub struct Archive {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) keys: Keys,
}

/// The download progress of a restore or backup verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes read so far.
    pub done: u64,
    /// The estimated total number of bytes to read. Never less than `done`.
    pub total: u64,
}

/// A progress callback for a long-running operation. Return [`ControlFlow::Break`] to cancel the operation.
pub type Watch<'a> = dyn FnMut(Progress) -> ControlFlow<()> + 'a;

/// The listed objects of a base (a full copy of the state). It may be unfinished, or may have lost parts.
#[derive(Clone, Debug)]
pub(crate) struct Base {
    pub(crate) name: BaseName,
    pub(crate) pieces: BTreeMap<Piece, Object>,
}

/// Log objects by their numbers.
pub(crate) type LogListing = BTreeMap<u64, Object>;

/// The end of the log of a lineage (one history without a gap).
pub(crate) struct Tip {
    pub(crate) lineage: Lineage,
    /// The number of the last object.
    pub(crate) last: u64,
    /// The newest object that can be read, with its number.
    pub(crate) sound: Result<(u64, LogObject), ArchiveError>,
    /// True if no other lineage has taken its place. Two open lineages are two histories.
    pub(crate) is_open: bool,
}

impl Archive {
    /// Creates a handle to the backup at the root of `bucket`.
    #[doc(hidden)]
    #[must_use]
    pub fn new(bucket: Arc<dyn Bucket>, keys: Keys) -> Self {
        Self { bucket, keys }
    }

    /// Returns `true` if no cluster has written to this backup location.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read.
    pub fn is_empty(&self) -> Result<bool, ArchiveError> {
        for lineage in self.lineages()?.into_iter().rev() {
            if !self.is_unused(lineage)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reports whether a backup exists and may be restored automatically, for a member that starts without data.
    #[doc(hidden)]
    #[must_use]
    pub fn look(&self, may_restore: bool) -> Backup {
        match self.is_empty() {
            Ok(true) => Backup::Absent,
            Ok(false) if may_restore => Backup::Restorable,
            Ok(false) => Backup::Kept,
            Err(error) => Backup::Unknown(error.to_string()),
        }
    }

    /// All lineages, the oldest first.
    pub(crate) fn lineages(&self) -> Result<Vec<Lineage>, ArchiveError> {
        let folders = self.bucket.list("")?.folders;
        let mut lineages = Vec::from_iter(folders.iter().filter_map(|folder| Lineage::parse(folder)));
        lineages.sort();
        Ok(lineages)
    }

    /// True if the lineage has no objects. A failed write to a file system can leave empty folders.
    fn is_unused(&self, lineage: Lineage) -> Result<bool, ArchiveError> {
        Ok(self.newest_log(lineage)?.is_empty() && self.bases(lineage)?.is_empty())
    }

    /// The bases of a lineage, the oldest first.
    pub(crate) fn bases(&self, lineage: Lineage) -> Result<Vec<Base>, ArchiveError> {
        let mut bases = BTreeMap::<_, BTreeMap<_, _>>::new();
        for object in self.bucket.list(&lineage.bases())?.objects {
            if let Some((name, piece)) = BaseName::parse(lineage, &object.name) {
                bases.entry(name).or_default().insert(piece, object);
            }
        }
        Ok(bases
            .into_iter()
            .map(|(name, pieces)| Base { name, pieces })
            .collect())
    }

    /// The log objects of a lineage whose numbers are in `range`.
    pub(crate) fn log(&self, lineage: Lineage, range: Range<u64>) -> Result<LogListing, ArchiveError> {
        let mut objects = LogListing::new();
        for first in self.log_folders(lineage)? {
            if first < range.end && range.start < first + OBJECTS_IN_A_FOLDER {
                objects.extend(self.log_folder(lineage, first)?);
            }
        }
        objects.retain(|number, _| range.contains(number));
        Ok(objects)
    }

    /// The ends of those lineages that have a log, the newest first.
    pub(crate) fn tips(&self, lineages: &[Lineage]) -> Result<Vec<Tip>, ArchiveError> {
        let mut tips = Vec::<Tip>::new();
        for lineage in lineages.iter().rev() {
            tips.extend(self.tip(*lineage)?.map(|mut tip| {
                // Release 0.2.0 closes no lineage, and writes only to the newest.
                let has_lease = tip.object().is_some_and(|it| it.lease.is_some());
                let is_followed = tips
                    .iter()
                    .filter_map(Tip::object)
                    .any(|later| later.closes_earlier);
                tip.is_open &= tips.is_empty() || has_lease && !is_followed;
                tip
            }));
        }
        Ok(tips)
    }

    fn tip(&self, lineage: Lineage) -> Result<Option<Tip>, ArchiveError> {
        let (listing, mut tip) = (self.newest_log(lineage)?, None);
        for (number, object) in listing.iter().rev() {
            let sound = match self.reading([object]).next_as(LogObject::decode) {
                Err(error @ ArchiveError::Bucket(_)) => return Err(error),
                read => read.map(|object| (*number, object)),
            };
            let last = tip.as_ref().map_or(*number, |tip: &Tip| tip.last);
            let is_open = sound.as_ref().is_ok_and(|(_, it)| it.closed_for.is_none());
            let is_damaged = matches!(sound, Err(ArchiveError::Damaged(_)));
            tip = Some(Tip {
                lineage,
                last,
                sound,
                is_open,
            });
            if !is_damaged {
                break;
            }
        }
        Ok(tip)
    }

    /// The last objects of a log.
    fn newest_log(&self, lineage: Lineage) -> Result<LogListing, ArchiveError> {
        let mut objects = LogListing::new();
        for first in self.log_folders(lineage)?.into_iter().rev() {
            objects.extend(self.log_folder(lineage, first)?);
            if objects.len() >= NEWEST {
                break;
            }
        }
        Ok(objects.into_iter().rev().take(NEWEST).collect())
    }

    pub(crate) fn log_folders(&self, lineage: Lineage) -> Result<Vec<u64>, ArchiveError> {
        let folders = self.bucket.list(&lineage.log())?.folders;
        let mut firsts = Vec::from_iter(folders.iter().filter_map(|name| lineage.parse_log_folder(name)));
        firsts.sort_unstable();
        Ok(firsts)
    }

    pub(crate) fn log_folder(&self, lineage: Lineage, first: u64) -> Result<LogListing, ArchiveError> {
        let objects = self.bucket.list(&lineage.log_folder(first))?.objects.into_iter();
        Ok(objects
            .filter_map(|it| Some((lineage.parse_log_object(&it.name)?, it)))
            .collect())
    }

    /// Stores contents under a name, unless that is taken.
    pub(crate) fn create(&self, name: String, contents: &[u8]) -> Result<(Creation, Object), ArchiveError> {
        let sealed = self.keys.seal(&name, contents)?;
        let bytes = sealed.len() as u64;
        Ok((self.bucket.create(&name, sealed)?, Object::unlisted(name, bytes)))
    }

    /// Begins to read these objects, in this order.
    pub(crate) fn reading<'a>(&self, objects: impl IntoIterator<Item = &'a Object>) -> Reading<'_> {
        Reading {
            archive: self,
            waiting: objects.into_iter().cloned().collect(),
            fetched: VecDeque::new(),
        }
    }

    /// Reads one object of a log.
    pub(crate) fn log_object(&self, object: &Object) -> Result<Result<LogObject, Damage>, ArchiveError> {
        or_damage(self.reading([object]).next_as(LogObject::decode))
    }

    /// Reads a base's last object, which holds its metadata.
    pub(crate) fn base_end(&self, base: &Base) -> Result<BaseEnd, ArchiveError> {
        let end = base.end()?;
        let is_named_so =
            |end: &BaseEnd| end.meta.id.index == base.name.point.index && end.meta.id.term.0 < NUMBER_LIMIT;
        self.reading([end])
            .next_as(|bytes| BaseEnd::decode(bytes).filter(is_named_so))
    }

    /// Reads all parts of a base, and gives each to `take`.
    pub(crate) fn read_parts(
        &self,
        base: &Base,
        mut take: impl FnMut(&Object, Part) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut reading = self.reading(base.parts());
        for object in base.parts() {
            take(object, reading.next_as(|bytes| Part::decode(bytes).ok())?)?;
        }
        Ok(())
    }
}

impl Base {
    /// True if the base's last object, its metadata, was written. Parts may have been lost since.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.pieces.last_key_value(), Some((Piece::End(_), _)))
    }

    /// True if the base is finished and lies past the end of a log whose last entry is `last` and whose next object
    /// number is `next`.
    pub(crate) fn is_beyond(&self, last: Index, next: u64) -> bool {
        self.is_finished() && (self.name.point.index > last || self.name.log.object > next)
    }

    /// Its last object.
    ///
    /// # Errors
    /// If that or any part is missing.
    pub(crate) fn end(&self) -> Result<&Object, Damage> {
        let missing = |piece| Damage::missing(&self.name.of(piece));
        let Some((&Piece::End(parts), end)) = self.pieces.last_key_value() else {
            return Err(missing(Piece::End(self.pieces.len() as u64)));
        };
        match (0..parts)
            .map(Piece::Part)
            .find(|part| !self.pieces.contains_key(part))
        {
            Some(part) => Err(missing(part)),
            None => Ok(end),
        }
    }

    /// The name of its last listed object, which stands for the base in messages.
    pub(crate) fn label(&self) -> &str {
        self.pieces.values().next_back().map_or("", |object| &object.name)
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Object> {
        self.pieces.range(..Piece::End(0)).map(|(_, object)| object)
    }

    pub(crate) fn bytes(&self) -> u64 {
        bytes_of(self.pieces.values())
    }
}

impl Tip {
    /// Its newest object that can be read.
    pub(crate) fn object(&self) -> Option<&LogObject> {
        self.sound.as_ref().ok().map(|(_, object)| object)
    }

    /// True if the lineage was written by the cluster of `writer`, or by a copy of that cluster.
    pub(crate) fn is_of(&self, writer: &Writer) -> bool {
        self.object().is_some_and(|it| it.writer.is_related_to(writer))
    }

    /// The cluster that has written it, for a cluster that is to take its place.
    pub(crate) fn predecessor(&self) -> Option<Predecessor> {
        Some(Predecessor {
            cluster: self.object()?.writer.cluster,
            end: Some((self.lineage.0, self.last)),
        })
    }

    /// The highest revision that these lineages have held, or the deleted ones before them.
    pub(crate) fn highest_revision(tips: &[Self]) -> u64 {
        let objects = tips.iter().filter_map(Self::object);
        objects.fold(0, |most, it| {
            most.max(it.highest_before).max(it.reached().revision)
        })
    }
}

/// Objects that are being read. Several are fetched at once, because each request takes a round trip.
pub(crate) struct Reading<'a> {
    archive: &'a Archive,
    waiting: VecDeque<Object>,
    fetched: VecDeque<(Object, Option<Bytes>)>,
}

impl Reading<'_> {
    /// Decodes the next object. A damaged object is consumed too, so the next call reads the one after it.
    ///
    /// # Panics
    /// If all objects were taken.
    pub(crate) fn next_as<T>(&mut self, decode: impl FnOnce(Bytes) -> Option<T>) -> Result<T, ArchiveError> {
        if self.fetched.is_empty() {
            let mut bytes = 0_u64;
            let fitting = self.waiting.iter().take(AT_ONCE).take_while(|object| {
                bytes = bytes.saturating_add(object.bytes);
                bytes <= BYTES_AT_ONCE
            });
            let count = fitting.count().max(1);
            let objects = Vec::from_iter(self.waiting.drain(..count));
            let read = self.archive.bucket.read(&objects)?;
            self.fetched.extend(objects.into_iter().zip(read));
        }
        let (Object { name, .. }, bytes) = self.fetched.pop_front().expect("the caller counts the objects");
        let contents = self
            .archive
            .keys
            .open(&name, &bytes.ok_or_else(|| Damage::missing(&name))?)?;
        Ok(decode(contents).ok_or_else(|| Damage::new(&name, "cannot be decoded"))?)
    }
}

/// Counts the bytes of a long call for its [`Watch`].
pub(crate) struct Meter<'a, 'b> {
    progress: Progress,
    watch: &'a mut Watch<'b>,
}

impl<'a, 'b> Meter<'a, 'b> {
    pub(crate) fn new(total: u64, watch: &'a mut Watch<'b>) -> Self {
        let progress = Progress { done: 0, total };
        Self { progress, watch }
    }

    pub(crate) fn count(&mut self, object: &Object) -> Result<(), ArchiveError> {
        self.progress.done = self.progress.done.saturating_add(object.bytes);
        self.progress.total = self.progress.total.max(self.progress.done);
        (self.watch)(self.progress)
            .continue_value()
            .ok_or(ArchiveError::Stopped)
    }
}

pub(crate) fn bytes_of<'a>(objects: impl IntoIterator<Item = &'a Object>) -> u64 {
    objects
        .into_iter()
        .fold(0, |sum, object| sum.saturating_add(object.bytes))
}

/// The number of objects at the end of a log among which a sound one is looked for.
const NEWEST: usize = 8;
const AT_ONCE: usize = 32;
const BYTES_AT_ONCE: u64 = 16 << 20;
