//! Reads the state in a backup.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_kv::{
    AccessList, AlarmKind, AuthRevision, AuthSwitch, BackupHead, Import, ImportError, Imported, LeaseId,
    RevisionBump, Storage, Version,
};

use crate::file::{Backup, BackupError, HashCheck};
use crate::format::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, FINISHED_COMPACT, Filed, KEY, LEASE,
    LeaseMessage, META, SCHEDULED_COMPACT, Wrong, parse_alarm, parse_revision, parse_role, parse_user,
    parse_version,
};

/// Reads the state in a backup, without its members and its values. [`store`] adds the values.
pub fn keys(backup: &Backup) -> Result<Import, BackupError> {
    read(backup, Import::add_key)
}

/// Reads the whole state in a backup file into memory, and ignores the file's hash.
pub fn in_memory(file: &Path) -> Result<Imported, BackupError> {
    let backup = Backup::open(file, HashCheck::Skipped)?;
    let imported = read(&backup, Import::add_version)?.finish(RevisionBump::default());
    imported.map_err(|what| backup.contradiction(what))
}

impl Backup {
    /// The names of the users that have a password, each with its hash.
    ///
    /// # Errors
    /// If a user cannot be read.
    pub fn password_hashes(&self) -> Result<Vec<(String, String)>, BackupError> {
        let mut hashes = Vec::new();
        each(self, AUTH_USERS, |_, value| {
            let user = parse_user(value)?;
            hashes.extend(
                user.password
                    .map(|hash| (user.name.to_string(), hash.expose().to_owned())),
            );
            Ok(())
        })?;
        Ok(hashes)
    }

    /// Reads everything but the keys.
    ///
    /// # Errors
    /// If an entry is malformed.
    #[doc(hidden)]
    pub fn head(&self) -> Result<BackupHead, BackupError> {
        let import = read(self, |import, version| import.reach(version.revision))?;
        let imported = import
            .finish(RevisionBump::default())
            .map_err(|what| self.contradiction(what))?;
        Ok(imported.keyspace.begin_backup().head().clone())
    }

    /// Reads the users and roles.
    ///
    /// # Errors
    /// If an entry is malformed.
    #[doc(hidden)]
    pub fn access(&self) -> Result<AccessList, BackupError> {
        let mut import = Import::default();
        add_auth(self, &mut import)?;
        let imported = import
            .finish(RevisionBump::default())
            .map_err(|what| self.contradiction(what))?;
        Ok(imported.keyspace.auth().into())
    }

    /// Reads the key versions one at a time, in order of revision.
    ///
    /// # Errors
    /// If the database is corrupt.
    #[doc(hidden)]
    pub fn versions(&self) -> Result<impl Iterator<Item = Result<Version, BackupError>>, BackupError> {
        let bucket = self.found(self.database.bucket(KEY))?;
        let mut entries = self.found(bucket.map(|bucket| self.database.entries(&bucket)).transpose())?;
        let mut number = 0;
        let mut next = move || {
            while let Some(entries) = &mut entries
                && let Some(entry) = self.found(entries.next_entry())?
            {
                number += 1;
                match parse_version(entry.key, entry.value) {
                    Ok(Filed::Version(version)) => return Ok(Some(version)),
                    Ok(Filed::Revision(_)) => {}
                    Err(what) => return Err(self.wrong(KEY, number, entry.key, what.to_owned())),
                }
            }
            Ok(None)
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

/// `add` takes each version, with its value or without.
fn read(
    backup: &Backup,
    add: fn(&mut Import, &Version) -> Result<(), ImportError>,
) -> Result<Import, BackupError> {
    let mut import = Import::default();
    each(backup, KEY, |key, value| {
        match parse_version(key, value)? {
            Filed::Version(version) => add(&mut import, &version),
            Filed::Revision(revision) => import.reach(revision),
        }
        .map_err(Problem::from)
    })?;
    each(backup, LEASE, |_, value| {
        let lease: LeaseMessage =
            prost::Message::decode(value).map_err(|_| Problem::from("cannot decode the lease record"))?;
        // In etcd's files 0 means the whole time.
        let left_secs = (lease.remaining_ttl > 0).then_some(lease.remaining_ttl);
        Ok(import.add_lease_with_time_left(LeaseId(lease.id), lease.ttl, left_secs)?)
    })?;
    each(backup, META, |key, value| match key {
        // A scheduled compaction counts as finished, because etcd would complete it at its next start.
        SCHEDULED_COMPACT | FINISHED_COMPACT => {
            let (revision, _) = parse_revision(value)?;
            match revision.0 > 0 {
                true => Ok(import.compact(revision)?),
                false => Ok(()),
            }
        }
        // The index and the term belong to the log of the old cluster.
        _ => Ok(()),
    })?;
    each(backup, ALARM, |key, _| {
        let alarm = parse_alarm(key)?;
        // NOSPACE is about an old member's disk or quota, and no member of the new cluster could lift it.
        if alarm.kind != AlarmKind::NoSpace {
            import.add_alarm(alarm);
        }
        Ok(())
    })?;
    add_auth(backup, &mut import)?;
    Ok(import)
}

/// Reads the backup once more, and writes its values to `storage`. So they are never all in memory. It fails as
/// soon as `stop` is set.
pub fn store(
    backup: &Backup,
    import: Import,
    bump: RevisionBump,
    storage: Storage,
    stop: &AtomicBool,
) -> Result<Imported, BackupError> {
    let mut imported = import
        .finish_on(storage, bump)
        .map_err(|what| backup.contradiction(what))?;
    each(backup, KEY, |key, value| match parse_version(key, value)? {
        _ if stop.load(Ordering::Relaxed) => Err(Problem::from("the restore was canceled")),
        Filed::Version(version) => imported
            .add_value(&version)
            .map_err(|error| Problem(error.to_string())),
        Filed::Revision(_) => Ok(()),
    })?;
    Ok(imported)
}

fn add_auth(backup: &Backup, import: &mut Import) -> Result<(), BackupError> {
    each(backup, AUTH, |key, value| {
        match (key, value) {
            (AUTH_ENABLED, [1]) => import.set_auth(AuthSwitch::On),
            (AUTH_ENABLED, [] | [0]) => import.set_auth(AuthSwitch::Off),
            (AUTH_ENABLED, _) => return Err(Problem::from("invalid value for the authEnabled flag")),
            (AUTH_REVISION, value) => {
                let number = value
                    .try_into()
                    .map_err(|_| "the auth revision is not a 64-bit integer")?;
                import.set_auth_revision(AuthRevision(u64::from_be_bytes(number)));
            }
            _ => {}
        }
        Ok(())
    })?;
    each(backup, AUTH_USERS, |_, value| {
        import.add_user(parse_user(value)?);
        Ok(())
    })?;
    each(backup, AUTH_ROLES, |_, value| {
        let (name, permissions) = parse_role(value)?;
        import.add_role(name, permissions);
        Ok(())
    })
}

/// The problem with an entry, as text.
pub(crate) struct Problem(String);

impl From<Wrong> for Problem {
    fn from(what: Wrong) -> Problem {
        Problem(what.to_owned())
    }
}

impl From<ImportError> for Problem {
    fn from(error: ImportError) -> Problem {
        Problem(error.to_string())
    }
}

/// Calls `take` for every entry of a bucket, in the order of the keys. A missing bucket counts as empty.
pub(crate) fn each(
    backup: &Backup,
    name: &[u8],
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), Problem>,
) -> Result<(), BackupError> {
    let Some(bucket) = backup.found(backup.database.bucket(name))? else {
        return Ok(());
    };
    let mut entries = backup.found(backup.database.entries(&bucket))?;
    let mut number = 0;
    while let Some(entry) = backup.found(entries.next_entry())? {
        number += 1;
        let taken = take(entry.key, entry.value);
        taken.map_err(|Problem(what)| backup.wrong(name, number, entry.key, what))?;
    }
    Ok(())
}
