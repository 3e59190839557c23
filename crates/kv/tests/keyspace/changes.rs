//! Snapshots of changes, and the checksums that the index keeps.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_kv::*;

use crate::support::files::{Files, changes_snapshot, index_snapshot};
use crate::support::*;

/// A keyspace on files whose index has several blocks.
fn filled(files: &Files) -> Keyspace {
    let mut keyspace = files.keyspace();
    for number in 0..300 {
        put(&mut keyspace, &key(number), "value");
    }
    keyspace
}

fn key(number: usize) -> String {
    format!("{:x}/a key that shares little", number * 7919 % 1000)
}

fn compact_all(keyspace: &mut Keyspace) {
    ok(keyspace, compact(keyspace.revision().0));
    while keyspace.compact_step(100) {}
}

fn from_index(keyspace: &Keyspace, mut hashing: HashProgress) -> (HashKv, usize) {
    (1..)
        .find_map(|steps| match keyspace.hash_step(&mut hashing, 640) {
            HashStep::Done(hash) => Some((hash, steps)),
            HashStep::Left | HashStep::Replaced => None,
        })
        .unwrap()
}

#[test]
fn a_key_whose_deletion_was_compacted_between_two_snapshots_stays_deleted() {
    let mut files = Files::new();
    let mut keyspace = filled(&files);
    let (mut since, whole) = (keyspace.revision(), index_snapshot(&mut keyspace));
    delete(&mut keyspace, &key(5));
    put(&mut keyspace, &key(6), "new");
    compact_all(&mut keyspace);
    // The second time the deletion is known only from the restore.
    for _ in 0..2 {
        let changes = changes_snapshot(&mut keyspace, since).unwrap();
        assert!(changes.concat().len() < 200 && whole.concat().len() > 10_000);
        files = files.reopened();
        let restored = files.restore([changes, whole.clone()].concat()).unwrap();
        assert_eq!(
            (restored.size(), get(&restored, &key(5))),
            (keyspace.size(), None)
        );
        (keyspace, since) = (restored, Revision(301));
    }
}

#[test]
fn changes_are_refused_without_the_very_snapshot_before_them() {
    let mut files = Files::new();
    let mut keyspace = filled(&files);
    let older = index_snapshot(&mut keyspace);
    let since = Revision(put(&mut keyspace, "a", "1"));
    let _newer = index_snapshot(&mut keyspace);
    assert!(changes_snapshot(&mut keyspace, since.prev()).is_none());
    let (changes, files) = (changes_snapshot(&mut keyspace, since).unwrap(), files.reopened());
    assert!(matches!(
        files.restore(changes.clone()),
        Err(RestoreError::CutOff { .. })
    ));
    let refusal = files.restore([changes, older].concat()).unwrap_err();
    assert!(
        refusal.to_string().contains("does not start at the revision"),
        "{refusal}"
    );
}

#[test]
fn the_whole_index_is_saved_again_once_a_quarter_of_it_was_removed() {
    let mut keyspace = filled(&Files::new());
    let (since, _whole) = (keyspace.revision(), index_snapshot(&mut keyspace));
    for (rewritten, is_enough) in [(70, true), (10, false)] {
        (0..rewritten).for_each(|number| _ = put(&mut keyspace, &key(number), "new"));
        compact_all(&mut keyspace);
        assert_eq!(changes_snapshot(&mut keyspace, since).is_some(), is_enough);
    }
}

#[test]
fn an_index_is_built_anew_from_the_records_if_only_its_changes_are_left() {
    for writes in [0, 1] {
        let mut files = Files::new();
        let mut keyspace = filled(&files);
        let (since, _whole) = (keyspace.revision(), index_snapshot(&mut keyspace));
        (0..writes).for_each(|_| _ = put(&mut keyspace, "a", "1"));
        let changes = changes_snapshot(&mut keyspace, since).unwrap();
        let mut chunks = changes.into_iter().chain([Bytes::from_static(&[7; 20])]).map(Ok);
        let (rebuilt, lost) = Keyspace::rebuild_on(files.reopened().storage, &mut chunks).unwrap();
        assert_eq!((rebuilt.state_hash(), lost), (keyspace.state_hash(), 0));
    }
}

#[test]
fn a_hash_visits_blocks_instead_of_versions() {
    let keyspace = filled(&Files::new());
    let (hash, steps) = from_index(&keyspace, keyspace.begin_state_hash());
    assert_eq!(hash, keyspace.state_hash());
    // A step has ten visits, and the first and the last block are walked.
    assert!(steps < 10, "{steps}");
}

#[derive(Clone, Debug)]
enum IndexOp {
    Put(usize),
    Delete(usize),
    Compact {
        behind: i64,
    },
    Remove(usize),
    /// Saves the changes after one of the snapshots that exist, and maybe starts again from them.
    Save {
        kept: prop::sample::Index,
        restarts: bool,
    },
}

fn step() -> impl Strategy<Value = IndexOp> {
    prop_oneof![
        6 => (0..40usize).prop_map(IndexOp::Put),
        3 => (0..40usize).prop_map(IndexOp::Delete),
        2 => (0..4i64).prop_map(|behind| IndexOp::Compact { behind }),
        3 => (1..500usize).prop_map(IndexOp::Remove),
        2 => any::<(prop::sample::Index, bool)>().prop_map(|(kept, restarts)| IndexOp::Save { kept, restarts }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn changes_restore_the_state_and_kept_checksums_are_those_of_the_values(
        steps in prop::collection::vec(step(), 20..80),
    ) {
        let mut files = Files::new();
        let mut keyspace = filled(&files);
        let mut layers = vec![(keyspace.revision(), index_snapshot(&mut keyspace))];
        for step in steps {
            match step {
                IndexOp::Put(number) => _ = put(&mut keyspace, &key(number), "new"),
                IndexOp::Delete(number) => _ = delete(&mut keyspace, &key(number)),
                IndexOp::Compact { behind } => _ = keyspace.apply(compact(keyspace.revision().0 - behind)),
                IndexOp::Remove(budget) => _ = keyspace.compact_step(budget),
                IndexOp::Save { kept, restarts } => {
                    layers.truncate(kept.index(layers.len()) + 1);
                    let changes = changes_snapshot(&mut keyspace, layers[layers.len() - 1].0).unwrap();
                    layers.push((keyspace.revision(), changes));
                    let reopened = files.reopened();
                    let restored = reopened.restore(layers.iter().rev().flat_map(|layer| layer.1.clone())).unwrap();
                    invariants::check(&restored);
                    prop_assert_eq!((restored.size(), restored.state_hash()), (keyspace.size(), keyspace.state_hash()));
                    if restarts {
                        (files, keyspace) = (reopened, restored);
                    }
                }
            }
            prop_assert_eq!(from_index(&keyspace, keyspace.begin_state_hash()).0, keyspace.state_hash());
            let at = Some(Revision(keyspace.revision().0 - 2).max(keyspace.compacted()));
            prop_assert_eq!(Ok(from_index(&keyspace, keyspace.begin_hash_kv(at).unwrap()).0), keyspace.hash_kv(at));
        }
    }
}
