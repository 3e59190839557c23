//! The threads beside the loop: they own the log and the state machine, and end in order.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_node::apply::{Applier, CurrentCommand, Proposers};
use quorate_node::saver::Saver;
use quorate_wal::DirLock;
use tokio::sync::watch;

use super::log::{LogLoop, Schedule};
use super::loops::{ApplyLoop, SnapshotLoop, read_log};
use super::ports::ApplyWork;
use super::queues::Queues;
use super::requests::Asker;
use super::segments::{self, SegmentLoop};
use super::supervising::Supervising;
use super::{DiskWatch, PeerWork, spawn_guarded};
use crate::archive::Archiving;
use crate::config::Config;
use crate::error::StartError;
use crate::hang;
use crate::health::FileWatcher;
use crate::local::LocalStopper;
use crate::machine::Machine;
use crate::storage::{Backlog, Snapshots, Storage};
use crate::transport::Transport;

/// All threads of a node but its loop, and the resources that must outlive them.
pub(super) struct Workers<M: Machine> {
    queues: Arc<Queues<M>>,
    /// Disconnects the node from its local network when dropped. `None` for a node with sockets.
    courier: Option<LocalStopper>,
    threads: Vec<JoinHandle<()>>,
    /// The apply loop, kept after its thread has ended in order to save a last snapshot.
    applied: Arc<Mutex<Option<ApplyLoop<M>>>>,
    /// The apply thread's command, and a channel that disconnects when that thread ends.
    applying: Option<(CurrentCommand, mpsc::Receiver<!>)>,
    /// Describes the command in which the apply thread hangs, while the node waits for that thread to end.
    pub(super) hang: watch::Sender<Option<String>>,
    /// For the apply loop, until it is started.
    pub(super) supervising: Option<Supervising>,
    pub(super) archiving: Option<Arc<Archiving>>,
    lock: Option<DirLock>,
    /// `None` until the threads are started.
    files: Option<FileWatcher>,
    /// True if the log has its reserve.
    has_log_reserve: Arc<AtomicBool>,
}

impl<M: Machine> Workers<M> {
    pub(super) fn new(
        queues: &Arc<Queues<M>>,
        lock: Option<DirLock>,
        archiving: Option<Arc<Archiving>>,
    ) -> Self {
        Self {
            queues: Arc::clone(queues),
            courier: None,
            threads: Vec::new(),
            applied: Arc::default(),
            applying: None,
            hang: watch::Sender::new(None),
            supervising: None,
            archiving,
            lock,
            files: None,
            has_log_reserve: Arc::new(AtomicBool::new(true)),
        }
    }

    pub(super) fn watch_disk(&self, storage: &Storage) -> DiskWatch {
        DiskWatch {
            progress: storage.progress_file(),
            snapshots: storage.snapshots(),
            has_log_reserve: Arc::clone(&self.has_log_reserve),
        }
    }

    /// Starts the threads. Returns the transport, which runs on the loop's thread.
    pub(super) fn start(
        &mut self,
        config: &Config,
        storage: Storage,
        applier: Applier<M, Asker<M>>,
        saver: Saver,
        carrier: PeerWork,
    ) -> Result<Option<Transport>, StartError> {
        let snapshots = storage.snapshots();
        self.files = Some(FileWatcher::new(config, storage.guard()));
        // First, so that the first command can have a damaged record fetched.
        self.start_segments(config, &snapshots, &carrier)?;
        let (applied, epoch) = (Arc::default(), Instant::now());
        let reader = storage.reader();
        let queues = Arc::clone(&self.queues);
        let mut log = LogLoop {
            storage,
            queues: Arc::clone(&queues),
            observer: config.observer.clone(),
            has_reserve: Arc::clone(&self.has_log_reserve),
            backlog: Backlog::default(),
            schedule: Schedule::new(),
            noted: Instant::now(),
        };
        let apply = ApplyLoop {
            applier,
            proposers: Proposers::default(),
            supervising: self.supervising.take(),
            archiving: self.archiving.clone(),
            queues: Arc::clone(&queues),
            snapshots,
            host: config.host,
            askers: Vec::new(),
            unreported: 0,
            applied: Arc::clone(&applied),
            epoch,
        };
        let mut writer = SnapshotLoop {
            saver,
            progress: log.storage.progress_file(),
            queues: Arc::clone(&queues),
            observer: config.observer.clone(),
            epoch,
            applied,
        };
        self.start_applying(config, apply)?;
        self.watched(config, "snapshot", move || writer.run())?;
        match carrier {
            PeerWork::Sockets(transport) => {
                self.watched(config, "log", move || log.run())?;
                self.watched(config, "read", move || read_log(&reader, &queues))?;
                Ok(Some(*transport))
            }
            // The log of such a node is in memory, and needs no threads.
            PeerWork::Local(courier, stopper) => {
                self.courier = Some(stopper);
                self.watched(config, "peers", move || courier.run())?;
                Ok(None)
            }
        }
    }

    fn start_applying(&mut self, config: &Config, mut apply: ApplyLoop<M>) -> Result<(), StartError> {
        let ended = Arc::clone(&self.applied);
        let (running, has_ended) = mpsc::channel();
        self.applying = Some((apply.applier.current_command(), has_ended));
        self.watched(config, "apply", move || {
            let _running = running;
            apply.run();
            // The loop is kept only for a final snapshot. Otherwise it is dropped here, with its waiting queries.
            if apply.supervising.is_some() && apply.queues.stop_signal.is_in_good_order() {
                *ended.lock() = Some(apply);
            }
        })
    }

    fn start_segments(
        &mut self,
        config: &Config,
        snapshots: &Snapshots,
        carrier: &PeerWork,
    ) -> Result<(), StartError> {
        let Some(records) = snapshots.records() else {
            return Ok(());
        };
        let fetcher = match carrier {
            PeerWork::Sockets(transport) => transport.fetcher(),
            PeerWork::Local(courier, _) => courier.fetcher(),
        };
        let background = SegmentLoop::new(&records, snapshots, Arc::clone(&self.queues.segments), fetcher);
        let queues = Arc::clone(&self.queues);
        self.watched(config, "segments", move || {
            // The queue is closed only when the node ends.
            if let Err(error) = background.run(&|| drop(queues.apply.push(ApplyWork::RequestSnapshot))) {
                queues.stop_signal.fail_on_disk(&error);
            }
        })?;
        let queues = Arc::clone(&self.queues);
        self.watched(config, "repair", move || {
            segments::repair(&records, &queues.repairs)
        })
    }

    fn watched(
        &mut self,
        config: &Config,
        thread: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> Result<(), StartError> {
        let handle = spawn_guarded(config, thread, &self.queues.stop_signal, body)?;
        self.threads.push(handle);
        Ok(())
    }

    pub(super) fn current_command(&self) -> CurrentCommand {
        let (current, _) = self.applying.as_ref().expect("the threads have been started");
        current.clone()
    }

    /// Ends all threads, once the log and apply threads have finished their work.
    pub(super) fn end(&mut self) {
        self.courier = None;
        // A thread finishes the work in a closed queue. Queues whose work nobody needs are abandoned instead.
        self.queues.log.close();
        self.queues.reads.abandon();
        self.queues.apply.close();
        self.queues.snapshots.abandon();
        self.queues.segments.abandon();
        self.queues.repairs.abandon();
        self.queues.queries.close();
        if let Some((current, has_ended)) = &self.applying {
            self.hang.send_replace(hang::wait_or_describe(current, has_ended));
        }
        for thread in self.threads.drain(..) {
            // A panic has ended the node already.
            let _ = thread.join();
        }
        if let Some(mut apply) = self.applied.lock().take() {
            // A panic in the user's `Serialize` must not keep the directory locked.
            let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| apply.save_at_stop()));
        }
        // Tasks that came after the apply thread had failed.
        self.queues.apply.abandon();
        if let Some(files) = self.files.take() {
            files.close();
        }
        // Last: as long as a thread may write, no other process may open the directory.
        self.lock = None;
    }
}

impl<M: Machine> Drop for Workers<M> {
    /// Ends the threads that were started, if the start failed half-way.
    fn drop(&mut self) {
        self.end();
    }
}
