//! Lists and reads *bases* (full backups), and decides whether one is complete.
//!
//! A base belongs to a *lineage*, one uninterrupted history of a cluster. Its objects, or *pieces*, are numbered
//! *parts* with the snapshot data, and an *end object* with the metadata. The end object's name gives the number of
//! parts. That object is the commit record: an upload writes it last, and expiry deletes it first.
//!
//! | Listing | Meaning |
//! |---|---|
//! | No end object | Unfinished: an upload or deletion is running, or was interrupted. This is not corruption. |
//! | End object and all parts | Complete, although the contents are verified only when they are read. |
//! | End object, but a part is missing | Corrupt. |
//!
//! A base's name also gives the log index of its snapshot (`name.point.index`), and the number of the first *log chunk*
//! (a batch of committed entries) that a restore replays after it (`name.log.object`).
//!
//! Invariant: the metadata that a restore needs is returned only for a complete base, and only if it matches the name.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_raft::Index;

use super::{Archive, bytes_of};
use crate::bucket::Object;
use crate::error::{ArchiveError, Damage, DamageKind, or_unreadable};
use crate::names::{BaseName, Lineage, NUMBER_LIMIT, Piece};
use crate::objects::{BaseEnd, LogChunk, Part};

/// The listed objects of a base. It may be unfinished, or may have lost parts.
#[derive(Clone, Debug)]
pub(crate) struct Base {
    pub(crate) name: BaseName,
    /// Parts sort by number, and before the end object.
    pub(crate) pieces: BTreeMap<Piece, Object>,
}

impl Archive {
    /// The bases of a lineage, the oldest first.
    pub(crate) fn bases(&self, lineage: Lineage) -> Result<Vec<Base>, ArchiveError> {
        let mut bases = BTreeMap::<_, BTreeMap<_, _>>::new();
        for object in self.bucket.list(&lineage.bases())?.objects {
            // Files with other names are not part of the backup, and must be neither restored nor deleted.
            if let Some((name, piece)) = BaseName::parse(lineage, &object.name) {
                bases.entry(name).or_default().insert(piece, object);
            }
        }
        Ok(bases
            .into_iter()
            .map(|(name, pieces)| Base { name, pieces })
            .collect())
    }

    /// Reads the metadata of a complete base.
    pub(crate) fn base_end(&self, base: &Base) -> Result<BaseEnd, ArchiveError> {
        let object = base.end()?;
        let decode = |bytes| BaseEnd::decode(bytes).filter(|end| is_valid_metadata(end, &base.name));
        self.reading([object]).next_as(decode)
    }

    /// Like [`Self::base_end`], but rejects a base that another cluster has left in this lineage. If no entries follow
    /// such a base, nothing else would stop a restore from returning that cluster's state.
    pub(crate) fn own_base_end(&self, base: &Base) -> Result<BaseEnd, ArchiveError> {
        let end = self.base_end(base)?;
        // Chunk 0 claims the lineage, and the base's writer has confirmed the chunk before its first one. Expiry keeps
        // both. One match is enough, because either may itself have been replaced.
        let mut is_foreign = false;
        for number in [0, base.name.log.object.saturating_sub(1)] {
            let object = Object::unlisted(base.name.lineage.log_object(number), 0);
            match or_unreadable(&object.name, self.reading([&object]).next_as(LogChunk::decode))? {
                Ok(chunk) if chunk.writer.cluster == end.cluster => return Ok(end),
                Ok(_) => is_foreign = true,
                // A base is restorable without any log.
                Err(_) => {}
            }
        }
        if is_foreign {
            return Err(Damage::new(base.label(), DamageKind::ForeignWriter).into());
        }
        Ok(end)
    }

    /// Passes the listed parts to `take` in order. It does not notice a part that is absent from the listing:
    /// [`Base::end`] checks that.
    pub(crate) fn read_parts(
        &self,
        base: &Base,
        mut take: impl FnMut(&Object, Part) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut reading = self.reading(base.parts());
        for object in base.parts() {
            let part = reading.next_as(|bytes| Part::decode(bytes).ok())?;
            take(object, part)?;
        }
        Ok(())
    }
}

impl Base {
    /// Returns `true` if the end object exists. Parts may have been lost since it was written.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.pieces.last_key_value(), Some((Piece::End(_), _)))
    }

    /// Returns `true` if this base proves that the log once extended past the entry `last`, or included chunk `next`.
    ///
    /// The caller's view of the log is then stale, or the end of the log was deleted. Rewriting those chunks could
    /// divide the entries differently, so that this base would no longer point at the chunk that continues it.
    pub(crate) fn is_beyond(&self, last: Index, next: u64) -> bool {
        let has_later_entries = self.name.point.index > last;
        // Heartbeat chunks have no entries, so their loss shows only in the chunk number.
        let follows_later_chunks = self.name.log.object > next;
        // An unfinished base proves nothing: an upload may start ahead of the log, and is finished only after the log
        // has caught up. Counting it would make a leader abandon an intact lineage.
        self.is_finished() && (has_later_entries || follows_later_chunks)
    }

    /// Returns the end object of a complete base.
    ///
    /// # Errors
    /// If the end object or any part is missing. Loading the remaining parts could produce a partial state.
    pub(crate) fn end(&self) -> Result<&Object, Damage> {
        let missing = |piece| Damage::missing(&self.name.of(piece));
        let Some((&Piece::End(part_count), end)) = self.pieces.last_key_value() else {
            // The real number of parts is unknown, so the message assumes that all of them are listed.
            return Err(missing(Piece::End(self.pieces.len() as u64)));
        };

        for part in (0..part_count).map(Piece::Part) {
            if !self.pieces.contains_key(&part) {
                return Err(missing(part));
            }
        }
        Ok(end)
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

fn is_valid_metadata(end: &BaseEnd, name: &BaseName) -> bool {
    // A restore selects a base by its name. A snapshot at another index could contain writes after the restore target.
    let matches_name = end.meta.id.index == name.point.index;
    // Elections increment the term, so a term near the maximum could overflow.
    let is_term_in_range = end.meta.id.term.0 < NUMBER_LIMIT;
    matches_name && is_term_in_range
}
