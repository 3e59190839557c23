//! The memory of the server processes, as the kernel counts it.

use quorate_harness::cluster::Cluster;
use std::fmt;

/// KiB of each node's process.
pub(crate) struct Memory(Vec<u64>);

impl Memory {
    /// What is resident.
    ///
    /// # Errors
    ///
    /// If a node does not run.
    pub(crate) fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        Self::read(cluster, "VmRSS:")
    }

    /// The most that was resident since each process was started.
    ///
    /// # Errors
    ///
    /// If a node does not run.
    pub(crate) fn peak_of(cluster: &Cluster) -> anyhow::Result<Self> {
        Self::read(cluster, "VmHWM:")
    }

    fn read(cluster: &Cluster, field: &str) -> anyhow::Result<Self> {
        let sizes = (0..cluster.size()).map(|node| cluster.proc_number(node, "status", field));
        sizes.collect::<Result<_, _>>().map(Self)
    }

    /// Bytes that all nodes have taken since `earlier`, for each of `count` things.
    pub(crate) fn bytes_since(&self, earlier: &Self, count: usize) -> u64 {
        let grown = self.total().saturating_sub(earlier.total());
        grown * 1024 / count as u64
    }

    /// The bytes of the node that has the most.
    pub(crate) fn largest(&self) -> u64 {
        self.0.iter().max().map_or(0, |kib| kib << 10)
    }

    fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |kib: &u64| format!("{:.1}", *kib as f64 / 1024.0);
        let nodes = Vec::from_iter(self.0.iter().map(mib)).join(", ");
        write!(f, "{} MiB ({nodes} on the nodes)", mib(&self.total()))
    }
}
