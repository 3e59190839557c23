//! A keyspace that follows another cluster.
use super::*;
use crate::golden::{self, hex};
use quorate_kv::follow::{FollowEntry, Pairing};

/// An entry that puts a key with the lease 1, and opens the keyspace.
fn last_entry(epoch: u64, after: i64) -> FollowEntry {
    FollowEntry {
        epoch,
        after: Some(Revision(after)),
        pairing: Some(Pairing::default()),
        commands: vec![leased_put("a", "1", 1)],
        load: None,
    }
}

fn fence(keyspace: &mut Keyspace) {
    let pairing = Pairing {
        is_closed: true,
        ..Pairing::default()
    };
    let entry = FollowEntry {
        pairing: Some(pairing),
        ..FollowEntry::default()
    };
    keyspace.admit_follower(entry).unwrap();
}

#[test]
fn only_the_current_follower_writes_and_no_lease_expires() {
    let mut keyspace = Keyspace::new();
    grant(&mut keyspace, 1);
    let expiry = expired(1, keyspace.lease(LeaseId(1)).unwrap().epoch);
    assert!(keyspace.admit_follower(last_entry(0, 1)).is_err(), "it is open");
    fence(&mut keyspace);
    for command in [put_command("a", "1"), renew(&[1]), compact(1), expiry.clone()] {
        assert_eq!(err(&mut keyspace, command), Error::Closed);
    }
    for stale in [last_entry(1, 1), last_entry(0, 2)] {
        assert_eq!(keyspace.admit_follower(stale), Err(Error::StaleFollower));
    }
    for command in keyspace.admit_follower(last_entry(0, 1)).unwrap() {
        keyspace.apply_followed(command.into()).0.result.unwrap();
    }
    assert_eq!(err(&mut keyspace, expiry), Error::LeaseRenewed(LeaseId(1)));
    assert_eq!(put(&mut keyspace, "b", "1"), 3);
}

#[test]
fn an_entry_and_a_snapshot_with_every_field_of_the_pairing_keep_their_bytes() {
    let bytes = Bytes::from(golden::unhex(golden::text("entries-v4.txt").trim_end()));
    let entry = *FollowEntry::decode(&bytes).unwrap().unwrap();
    let mut keyspace = Keyspace::new();
    assert_eq!(entry.encode(), bytes);
    fence(&mut keyspace);
    assert_eq!(keyspace.admit_follower(entry), Ok(vec![put_command("a", "1")]));
    let written = snapshot(&mut keyspace, 1 << 20);
    let text = hex(&written.concat()) + "\n";
    assert_eq!(golden::read("snapshot-pairing.txt", || text.clone()), text);
    assert_eq!(restore(written).unwrap().pairing().unwrap().lag(), 2);
}
