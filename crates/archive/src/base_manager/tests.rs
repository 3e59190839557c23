//! Uploads and expiry must not block each other.

use super::*;
use crate::tests::fixture::{LINEAGE, TestBackup};

const DAY: Duration = Duration::from_secs(86_400);
const RETENTION: Duration = DAY.saturating_mul(7);

#[test]
fn upload_starts_although_expiry_is_due_at_every_step() {
    let mut leader = Leader::new();
    leader.run(DAY * 2);

    assert!(leader.manager.expired_at.is_some(), "expiry must have run");
    assert!(leader.snapshot_requests > 0);
    assert_eq!(leader.base_revisions(), [8, 23]);
}

#[test]
fn history_expires_while_uploads_fail() {
    let mut leader = Leader::new();
    leader.run(RETENTION + DAY);

    assert_eq!(leader.base_revisions(), [23]);
    assert!(
        leader.manager.error().is_some(),
        "expiry must not hide the upload's error"
    );
}

#[test]
fn clock_that_jumps_ahead_expires_nothing() {
    let mut leader = Leader::new();
    leader.now += DAY * 30;
    leader.run(RETENTION - DAY);
    assert_eq!(leader.base_revisions(), [8, 23]);

    leader.run(DAY * 2);
    assert_eq!(leader.base_revisions(), [23]);
}

#[test]
fn uploads_start_while_expiry_fails() {
    let mut leader = Leader::new();
    leader.backup.ignore_deletions();
    leader.run(RETENTION + DAY);
    let requests_before = leader.snapshot_requests;
    leader.run(DAY);

    assert!(leader.manager.expiry_retry.error().is_some());
    assert!(leader.snapshot_requests > requests_before);
}

#[test]
fn expiry_error_remains_while_a_new_base_is_verified() {
    let mut leader = Leader::new();
    leader.backup.ignore_deletions();
    leader.run(RETENTION + DAY);

    let check = leader.manager.check.as_mut().unwrap();
    check.note_base(check.base.unwrap());
    leader.manager.expire(&leader.head, leader.now);
    assert!(leader.manager.expiry_retry.error().is_some());
}

#[test]
fn nothing_expires_without_a_usable_base() {
    let mut leader = Leader::new();
    // This chunk cannot be replayed after the newest base.
    let mut chunk = leader.backup.chunk(3);
    chunk.bytes_before += 1;
    leader.backup.put_chunk(3, &chunk);
    leader.head = Head::after(LINEAGE, 3, &chunk);
    leader.run(RETENTION + DAY);

    assert!(leader.manager.last_check().unwrap().base.is_none());
    assert_eq!(leader.base_revisions(), [8, 23]);
}

/// A leader that never gets a snapshot, so that all its uploads fail. Its newest base is outdated after a day.
struct Leader {
    backup: TestBackup,
    manager: BaseManager,
    head: Head,
    now: SystemTime,
    snapshot_requests: usize,
}

impl Leader {
    fn new() -> Self {
        let backup = TestBackup::load();
        backup.allow_deletions();
        let head = Head::after(LINEAGE, 3, &backup.chunk(3));
        let mut manager = BaseManager::new(backup.archive.clone(), Policy::with_retention(RETENTION));
        manager.set_expiry(Expiry::Allowed);
        Self {
            backup,
            manager,
            head,
            now: head.as_of,
            snapshot_requests: 0,
        }
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.manager.check(&self.head, self.now, None).unwrap();
            self.manager.expire(&self.head, self.now);
            self.manager.upload(&self.head, self.now, &mut |_| {
                self.snapshot_requests += 1;
                Ok(None)
            });
            // The bucket is so slow that a step takes the whole expiry interval.
            self.now += self.manager.policy.check_every;
            self.head.retention_time += self.manager.policy.check_every;
        }
    }

    fn base_revisions(&self) -> Vec<u64> {
        let bases = self.backup.archive.bases(LINEAGE).unwrap();
        bases.iter().map(|base| base.name.point.revision).collect()
    }
}
