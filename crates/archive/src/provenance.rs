//! Recognizes log objects that were copied into a lineage from another cluster's backup.
//!
//! Such an object has a valid checksum, and its indexes may happen to fit. A restore that applied it would produce a
//! state that no cluster ever had.

use quorate_node::codec::frame::ClusterId;

use crate::error::Damage;
use crate::objects::{LogObject, Writer};

/// Follows the writers of the log objects after a base.
pub(crate) struct Provenance {
    cluster: ClusterId,
    previous: Option<Writer>,
}

impl Provenance {
    /// Starts at a base of this cluster.
    pub(crate) fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            previous: None,
        }
    }

    /// Accepts the next object, unless another cluster wrote it.
    ///
    /// Clusters with the same settings have the same id. But a member only continues a log whose last writer is related
    /// to it, so consecutive objects of one cluster always name a common data directory.
    pub(crate) fn admit(&mut self, name: &str, object: LogObject) -> Result<LogObject, Damage> {
        let is_own = match &self.previous {
            Some(previous) => previous.is_related_to(&object.writer),
            None => object.writer.cluster == self.cluster,
        };
        if is_own {
            self.previous = Some(object.writer.clone());
        } else if !object.entries.is_empty() {
            // A stray heartbeat changes no state, so it is tolerated.
            return Err(Damage::new(
                name,
                "was written by a different cluster than the preceding objects",
            ));
        }
        Ok(object)
    }
}
