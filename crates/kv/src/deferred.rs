//! The reads of a command that only its response needs: previous values, and the ranges of a transaction.
//!
//! Those that need a disk or a long walk are left to the member that answers, on any thread. All others drop them.
//! Each read sees the keys as its operation saw them, whatever is written or compacted afterwards.

use crate::budget::ResponseBudget;
use crate::store::Store;
use crate::{Error, KeyValue, Listing, OpResponse, RangeResponse, Response};

/// The parts that a response of [`crate::Keyspace::apply_deferring`] still lacks. As a [`crate::Reader`], it keeps
/// compacted versions from being removed.
#[derive(Debug)]
pub struct DeferredReads {
    /// In order of operation.
    pub(crate) reads: Vec<DeferredRead>,
    pub(crate) budget: ResponseBudget,
}

#[derive(Debug)]
pub(crate) struct DeferredRead {
    /// The number of its put, deletion or range among those that the command has run, from 0.
    pub(crate) operation: usize,
    pub(crate) store: Store,
    pub(crate) listing: Listing,
}

impl DeferredReads {
    /// The missing parts, to be read in steps. Each has the number of its put, deletion or range among those in the
    /// response, from 0, in order.
    #[must_use]
    pub fn into_listings(self) -> Vec<(usize, Listing)> {
        let reads = self.reads.into_iter();
        reads.map(|read| (read.operation, read.listing)).collect()
    }

    /// Reads the missing parts into the response that they came with. This may wait for a disk.
    ///
    /// # Errors
    /// [`Error::ResponseLost`]. The command has taken effect all the same.
    ///
    /// # Panics
    /// If the response is that of another kind of command.
    pub fn complete(self, mut response: Response) -> Result<Response, Error> {
        let filled = self.fill(&mut response);
        filled
            .map(|()| response)
            .map_err(|cause| Error::ResponseLost(Box::new(cause)))
    }

    fn fill(mut self, response: &mut Response) -> Result<(), Error> {
        let mut slots = Vec::new();
        if let Response::Put(put) = response {
            slots.push(Slot::Put(&mut put.prev));
        } else if let Response::DeleteRange(delete) = response {
            slots.push(Slot::Delete(&mut delete.prev));
        } else if let Response::Txn(txn) = response {
            add_slots(&mut txn.responses, &mut slots);
        }
        for read in self.reads {
            let found = read
                .listing
                .read_whole(&read.store, read.store.revision(), &mut self.budget)?;
            match &mut slots[read.operation] {
                Slot::Put(prev) => **prev = found.kvs.into_iter().next(),
                Slot::Delete(prev) => **prev = found.kvs,
                Slot::Range(slot) => {
                    let revision = slot.revision;
                    **slot = RangeResponse { revision, ..found };
                }
            }
        }
        Ok(())
    }
}

/// The part of an operation's response that may be missing.
enum Slot<'a> {
    Put(&'a mut Option<KeyValue>),
    Delete(&'a mut Vec<KeyValue>),
    Range(&'a mut RangeResponse),
}

fn add_slots<'a>(responses: &'a mut [OpResponse], slots: &mut Vec<Slot<'a>>) {
    for response in responses {
        match response {
            OpResponse::Put(put) => slots.push(Slot::Put(&mut put.prev)),
            OpResponse::DeleteRange(delete) => slots.push(Slot::Delete(&mut delete.prev)),
            OpResponse::Range(range) => slots.push(Slot::Range(range)),
            OpResponse::Txn(nested) => add_slots(&mut nested.responses, slots),
        }
    }
}
