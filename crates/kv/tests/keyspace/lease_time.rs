//! The time left of leases on members that lag, restart and get snapshots, and batches of expiries.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lease_member::Member;
use crate::golden::unhex;
use crate::support::{leased_put, renew};
use bytes::Bytes;
use proptest::prelude::*;
use quorate_kv::{Command, Import, Keyspace, LeaseEpoch, LeaseId, LogEntry, Revision, RevisionBump};

const TTL: i64 = 1000;
const LEASE: LeaseId = LeaseId(1);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn grant(id: LeaseId) -> Bytes {
    Command::LeaseGrant { id, ttl_secs: TTL }.encode()
}

/// A leader that granted [`LEASE`] at 0 s and has proposed a checkpoint every second up to 100 s, and its log.
fn after_100_seconds() -> (Member, Vec<Bytes>) {
    let (mut leader, mut log) = (Member::start(Keyspace::new(), 0, secs(0)), vec![grant(LEASE)]);
    leader.apply(&log, secs(0));
    for now in (1..=100).map(secs) {
        log.extend(leader.checkpoint(now));
        leader.apply(&log, now);
    }
    (leader, log)
}

#[test]
fn the_log_a_snapshot_and_a_backup_all_have_the_time_left() {
    let (mut leader, log) = after_100_seconds();
    assert_eq!(leader.left(LEASE, secs(100)), Some(secs(900)));
    let mut replayed = Member::start(Keyspace::new(), 0, secs(7));
    replayed.apply(&log, secs(7));
    assert_eq!(replayed.left(LEASE, secs(7)), Some(secs(901)));
    assert_eq!(
        Member::from_snapshot_of(&mut leader, secs(7)).left(LEASE, secs(7)),
        Some(secs(901))
    );

    let mut import = Import::default();
    let left = leader.keyspace.begin_backup().time_left()[&LEASE];
    import.add_lease_with_time_left(LEASE, TTL, Some(left)).unwrap();
    let imported = import.finish(RevisionBump::default()).unwrap().keyspace;
    let mut restored = Member::from_snapshot_of(&mut Member::start(imported, 0, secs(0)), secs(7));
    assert_eq!(restored.left(LEASE, secs(7)), Some(secs(901)));
}

#[test]
fn an_earlier_release_skips_checkpoints_and_its_snapshot_is_caught_up_with() {
    let (mut leader, mut log) = after_100_seconds();
    let mut earlier = Keyspace::new();
    for bytes in &log {
        earlier
            .apply(Command::decode(bytes.clone()).unwrap())
            .result
            .unwrap();
    }
    assert_eq!(earlier.state_hash(), leader.keyspace.state_hash());

    // A member starts from that state and leads. Its first checkpoint follows none that the others know.
    let mut blank = Member::start(earlier, log.len(), secs(100));
    for now in (101..=110).map(secs) {
        log.extend(blank.checkpoint(now));
        blank.apply(&log, now);
    }
    leader.apply(&log, secs(110));
    let left = |member| Member::from_snapshot_of(member, secs(0)).left(LEASE, secs(0));
    assert_eq!(left(&mut leader), Some(secs(892)));
    assert_eq!(left(&mut blank), Some(secs(991)));
}

#[test]
fn a_batch_of_expiries_is_bounded_by_its_keys_and_spares_a_renewed_lease() {
    let mut log: Vec<Bytes> = (1..=5).map(LeaseId).map(grant).collect();
    for key in 0..5000 {
        log.push(leased_put(&key.to_string(), "", 1 + key % 5).encode());
    }
    let mut member = Member::start(Keyspace::new(), 0, secs(0));
    member.apply(&log, secs(0));
    assert!(!member.clock.has_expired(secs(999)) && member.clock.has_expired(secs(1000)));
    let batch = member.clock.expired_batch(&member.keyspace, secs(1000));
    assert_eq!(batch.len(), 3);
    assert_eq!(member.clock.expired_batch(&member.keyspace, secs(1000)).len(), 2);

    let keyspace = &mut member.keyspace;
    keyspace.apply(renew(&[2]));
    let entry = LogEntry::decode(LogEntry::Expiries(batch).encode()).unwrap();
    keyspace.replay(0, entry).unwrap();
    assert_eq!(Vec::from_iter(keyspace.leases().map(|(id, _)| id.0)), [2, 4, 5]);
    assert_eq!(keyspace.revision(), Revision(5003));
}

#[test]
fn the_entries_of_format_3_keep_their_bytes() {
    let expiries = LogEntry::Expiries(vec![(LeaseId(7), LeaseEpoch(1)), (LeaseId(-2), LeaseEpoch(300))]);
    let checkpoint = after_100_seconds().0.clock.checkpoint(secs(102)).unwrap();
    let golden: Vec<&str> = include_str!("../golden/entries-v3.txt").lines().collect();
    assert_eq!(golden.len(), 2);
    for (entry, line) in [expiries, LogEntry::Checkpoint(checkpoint)]
        .into_iter()
        .zip(golden)
    {
        let bytes = Bytes::from(unhex(line));
        assert_eq!(entry.encode(), bytes);
        assert_eq!(LogEntry::decode(bytes).unwrap(), entry);
    }
    assert!(
        LogEntry::decode(Bytes::from_static(&[3, 0x12, 1, 1])).is_err(),
        "an epoch without a lease"
    );
}

proptest! {
    /// Any member proposes checkpoints at any time, as deposed leaders do, and they reach the log late.
    #[test]
    fn no_member_ever_has_less_time_than_the_truth(
        steps in prop::collection::vec((0..8_u8, 0..3_usize, 1..4_i64, 0..3000_u64), 0..200),
    ) {
        let mut members = [(); 3].map(|()| Member::start(Keyspace::new(), 0, secs(0)));
        let (mut log, mut delayed, mut now) = (Vec::new(), Vec::new(), secs(0));
        // The deadline of each epoch, from the moment at which its command entered the log.
        let (mut truth, mut deadlines) = (Keyspace::new(), BTreeMap::new());
        for (step, member, id, millis) in steps {
            now += Duration::from_millis(millis);
            let id = LeaseId(id);
            match step {
                0 => {
                    let command = match truth.lease(id) {
                        Some(_) => Command::LeaseRenew { ids: vec![id] },
                        None => Command::LeaseGrant { id, ttl_secs: TTL },
                    };
                    log.push(command.encode());
                    truth.apply(command);
                    deadlines.insert(truth.lease(id).unwrap().epoch, now + secs(TTL.cast_unsigned()));
                }
                1 => log.extend(members[member].checkpoint(now)),
                2 => delayed.extend(members[member].checkpoint(now)),
                3 => log.extend(delayed.pop()),
                4 if millis % 2 == 0 => members[member] = Member::start(Keyspace::new(), 0, now),
                4 => members[member] = Member::from_snapshot_of(&mut members[(member + 1) % 3], now),
                _ => members[member].apply(&log, now),
            }
            if let Some(epoch) = members[member].keyspace.lease(id).map(|lease| lease.epoch) {
                prop_assert!(now + members[member].left(id, now).unwrap() >= deadlines[&epoch]);
            }
        }
    }
}
