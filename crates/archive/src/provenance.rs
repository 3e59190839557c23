//! Detects log chunks that were copied into a backup from another cluster's backup.
//!
//! A restore loads a full backup (a *base*) and applies the *log chunks* after it, which hold committed Raft entries.
//! All backups number their chunks in the same way, so copying one backup over another mixes them. A foreign chunk has
//! a valid checksum, and its indexes may happen to fit. Applying it would produce a state that no cluster ever had.
//!
//! Each chunk records its [`Writer`]: the cluster ID and the random IDs of the members' data directories. Two writers
//! are *related* if they have the same cluster ID and at least one directory ID in common.
//!
//! The caller passes chunks in order, and separately checks that their entries continue the log without a gap.
//!
//! Invariant: entries are accepted only from a chain of related writers that starts with the base's cluster ID. A
//! clone that runs on copies of the data directories is related to the original, and is not detected here.

use quorate_node::codec::frame::ClusterId;

use crate::error::{Damage, DamageKind};
use crate::objects::{LogChunk, Writer};

/// Tracks the writers of the log chunks after a base.
pub(crate) struct Provenance {
    /// The cluster that wrote the base.
    cluster: ClusterId,
    /// The last writer in the chain.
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

    /// Returns the next chunk, or `None` for another cluster's heartbeat, which the caller must treat as absent. Fails
    /// if the chunk contains entries from another cluster.
    pub(crate) fn admit(&mut self, name: &str, chunk: LogChunk) -> Result<Option<LogChunk>, Damage> {
        if self.continues_chain(&chunk.writer) {
            self.previous = Some(chunk.writer.clone());
            return Ok(Some(chunk));
        }

        // An idle cluster can write heartbeats (chunks without entries) before it notices that its backup was replaced
        // by this one. They have nothing to apply, so they are tolerated. Their writer is not recorded: otherwise its
        // entries would be accepted next, and the rightful cluster's rejected.
        if chunk.entries.is_empty() {
            return Ok(None);
        }
        Err(Damage::new(name, DamageKind::ForeignWriter))
    }

    /// Returns `true` if `writer` belongs to the cluster whose chunks have been accepted so far.
    pub(crate) fn continues_chain(&self, writer: &Writer) -> bool {
        match &self.previous {
            // The cluster ID is not enough, because clusters with the same settings have the same ID. Comparing with
            // the first writer would be too strict, because all members can be replaced over time. Consecutive writers
            // are always related: a member continues only a log whose last writer is related to it.
            Some(previous) => previous.is_related_to(writer),
            // A base records no directory IDs, so the first chunk is accepted from any cluster with the same ID. Even a
            // foreign heartbeat then starts the chain, and the rightful cluster's entries are rejected.
            None => writer.cluster == self.cluster,
        }
    }
}
