//! The keys whose records are damaged here, and that no other member has sent.

use bytes::Bytes;

use crate::index::{Bookmark, Entry};
use crate::log::stored;
use crate::store::Store;
use crate::{Error, Keyspace, Reader, Revision};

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
        self.store.lost_records()
    }
}

impl Store {
    pub(crate) fn lost_records(&self) -> Vec<quorate_segments::Position> {
        self.log
            .storage()
            .map_or_else(Vec::new, |storage| storage.segments.lost())
    }

    /// Fails as a read of this version would, if it is among the `lost`. No other version is read.
    pub(crate) fn refuse_lost(
        &self,
        lost: &[quorate_segments::Position],
        entry: &Entry,
    ) -> Result<(), Error> {
        match lost.binary_search(&stored(entry.position)) {
            Ok(_) => self.value(entry).map(drop),
            Err(_) => Ok(()),
        }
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
            if lost.binary_search(&stored(entry.position)).is_ok() {
                found.push(LostVersion {
                    key: Bytes::copy_from_slice(cursor.key()),
                    revision: entry.revision(),
                });
            }
        }
        found
    }
}
