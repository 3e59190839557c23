//! The threads of health: one makes the verdict, one probes the disk, and one is the [`Caretaker`].

use std::sync::Arc;
use std::thread::JoinHandle;

use quorate_wal::Disk;

use super::caretaker::Caretaker;
use super::ports::ApplyWork;
use super::{PanicGuard, StopSignal, spawn};
use crate::config::Config;
use crate::error::StartError;
use crate::health::{Peers, Sources, Watcher, probe_disk};
use crate::machine::Machine;
use crate::queue::Queue;

/// The running threads. Dropping this ends them, and waits for that.
pub(super) struct HealthThreads {
    stop: Arc<Queue<()>>,
    threads: Vec<JoinHandle<()>>,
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
        Ok(threads)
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
        for thread in self.threads.drain(..) {
            // A panic has ended the node already.
            let _ = thread.join();
        }
    }
}
