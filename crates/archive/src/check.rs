//! Finds out whether a restore would still give the latest state of a lineage, and whether a second history has begun.
//! A *lineage* is one cluster's history without a gap: after a gap, the same cluster begins another.
//!
//! A check lists every object that such a restore needs, and reads the log objects that are new since the last check.

use std::time::{Duration, SystemTime};

use quorate_raft::Index;

use crate::archive::{Archive, LogListing};
use crate::base_manager::Policy;
use crate::error::{ArchiveError, or_damage};
use crate::names::{BaseName, Lineage};
use crate::objects::{LogObject, Point, distance};
use crate::shipper::Head;

/// The result of a check.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    pub(crate) lineage: Lineage,
    /// The times of this check, and of the first one of this leader.
    at: SystemTime,
    pub(crate) first: SystemTime,
    /// The last entry of the head. `None` if a base was finished since, whose log has not been checked.
    last: Option<Index>,
    /// The log objects before this one were read back.
    read_back: u64,
    /// The newest base from which the log leads to the head, and its bytes. Without one, a new base is due.
    pub(crate) base: Option<(BaseName, u64)>,
    /// The last state that can be restored while there is no such base.
    pub(crate) limit: Option<Point>,
    lineages: Vec<Lineage>,
    /// Another lineage that is open. Health then warns that two clusters share the backup.
    pub(crate) rival: Option<Lineage>,
}

impl Check {
    /// True if it is time for the next check.
    pub(crate) fn is_due(&self, head: &Head, now: SystemTime, policy: &Policy) -> bool {
        let age = distance(now, self.at);
        age >= policy.check_every
            || self
                .last
                .is_none_or(|last| head.last > last && age >= WHILE_WRITING)
    }

    /// True if the entries up to `head` count as safe: restorable from the backup.
    pub(crate) fn covers(&self, head: &Head, now: SystemTime) -> bool {
        let is_recent = |last| head.last <= last || distance(now, self.at) < TRUSTED_FOR;
        self.lineage == head.lineage && self.base.is_some() && self.last.is_some_and(is_recent)
    }

    /// Records a new base. It counts after the next check, which rereads the log objects written during its upload.
    pub(crate) fn note_base(&mut self, base: BaseName, bytes: u64) {
        (self.base, self.last) = (Some((base, bytes)), None);
        self.read_back = self.read_back.min(base.log.object);
    }
}

impl Archive {
    /// Checks the lineage of `head`. Returns `None` if that is no longer its end.
    pub(crate) fn check(
        &self,
        head: &Head,
        now: SystemTime,
        last: Option<&Check>,
    ) -> Result<Option<Check>, ArchiveError> {
        let (lineage, next) = (head.lineage, head.next.object);
        let (lineages, bases) = (self.lineages()?, self.bases(lineage)?);
        if bases.iter().any(|base| base.is_beyond(head.last, next)) {
            return Ok(None);
        }
        let whole = bases.into_iter().filter(|base| base.end().is_ok());
        let base = whole.max_by_key(|base| base.name.log.object);
        let from = base.as_ref().map_or(next, |base| base.name.log.object);
        let log = self.log(lineage, from.min(next - 1)..next)?;
        if !log.contains_key(&(next - 1)) {
            return Ok(None);
        }
        // Heartbeats are not read back, because that would double the requests of an idle cluster.
        let unread = last
            .filter(|last| Some(head.last) > last.last)
            .map_or(next, |last| last.read_back);
        let mut is_sound = self.are_readable(&log, unread.max(from))?;
        if let (None, Some(base)) = (last, &base) {
            is_sound &= is_readable(self.base_end(base))?;
        }
        // Damage that an earlier check has found is not read again.
        let given_up = last.filter(|last| last.base.is_none());
        let base =
            base.filter(|_| is_sound && given_up.is_none() && (from..next).all(|it| log.contains_key(&it)));
        let limit = match given_up {
            Some(last) => last.limit,
            None if base.is_none() && is_sound => self.last_restorable(lineage, &lineages)?,
            None => None,
        };
        let rival = match last.filter(|last| last.lineages == lineages && last.rival.is_none()) {
            // A rival would have created a lineage, and the list of lineages has not changed.
            Some(_) => None,
            None if lineages.len() == 1 => None,
            None => {
                let mut open = self.tips(&lineages)?.into_iter().filter(|tip| tip.is_open);
                open.find(|tip| tip.lineage != lineage).map(|tip| tip.lineage)
            }
        };
        Ok(Some(Check {
            lineage,
            at: now,
            first: last.map_or(now, |last| last.first),
            last: Some(head.last),
            // The last leader's newest objects wait for the second check, because nothing is safe before the first.
            read_back: match last {
                None => next.saturating_sub(INHERITED),
                Some(last) if last.last == Some(head.last) => {
                    last.read_back.max(next.saturating_sub(INHERITED))
                }
                Some(_) => next,
            },
            base: base.map(|base| (base.name, base.bytes())),
            limit,
            lineages,
            rival,
        }))
    }

    /// True if the listed objects from `first` on can be read.
    fn are_readable(&self, log: &LogListing, first: u64) -> Result<bool, ArchiveError> {
        let mut reading = self.reading(log.range(first..).map(|(_, object)| object));
        log.range(first..).try_fold(true, |are, _| {
            Ok(are & is_readable(reading.next_as(LogObject::decode))?)
        })
    }

    /// The last state that a restore can give of a lineage, or else of the one before it.
    fn last_restorable(&self, lineage: Lineage, lineages: &[Lineage]) -> Result<Option<Point>, ArchiveError> {
        let end = lineages.partition_point(|other| *other <= lineage);
        match self.list_of(&lineages[end.saturating_sub(2)..end]) {
            Ok(survey) => Ok(survey.spans.last().map(|span| span.last)),
            Err(error @ ArchiveError::Bucket(_)) => Err(error),
            Err(_) => Ok(None),
        }
    }
}

/// False if a restore with this member's keys could not use the object.
fn is_readable<T>(read: Result<T, ArchiveError>) -> Result<bool, ArchiveError> {
    match read {
        Err(ArchiveError::WrongKey) => Ok(false),
        read => Ok(or_damage(read)?.is_ok()),
    }
}

/// The interval of the checks while there are writes.
const WHILE_WRITING: Duration = Duration::from_secs(15);
/// A check older than this makes no further writes safe. With the 10 seconds of tolerated lag, health warns after 30.
const TRUSTED_FOR: Duration = Duration::from_secs(20);
/// The number of log objects that a new leader reads back: those since the last leader's check, and more.
const INHERITED: u64 = 30;
