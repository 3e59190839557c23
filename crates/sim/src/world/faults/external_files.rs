//! Other programs at work in a data directory: they add files, delete the node's, and restore copies over it.
//!
//! These faults accompany some strikes of [`Fault::DISK`]. They have a random stream of their own.
//!
//! - Files are deleted on one running node or on all. The node works on until its next check or its clean stop, and must
//!   then have all its files again, durably. No node can survive a crash or a disk fault in between, so the check is
//!   brought forward to precede those.
//! - Foreign files must stay.
//! - Restores happen on a fork of the disk. A start there must find the state of the copy, or refuse.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_node::storage::layout::{DIRECTORIES, is_data_file};
use quorate_node::storage::{Options, Storage, StorageError, identity};
use quorate_raft::{EntryId, NodeId};
use quorate_wal::{Disk, MemDisk, OpenMode};

use super::FaultInjector;
use crate::fault::Fault;
use crate::invariant::{Invariant, Violation};
use crate::rng::{Rng, Stream};
use crate::scenario::Scenario;
use crate::server::Server;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;

/// What other programs have done to the directory of one node.
#[derive(Default)]
pub(crate) struct OperatorFiles {
    /// True from a deletion until the node's next check.
    pub(crate) has_deleted: bool,
    has_foreign: bool,
    /// A copy of the directory, and the number of the last process run in it.
    archive: Option<(MemDisk, u64)>,
    /// The same, as the last clean stop has left it.
    pub(crate) stopped: Option<(MemDisk, u64)>,
}

impl FaultInjector {
    /// Lets other programs work in the directories just before `fault` strikes `node`.
    pub(in crate::world) fn disturb_files(
        &self,
        env: &mut Environment,
        cluster: &mut Cluster,
        fault: Fault,
        node: NodeId,
    ) -> Result<(), Violation> {
        // These faults remove and exchange files themselves.
        let has_conflict = [Fault::Rot, Fault::OldCopy, Fault::LostEnd]
            .iter()
            .any(|other| env.profile().strikes.contains(other));
        if env.scenario() != Scenario::Ordinary || env.spec_trace().is_some() || has_conflict {
            return Ok(());
        }
        for node in cluster.remaining_nodes() {
            check_files(cluster, node)?;
        }
        let rng = &mut Rng::new(env.seed(), Stream::Files(self.strikes));
        if !Fault::DISK.contains(&fault) || rng.coin() {
            return Ok(());
        }
        let nodes = if rng.coin() {
            vec![node]
        } else {
            cluster.remaining_nodes()
        };
        for node in nodes {
            let server = cluster.server(node);
            let has_disk_fault = server.is_armed || server.is_full;
            if server.process.is_none() || has_disk_fault {
                continue;
            }
            // A failure that was meant for an earlier process may still be pending.
            server.disk.clear_faults();
            check_restores(env, cluster, node)?;
            let deleted = cluster
                .server_mut(node)
                .delete_files(rng)
                .expect("this disk has no fault");
            env.note(format!(
                "an external program deleted or replaced the files {deleted:?} on {node}"
            ));
        }
        Ok(())
    }
}

impl Server {
    /// The number of the current process run, or 0.
    pub(crate) fn run_number(&self) -> u64 {
        let start = self.process.as_ref().and_then(|process| process.progress.start());
        start.map_or(0, |start| start.number)
    }

    /// Runs the node's regular check, if there is anything for it to find.
    pub(crate) fn rewrite_deleted(&mut self) {
        if std::mem::take(&mut self.files.has_deleted)
            && let Some(process) = &self.process
        {
            process.log.storage.guard().rewrite_missing();
        }
    }

    fn delete_files(&mut self, rng: &mut Rng) -> io::Result<Vec<PathBuf>> {
        if !std::mem::replace(&mut self.files.has_foreign, true) {
            for path in FOREIGN {
                write_file(&self.disk, Path::new(path), b"foreign")?;
            }
        }
        let one_in = *rng.pick(&[1, 2, 8]);
        let mut paths = paths_on(&self.disk);
        paths.retain(|path| {
            !FOREIGN.iter().any(|foreign| path == Path::new(foreign)) && rng.below(one_in) == 0
        });
        for path in &paths {
            self.disk.remove(path)?;
            self.disk.sync_dir(path.parent().unwrap_or(path))?;
            if rng.below(16) == 0 {
                write_file(&self.disk, path, b"another file")?;
            }
        }
        for directory in DIRECTORIES {
            // As with `find -delete`, only empty directories go.
            let _ = self.disk.remove_dir(Path::new(directory));
        }
        self.files.has_deleted = true;
        Ok(paths)
    }
}

/// Lets a node look for deleted files, and checks that its directory is complete afterwards.
pub(in crate::world) fn check_files(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let server = cluster.server_mut(node);
    if !server.files.has_deleted {
        return Ok(());
    }
    server.rewrite_deleted();
    let Some(process) = &server.process else {
        return Ok(());
    };
    let expected = read_files(process.log.storage.guard().as_ref());
    let found = read_files(&server.disk);
    for (path, bytes) in &expected {
        Invariant::Recovery.require(found.get(path) == Some(bytes), || {
            format!(
                "{node} did not rewrite {} after an external program deleted or replaced the file",
                path.display()
            )
        })?;
    }
    for path in FOREIGN {
        Invariant::Recovery.require(found.contains_key(Path::new(path)), || {
            format!("{node} deleted {path}, which belongs to another program")
        })?;
    }
    Ok(())
}

/// Checks what a start would make of several mistaken restores.
fn check_restores(env: &Environment, cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let profile = env.profile().node.clone();
    let server = cluster.server_mut(node);
    // A check must not change the random numbers of the run.
    let rng = server.rng.clone();
    let options = server.storage_options(&profile);
    server.rng = rng;
    let run = server.run_number();
    // A full disk can keep a node from recording any run, and so from having a watermark.
    if run == 0 {
        return Ok(());
    }
    let earlier = server.files.archive.replace((server.disk.fork(), run));
    for (archive, archived_run) in earlier.into_iter().chain(server.files.stopped.take()) {
        if (1..run).contains(&archived_run) {
            check_overlay(&archive, &server.disk, &options)?;
        }
    }
    check_partial_copies(&server.disk, &options)?;
    check_first_start(&options)?;
    check_other_directory(&server.disk, &options)
}

fn check_overlay(archive: &MemDisk, disk: &MemDisk, options: &Options) -> Result<(), Violation> {
    let Ok(found) = last_entry(&overlay(archive, disk), options) else {
        return Ok(());
    };
    let archived = last_entry(archive, options).ok();
    Invariant::Recovery.require(archived == Some(found), || {
        format!(
            "a node started from {} with last log entry {found}, but the copy that was restored over that \
             data directory ends at entry {archived:?}",
            options.directory
        )
    })
}

/// A restore that was interrupted after any one file must not start.
fn check_partial_copies(disk: &MemDisk, options: &Options) -> Result<(), Violation> {
    let has_state = |path: &PathBuf| path == Path::new(identity::FILE) || path.components().count() > 1;
    let own_files = paths_on(disk).into_iter().filter(|path| is_data_file(path));
    for path in own_files.filter(has_state) {
        let partial = MemDisk::new();
        write_file(&partial, &path, &disk.contents(&path).unwrap_or_default())
            .expect("this disk has no fault");
        Invariant::Recovery.require(last_entry(&partial, options).is_err(), || {
            format!(
                "a node should have refused to start from an incomplete copy of {} that contains only {}",
                options.directory,
                path.display()
            )
        })?;
    }
    Ok(())
}

/// Unrelated files allow a first start, and those of another data store prevent it.
fn check_first_start(options: &Options) -> Result<(), Violation> {
    let disk = MemDisk::new();
    for path in FOREIGN {
        write_file(&disk, Path::new(path), b"foreign").expect("this disk has no fault");
    }
    let started = last_entry(&disk, options);
    Invariant::Recovery.require(started.is_ok(), || {
        format!("unrelated files in the data directory prevented the first start: {started:?}")
    })?;
    write_file(&disk, Path::new("PG_VERSION"), b"17").expect("this disk has no fault");
    let is_refused = matches!(last_entry(&disk, options), Err(StorageError::NotEmpty { .. }));
    Invariant::Recovery.require(is_refused, || {
        "a node did not reject a data directory that belongs to another data store".to_owned()
    })
}

/// Restores this directory over that of another incarnation.
fn check_other_directory(disk: &MemDisk, options: &Options) -> Result<(), Violation> {
    let other = MemDisk::new();
    Storage::open(Arc::new(other.clone()), options.clone()).expect("an empty disk can be set up");
    Invariant::Recovery.require(last_entry(&overlay(disk, &other), options).is_err(), || {
        format!(
            "a node should have refused to start from a mix of files from {} and from another data \
             directory",
            options.directory
        )
    })
}

/// A fork of `disk`, with the files of `archive` written over it.
fn overlay(archive: &MemDisk, disk: &MemDisk) -> MemDisk {
    let mixed = disk.fork();
    mixed.clear_faults();
    for (path, bytes) in read_files(archive) {
        write_file(&mixed, &path, &bytes).expect("this disk has no fault");
    }
    mixed
}

fn last_entry(disk: &MemDisk, options: &Options) -> Result<EntryId, StorageError> {
    let disk = disk.fork();
    disk.clear_faults();
    Storage::open(Arc::new(disk), options.clone()).map(|(_, opened)| opened.stored.last)
}

fn paths_on(disk: &dyn Disk) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for directory in DIRECTORIES.into_iter().chain([""]).map(Path::new) {
        let names = disk.list(directory).unwrap_or_default();
        let files = names.iter().filter(|name| !DIRECTORIES.contains(&name.as_str()));
        paths.extend(files.map(|name| directory.join(name)));
    }
    paths
}

fn read_files(disk: &dyn Disk) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| {
        let file = disk.open(&path, OpenMode::Read).ok()?;
        let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
        file.read_at(0, &mut bytes).ok()?;
        Some((path, bytes))
    };
    paths_on(disk).into_iter().filter_map(read).collect()
}

fn write_file(disk: &MemDisk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    disk.create_dir(directory)?;
    if disk.file_id(path).is_ok() {
        disk.remove(path)?;
    }
    let file = disk.open(path, OpenMode::CreateNew)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;
    disk.sync_dir(directory)
}

const FOREIGN: [&str; 2] = [".gitkeep", "snapshots/backup.ckpt.tmp"];
