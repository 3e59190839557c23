//! Reading a range in pages, at one revision, without counting the keys that are left.

use bytes::Bytes;

use crate::{Error, KeyRange, KeyValue, Keyspace, Projection, Reader, Revision};

/// The request for one page of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// The keys that have not been read yet.
    pub keys: KeyRange,
    /// The revision to read at, or `None` for the newest.
    pub at: Option<Revision>,
    /// The part of each key to return.
    pub projection: Projection,
    /// The most keys in the page.
    pub max_keys: usize,
    /// The bytes of keys and values after which the page ends. A page has at least one key, however large.
    pub max_bytes: usize,
}

/// One page of a range, in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The newest revision. If the request named none, the next page must be read at this one.
    pub revision: Revision,
    /// The keys.
    pub kvs: Vec<KeyValue>,
    /// The keys for the next request, or `None` at the end of the range.
    pub rest: Option<KeyRange>,
}

impl Keyspace {
    /// Reads one page of a range.
    ///
    /// # Errors
    /// [`Error::EmptyKey`]; [`Error::FutureRevision`] and [`Error::Compacted`] if the requested revision cannot be
    /// read.
    pub fn page(&self, request: &PageRequest) -> Result<Page, Error> {
        self.reader().page(request)
    }
}

impl Reader {
    /// Reads one page of a range.
    ///
    /// # Errors
    /// As [`Keyspace::range`].
    pub fn page(&self, request: &PageRequest) -> Result<Page, Error> {
        crate::check::keys(&request.keys)?;
        if let Some(at) = request.at {
            self.store.check_readable(at)?;
        }
        let (mut chosen, mut bytes, mut rest) = (Vec::new(), 0, None);
        let mut keys = self
            .store
            .index
            .keys(&request.keys, request.at.unwrap_or(Revision::NEWEST));
        while let Some(entry) = keys.next_alive() {
            let key = Bytes::copy_from_slice(keys.key());
            let is_full = chosen.len() >= request.max_keys || bytes >= request.max_bytes;
            if is_full && !chosen.is_empty() {
                rest = Some(request.keys.starting_at(key));
                break;
            }
            bytes += match request.projection {
                Projection::KeysAndValues => key.len() + entry.value_bytes,
                Projection::KeysOnly | Projection::CountOnly => key.len(),
            };
            chosen.push((key, entry));
        }
        let kvs = self
            .store
            .load(&chosen, request.projection, &mut self.store.response_budget())?;
        Ok(Page {
            revision: self.revision(),
            kvs,
            rest,
        })
    }
}
