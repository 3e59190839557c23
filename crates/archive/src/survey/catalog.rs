//! Decides which closed lineages a recovery plan must show.
//!
//! A lineage is closed when a successor takes over the backup location, which does not prove that the successor has its
//! writes. A closed lineage with entries that no successor accounts for is [`Condition::Retired`]: a plan lists it as a
//! loss, and uses it only on request. Any other is omitted, unless the operator has asked for it.

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Condition, Data, Source, SourceId};
use quorate_raft::Index;

use super::sources::unrestorable;
use crate::error::or_unreadable;
use crate::{Archive, ArchiveError};

impl Archive {
    /// Describes the backup for a recovery plan. The `requested` lineage is included even if it is closed. The result
    /// is empty if the location contains no backup.
    ///
    /// # Errors
    /// See [`Self::sources`].
    #[doc(hidden)]
    pub fn catalog(&self, requested: Option<u64>) -> Result<Vec<Source>, ArchiveError> {
        let lineages = self.lineages()?;
        let tips = self.tips(&lineages)?;
        let current = self.sources_among(&lineages, &tips)?;
        // All that remains of an expired backup is the record of its takeover.
        if current.is_empty() {
            return Ok(current);
        }

        let mut closed = Vec::new();
        for tip in &tips {
            let id = SourceId::Backup(Some(tip.lineage.0));
            let is_current = current.iter().any(|source| source.id == id);
            let Some(chunk) = tip.object().filter(|_| !is_current) else {
                continue;
            };
            let accounted = current
                .iter()
                .filter_map(|source| accounted_index(&source.data, chunk.writer.cluster))
                .max();
            let is_requested = requested == Some(tip.lineage.0);
            // Closed lineages accumulate, so the ordinary ones must cost no further requests.
            if !is_requested && (Some(chunk.last()) <= accounted || self.bases(tip.lineage)?.is_empty()) {
                continue;
            }

            // The key of its full backups may have been retired, which must not prevent a recovery.
            let state = or_unreadable("", self.latest_state(tip.lineage, Some(tip)))?;
            let mut data = state.ok().flatten().unwrap_or_else(|| unrestorable(chunk));
            let last = data.last().map_or(chunk.last(), |last| last.index);
            if data.is_restorable() {
                data.condition = Condition::Retired;
            }
            if is_requested || Some(last) > accounted {
                closed.push(Source { id, data });
            }
        }
        Ok([current, closed].concat())
    }
}

/// The index up to which `data` contains the entries of `cluster`, or an operator has agreed to discard them.
fn accounted_index(data: &Data, cluster: ClusterId) -> Option<Index> {
    let last = if data.cluster() == Some(cluster) {
        data.last()?
    } else {
        *data.ancestry.ancestors.get(&cluster)?
    };
    Some(last.index)
}
