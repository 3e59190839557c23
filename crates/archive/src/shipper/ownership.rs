//! Decides which lineage a leader may write to.

use super::*;

impl Shipper {
    /// The lineage that a new one would replace, if any. It fails if none may begin.
    pub(super) fn lineage_to_replace<'a>(
        &mut self,
        tips: &'a [Tip],
        own: &[(&'a Tip, Comparison)],
        source: &Source<'_>,
    ) -> Result<Option<&'a Tip>, ArchiveError> {
        let Some(newest) = tips.first() else {
            return Ok(None);
        };
        let (_, object) = newest.sound.as_ref().map_err(Clone::clone)?;
        let damaged = own
            .iter()
            .find(|(tip, it)| tip.is_open && *it == Comparison::Equal);
        let tip = match damaged.or(own.first()) {
            Some((tip, Comparison::Equal)) => return Ok(Some(tip)),
            Some((tip, Comparison::Unknown)) => tip,
            Some((tip, Comparison::Lacking)) => {
                // A deposed leader lacks entries too. But none of its entries conflicts, and it soon stops leading.
                self.refusals = self.refusals.map(|count| count + 1);
                let differs = self.diverged == Some(tip.lineage);
                let is_overtaken = self
                    .refusals
                    .is_some_and(|count| differs || count > DEPOSED_LEADER_REFUSALS);
                return is_overtaken.then_some(None).ok_or(ArchiveError::Diverged);
            }
            None => {
                let tip = source
                    .predecessor
                    .and_then(|predecessor| predecessor_tip(predecessor, tips));
                tip.ok_or(ArchiveError::OtherCluster(object.writer.cluster.0))?
            }
        };
        if let Some(object) = tip.object().filter(|_| tip.is_open) {
            self.await_lease_expiry((tip.lineage, tip.last), object, source)?;
        }
        Ok(Some(tip))
    }

    /// Fails until the object at `end` has been the last one for its lease.
    pub(super) fn await_lease_expiry(
        &mut self,
        end: (Lineage, u64),
        object: &LogObject,
        source: &Source<'_>,
    ) -> Result<(), ArchiveError> {
        let seen = self.watched.filter(|(watched, _)| *watched == end);
        let since = seen.map(|(_, since)| since.unwrap_or(source.now));
        self.watched = Some((end, since));
        let lease = object.lease.unwrap_or(self.policy.lease());
        since
            .is_some_and(|since| source.now.saturating_sub(since) >= lease)
            .then_some(())
            .ok_or(ArchiveError::Waiting(lease.as_secs()))
    }

    pub(super) fn compare(
        &mut self,
        lineage: Lineage,
        object: &LogObject,
        source: &Source<'_>,
    ) -> Result<Comparison, ArchiveError> {
        if object.last() > source.stored {
            return Ok(Comparison::Lacking);
        }
        let own = read_recent(source.log, object.last())?;
        let (own, theirs) = (own.sums(), object.recent.sums());
        if !theirs.is_empty() && own.starts_with(theirs) {
            return Ok(Comparison::Equal);
        }
        if own.iter().zip(theirs).any(|(own, theirs)| own != theirs) {
            self.diverged = self.diverged.max(Some(lineage));
            return Ok(Comparison::Lacking);
        }
        Ok(match self.diverged == Some(lineage) {
            true => Comparison::Lacking,
            false => Comparison::Unknown,
        })
    }
}

/// A predecessor's newest lineage, unless it has begun or grown since the restore, or has another successor.
fn predecessor_tip(predecessor: Predecessor, tips: &[Tip]) -> Option<&Tip> {
    let is_its = |tip: &&Tip| {
        tip.predecessor()
            .is_some_and(|it| it.cluster == predecessor.cluster)
    };
    let tip = tips.iter().find(is_its)?;
    // A successor may have failed between closing it and beginning the next one.
    let is_vacant = tip
        .object()?
        .closed_for
        .is_some_and(|next| tips[0].lineage < next);
    let is_unchanged = predecessor.end.is_none_or(|(lineage, last)| {
        lineage == tip.lineage.0 && tip.last <= last.saturating_add(is_vacant.into())
    });
    (is_unchanged && (tip.is_open || is_vacant)).then_some(tip)
}

/// The number of refused steps that a leader may make after it was replaced. With their pauses they take 15 seconds.
const DEPOSED_LEADER_REFUSALS: u32 = 7;
