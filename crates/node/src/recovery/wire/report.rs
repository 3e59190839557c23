//! The wire format of a [`MemberReport`].

use quorate_raft::{Configuration, EntryId, Index, MemberKind, NodeId, Term};

use super::{SITES, address, ancestry, code_of, is_address, is_name, name, printable, variant_of};
use crate::codec::frame::ClusterId;
use crate::codec::{DecodeError, WireConfiguration};
use crate::recovery::{Activity, Condition, Data, Fence, LogSummary, MemberReport, Peer, Slot};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireReport {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bool, tag = "2")]
    is_managed: bool,
    #[prost(message, repeated, tag = "3")]
    peers: Vec<WirePeer>,
    #[prost(uint32, tag = "4")]
    activity: u32,
    #[prost(string, optional, tag = "5")]
    fence: Option<String>,
    #[prost(string, optional, tag = "6")]
    failure: Option<String>,
    #[prost(message, repeated, tag = "7")]
    data: Vec<WireData>,
    #[prost(uint64, optional, tag = "8")]
    free_bytes: Option<u64>,
    #[prost(string, optional, tag = "9")]
    waiting: Option<String>,
    #[prost(string, tag = "10")]
    version: String,
    /// Replaces `fence` if the fence has requests.
    #[prost(string, optional, tag = "11")]
    fence_with_requests: Option<String>,
    #[prost(uint64, optional, tag = "12")]
    diverged_lineage: Option<u64>,
}

impl WireReport {
    pub(super) fn of(report: &MemberReport) -> Self {
        Self {
            name: report.name.clone(),
            is_managed: report.is_managed,
            peers: report.peers.iter().map(WirePeer::of).collect(),
            activity: code_of(&ACTIVITIES, &report.activity),
            fence: report.fence.as_ref().map(Fence::format_without_requests),
            fence_with_requests: report
                .fence
                .as_ref()
                .filter(|fence| !fence.requests.is_empty())
                .map(Fence::format),
            failure: report.failure.clone(),
            data: report.data.iter().map(WireData::of).collect(),
            free_bytes: report.free_bytes,
            waiting: report.waiting.clone(),
            version: report.version.clone(),
            diverged_lineage: report.diverged_lineage,
        }
    }

    pub(super) fn checked(self) -> Result<MemberReport, DecodeError> {
        Ok(MemberReport {
            name: name(self.name)?,
            is_managed: self.is_managed,
            peers: self
                .peers
                .into_iter()
                .map(WirePeer::checked)
                .collect::<Result<_, _>>()?,
            activity: variant_of(&ACTIVITIES, self.activity)?,
            fence: self
                .fence_with_requests
                .or(self.fence)
                .as_deref()
                .map(fence)
                .transpose()?,
            failure: self.failure.as_deref().map(printable),
            data: self
                .data
                .into_iter()
                .map(WireData::checked)
                .collect::<Result<_, _>>()?,
            free_bytes: self.free_bytes,
            waiting: self.waiting.as_deref().map(printable),
            version: printable(&self.version),
            diverged_lineage: self.diverged_lineage,
        })
    }
}

fn fence(text: &str) -> Result<Fence, DecodeError> {
    let is_printable = |fence: &Fence| {
        let mut peers = fence.rejoin.iter().flat_map(|rejoin| &rejoin.peers);
        peers.all(|peer| is_address(peer)) && fence.builders.iter().all(|(_, name)| is_name(name))
    };
    Fence::parse(text)
        .filter(is_printable)
        .ok_or(DecodeError::Missing("valid fence"))
}

#[derive(Clone, PartialEq, prost::Message)]
struct WirePeer {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(uint32, tag = "3")]
    kind: u32,
    #[prost(uint32, tag = "4")]
    site: u32,
}

impl WirePeer {
    fn of((name, peer): (&String, &Peer)) -> Self {
        Self {
            name: name.clone(),
            address: peer.address.clone(),
            kind: code_of(&KINDS, &peer.kind),
            site: code_of(&SITES, &peer.site),
        }
    }

    fn checked(self) -> Result<(String, Peer), DecodeError> {
        let peer = Peer {
            address: address(self.address)?,
            kind: variant_of(&KINDS, self.kind)?,
            site: variant_of(&SITES, self.site)?,
        };
        Ok((name(self.name)?, peer))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireData {
    #[prost(uint32, optional, tag = "1")]
    set_aside: Option<u32>,
    #[prost(message, optional, boxed, tag = "2")]
    log: Option<Box<WireLog>>,
    #[prost(string, tag = "3")]
    ancestry: String,
    #[prost(uint32, tag = "4")]
    condition: u32,
    #[prost(fixed64, optional, tag = "5")]
    node: Option<u64>,
    #[prost(message, optional, boxed, tag = "6")]
    members: Option<Box<WireConfiguration>>,
    #[prost(bool, tag = "7")]
    is_disputed: bool,
    #[prost(uint64, optional, tag = "8")]
    revision: Option<u64>,
    #[prost(uint64, tag = "9")]
    required_bytes: u64,
    #[prost(bool, tag = "10")]
    is_replaced: bool,
}

impl WireData {
    fn of((slot, data): (&Slot, &Data)) -> Self {
        Self {
            set_aside: match slot {
                Slot::Current => None,
                Slot::SetAside(number) => Some(*number),
            },
            log: data.log.as_ref().map(|log| Box::new(WireLog::of(log))),
            ancestry: data.ancestry.format(),
            condition: code_of(&CONDITIONS, &data.condition),
            node: data.membership.as_ref().map(|(node, _)| node.0),
            members: data
                .membership
                .as_ref()
                .map(|(_, members)| Box::new(members.into())),
            is_disputed: data.is_disputed,
            is_replaced: data.is_replaced,
            revision: data.revision,
            required_bytes: data.required_bytes,
        }
    }

    fn checked(self) -> Result<(Slot, Data), DecodeError> {
        let members = self
            .members
            .map(|wire| Configuration::try_from(*wire))
            .transpose()?;
        let data = Data {
            log: self.log.map(|log| log.summary()),
            ancestry: ancestry(&self.ancestry)?,
            condition: variant_of(&CONDITIONS, self.condition)?,
            membership: self.node.map(NodeId).zip(members),
            is_disputed: self.is_disputed,
            is_replaced: self.is_replaced,
            revision: self.revision,
            required_bytes: self.required_bytes,
            current_at: None,
            upload: None,
        };
        Ok((self.set_aside.map_or(Slot::Current, Slot::SetAside), data))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireLog {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(message, required, tag = "2")]
    last: WireEntry,
    #[prost(uint64, tag = "3")]
    committed: u64,
    #[prost(message, repeated, tag = "4")]
    term_starts: Vec<WireEntry>,
}

impl WireLog {
    fn of(log: &LogSummary) -> Self {
        let entry = |id: &EntryId| WireEntry {
            index: id.index.0,
            term: id.term.0,
        };
        Self {
            cluster: log.cluster.0,
            last: entry(&log.last),
            committed: log.committed.0,
            term_starts: log.term_starts.iter().map(entry).collect(),
        }
    }

    fn summary(&self) -> LogSummary {
        let entry = |wire: &WireEntry| EntryId::new(Index(wire.index), Term(wire.term));
        LogSummary {
            cluster: ClusterId(self.cluster),
            last: entry(&self.last),
            committed: Index(self.committed),
            term_starts: self.term_starts.iter().map(entry).collect(),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireEntry {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

// The positions in these tables are the numbers on the wire.
const ACTIVITIES: [Activity; 5] = [
    Activity::Busy,
    Activity::Stopped,
    Activity::Waiting,
    Activity::Leaderless,
    Activity::Serving,
];
const CONDITIONS: [Condition; 3] = [Condition::Intact, Condition::Retired, Condition::Corrupt];
const KINDS: [MemberKind; 2] = [MemberKind::Full, MemberKind::Witness];
