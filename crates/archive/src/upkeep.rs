//! The slow work beside the [`Shipper`](crate::Shipper): writes bases, reads objects back, and deletes what has expired.
//!
//! - A base is due if the lineage has none from which the log leads to its end, if the log since the last one is large,
//!   or if the last one is old and something has changed.
//! - A base is finished only once its writer's log has reached it in the lineage. So it is of that lineage's history,
//!   even if a copy of the cluster writes there too.
//! - The newest base that is older than the retention stays, with everything after it. So each moment of the retention
//!   can be restored, and the latest state never expires.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use prost::Message as _;
use quorate_node::codec::frame::ClusterId;
use quorate_node::storage::Outgoing;
use quorate_raft::{Index, SnapshotMeta};

use crate::archive::{Archive, Base};
use crate::error::{ArchiveError, or_damage};
use crate::names::{BaseName, Cursor, Lineage, NUMBER_LIMIT, Piece};
use crate::objects::{Answer, BaseEnd, LogObject, Part, Point};
use crate::shipper::Head;

/// The sizes and times of an archive.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The time for which every moment can be restored.
    pub retention: Duration,
    /// The size at which an object ends, before it is compressed.
    pub object_bytes: u64,
    /// A base is due once the entries since the last one have this many bytes, and twice as many as that base.
    pub base_after_bytes: u64,
    /// The interval at which the bucket is checked.
    pub check_every: Duration,
}

/// What the upkeep needs of the member that runs it.
pub trait Member {
    /// Returns a snapshot that reaches `index`, and saves one first if there is none.
    ///
    /// # Errors
    /// If none can be saved now.
    fn snapshot(&mut self, index: Index) -> Result<Snapshot, ArchiveError>;

    /// False if the base that is being written is to be given up.
    fn goes_on(&mut self) -> bool;
}

/// A snapshot that is to become a base.
#[derive(Debug)]
pub struct Snapshot {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The kind of the machine.
    pub kind: Option<String>,
    /// Its header.
    pub meta: SnapshotMeta,
    /// Its state.
    pub point: Point,
    /// Its files.
    pub files: Outgoing,
    /// A random number.
    pub id: u64,
}

/// The keeper of the bases of one member's lineage.
#[derive(Debug)]
pub struct Upkeep {
    archive: Archive,
    policy: Policy,
    known: Option<Known>,
    /// A base whose parts were written and read back, and which waits for the log.
    written: Option<(Base, BaseEnd)>,
}

/// What the upkeep knows of the head that it was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeadState {
    /// Nothing speaks against it.
    Current,
    /// Its lineage is gone, is no longer the newest, or has a base beyond it. The shipper must
    /// [`forget`](crate::Shipper::forget) it.
    Outdated,
}

/// The findings of the last check.
#[derive(Clone, Copy, Debug)]
struct Known {
    lineage: Lineage,
    at: SystemTime,
    /// The log objects before this one were read back.
    read_back: u64,
    /// The newest base from which the log leads to the head, and its bytes.
    base: Option<(BaseName, u64)>,
    /// True if what has expired was deleted since.
    is_tidy: bool,
}

impl Policy {
    /// The usual policy for a retention.
    #[must_use]
    pub fn keeping(retention: Duration) -> Self {
        Self {
            retention,
            object_bytes: 4 << 20,
            base_after_bytes: 256 << 20,
            check_every: Duration::from_secs(600).min(retention / 2),
        }
    }

    /// The age at which a base is replaced. The oldest data is this much older than the retention at most.
    fn base_every(&self) -> Duration {
        Duration::from_secs(86_400).min(self.retention / 2)
    }
}

impl Upkeep {
    /// An upkeep that knows nothing of the bucket yet.
    #[must_use]
    pub fn new(archive: Archive, policy: Policy) -> Self {
        Self {
            archive,
            policy,
            known: None,
            written: None,
        }
    }

    /// The number of the lineage that is known to have a base. Its state can be restored up to its head.
    #[must_use]
    pub fn covered(&self) -> Option<u64> {
        Some(self.known?.base?.0.lineage.0)
    }

    /// Makes the next step look at the bucket first, because others may have changed it.
    pub fn forget(&mut self) {
        (self.known, self.written) = (None, None);
    }

    /// Does one piece of work, if any is due.
    ///
    /// # Errors
    /// If the bucket or the member fails. The next step tries again.
    pub fn step(
        &mut self,
        head: &Head,
        now: SystemTime,
        member: &mut dyn Member,
    ) -> Result<HeadState, ArchiveError> {
        let known = self.known.filter(|known| known.lineage == head.lineage);
        self.written.take_if(|_| known.is_none());
        let Some(known) = known.filter(|known| distance(now, known.at) < self.policy.check_every) else {
            self.known = self.check(head, now, known)?;
            return Ok(self.known.map_or(HeadState::Outdated, |_| HeadState::Current));
        };
        let is_due = known.base.is_none_or(|(base, bytes)| {
            let since = head.next.bytes.saturating_sub(base.log.bytes);
            let is_old =
                distance(now, base.point.time) >= self.policy.base_every() && head.last() > base.point.index;
            is_old || since >= self.policy.base_after_bytes.max(bytes.saturating_mul(2))
        });
        if is_due && self.written.is_none() {
            self.written = Some(self.write_base(head, member)?);
        }
        match &self.written {
            Some((base, _)) if base.name.point.index > head.last() => {}
            Some((base, end)) => {
                let finished = self.finish_base(base.clone(), end);
                // If only the bucket has failed, the parts need not be written again.
                self.written
                    .take_if(|_| !matches!(finished, Err(ArchiveError::Bucket(_))));
                let (base, is_tidy) = (Some(finished?), false);
                self.known = Some(Known {
                    base,
                    is_tidy,
                    ..known
                });
            }
            None if known.is_tidy => {}
            None => {
                self.expire(head.lineage, now)?;
                self.known.iter_mut().for_each(|known| known.is_tidy = true);
            }
        }
        Ok(HeadState::Current)
    }

    /// Looks whether the latest state can still be restored, and reads back the log since the last check.
    fn check(
        &self,
        head: &Head,
        now: SystemTime,
        last: Option<Known>,
    ) -> Result<Option<Known>, ArchiveError> {
        let (lineage, next) = (head.lineage, head.next.object);
        if self.archive.lineages()?.last() != Some(&lineage) {
            return Ok(None);
        }
        let bases = self.archive.bases(lineage)?;
        if Base::any_after(&bases, head.last()) {
            return Ok(None);
        }
        let whole = bases.into_iter().filter(|base| base.end().is_ok());
        let mut base = whole.max_by_key(|base| base.name.log.object);
        let from = base.as_ref().map_or(next, |base| base.name.log.object);
        let log = self.archive.log(lineage, from.min(next - 1)..next)?;
        if !log.contains_key(&(next - 1)) {
            return Ok(None);
        }
        let unread = log.range(last.map_or(next, |last| last.read_back).max(from)..);
        let mut reading = self.archive.reading(unread.clone().map(|(_, object)| object));
        let mut is_sound = (from..next).all(|number| log.contains_key(&number));
        for _ in unread {
            is_sound &= is_readable(reading.next_as(LogObject::decode))?;
        }
        if let (None, Some(base)) = (last, &base) {
            is_sound &= is_readable(self.archive.base_end(base))?;
        }
        // Damage that an earlier check has found is not read again.
        let was_given_up = last.is_some_and(|last| last.base.is_none());
        base.take_if(|_| !is_sound || was_given_up);
        Ok(Some(Known {
            lineage,
            at: now,
            // The last leader's newest objects wait for the second check, because nothing is safe before the first.
            read_back: last.map_or(next.saturating_sub(INHERITED), |_| next),
            base: base.map(|base| (base.name, base.bytes())),
            is_tidy: false,
        }))
    }

    /// Writes the parts of a base, and reads them back.
    fn write_base(&self, head: &Head, member: &mut dyn Member) -> Result<(Base, BaseEnd), ArchiveError> {
        // Attempts that fail again and again must not fill the bucket.
        let bases = self.archive.bases(head.lineage)?;
        let unfinished = bases.iter().rev().filter(|base| !base.is_finished());
        unfinished
            .skip(SPARED)
            .try_for_each(|base| self.delete_base(base))?;
        let snapshot = member.snapshot(head.last())?;
        let name = BaseName {
            lineage: head.lineage,
            point: snapshot.point,
            log: head.next,
            id: snapshot.id,
        };
        let end = BaseEnd {
            cluster: snapshot.cluster,
            kind: snapshot.kind,
            meta: snapshot.meta,
            listed_chunks: snapshot.files.is_listed().then(|| snapshot.files.chunks()),
        };
        let base = self.write_parts(name, snapshot.files, member)?;
        let mut go_on = || member.goes_on().then_some(()).ok_or(ArchiveError::Stopped);
        self.archive.read_parts(&base, |_, _| go_on())?;
        Ok((base, end))
    }

    /// Writes the last object of a base, unless what it relies on has changed. Returns its name and its bytes.
    fn finish_base(&self, mut base: Base, end: &BaseEnd) -> Result<(BaseName, u64), ArchiveError> {
        let listed = self.archive.bases(base.name.lineage)?;
        let has_parts = |listed: &Base| base.pieces.keys().all(|part| listed.pieces.contains_key(part));
        if !listed
            .iter()
            .any(|listed| listed.name == base.name && has_parts(listed))
        {
            return Err(ArchiveError::Stopped);
        }
        // If the end of the log was deleted and written again, its objects end at other entries.
        let Cursor { object: next, bytes } = base.name.log;
        for before in self.archive.log(base.name.lineage, next - 1..next)?.values() {
            let before = self.archive.log_object(before)?;
            if before.is_ok_and(|before| before.bytes_through() != bytes) {
                return Err(ArchiveError::Stopped);
            }
        }
        self.add(&mut base, Piece::End, &end.encode())?;
        self.archive.base_end(&base)?;
        Ok((base.name, base.bytes()))
    }

    /// Takes the files, so that the member can delete them as soon as they are copied.
    fn write_parts(
        &self,
        name: BaseName,
        files: Outgoing,
        member: &mut dyn Member,
    ) -> Result<Base, ArchiveError> {
        let most = usize::try_from(self.policy.object_bytes).unwrap_or(usize::MAX);
        let (pieces, mut answers) = (Default::default(), files.all_answers(most / 4).peekable());
        let mut base = Base { name, pieces };
        while answers.peek().is_some() {
            let (mut part, mut bytes) = (Part::default(), 0);
            while let Some(pieces) = answers.next_if(|_| bytes < most) {
                let pieces = pieces.map_err(ArchiveError::local)?;
                bytes += pieces.iter().map(bytes::Bytes::len).sum::<usize>();
                part.answers.push(Answer { pieces });
            }
            member.goes_on().then_some(()).ok_or(ArchiveError::Stopped)?;
            self.add(&mut base, Piece::Part, &part.encode_to_vec())?;
        }
        Ok(base)
    }

    /// Writes the next object of a base. If it exists, an earlier attempt of the same call has written it.
    fn add(&self, base: &mut Base, piece: fn(u64) -> Piece, contents: &[u8]) -> Result<(), ArchiveError> {
        let piece = piece(base.pieces.len() as u64);
        let (_, object) = self.archive.create(base.name.of(piece), contents)?;
        base.pieces.insert(piece, object);
        Ok(())
    }

    /// Deletes everything before the newest base that is older than the retention.
    fn expire(&mut self, own: Lineage, now: SystemTime) -> Result<(), ArchiveError> {
        let mut lineages = self.archive.lineages()?;
        lineages.retain(|lineage| *lineage <= own);
        let mut bases = Vec::new();
        for lineage in &lineages {
            bases.extend(self.archive.bases(*lineage)?);
        }
        // A base that a slow clock has dated must not expire the young ones before it, so the search ends at the first
        // young one. It passes over a base from the far future, which would otherwise keep everything for ever.
        let is_far = |base: &&Base| distance(now, base.name.point.time) >= self.policy.retention;
        let far = bases.iter().take_while(is_far).count();
        let is_old = |base: &Base| base.name.point.time < now && base.end().is_ok();
        let Some(at) = bases[..far].iter().rposition(is_old) else {
            return Ok(());
        };
        let (expired, kept) = (&bases[..at], &bases[at]);
        if !expired.is_empty() && or_damage(self.read_back(kept))?.is_err() {
            // An earlier base takes its place, and a check finds out whether a new one is due.
            self.known
                .take_if(|known| known.base.is_some_and(|(name, _)| name == kept.name));
            return self.delete_base(kept);
        }
        expired.iter().try_for_each(|base| self.delete_base(base))?;
        for lineage in lineages
            .into_iter()
            .filter(|lineage| *lineage < kept.name.lineage)
        {
            self.delete_log(lineage, 0..NUMBER_LIMIT)?;
        }
        // A later base can name an earlier log object, if its writer was behind. The object before the earliest one
        // stays too: in an idle cluster it is the end of the log.
        let later = bases[at..]
            .iter()
            .filter(|base| base.name.lineage == kept.name.lineage);
        let needed = later.map(|base| base.name.log.object).min().unwrap_or(0);
        self.delete_log(kept.name.lineage, 0..needed.saturating_sub(1))
    }

    fn read_back(&self, base: &Base) -> Result<(), ArchiveError> {
        self.archive.base_end(base)?;
        self.archive.read_parts(base, |_, _| Ok(()))
    }

    /// The end goes first, so that what an interruption leaves is unfinished, and not damaged.
    fn delete_base(&self, base: &Base) -> Result<(), ArchiveError> {
        let names = Vec::from_iter(base.pieces.values().rev().map(|object| object.name.clone()));
        let (last, others) = names.split_at(1);
        self.archive.bucket.delete(last)?;
        Ok(self.archive.bucket.delete(others)?)
    }

    fn delete_log(&self, lineage: Lineage, range: Range<u64>) -> Result<(), ArchiveError> {
        let objects = self.archive.log(lineage, range)?.into_values();
        Ok(self
            .archive
            .bucket
            .delete(&Vec::from_iter(objects.map(|object| object.name)))?)
    }
}

/// The time between two readings of clocks. A clock that was set back must not put any work off.
fn distance(now: SystemTime, then: SystemTime) -> Duration {
    now.duration_since(then).unwrap_or_else(|early| early.duration())
}

/// False if a restore with this member's keys could not use the object.
fn is_readable<T>(read: Result<T, ArchiveError>) -> Result<bool, ArchiveError> {
    match read {
        Err(ArchiveError::WrongKey) => Ok(false),
        read => Ok(or_damage(read)?.is_ok()),
    }
}

/// The number of unfinished bases that stay until they expire. Another leader may be about to finish one of them.
const SPARED: usize = 2;
/// The number of log objects that a new leader reads back: those of ten minutes, at one in two seconds.
const INHERITED: u64 = 300;
