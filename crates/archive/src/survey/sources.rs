//! Describes a backup as the sources of a disaster recovery, so that it can be compared with the members' logs.
//!
//! A *lineage* is one uninterrupted history of a cluster. It has *bases* (full backups) and a log of *chunks*, whose end
//! is the *tip*. It is *open* until a successor closes it. Only the metadata of a base and a few chunks are downloaded,
//! so corruption elsewhere is found only by the restore.
//!
//! Invariants:
//!
//! - An intact source ends at the last entry that can be reached from a base, which may be before the tip.
//! - A lineage that needs another key is an error, and not a missing source. It may have the newest writes.

use std::time::UNIX_EPOCH;

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Condition, Data, FirstBackup, LogSummary, Source, SourceId, Successor, Upload};
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::{EntryId, Index};

use super::inventory::Inventory;
use super::spans::follow_log;
use crate::archive::{Archive, Base, LogListing, Tip, bytes_of};
use crate::bucket::Object;
use crate::error::{ArchiveError, Damage, or_damage, or_unreadable};
use crate::names::{Lineage, NUMBER_LIMIT};
use crate::objects::{BaseEnd, LogChunk};

impl Archive {
    /// Describes the latest state of each open lineage and of the newest restorable one, newest first. An open lineage
    /// without a usable full backup is [`Condition::Corrupt`].
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read, or the keys cannot decrypt those lineages.
    #[doc(hidden)]
    pub fn sources(&self) -> Result<Vec<Source>, ArchiveError> {
        let lineages = self.lineages()?;
        self.sources_among(&lineages, &self.tips(&lineages)?)
    }

    pub(super) fn sources_among(
        &self,
        lineages: &[Lineage],
        tips: &[Tip],
    ) -> Result<Vec<Source>, ArchiveError> {
        let mut sources: Vec<Source> = Vec::new();
        for &lineage in lineages.iter().rev() {
            let tip = tips.iter().find(|tip| tip.lineage == lineage);
            let is_open = tip.is_some_and(|tip| tip.is_open);
            let has_restorable = sources.iter().any(|it| it.data.condition == Condition::Intact);
            if has_restorable && !is_open {
                self.account_for(lineage, tip, &mut sources)?;
                continue;
            }

            if let Some(Err(error)) = tip.map(|tip| &tip.newest_readable)
                && !matches!(error, ArchiveError::Damaged(_))
            {
                return Err(error.clone());
            }
            let open_end = tip.and_then(Tip::object).filter(|_| is_open);
            let mut data = self
                .latest_state(lineage, tip)?
                .or_else(|| open_end.map(unrestorable));
            if let Some((data, chunk)) = data.as_mut().zip(tip.and_then(Tip::object)) {
                data.is_replaced = chunk.successor.is_some();
                data.upload = Some(Upload {
                    cluster: chunk.writer.cluster,
                    last: chunk.last(),
                    addresses: chunk.addresses.clone(),
                });
            }
            let id = SourceId::Backup(Some(lineage.0));
            sources.extend(data.map(|data| Source { id, data }));
        }
        if let Some(mut successor) = restored_successor(tips) {
            let has_base = sources
                .iter()
                .any(|it| it.id == successor.id && it.data.is_restorable());
            if !has_base {
                // A takeover would mistake entries that no source shows for an objection.
                if let Some(position) = sources.iter().position(|source| source.id == successor.id) {
                    successor.data.upload = sources.remove(position).data.upload;
                }
                sources.insert(0, successor);
            }
        }
        Ok(sources)
    }

    /// Reports how far `cluster` is from having a backup here. Downloads one chunk of each lineage.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read.
    #[doc(hidden)]
    pub fn first_backup_of(&self, cluster: ClusterId) -> Result<FirstBackup, ArchiveError> {
        let tips = self.tips(&self.lineages()?)?;
        let is_own =
            |tip: &&Tip| tip.is_open && tip.object().is_some_and(|chunk| chunk.writer.cluster == cluster);
        let Some(tip) = tips.iter().find(is_own) else {
            return Ok(FirstBackup::Uploading(0));
        };
        let bases = self.bases(tip.lineage)?;
        if bases.iter().any(|base| base.end().is_ok()) {
            return Ok(FirstBackup::Restorable);
        }
        Ok(FirstBackup::Uploading(bases.iter().map(Base::bytes).sum()))
    }

    /// True if the keys decrypt the first chunk or a base of a lineage that `cluster` has written.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read.
    #[doc(hidden)]
    pub fn has_readable_object_of(&self, cluster: ClusterId) -> Result<bool, ArchiveError> {
        for lineage in self.lineages()?.into_iter().rev() {
            let first = Object::unlisted(lineage.log_object(0), 0);
            let chunk = or_unreadable(&first.name, self.reading([&first]).next_as(LogChunk::decode))?;
            if chunk.is_ok_and(|chunk| chunk.writer.cluster == cluster) {
                return Ok(true);
            }
            for base in self.bases(lineage)?.into_iter().filter(Base::is_finished) {
                if or_unreadable("", self.base_end(&base))?.is_ok_and(|end| end.cluster == cluster) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the ancestry that the cluster of a lineage has recorded.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read.
    #[doc(hidden)]
    pub fn ancestry(&self, lineage: u64) -> Result<Ancestry, ArchiveError> {
        let base = or_unreadable("", self.newest_usable_base(Lineage(lineage)))?;
        Ok(base
            .ok()
            .flatten()
            .map(|(_, end)| end.ancestry)
            .unwrap_or_default())
    }

    /// Makes the cluster of a closed lineage an ancestor of the `later` ones. Only a successor can take over a backup
    /// location, but the successors of earlier releases have not recorded their ancestry.
    fn account_for(
        &self,
        lineage: Lineage,
        tip: Option<&Tip>,
        later: &mut [Source],
    ) -> Result<(), ArchiveError> {
        let Some(cluster) = tip.and_then(Tip::object).map(|chunk| chunk.writer.cluster) else {
            return Ok(());
        };
        for Source { data, .. } in later {
            // A recorded ancestry is more precise, because the recovery may not have seen this backup.
            if data.cluster() == Some(cluster) || data.ancestry.ancestors.contains_key(&cluster) {
                continue;
            }
            // The key of a closed lineage may have been retired. The clusters are then still known to be related.
            let earlier = or_unreadable("", self.latest_state(lineage, tip))?.ok().flatten();
            let earlier = earlier.unwrap_or_default();
            data.ancestry
                .add(cluster, earlier.last().unwrap_or_default(), &earlier.ancestry);
        }
        Ok(())
    }

    /// Returns `None` if the lineage has no usable base.
    pub(super) fn latest_state(
        &self,
        lineage: Lineage,
        tip: Option<&Tip>,
    ) -> Result<Option<Data>, ArchiveError> {
        let Some((base, end)) = self.newest_usable_base(lineage)? else {
            return Ok(None);
        };
        let log = self.log(lineage, base.name.log.object..NUMBER_LIMIT)?;
        let mut inventory = Inventory::new(lineage, vec![base.clone()], log, tip);
        let reach = follow_log(self, &base, end.cluster, &mut inventory)?;
        if let Some(error) = inventory.damage.iter().find_map(Damage::key_error) {
            return Err(error);
        }
        inventory.log.retain(|&number, _| number < reach.next_chunk);

        let mut entries = Vec::new();
        if reach.last_index > end.meta.id.index {
            entries = self.entries_ending_at(reach.last_index, &inventory.log, end.cluster)?;
        }
        let last = entries.last().copied().unwrap_or(end.meta.id);
        entries.dedup_by_key(|entry| entry.term);

        let mut data = Data::default();
        data.log = Some(LogSummary {
            cluster: end.cluster,
            last,
            // Only committed entries are uploaded.
            committed: last.index,
            term_starts: entries,
        });
        data.ancestry = end.ancestry;
        data.revision = Some(reach.point.revision);
        // The tip shows that the cluster is running even if a lost chunk makes it unreachable.
        data.current_at = tip
            .and_then(Tip::object)
            .and_then(|chunk| chunk.as_of.duration_since(UNIX_EPOCH).ok());
        // A restore replays into a scratch directory, and then copies the result.
        let bytes = base.bytes().saturating_add(bytes_of(inventory.log.values()));
        data.required_bytes = bytes.saturating_mul(2);
        Ok(Some(data))
    }

    fn newest_usable_base(&self, lineage: Lineage) -> Result<Option<(Base, BaseEnd)>, ArchiveError> {
        for base in self.bases(lineage)?.into_iter().rev().filter(Base::is_finished) {
            if let Ok(end) = or_damage(self.own_base_end(&base))? {
                return Ok(Some((base, end)));
            }
        }
        Ok(None)
    }

    /// Returns the IDs of the entries in the chunk whose last entry is at `index`.
    ///
    /// An idle cluster appends thousands of chunks without entries, which record no term. Hence the binary search.
    fn entries_ending_at(
        &self,
        index: Index,
        log: &LogListing,
        cluster: ClusterId,
    ) -> Result<Vec<EntryId>, ArchiveError> {
        let mut candidates = Vec::from_iter(log.values());
        let mut damage = None;
        while !candidates.is_empty() {
            let middle = candidates.len() / 2;
            match self.log_object(candidates.remove(middle))? {
                Err(found) => damage = Some(found),
                Ok(chunk) if chunk.writer.cluster != cluster => {}
                Ok(chunk) if chunk.last() < index => drop(candidates.drain(..middle)),
                Ok(chunk) if chunk.after >= index => candidates.truncate(middle),
                Ok(chunk) => return Ok(chunk.entries.iter().map(|entry| entry.id).collect()),
            }
        }
        Err(damage.map_or_else(
            || ArchiveError::NotKept(format!("log entry {index}")),
            ArchiveError::from,
        ))
    }
}

/// Describes a lineage without a base. A recovery must report its writes as lost, and not reuse its revisions.
pub(super) fn unrestorable(chunk: &LogChunk) -> Data {
    let mut data = Data::default();
    data.condition = Condition::Corrupt;
    data.revision = Some(chunk.reached().revision.max(chunk.highest_before));
    data
}

/// Describes the cluster that has just taken over after an automatic restore, as it is known without a base. `tips` is
/// sorted newest first.
fn restored_successor(tips: &[Tip]) -> Option<Source> {
    let newest = tips.first()?;
    let chunk = newest.object()?;
    let mut latest_chunks = tips.iter().take(2).filter_map(Tip::object);
    let named_cluster = |chunk: &LogChunk| match chunk.successor? {
        Successor::Cluster(cluster) => Some(cluster),
        Successor::Recovery(_) => None,
    };
    let closing = latest_chunks.find(|chunk| named_cluster(chunk).is_some())?;
    let cluster = named_cluster(chunk).unwrap_or(chunk.writer.cluster);
    let lineage = closing.closed_for?.max(newest.lineage);
    // The original cluster was only unreachable, and has started the next lineage itself.
    if cluster == closing.writer.cluster {
        return None;
    }

    let mut data = Data::default();
    data.condition = Condition::Corrupt;
    data.revision = Some(Tip::highest_revision(tips));
    data.log = Some(LogSummary {
        cluster,
        ..LogSummary::default()
    });
    data.ancestry = Ancestry::default().of_successor(closing.writer.cluster, EntryId::ZERO);
    Some(Source {
        id: SourceId::Backup(Some(lineage.0)),
        data,
    })
}
