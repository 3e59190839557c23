//! Verifies the contents of the objects that a restore of the latest state needs: one base and the log after it.
//!
//! - Each object is read once, and again whenever a listing shows another size or version of it. The listing precedes
//!   the read, so an object that is replaced in between is read again by the next check.
//! - A valid checksum is not enough. A copy of the backup that was continued elsewhere has valid objects with the same
//!   names and other entries. So each log object must begin exactly where the previous one ends, and the last one must
//!   be the leader's own. This is stricter than a restore, which tolerates overlaps; the price is one extra base.
//! - A leader publishes a digest of the listing that it has verified. A successor that computes the same digest does not
//!   download those objects again.
//!
//! Left out: corruption that changes neither size nor version. `Archive::verify` finds that.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_raft::Index;
use ring::digest::{Context, SHA256};

use crate::archive::{Archive, Base, LogListing};
use crate::bucket::Object;
use crate::error::{ArchiveError, or_unreadable};
use crate::head::Head;
use crate::names::{BaseName, Piece};
use crate::objects::{LogObject, Part};

/// The objects that a leader has verified. Progress survives a failed request.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    base: Option<BaseName>,
    pieces: BTreeMap<Piece, Object>,
    /// Consecutive log objects, beginning with the first one that the base needs.
    log: Vec<Object>,
    /// The end of the last object in `log`. If it is unknown, that object is read again.
    end: Option<Head>,
    /// The last entry of the most recent complete verification, unless a log object has changed since.
    covered: Option<Index>,
}

/// Identifies a base and the log objects after it, which a leader has found restorable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VerifiedBackup {
    pub(crate) log_objects: u64,
    pub(crate) digest: u64,
}

/// The result of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verification {
    /// A restore from the base reaches the head.
    Restorable,
    /// The call has reached its download limit. The next call continues.
    Incomplete,
    /// A log object is missing, and the objects before it are intact.
    Missing,
    /// An object is corrupt, cannot be decrypted, or was replaced by one that does not fit.
    Invalid,
}

impl Verifier {
    /// Starts from a new base whose parts this member has listed and then read back.
    pub(crate) fn of_uploaded(base: &Base) -> Self {
        let mut pieces = base.pieces.clone();
        pieces.retain(|piece, _| matches!(piece, Piece::Part(_)));
        Self {
            base: Some(base.name),
            pieces,
            ..Self::default()
        }
    }

    /// Takes over the work of an earlier leader, if the listed objects are exactly those that it has verified.
    pub(crate) fn inherit(
        &mut self,
        archive: &Archive,
        base: &Base,
        log: &LogListing,
        earlier: VerifiedBackup,
    ) {
        let needed = log.range(base.name.log.object..).map(|(_, object)| object);
        let count = usize::try_from(earlier.log_objects).unwrap_or(usize::MAX);
        let candidate = Self {
            base: Some(base.name),
            pieces: base.pieces.clone(),
            log: needed.take(count).cloned().collect(),
            ..Self::default()
        };
        if self.base.is_none() && candidate.summary(archive) == earlier {
            *self = candidate;
        }
    }

    /// Identifies the verified objects. It covers the keys too, because a member with other keys may be unable to
    /// decrypt the same objects.
    pub(crate) fn summary(&self, archive: &Archive) -> VerifiedBackup {
        let mut hash = Context::new(&SHA256);
        for id in archive.keys.ids() {
            hash.update(&id.to_le_bytes());
        }
        for object in self.pieces.values().chain(&self.log) {
            hash.update(object.name.as_bytes());
            hash.update(&object.bytes.to_le_bytes());
            hash.update(object.version.as_bytes());
        }
        let hash = hash.finish();
        let digest = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        VerifiedBackup {
            log_objects: self.log.len() as u64,
            digest: u64::from_le_bytes(*digest),
        }
    }

    /// Reads the objects that are new or have changed. `log` is a listing that ends at `head`.
    pub(crate) fn verify(
        &mut self,
        archive: &Archive,
        base: &Base,
        log: &LogListing,
        head: &Head,
    ) -> Result<Verification, ArchiveError> {
        if self.base != Some(base.name) {
            *self = Self {
                base: Some(base.name),
                ..Self::default()
            };
        }
        let numbers = base.name.log.object..head.next.object;
        let consecutive = Vec::from_iter(numbers.clone().map_while(|number| log.get(&number)));
        self.forget_changed(base, &consecutive);

        let of_base = self.verify_base(archive, base, head)?;
        if of_base != Verification::Restorable {
            return Ok(of_base);
        }
        // If all entries are verified, only heartbeats follow. Reading them would double what an idle cluster pays for
        // requests, so they wait for the next write.
        let skips_heartbeats = self.covered == Some(head.last) && !archive.bucket.is_file_system();
        if !skips_heartbeats {
            let of_log = self.verify_log(archive, base.name, &consecutive)?;
            if of_log != Verification::Restorable {
                return Ok(of_log);
            }
        }
        if numbers.start + (consecutive.len() as u64) < numbers.end {
            return Ok(Verification::Missing);
        }
        let reaches_head = match &self.end {
            Some(end) => end.is_same_end(head),
            None => base.name.log == head.next,
        };
        if !skips_heartbeats && !reaches_head {
            return Ok(Verification::Invalid);
        }
        self.covered = Some(head.last);
        Ok(Verification::Restorable)
    }

    /// Forgets each piece that has changed, and the log from its first changed object on.
    fn forget_changed(&mut self, base: &Base, log: &[&Object]) {
        self.pieces
            .retain(|piece, verified| base.pieces.get(piece) == Some(verified));
        let pairs = self.log.iter().zip(log);
        let unchanged = pairs.take_while(|(verified, listed)| verified == *listed).count();
        if unchanged < self.log.len() {
            self.log.truncate(unchanged);
            self.end = None;
            self.covered = None;
        }
    }

    fn verify_base(
        &mut self,
        archive: &Archive,
        base: &Base,
        head: &Head,
    ) -> Result<Verification, ArchiveError> {
        let mut downloaded = 0_u64;
        for (piece, object) in &base.pieces {
            if self.pieces.contains_key(piece) {
                continue;
            }
            if downloaded >= DOWNLOAD_LIMIT {
                return Ok(Verification::Incomplete);
            }
            downloaded = downloaded.saturating_add(object.bytes);
            let is_valid = match piece {
                Piece::Part(_) => archive
                    .reading([object])
                    .next_as(|bytes| Some(Part::decode(bytes).is_ok())),
                Piece::End(_) => archive.base_end(base).map(|end| end.cluster == head.cluster),
            };
            if or_unreadable(&object.name, is_valid)? != Ok(true) {
                return Ok(Verification::Invalid);
            }
            self.pieces.insert(*piece, object.clone());
        }
        Ok(Verification::Restorable)
    }

    fn verify_log(
        &mut self,
        archive: &Archive,
        base: BaseName,
        log: &[&Object],
    ) -> Result<Verification, ArchiveError> {
        assert!(
            self.log.len() <= log.len(),
            "objects that are no longer listed were forgotten"
        );
        let first = match self.end {
            Some(_) => self.log.len(),
            None => self.log.len().saturating_sub(1),
        };
        let mut reading = archive.reading(log[first..].iter().copied());
        let mut downloaded = 0_u64;
        for (position, &listed) in log.iter().enumerate().skip(first) {
            if downloaded >= DOWNLOAD_LIMIT {
                return Ok(Verification::Incomplete);
            }
            downloaded = downloaded.saturating_add(listed.bytes);
            let Ok(object) = or_unreadable(&listed.name, reading.next_as(LogObject::decode))? else {
                return Ok(Verification::Invalid);
            };
            if position == self.log.len() {
                let fits = match &self.end {
                    Some(end) => end.is_continued_by(&object),
                    None => object.after <= base.point.index && object.bytes_before == base.log.bytes,
                };
                if !fits {
                    return Ok(Verification::Invalid);
                }
                self.log.push(listed.clone());
            }
            self.end = Some(Head::after(
                base.lineage,
                base.log.object + position as u64,
                &object,
            ));
        }
        Ok(Verification::Restorable)
    }
}

/// The bytes of a base, or of the log, after which a call returns, so that a deposed leader stops downloading.
const DOWNLOAD_LIMIT: u64 = 256 << 20;
