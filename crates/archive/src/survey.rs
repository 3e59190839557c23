//! Finds out which spans of history an archive can restore, from its listings or by reading every object.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::SystemTime;

use quorate_raft::Index;

use crate::archive::{Archive, Base, LogListing, Meter, Tip, Watch, bytes_of};
use crate::error::{ArchiveError, Damage, or_unreadable};
use crate::names::{Lineage, NUMBER_LIMIT, OBJECTS_IN_A_FOLDER};
use crate::objects::{LogObject, Point};
use crate::provenance::Provenance;

/// A report of the restorable and unrecoverable revision ranges in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survey {
    /// The restorable revision ranges, oldest first.
    pub spans: Vec<Span>,
    /// The corrupt or missing objects. Only the first of several consecutive missing objects is listed. Objects
    /// that the supplied keys cannot decrypt are reported once per lineage.
    pub damage: Vec<Damage>,
    /// The revision ranges that cannot be restored, because of the objects in `damage` or because a lineage has log
    /// entries but no full backup.
    pub losses: Vec<Loss>,
    /// The gaps between consecutive lineages. Any writes made during a gap were never backed up.
    pub gaps: Vec<Loss>,
    /// The numbers of the lineages that have not been superseded. If there is more than one, restoring the latest
    /// state requires selecting a lineage.
    pub open: Vec<u64>,
    /// The number of objects in the backup.
    pub objects: u64,
    /// The total size of all objects, in bytes.
    pub bytes: u64,
}

/// A contiguous range of revisions that can all be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// The number of the backup lineage (timeline) that the range belongs to.
    pub lineage: u64,
    /// The ID of the cluster that wrote the backup.
    pub cluster: u64,
    /// The earliest restore point in the range.
    pub first: Point,
    /// The latest restore point in the range.
    pub last: Point,
    /// The latest time at which `last` is known to have been the cluster's current state.
    pub until: SystemTime,
    /// The number of full backups in the range.
    pub bases: u64,
}

/// A range of revisions that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The number of the backup lineage (timeline) that the range belongs to.
    pub lineage: u64,
    /// The last usable restore point before the range, if any.
    pub after: Option<Point>,
    /// The first usable restore point after the range, if any.
    pub before: Option<Point>,
}

/// The objects of a lineage, without those that are known to be damaged.
struct Contents {
    lineage: Lineage,
    /// The finished bases, each with whether it is sound.
    bases: Vec<(Base, bool)>,
    log: LogListing,
    /// The entries in each log object. Only a verification knows them.
    extents: BTreeMap<u64, Extent>,
    /// The number after that of the last log object, damaged or not.
    end: u64,
    /// The last entry of the log, and the last time at which that was the latest.
    tip: Option<(Index, SystemTime)>,
    /// True if the lineage has entries but no base, and neither a first upload in progress nor expiry explains that.
    lacks_base: bool,
    damage: Vec<Damage>,
}

/// The range of entries in a log object.
#[derive(Clone, Copy)]
struct Extent {
    after: Index,
    last: Index,
    reached: Point,
}

impl Contents {
    /// Follows consecutive log objects from the number `from`, and advances `last` and `point` over those that were read.
    /// Returns the number of the first object that is missing or skips entries.
    fn follow(&mut self, from: u64, last: &mut Index, point: &mut Point) -> u64 {
        let mut number = from;
        while let Some(listed) = self.log.get(&number) {
            if let Some(extent) = self.extents.get(&number) {
                if extent.after > *last {
                    // The object stays in the log, because it may continue a later base.
                    self.damage.push(Damage::new(
                        &listed.name,
                        "is not contiguous with the preceding log chunk",
                    ));
                    break;
                }
                *last = extent.last.max(*last);
                if extent.reached.index > point.index {
                    *point = extent.reached;
                }
            }
            number += 1;
        }
        number
    }
}

impl Archive {
    /// Lists the restorable revision ranges. This method relies on object names and reads only a few objects, so it
    /// detects missing objects but can miss corruption.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read, or if the supplied keys cannot decrypt any
    /// restorable data.
    pub fn list(&self) -> Result<Survey, ArchiveError> {
        self.list_of(&self.lineages()?)
    }

    pub(crate) fn list_of(&self, lineages: &[Lineage]) -> Result<Survey, ArchiveError> {
        let (contents, survey) = self.contents(lineages)?;
        self.survey(contents, survey)
    }

    /// Like [`Self::list`], but downloads and verifies every object.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::list`], and an error if `watch` cancels the operation. Corruption is
    /// reported in [`Survey::damage`], not as an error.
    pub fn verify(&self, watch: &mut Watch<'_>) -> Result<Survey, ArchiveError> {
        let (mut all, survey) = self.contents(&self.lineages()?)?;
        if all.iter().all(|contents| contents.tip.is_none()) {
            // Report a wrong key file before downloading the whole backup.
            self.list()?;
        }
        let mut meter = Meter::new(survey.bytes, watch);
        for contents in &mut all {
            self.read_all(contents, &mut meter)?;
            self.forget_expired(contents)?;
        }
        self.survey(all, survey)
    }

    fn contents(&self, lineages: &[Lineage]) -> Result<(Vec<Contents>, Survey), ArchiveError> {
        let (mut all, mut survey) = (Vec::<Contents>::new(), Survey::default());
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
            all.push(Contents {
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

    fn read_all(&self, contents: &mut Contents, meter: &mut Meter<'_, '_>) -> Result<(), ArchiveError> {
        // The cluster of each readable base, by the number of its first log object.
        let mut starts = BTreeMap::new();
        for (base, is_sound) in &mut contents.bases {
            let read = self.base_end(base).and_then(|end| {
                self.read_parts(base, |object, _| meter.count(object))?;
                starts.insert(base.name.log.object, end.cluster);
                Ok(())
            });
            if let Err(damage) = or_unreadable(base.label(), read)? {
                *is_sound = false;
                contents.damage.push(damage);
            }
        }
        let mut reading = self.reading(contents.log.values());
        let mut provenance = None;
        for (number, listed) in std::mem::take(&mut contents.log) {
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
                    contents.extents.insert(number, extent);
                    contents.log.insert(number, listed);
                }
                Err(damage) => contents.damage.push(damage),
            }
        }
        Ok(())
    }

    /// Leaves out what a running cluster has deleted while it was being read.
    fn forget_expired(&self, contents: &mut Contents) -> Result<(), ArchiveError> {
        let mut present = self.bases(contents.lineage)?;
        present.retain(Base::is_finished);
        let present: BTreeSet<_> = present.iter().map(|base| base.name).collect();
        let is_present = |(base, _): &(Base, bool)| present.contains(&base.name);
        let (kept, gone): (Vec<_>, Vec<_>) = std::mem::take(&mut contents.bases)
            .into_iter()
            .partition(is_present);
        let firsts = kept.iter().map(|(base, _)| base.name.log.object);
        let needed = firsts.min().unwrap_or(NUMBER_LIMIT);
        contents.bases = kept;
        contents.damage.retain(|damage| {
            let mut objects = gone.iter().flat_map(|(base, _)| base.pieces.values());
            let number = contents.lineage.parse_log_object(&damage.object);
            number.is_none_or(|number| number >= needed || number + 1 == contents.end)
                && !objects.any(|it| it.name == damage.object)
        });
        Ok(())
    }

    fn survey(&self, all: Vec<Contents>, mut survey: Survey) -> Result<Survey, ArchiveError> {
        for mut contents in all {
            self.add_spans(&mut contents, &mut survey)?;
            // One missing key can affect thousands of objects.
            let (locked, damaged): (Vec<_>, Vec<_>) =
                contents.damage.into_iter().partition(Damage::is_key_mismatch);
            survey.damage.extend(damaged);
            survey.damage.extend(locked.into_iter().take(1));
        }
        if survey.spans.is_empty()
            && let Some(error) = survey.damage.iter().find_map(Damage::key_error)
        {
            return Err(error);
        }
        for (earlier, later) in survey.spans.iter().zip(survey.spans.iter().skip(1)) {
            let is_apart = match earlier.cluster == later.cluster {
                true => later.first.revision > earlier.last.revision.saturating_add(1),
                false => later.first.time > earlier.until,
            };
            if is_apart && earlier.lineage < later.lineage && !survey.open.contains(&earlier.lineage) {
                let (lineage, after, before) = (later.lineage, Some(earlier.last), Some(later.first));
                survey.gaps.push(Loss {
                    lineage,
                    after,
                    before,
                });
            }
        }
        survey.damage.sort_by(|a, b| a.object.cmp(&b.object));
        survey.damage.dedup();
        Ok(survey)
    }

    /// A span begins with a sound base, and ends where the log first lacks an object that no later base bridges.
    fn add_spans(&self, contents: &mut Contents, survey: &mut Survey) -> Result<(), ArchiveError> {
        let (lineage, bases) = (contents.lineage.0, std::mem::take(&mut contents.bases));
        // The present span, and the number of the first log object that is not in it.
        let mut open: Option<(Span, u64)> = None;
        for (number, (base, _)) in bases.iter().enumerate().filter(|(_, (_, is_sound))| *is_sound) {
            let (first, from) = (base.name.point, base.name.log.object);
            if let Some((span, end)) = &mut open
                && from <= *end
                && base.end().is_ok()
                && first.index <= span.last.index
            {
                span.bases += 1;
                if first.index == span.last.index {
                    span.until = span.until.max(first.time);
                }
                continue;
            }
            let cluster = match or_unreadable(base.label(), self.base_end(base))? {
                Ok(end) => end.cluster.0,
                Err(damage) => {
                    contents.damage.push(damage);
                    continue;
                }
            };
            let (end, last, until) = self.run_from(from, first, contents)?;
            let mut span = Span {
                lineage,
                cluster,
                first,
                last,
                until,
                bases: 1,
            };
            match open {
                Some((earlier, _)) if first.revision <= earlier.last.revision.saturating_add(1) => {
                    (span.first, span.last, span.bases) =
                        (earlier.first, last.max(earlier.last), earlier.bases + 1);
                }
                // A base that was finished after the log was listed is no loss.
                Some((earlier, end)) if end >= contents.end => survey.spans.push(earlier),
                None if number == 0 => {}
                Some(_) | None => {
                    let (after, before) = (open.map(|(span, _)| span.last), Some(first));
                    survey.losses.push(Loss {
                        lineage,
                        after,
                        before,
                    });
                    survey.spans.extend(open.map(|(span, _)| span));
                }
            }
            open = Some((span, end));
        }
        let after = open.map(|(span, _)| span.last);
        if open.map_or(!bases.is_empty() || contents.lacks_base, |(_, end)| {
            end < contents.end
        }) {
            survey.losses.push(Loss {
                lineage,
                after,
                before: None,
            });
        }
        survey.spans.extend(open.map(|(span, _)| span));
        Ok(())
    }

    /// Follows the log from a base as a restore does. Returns the first number that it cannot pass, the last point, and
    /// the last time at which that was the latest.
    fn run_from(
        &self,
        mut from: u64,
        base: Point,
        contents: &mut Contents,
    ) -> Result<(u64, Point, SystemTime), ArchiveError> {
        let (mut last, mut point, mut until) = (base.index, base, base.time);
        loop {
            let run = from..contents.follow(from, &mut last, &mut point);
            let mut end = from;
            if let Some((number, object)) = self.first_sound(run.rev(), contents)? {
                (end, last) = (number + 1, last.max(object.last()));
                until = if object.last() > base.index {
                    object.as_of
                } else {
                    until.max(object.as_of)
                };
                if object.reached().index > point.index {
                    point = object.reached();
                }
            }
            let later = Vec::from_iter(contents.log.range(end..).map(|(number, _)| *number));
            match self.first_sound(later, contents)? {
                Some((number, object)) if object.after <= last => from = number,
                Some(_) | None => {
                    // An idle cluster's base can follow its last heartbeat, and has the time of an older snapshot.
                    let tip = contents.tip.filter(|(index, _)| *index == last);
                    return Ok((end, point, tip.map_or(until, |(_, as_of)| until.max(as_of))));
                }
            }
        }
    }

    /// The first of these listed objects that can be read. The damaged ones before it are taken out of the log.
    fn first_sound(
        &self,
        numbers: impl IntoIterator<Item = u64>,
        contents: &mut Contents,
    ) -> Result<Option<(u64, LogObject)>, ArchiveError> {
        for number in numbers {
            let listed = &contents.log[&number];
            match or_unreadable(&listed.name, self.reading([listed]).next_as(LogObject::decode))? {
                Ok(object) => return Ok(Some((number, object))),
                Err(damage) => {
                    contents.log.remove(&number);
                    contents.damage.push(damage);
                }
            }
        }
        Ok(None)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "backup lineage {} cannot be restored", self.lineage)?;
        match (self.after, self.before) {
            (Some(after), Some(before)) => write!(f, " to any point between {after} and {before}"),
            (Some(after), None) => write!(f, " to any point after {after}"),
            (None, Some(before)) => write!(f, " to any point before {before}"),
            (None, None) => write!(f, " to any point"),
        }
    }
}
