//! The managed processes of a [`LocalNetwork`]: their disks, and their answers to each other.

use std::sync::{Arc, Weak};

use quorate_node::managed::{Answers, ProcessStatus};
use quorate_raft::NodeId;
use quorate_wal::MemDisk;

use super::LocalNetwork;

/// Returns the status of a process, if it gives one.
pub(crate) type Answering = dyn Fn() -> Option<ProcessStatus> + Send + Sync;

#[derive(Default)]
pub(super) struct Process {
    disk: MemDisk,
    /// Its latest node. Cutting that node's links also cuts this process off from the questions of others.
    node: Option<NodeId>,
    answering: Option<Weak<Answering>>,
}

impl LocalNetwork {
    /// Simulates disk loss by deleting the data of the managed member at the given address. Stop the member's
    /// node first, and restart it afterward with a new [`Managed`](crate::managed::Managed).
    pub fn wipe(&self, address: &str) {
        self.processes.lock().remove(address);
    }

    /// Creates a process, which takes over the disk of the last one at this address.
    pub(crate) fn process(&self, address: String) -> LocalProcess {
        let mut all = self.processes.lock();
        let disk = &mut all.entry(address.clone()).or_default().disk;
        *disk = disk.fork();
        disk.kill_process();
        let network = self.clone();
        let disk = disk.clone();
        LocalProcess {
            network,
            disk,
            address,
        }
    }
}

/// One managed process on a network.
#[derive(Clone)]
pub(crate) struct LocalProcess {
    pub(crate) network: LocalNetwork,
    pub(crate) disk: MemDisk,
    address: String,
}

impl LocalProcess {
    /// Answers the other processes until `answering` is dropped.
    pub(crate) fn answer(&self, node: Option<NodeId>, answering: &Arc<Answering>) {
        if let Some(own) = self.network.processes.lock().get_mut(&self.address) {
            own.node = node;
            own.answering = Some(Arc::downgrade(answering));
        }
    }

    pub(crate) fn ask(&self, addresses: Vec<String>) -> Answers {
        let all = self.network.processes.lock();
        let answer = |address: String| {
            let own = all.get(&self.address)?;
            let other = all.get(&address)?;
            let [from, to] = [own, other].map(|it| it.node.unwrap_or(NodeId(0)));
            let is_cut = self.network.links.read().is_cut(from, to);
            if is_cut {
                return None;
            }
            let answering = other.answering.as_ref()?.upgrade()?;
            Some((address, answering()?))
        };
        addresses.into_iter().filter_map(answer).collect()
    }
}
