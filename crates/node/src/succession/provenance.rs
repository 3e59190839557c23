//! The description of a member's data that is part of its answers to status requests and inquiries.

use prost::Message as _;
use quorate_raft::{Configuration, EntryId, Index, Term};

use crate::codec::Introduction;
use crate::codec::frame::ClusterId;
use crate::roster::address_of;
use crate::source::{Condition, Data};
use crate::storage::ancestry::Ancestry;

/// Where a member's data comes from, and how far it extends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// The cluster that wrote the data.
    pub cluster: ClusterId,
    /// The last log entry.
    pub last: EntryId,
    /// True if the cluster may be accepting writes, so that `last` is not final.
    pub is_active: bool,
    /// How the cluster was created.
    pub ancestry: Ancestry,
}

impl Provenance {
    /// Describes data on which no node runs, unless it could not be recovered.
    pub(crate) fn of_idle(data: &Data) -> Option<Self> {
        let log = data.log.as_ref()?;
        let is_recoverable = data.condition != Condition::Corrupt && !data.is_witness();
        is_recoverable.then(|| Provenance {
            cluster: log.cluster,
            last: log.last,
            is_active: false,
            ancestry: data.ancestry.clone(),
        })
    }

    /// True if the cluster was restored from a file that does not name its cluster.
    pub(super) fn has_unknown_origin(&self) -> bool {
        self.ancestry.is_recorded() && self.ancestry.ancestors.is_empty()
    }

    /// Encodes the provenance for an [`Introduction`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        WireProvenance::from(self).encode_to_vec()
    }

    /// Returns the provenance in `answer`, unless it is missing or malformed.
    #[must_use]
    pub fn of(answer: &Introduction) -> Option<Self> {
        Self::decode(answer.provenance.as_deref()?)
    }

    /// Decodes the result of [`Self::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        WireProvenance::decode(bytes).ok().map(Self::from)
    }
}

impl Ancestry {
    /// True if the recovery has stopped a quorum of these members, or its operator has declared them lost. A recovery
    /// that fills a staging cluster with production's data covers only the staging members.
    #[must_use]
    pub fn covers(&self, members: &Configuration) -> bool {
        let is_covered =
            |node| address_of(members, node).is_some_and(|address| self.peers.contains(&address));
        self.recovery.is_some() && !members.is_unknown() && members.has_quorum(is_covered)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WireProvenance {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(uint64, tag = "2")]
    last_index: u64,
    #[prost(uint64, tag = "3")]
    last_term: u64,
    #[prost(bool, tag = "4")]
    is_active: bool,
    #[prost(string, optional, tag = "5")]
    ancestry: Option<String>,
}

impl From<&Provenance> for WireProvenance {
    fn from(provenance: &Provenance) -> Self {
        let ancestry = &provenance.ancestry;
        Self {
            cluster: provenance.cluster.0,
            last_index: provenance.last.index.0,
            last_term: provenance.last.term.0,
            is_active: provenance.is_active,
            ancestry: ancestry.is_recorded().then(|| ancestry.format()),
        }
    }
}

impl From<WireProvenance> for Provenance {
    fn from(wire: WireProvenance) -> Self {
        Self {
            cluster: ClusterId(wire.cluster),
            last: EntryId::new(Index(wire.last_index), Term(wire.last_term)),
            is_active: wire.is_active,
            // A newer format must not invalidate the whole answer. The default authorizes nothing.
            ancestry: wire
                .ancestry
                .as_deref()
                .and_then(Ancestry::parse)
                .unwrap_or_default(),
        }
    }
}
