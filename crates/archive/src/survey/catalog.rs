//! Decides which closed lineages a recovery plan must show.
//!
//! A lineage is closed when a successor takes over the backup location. That does not prove that the successor has its
//! writes, or that the successor is the cluster being recovered: a drill takes over if the original is down throughout.
//!
//! | The closed lineage | In the plan |
//! |---|---|
//! | Was taken over by what may be a drill | It is a competing history, so the operator must choose. |
//! | Has entries that no successor accounts for | It is [`Condition::Retired`]: listed as a loss, and used only on request. |
//! | Otherwise | It is omitted, unless the operator has asked for it. |

use std::collections::BTreeSet;

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Condition, Data, Source, SourceId, Survey};
use quorate_raft::{EntryId, Index};

use super::sources::unrestorable;
use crate::archive::{Archive, Tip};
use crate::error::{ArchiveError, or_unreadable};
use crate::placement::Placement;

/// The lineages of a backup that can matter to a recovery.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The result of [`Archive::sources`].
    current: Vec<Source>,
    /// Where the writer of the newest lineage ran.
    successor: Placement,
    closed: Vec<ClosedLineage>,
}

#[derive(Clone, Debug)]
struct ClosedLineage {
    source: Source,
    cluster: ClusterId,
    voters: Placement,
    is_accounted_for: bool,
    is_requested: bool,
}

impl Archive {
    /// Describes the backup for a recovery plan. The `requested` lineage is included even if it is closed.
    ///
    /// # Errors
    /// See [`Self::sources`].
    #[doc(hidden)]
    pub fn catalog(&self, requested: Option<u64>) -> Result<Catalog, ArchiveError> {
        let lineages = self.lineages()?;
        let tips = self.tips(&lineages)?;
        let current = self.sources_among(&lineages, &tips)?;
        let newest = tips.first().and_then(Tip::object);
        let mut successor = newest.map(|chunk| chunk.voters.clone()).unwrap_or_default();
        // Releases before 0.2.3 record addresses only in the ancestry.
        if successor.addresses.is_empty()
            && let Some(source) = current.first()
        {
            successor.addresses.clone_from(&source.data.ancestry.peers);
        }

        let mut closed = Vec::new();
        for tip in &tips {
            let id = SourceId::Backup(Some(tip.lineage.0));
            let is_current = current.iter().any(|source| source.id == id);
            let Some(chunk) = tip.object().filter(|_| !is_current) else {
                continue;
            };
            let cluster = chunk.writer.cluster;
            let accounted = current
                .iter()
                .filter_map(|source| accounted_index(&source.data, cluster))
                .max();
            let is_requested = requested == Some(tip.lineage.0);
            // Closed lineages accumulate, so the ordinary ones must cost no further requests.
            let has_moved = chunk.voters.is_away_from(&successor.addresses);
            if Some(chunk.last()) <= accounted && !has_moved && !is_requested {
                continue;
            }

            // The key of its full backups may have been retired, which must not prevent a recovery.
            let state = or_unreadable("", self.latest_state(tip.lineage, Some(tip)))?;
            let data = state.ok().flatten().unwrap_or_else(|| unrestorable(chunk));
            let last = data.last().map_or(chunk.last(), |last| last.index);
            closed.push(ClosedLineage {
                source: Source { id, data },
                cluster,
                voters: chunk.voters.clone(),
                is_accounted_for: Some(last) <= accounted,
                is_requested,
            });
        }
        Ok(Catalog {
            current,
            successor,
            closed,
        })
    }
}

impl Catalog {
    /// True if the location contains no backup.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.current.is_empty()
    }

    /// Returns the lineages that a plan for the surveyed members must consider.
    #[must_use]
    pub fn sources_for(&self, members: &Survey) -> Vec<Source> {
        let mut sources = self.current.clone();
        let mut contested = Vec::new();
        for lineage in &self.closed {
            let mut source = lineage.source.clone();
            if self.is_contested(lineage, members) {
                contested.push(lineage.cluster);
            } else if lineage.is_accounted_for && !lineage.is_requested {
                continue;
            } else if source.data.is_restorable() {
                source.data.condition = Condition::Retired;
            }
            sources.push(source);
        }

        // Whoever confirmed a drill has not agreed to replace the original's data.
        for successor in &mut sources[..self.current.len()] {
            for cluster in &contested {
                if let Some(accounted) = successor.data.ancestry.ancestors.get_mut(cluster) {
                    *accounted = EntryId::ZERO;
                }
            }
        }
        sources
    }

    /// Whether the cluster that took over from `lineage` may be a copy, as seen from these members.
    fn is_contested(&self, lineage: &ClosedLineage, members: &Survey) -> bool {
        let here = BTreeSet::from_iter(members.peers.values().map(|peer| peer.address.clone()));
        let mut copies = members.reports.values().filter_map(|report| report.current());
        let have_members_moved_on = copies.any(|data| data.ancestry.ancestors.contains_key(&lineage.cluster));
        let is_continued = self
            .current
            .iter()
            .any(|source| source.data.cluster() == Some(lineage.cluster));
        if have_members_moved_on || is_continued || !self.successor.is_away_from(&here) {
            return false;
        }

        // A manual restore omits the later entries on purpose. A recovery accounts for all that existed at the time.
        let is_recovery = self
            .current
            .iter()
            .any(|source| source.data.ancestry.replaces(lineage.cluster));
        let has_outlived_recovery = is_recovery && !lineage.is_accounted_for;
        has_outlived_recovery || lineage.voters.is_at(&here)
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
