//! Tests for a leader whose log starts among the last entries of its lineage, as it does after it installed a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::health::{BackupReport, EntryChecksums};
use quorate_node::storage::Storage;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::{
    Config, Configuration, Entry, EntryId, GroupId, IncompleteLeader, Index, Limits, MemberKind, Node,
    NodeId, Payload, PeerMode, PeerStatus, Session, Status, Stored, Term, Write, WriteSeq,
};
use quorate_wal::{Disk, MemDisk};

use super::fixture::empty_storage;
use super::*;
use crate::log_prefix::LogPrefix;
use crate::objects::{Point, Recent};
use crate::shipper::{Shipper, Source};
use crate::{Policy, log_prefix};

#[test]
fn lineage_is_continued_with_the_checksums_of_a_peer() {
    let (backup, last) = backup_with_known_entries();
    for base in [Index(last.0 - 3), last] {
        let prefix = answer_of_peer(id(base), OWN);
        assert_eq!(first_step(&backup, base, prefix), Ok(LINEAGE));
    }
}

#[test]
fn leader_starts_another_lineage_without_the_checksums() {
    let (backup, last) = backup_with_known_entries();
    assert_eq!(first_step(&backup, Index(last.0 - 3), None), Ok(Lineage(2)));
}

#[test]
fn checksums_of_a_peer_reveal_a_clone_that_diverged_before_the_local_log() {
    let (backup, last) = backup_with_known_entries();
    let base = Index(last.0 - 3);
    let prefix = answer_of_peer(id(base), "another command");
    assert_eq!(first_step(&backup, base, prefix), Err(ArchiveError::Diverged));
}

#[test]
fn checksums_are_ignored_once_the_next_entry_is_compacted() {
    let (backup, last) = backup_with_known_entries();
    let prefix = answer_of_peer(id(last), OWN);
    assert_eq!(first_step(&backup, last.next(), prefix), Ok(Lineage(2)));
}

#[test]
fn peer_with_another_term_at_that_index_does_not_answer() {
    let question = EntryId::new(Index(5), Term(TERM.0 + 1));
    assert_eq!(answer_of_peer(question, OWN), None);
}

#[test]
fn entries_without_their_commands_are_no_answer() {
    let mut log = entries(Index(5), OWN);
    log[2].payload = Payload::Stripped;
    let answer = log_prefix::answer(&storage_with(log).reader(), &[id(Index(5))]);
    assert_eq!(answer, Ok(None));
}

#[test]
fn follower_exchanges_checksums_only_with_the_leader_that_it_follows() {
    let mut status = status_after_snapshot();
    assert_eq!(exchange(&status), (false, false));

    status.leader = Some(PEER);
    assert_eq!(exchange(&status), (true, true));

    status.refuses = Some(IncompleteLeader {
        leader: PEER,
        from: Index(1),
        to: Index(2),
    });
    assert_eq!(exchange(&status), (false, false));
}

#[test]
fn leader_exchanges_checksums_only_with_a_follower_whose_log_matches() {
    let mut status = status_after_snapshot();
    status.leader = Some(status.id);
    let base = status.base.index;
    for (match_index, expected) in [
        (Index(base.0 - 1), (false, false)),
        (base, (true, false)),
        (base.next(), (true, true)),
    ] {
        let follower = PeerStatus {
            match_index,
            next_index: match_index.next(),
            mode: PeerMode::Replicate,
            active: true,
        };
        status.progress.insert(PEER, follower);
        assert_eq!(exchange(&status), expected, "{match_index}");
    }
}

/// Whether a member with this status accepts an answer from [`PEER`], and whether it queues a question from it about
/// the first entry of the log.
fn exchange(status: &Status) -> (bool, bool) {
    let report = BackupReport {
        checksums: answer_of_peer(status.base, OWN),
        wanted_checksums: Some(id(status.base.index.next())),
        ..BackupReport::default()
    };
    let mut prefix = LogPrefix::default();
    prefix.observe(std::iter::once((PEER, report)), status, Index::ZERO);

    let is_accepted = prefix.known.is_some();
    assert_eq!(prefix.wanted.is_none(), is_accepted);
    (is_accepted, !prefix.questions.is_empty())
}

/// The status of a member without a leader, whose log starts after index 5.
fn status_after_snapshot() -> Status {
    let config = Config {
        id: NodeId(1),
        group: GroupId(0),
        kind: MemberKind::Full,
        session: Session(1),
        seed: 1,
        election_ticks: 10,
        heartbeat_ticks: 1,
        leases: None,
        limits: Limits::default(),
    };
    let members = Configuration::new([config.id, PEER], []).unwrap();
    Status {
        base: id(Index(5)),
        ..Node::new(config, Stored::new(members)).unwrap().status()
    }
}

/// Returns a backup whose last entries have the command [`OWN`], and the index at which it ends.
fn backup_with_known_entries() -> (TestBackup, Index) {
    let backup = TestBackup::load();
    let mut heartbeat = heartbeat_after(&backup.chunk(LAST_CHUNK - 1));
    let last = heartbeat.last();
    heartbeat.recent = Recent::default().after(&entries(last, OWN));
    backup.put_chunk(LAST_CHUNK, &heartbeat);
    (backup, last)
}

/// The answer of a member whose log has `command` at every index.
fn answer_of_peer(question: EntryId, command: &'static str) -> Option<EntryChecksums> {
    let storage = storage_with(entries(question.index, command));
    log_prefix::answer(&storage.reader(), &[question]).unwrap()
}

/// Runs the first step of a leader whose log has [`OWN`] at each index after `base`, and returns the lineage it writes.
fn first_step(
    backup: &TestBackup,
    base: Index,
    prefix: Option<EntryChecksums>,
) -> Result<Lineage, ArchiveError> {
    let chunk = backup.chunk(LAST_CHUNK);
    let stored = Index(chunk.last().0 + 2);
    let mut storage = storage_with(entries(stored, OWN));
    storage.compact(id(base)).unwrap();
    storage.sync().unwrap();

    backup.allow_writes();
    let mut shipper = Shipper::new(backup.archive.clone(), Policy::with_retention(HOUR));
    shipper.step(&Source {
        writer: &chunk.writer,
        addresses: &[].into(),
        ancestry: &Ancestry::default(),
        has_pending_takeover: false,
        log: &storage.reader(),
        prefix,
        stored,
        points: &[Point {
            index: stored,
            ..chunk.start
        }],
        had_backup: true,
        now: Duration::ZERO,
    })?;
    Ok(shipper.head().unwrap().lineage)
}

fn storage_with(entries: Vec<Entry>) -> Storage {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let mut storage = empty_storage(&disk);
    let write = Write {
        seq: WriteSeq(1),
        reset: None,
        hard_state: None,
        entries,
    };
    storage.append(&[write]).unwrap();
    storage
}

fn id(index: Index) -> EntryId {
    EntryId::new(index, TERM)
}

fn entries(last: Index, command: &'static str) -> Vec<Entry> {
    let entry = |index| Entry {
        id: id(Index(index)),
        payload: Payload::Command(Bytes::from_static(command.as_bytes())),
    };
    (1..=last.0).map(entry).collect()
}

const LAST_CHUNK: u64 = 4;
const PEER: NodeId = NodeId(2);
const TERM: Term = Term(1);
const OWN: &str = "this cluster's command";
