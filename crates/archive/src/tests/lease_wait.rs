//! Tests for the wait of a manually restored cluster before it closes its predecessor's lineage.

use std::sync::Arc;

use quorate_node::storage::Storage;
use quorate_node::storage::predecessor::Predecessor;
use quorate_wal::{Disk, MemDisk};

use super::fixture::empty_storage;
use super::*;
use crate::Policy;
use crate::objects::Writer;
use crate::shipper::{Shipment, Shipper, Source};

/// The number of the last chunk at the time of the restore. It records a lease of one hour.
const LAST_CHUNK: u64 = 4;

#[test]
fn unchanged_lineage_is_closed_after_its_lease() {
    let mut leader = RestoredLeader::waiting();
    leader.step(HOUR).unwrap();
    assert!(leader.has_closed_lineage());
}

#[test]
fn rewritten_last_chunk_restarts_the_wait() {
    let mut leader = RestoredLeader::waiting();
    leader.put_heartbeat(LAST_CHUNK);
    leader.assert_waits_a_full_lease_from(HOUR);
}

#[test]
fn newer_chunk_restarts_the_wait_even_if_it_disappears() {
    let mut leader = RestoredLeader::waiting();
    leader.put_heartbeat(LAST_CHUNK + 1);
    assert!(matches!(leader.step(HOUR), Err(ArchiveError::OtherCluster(_))));

    leader.backup.remove_chunk(LAST_CHUNK + 1);
    leader.assert_waits_a_full_lease_from(HOUR);
}

#[test]
fn new_term_restarts_the_wait() {
    let mut leader = RestoredLeader::waiting();
    leader.shipper.lead();
    leader.assert_waits_a_full_lease_from(HOUR);
}

struct RestoredLeader {
    backup: TestBackup,
    storage: Storage,
    shipper: Shipper,
}

impl RestoredLeader {
    /// Returns a leader that started to wait at time zero.
    fn waiting() -> Self {
        let backup = TestBackup::load();
        backup.put_chunk(LAST_CHUNK, &heartbeat_after(&backup.chunk(LAST_CHUNK - 1)));
        backup.allow_writes();
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let mut leader = Self {
            shipper: Shipper::new(backup.archive.clone(), Policy::with_retention(HOUR)),
            storage: empty_storage(&disk),
            backup,
        };
        leader.start_waiting(Duration::ZERO);
        leader
    }

    /// The timer starts at the second attempt that sees a chunk.
    fn start_waiting(&mut self, now: Duration) {
        self.assert_waits(now);
        self.assert_waits(now);
    }

    fn assert_waits(&mut self, now: Duration) {
        assert_eq!(self.step(now), Err(ArchiveError::Waiting(HOUR.as_secs())));
    }

    fn assert_waits_a_full_lease_from(&mut self, start: Duration) {
        self.start_waiting(start);
        self.assert_waits(start + Duration::from_mins(59));
        self.step(start + HOUR).unwrap();
        assert!(self.has_closed_lineage());
    }

    fn put_heartbeat(&self, number: u64) {
        let heartbeat = heartbeat_after(&self.backup.chunk(LAST_CHUNK));
        self.backup.put_chunk(number, &heartbeat);
    }

    fn has_closed_lineage(&self) -> bool {
        self.backup.chunk(LAST_CHUNK + 1).closed_for.is_some()
    }

    fn step(&mut self, now: Duration) -> Result<Shipment, ArchiveError> {
        let last = self.backup.chunk(LAST_CHUNK);
        self.shipper.step(&Source {
            writer: &Writer {
                cluster: ClusterId(last.writer.cluster.0 + 1),
                ..last.writer.clone()
            },
            predecessor: Some(Predecessor {
                cluster: last.writer.cluster,
                end: Some((LINEAGE.0, LAST_CHUNK)),
            }),
            log: &self.storage.reader(),
            stored: last.start.index,
            points: &[last.start],
            had_backup: false,
            now,
        })
    }
}
