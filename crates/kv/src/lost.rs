//! The keys whose records are damaged here, and that no other member has sent.

use bytes::Bytes;

use crate::index::Bookmark;
use crate::{Keyspace, Reader, Revision};

/// A version of a key whose value is lost.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LostVersion {
    /// The key.
    pub key: Bytes,
    /// The revision that wrote it.
    pub revision: Revision,
}

impl Keyspace {
    /// The positions of the records that are lost. It is quick, unlike [`Reader::lost_versions`].
    #[must_use]
    pub fn lost_records(&self) -> Vec<quorate_segments::Position> {
        self.store
            .log
            .storage()
            .map_or_else(Vec::new, |storage| storage.segments.lost())
    }
}

impl Reader {
    /// Finds the keys of [`Keyspace::lost_records`]. It walks the whole index, and reads no file.
    #[must_use]
    pub fn lost_versions(&self, lost: &[quorate_segments::Position]) -> Vec<LostVersion> {
        let (mut cursor, mut found) = (self.store.index.after(Bookmark::START), Vec::new());
        while found.len() < lost.len()
            && let Some(entry) = cursor.advance()
        {
            let position =
                quorate_segments::Position::new(entry.revision().0.cast_unsigned(), entry.position.sub);
            if lost.binary_search(&position).is_ok() {
                found.push(LostVersion {
                    key: Bytes::copy_from_slice(cursor.key()),
                    revision: entry.revision(),
                });
            }
        }
        found
    }
}
