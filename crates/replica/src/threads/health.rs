//! The threads of health: one makes the verdict, one probes the disk, and one is the [`Caretaker`].
//! The two threads of a continuous backup begin and end with them.

use std::sync::Arc;
use std::thread::JoinHandle;

use quorate_wal::Disk;

use super::caretaker::Caretaker;
use super::ports::ApplyWork;
use super::{PanicGuard, StopSignal, spawn};
use crate::archive::Archiving;
use crate::config::Config;
use crate::error::StartError;
use crate::health::{Peers, Sources, Watcher, probe_disk};
use crate::machine::Machine;
use crate::queue::Queue;
use crate::storage::Identity;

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
            let probe = move |stop: &Queue<()>| probe_disk(disk.as_ref(), &activity, stop);
            threads.add(config, "probe", &node.stop_signal, probe)?;
        }
        let mut watcher = Watcher::new(config, sources, Arc::clone(&node.health));
        threads.add(config, "health", &node.stop_signal, move |stop| watcher.run(stop))?;
        if let Some(caretaker) = Caretaker::of(node) {
            threads.add(config, "care", &node.stop_signal, move |stop| caretaker.run(stop))?;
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
        let identity = Identity {
            cluster: node.cluster,
            node: node.node,
            incarnation: node.incarnation,
        };
        let (own, status) = (Arc::clone(archiving), node.status.clone());
        self.add(config, "ship", &node.stop_signal, move |stop| {
            own.ship(identity, &status, stop)
        })?;
        let (own, kind, apply) = (Arc::clone(archiving), node.kind.clone(), Arc::clone(&node.apply));
        // The queue is closed only when the node ends.
        let save = move || drop(apply.push(ApplyWork::BeginSnapshot(tokio::sync::oneshot::channel().0)));
        self.add(config, "bases", &node.stop_signal, move |stop| {
            own.keep_up(identity, kind.as_deref(), &save, stop)
        })
    }

    fn add<M: Machine>(
        &mut self,
        config: &Config,
        thread: &'static str,
        stop_signal: &Arc<StopSignal<M>>,
        body: impl FnOnce(&Queue<()>) + Send + 'static,
    ) -> Result<(), StartError> {
        let (stop, stop_signal) = (Arc::clone(&self.stop), Arc::clone(stop_signal));
        self.threads.push(spawn(config, thread, move || {
            let _sentinel = PanicGuard { thread, stop_signal };
            body(&stop);
        })?);
        Ok(())
    }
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
