//! The rule for taking over another cluster's backup. It is the same for every kind of restore and recovery.
//!
//! **A cluster may close another cluster's lineage only if it descends from that cluster, and that cluster has
//! stopped.** There are two ways to know that it has stopped:
//!
//! | Evidence | Wait |
//! |---|---|
//! | It is [fenced](crate::placement), because this cluster's members run in its place. | None |
//! | Its lineage still ends where it did when this cluster was created. | One lease, since it may only be idle |
//!
//! An operator's confirmation is not evidence, because a drill is confirmed in the same way. The recorded end is
//! durable and never advances. Once the original has written again, no later silence lets a copy take over.

use quorate_node::codec::frame::ClusterId;
use quorate_node::storage::ancestry::Ancestry;
use quorate_node::storage::predecessor::Predecessor;

use crate::archive::Tip;
use crate::objects::LogChunk;
use crate::placement::Placement;

/// What a cluster knows about the clusters from which it descends.
#[derive(Clone, Debug, Default)]
pub(crate) struct Succession {
    pub(crate) predecessor: Option<Predecessor>,
    pub(crate) ancestry: Ancestry,
    /// The lineage and its last chunk number when a leader first saw it. This stands in for [`Predecessor::end`] if
    /// the cluster's data did not come from that lineage.
    pub(crate) first_seen_end: Option<(u64, u64)>,
    /// The members that are running in this cluster.
    pub(crate) running: Placement,
}

/// What a lineage shows about the cluster that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Original {
    /// It cannot have a leader.
    Fenced,
    /// It has written nothing since the recorded end.
    Silent,
    /// No end is recorded. The caller records the current one as [`Succession::first_seen_end`].
    FirstSeen,
    /// It has written since this cluster was created, or has another successor. This cluster is a copy.
    Continued,
}

impl Succession {
    /// Returns the lineage that this cluster would replace. `tips` is sorted newest first.
    pub(super) fn inherited_tip<'a>(&self, tips: &'a [Tip]) -> Option<&'a Tip> {
        let newest = tips.first()?;
        // An automatic restore closes the lineage in advance, and any successor can crash before it starts its own.
        // Any other closed lineage already has a successor.
        let lacks_successor = |tip: &&Tip| {
            let closed_for = tip.object().and_then(|chunk| chunk.closed_for);
            tip.is_open || closed_for.is_some_and(|successor| newest.lineage < successor)
        };

        // Only the predecessor's newest lineage counts: an old one stays unchanged while it writes to a newer one.
        let of_predecessor = tips.iter().find(|tip| {
            tip.object()
                .is_some_and(|chunk| self.predecessor_in(chunk).is_some())
        });
        // A recovery can replace several clusters, for example if it fills a staging cluster with production's data.
        let is_replaced = newest
            .object()
            .is_some_and(|chunk| self.ancestry.replaces(owner(chunk)));
        let mut candidates = of_predecessor.into_iter().chain(is_replaced.then_some(newest));
        candidates.find(lacks_successor)
    }

    /// Evaluates the result of [`Self::inherited_tip`] for the cluster `own`.
    pub(super) fn original(&self, own: ClusterId, tip: &Tip) -> Original {
        let chunk = tip.object().expect("an inherited tip is readable");
        // An older chunk may predate a membership change, and a closing chunk does not show where the successor runs.
        let current = tip.last_chunk().filter(|_| tip.is_open);
        let is_fenced = current.is_some_and(|chunk| chunk.voters.is_fenced_by(&self.running));
        // An automatic restore has applied this rule before it closed the lineage.
        if is_fenced || chunk.restored_as == Some(own) {
            return Original::Fenced;
        }

        let restored_end = self.predecessor_in(chunk).and_then(|predecessor| predecessor.end);
        let Some((lineage, last)) = restored_end.or(self.first_seen_end) else {
            // Any amount of time can pass between a recovery and its first leader.
            let accounted = self.ancestry.ancestors.get(&chunk.writer.cluster);
            let has_later_entries = accounted.is_some_and(|accounted| chunk.last() > accounted.index);
            // A lagging survivor also lacks entries, if it was recovered while the backup was unreachable. It keeps its
            // address, unlike a drill.
            let is_elsewhere = chunk.voters.is_away_from(&self.running.addresses);
            return if has_later_entries && is_elsewhere {
                Original::Continued
            } else {
                Original::FirstSeen
            };
        };

        // A closing chunk may be this cluster's own, unless it names another successor.
        let closing_chunks = u64::from(!tip.is_open && chunk.restored_as.is_none());
        if tip.lineage.0 == lineage && tip.last <= last.saturating_add(closing_chunks) {
            Original::Silent
        } else {
            Original::Continued
        }
    }

    /// Returns the predecessor, if `chunk` is from its lineage.
    fn predecessor_in(&self, chunk: &LogChunk) -> Option<Predecessor> {
        self.predecessor
            .filter(|predecessor| [chunk.writer.cluster, owner(chunk)].contains(&predecessor.cluster))
    }
}

/// An automatically restored cluster owns the location even if it was lost before it started a lineage.
fn owner(chunk: &LogChunk) -> ClusterId {
    chunk.restored_as.unwrap_or(chunk.writer.cluster)
}
