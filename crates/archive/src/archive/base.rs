//! Lists and reads full backups.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_raft::Index;

use super::{Archive, bytes_of};
use crate::bucket::Object;
use crate::error::{ArchiveError, Damage};
use crate::names::{BaseName, Lineage, NUMBER_LIMIT, Piece};
use crate::objects::{BaseEnd, Part};

/// The listed objects of a base (a full copy of the state). It may be unfinished, or may have lost parts.
#[derive(Clone, Debug)]
pub(crate) struct Base {
    pub(crate) name: BaseName,
    pub(crate) pieces: BTreeMap<Piece, Object>,
}

impl Archive {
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
