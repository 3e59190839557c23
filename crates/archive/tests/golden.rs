//! Backups in the first version of the format. They must stay readable, so their files never change.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use quorate_archive::{ArchiveError, Keys, Moment};

use crate::bucket::Store;
use crate::model::Kind;
use crate::world::key;

#[test]
fn a_plain_backup_of_the_first_version_is_restored() {
    check(
        "plain-v1",
        Kind::Plain,
        &Keys::default(),
        ArchiveError::NotEncrypted,
    );
}

#[test]
fn an_encrypted_backup_with_segments_of_the_first_version_is_restored() {
    check(
        "encrypted-v1",
        Kind::Listed,
        &key("the right"),
        ArchiveError::WrongKey,
    );
}

/// Compares what a backup gives with the text beside it.
fn check(name: &str, mut kind: Kind, keys: &Keys, with_another_key: ArchiveError) {
    let (root, store) = (golden().join(name), Store::default());
    load(&root, &root, &store);
    assert_eq!(store.connect(0, &key("another")).0.list(), Err(with_another_key));
    let (archive, go_on) = (store.connect(0, keys).0, &mut |_| ControlFlow::Continue(()));
    let survey = archive.verify(go_on).unwrap();
    let ([span], []) = (&survey.spans[..], &survey.damage[..]) else {
        panic!("{survey:?}");
    };
    let mut text = format!("{} to {}, with {} bases\n", span.first, span.last, span.bases);
    let middle = span.first.revision + 3;
    for moment in [
        Moment::Time(span.first.time),
        Moment::Revision(middle),
        Moment::Latest,
    ] {
        let mut replayed = archive.replay(moment.into(), &mut kind, go_on).unwrap();
        let state = replayed.machine().state();
        text += &format!("{} of {}: {state:x?}\n", replayed.last(), replayed.members);
    }
    assert_eq!(text, fs::read_to_string(root.with_extension("txt")).unwrap());
}

fn load(root: &Path, folder: &Path, store: &Store) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            load(root, &path, store);
        } else {
            let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
            store
                .lock()
                .create(name, fs::read(&path).unwrap().into(), Some(0));
        }
    }
}

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}
