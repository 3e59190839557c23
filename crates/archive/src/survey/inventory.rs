//! Collects the usable objects of each lineage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use quorate_raft::Index;

use super::Survey;
use crate::archive::{Archive, Base, LogListing, ProgressMeter, Tip, bytes_of};
use crate::error::{ArchiveError, Damage, or_unreadable};
use crate::names::{Lineage, NUMBER_LIMIT, OBJECTS_IN_A_FOLDER};
use crate::objects::{LogObject, Point};
use crate::provenance::Provenance;

/// The objects of a lineage, without those that are known to be damaged.
pub(super) struct Inventory {
    pub(super) lineage: Lineage,
    /// The finished bases, each with whether it is sound.
    pub(super) bases: Vec<(Base, bool)>,
    pub(super) log: LogListing,
    /// The entries in each log object. Only a verification knows them.
    pub(super) extents: BTreeMap<u64, Extent>,
    /// The number after that of the last log object, damaged or not.
    pub(super) end: u64,
    /// The last entry of the log, and the last time at which that was the latest.
    pub(super) tip: Option<(Index, SystemTime)>,
    /// True if the lineage has entries but no base, and neither a first upload in progress nor expiry explains that.
    pub(super) lacks_base: bool,
    pub(super) damage: Vec<Damage>,
}

/// The range of entries in a log object.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    pub(super) after: Index,
    pub(super) last: Index,
    pub(super) reached: Point,
}

impl Archive {
    pub(super) fn inventory(&self, lineages: &[Lineage]) -> Result<(Vec<Inventory>, Survey), ArchiveError> {
        let (mut all, mut survey) = (Vec::<Inventory>::new(), Survey::default());
        let tips = self.tips(lineages)?;
        let open = tips.iter().rev().filter(|tip| tip.is_open);
        survey.open.extend(open.map(|tip| tip.lineage.0));
        for &lineage in lineages {
            // Expiry deletes a base before its log. Listing the log first keeps expired objects from looking lost.
            let mut log = self.log(lineage, 0..NUMBER_LIMIT)?;
            let bases = self.bases(lineage)?;
            let objects = log
                .values()
                .chain(bases.iter().flat_map(|base| base.pieces.values()));
            survey.objects += objects.clone().count() as u64;
            survey.bytes = survey.bytes.saturating_add(bytes_of(objects));
            let end = log.last_key_value().map_or(0, |(number, _)| number + 1);
            let finished = bases.into_iter().filter(Base::is_finished);
            let bases = Vec::from_iter(finished.map(|base| (base, true)));
            let is_excused = match lineages.last() == Some(&lineage) {
                // A folder of objects takes half an hour, and object 1 stays until a base has expired.
                true => end <= OBJECTS_IN_A_FOLDER && log.contains_key(&1),
                false => all.iter().all(|earlier| earlier.bases.is_empty()),
            };
            let lacks_base = bases.is_empty() && end > 1 && !is_excused;
            let needed = bases.iter().map(|(base, _)| base.name.log.object).min();
            // The last object tells whose the lineage is, and until when it was current.
            log.retain(|number, _| *number >= needed.unwrap_or(end) || number + 1 == end);
            let after_objects = needed.into_iter().chain(log.keys().map(|number| number + 1));
            let missing = after_objects.filter(|number| *number < end && !log.contains_key(number));
            let damage = missing
                .map(|number| Damage::missing(&lineage.log_object(number)))
                .collect();
            let tip = tips.iter().find(|tip| tip.lineage == lineage);
            all.push(Inventory {
                lineage,
                tip: tip.and_then(Tip::object).map(|it| (it.last(), it.as_of)),
                bases,
                log,
                extents: BTreeMap::new(),
                end,
                lacks_base,
                damage,
            });
        }
        Ok((all, survey))
    }

    pub(super) fn read_all(
        &self,
        inventory: &mut Inventory,
        meter: &mut ProgressMeter<'_, '_>,
    ) -> Result<(), ArchiveError> {
        // The cluster of each readable base, by the number of its first log object.
        let mut starts = BTreeMap::new();
        for (base, is_sound) in &mut inventory.bases {
            let read = self.base_end(base).and_then(|end| {
                self.read_parts(base, |object, _| meter.count(object))?;
                starts.insert(base.name.log.object, end.cluster);
                Ok(())
            });
            if let Err(damage) = or_unreadable(base.label(), read)? {
                *is_sound = false;
                inventory.damage.push(damage);
            }
        }
        let mut reading = self.reading(inventory.log.values());
        let mut provenance = None;
        for (number, listed) in std::mem::take(&mut inventory.log) {
            while let Some(start) = starts.first_entry().filter(|start| *start.key() <= number) {
                provenance = Some(Provenance::new(start.remove()));
            }
            let mut read = or_unreadable(&listed.name, reading.next_as(LogObject::decode))?;
            if let Some(provenance) = &mut provenance {
                read = read.and_then(|object| provenance.admit(&listed.name, object));
            }
            meter.count(&listed)?;
            match read {
                Ok(object) => {
                    let extent = Extent {
                        after: object.after,
                        last: object.last(),
                        reached: object.reached(),
                    };
                    inventory.extents.insert(number, extent);
                    inventory.log.insert(number, listed);
                }
                Err(damage) => inventory.damage.push(damage),
            }
        }
        Ok(())
    }

    /// Leaves out what a running cluster has deleted while it was being read.
    pub(super) fn forget_expired(&self, inventory: &mut Inventory) -> Result<(), ArchiveError> {
        let mut present = self.bases(inventory.lineage)?;
        present.retain(Base::is_finished);
        let present: BTreeSet<_> = present.iter().map(|base| base.name).collect();
        let is_present = |(base, _): &(Base, bool)| present.contains(&base.name);
        let (kept, gone): (Vec<_>, Vec<_>) = std::mem::take(&mut inventory.bases)
            .into_iter()
            .partition(is_present);
        let firsts = kept.iter().map(|(base, _)| base.name.log.object);
        let needed = firsts.min().unwrap_or(NUMBER_LIMIT);
        inventory.bases = kept;
        inventory.damage.retain(|damage| {
            let mut objects = gone.iter().flat_map(|(base, _)| base.pieces.values());
            let number = inventory.lineage.parse_log_object(&damage.object);
            number.is_none_or(|number| number >= needed || number + 1 == inventory.end)
                && !objects.any(|it| it.name == damage.object)
        });
        Ok(())
    }
}
