//! Tests for a member that returns with writes that the running cluster may lack.

use quorate_raft::{Entry, HardState, Payload, Write, WriteSeq};

use super::late_mount::open_storage;
use super::*;
use crate::storage::ancestry::{Ancestry, Attempt};

const OLD: ClusterId = ClusterId(1);
const NEW: ClusterId = ClusterId(2);
const LAST: EntryId = EntryId {
    index: Index(1),
    term: Term(1),
};

#[test]
fn member_with_a_corrupt_identity_rejoins_only_if_its_entries_are_accounted_for() {
    let disk = old_member();
    disk.flip(Path::new(identity::FILE), 0, 0x0f).unwrap();
    assert!(!asks_to_join(&disk, &recovered_at(EntryId::ZERO)));
    assert!(asks_to_join(&disk, &recovered_at(LAST)));
}

#[test]
fn member_without_an_identity_rejoins_only_a_cluster_with_its_ancestry() {
    let disk = old_member();
    disk.remove(Path::new(identity::FILE)).unwrap();
    assert!(asks_to_join(&disk, &Ancestry::default()));
    assert!(!asks_to_join(&disk, &recovered_at(LAST)));

    recovered_at(LAST).write(&disk).unwrap();
    assert!(!asks_to_join(&disk, &Ancestry::default()));
    assert!(asks_to_join(&disk, &recovered_at(LAST)));
}

#[test]
fn entries_of_the_previous_member_id_must_be_accounted_for_too() {
    let disk = old_member();
    directory(&disk).set_aside().unwrap();
    drop(open_storage(&disk, OLD));
    assert!(!asks_to_join(&disk, &recovered_at(EntryId::ZERO)));
    assert!(asks_to_join(&disk, &recovered_at(LAST)));
}

#[test]
fn member_stops_waiting_for_a_lost_successor_once_its_own_cluster_has_a_leader() {
    let wanted: Arc<Wanted> = Arc::new("a=h:1,b=h:2,c=h:3".parse().unwrap());
    let serving = Status {
        leader: Some(NodeId(1)),
        ..status()
    };
    let old = |name| ProcessStatus::of_member(name, OLD, &serving, &wanted, true);
    let new = ProcessStatus::of_member("b", NEW, &serving, &wanted, true).with_ancestry(&recovered_at(LAST));
    let inputs = Inputs {
        wanted: Arc::clone(&wanted),
        now: Duration::ZERO,
        fresh_id: NodeId(77),
        backup: Backup::Absent,
        expects_cluster: false,
    };
    let disk = old_member();
    let mut process = Lifecycle::new("a", directory(&disk));
    let round = |process: &mut Lifecycle, answers: &[(&str, ProcessStatus)]| {
        process.addresses_to_poll(&inputs);
        let answers = answers
            .iter()
            .map(|(address, peer)| ((*address).to_owned(), peer.clone()));
        process.decide(&inputs, &Answers::from_iter(answers)).unwrap()
    };
    let progress = open_storage(&disk, OLD).progress_file();
    process.on_started((OLD, &status()), progress, Duration::from_secs(1), 0);
    crate::succession::replacement::record(&disk, OLD).unwrap();
    assert!(process.on_stopped(Stop::Replaced, &wanted));
    assert_eq!(process.start().unwrap(), None);
    assert_eq!(round(&mut process, &[("h:2", new.clone())]), Some(Next::Retry));
    assert_eq!(process.start().unwrap(), None);

    // The successor still runs, or may be on the member that does not answer.
    assert_eq!(round(&mut process, &[("h:2", new), ("h:3", old("c"))]), None);
    assert_eq!(round(&mut process, &[("h:3", old("c"))]), None);

    let without_successor = [("h:2", old("b")), ("h:3", old("c"))];
    assert_eq!(round(&mut process, &without_successor), Some(Next::Retry));
    assert_eq!(process.start().unwrap(), None);
    // It can now tell the members of its own cluster that they were replaced.
    assert_eq!(round(&mut process, &without_successor), None);
    assert_eq!(process.replaced_cluster(), Some(OLD));

    // An operator's choice stays in effect.
    process.rejoin(NEW, None);
    assert_eq!(process.start().unwrap(), None);
    assert_eq!(round(&mut process, &without_successor), None);
}

#[test]
fn follower_reports_a_dispute_until_it_commits_a_later_entry() {
    let disk = old_member();
    open_storage(&disk, OLD)
        .progress_file()
        .dispute(LAST.index)
        .unwrap();
    let disk: Arc<dyn Disk> = Arc::new(disk);
    for (commit_index, is_disputed) in [(LAST.index, true), (LAST.index.next(), false)] {
        let following = Status {
            leader: Some(NodeId(2)),
            commit_index,
            ..status()
        };
        assert_eq!(
            inspect::running(&disk, OLD, &following).unwrap().is_disputed,
            is_disputed
        );
    }
}

fn old_member() -> MemDisk {
    let disk = MemDisk::new();
    let mut storage = open_storage(&disk, OLD);
    let write = Write {
        seq: WriteSeq(1),
        reset: None,
        hard_state: Some(HardState {
            term: LAST.term,
            vote: None,
        }),
        entries: vec![Entry {
            id: LAST,
            payload: Payload::Noop,
        }],
    };
    storage.append_with(&[write], &[]).unwrap();
    storage.end().unwrap();
    disk
}

fn recovered_at(last: EntryId) -> Ancestry {
    Ancestry {
        recovery: Some(Attempt { number: 1, nonce: 1 }),
        ..Ancestry::default().of_successor(OLD, last)
    }
}

/// True if the leader of the cluster with `ancestry` would add a process whose data is on `disk`, but set aside.
fn asks_to_join(disk: &MemDisk, ancestry: &Ancestry) -> bool {
    let disk = disk.fork();
    directory(&disk).set_aside().unwrap();
    let wanted: Arc<Wanted> = Arc::new("a=h:1,b=h:2,c=h:3".parse().unwrap());
    let serving = Status {
        leader: Some(NodeId(1)),
        ..status()
    };
    let peer = ProcessStatus::of_member("b", NEW, &serving, &wanted, true).with_ancestry(ancestry);
    let answers = Answers::from_iter([("h:2".to_owned(), peer)]);
    let inputs = Inputs {
        wanted: Arc::clone(&wanted),
        now: Duration::ZERO,
        fresh_id: NodeId(77),
        backup: Backup::Absent,
        expects_cluster: false,
    };

    let mut process = Lifecycle::new("a", directory(&disk));
    // Following a successor starts the process over.
    for _ in 0..2 {
        assert_eq!(process.start().unwrap(), None);
        process.addresses_to_poll(&inputs);
        process.decide(&inputs, &answers).unwrap();
    }
    let state = process.process_status(&wanted).map(|status| status.state);
    matches!(state, Some(State::Unjoined(joiner)) if joiner.prior_data.may_join(NEW))
}
