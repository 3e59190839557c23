//! Checksums of the keyspace, by which members compare their data.
//!
//! - The hash of a revision covers what a read at that revision sees. Compactions do not change it.
//! - The hash of the state covers everything that commands have made, including readable history and leases.
//! - The index has the checksum of each record, and keeps them joined for each of its blocks. So no value is read, unless
//!   the caller asks for that or the version was written by a release without checksums. The result is the same either way.
//! - Both are computed in steps, and commands may be applied between two steps. The result is that of the moment
//!   at which the computation began.

use std::sync::Arc;

use prost::Message;

use crate::crc::Crc;
use crate::index::{Bookmark, Checksums, Entry};
use crate::log::Caching;
use crate::reader::IN_MEMORY;
use crate::record::Position;
use crate::snapshot_auth::{AuthHeadMessage, RoleMessage, UserMessage};
use crate::wire::alarm_to_wire;
use crate::{Error, Keyspace, Reader, Revision};

/// A checksum of the keyspace.
///
/// The checksum of a revision is equal on all members, however far each has compacted its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The CRC-32C of `"key"`, then of the block of every key that a read at the revision sees, in key order:
    /// numbers, key and value.
    pub hash: u32,
    /// The revision that the checksum covers.
    pub revision: Revision,
    /// The compacted revision when the computation began.
    pub compacted: Revision,
}

/// A checksum that is being computed. While it exists, compactions remove nothing.
#[derive(Clone, Debug)]
pub struct HashProgress {
    /// A handle shared with the keyspace that the checksum is of. The keyspace counts the handles to know whether
    /// history must be kept.
    open: Arc<()>,
    scope: Scope,
    /// True if the checksums in the index are not used.
    reads_values: bool,
    hash: HashKv,
    /// The last version that was examined.
    last: Bookmark,
    /// The checksums that the last step has read because the index lacks them.
    learned: Vec<(Bookmark, u32)>,
}

/// The versions that a checksum covers.
#[derive(Clone, Copy, Debug)]
enum Scope {
    /// The versions that a read at the revision sees.
    Keys,
    /// The versions that can be seen at the compacted revision or a later one.
    History,
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashStep {
    /// More steps are needed.
    Left,
    /// The finished checksum.
    Done(HashKv),
    /// The checksum was begun on another keyspace, for example on one that a snapshot has replaced since.
    Replaced,
}

impl Keyspace {
    /// Computes the checksum at a revision, or at the newest. It reads every value in one go: see
    /// [`Self::begin_hash_kv`] for steps.
    ///
    /// # Errors
    /// [`Error::Compacted`] and [`Error::FutureRevision`] when the revision is not readable.
    pub fn hash_kv(&self, at: Option<Revision>) -> Result<HashKv, Error> {
        self.begin_hash_kv(at)
            .and_then(|hashing| self.finish_hash(hashing))
    }

    /// Computes the checksum of the whole state. It reads every version in one go: see [`Self::begin_state_hash`]
    /// for steps.
    ///
    /// # Panics
    /// If the keyspace is on [`crate::Storage`] and a record cannot be read. [`Reader::hash_step`] returns an error instead.
    #[must_use]
    pub fn state_hash(&self) -> HashKv {
        self.finish_hash(self.begin_state_hash()).expect(IN_MEMORY)
    }

    /// Begins the checksum at a revision, or at the newest.
    ///
    /// # Errors
    /// [`Error::Compacted`] and [`Error::FutureRevision`] when the revision is not readable.
    pub fn begin_hash_kv(&self, at: Option<Revision>) -> Result<HashProgress, Error> {
        let revision = at.unwrap_or(self.revision());
        self.store.check_readable(revision)?;
        Ok(self.begin_hash(Scope::Keys, revision, crc32c::crc32c(b"key")))
    }

    /// Begins the checksum of the whole state: readable history, leases, alarms, users and roles. What members
    /// have published of themselves is left out. The result is equal on all members that have applied the same
    /// commands, whether or not they have already freed what was compacted.
    #[must_use]
    pub fn begin_state_hash(&self) -> HashProgress {
        let mut hash = crc32c::crc32c(b"state");
        let mut add = |bytes: &[u8]| hash = crc32c::crc32c_append(hash, bytes);
        for number in [self.revision().0, self.compacted().0] {
            add(&number.to_le_bytes());
        }
        add(&self.leases.last_epoch().0.to_le_bytes());
        for (id, lease) in self.leases.iter() {
            add(&id.0.to_le_bytes());
            add(&lease.ttl_secs.to_le_bytes());
            add(&lease.epoch.0.to_le_bytes());
        }
        for alarm in &self.alarms {
            add(&alarm.member.0.to_le_bytes());
            add(&alarm_to_wire(alarm.kind).to_le_bytes());
        }
        if let Some(mut pairing) = self.pairing.clone() {
            // Release 0.2.1 accepts a snapshot with a finished takeover and drops that field, but must get the same hash.
            if !pairing.needs_takeover() {
                pairing.takeover = None;
            }
            add(&pairing.encode_to_vec());
        }
        add(&AuthHeadMessage::from(self.auth.status()).encode_to_vec());
        let users = self.auth.all_users();
        users.for_each(|user| add(&UserMessage::from(user).encode_to_vec()));
        let roles = self.auth.all_roles();
        roles.for_each(|role| add(&RoleMessage::from(role).encode_to_vec()));
        self.begin_hash(Scope::History, self.revision(), hash)
    }

    /// Continues a checksum, by about `max_bytes` bytes of versions.
    ///
    /// # Panics
    /// If the keyspace is on [`crate::Storage`] and a record cannot be read. [`Reader::hash_step`] returns an error instead.
    pub fn hash_step(&self, hashing: &mut HashProgress, max_bytes: usize) -> HashStep {
        self.reader().hash_step(hashing, max_bytes).expect(IN_MEMORY)
    }

    /// Puts the checksums that the last step had to read into the index, so that no later hash reads these values.
    pub fn keep_checksums(&mut self, hashing: &mut HashProgress) {
        let is_own = Arc::ptr_eq(&self.snapshots, &hashing.open);
        for (version, checksum) in hashing.learned.drain(..).filter(|_| is_own) {
            // The index has no way to keep a checksum of 0.
            if checksum != 0 && self.store.index.set_checksum(&version, checksum) {
                // A snapshot of changes has no old versions.
                self.sweep.removals = None;
            }
        }
    }

    fn begin_hash(&self, scope: Scope, revision: Revision, hash: u32) -> HashProgress {
        let compacted = self.compacted();
        HashProgress {
            open: Arc::clone(&self.snapshots),
            scope,
            reads_values: false,
            hash: HashKv {
                hash,
                revision,
                compacted,
            },
            last: Bookmark::START,
            learned: Vec::new(),
        }
    }

    fn finish_hash(&self, hashing: HashProgress) -> Result<HashKv, Error> {
        let mut hashing = hashing.reading_values();
        // This ends, because only the hash of another keyspace is `Replaced`.
        loop {
            if let HashStep::Done(hash) = self.reader().hash_step(&mut hashing, STEP_BYTES)? {
                return Ok(hash);
            }
        }
    }
}

impl Reader {
    /// Continues a checksum that was begun before the reader, by about `max_bytes` bytes of versions.
    ///
    /// # Errors
    /// [`Error::Unreadable`]. The checksum is as it was before the step.
    pub fn hash_step(&self, hashing: &mut HashProgress, max_bytes: usize) -> Result<HashStep, Error> {
        if !self.is_of(&hashing.open) {
            return Ok(HashStep::Replaced);
        }
        let mut cursor = self.store.index.after(hashing.last.clone());
        let (mut left, mut covered, mut unread) = (max_bytes.max(1), Vec::new(), Vec::new());
        while left > 0 {
            while !hashing.reads_values
                && let Some(joined) = cursor.skip_block(hashing.hash.revision, |kept| hashing.choose(kept))
            {
                covered.push(Some(joined));
                left = left.saturating_sub(VISIT_COST);
            }
            let Some(entry) = cursor.advance() else { break };
            // Passing over a version has a price too. Otherwise one step could walk through the whole index.
            left = left.saturating_sub(VISIT_COST);
            if hashing.covers(&entry, cursor.successor()) {
                let kept = entry.crc(cursor.key()).filter(|_| !hashing.reads_values);
                covered.push(kept);
                if kept.is_none() {
                    left = left.saturating_sub(entry.size(cursor.key()));
                    unread.push((
                        entry.position,
                        entry.checksum.is_none().then(|| cursor.bookmark()),
                    ));
                }
            }
        }
        let (positions, mut read) = (unread.iter().map(|(position, _)| *position), Vec::new());
        self.store.log.read_many(positions, Caching::Bypass, |record| {
            read.push(Crc::of(record.block()))
        })?;
        let learned = unread.into_iter().zip(&read);
        hashing.learned =
            Vec::from_iter(learned.filter_map(|((_, lacking), crc)| Some((lacking?, crc.after(0)))));
        let mut read = read.into_iter();
        let checksums = covered
            .into_iter()
            .filter_map(|kept| kept.or_else(|| read.next()));
        let hash = checksums.fold(hashing.hash.hash, |hash, next| next.after(hash));
        (hashing.hash.hash, hashing.last) = (hash, cursor.bookmark());
        // The rest of this key is too new. Without the jump, a key that is written between all steps would never end.
        if hashing.last.position.main > hashing.hash.revision {
            hashing.last.position = Position::end_of(Revision::NEWEST);
        }
        Ok(if left == 0 {
            HashStep::Left
        } else {
            HashStep::Done(hashing.hash)
        })
    }
}

impl HashProgress {
    /// Makes the computation read every value, so that it also finds one that has changed since it was written.
    #[must_use]
    pub fn reading_values(self) -> Self {
        Self {
            reads_values: true,
            ..self
        }
    }

    /// The checksum of those versions of a block that [`Self::covers`] is true of, if the block has it.
    fn choose(&self, kept: &Checksums) -> Option<Crc> {
        match self.scope {
            Scope::Keys => Some(kept.of_keys),
            Scope::History => (self.hash.compacted < kept.superseded_at).then_some(kept.of_history),
        }
    }

    /// True if the checksum covers a version. `next` is the next one of its key.
    fn covers(&self, entry: &Entry, next: Option<Entry>) -> bool {
        let HashKv {
            revision, compacted, ..
        } = self.hash;
        let is_in_scope = match self.scope {
            Scope::Keys => entry.is_put() && next.is_none_or(|next| next.revision() > revision),
            Scope::History => !entry.is_superseded(next, compacted),
        };
        is_in_scope && entry.revision() <= revision
    }
}

/// The cost of visiting a version, in bytes of versions.
const VISIT_COST: usize = 64;
/// The bytes of one step, for a checksum that is computed in one go.
const STEP_BYTES: usize = 4 << 20;
