//! The threads of health: one makes the verdict, one probes the disk, one measures its free space, one watches the
//! files, and one is the [`StatusPoller`]. The threads of a continuous backup begin and end with them.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_node::storage::archived::{self, Archived};
use quorate_raft::NodeId;
use quorate_wal::{DirId, Disk, OpenMode, OsDisk};

use super::ports::ApplyWork;
use super::status_poller::StatusPoller;
use super::{StopSignal, spawn_guarded};
use crate::archive::Archiving;
use crate::config::Config;
use crate::error::{StartError, Stopped};
use crate::health::{
    Board, Cause, Effect, FileWatcher, Finding, Peers, Sources, SpaceMeter, Watcher, check_directory,
    probe_disk, unusable_files,
};
use crate::machine::Machine;
use crate::queue::Queue;
use crate::storage;

/// The running threads. Dropping this ends them, and waits for that.
pub(super) struct HealthThreads {
    stop: Arc<Queue<()>>,
    threads: Vec<JoinHandle<()>>,
    archiving: Option<Arc<Archiving>>,
}

impl HealthThreads {
    pub(super) fn start<M: Machine>(
        config: &Config,
        sources: Sources<ApplyWork<M>>,
        disk: Arc<dyn Disk>,
        node: &super::Running<M>,
    ) -> Result<Self, StartError> {
        let mut threads = Self {
            stop: Arc::new(Queue::new()),
            threads: Vec::new(),
            archiving: node.archiving.clone(),
        };
        // A node of a local network has its disk in memory.
        if let Peers::Sockets(_) = sources.peers {
            let activity = Arc::clone(&sources.disk);
            let directory = node.directory.clone();
            let id = node.node;
            let board = Arc::clone(&node.health);
            let signal = Arc::clone(&node.stop_signal);
            let progress = node.progress();
            let lost_backup =
                node.archiving.is_none() && Archived::read(disk.as_ref()).is_some_and(|it| it.began > 0);
            let own = Arc::clone(&disk);
            let started = Instant::now();
            let check_restart = restart_check(config, node);
            let check = move || {
                if lost_backup {
                    board.set(
                        "backup",
                        Vec::from_iter(without_backup(own.as_ref(), id, started)),
                    );
                }
                check_path(directory.as_deref(), id, &board, &signal);
                check_restart();
                let detail = |index| {
                    format!(
                        "has committed log entries up to index {index} that were missing from a leader's log"
                    )
                };
                let finding =
                    |index| Finding::new(id, Cause::HistoryDiffers, Effect::NotStoring, detail(index));
                board.set("history", Vec::from_iter(progress.disputed().map(finding)));
            };
            let probe = move |stop: &Queue<()>| probe_disk(disk.as_ref(), &activity, stop, check);
            threads.add(config, "probe", &node.stop_signal, probe)?;
            if let Some(guard) = node.snapshots().guard() {
                let files = FileWatcher::new(config, guard);
                let board = Arc::clone(&node.health);
                threads.add(config, "files", &node.stop_signal, move |stop| {
                    files.run(&board, stop)
                })?;
            }
        }
        let meter = SpaceMeter::new(config, &sources, Arc::clone(&node.health));
        threads.add(config, "space", &node.stop_signal, move |stop| meter.run(stop))?;
        let mut watcher = Watcher::new(config, sources, Arc::clone(&node.health));
        threads.add(config, "health", &node.stop_signal, move |stop| watcher.run(stop))?;
        if let Some(poller) = StatusPoller::of(node) {
            threads.add(config, "status", &node.stop_signal, move |stop| poller.run(stop))?;
        }
        if let Some(archiving) = &node.archiving {
            threads.start_archiving(config, archiving, node)?;
        }
        Ok(threads)
    }

    fn start_archiving<M: Machine>(
        &mut self,
        config: &Config,
        archiving: &Arc<Archiving>,
        node: &super::Running<M>,
    ) -> Result<(), StartError> {
        let (own, status) = (Arc::clone(archiving), node.status.clone());
        let stop_signal = Arc::clone(&node.stop_signal);
        self.add(config, "ship", &node.stop_signal, move |stop| {
            let leave = || stop_signal.seal(Stopped::Recovered("the continuous backup".into()));
            own.ship(&status, &leave, stop)
        })?;
        let own = Arc::clone(archiving);
        self.add(config, "times", &node.stop_signal, move |stop| {
            own.save_timeline(stop)
        })?;
        let own = Arc::clone(archiving);
        let apply = Arc::clone(&node.apply);
        // The queue is closed only when the node ends.
        let save = move || drop(apply.push(ApplyWork::BeginSnapshot(tokio::sync::oneshot::channel().0)));
        self.add(config, "bases", &node.stop_signal, move |stop| {
            own.maintain_full_backups(&save, stop)
        })
    }

    fn add<M: Machine>(
        &mut self,
        config: &Config,
        thread: &'static str,
        stop_signal: &Arc<StopSignal<M>>,
        body: impl FnOnce(&Queue<()>) + Send + 'static,
    ) -> Result<(), StartError> {
        let stop = Arc::clone(&self.stop);
        let handle = spawn_guarded(config, thread, stop_signal, move || body(&stop))?;
        self.threads.push(handle);
        Ok(())
    }
}

/// Returns a function that reports whether the node could restart.
fn restart_check<M: Machine>(config: &Config, node: &super::Running<M>) -> impl Fn() + use<M> {
    let id = node.node;
    let board = Arc::clone(&node.health);
    let data_dir = config.data_dir.clone();
    let security = node
        .requests
        .as_ref()
        .and_then(|requests| requests.dialer.security.clone());
    #[cfg(feature = "archive")]
    let check_key = config
        .archive
        .as_ref()
        .and_then(crate::archive::ArchiveConfig::key_file_check);
    move || {
        #[cfg(feature = "archive")]
        if let Some(check_key) = &check_key {
            board.set("backup key", unusable_files(id, "backup key", check_key()));
        }
        let problem = security.as_ref().and_then(|security| security.file_problem());
        board.set("peer TLS files", unusable_files(id, "peer TLS files", problem));
        board.set("data directory", check_directory(id, &data_dir));
    }
}

/// A warning for a node that had a continuous backup, and was started without one. After a day the change counts as
/// intended, and the warning ends.
fn without_backup(disk: &dyn Disk, node: NodeId, started: Instant) -> Option<Finding> {
    let file = Path::new(archived::FILE);
    if started.elapsed() > Duration::from_secs(86_400) {
        // If this fails, the next check tries again.
        let _ = disk.remove(file);
    }
    disk.open(file, OpenMode::Read).ok()?;
    let detail = "previously used continuous backup but was started without a backup URL. To resume \
        backups, set the URL again. If you disabled backups intentionally, the warning clears after 24 \
        hours, or when you delete the ARCHIVED file in the data directory";
    Some(Finding::new(node, Cause::BackupBehind, Effect::Warning, detail))
}

/// Stops the node if its path leads to other data. If the path leads to no data, the node goes on with a warning:
/// its open files may be the last copy, and a start there could begin an empty cluster.
fn check_path<M: Machine>(directory: Option<&OsDisk>, node: NodeId, board: &Board, signal: &StopSignal<M>) {
    let Some(directory) = directory else { return };
    let path = directory.root().display();
    let mut findings = Vec::new();
    let found = DirId::at(directory.root());
    if found != Some(directory.id()) {
        // The id is read again, because the node's own directory may just have reappeared at the path.
        if storage::is_used(directory.root()) && DirId::at(directory.root()) == found {
            let why = format!(
                "{path} now refers to a different data directory, probably because a volume was mounted \
                 after startup. Data written since startup is hidden beneath the mount point. A managed \
                 member now compares the two directories; otherwise, restart the node"
            );
            return signal.seal(Stopped::DirectoryReplaced(why.into()));
        }
        let detail = format!("is still using a data directory that is no longer located at {path}");
        findings.push(Finding::new(node, Cause::DirectoryMoved, Effect::Warning, detail));
    }
    board.set("directory", findings);
}

impl Drop for HealthThreads {
    fn drop(&mut self) {
        self.stop.close();
        if let Some(archiving) = &self.archiving {
            archiving.close();
        }
        for thread in self.threads.drain(..) {
            // A panic has ended the node already.
            let _ = thread.join();
        }
    }
}
