//! Connects a node that starts to its peers: over TCP, or within the process.

use std::net::SocketAddr;
use std::sync::Arc;

use super::ports::PeerOutbox;
use super::{PeerNetwork, random};
use crate::config::Config;
use crate::error::StartError;
use crate::health::{AdmissionFinding, Certificates, Peers};
use crate::local::{LocalCourier, LocalStopper};
use crate::transport::{Deliver, Requests, Transport, TransportParts};

/// The ends of a node's connection to its peers.
pub(super) struct Connection {
    pub(super) post: PeerOutbox,
    pub(super) carrier: PeerWork,
    /// The links for health reports, and the sources of the findings that only the transport knows.
    pub(super) reports: (Peers, Certificates, AdmissionFinding),
    /// The address on which the node listens, if it does.
    pub(super) address: Option<SocketAddr>,
    /// The channel for requests between the members' programs, outside of Raft. `None` within a process.
    pub(super) requests: Option<Arc<Requests>>,
}

/// The work for the peers: all messages over TCP, or only snapshots within a process.
pub(super) enum PeerWork {
    Sockets(Box<Transport>),
    Local(LocalCourier, LocalStopper),
}

impl Connection {
    pub(super) fn open(
        config: &Config,
        network: PeerNetwork,
        parts: TransportParts,
        deliver: Arc<dyn Deliver>,
    ) -> Result<Self, StartError> {
        Ok(match network {
            PeerNetwork::Sockets(listener) => {
                // The random number identifies this run, so that no peer combines snapshot chunks from two runs.
                let (transport, outbox) = Transport::new(config, random()?, listener, parts, deliver)?;
                Self {
                    post: PeerOutbox::Sockets(outbox),
                    address: Some(transport.address()),
                    requests: Some(transport.requests()),
                    reports: (
                        Peers::Sockets(transport.links()),
                        transport.certificates(),
                        transport.admission_finding(),
                    ),
                    carrier: PeerWork::Sockets(Box::new(transport)),
                }
            }
            PeerNetwork::Local(network) => {
                let (outbox, courier, stopper) = network.join(config.node, deliver, parts.snapshots);
                Self {
                    post: PeerOutbox::Local(outbox),
                    carrier: PeerWork::Local(courier, stopper),
                    reports: (Peers::Local(network), Box::new(Vec::new), Box::new(|_| None)),
                    address: None,
                    requests: None,
                }
            }
        })
    }
}
