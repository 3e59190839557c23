//! Decides whether a restore would reach the latest uploaded state, by reading the objects that it would need.
//!
//! Those are one *base* (a full backup, whose *pieces* are its parts and a metadata object) and the numbered *log
//! chunks* from there to the *head*, the last chunk that the leader knows. The verifier never modifies the bucket.
//! Wrongly accepting an object would report lost writes as backed up. Wrongly rejecting one costs an additional base.
//!
//! In a base's name, `point.index` is its last entry and `log` is where a restore starts to replay: a chunk number
//! (`object`) and the size of all earlier entries (`bytes`). `head.next` is the same kind of position for the end of
//! the log, and `head.last` is the last uploaded entry.
//!
//! Invariants:
//!
//! - An object is read again whenever a listing shows a different size or version. The listing precedes the read, so
//!   an object that is replaced in between is read again by the next call.
//! - Each chunk must start exactly where the previous one ends, and the last must match the head. Checksums are not
//!   enough: a copy of the backup that was continued elsewhere has valid chunks with the same names and other entries.
//! - A new leader skips the objects that the previous leader verified only if a digest shows that they are unchanged.
//!
//! Corruption that changes neither size nor version is left to `Archive::verify`, which reads everything. In object
//! storage, trailing *heartbeats* (chunks without entries) may be only listed until the next write.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_raft::Index;
use ring::digest::{Context, SHA256};

use crate::archive::{Archive, Base, LogListing};
use crate::bucket::Object;
use crate::error::{ArchiveError, or_unreadable};
use crate::head::Head;
use crate::names::{BaseName, Piece};
use crate::objects::{LogChunk, Part};

/// The objects that a leader has verified. Progress survives a failed request.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    base: Option<BaseName>,
    pieces: BTreeMap<Piece, Object>,
    /// Consecutive chunks, starting with the first one that the base needs.
    log: Vec<Object>,
    /// The end of the last chunk in `log`. If it is unknown, that chunk is read again.
    end: Option<Head>,
    /// The last entry of the most recent successful verification, unless a verified chunk has changed since.
    covered: Option<Index>,
}

/// Identifies a base and the log chunks after it, which a leader has found restorable.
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
    /// A log chunk is missing, and the objects before it are intact, except that heartbeats may be unread.
    Missing,
    /// An object is corrupt, cannot be decrypted, or was replaced by one that does not fit.
    Invalid,
}

impl Verifier {
    /// Starts from a new base whose parts this member has listed and then read back.
    pub(crate) fn of_uploaded(base: &Base) -> Self {
        let mut pieces = base.pieces.clone();
        // Only defensive: the caller passes just the parts. `verify` must still read the metadata object (`End`).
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

        // This member's own progress takes precedence. The digest differs if any object was replaced or deleted.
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

    /// Reads the objects that are new or have changed. `log` is a listing that ends at `head`. The caller guarantees
    /// that the listing of `base` lacks no piece, and that the base is not ahead of `head`.
    pub(crate) fn verify(
        &mut self,
        archive: &Archive,
        base: &Base,
        log: &LogListing,
        head: &Head,
    ) -> Result<Verification, ArchiveError> {
        // Another base starts at another chunk, so the recorded progress does not apply.
        if self.base != Some(base.name) {
            *self = Self {
                base: Some(base.name),
                ..Self::default()
            };
        }

        // Only the chunks before the first gap can continue the base.
        let numbers = base.name.log.object..head.next.object;
        let consecutive = Vec::from_iter(numbers.clone().map_while(|number| log.get(&number)));
        self.forget_changed(base, &consecutive);

        let of_base = self.verify_base(archive, base, head)?;
        if of_base != Verification::Restorable {
            return Ok(of_base);
        }

        let skips_heartbeats = self.may_skip_heartbeats(archive, head);
        if !skips_heartbeats {
            let of_log = self.verify_log(archive, base.name, &consecutive)?;
            if of_log != Verification::Restorable {
                return Ok(of_log);
            }
        }

        // A gap is reported only at this point, because `Missing` promises that the objects before it are intact.
        let has_gap = numbers.start + (consecutive.len() as u64) < numbers.end;
        if has_gap {
            return Ok(Verification::Missing);
        }
        // With unread heartbeats, the verified log ends before the head, so the comparison would reject a valid backup.
        if !skips_heartbeats && !self.reaches_head(base.name, head) {
            return Ok(Verification::Invalid);
        }

        self.covered = Some(head.last);
        Ok(Verification::Restorable)
    }

    /// If all entries are verified, the remaining chunks are heartbeats, which contain none. Reading them from object
    /// storage would double an idle cluster's billed requests, so they are verified after the next write.
    fn may_skip_heartbeats(&self, archive: &Archive, head: &Head) -> bool {
        self.covered == Some(head.last) && !archive.bucket.is_file_system()
    }

    /// Whether the verified log ends at `head`. A log that is consistent in itself may still be a clone's history.
    fn reaches_head(&self, base: BaseName, head: &Head) -> bool {
        match &self.end {
            Some(end) => end.is_same_end(head),
            // No chunk has been written since the base was started.
            None => base.log == head.next,
        }
    }

    /// Whether `chunk` continues the verified log, or the base if it is the first chunk.
    fn is_next_chunk(&self, base: BaseName, chunk: &LogChunk) -> bool {
        // `is_continued_by` compares the cluster ID, index, offset, restore point and recent entry checksums.
        if let Some(end) = &self.end {
            return end.is_continued_by(chunk);
        }
        // The first chunk may repeat entries that the base includes, because a restore skips those. `after` is the
        // index before its first entry.
        let leaves_no_gap = chunk.after <= base.point.index;
        // Another offset shows that the chunk and the base come from different copies of the backup.
        let has_expected_offset = chunk.bytes_before == base.log.bytes;
        leaves_no_gap && has_expected_offset
    }

    /// Discards the results for objects that were replaced or deleted.
    fn forget_changed(&mut self, base: &Base, log: &[&Object]) {
        self.pieces
            .retain(|piece, verified| base.pieces.get(piece) == Some(verified));

        // Each chunk was verified against the previous one, so a change also invalidates all later chunks.
        let pairs = self.log.iter().zip(log);
        let unchanged = pairs.take_while(|(verified, listed)| verified == *listed).count();
        if unchanged < self.log.len() {
            self.log.truncate(unchanged);
            self.end = None;
            self.covered = None;
        }
    }

    /// Reads the pieces that are not verified yet. `Restorable` refers only to the base.
    fn verify_base(
        &mut self,
        archive: &Archive,
        base: &Base,
        head: &Head,
    ) -> Result<Verification, ArchiveError> {
        let mut downloaded = 0_u64;
        for (piece, object) in &base.pieces {
            // Without this, every call would start over, and a base well above the download limit would never finish.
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
                // A base copied from another cluster's backup has valid checksums, but the wrong state.
                Piece::End(_) => archive.base_end(base).map(|end| end.cluster == head.cluster),
            };
            // An object that the configured keys cannot decrypt is invalid. A failed request is only an error.
            if or_unreadable(&object.name, is_valid)? != Ok(true) {
                return Ok(Verification::Invalid);
            }
            self.pieces.insert(*piece, object.clone());
        }
        Ok(Verification::Restorable)
    }

    /// Reads the chunks of `log` that are not verified yet. `Restorable` refers only to those chunks.
    fn verify_log(
        &mut self,
        archive: &Archive,
        base: BaseName,
        log: &[&Object],
    ) -> Result<Verification, ArchiveError> {
        assert!(
            self.log.len() <= log.len(),
            "chunks that are no longer listed must have been discarded"
        );
        // After inheriting or truncating the log, its last chunk is read again to find where the next must start.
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

            let Ok(chunk) = or_unreadable(&listed.name, reading.next_as(LogChunk::decode))? else {
                return Ok(Verification::Invalid);
            };
            // A chunk that is only read again must not be recorded twice, or compared with the base as if it came
            // first.
            let is_unverified = position == self.log.len();
            if is_unverified {
                if !self.is_next_chunk(base, &chunk) {
                    return Ok(Verification::Invalid);
                }
                self.log.push(listed.clone());
            }
            let number = base.log.object + position as u64;
            self.end = Some(Head::after(base.lineage, number, &chunk));
        }

        assert_eq!(
            self.log.len(),
            log.len(),
            "every listed chunk must have been verified"
        );
        Ok(Verification::Restorable)
    }
}

/// A call returns after reading this much of the base or of the log, so that a deposed leader stops downloading. The
/// limit is large because each further call needs new listings.
const DOWNLOAD_LIMIT: u64 = 256 << 20;
