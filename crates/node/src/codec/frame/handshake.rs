//! The first frames of a connection, by which two nodes tell each other who they are, and their protobuf.

use bytes::Bytes;
use quorate_raft::{Configuration, NodeId};

use crate::codec::members::WireConfiguration;
use crate::codec::origin::{Origin, WireOrigin};
use crate::codec::start::{StartRecord, WireStart};
use crate::codec::{DecodeError, Release};

/// The random name of a data directory, drawn when the directory is first used. It reveals that a node has lost
/// its directory and has a new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("Incarnation({self})")]
#[display("{_0:032x}")]
pub struct Incarnation(pub u128);

/// A cluster ID. A node rejects connections from peers that have a different cluster ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{_0:016x}")]
pub struct ClusterId(pub u64);

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// Messages of the consensus core, in order.
    Messages,
    /// Snapshots. They have a connection of their own, so that they never delay a heartbeat.
    Bulk,
    /// Reports, and the urgent messages that overtake a backlog of entries (see [`crate::link`]).
    Signals,
}

/// The first frame of a connection: the dialer, the node that it wants to reach, and the purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The dialer's release. `None` if it is 0.2.3 or older.
    pub release: Option<Release>,
    /// The dialer's cluster.
    pub cluster: ClusterId,
    /// The dialer's id.
    pub from: NodeId,
    /// The id of the node that the dialer wants to reach.
    pub to: NodeId,
    /// The incarnation of the dialer's data directory.
    pub incarnation: Incarnation,
    /// The purpose of the connection.
    pub stream: StreamKind,
    /// The present start of the dialer.
    pub start: Option<StartRecord>,
    /// The data with which the dialer's cluster started.
    pub origin: Origin,
}

/// The answer to a [`Hello`] that is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The release of the answering node. `None` if it is 0.2.3 or older.
    pub release: Option<Release>,
    /// The incarnation of the answering node's data directory.
    pub incarnation: Incarnation,
    /// The present start of the answering node.
    pub start: Option<StartRecord>,
    /// The data with which the answering node's cluster started.
    pub origin: Origin,
}

/// The answer to a [`Hello`] that is not accepted. The connection is then closed.
#[derive(Clone, PartialEq, Eq, prost::Message, thiserror::Error)]
#[error("{reason}")]
pub struct Refusal {
    /// The reason, as a sentence for the dialer's log.
    #[prost(string, tag = "1")]
    pub reason: String,
    /// True if the dialer was a member with its present directory, and was removed. It stops once most of the other
    /// voters say so.
    #[prost(bool, tag = "2")]
    pub removed: bool,
    /// True if the dialer's directory is an older copy, or has lost the end of its log. The dialer then stops.
    #[prost(bool, tag = "3")]
    pub outdated: bool,
    // Release 0.2.3 sends tag 4.
    /// True if the refusing process is a member of the dialer's cluster, and has stopped because a recovery has
    /// replaced it.
    #[prost(bool, tag = "5")]
    pub replaced: bool,
}

impl Refusal {
    /// A refusal that has no consequence for the dialer.
    #[must_use]
    pub fn because(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            ..Self::default()
        }
    }
}

/// A question to a member: which node belongs to this address?
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Inquiry {
    /// The address at which peers will reach the dialer, as `host:port`.
    #[prost(string, tag = "3")]
    pub address: String,
    /// The dialer's cluster ID, if it has detected split brain between that cluster and the receiver's.
    #[prost(fixed64, optional, tag = "4")]
    pub rival: Option<u64>,
    /// Peer addresses of the `rival` cluster, if it knows the receiver as a member that must have lost its data.
    #[prost(string, repeated, tag = "5")]
    pub claimants: Vec<String>,
    /// The encoded provenance of the `rival` cluster, from which the receiver learns whether it was replaced.
    #[prost(bytes = "vec", tag = "6")]
    pub provenance: Vec<u8>,
    /// The dialer's recorded peer address, if it runs a node. A process that waits to join may know no other.
    #[prost(string, tag = "7")]
    pub sender: String,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The cluster of the answering node.
    pub cluster: ClusterId,
    /// The id of the member with that address, if there is one.
    pub node: Option<NodeId>,
    /// The members, as the answering node knows them.
    pub members: Configuration,
    /// True if that member has been in contact with the answering node. If its directory is empty now, it has lost
    /// its data. Without such a member, true if a recovered cluster may have removed one at that address.
    pub was_here: bool,
    /// The answering node, and the name of its present start. A node that calls a dialer back compares them with the
    /// `Hello`, to detect a process on a copy of a member's data.
    pub start: Option<(NodeId, u64)>,
    /// The encoded `Provenance` of the answering node's data.
    pub provenance: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireHello {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint32, tag = "2")]
    oldest_version: u32,
    #[prost(uint64, tag = "3")]
    cluster: u64,
    #[prost(uint64, tag = "4")]
    from: u64,
    #[prost(uint64, tag = "5")]
    to: u64,
    #[prost(bytes = "bytes", tag = "6")]
    incarnation: Bytes,
    #[prost(uint32, tag = "7")]
    stream: u32,
    #[prost(message, optional, tag = "8")]
    start: Option<WireStart>,
    #[prost(message, optional, tag = "9")]
    origin: Option<WireOrigin>,
    #[prost(message, optional, tag = "10")]
    release: Option<Release>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireWelcome {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(bytes = "bytes", tag = "2")]
    incarnation: Bytes,
    #[prost(message, optional, tag = "3")]
    start: Option<WireStart>,
    #[prost(message, optional, tag = "4")]
    origin: Option<WireOrigin>,
    #[prost(message, optional, tag = "5")]
    release: Option<Release>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireIntroduction {
    #[prost(uint64, tag = "1")]
    cluster: u64,
    #[prost(uint64, optional, tag = "2")]
    node: Option<u64>,
    #[prost(message, optional, tag = "3")]
    members: Option<WireConfiguration>,
    #[prost(bool, tag = "4")]
    was_here: bool,
    #[prost(fixed64, optional, tag = "5")]
    start: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    answering: Option<u64>,
    #[prost(bytes = "vec", optional, tag = "7")]
    provenance: Option<Vec<u8>>,
}

impl From<&Introduction> for WireIntroduction {
    fn from(introduction: &Introduction) -> Self {
        Self {
            cluster: introduction.cluster.0,
            node: introduction.node.map(|node| node.0),
            members: Some((&introduction.members).into()),
            was_here: introduction.was_here,
            start: introduction.start.map(|(_, name)| name),
            answering: introduction.start.map(|(node, _)| node.0),
            provenance: introduction.provenance.clone(),
        }
    }
}

impl TryFrom<WireIntroduction> for Introduction {
    type Error = DecodeError;

    fn try_from(wire: WireIntroduction) -> Result<Self, DecodeError> {
        Ok(Self {
            cluster: ClusterId(wire.cluster),
            node: wire.node.map(NodeId),
            members: wire.members.unwrap_or_default().try_into()?,
            was_here: wire.was_here,
            start: wire.answering.map(NodeId).zip(wire.start),
            provenance: wire.provenance,
        })
    }
}

impl From<&Hello> for WireHello {
    fn from(hello: &Hello) -> Self {
        Self {
            version: VERSION,
            oldest_version: FIRST_VERSION,
            release: hello.release,
            cluster: hello.cluster.0,
            from: hello.from.0,
            to: hello.to.0,
            incarnation: Bytes::copy_from_slice(&hello.incarnation.0.to_be_bytes()),
            stream: match hello.stream {
                StreamKind::Messages => STREAM_MESSAGES,
                StreamKind::Bulk => STREAM_BULK,
                StreamKind::Signals => STREAM_SIGNALS,
            },
            start: hello.start.as_ref().map(WireStart::from),
            origin: hello.origin.to_wire(),
        }
    }
}

impl TryFrom<WireHello> for Hello {
    type Error = DecodeError;

    fn try_from(wire: WireHello) -> Result<Self, DecodeError> {
        Ok(Self {
            release: wire.release,
            cluster: ClusterId(wire.cluster),
            from: NodeId(wire.from),
            to: NodeId(wire.to),
            incarnation: incarnation(&wire.incarnation)?,
            stream: match wire.stream {
                STREAM_MESSAGES => StreamKind::Messages,
                STREAM_BULK => StreamKind::Bulk,
                STREAM_SIGNALS => StreamKind::Signals,
                _ => return Err(DecodeError::Missing("supported stream type")),
            },
            start: wire.start.map(StartRecord::from),
            origin: Origin::from_wire(wire.origin),
        })
    }
}

impl From<&Welcome> for WireWelcome {
    fn from(welcome: &Welcome) -> Self {
        Self {
            version: VERSION,
            release: welcome.release,
            incarnation: Bytes::copy_from_slice(&welcome.incarnation.0.to_be_bytes()),
            start: welcome.start.as_ref().map(WireStart::from),
            origin: welcome.origin.to_wire(),
        }
    }
}

impl TryFrom<WireWelcome> for Welcome {
    type Error = DecodeError;

    fn try_from(wire: WireWelcome) -> Result<Self, DecodeError> {
        Ok(Self {
            release: wire.release,
            incarnation: incarnation(&wire.incarnation)?,
            start: wire.start.map(StartRecord::from),
            origin: Origin::from_wire(wire.origin),
        })
    }
}

fn incarnation(bytes: &[u8]) -> Result<Incarnation, DecodeError> {
    let bytes: [u8; 16] = bytes
        .try_into()
        .map_err(|_| DecodeError::Incarnation(bytes.len()))?;
    Ok(Incarnation(u128::from_be_bytes(bytes)))
}

/// Peers that state no release negotiate a protocol version instead. Release 0.2.3 needs this one.
const VERSION: u32 = 5;
/// Offering every version makes even the oldest peer answer, so that the dialer can report why it refuses that peer.
const FIRST_VERSION: u32 = 1;
const STREAM_MESSAGES: u32 = 1;
const STREAM_BULK: u32 = 2;
const STREAM_SIGNALS: u32 = 3;
