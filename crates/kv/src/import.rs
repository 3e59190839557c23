//! Building a keyspace from the contents of a backup, added in any order.
//!
//! - The backup may come from another program. Contents that contradict each other are refused; oddities that etcd
//!   tolerates are accepted.
//! - Members are left out, because a restored backup starts a new cluster.
//! - A backup that is larger than memory is read twice: [`Import::add_key`] for each version, [`Import::finish_on`],
//!   and then [`Imported::add_value`] for each version.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use crate::auth::User;
use crate::index::{Bookmark, Entry, KeyIndex};
use crate::lease::{Leases, SavedLease, time_to_live};
use crate::log::{RevisionLog, Storage};
use crate::reader::IN_MEMORY;
use crate::record::{NewVersion, Position, Record};
use crate::store::Store;
use crate::{
    Alarm, AuthRevision, AuthStatus, AuthStore, AuthSwitch, BackupUser, KeyRange, Keyspace, LeaseEpoch,
    LeaseId, Permission, Revision, RoleName, StoreSize, Version, VersionContent,
};

/// A keyspace that is being built.
#[derive(Debug)]
pub struct Import {
    revision: Revision,
    compacted: Revision,
    records: Vec<Record>,
    index: KeyIndex,
    /// True if two versions have the same position.
    has_double: bool,
    /// The time to live of each lease and, if that is less, the time left, in seconds.
    leases: BTreeMap<LeaseId, (i64, Option<i64>)>,
    alarms: BTreeSet<Alarm>,
    switch: AuthSwitch,
    auth_revision: AuthRevision,
    users: BTreeMap<crate::UserName, User>,
    roles: BTreeMap<RoleName, Vec<Permission>>,
}

/// The reason why a part of a backup is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct ImportError(pub(crate) &'static str);

/// The finished keyspace, with a count of what had to be corrected.
#[derive(Debug)]
pub struct Imported {
    /// The state.
    pub keyspace: Keyspace,
    /// The number of keys that named a lease that does not exist. These keys were kept, without a lease.
    pub orphans: usize,
}

/// The jump of revisions after a restore, so that clients who saw revisions newer than the backup are not
/// confused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RevisionBump {
    /// The number added to the newest revision.
    pub by: u64,
    /// True to compact everything before the new revision, so that watchers start over instead of missing changes.
    pub compact: bool,
}

impl Default for Import {
    fn default() -> Self {
        Self {
            revision: Revision::FIRST,
            compacted: Revision::NOTHING_COMPACTED,
            records: Vec::new(),
            index: KeyIndex::default(),
            has_double: false,
            leases: BTreeMap::new(),
            alarms: BTreeSet::new(),
            switch: AuthSwitch::Off,
            auth_revision: AuthRevision::FIRST,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl Import {
    /// The newest revision that has been added.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Adds a version. Versions may come in any order.
    ///
    /// # Errors
    /// If its revisions or its version number are impossible, or its key is empty.
    pub fn add_version(&mut self, version: &Version) -> Result<(), ImportError> {
        self.index_version(version)
            .map(|record| self.records.push(record))
    }

    /// As [`Self::add_version`], but the value is not kept. Such an import ends with [`Self::finish_on`].
    ///
    /// # Errors
    /// As [`Self::add_version`].
    pub fn add_key(&mut self, version: &Version) -> Result<(), ImportError> {
        self.index_version(version).map(drop)
    }

    fn index_version(&mut self, version: &Version) -> Result<Record, ImportError> {
        self.reach(version.revision)?;
        let record = record_of(version)?;
        match indexed(&self.index, &record) {
            Some(_) => self.has_double = true,
            None => self.index.insert(record.key(), Entry::of(&record)),
        }
        Ok(record)
    }

    /// Raises the newest revision to at least this one, even if no version was written at it.
    ///
    /// # Errors
    /// If the revision is out of range.
    pub fn reach(&mut self, revision: Revision) -> Result<(), ImportError> {
        if revision.0 < 0 || revision.0 > MAX_REVISION {
            return Err(ImportError("the revision is out of range"));
        }
        self.revision = self.revision.max(revision);
        Ok(())
    }

    /// Marks everything before a revision as compacted.
    ///
    /// # Errors
    /// If the revision is out of range.
    pub fn compact(&mut self, revision: Revision) -> Result<(), ImportError> {
        self.reach(revision)?;
        self.compacted = self.compacted.max(revision);
        Ok(())
    }

    /// Adds a lease. Its time to live starts when the restored state is first served.
    ///
    /// # Errors
    /// If its id is 0 or taken, or its time to live is too long.
    pub fn add_lease(&mut self, id: LeaseId, ttl_secs: i64) -> Result<(), ImportError> {
        self.add_lease_with_time_left(id, ttl_secs, None)
    }

    /// As [`Self::add_lease`], for a lease that has only `left_secs` left. `None` means its whole time.
    ///
    /// # Errors
    /// As [`Self::add_lease`].
    pub fn add_lease_with_time_left(
        &mut self,
        id: LeaseId,
        ttl_secs: i64,
        left_secs: Option<i64>,
    ) -> Result<(), ImportError> {
        let left_secs = left_secs.filter(|left| *left < ttl_secs);
        let is_possible = id.0 != 0 && crate::check::ttl(ttl_secs).is_ok();
        match is_possible.then(|| self.leases.insert(id, (ttl_secs.max(1), left_secs))) {
            Some(None) => Ok(()),
            Some(Some(_)) => Err(ImportError("duplicate lease ID")),
            None => Err(ImportError("the lease ID or TTL is out of range")),
        }
    }

    /// Adds an alarm.
    pub fn add_alarm(&mut self, alarm: Alarm) {
        self.alarms.insert(alarm);
    }

    /// Turns authentication on or off.
    pub fn set_auth(&mut self, switch: AuthSwitch) {
        self.switch = switch;
    }

    /// Sets the revision of users and roles.
    pub fn set_auth_revision(&mut self, revision: AuthRevision) {
        self.auth_revision = revision.max(AuthRevision::FIRST);
    }

    /// Adds a user.
    pub fn add_user(&mut self, user: BackupUser) {
        let BackupUser {
            name,
            password,
            roles,
        } = user;
        let roles = roles.into_iter().collect();
        self.users.insert(name, User { password, roles });
    }

    /// Adds a role.
    pub fn add_role(&mut self, name: RoleName, permissions: Vec<Permission>) {
        self.roles.insert(name, permissions);
    }

    /// Builds the keyspace.
    ///
    /// # Errors
    /// If its parts contradict each other.
    pub fn finish(mut self, bump: RevisionBump) -> Result<Imported, ImportError> {
        let mut records = std::mem::take(&mut self.records);
        records.sort_by_cached_key(Record::position);
        self.has_double |= !records.is_sorted_by(|a, b| a.position() < b.position());
        let imported = self.finish_into(RevisionLog::in_memory(), bump)?;
        if records.len() != imported.keyspace.size().versions {
            return Err(ImportError("key versions were imported without their values"));
        }
        records
            .iter()
            .try_for_each(|record| imported.store(record))
            .expect(IN_MEMORY);
        Ok(imported)
    }

    /// Builds the keyspace on empty storage. It is complete once [`Imported::add_value`] has been given every version.
    ///
    /// # Errors
    /// If its parts contradict each other.
    pub fn finish_on(self, storage: Storage, bump: RevisionBump) -> Result<Imported, ImportError> {
        self.finish_into(RevisionLog::on(storage), bump)
    }

    fn finish_into(mut self, log: RevisionLog, bump: RevisionBump) -> Result<Imported, ImportError> {
        if self.has_double {
            return Err(ImportError(
                "two key versions have the same revision and sub-revision",
            ));
        }
        // If this is too much, `reach` refuses the sum.
        let by = i64::try_from(bump.by).unwrap_or(i64::MAX);
        self.reach(Revision(self.revision.0.saturating_add(by)))?;
        if bump.compact {
            self.compacted = self.revision;
        }
        let orphans = self.detach_missing_leases();
        let auth = self.auth();
        let mut leases = numbered(self.leases);
        let (mut size, mut cursor) = (StoreSize::default(), self.index.after(Bookmark::START));
        while let Some(entry) = cursor.advance() {
            if entry.revision() <= Revision::FIRST {
                return Err(ImportError("a key version has an out-of-range revision"));
            }
            if size.count(cursor.key(), &entry, cursor.successor()) {
                leases.reattach(cursor.key(), None, entry.lease);
            }
        }
        let store = Store::restored((self.revision, self.compacted), self.index, size, log);
        let keyspace = Keyspace {
            leases,
            alarms: self.alarms,
            auth,
            ..Keyspace::around(store)
        };
        Ok(Imported { keyspace, orphans })
    }

    /// Detaches keys from leases that do not exist. In etcd a key can outlive its lease; here every lease that a
    /// key's newest version names must exist.
    fn detach_missing_leases(&mut self) -> usize {
        let mut orphans = 0;
        let (before, all) = (self.index.clone(), KeyRange::all());
        let mut keys = before.keys(&all, Revision::NEWEST);
        while let Some(entry) = keys.next_alive() {
            if entry.lease.is_some_and(|lease| !self.leases.contains_key(&lease)) {
                self.index.remove(&[Bookmark {
                    key: keys.key().to_vec(),
                    position: entry.position,
                }]);
                // The record will be written without its lease, and its value is not at hand.
                self.index.insert(
                    keys.key(),
                    Entry {
                        lease: None,
                        checksum: None,
                        ..entry
                    },
                );
                orphans += 1;
            }
        }
        orphans
    }

    /// Builds the users and roles. If there are any, the revision is at least the one after the first, because
    /// that is what marks the store as changed.
    fn auth(&mut self) -> AuthStore {
        let (users, roles) = (std::mem::take(&mut self.users), std::mem::take(&mut self.roles));
        let is_untouched = users.is_empty() && roles.is_empty() && self.switch == AuthSwitch::Off;
        let revision = match is_untouched {
            true => self.auth_revision,
            false => self.auth_revision.max(AuthRevision::FIRST.next()),
        };
        let status = AuthStatus {
            switch: self.switch,
            revision,
        };
        AuthStore::restored(status, users, roles.into_iter())
    }
}

impl Keyspace {
    /// Makes this the first state of a new cluster, as an import of its backup would: it forgets the old members.
    ///
    /// # Errors
    /// If the revision would be too high, or this is a replica with incomplete data.
    pub fn begin_anew(&mut self, bump: RevisionBump) -> Result<(), ImportError> {
        if self.is_loading() {
            return Err(ImportError(crate::error::INCOMPLETE));
        }
        let by = i64::try_from(bump.by).unwrap_or(i64::MAX);
        let revision = Revision(self.revision().0.saturating_add(by));
        Import::default().reach(revision)?;
        self.store.jump(revision, bump.compact.then_some(revision));

        self.members.clear();
        self.features.clear();
        self.shortages.clear();
        self.pairing = None;
        self.alarms
            .retain(|alarm| alarm.kind != crate::AlarmKind::NoSpace);
        Ok(())
    }
}

impl Imported {
    /// Stores the value of a version that [`Import::add_key`] was given. Versions must come in order of revision.
    ///
    /// # Errors
    /// If the version is not one of those, is out of order, or cannot be stored.
    pub fn add_value(&mut self, version: &Version) -> Result<(), crate::Error> {
        self.store(&record_of(version).map_err(|error| crate::Error::StorageFailed(error.to_string()))?)
    }

    fn store(&self, record: &Record) -> Result<(), crate::Error> {
        let store = &self.keyspace.store;
        let Some(entry) = indexed(&store.index, record) else {
            return Err(crate::Error::StorageFailed(
                "the snapshot file changed while it was being read".to_owned(),
            ));
        };
        if entry.lease == record.lease() {
            return store.log.push(record);
        }
        store.log.push(&Record::put(&NewVersion {
            position: entry.position,
            key: record.key(),
            value: record.value(),
            create: entry.create,
            version: entry.version,
            lease: entry.lease,
        }))
    }
}

/// The entry that the index has for this very version.
fn indexed(index: &KeyIndex, record: &Record) -> Option<Entry> {
    index
        .version_by(record.key(), record.position())
        .filter(|entry| entry.position == record.position())
}

/// Checks a version of a backup.
pub(crate) fn record_of(version: &Version) -> Result<Record, ImportError> {
    if version.revision <= Revision::FIRST {
        return Err(ImportError("the key's revision must be greater than 1"));
    }
    let position = Position {
        main: version.revision,
        sub: version.sub,
    };
    let record = match &version.content {
        VersionContent::Deleted(key) if !key.is_empty() => Record::tombstone(position, key),
        VersionContent::Put(kv) if !kv.key.is_empty() => {
            if kv.mod_revision != version.revision {
                return Err(ImportError(
                    "the record's mod revision does not match the revision in its database key",
                ));
            }
            if kv.create_revision > kv.mod_revision || kv.create_revision.0 < 1 || kv.version < 1 {
                return Err(ImportError(
                    "the key's create revision or version is out of range",
                ));
            }
            Record::put(&NewVersion {
                position,
                key: &kv.key,
                value: &kv.value,
                create: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
            })
        }
        VersionContent::Deleted(_) | VersionContent::Put(_) => {
            return Err(ImportError("the record has an empty key"));
        }
    };
    Ok(record)
}

/// Gives each lease an epoch of its own.
fn numbered(leases: BTreeMap<LeaseId, (i64, Option<i64>)>) -> Leases {
    let last = LeaseEpoch(leases.len() as u64);
    // In order of id, so that all members that restore the same backup agree on the epochs.
    let numbered = leases.into_iter().zip(1..);
    let numbered = numbered.map(|((id, (ttl_secs, left_secs)), epoch)| SavedLease {
        id,
        ttl_secs,
        epoch: LeaseEpoch(epoch),
        left: left_secs.map(time_to_live),
    });
    Leases::restored(numbered, last)
}

/// The highest revision accepted from a backup. The other half of the range is left for later revisions.
pub(crate) const MAX_REVISION: i64 = i64::MAX / 2;
