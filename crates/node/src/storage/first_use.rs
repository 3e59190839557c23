//! Decides whether a directory without an identity may become the data directory of a new node.
//!
//! Unrelated files are no obstacle. The files of a data store are: they suggest a wrong path or a partial copy, and
//! clients would be served an empty store in place of that data.

use std::path::{Path, PathBuf};

use quorate_wal::Disk;

use super::layout::{Contents, names_in};
use super::watermark::Watermark;
use super::{SET_ASIDE, StorageError, identity, is_proof_of_node, peers};

/// Refuses a directory that holds files of a node, of etcd or of another database. Changes nothing.
///
/// # Errors
/// The error names what was found. It is also an error if the directory cannot be listed.
pub fn refuse_data_store(disk: &dyn Disk, directory: &str) -> Result<(), StorageError> {
    let contents =
        Contents::of(disk, Path::new("")).map_err(|error| StorageError::directory(directory, error))?;
    let has = |name: &str| contents.other.iter().any(|path| path == Path::new(name));
    let directory = directory.to_owned();
    if has_etcd_data(disk, Path::new("")) && !has(identity::GUARD) {
        return Err(StorageError::EtcdData { directory });
    }
    let mut remains = contents.data.iter().filter(|path| is_remnant(disk, path));
    // A managed member that has set its data aside has run here, so the path is right.
    let has_run_here = has(SET_ASIDE);
    if let Some(found) = remains.find(|path| !has_run_here || has_state(path)) {
        let problem = format!(
            "the file is missing, but the directory contains member data ({})",
            found.display()
        );
        return Err(StorageError::Identity { directory, problem });
    }
    if has_run_here {
        return Ok(());
    }
    let is_store = |path: &&PathBuf| is_database_file(path) || is_data_directory(disk, path);
    match contents.other.iter().find(is_store) {
        Some(found) => Err(StorageError::NotEmpty {
            directory,
            found: found.display().to_string(),
        }),
        None => Ok(()),
    }
}

/// True for one of a node's files, unless an interrupted first start can leave it.
fn is_remnant(disk: &dyn Disk, path: &Path) -> bool {
    match path.to_str().unwrap_or_default() {
        identity::TEMPORARY => false,
        crate::embedded_store::FOLDER => !names_in(disk, path).is_ok_and(|names| names.is_empty()),
        name => !Watermark::parse(name).is_some_and(Watermark::is_of_setup),
    }
}

/// True for a node's file that a new node would take for its own state.
fn has_state(path: &Path) -> bool {
    let name = path.to_str().unwrap_or_default();
    name.contains('/')
        || is_proof_of_node(name)
        || [identity::FILE, peers::FILE, crate::embedded_store::FOLDER].contains(&name)
}

fn is_database_file(path: &Path) -> bool {
    let name = path.to_str().unwrap_or_default();
    // The path leads into etcd's `member` directory, whose log files are named by two numbers.
    let is_number = |text: &str| text.len() == 16 && u64::from_str_radix(text, 16).is_ok();
    let numbers = name
        .strip_prefix("wal/")
        .and_then(|name| name.strip_suffix(".wal")?.split_once('-'));
    let is_etcd_log = numbers.is_some_and(|(sequence, index)| is_number(sequence) && is_number(index));
    // LevelDB and its descendants also use the names `LOCK` and `IDENTITY`.
    is_etcd_log || name.starts_with("MANIFEST-0") || DATABASE_FILES.contains(&name)
}

/// True if `path` is itself a data directory of Quorate or etcd, so that the configured path is one level too high.
fn is_data_directory(disk: &dyn Disk, path: &Path) -> bool {
    let name = path.to_str().unwrap_or_default();
    // File systems keep their snapshots in hidden directories.
    if name.starts_with('.') || name.contains('/') {
        return false;
    }
    has_entry(disk, path, &[identity::FILE]) || has_etcd_data(disk, path)
}

fn has_etcd_data(disk: &dyn Disk, root: &Path) -> bool {
    // The server's own `member` has a directory in place of etcd's database. It remains if only files are deleted.
    let is_emptied_guard = disk
        .list(&root.join("member/snap/db"))
        .is_ok_and(|names| names.is_empty())
        && disk
            .list(&root.join("member/wal"))
            .is_ok_and(|names| names.is_empty());
    !is_emptied_guard && has_entry(disk, &root.join("member"), &["snap", "wal"])
}

fn has_entry(disk: &dyn Disk, directory: &Path, wanted: &[&str]) -> bool {
    let names = disk.list(directory).unwrap_or_default();
    names.iter().any(|name| wanted.contains(&name.as_str()))
}

/// Names that mark the data directories of PostgreSQL, MySQL, MongoDB, Redis, ZooKeeper, Consul and Vault.
const DATABASE_FILES: [&str; 8] = [
    "PG_VERSION",
    "ibdata1",
    "WiredTiger",
    "dump.rdb",
    "appendonlydir",
    "version-2",
    "raft.db",
    "vault.db",
];
