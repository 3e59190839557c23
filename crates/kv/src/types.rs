//! Small types that everything else uses: numbers with a meaning, key-values, events.

use bytes::Bytes;

/// The number of a state of the keyspace. Each write that changes something makes the next one.
///
/// An empty keyspace is at [`Revision::FIRST`]. Arithmetic saturates, so that numbers from clients cannot
/// overflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Revision(pub i64);

impl Revision {
    /// The revision of a keyspace before its first write.
    pub const FIRST: Self = Self(1);

    /// The compacted revision of a keyspace that was never compacted. It is below every revision.
    pub const NOTHING_COMPACTED: Self = Self(-1);

    /// A read at this revision sees every version, even those of a revision that is being written.
    pub(crate) const NEWEST: Self = Self(i64::MAX);

    /// The revision after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The revision before this one.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// The id of a lease, chosen by the client or the server. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{_0:016x}")]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// Converts the number that a request carries, in which 0 stands for "no lease".
    #[must_use]
    pub fn from_wire(id: i64) -> Option<Self> {
        (id != 0).then_some(Self(id))
    }
}

/// The number of one period of a lease, from its grant or a renewal to the next renewal.
///
/// Every grant and every renewal in a keyspace takes the next number. So an epoch is never used twice, not even
/// when a lease's id is granted again after its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseEpoch(pub u64);

/// The id of a member of the cluster, as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{_0:016x}")]
pub struct MemberId(pub u64);

/// The public attributes of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The id.
    pub id: MemberId,
    /// The name given by the operator.
    pub name: String,
    /// The URLs at which other members reach it.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach it.
    pub client_urls: Vec<String>,
}

/// A condition that stops writes until it is cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// A member has used up its quota. Puts and lease grants are refused; reads, deletions and compactions are
    /// not.
    NoSpace,
    /// The members' data differ. Every write is refused.
    Corrupt,
}

/// An alarm, with the member that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alarm {
    /// The member that the alarm concerns.
    pub member: MemberId,
    /// The condition.
    pub kind: AlarmKind,
}

/// A resource of which a member has too little left, so that it raised [`AlarmKind::NoSpace`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    /// The configured quota for the keyspace.
    Quota,
    /// The memory.
    Memory,
    /// The disk.
    Disk,
}

/// A key as it was at some revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key, never empty.
    pub key: Bytes,
    /// The value. It is empty if only keys were asked for.
    pub value: Bytes,
    /// The revision that created the key. A key that was deleted and put again has a new one.
    pub create_revision: Revision,
    /// The revision that wrote this value.
    pub mod_revision: Revision,
    /// The number of puts since the key was created, this one included.
    pub version: i64,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// One change of one key, as a watcher sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The key was created or overwritten.
    Put {
        /// The key as the change left it.
        kv: KeyValue,
        /// The key as it was before. `None` if this change created it, or if that version is compacted.
        prev: Option<KeyValue>,
    },
    /// The key was deleted.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision that deleted it.
        revision: Revision,
        /// The key as it was before. `None` if that version is compacted.
        prev: Option<KeyValue>,
    },
}

impl Event {
    /// The key that changed.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { kv, .. } => &kv.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// The revision of the change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        match self {
            Self::Put { kv, .. } => kv.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }

    /// The key as it was before, if there is such a version.
    #[must_use]
    pub fn prev(&self) -> Option<&KeyValue> {
        match self {
            Self::Put { prev, .. } | Self::Delete { prev, .. } => prev.as_ref(),
        }
    }
}
