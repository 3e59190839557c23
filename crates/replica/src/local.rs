//! Replicas in one process, without sockets and files.
//!
//! For tests of programs that embed a replica, and for measuring the cost of the library itself. Everything else
//! is as in production: the loop, the core, the apply thread, snapshots.
//!
//! - A message is handed over as a value. It is lost if the receiving replica does not run, or if its inbox is
//!   full.
//! - The log is in memory: it is durable at once, and lost with its replica.
//! - A snapshot is copied from replica to replica on a thread of the sender.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, mpsc};

use parking_lot::RwLock;
use quorate_raft::{
    Delivery, Entry, EntryId, Envelope, LogReadError, MemberKind, NodeId, ReadLog, SendSnapshot,
    SnapshotSent, Write, WriteSeq,
};

use crate::codec::frame::FETCH_BYTES;
use crate::storage::{Incoming, Outgoing, Snapshots, StorageError};
use crate::threads::Fetcher;
use crate::transport::Deliver;

/// A network that connects the replicas of one process. Clones are the same network.
#[derive(Clone, Default)]
pub struct LocalNetwork {
    stations: Arc<RwLock<BTreeMap<NodeId, LocalEndpoint>>>,
}

/// The receiving end of a replica.
#[derive(Clone)]
struct LocalEndpoint {
    deliver: Arc<dyn Deliver>,
    snapshots: Snapshots,
}

/// The sending end of a replica, for its loop.
pub(crate) struct LocalOutbox {
    network: LocalNetwork,
    errands: mpsc::Sender<Errand>,
}

/// The sending end of a replica, for the thread that copies its snapshots.
pub(crate) struct LocalCourier {
    node: NodeId,
    own: LocalEndpoint,
    network: LocalNetwork,
    errands: mpsc::Receiver<Errand>,
}

/// Disconnects a replica from its network when it is dropped.
pub(crate) struct LocalStopper {
    node: NodeId,
    network: LocalNetwork,
    errands: mpsc::Sender<Errand>,
}

enum Errand {
    Bring(SendSnapshot),
    End,
}

impl LocalNetwork {
    /// A network without replicas.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Connects `node`: from now on messages reach it.
    pub(crate) fn join(
        &self,
        node: NodeId,
        deliver: Arc<dyn Deliver>,
        snapshots: Snapshots,
    ) -> (LocalOutbox, LocalCourier, LocalStopper) {
        let own = LocalEndpoint { deliver, snapshots };
        self.stations.write().insert(node, own.clone());
        let (sender, errands) = mpsc::channel();
        let stopper = LocalStopper {
            node,
            network: self.clone(),
            errands: sender.clone(),
        };
        let outbox = LocalOutbox {
            network: self.clone(),
            errands: sender,
        };
        let courier = LocalCourier {
            node,
            own,
            network: self.clone(),
            errands,
        };
        (outbox, courier, stopper)
    }

    fn station(&self, node: NodeId) -> Option<LocalEndpoint> {
        // Cloned, so that no replica waits for the lock while a snapshot is copied.
        self.stations.read().get(&node).cloned()
    }
}

impl LocalOutbox {
    /// Delivers a message if the receiving replica runs.
    pub(crate) fn send(&self, envelope: Envelope) {
        let stations = self.network.stations.read();
        if let Some(station) = stations.get(&envelope.to) {
            station.deliver.receive(&mut vec![envelope]);
        }
    }

    pub(crate) fn send_snapshot(&self, request: SendSnapshot) {
        // The courier ends only when the node does.
        let _ = self.errands.send(Errand::Bring(request));
    }
}

impl LocalCourier {
    /// The means to get copies of damaged records from the other replicas.
    pub(crate) fn fetcher(&self) -> Fetcher {
        let network = self.network.clone();
        Box::new(move |wanted| {
            let stations: Vec<_> = network.stations.read().values().cloned().collect();
            for station in stations {
                if wanted.add(&station.snapshots.copies(&wanted.missing(), FETCH_BYTES)) {
                    return;
                }
            }
        })
    }

    /// Copies snapshots until it is stopped.
    pub(crate) fn run(self) {
        while let Ok(Errand::Bring(request)) = self.errands.recv() {
            let (to, term) = (request.announcement.to, request.announcement.term);
            let id = request.meta.id;
            let outcome = match self.bring(request) {
                Ok(outcome) => outcome,
                Err(error) => {
                    tracing::warn!(from = %self.node, %to, %id, %error, "a snapshot was not delivered");
                    Delivery::Failed
                }
            };
            self.own.deliver.snapshot_sent(SnapshotSent {
                to,
                id,
                term,
                outcome,
            });
        }
    }

    fn bring(&self, request: SendSnapshot) -> Result<Delivery, StorageError> {
        let Some(peer) = self.network.station(request.announcement.to) else {
            return Ok(Delivery::Failed);
        };
        let id = request.meta.id;
        if !peer.snapshots.ids()?.contains(&id) {
            // As when a snapshot comes over TCP: received ones that were never used are removed first.
            peer.snapshots.prune()?;
            let outgoing = self.own.snapshots.send(id)?;
            match request.kind {
                MemberKind::Witness => peer.snapshots.create(&request.meta)?.finish()?,
                MemberKind::Full if outgoing.is_listed() => copy_listed(
                    id,
                    &outgoing,
                    peer.snapshots.receive(&request.meta, outgoing.chunks())?,
                )?,
                MemberKind::Full => {
                    let mut writer = peer.snapshots.create(&request.meta)?;
                    for number in 0..outgoing.chunks() {
                        writer
                            .write_chunk(&outgoing.chunk(number).map_err(|source| unreadable(id, source))?)?;
                    }
                    writer.finish()?;
                }
            }
        }
        peer.deliver.receive(&mut vec![request.announcement]);
        Ok(Delivery::Delivered)
    }
}

fn copy_listed(id: EntryId, outgoing: &Outgoing, mut incoming: Incoming) -> Result<(), StorageError> {
    while let Some(fetch) = incoming.wanted() {
        let parts = outgoing
            .answer(&fetch, FETCH_BYTES)
            .map_err(|source| unreadable(id, source));
        if let Err(error) = parts.and_then(|parts| incoming.take(&fetch, &parts)) {
            return incoming.abandon().and(Err(error));
        }
    }
    incoming.finish()
}

fn unreadable(id: EntryId, source: std::io::Error) -> StorageError {
    StorageError::Io {
        path: format!("snapshot {id}"),
        source,
    }
}

impl Drop for LocalStopper {
    fn drop(&mut self) {
        self.network.stations.write().remove(&self.node);
        // The courier may have ended already.
        let _ = self.errands.send(Errand::End);
    }
}

impl fmt::Debug for LocalNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.stations.read().keys()).finish()
    }
}

/// A log that is lost with its process. Indexes follow each other without a gap.
#[derive(Debug, Default)]
pub(crate) struct MemoryLog {
    entries: VecDeque<Entry>,
}

impl MemoryLog {
    /// Carries out a write; it is durable at once.
    pub(crate) fn write(&mut self, write: Write) -> WriteSeq {
        if write.reset.is_some() {
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            while self
                .entries
                .back()
                .is_some_and(|last| last.id.index >= first.id.index)
            {
                self.entries.pop_back();
            }
        }
        self.entries.extend(write.entries);
        write.seq
    }

    /// Forgets entries up to `upto`.
    pub(crate) fn compact(&mut self, upto: EntryId) {
        while self
            .entries
            .front()
            .is_some_and(|first| first.id.index <= upto.index)
        {
            self.entries.pop_front();
        }
    }

    /// Returns the requested entries within the bound in bytes, but at least one.
    pub(crate) fn read(&self, request: &ReadLog) -> Result<Vec<Entry>, LogReadError> {
        let first = self.entries.front().ok_or(LogReadError::Gone)?.id.index;
        let skip = request.from.0.checked_sub(first.0).ok_or(LogReadError::Gone)?;
        let skip = usize::try_from(skip).map_err(|_| LogReadError::Gone)?;
        let mut bytes = 0;
        let within = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += entry.weight();
            entry.id.index <= request.to && (first || bytes <= request.max_bytes)
        };
        let rest = self.entries.range(skip.min(self.entries.len())..);
        let found: Vec<Entry> = rest.take_while(within).cloned().collect();
        match found.is_empty() {
            true => Err(LogReadError::Gone),
            false => Ok(found),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Index, Payload, Purpose, Term};

    use super::*;

    fn write(seq: u64, entries: &[(u64, u64)]) -> Write {
        let entry = |(index, term): &(u64, u64)| Entry {
            id: EntryId::new(Index(*index), Term(*term)),
            payload: Payload::Noop,
        };
        Write {
            seq: WriteSeq(seq),
            reset: None,
            hard_state: None,
            entries: entries.iter().map(entry).collect(),
        }
    }

    fn read(log: &MemoryLog, from: u64, max_bytes: u64) -> Result<Vec<(u64, u64)>, LogReadError> {
        let request = ReadLog {
            purpose: Purpose::Apply,
            from: Index(from),
            to: Index(9),
            max_bytes,
        };
        let ids = |entries: Vec<Entry>| {
            entries
                .iter()
                .map(|entry| (entry.id.index.0, entry.id.term.0))
                .collect()
        };
        log.read(&request).map(ids)
    }

    #[test]
    fn a_write_replaces_what_is_at_its_place_and_after() {
        let mut log = MemoryLog::default();
        log.write(write(1, &[(1, 1), (2, 1), (3, 1)]));
        assert_eq!(log.write(write(2, &[(2, 2)])), WriteSeq(2));
        assert_eq!(read(&log, 1, 1000), Ok(vec![(1, 1), (2, 2)]));
    }

    #[test]
    fn a_read_keeps_its_bound_but_brings_one_entry() {
        let mut log = MemoryLog::default();
        log.write(write(1, &[(1, 1), (2, 1), (3, 1)]));
        assert_eq!(read(&log, 2, 1), Ok(vec![(2, 1)]));
        assert_eq!(read(&log, 1, 32), Ok(vec![(1, 1), (2, 1)]));
    }

    #[test]
    fn what_was_compacted_or_never_written_is_gone() {
        let mut log = MemoryLog::default();
        assert_eq!(read(&log, 1, 1000), Err(LogReadError::Gone));
        log.write(write(1, &[(1, 1), (2, 1)]));
        log.compact(EntryId::new(Index(1), Term(1)));
        assert_eq!(read(&log, 1, 1000), Err(LogReadError::Gone));
        assert_eq!(read(&log, 2, 1000), Ok(vec![(2, 1)]));
        assert_eq!(read(&log, 3, 1000), Err(LogReadError::Gone));
    }
}
