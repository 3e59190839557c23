//! Connects a node that starts to its peers: over TCP, or within the process.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_node::admission::Admission;
use quorate_node::transfer::Receiver;
use quorate_raft::{Configuration, Node, NodeId};

use super::delivery::InboxDelivery;
use super::ports::PeerOutbox;
use super::{PeerNetwork, random};
use crate::config::Config;
use crate::error::StartError;
use crate::health::{Certificates, Peers};
use crate::local::{LocalCourier, LocalNetwork, LocalStopper};
use crate::machine::Machine;
use crate::storage::{Identity, Snapshots, Storage};
use crate::transport::{Memory, PeerListener, Requests, Transport};

/// The ends of a node's connection to its peers.
pub(super) struct Connection {
    pub(super) post: PeerOutbox,
    pub(super) carrier: PeerWork,
    /// The way of the reports of health, and the certificates with which it is secured.
    pub(super) reports: (Peers, Certificates),
    /// The address on which the node listens, if it does.
    pub(super) address: Option<SocketAddr>,
    pub(super) requests: Option<Arc<Requests>>,
}

/// The work for the peers: all messages over TCP, or only snapshots within a process.
pub(super) enum PeerWork {
    Sockets(Box<Transport>),
    Local(LocalCourier, LocalStopper),
}

/// The parts of a node that its transport needs.
pub(super) struct TransportParts {
    identity: Identity,
    members: Arc<Configuration>,
    snapshots: Snapshots,
    memory: Memory,
}

impl TransportParts {
    pub(super) fn of(
        identity: Identity,
        node: &Node,
        storage: &Storage,
        admission: Admission,
        receiver: Receiver,
    ) -> Self {
        let progress = storage.progress_file();
        Self {
            identity,
            members: node.status().configuration,
            snapshots: storage.snapshots(),
            memory: Memory {
                admission,
                receiver,
                progress,
            },
        }
    }
}

impl Connection {
    pub(super) fn open<M: Machine>(
        config: &Config,
        network: PeerNetwork,
        parts: TransportParts,
        delivery: InboxDelivery<M>,
    ) -> Result<Self, StartError> {
        match network {
            PeerNetwork::Sockets(listener) => Self::by_sockets(config, parts, listener, delivery),
            PeerNetwork::Local(network) => Ok(Self::local(&network, config.node, parts.snapshots, delivery)),
        }
    }

    fn by_sockets<M: Machine>(
        config: &Config,
        own: TransportParts,
        door: PeerListener,
        mailroom: InboxDelivery<M>,
    ) -> Result<Self, StartError> {
        let storage = (own.snapshots, own.memory);
        let (transport, outbox) = Transport::new(
            config,
            own.identity,
            random()?,
            door,
            storage,
            own.members,
            Arc::new(mailroom),
        )?;
        Ok(Self {
            post: PeerOutbox::Sockets(outbox),
            address: Some(transport.address()),
            requests: Some(transport.requests()),
            reports: (Peers::Sockets(transport.links()), transport.certificates()),
            carrier: PeerWork::Sockets(Box::new(transport)),
        })
    }

    fn local<M: Machine>(
        network: &LocalNetwork,
        node: NodeId,
        snapshots: Snapshots,
        mailroom: InboxDelivery<M>,
    ) -> Self {
        let (outbox, courier, stopper) = network.join(node, Arc::new(mailroom), snapshots);
        Self {
            post: PeerOutbox::Local(outbox),
            carrier: PeerWork::Local(courier, stopper),
            reports: (Peers::Local(network.clone()), Box::new(Vec::new)),
            address: None,
            requests: None,
        }
    }
}
