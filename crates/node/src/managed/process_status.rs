//! What a process answers when it is asked who it is, and the encoding: a byte with the version, and then protobuf.
//!
//! Fields may be added with new tags. The version changes only if a field changes its meaning.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_raft::{Configuration, Index, NodeId, Status};

use super::{Wanted, WantedMember};
use crate::codec::frame::ClusterId;
use crate::codec::{DecodeError, WireConfiguration};

/// The body of the request that asks a process for its [`ProcessStatus`].
pub const QUESTION: &[u8] = b"standing";

/// A process's account of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessStatus {
    /// The name with which it was started.
    pub name: String,
    /// Whether it is a member.
    pub state: State,
}

/// The two states of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The process has no usable data, and waits to become a member.
    Unjoined(Unjoined),
    /// It runs a node.
    Member(Box<Membership>),
}

impl State {
    /// True if the process has the data of another cluster than this one.
    pub(super) fn has_data_of_other_cluster(&self, cluster: ClusterId) -> bool {
        match self {
            Self::Member(it) => it.cluster != cluster,
            Self::Unjoined(it) => matches!(it.prior_data, PriorData::Cluster(of) if of != cluster),
        }
    }
}

/// The status of a process that waits to become a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unjoined {
    /// The id under which it would join.
    pub candidate: NodeId,
    /// Its knowledge of an earlier cluster.
    pub prior_data: PriorData,
    /// The checksum of its list of members.
    pub wanted: u32,
    /// The new cluster that it has agreed to begin. Under one id it agrees to one at most.
    pub agreed: Option<ClusterId>,
}

/// The knowledge that a process without usable data has of an earlier cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorData {
    /// It knows of none.
    Nothing,
    /// It has no data, and its settings say that there is a cluster, or name a backup that may have one.
    Declared,
    /// It has data that is unreadable.
    Unknown,
    /// It has damaged or outdated data of this cluster.
    Cluster(ClusterId),
}

/// The status of a running node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The id of its cluster.
    pub cluster: ClusterId,
    /// Its own id.
    pub node: NodeId,
    /// The members, if it knows them to be committed, and otherwise [`Configuration::unknown`].
    pub members: Configuration,
    /// The highest index that it knows to be committed.
    pub commit_index: Index,
    /// True if it knows a leader.
    pub has_leader: bool,
    /// True if its own list of members has its name. The leader waits for this to be false before it removes a running
    /// voter that is no longer listed.
    pub is_wanted: bool,
    /// The checksum of its list of members. Release 0.2.0 does not report it.
    pub list_checksum: Option<u32>,
    /// The last entry on its disk. Release 0.2.0 does not report it, so it reads as 0.
    pub durable_index: Index,
    /// True if it knows of no damaged record. Release 0.2.0 does not report it, so it reads as false. A peer counts
    /// only such members as copies when it decides whether to delete its old data.
    pub is_whole: bool,
}

/// The answers of one round of questions, by address. An address that has not answered is missing.
#[derive(Clone, Debug, Default)]
pub struct Answers(pub BTreeMap<String, ProcessStatus>);

impl Answers {
    /// True if a process has answered that runs a node, or has data of an earlier cluster. A restored backup is then
    /// discarded.
    #[must_use]
    pub fn show_data(&self) -> bool {
        self.0.values().any(|process_status| match &process_status.state {
            State::Unjoined(unjoined) => {
                matches!(unjoined.prior_data, PriorData::Unknown | PriorData::Cluster(_))
            }
            State::Member(_) => true,
        })
    }

    /// The answer from the address of a wanted member, unless another process has given it.
    pub(super) fn of(&self, member: &WantedMember) -> Option<&State> {
        let process_status = self.0.get(&member.address)?;
        (process_status.name == member.name).then_some(&process_status.state)
    }

    /// The node of `cluster` that has answered at an address, or the id under which the process there would join.
    pub(super) fn node_at(&self, address: &str, cluster: ClusterId) -> Option<NodeId> {
        match &self.0.get(address)?.state {
            State::Member(member) => (member.cluster == cluster).then_some(member.node),
            State::Unjoined(unjoined) => Some(unjoined.candidate),
        }
    }

    /// The answers of running nodes, of whichever cluster.
    pub(super) fn members(&self) -> impl Iterator<Item = &Membership> + Clone {
        self.0
            .values()
            .filter_map(|process_status| match &process_status.state {
                State::Member(member) => Some(&**member),
                State::Unjoined(_) => None,
            })
    }
}

impl ProcessStatus {
    /// The status of a running node. See [`Membership::is_whole`].
    #[must_use]
    pub fn of_member(
        name: &str,
        cluster: ClusterId,
        status: &Status,
        wanted: &Wanted,
        is_whole: bool,
    ) -> Self {
        let member = Membership {
            cluster,
            node: status.id,
            members: match status.configuration_index <= status.commit_index {
                true => Configuration::clone(&status.configuration),
                false => Configuration::unknown(),
            },
            commit_index: status.commit_index,
            has_leader: status.leader.is_some(),
            is_wanted: wanted.named(name).is_some(),
            list_checksum: Some(wanted.checksum()),
            durable_index: status.durable_index,
            is_whole,
        };
        let (name, state) = (name.to_owned(), State::Member(Box::new(member)));
        Self { name, state }
    }

    /// The bytes to send.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let state = match &self.state {
            State::Unjoined(unjoined) => WireState::Unjoined(WireUnjoined {
                candidate: unjoined.candidate.0,
                had_cluster: unjoined.prior_data != PriorData::Nothing,
                prior_data: match unjoined.prior_data {
                    PriorData::Cluster(cluster) => Some(cluster.0),
                    PriorData::Nothing | PriorData::Declared | PriorData::Unknown => None,
                },
                is_declared: unjoined.prior_data == PriorData::Declared,
                wanted: unjoined.wanted,
                agreed: unjoined.agreed.map(|cluster| cluster.0),
            }),
            State::Member(member) => WireState::Member(Box::new(WireMembership {
                cluster: member.cluster.0,
                node: member.node.0,
                members: Some((&member.members).into()),
                commit_index: member.commit_index.0,
                has_leader: member.has_leader,
                is_wanted: member.is_wanted,
                list_checksum: member.list_checksum,
                durable_index: member.durable_index.0,
                is_whole: member.is_whole,
            })),
        };
        let (name, state) = (self.name.clone(), Some(state));
        [&[VERSION][..], &WireProcessStatus { name, state }.encode_to_vec()]
            .concat()
            .into()
    }

    /// Reads bytes from another process.
    ///
    /// # Errors
    /// If they are of an unknown version, or malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let WireProcessStatus { name, state } = match bytes {
            [] => return Err(DecodeError::Empty),
            [VERSION, body @ ..] => WireProcessStatus::decode(body)?,
            [version, ..] => return Err(DecodeError::Kind(*version)),
        };
        let state = match state.ok_or(DecodeError::Missing("state"))? {
            WireState::Unjoined(wire) => State::Unjoined(Unjoined {
                candidate: NodeId(wire.candidate),
                prior_data: match (wire.prior_data, wire.had_cluster) {
                    (Some(cluster), _) => PriorData::Cluster(ClusterId(cluster)),
                    (None, true) if wire.is_declared => PriorData::Declared,
                    (None, true) => PriorData::Unknown,
                    (None, false) => PriorData::Nothing,
                },
                wanted: wire.wanted,
                agreed: wire.agreed.map(ClusterId),
            }),
            WireState::Member(wire) => State::Member(Box::new(Membership {
                cluster: ClusterId(wire.cluster),
                node: NodeId(wire.node),
                members: wire.members.unwrap_or_default().try_into()?,
                commit_index: Index(wire.commit_index),
                has_leader: wire.has_leader,
                is_wanted: wire.is_wanted,
                list_checksum: wire.list_checksum,
                durable_index: Index(wire.durable_index),
                is_whole: wire.is_whole,
            })),
        };
        Ok(Self { name, state })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireProcessStatus {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(oneof = "WireState", tags = "2, 3")]
    state: Option<WireState>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum WireState {
    #[prost(message, tag = "2")]
    Unjoined(WireUnjoined),
    #[prost(message, boxed, tag = "3")]
    Member(Box<WireMembership>),
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct WireUnjoined {
    #[prost(fixed64, tag = "1")]
    candidate: u64,
    #[prost(bool, tag = "2")]
    had_cluster: bool,
    #[prost(fixed64, optional, tag = "3")]
    prior_data: Option<u64>,
    #[prost(fixed32, tag = "4")]
    wanted: u32,
    #[prost(fixed64, optional, tag = "5")]
    agreed: Option<u64>,
    #[prost(bool, tag = "6")]
    is_declared: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireMembership {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(fixed64, tag = "2")]
    node: u64,
    #[prost(message, optional, tag = "3")]
    members: Option<WireConfiguration>,
    #[prost(uint64, tag = "4")]
    commit_index: u64,
    #[prost(bool, tag = "5")]
    has_leader: bool,
    #[prost(bool, tag = "6")]
    is_wanted: bool,
    #[prost(fixed32, optional, tag = "7")]
    list_checksum: Option<u32>,
    #[prost(uint64, tag = "8")]
    durable_index: u64,
    #[prost(bool, tag = "9")]
    is_whole: bool,
}

const VERSION: u8 = 1;
