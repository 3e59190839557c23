//! Tests for the wait of a restored or recovered cluster before it closes its predecessor's lineage.

use std::sync::Arc;

use quorate_node::storage::Storage;
use quorate_node::storage::ancestry::Attempt;
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::{EntryId, Index, Term};
use quorate_wal::{Disk, MemDisk};

use super::fixture::empty_storage;
use super::*;
use crate::Policy;
use crate::objects::Writer;
use crate::shipper::{Shipment, Shipper, Source, Succession};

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

#[test]
fn only_members_in_place_of_a_quorum_skip_the_wait() {
    let mut leader = RestoredLeader::waiting();
    for elsewhere in [placement("xyz", 1), placement("ayz", 1), placement("abc", 2)] {
        leader.succession.running = elsewhere;
        leader.assert_waits(Duration::ZERO);
    }
    leader.succession.running = placement("ab", 1);
    leader.step(Duration::ZERO).unwrap();
    assert!(leader.has_closed_lineage());
}

#[test]
fn unrelated_cluster_is_refused_even_in_place_of_the_writer() {
    let mut leader = RestoredLeader::waiting();
    leader.succession.predecessor = None;
    leader.succession.running = placement("abc", 1);
    leader.assert_never_takes_over();
}

#[test]
fn recovered_cluster_takes_over_from_a_silent_original() {
    RestoredLeader::recovered(30).assert_waits_a_full_lease_from(HOUR);
}

#[test]
fn recovered_cluster_is_a_copy_once_the_original_writes_a_heartbeat() {
    let mut leader = RestoredLeader::recovered(30);
    leader.start_waiting(Duration::ZERO);
    leader.put_heartbeat(LAST_CHUNK + 1);
    leader.assert_never_takes_over();
}

#[test]
fn recovered_cluster_is_a_copy_if_the_original_wrote_before_its_first_start() {
    RestoredLeader::recovered(29).assert_never_takes_over();
}

#[test]
fn lagging_survivor_takes_over_from_a_silent_original() {
    let mut leader = RestoredLeader::recovered(29);
    leader.succession.running = placement("a", 2);
    leader.assert_waits_a_full_lease_from(HOUR);
}

#[test]
fn lineage_that_was_closed_for_another_cluster_is_left_to_it() {
    let mut leader = RestoredLeader::waiting();
    let mut closing = leader.backup.chunk(LAST_CHUNK).next();
    closing.closed_for = Some(Lineage(2));
    closing.restored_as = Some(ClusterId(0xabc));
    leader.backup.put_chunk(LAST_CHUNK + 1, &closing);
    leader.assert_never_takes_over();
}

struct RestoredLeader {
    succession: Succession,
    backup: TestBackup,
    storage: Storage,
    shipper: Shipper,
}

impl RestoredLeader {
    /// Returns a leader that started to wait at time zero.
    fn waiting() -> Self {
        let backup = TestBackup::load();
        put_placed_heartbeat(&backup);
        backup.allow_writes();
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let predecessor = Some(Predecessor {
            cluster: backup.chunk(LAST_CHUNK).writer.cluster,
            end: Some((LINEAGE.0, LAST_CHUNK)),
        });
        let mut leader = Self {
            succession: Succession {
                predecessor,
                ..Succession::default()
            },
            shipper: Shipper::new(backup.archive.clone(), Policy::with_retention(HOUR)),
            storage: empty_storage(&disk),
            backup,
        };
        leader.start_waiting(Duration::ZERO);
        leader
    }

    /// Returns the leader of a cluster whose recovery has seen the original's entries up to `accounted`.
    fn recovered(accounted: u64) -> Self {
        let mut leader = Self::waiting();
        leader.shipper.lead();
        let predecessor = leader.succession.predecessor.as_mut().unwrap();
        predecessor.end = None;
        let ancestry = &mut leader.succession.ancestry;
        ancestry.recovery = Some(Attempt { number: 1, nonce: 1 });
        ancestry
            .ancestors
            .insert(predecessor.cluster, EntryId::new(Index(accounted), Term(1)));
        leader
    }

    fn assert_never_takes_over(&mut self) {
        for hours in 1..5 {
            assert!(matches!(
                self.step(HOUR * hours),
                Err(ArchiveError::OtherCluster(_))
            ));
        }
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
        if let Some(end) = self.shipper.take_first_seen_end() {
            self.succession.first_seen_end = Some(end);
        }
        self.shipper.step(&Source {
            writer: &Writer {
                cluster: ClusterId(last.writer.cluster.0 + 1),
                ..last.writer.clone()
            },
            voters: &Placement::default(),
            succession: &self.succession,
            log: &self.storage.reader(),
            prefix: None,
            stored: last.start.index,
            points: &[last.start],
            had_backup: false,
            now,
        })
    }
}
