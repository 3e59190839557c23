//! The results of applying a command, for the client that sent it, for watchers, and for the lease clock.

use crate::log::Found;
use crate::reader::IN_MEMORY;
use crate::{Alarm, Error, Event, KeyValue, LeaseEpoch, LeaseId, Revision, TokenEvent, record::Record};

/// Everything that came of applying one command.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The revision of the keyspace after the command, for the header of the response.
    pub revision: Revision,
    /// The response. An error means that nothing was changed, unless its variant says otherwise.
    pub result: Result<Response, Error>,
    /// The changes in order, all of one revision, to be passed to [`crate::WatchHub::publish`].
    pub changes: Vec<Change>,
    /// The events of leases, to be passed to [`crate::LeaseClock::observe`].
    pub leases: Vec<LeaseEvent>,
    /// The events of tokens, to be passed to [`crate::TokenTable::observe`].
    pub sessions: Vec<TokenEvent>,
}

/// The response to a command that succeeded. There is one variant for each variant of [`crate::Command`], but
/// [`crate::Command::Announce`] shares `PublishMember`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A key was put.
    Put(PutResponse),
    /// Keys were deleted.
    DeleteRange(DeleteRangeResponse),
    /// A transaction ran.
    Txn(TxnResponse),
    /// History was compacted. Its memory is freed later, in small steps.
    Compact,
    /// A lease was granted.
    LeaseGrant {
        /// The lease.
        id: LeaseId,
        /// Its time to live, in seconds.
        ttl_secs: i64,
    },
    /// A lease ended, and its keys were deleted.
    LeaseRevoke,
    /// Leases were renewed. There is one result for each id of the command, in the same order.
    LeaseRenew(Vec<Renewal>),
    /// A member has published itself.
    PublishMember,
    /// The alarm that the command raised or cleared. Empty if there was none to clear.
    Alarm(Vec<Alarm>),
    /// Users, roles or permissions were changed, or a token was registered.
    Auth,
}

/// The response to a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of the put.
    pub revision: Revision,
    /// The key as it was before, if the request asked for it.
    pub prev: Option<KeyValue>,
}

/// The response to a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRangeResponse {
    /// The revision of the deletion, or the current one if there was nothing to delete.
    pub revision: Revision,
    /// The number of deleted keys.
    pub deleted: usize,
    /// The keys as they were before, in key order, if the request asked for them.
    pub prev: Vec<KeyValue>,
}

/// The response to a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeResponse {
    /// The newest revision at the time of the read.
    pub revision: Revision,
    /// The keys.
    pub kvs: Vec<KeyValue>,
    /// True if the limit has left keys out.
    pub more: bool,
    /// The number of keys in the range, regardless of limit and filter.
    pub count: usize,
}

/// The response to a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResponse {
    /// The revision after the transaction. For a nested one it is the revision at its end, which etcd leaves out
    /// of the header.
    pub revision: Revision,
    /// True if all conditions held.
    pub succeeded: bool,
    /// One response for each operation of the list that ran.
    pub responses: Vec<OpResponse>,
}

/// The response to one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResponse {
    /// The response to a range.
    Range(RangeResponse),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a deletion.
    DeleteRange(DeleteRangeResponse),
    /// The response to a nested transaction.
    Txn(TxnResponse),
}

/// The result for one lease of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The lease.
    pub id: LeaseId,
    /// The time to live in seconds, which starts over now, or `None` if there is no such lease.
    pub ttl_secs: Option<i64>,
}

/// A change to a lease's deadline, to be passed to [`crate::LeaseClock::observe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// A lease was granted or renewed, so its time to live starts now.
    Started {
        /// The lease.
        id: LeaseId,
        /// The time to live, in seconds.
        ttl_secs: i64,
        /// The epoch that begins.
        epoch: LeaseEpoch,
    },
    /// The lease was revoked.
    Ended {
        /// The lease.
        id: LeaseId,
    },
}

/// One change of one key. It shares the memory of the keyspace, so a clone copies neither key nor value.
#[derive(Clone, Debug)]
pub struct Change {
    pub(crate) record: Record,
    pub(crate) previous: Option<Previous>,
}

/// The version that a change has replaced. It is read only if a watcher asks for it.
#[derive(Clone, Debug)]
pub(crate) struct Previous {
    pub(crate) record: Found,
    pub(crate) value_bytes: usize,
}

impl Change {
    /// The revision of the change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.record.revision()
    }

    /// The key that changed.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.record.key()
    }

    /// The new value, or `None` if the key was deleted.
    #[must_use]
    pub fn value(&self) -> Option<&[u8]> {
        self.record.is_put().then(|| self.record.value())
    }

    /// Returns the change as watchers see it.
    ///
    /// # Panics
    /// If the keyspace is on [`crate::Storage`] and a record cannot be read. [`Self::read_event`] returns an error instead.
    #[must_use]
    pub fn to_event(&self) -> Event {
        self.read_event().expect(IN_MEMORY)
    }

    /// Returns the change as watchers see it. This may read the previous value from a file.
    ///
    /// # Errors
    /// [`Error::Unreadable`].
    pub fn read_event(&self) -> Result<Event, Error> {
        let previous = self.previous.as_ref().map(|previous| previous.record.read());
        Ok(self.event_with(previous.transpose()?.as_ref()))
    }

    pub(crate) fn event_with(&self, previous: Option<&Record>) -> Event {
        let prev = previous.map(Record::to_key_value);
        if self.record.is_put() {
            Event::Put {
                kv: self.record.to_key_value(),
                // A key that a transaction deletes and puts again counts as created, so it has no previous
                // version.
                prev: prev.filter(|_| self.record.create() < self.record.revision()),
            }
        } else {
            Event::Delete {
                key: self.record.to_key_value().key,
                revision: self.revision(),
                prev,
            }
        }
    }

    /// The size of the event in memory, in bytes, which is close to its size on the wire.
    pub(crate) fn size(&self) -> usize {
        let size = |previous: &Previous| crate::record::size_of(self.key().len() + previous.value_bytes);
        self.record.size() + self.previous.as_ref().map_or(0, size)
    }
}
