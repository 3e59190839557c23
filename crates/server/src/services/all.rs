//! The services of one member, together.

use std::sync::Arc;

use quorate_etcd_api::etcdserverpb::lease_server::LeaseServer;
use tonic::codec::CompressionEncoding;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthService;

use super::{Auth, Cluster, Election, Follow, Kv, Lease, Lock, Maintenance, Queues, Watch};
use crate::node::Node;
use crate::reflection::Reflection;

/// Lets a generated server accept compressed requests and send compressed responses.
macro_rules! with_gzip {
    ($service:expr) => {
        $service
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip)
    };
}

/// The services of the client port.
pub(crate) struct Services {
    pub(crate) node: Arc<Node>,
    pub(crate) kv: Kv,
    pub(crate) watch: Watch,
    pub(crate) lease: Arc<Lease>,
    /// The same service, for its stream of requests.
    pub(crate) keep_alive: LeaseServer<Lease>,
    pub(crate) cluster: Cluster,
    pub(crate) maintenance: Maintenance,
    pub(crate) auth: Auth,
    pub(crate) lock: Lock,
    pub(crate) election: Election,
    pub(crate) follow: Follow,
    pub(crate) health: HealthServer<HealthService>,
    pub(crate) reflection: Reflection,
}

impl Services {
    /// Creates the services of `node`.
    pub(crate) fn new(node: &Arc<Node>, health: HealthService) -> Services {
        let lease = Arc::new(Lease::new(node));
        let queues = Queues::new(node, &lease);
        let kv = Kv::new(node);
        let node = || Arc::clone(node);
        Services {
            node: node(),
            kv,
            watch: Watch { node: node() },
            keep_alive: with_gzip!(LeaseServer::from_arc(Arc::clone(&lease))),
            lease,
            cluster: Cluster { node: node() },
            maintenance: Maintenance { node: node() },
            auth: Auth { node: node() },
            lock: Lock {
                queues: queues.clone(),
            },
            election: Election { node: node(), queues },
            follow: Follow { node: node() },
            health: with_gzip!(HealthServer::new(health)),
            reflection: Reflection::new(),
        }
    }
}
