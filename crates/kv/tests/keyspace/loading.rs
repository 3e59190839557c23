//! Loading another keyspace's snapshot through the log.
use super::*;
use crate::golden::{self, hex};
use crate::support::files::{Files, changes_snapshot, index_snapshot};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_kv::follow::{FollowEntry, Pairing, Phase, Proxy, ProxySecret, Side, Takeover};
use quorate_kv::load::{LoadEntry, LoadLimits, LoadPosition, PLACEHOLDER_TTL_SECS, plan};

fn pairing() -> Pairing {
    let takeover = Takeover {
        proxies: vec![Proxy {
            name: "a".into(),
            address: "a:2379".into(),
            client_urls: vec!["https://a:2379".into()],
        }],
        generation: 2,
        is_forced: true,
        write_limit: Some(3),
        secret: ProxySecret {
            key: b"secret".into(),
        },
        old_endpoints: vec!["https://b:2379".into()],
        is_diverged: true,
        write_rate: 4,
        old_capacity: Some(5),
        to_abandon: Vec::new(),
        load: None,
    };
    Pairing {
        is_closed: true,
        phase: Phase::Following.into(),
        takeover: Some(Box::new(takeover)),
        ..Pairing::default()
    }
}

fn store(keyspace: &mut Keyspace, change: impl FnOnce(&mut Pairing)) -> Result<(), Error> {
    let mut entry = FollowEntry::default();
    change(entry.pairing.insert(pairing()));
    keyspace.admit_follower(entry).map(drop)
}

fn new_replica(mut keyspace: Keyspace) -> Keyspace {
    store(&mut keyspace, |_| ()).unwrap();
    keyspace
}

fn versions(keyspace: &Keyspace) -> Vec<Version> {
    let limits = BackupLimits {
        bytes: usize::MAX,
        scanned: usize::MAX,
    };
    keyspace
        .backup_batch(&mut keyspace.begin_backup(), limits)
        .unwrap()
        .versions
}

fn entries(head: &BackupHead, versions: &[Version], from: LoadPosition, bytes: usize) -> Vec<LoadEntry> {
    let limits = LoadLimits {
        entry_bytes: bytes,
        sort_bytes: bytes,
    };
    let mut entries = Vec::new();
    let mut send = |entry| {
        entries.push(entry);
        Ok::<(), Error>(())
    };
    plan(
        head,
        || Ok(versions.iter().cloned().map(Ok)),
        from,
        limits,
        &mut send,
    )
    .unwrap();
    entries
}

fn missing_entries(source: &Keyspace, replica: &Keyspace, bytes: usize) -> Vec<LoadEntry> {
    entries(
        source.begin_backup().head(),
        &versions(source),
        replica.load_position(),
        bytes,
    )
}

fn load(source: &Keyspace, replica: &mut Keyspace) {
    for entry in missing_entries(source, replica, 1000) {
        replica.apply_load(&entry).unwrap();
    }
}

fn encode(load: &LoadEntry) -> Bytes {
    FollowEntry {
        load: Some(load.clone()),
        ..FollowEntry::default()
    }
    .encode()
}

/// Each readable revision of a complete replica has the keys and the events of the uncompacted source.
fn check_history(source: &Keyspace, replica: &Keyspace) {
    for revision in replica.compacted().0.max(1)..=replica.revision().0 {
        let all = read_at(KeyRange::all(), revision);
        assert_eq!(replica.range(&all).unwrap().kvs, source.range(&all).unwrap().kvs);
    }
    let events = |keyspace| {
        let mut all = versions(keyspace);
        all.retain(|it| it.revision > replica.compacted() && it.revision <= replica.revision());
        all
    };
    assert_eq!(events(replica), events(source));
}

/// The versions in etcd's file when its compaction has examined the first `examined` of them.
fn partly_compacted(source: &Keyspace, compacted: Revision, examined: usize) -> Vec<Version> {
    let live = source.range(&read_at(KeyRange::all(), compacted.0)).unwrap().kvs;
    let is_kept = |(index, version): &(usize, Version)| {
        let is_live = matches!(&version.content, VersionContent::Put(kv) if live.contains(kv));
        is_live || *index >= examined || version.revision > compacted
    };
    versions(source)
        .into_iter()
        .enumerate()
        .filter(is_kept)
        .map(|(_, version)| version)
        .collect()
}

/// A replica on files that restarts from incremental snapshots where it can.
struct Restarting {
    files: Files,
    keyspace: Keyspace,
    chunks: Vec<Bytes>,
    mark: Option<Revision>,
}

impl Restarting {
    fn restart(&mut self) {
        self.keyspace.compact_step(3);
        self.chunks = match self
            .mark
            .and_then(|mark| changes_snapshot(&mut self.keyspace, mark))
        {
            Some(changes) => [changes, self.chunks.clone()].concat(),
            None => index_snapshot(&mut self.keyspace),
        };
        self.mark = self.keyspace.change_mark();
        self.files.flush();
        self.files = self.files.reopened();
        self.keyspace = self.files.restore(self.chunks.clone()).unwrap();
    }
}

/// A source that has compacted a deletion that its replica lacks, and that replica.
fn pair_with_gap() -> (Keyspace, Keyspace) {
    let mut source = prefix_of_three();
    let mut replica = new_replica(Keyspace::new());
    load(&source, &mut replica);
    grant(&mut source, 1);
    delete(&mut source, "a");
    ok(&mut source, leased_put("d", "1", 1));
    ok(&mut source, compact(7));
    txn(&mut source, then(vec![put_op("e"), delete_op(single("b"))]));
    (source, replica)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn interrupted_loads_resume_with_newer_snapshots(
        rounds in prop::collection::vec(
            (prop::collection::vec(arb_command(), 0..15), 0..12_i64, 0..60_usize, 0..16_usize),
            1..8,
        ),
        bytes in 1..500_usize,
    ) {
        let mut source = Keyspace::new();
        let mut replica = new_replica(Keyspace::new());
        let files = Files::new();
        let keyspace = new_replica(files.keyspace());
        let mut twin = Restarting { files, keyspace, chunks: Vec::new(), mark: None };
        let mut compacted = Revision::FIRST;
        let last_round = (Vec::new(), 100, usize::MAX, usize::MAX);
        for (commands, retained, examined, applied) in rounds.into_iter().chain([last_round]) {
            for command in commands {
                if !matches!(command, Command::Compact { .. } | Command::Alarm { .. }) {
                    source.apply(command);
                }
            }
            compacted = compacted.max(Revision(source.revision().0 - retained));
            let head = BackupHead { compacted, ..source.begin_backup().head().clone() };
            let versions = partly_compacted(&source, compacted, examined);
            for entry in entries(&head, &versions, replica.load_position(), bytes).iter().take(applied) {
                replica.apply_load(entry).unwrap();
                invariants::check(&replica);
                twin.keyspace.apply_load(entry).unwrap();
                twin.restart();
                if !replica.is_loading() {
                    check_history(&source, &replica);
                }
            }
            assert_eq!(snapshot(&mut twin.keyspace, 1 << 20), snapshot(&mut replica, 1 << 20));
        }
        assert!(!replica.is_loading());
        assert_eq!(replica.revision(), source.revision());
        for (id, lease) in source.leases() {
            let copy = replica.lease(id).unwrap();
            assert_eq!((copy.ttl_secs, &copy.keys), (lease.ttl_secs, &lease.keys));
        }
    }

    #[test]
    fn corrupt_and_reordered_entries_keep_the_invariants(
        faults in prop::collection::vec((any::<usize>(), any::<usize>(), any::<u8>()), 20),
    ) {
        let (source, mut replica) = pair_with_gap();
        let entries = missing_entries(&source, &replica, 200);
        let files = Files::new();
        let mut replica = files.restore(snapshot(&mut replica, 100)).unwrap();
        for (entry, (other, offset, byte)) in entries.iter().zip(faults) {
            let mut bytes = encode(entry).to_vec();
            let offset = offset % bytes.len();
            bytes[offset] = byte;
            let corrupt = FollowEntry::decode(&bytes.into()).ok().flatten().and_then(|it| it.load);
            for entry in corrupt.iter().chain([&entries[other % entries.len()], entry]) {
                let before = snapshot(&mut replica, 1 << 20);
                let outcome = replica.apply_load(entry);
                let after = snapshot(&mut replica, 1 << 20);
                assert!(!matches!(outcome, Err(Error::StorageFailed(_))));
                assert!(outcome.is_ok() || before == after);
                invariants::check(&replica);
                restore(after).unwrap();
            }
        }
    }
}

#[test]
fn an_incomplete_replica_cannot_be_unfenced_written_or_recovered() {
    let (source, mut in_gap) = pair_with_gap();
    for entry in &missing_entries(&source, &in_gap, 1000)[..2] {
        in_gap.apply_load(entry).unwrap();
    }
    assert_eq!(in_gap.complete_revision(), Revision(5));
    for mut replica in [new_replica(Keyspace::new()), in_gap] {
        store(&mut replica, |next| next.heartbeats += 1).unwrap();
        assert_eq!(replica.check_complete(), Err(Error::Incomplete));
        assert!(store(&mut replica, |next| next.is_closed = false).is_err());
        assert!(store(&mut replica, |next| next.set_source(Side::New)).is_err());
        assert!(store(&mut replica, |next| next.set_phase(Phase::Preparing)).is_err());
        assert!(replica.begin_anew(RevisionBump::default()).is_err());
        let write = FollowEntry {
            commands: vec![put_command("a", "1")],
            ..FollowEntry::default()
        };
        assert_eq!(replica.admit_follower(write), Err(Error::Incomplete));

        load(&source, &mut replica);
        store(&mut replica, |next| next.set_phase(Phase::Preparing)).unwrap();
        assert!(
            replica
                .apply_load(&missing_entries(&source, &replica, 1000)[0])
                .is_err()
        );
        replica.begin_anew(RevisionBump::default()).unwrap();
        assert_eq!(replica.pairing(), None);
        assert_eq!(put(&mut replica, "a", "1"), 9);
    }
}

#[test]
fn a_takeover_needs_an_empty_keyspace_and_cannot_be_dropped() {
    assert!(store(&mut prefix_of_three(), |_| ()).is_err());
    let (_, mut replica) = pair_with_gap();
    assert!(store(&mut replica, |next| next.takeover = None).is_err());
    let finish = |next: &mut Pairing| {
        next.set_phase(Phase::Ended);
        next.is_closed = false;
    };
    store(&mut replica, finish).unwrap();
    assert!(store(&mut replica, |next| *next = Pairing::default()).is_err());
    store(&mut replica, |next| next.takeover = None).expect("another migration may begin");
}

#[test]
fn a_finished_takeover_does_not_affect_the_state_hash() {
    let finish = |next: &mut Pairing| {
        next.set_phase(Phase::Ended);
        next.is_closed = false;
    };
    let mut current = new_replica(Keyspace::new());
    load(&Keyspace::new(), &mut current);
    store(&mut current, finish).unwrap();

    let mut downgraded = Keyspace::new();
    let without_takeover = |next: &mut Pairing| {
        finish(next);
        next.takeover = None;
    };
    store(&mut downgraded, without_takeover).unwrap();
    assert_eq!(current.state_hash(), downgraded.state_hash());
}

#[test]
fn only_placeholder_leases_end_with_their_last_key() {
    let mut source = Keyspace::new();
    for id in [1, 2] {
        ok(&mut source, grant_command(id, PLACEHOLDER_TTL_SECS));
        ok(&mut source, leased_put("a", "1", id));
    }
    ok(&mut source, revoke(2));
    let mut replica = new_replica(Keyspace::new());
    load(&source, &mut replica);
    assert_eq!(Vec::from_iter(replica.leases().map(|(id, _)| id)), [LeaseId(1)]);
}

#[test]
fn a_truncated_entry_ends_at_the_requested_revision() {
    let source = prefix_of_three();
    let mut replica = new_replica(Keyspace::new());
    load(&Keyspace::new(), &mut replica);
    let mut entry = missing_entries(&source, &replica, 10_000).remove(0);
    entry.truncate(Revision(3));
    replica.apply_load(&entry).unwrap();
    assert_eq!(replica.complete_revision(), Revision(3));
    check_history(&source, &replica);
}

#[test]
fn load_entries_and_a_snapshot_with_a_takeover_keep_their_bytes() {
    let (source, mut replica) = pair_with_gap();
    let entries = missing_entries(&source, &replica, 100);
    let text: String = entries.iter().map(|entry| hex(&encode(entry)) + "\n").collect();
    assert_eq!(golden::read("entries-v5.txt", || text.clone()), text);
    for line in text.lines() {
        let entry = FollowEntry::decode(&golden::unhex(line).into()).unwrap().unwrap();
        replica.apply_load(&entry.load.unwrap()).unwrap();
    }
    assert_eq!(
        keys(&replica.range(&range(KeyRange::all())).unwrap()),
        keys(&source.range(&range(KeyRange::all())).unwrap())
    );

    let mut replica = new_replica(Keyspace::new());
    for entry in &missing_entries(&source, &replica, 10_000)[..2] {
        replica.apply_load(entry).unwrap();
    }
    let written = snapshot(&mut replica, 1 << 20);
    let text = hex(&written.concat()) + "\n";
    assert_eq!(golden::read("snapshot-takeover.txt", || text.clone()), text);
    assert_eq!(restore(written).unwrap().pairing(), replica.pairing());
}

#[test]
fn an_entry_with_a_takeover_keeps_its_bytes() {
    let entry = FollowEntry {
        pairing: Some(pairing()),
        ..FollowEntry::default()
    };
    let text = hex(&entry.encode()) + "\n";
    assert!(text.starts_with("05"), "release 0.2.1 must refuse it");
    assert_eq!(golden::read("entries-v5-takeover.txt", || text.clone()), text);
    assert_eq!(FollowEntry::decode(&entry.encode()), Ok(Some(Box::new(entry))));
}
