//! The threads beside the loop: they own the log and the state machine, and end in order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_node::saver::Saver;
use quorate_raft::ReadLog;
use quorate_wal::DirLock;

use super::commit_delay::CommitDelay;
use super::inbox::Inbox;
use super::log::{LogLoop, Schedule};
use super::loops::{ApplyLoop, ReadLoop, SnapshotLoop};
use super::ports::{ApplyWork, Log, LogWork, PeerOutbox, SnapshotWork, ThreadPorts};
use super::requests::Asker;
use super::segments::{self, SegmentLoop};
use super::stop_signal::StopSignal;
use super::supervising::Supervising;
use super::{DiskWatch, PanicGuard, PeerWork, spawn};
use crate::apply::Applier;
use crate::archive::Archiving;
use crate::config::{Config, Observer};
use crate::error::StartError;
use crate::local::LocalStopper;
use crate::machine::Machine;
use crate::queue::Queue;
use crate::storage::{Backlog, Snapshots, Storage};
use crate::transport::Transport;

/// The queues between the node's threads, except for the loop's inbox.
pub(super) struct Queues<M: Machine> {
    pub(super) log: Arc<Queue<LogWork>>,
    pub(super) apply: Arc<Queue<ApplyWork<M>>>,
    reads: Arc<Queue<ReadLog>>,
    snapshots: Arc<Queue<SnapshotWork>>,
    segments: Arc<Queue<()>>,
    repairs: Arc<Queue<()>>,
}

impl<M: Machine> Queues<M> {
    pub(super) fn ports(
        &self,
        post: PeerOutbox,
        observer: Option<Arc<dyn Observer>>,
        stop_signal: &Arc<StopSignal<M>>,
    ) -> ThreadPorts<M> {
        let log = match &post {
            PeerOutbox::Sockets(_) => Log::Disk {
                writes: Arc::clone(&self.log),
                reads: Arc::clone(&self.reads),
            },
            PeerOutbox::Local(outbox) => Log::Memory(outbox.log()),
        };
        ThreadPorts {
            post,
            log,
            done: Vec::new(),
            apply: Arc::clone(&self.apply),
            observer,
            stop_signal: Arc::clone(stop_signal),
            commit_delay: CommitDelay::default(),
            must_wake_log: false,
            role_changed: false,
        }
    }
}

/// All threads of a node but its loop, and the resources that must outlive them.
pub(super) struct Workers<M: Machine> {
    pub(super) queues: Queues<M>,
    courier: Option<LocalStopper>,
    threads: Vec<JoinHandle<()>>,
    /// The apply loop, once its thread has ended.
    applied: Arc<Mutex<Option<ApplyLoop<M>>>>,
    /// For the apply loop, until it is started.
    pub(super) supervising: Option<Supervising>,
    pub(super) archiving: Option<Arc<Archiving>>,
    lock: Option<DirLock>,
    /// True if the log has its reserve.
    has_log_reserve: Arc<AtomicBool>,
}

impl<M: Machine> Workers<M> {
    pub(super) fn new(lock: Option<DirLock>, archiving: Option<Arc<Archiving>>) -> Self {
        Self {
            queues: Queues {
                log: Arc::new(Queue::new()),
                apply: Arc::new(Queue::new()),
                reads: Arc::new(Queue::new()),
                snapshots: Arc::new(Queue::new()),
                segments: Arc::new(Queue::new()),
                repairs: Arc::new(Queue::new()),
            },
            courier: None,
            threads: Vec::new(),
            applied: Arc::default(),
            supervising: None,
            archiving,
            lock,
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
        (storage, applier, saver): (Storage, Applier<M, Asker<M>>, Saver),
        carrier: PeerWork,
        inbox: &Arc<Inbox<M>>,
        stop_signal: &Arc<StopSignal<M>>,
    ) -> Result<Option<Transport>, StartError> {
        let snapshots = storage.snapshots();
        // First, so that the first command can have a damaged record fetched.
        self.start_segments(config, &snapshots, &carrier, stop_signal)?;
        let (applied, epoch) = (Arc::default(), Instant::now());
        let mut reads = ReadLoop {
            reader: storage.reader(),
            work: Arc::clone(&self.queues.reads),
            inbox: Arc::clone(inbox),
            stop_signal: Arc::clone(stop_signal),
        };
        let mut log = LogLoop {
            storage,
            work: Arc::clone(&self.queues.log),
            apply: Arc::clone(&self.queues.apply),
            inbox: Arc::clone(inbox),
            stop_signal: Arc::clone(stop_signal),
            observer: config.observer.clone(),
            has_reserve: Arc::clone(&self.has_log_reserve),
            backlog: Backlog::default(),
            schedule: Schedule::new(),
            writer: Arc::clone(&self.queues.snapshots),
            noted: Instant::now(),
        };
        let apply = ApplyLoop {
            applier,
            supervising: self.supervising.take(),
            archiving: self.archiving.clone(),
            work: Arc::clone(&self.queues.apply),
            inbox: Arc::clone(inbox),
            writer: Arc::clone(&self.queues.snapshots),
            snapshots,
            stop_signal: Arc::clone(stop_signal),
            askers: Vec::new(),
            unreported: 0,
            applied: Arc::clone(&applied),
            epoch,
        };
        let mut writer = SnapshotLoop {
            saver,
            work: Arc::clone(&self.queues.snapshots),
            apply: Arc::clone(&self.queues.apply),
            log: Arc::clone(&self.queues.log),
            inbox: Arc::clone(inbox),
            stop_signal: Arc::clone(stop_signal),
            observer: config.observer.clone(),
            epoch,
            applied,
        };
        self.start_applying(config, apply)?;
        self.watched(config, "snapshot", stop_signal, move || writer.run())?;
        match carrier {
            PeerWork::Sockets(transport) => {
                self.watched(config, "log", stop_signal, move || log.run())?;
                self.watched(config, "read", stop_signal, move || reads.run())?;
                Ok(Some(*transport))
            }
            // The log of such a node is in memory, and needs no threads.
            PeerWork::Local(courier, stopper) => {
                self.courier = Some(stopper);
                self.watched(config, "peers", stop_signal, move || courier.run())?;
                Ok(None)
            }
        }
    }

    fn start_applying(&mut self, config: &Config, mut apply: ApplyLoop<M>) -> Result<(), StartError> {
        let (stop_signal, ended) = (Arc::clone(&apply.stop_signal), Arc::clone(&self.applied));
        self.watched(config, "apply", &stop_signal, move || {
            apply.run();
            // Otherwise it is dropped here, and with it the queries that wait in it.
            if apply.supervising.is_some() && apply.stop_signal.is_in_good_order() {
                *ended.lock() = Some(apply);
            }
        })
    }

    fn start_segments(
        &mut self,
        config: &Config,
        snapshots: &Snapshots,
        carrier: &PeerWork,
        stop_signal: &Arc<StopSignal<M>>,
    ) -> Result<(), StartError> {
        let Some(records) = snapshots.records() else {
            return Ok(());
        };
        let fetcher = match carrier {
            PeerWork::Sockets(transport) => transport.fetcher(),
            PeerWork::Local(courier, _) => courier.fetcher(),
        };
        let background = SegmentLoop::new(&records, snapshots, Arc::clone(&self.queues.segments), fetcher);
        let (apply, signal) = (Arc::clone(&self.queues.apply), Arc::clone(stop_signal));
        self.watched(config, "segments", stop_signal, move || {
            // The queue is closed only when the node ends.
            if let Err(error) = background.run(&|| drop(apply.push(ApplyWork::RequestSnapshot))) {
                signal.fail_on_disk(&error);
            }
        })?;
        let stop = Arc::clone(&self.queues.repairs);
        self.watched(config, "repair", stop_signal, move || {
            segments::repair(&records, &stop)
        })
    }

    fn watched(
        &mut self,
        config: &Config,
        thread: &'static str,
        stop_signal: &Arc<StopSignal<M>>,
        body: impl FnOnce() + Send + 'static,
    ) -> Result<(), StartError> {
        let stop_signal = Arc::clone(stop_signal);
        let handle = spawn(config, thread, move || {
            let _sentinel = PanicGuard { thread, stop_signal };
            body();
        })?;
        self.threads.push(handle);
        Ok(())
    }

    /// Ends all threads, once the log and apply threads have finished their work.
    pub(super) fn end(&mut self) {
        self.courier = None;
        // A closed queue is worked off first. Nobody needs the work in those that are abandoned.
        self.queues.log.close();
        self.queues.reads.abandon();
        self.queues.apply.close();
        self.queues.snapshots.abandon();
        self.queues.segments.abandon();
        self.queues.repairs.abandon();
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
