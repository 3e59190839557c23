//! Creates the data directory of a member of a new cluster from a backup.
//!
//! - The directory is created under a temporary name next to its destination, and renamed once it is complete
//!   and durable. A start ignores what a crash leaves behind, and the next attempt replaces it.
//! - All initial members must be restored from the same file with the same options. Their ids depend on both,
//!   so the members of the old cluster cannot be mistaken for those of the new one.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_kv::{Import, Keyspace, RevisionBump, Snapshot, Storage};
use thiserror::Error;

use super::file::{Backup, BackupError, HashCheck};
use super::import;
use super::salt::{self, Salt};
use crate::config::{ConfigError, Identity, ServerConfig};
use crate::keyspace::memory::Memory;
use crate::server::group_config;

/// The options of a restore.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The path of the backup.
    pub file: PathBuf,
    /// The rule for the hash of the backup.
    pub check: HashCheck,
    /// The number to add to the latest revision.
    pub bump_revision: u64,
    /// True if all revisions before the resulting one are marked as compacted, which makes clients with older
    /// watches start anew.
    pub mark_compacted: bool,
    /// The configuration of the member. Only the name, the data directory and the initial cluster are used.
    pub member: ServerConfig,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The ids of the member and its cluster.
    pub identity: Identity,
    /// The latest revision.
    pub revision: i64,
    /// The number of keys.
    pub keys: usize,
    /// The number of keys whose lease is missing from the backup. They are restored without a lease.
    pub orphans: usize,
}

/// The reason why a restore failed, in one line that says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The options are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory is not empty.
    #[error("{} is not empty: name a directory that is not there yet with --data-dir", .0.display())]
    NotEmpty(PathBuf),
    /// The data directory cannot be created.
    #[error("{}: {source}", path.display())]
    Io {
        /// The path of the file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The member's data cannot be written.
    #[error(transparent)]
    Write(quorate::StartError),
}

impl Restore {
    /// Creates the data directory.
    ///
    /// # Errors
    /// See [`RestoreError`]. If it fails, nothing is left in place of the data directory.
    pub fn run(&self) -> Result<Restored, RestoreError> {
        self.member.check_members()?;
        let target = &self.member.data_dir;
        // Checked first, because reading a large backup takes long.
        refuse_unless_empty(target)?;
        let backup = Backup::open(&self.file, self.check)?;
        let bump = RevisionBump {
            by: self.bump_revision,
            compact: self.mark_compacted,
        };
        let keys = import::read(&backup, Import::add_key)?;
        let salt = Salt::of(&backup.digest, bump);
        let identity = self.member.identity(Some(&salt));
        // A start must never find an incomplete directory, so it gets its final name last.
        let unfinished = Unfinished::begin(target)?;
        let member = ServerConfig {
            data_dir: unfinished.path.clone(),
            ..self.member.clone()
        };
        let files = [(salt::FILE, &salt.to_file()[..])];
        let (config, options) = (
            group_config(&member, &identity),
            Memory::of(&member.limits).segment_options(),
        );
        let mut restored = Restored {
            identity,
            revision: 0,
            keys: 0,
            orphans: 0,
        };
        let mut refusal = None;
        let written = quorate::bootstrap_with_segments(&config, &files, options, |segments| {
            let imported = import::store(&backup, keys, bump, Storage::new(segments));
            let imported = imported.map_err(|error| io::Error::other(refusal.insert(error).to_string()))?;
            restored.revision = imported.keyspace.revision().0;
            restored.keys = imported.keyspace.size().keys;
            restored.orphans = imported.orphans;
            Ok(Box::new(State::of(imported.keyspace)))
        });
        written.map_err(|error| refusal.map_or(RestoreError::Write(error), RestoreError::Backup))?;
        unfinished.finish(target)?;
        Ok(restored)
    }
}

/// An iterator over the chunks of a snapshot, which owns the keyspace.
struct State {
    keyspace: Keyspace,
    snapshot: Snapshot,
}

impl State {
    fn of(mut keyspace: Keyspace) -> State {
        let snapshot = keyspace.begin_index_snapshot();
        State { keyspace, snapshot }
    }
}

impl Iterator for State {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let chunk = self.keyspace.snapshot_chunk(&mut self.snapshot, CHUNK_BYTES);
        chunk.map(Ok)
    }
}

fn refuse_unless_empty(dir: &Path) -> Result<(), RestoreError> {
    match fs::read_dir(dir) {
        Ok(mut entries) => match entries.next() {
            None => Ok(()),
            Some(_) => Err(RestoreError::NotEmpty(dir.to_owned())),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(failed(dir, source)),
    }
}

/// The temporary directory of a restore. Dropping it removes the directory unless it was finished.
struct Unfinished {
    path: PathBuf,
    parent: PathBuf,
    is_finished: bool,
}

impl Unfinished {
    /// Creates the directory next to `target`, and first removes what an earlier attempt may have left.
    fn begin(target: &Path) -> Result<Unfinished, RestoreError> {
        let parent = match target.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
            Some(_) | None => PathBuf::from("."),
        };
        let name = target.file_name().ok_or_else(|| {
            let problem = io::Error::other("it names no directory that can be made");
            failed(target, problem)
        })?;
        let mut name = name.to_os_string();
        name.push(SUFFIX);
        let path = parent.join(name);
        match fs::remove_dir_all(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => return Err(failed(&path, source)),
            Ok(()) | Err(_) => {}
        }
        // Other users of the machine must not read the data (CVE-2020-15113).
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        made.map_err(|source| failed(&path, source))?;
        Ok(Unfinished {
            path,
            parent,
            is_finished: false,
        })
    }

    /// Renames the directory to its destination, and makes that durable.
    fn finish(mut self, target: &Path) -> Result<(), RestoreError> {
        fs::rename(&self.path, target).map_err(|source| {
            // Something has appeared in the directory since it was checked.
            match source.kind() == io::ErrorKind::DirectoryNotEmpty {
                true => RestoreError::NotEmpty(target.to_owned()),
                false => failed(target, source),
            }
        })?;
        self.is_finished = true;
        // Without this, a power failure could undo the renaming after success was reported.
        let synced = File::open(&self.parent).and_then(|parent| parent.sync_all());
        synced.map_err(|source| failed(&self.parent, source))
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.is_finished {
            // If this fails, the next attempt removes the directory. No start uses it.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

fn failed(path: &Path, source: io::Error) -> RestoreError {
    RestoreError::Io {
        path: path.to_owned(),
        source,
    }
}

/// The suffix of the temporary directory.
const SUFFIX: &str = ".restoring";
/// The chunk size that running nodes use.
const CHUNK_BYTES: usize = 256 << 10;
