//! Reading the whole state for a backup: everything but the keys at once, then every version in order of revision.
//! The versions are read in batches, and commands may be applied between two batches.
//!
//! - A backup shows the state at the moment it was begun. While it is open, compactions remove no history, as with
//!   a snapshot.
//! - It can be read from the start again, and then gives the same.
//! - Versions that no read or watch can see are left out, even if a compaction has not removed them yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::reader::IN_MEMORY;
use crate::record::{Position, Record};
use crate::{
    Alarm, AuthStatus, Error, KeyValue, Keyspace, LeaseId, PasswordHash, Permission, Reader, Revision,
    RoleName, UserName,
};

/// A state that is being written to a backup. While it exists, compactions remove nothing.
#[derive(Clone, Debug)]
pub struct Backup {
    /// A handle shared with the keyspace that the backup is of. The keyspace counts the handles to know whether
    /// history must be kept.
    open: Arc<()>,
    head: Arc<BackupHead>,
    time_left: Arc<BTreeMap<LeaseId, i64>>,
    next: Position,
    /// The position before which a part of a backup ends.
    end: Option<Position>,
    /// The number of unreadable versions so far; `None` if they are errors.
    skipped: Option<usize>,
}

/// The state without keys and members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupHead {
    /// The newest revision.
    pub revision: Revision,
    /// The oldest revision that can be read; [`Revision::NOTHING_COMPACTED`] before the first compaction.
    pub compacted: Revision,
    /// The leases by id, each with its time to live in seconds.
    pub leases: Vec<(LeaseId, i64)>,
    /// The alarms that are raised.
    pub alarms: Vec<Alarm>,
    /// The switch for authentication and the revision of users and roles.
    pub auth: AuthStatus,
    /// The users, by name.
    pub users: Vec<BackupUser>,
    /// The roles, by name, each with its permissions.
    pub roles: Vec<(RoleName, Vec<Permission>)>,
}

/// A user, as stored in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupUser {
    /// The user's name.
    pub name: UserName,
    /// The hash of the password. Without one, the user cannot log in by password.
    pub password: Option<PasswordHash>,
    /// The user's roles, in order.
    pub roles: Vec<RoleName>,
}

/// One version of one key, with its position in history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The revision that wrote the version.
    pub revision: Revision,
    /// The position among the changes of that revision, from 0.
    pub sub: u32,
    /// The put or deletion.
    pub content: VersionContent,
}

/// The change that a version records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VersionContent {
    /// The key was put: the key and value as they were then.
    Put(KeyValue),
    /// The key was deleted. Only its name is left.
    Deleted(Bytes),
}

impl Keyspace {
    /// Begins a backup of the current state.
    #[must_use]
    pub fn begin_backup(&self) -> Backup {
        let users = self.auth.all_users().map(|(name, user)| BackupUser {
            name: name.clone(),
            password: user.password.clone(),
            roles: user.roles.iter().cloned().collect(),
        });
        let roles = self.auth.all_roles();
        let head = BackupHead {
            revision: self.revision(),
            compacted: self.compacted(),
            leases: self
                .leases
                .iter()
                .map(|(id, lease)| (id, lease.ttl_secs))
                .collect(),
            alarms: self.alarms().collect(),
            auth: self.auth.status(),
            users: users.collect(),
            roles: roles
                .map(|(name, permissions)| (name.clone(), permissions))
                .collect(),
        };
        let time_left = self.leases.saved().filter_map(|lease| {
            // Rounded up, so that no lease ends early. In etcd's files 0 means the whole time.
            let secs = i64::try_from(lease.left?.as_millis().div_ceil(1000)).ok()?.max(1);
            (secs < lease.ttl_secs).then_some((lease.id, secs))
        });
        Backup {
            time_left: Arc::new(time_left.collect()),
            open: Arc::clone(&self.snapshots),
            head: Arc::new(head),
            next: Position::FIRST,
            end: None,
            skipped: None,
        }
    }

    /// Reads the next versions, in order of revision, until a limit is reached. A batch may be empty without being
    /// the last.
    ///
    /// Returns `None` if the backup was begun on another keyspace, for example on one that a snapshot has replaced
    /// since.
    ///
    /// # Panics
    /// If the keyspace is on [`crate::Storage`] and a record cannot be read. [`Reader::backup_batch`] returns an error instead.
    #[must_use]
    pub fn backup_batch(&self, backup: &mut Backup, limits: BackupLimits) -> Option<BackupBatch> {
        self.reader().backup_batch(backup, limits).expect(IN_MEMORY)
    }
}

impl Reader {
    /// As [`Keyspace::backup_batch`], for a backup that was begun before the reader.
    ///
    /// # Errors
    /// [`Error::Unreadable`]. The backup has lost versions then, and must be rewound or dropped.
    pub fn backup_batch(
        &self,
        backup: &mut Backup,
        limits: BackupLimits,
    ) -> Result<Option<BackupBatch>, Error> {
        if !self.is_of(&backup.open) {
            return Ok(None);
        }
        let (mut bytes, mut scanned) = (0, 0);
        let mut versions = Vec::new();
        for (position, record) in self.store.log.between(backup.next, backup.head.revision)? {
            if backup.end.is_some_and(|end| end <= position) {
                break;
            }
            if bytes >= limits.bytes || scanned >= limits.scanned {
                let is_last = false;
                return Ok(Some(BackupBatch { versions, is_last }));
            }
            scanned += 1;
            backup.next = position.next();
            if let (Err(_), Some(skipped)) = (&record, &mut backup.skipped) {
                *skipped += 1;
                continue;
            }
            let record = &record?;
            if self.is_in_view(record, backup.head.compacted) {
                bytes += record.size();
                versions.push(Version::from(record));
            }
        }
        let is_last = true;
        Ok(Some(BackupBatch { versions, is_last }))
    }

    /// Takes the next versions out of a backup, with at most about `stored_bytes` in their files. The part that is
    /// returned ends after them, and another thread can read it. Returns `None` if the rest is no larger.
    #[must_use]
    pub fn split_backup(&self, backup: &mut Backup, stored_bytes: usize) -> Option<Backup> {
        let end = self.store.log.position_after(backup.next, stored_bytes)?;
        if end.main > backup.head.revision || backup.end.is_some_and(|own| own <= end) {
            return None;
        }
        let part = Backup {
            end: Some(end),
            ..backup.clone()
        };
        backup.next = end;
        Some(part)
    }

    /// True if a read or a watch can see the version when `compacted` is the oldest readable revision.
    fn is_in_view(&self, record: &Record, compacted: Revision) -> bool {
        if record.revision() > compacted {
            return true;
        }
        match self
            .store
            .index
            .version_by(record.key(), Position::end_of(compacted))
        {
            // A watch may begin at this revision, so all of its changes are in view, even deletions.
            Some(seen) if seen.revision() == compacted => record.revision() == compacted,
            Some(seen) => seen.is_put() && seen.position == record.position(),
            None => false,
        }
    }
}

/// The limits of one batch.
#[derive(Clone, Copy, Debug)]
pub struct BackupLimits {
    /// The bytes after which a batch ends.
    pub bytes: usize,
    /// The most versions to examine, left out or not.
    pub scanned: usize,
}

/// Consecutive versions, in order of revision.
#[derive(Clone, Debug)]
pub struct BackupBatch {
    /// The versions.
    pub versions: Vec<Version>,
    /// True if no versions follow.
    pub is_last: bool,
}

impl Backup {
    /// Returns all but the keys.
    #[must_use]
    pub fn head(&self) -> &BackupHead {
        &self.head
    }

    /// The seconds left of the leases that are known to have less than their whole time to live. None is below 1.
    #[must_use]
    pub fn time_left(&self) -> &BTreeMap<LeaseId, i64> {
        &self.time_left
    }

    /// Leaves out versions that cannot be read, as a last resort. Their keys get an earlier value, or are missing.
    pub fn skip_unreadable(&mut self) {
        self.skipped = Some(0);
    }

    /// The number of versions that batches have left out because of [`Self::skip_unreadable`].
    #[must_use]
    pub fn skipped(&self) -> usize {
        self.skipped.unwrap_or(0)
    }

    /// Makes the next batch begin with the first version again.
    pub fn rewind(&mut self) {
        (self.next, self.end) = (Position::FIRST, None);
    }
}

impl From<&Record> for Version {
    fn from(record: &Record) -> Self {
        let Position { main: revision, sub } = record.position();
        let kv = record.to_key_value();
        let content = match record.is_put() {
            true => VersionContent::Put(kv),
            false => VersionContent::Deleted(kv.key),
        };
        Self {
            revision,
            sub,
            content,
        }
    }
}
