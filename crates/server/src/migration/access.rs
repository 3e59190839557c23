//! Keeps clients out of a new replica until its first load is complete.
//!
//! Until then, the cluster lacks the source's users, so authentication is off and every caller would count as root.

use http::Extensions;
use tonic::Status;

use super::hosting::FromReplicator;
use crate::node::Node;
use crate::routing::rpc::{Method, ServiceName};

impl Node {
    /// True if the request comes from the replicator in this process.
    pub(crate) fn is_from_replicator(&self, extensions: &Extensions) -> bool {
        self.shared().migration.has_flag && extensions.get::<FromReplicator>().is_some()
    }

    /// True if the sender of the request may only ask for the member's status and health.
    pub(crate) fn must_await_first_load(&self, extensions: &Extensions) -> bool {
        // A witness applies nothing, so its keyspace stays empty.
        self.shared().migration.is_in_first_load()
            && !self.is_from_replicator(extensions)
            && !self.is_witness()
    }
}

/// True for the methods that status and health checks need. `Range` and `Alarm` refuse their other uses themselves.
pub(crate) fn is_for_monitoring(method: &Method) -> bool {
    matches!(
        (method.service, method.name),
        (
            ServiceName::Health | ServiceName::Reflection | ServiceName::ReflectionAlpha,
            _
        ) | (ServiceName::Maintenance, "Status" | "Alarm")
            | (ServiceName::Cluster, "MemberList")
            | (ServiceName::Auth, "Authenticate")
            | (ServiceName::Kv, "Range")
    )
}

/// The error for all other requests.
pub(crate) fn still_loading() -> Status {
    Status::unavailable(
        "quorate: this cluster is a new replica and has not finished loading its data from --replicate-from; \
         run `quorate status` to see its progress",
    )
}
