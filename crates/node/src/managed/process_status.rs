//! The status that a process in a managed cluster reports to its peers, and its wire format.
//!
//! In each *round*, a process requests this status from the addresses in its members file ([`Wanted`]). The
//! [`Answers`] are its evidence for bootstrapping a cluster, replacing a member or deleting old data.
//!
//! # Invariants
//!
//! - A node reports only a committed configuration, because peers move and delete data in response to it.
//! - A missing answer proves nothing. The process may be running behind a partition.
//! - The format is a version byte followed by protobuf. Fields may be added with new tags, and must be safe to omit,
//!   because older releases do not send them. The version changes only if a field changes its meaning.
//! - Malformed bytes cause an error, never a panic.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_raft::{Configuration, Index, NodeId, Status};

use super::{Wanted, WantedMember};
use crate::codec::frame::ClusterId;
use crate::codec::{DecodeError, WireConfiguration};
use crate::storage::ancestry::Ancestry;
use crate::succession::{PeerData, Provenance, WireProvenance};

/// The body of a status request. Released versions expect exactly these bytes.
pub const STATUS_REQUEST: &[u8] = b"standing";

/// The identity and membership state that a process reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessStatus {
    /// The member name with which the process was started.
    pub name: String,
    /// Whether the process runs a node.
    pub state: State,
    /// The data of its node, or else its newest data that could be recovered.
    pub provenance: Option<Provenance>,
}

/// The two states of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The process has no usable data, and waits to become a member.
    Unjoined(Unjoined),
    /// The process runs a Raft node.
    Member(Box<Membership>),
}

impl PriorData {
    /// True if a process with this data may join `cluster`. Joining sets the data aside, so a wrong address must not
    /// capture a member of another cluster.
    pub(super) fn may_join(self, cluster: ClusterId) -> bool {
        // Refusing data whose cluster ID is unreadable would prevent the replacement of a member with a corrupt
        // identity file.
        !matches!(self, Self::Cluster(prior) if prior != cluster)
    }
}

impl State {
    /// True if the process is known to have data of a cluster other than `cluster`. After quorum loss, callers take
    /// this as a sign that a replacement cluster already exists, and neither create another nor resume the old one.
    /// Unreadable data does not count, or one corrupt member could block both.
    pub(super) fn has_data_of_other_cluster(&self, cluster: ClusterId) -> bool {
        match self {
            Self::Member(member) => member.cluster != cluster,
            Self::Unjoined(joiner) => {
                matches!(joiner.prior_data, PriorData::Cluster(prior) if prior != cluster)
            }
        }
    }
}

/// The status of a process that waits to become a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unjoined {
    /// The random member ID with which the process would join.
    pub candidate: NodeId,
    /// Its evidence that a cluster has existed.
    pub prior_data: PriorData,
    /// The checksum of its members file.
    pub wanted: u32,
    /// The new cluster that it has agreed to bootstrap. A candidate ID agrees to at most one.
    pub agreed: Option<ClusterId>,
}

/// The evidence of an earlier cluster that a process without usable data has. Any evidence prevents the bootstrap of
/// an empty cluster. Data on disk also prevents an automatic restore, because it may be newer than the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorData {
    /// There is no evidence.
    Nothing,
    /// The process has no data, but it is configured to join an existing cluster, or a backup may exist.
    Declared,
    /// The process has data whose cluster ID is unreadable, or a directory that cannot be listed.
    Unknown,
    /// The process has corrupt or outdated data of this cluster.
    Cluster(ClusterId),
}

impl PriorData {
    /// True if the process has data on disk, or cannot rule that out. `Declared` is excluded, because every empty
    /// process that sees a backup reports it, so no backup could ever be restored.
    pub(super) fn exists(self) -> bool {
        matches!(self, Self::Unknown | Self::Cluster(_))
    }
}

/// The status of a running node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The node's member ID.
    pub node: NodeId,
    /// The members, if it knows them to be committed, and otherwise [`Configuration::unknown`].
    pub members: Configuration,
    /// The highest index that it knows to be committed.
    pub commit_index: Index,
    /// True if it knows a leader.
    pub has_leader: bool,
    /// True if its own members file lists it. The leader waits for this to be false before it removes a running
    /// voter that is no longer listed, unless that voter is unreachable.
    pub is_wanted: bool,
    /// The checksum of its members file.
    pub list_checksum: Option<u32>,
    /// The last entry on its disk.
    pub durable_index: Index,
    /// True if it knows of no corrupt record. A peer counts only such members as copies when it decides whether to
    /// delete its old data.
    pub is_intact: bool,
}

/// The statuses received in one round, by address. An address that did not answer has no entry.
/// The second map has the [`HeldData`] of the processes that declined to answer.
#[derive(Clone, Debug, Default)]
pub struct Answers(pub BTreeMap<String, ProcessStatus>, BTreeMap<String, HeldData>);

/// The data of a process that reports no status, because it neither runs a node nor wants to be replaced. This only
/// keeps older data from being chosen. For all other decisions, the process counts as unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldData {
    /// The process is reading or changing its data.
    Busy,
    /// Its newest data, which could be recovered.
    Idle(Provenance),
}

impl FromIterator<(String, ProcessStatus)> for Answers {
    fn from_iter<T: IntoIterator<Item = (String, ProcessStatus)>>(statuses: T) -> Self {
        Self(statuses.into_iter().collect(), BTreeMap::new())
    }
}

impl Answers {
    /// Records the data of the process at `address`, which has declined to report a status.
    pub fn insert_held(&mut self, address: String, data: HeldData) {
        self.1.insert(address, data);
    }

    /// True if a process is running, but cannot describe its data yet.
    #[must_use]
    pub fn has_busy_peer(&self) -> bool {
        self.1.values().any(|data| *data == HeldData::Busy)
    }

    pub(super) fn provenance_at(&self, address: &str) -> Option<&Provenance> {
        match self.1.get(address) {
            Some(HeldData::Idle(data)) => Some(data),
            Some(HeldData::Busy) => None,
            None => self.0.get(address)?.provenance.as_ref(),
        }
    }

    /// Summarizes the data at `address` for a member that was restored from a backup.
    pub(super) fn data_at(&self, address: &str) -> PeerData<'_> {
        let idle = self.provenance_at(address).map(PeerData::Idle);
        match self.0.get(address).map(|answer| &answer.state) {
            Some(State::Member(member)) if member.has_leader => PeerData::Serving(member.cluster),
            Some(State::Member(member)) => PeerData::Leaderless(member.cluster),
            Some(State::Unjoined(_)) => idle.unwrap_or(PeerData::Empty),
            None if self.1.contains_key(address) => idle.unwrap_or(PeerData::Busy),
            None => PeerData::Unreachable,
        }
    }

    /// True if any process runs a node or has data. A restored backup is then discarded, because it may be older.
    #[must_use]
    pub fn show_data(&self) -> bool {
        if !self.1.is_empty() {
            return true;
        }
        self.0.values().any(|process_status| match &process_status.state {
            State::Unjoined(unjoined) => unjoined.prior_data.exists(),
            State::Member(_) => true,
        })
    }

    /// Returns the answer from the address of `member`, if it has that member's name. Without the name check, a wrong
    /// address would let one process answer for another, for example to confirm that it has no data.
    pub(super) fn of(&self, member: &WantedMember) -> Option<&State> {
        let process_status = self.0.get(&member.address)?;
        (process_status.name == member.name).then_some(&process_status.state)
    }

    /// Returns the member ID or candidate ID of the process at `address`, whatever its name. Nodes of other clusters
    /// are ignored, because a member ID has a meaning only within its cluster.
    pub(super) fn node_at(&self, address: &str, cluster: ClusterId) -> Option<NodeId> {
        match &self.0.get(address)?.state {
            State::Member(member) => (member.cluster == cluster).then_some(member.node),
            // A leader adds the candidate ID before the process starts its node, so it may already be a member's ID.
            State::Unjoined(unjoined) => Some(unjoined.candidate),
        }
    }

    /// Omits the answers from unlisted addresses, unless they come from a node with the same members file. Any other
    /// cluster may have this process's address by mistake.
    pub(super) fn without_foreign_nodes(&self, wanted: &Wanted) -> Self {
        let checksum = Some(wanted.checksum());
        let mut answers = self.clone();
        answers.0.retain(|address, answer| {
            let has_same_file =
                matches!(&answer.state, State::Member(peer) if peer.list_checksum == checksum);
            has_same_file || wanted.at_address(address).is_some()
        });
        answers
    }

    /// Returns the answers of all running nodes, including those of other clusters.
    pub(super) fn members(&self) -> impl Iterator<Item = &Membership> {
        self.0
            .values()
            .filter_map(|process_status| match &process_status.state {
                State::Member(member) => Some(&**member),
                State::Unjoined(_) => None,
            })
    }
}

impl ProcessStatus {
    /// The status of a running node. See [`Membership::is_intact`].
    #[must_use]
    pub fn of_member(
        name: &str,
        cluster: ClusterId,
        status: &Status,
        wanted: &Wanted,
        is_intact: bool,
    ) -> Self {
        let member = Membership {
            cluster,
            node: status.id,
            members: committed_configuration(status),
            commit_index: status.commit_index,
            has_leader: status.leader.is_some(),
            is_wanted: wanted.named(name).is_some(),
            list_checksum: Some(wanted.checksum()),
            durable_index: status.durable_index,
            is_intact,
        };
        Self {
            name: name.to_owned(),
            state: State::Member(Box::new(member)),
            provenance: Some(Provenance {
                cluster,
                last: status.last,
                is_active: status.leader.is_some(),
                ancestry: Ancestry::default(),
            }),
        }
    }

    /// Adds the ancestry of a running node's cluster.
    #[must_use]
    pub fn with_ancestry(mut self, ancestry: &Ancestry) -> Self {
        if let Some(provenance) = &mut self.provenance {
            provenance.ancestry.clone_from(ancestry);
        }
        self
    }

    /// Encodes the status as the answer to a request.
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
                is_intact: member.is_intact,
            })),
        };

        let wire = WireProcessStatus {
            name: self.name.clone(),
            state: Some(state),
            provenance: self.provenance.as_ref().map(WireProvenance::from),
        };
        [&[VERSION][..], &wire.encode_to_vec()].concat().into()
    }

    /// Decodes the answer of another process.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or have an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let WireProcessStatus {
            name,
            state,
            provenance,
        } = match bytes {
            [] => return Err(DecodeError::Empty),
            [VERSION, body @ ..] => WireProcessStatus::decode(body)?,
            // Another version's fields could decode successfully but mean something else.
            [version, ..] => return Err(DecodeError::Kind(*version)),
        };
        // A default state would claim that the process has no data, which could allow a bootstrap.
        let state = match state.ok_or(DecodeError::Missing("state"))? {
            WireState::Unjoined(wire) => State::Unjoined(Unjoined {
                candidate: NodeId(wire.candidate),
                // Without a cluster ID, the flags distinguish the other cases. `Unknown` is the safe fallback, because
                // it prevents both an empty bootstrap and a restore.
                prior_data: match wire.prior_data {
                    Some(cluster) => PriorData::Cluster(ClusterId(cluster)),
                    None if !wire.had_cluster => PriorData::Nothing,
                    None if wire.is_declared => PriorData::Declared,
                    None => PriorData::Unknown,
                },
                wanted: wire.wanted,
                agreed: wire.agreed.map(ClusterId),
            }),
            WireState::Member(wire) => State::Member(Box::new(Membership {
                cluster: ClusterId(wire.cluster),
                node: NodeId(wire.node),
                // Defensive: `encode` always sets this field.
                members: wire.members.unwrap_or_default().try_into()?,
                commit_index: Index(wire.commit_index),
                has_leader: wire.has_leader,
                is_wanted: wire.is_wanted,
                list_checksum: wire.list_checksum,
                durable_index: Index(wire.durable_index),
                is_intact: wire.is_intact,
            })),
        };
        Ok(Self {
            name,
            state,
            provenance: provenance.map(Provenance::from),
        })
    }
}

/// Returns the node's configuration if it is committed. A joining process sets its old data aside when it sees its new
/// ID here. An uncommitted entry could come from a leader without a quorum, whose cluster may still need that data.
fn committed_configuration(status: &Status) -> Configuration {
    // `configuration_index` is the log index of the latest configuration. The unknown configuration has no members, and
    // peers take it as evidence of neither an addition nor a removal.
    if status.configuration_index <= status.commit_index {
        Configuration::clone(&status.configuration)
    } else {
        Configuration::unknown()
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireProcessStatus {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(oneof = "WireState", tags = "2, 3")]
    state: Option<WireState>,
    #[prost(message, optional, tag = "4")]
    provenance: Option<WireProvenance>,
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
    /// Also set with `is_declared`, so a reader that ignores that field still refuses to bootstrap.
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
    is_intact: bool,
}

const VERSION: u8 = 1;
