//! Finds out which spans of history an archive can restore, from its listings or by reading every object.

use std::collections::BTreeSet;
use std::fmt;

use crate::archive::{Archive, Base, LogListing, Meter, Watch, bytes_of};
use crate::error::{ArchiveError, Damage, or_damage};
use crate::names::{Lineage, MOST};
use crate::objects::{LogObject, Point};

/// What an archive can restore, and what it has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survey {
    /// The spans that can be restored, the oldest first.
    pub spans: Vec<Span>,
    /// The objects that are damaged or missing. Of several missing ones in a row, the first is named.
    pub damage: Vec<Damage>,
    /// The spans that this damage costs.
    pub losses: Vec<Loss>,
    /// The number of objects.
    pub objects: u64,
    /// The bytes of all objects.
    pub bytes: u64,
}

/// A part of a history of which every revision can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// The number of its lineage.
    pub lineage: u64,
    /// The id of the cluster that has written it.
    pub cluster: u64,
    /// Its first state.
    pub first: Point,
    /// Its last state.
    pub last: Point,
    /// The number of full copies in it.
    pub bases: u64,
}

/// A part of a history that cannot be restored because of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The number of its lineage.
    pub lineage: u64,
    /// The last state before it that can be restored, if there is one.
    pub after: Option<Point>,
    /// The first state after it that can be restored, if there is one.
    pub before: Option<Point>,
}

/// The objects of a lineage, without those that are known to be damaged.
struct Contents {
    lineage: Lineage,
    /// The finished bases, each with whether it is sound.
    bases: Vec<(Base, bool)>,
    log: LogListing,
    /// The number after that of the last log object, damaged or not.
    end: u64,
    damage: Vec<Damage>,
}

impl Archive {
    /// Finds the spans from the names of the objects, and reads only a few. It finds missing objects, but not all damage.
    ///
    /// # Errors
    /// If the bucket fails, or the key is wrong.
    pub fn list(&self) -> Result<Survey, ArchiveError> {
        let (contents, survey) = self.contents()?;
        self.survey(contents, survey)
    }

    /// As [`Self::list`], after reading and checking every object.
    ///
    /// # Errors
    /// As [`Self::list`], and if `watch` stops it. Damage is no error.
    pub fn verify(&self, watch: &mut Watch<'_>) -> Result<Survey, ArchiveError> {
        let (mut all, survey) = self.contents()?;
        let mut meter = Meter::new(survey.bytes, watch);
        for contents in &mut all {
            self.read_all(contents, &mut meter)?;
            self.forget_expired(contents)?;
        }
        self.survey(all, survey)
    }

    fn contents(&self) -> Result<(Vec<Contents>, Survey), ArchiveError> {
        let (mut all, mut survey) = (Vec::new(), Survey::default());
        for lineage in self.lineages()? {
            // The log comes first. A base that is written meanwhile then needs none of it, and one that expires is gone.
            let mut log = self.log(lineage, 0..MOST)?;
            let bases = self.bases(lineage)?;
            let objects = log
                .values()
                .chain(bases.iter().flat_map(|base| base.pieces.values()));
            survey.objects += objects.clone().count() as u64;
            survey.bytes = survey.bytes.saturating_add(bytes_of(objects));
            let end = log.last_key_value().map_or(0, |(number, _)| number + 1);
            let bases = Vec::from_iter(
                bases
                    .into_iter()
                    .filter(Base::is_finished)
                    .map(|base| (base, true)),
            );
            let needed = bases.iter().map(|(base, _)| base.name.log.object).min();
            log.retain(|number, _| *number >= needed.unwrap_or(end));
            let after_objects = needed.into_iter().chain(log.keys().map(|number| number + 1));
            let missing = after_objects.filter(|number| *number < end && !log.contains_key(number));
            let damage = missing
                .map(|number| Damage::missing(&lineage.log_object(number)))
                .collect();
            all.push(Contents {
                lineage,
                bases,
                log,
                end,
                damage,
            });
        }
        Ok((all, survey))
    }

    fn read_all(&self, contents: &mut Contents, meter: &mut Meter<'_, '_>) -> Result<(), ArchiveError> {
        for (base, is_sound) in &mut contents.bases {
            let read = self
                .base_end(base)
                .and_then(|_| self.read_parts(base, |object, _| meter.count(object)));
            if let Err(damage) = or_damage(read)? {
                *is_sound = false;
                contents.damage.push(damage);
            }
        }
        let (mut reading, mut previous) = (self.reading(contents.log.values()), None);
        for (number, listed) in std::mem::take(&mut contents.log) {
            let read = or_damage(reading.next_as(LogObject::decode))?.and_then(|object| match previous {
                Some((before, last)) if before + 1 == number && last != object.after => Err(Damage::new(
                    &listed.name,
                    "does not continue the object before it",
                )),
                Some(_) | None => Ok(object.last()),
            });
            meter.count(&listed)?;
            match read {
                Ok(last) => {
                    previous = Some((number, last));
                    contents.log.insert(number, listed);
                }
                Err(damage) => contents.damage.push(damage),
            }
        }
        Ok(())
    }

    /// Leaves out what a running cluster has deleted while it was being read.
    fn forget_expired(&self, contents: &mut Contents) -> Result<(), ArchiveError> {
        let present = self
            .bases(contents.lineage)?
            .into_iter()
            .filter(Base::is_finished);
        let present: BTreeSet<_> = present.map(|base| base.name).collect();
        let is_present = |(base, _): &(Base, bool)| present.contains(&base.name);
        let (kept, gone): (Vec<_>, Vec<_>) = std::mem::take(&mut contents.bases)
            .into_iter()
            .partition(is_present);
        let needed = kept
            .iter()
            .map(|(base, _)| base.name.log.object)
            .min()
            .unwrap_or(MOST);
        contents.bases = kept;
        contents.damage.retain(|damage| {
            let mut objects = gone.iter().flat_map(|(base, _)| base.pieces.values());
            let number = contents.lineage.parse_log_object(&damage.object);
            number.is_none_or(|number| number >= needed) && !objects.any(|it| it.name == damage.object)
        });
        Ok(())
    }

    fn survey(&self, all: Vec<Contents>, mut survey: Survey) -> Result<Survey, ArchiveError> {
        for mut contents in all {
            self.add_spans(&mut contents, &mut survey)?;
            survey.damage.append(&mut contents.damage);
        }
        survey.damage.sort_by(|a, b| a.object.cmp(&b.object));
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
                continue;
            }
            let cluster = match or_damage(self.base_end(base))? {
                Ok(end) => end.cluster.0,
                Err(damage) => {
                    contents.damage.push(damage);
                    continue;
                }
            };
            let (end, reached) = self.run_from(from, contents)?;
            let last = reached
                .filter(|reached| reached.index > first.index)
                .unwrap_or(first);
            let mut span = Span {
                lineage,
                cluster,
                first,
                last,
                bases: 1,
            };
            match open {
                Some((earlier, _)) if first.revision <= earlier.last.revision.saturating_add(1) => {
                    (span.first, span.last, span.bases) =
                        (earlier.first, last.max(earlier.last), earlier.bases + 1);
                }
                // A base can be ahead of the log for a moment, which is no loss.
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
        if open.map_or(!bases.is_empty(), |(_, end)| end < contents.end) {
            survey.losses.push(Loss {
                lineage,
                after,
                before: None,
            });
        }
        survey.spans.extend(open.map(|(span, _)| span));
        Ok(())
    }

    /// The first number from `from` on whose object is missing or damaged, and the last point before it.
    fn run_from(&self, from: u64, contents: &mut Contents) -> Result<(u64, Option<Point>), ArchiveError> {
        let end = (from..MOST)
            .find(|number| !contents.log.contains_key(number))
            .unwrap_or(from);
        for last in (from..end).rev() {
            match or_damage(self.reading([&contents.log[&last]]).next_as(LogObject::decode))? {
                Ok(object) => return Ok((last + 1, Some(object.reached()))),
                Err(damage) => {
                    contents.log.remove(&last);
                    contents.damage.push(damage);
                }
            }
        }
        Ok((from, None))
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lineage {} cannot be restored", self.lineage)?;
        match (self.after, self.before) {
            (Some(after), Some(before)) => write!(f, " after {after} and before {before}"),
            (Some(after), None) => write!(f, " after {after}"),
            (None, Some(before)) => write!(f, " before {before}"),
            (None, None) => write!(f, " at all"),
        }
    }
}
