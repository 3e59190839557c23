//! The state file, and the rules for replacing it.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use quorate_migration::directive::{ForcedRollback, Reports};
use quorate_migration::{Contact, Phase, Side};
use quorate_proxy::enrollment::{Refusal, check_leaving, recover};
use quorate_proxy::state::{Error, State, StateFile};
use tempfile::TempDir;

use crate::fixture::{directive, forced, identity, state};

const GOLDEN: &[u8] = include_bytes!("../golden/state-v1");
const SECOND_COPY: usize = 64 << 10;

fn example(phase: Phase, source: Side) -> State {
    let own = identity("a", "a:2379");
    state(&own, directive(&[&own], 5, phase, source))
}

#[test]
fn file_is_private_locked_and_matches_the_golden_file() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("PROXY");
    let (file, found) = StateFile::open(directory.path()).unwrap();
    assert_eq!(found, None);
    assert!(matches!(StateFile::open(directory.path()), Err(Error::Locked(_))));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    file.store(&example(Phase::Following, Side::New)).unwrap();
    let bytes = fs::read(path).unwrap();
    assert!(bytes.starts_with(GOLDEN) && bytes[SECOND_COPY..].starts_with(GOLDEN));
}

#[test]
fn one_corrupt_copy_is_repaired_and_two_are_refused() {
    let mut intact = GOLDEN.to_vec();
    intact.resize(SECOND_COPY, 0);
    for index in (0..GOLDEN.len()).step_by(9) {
        let mut corrupt = intact.clone();
        corrupt[index] ^= 1;
        for copies in [[&corrupt[..], &intact], [&intact[..], &corrupt]] {
            let directory = TempDir::new().unwrap();
            let path = directory.path().join("PROXY");
            fs::write(&path, copies.concat()).unwrap();
            let (_, found) = StateFile::open(directory.path()).unwrap();
            assert_eq!(found, Some(example(Phase::Following, Side::New)));
            assert!(fs::read(&path).unwrap() == intact.repeat(2));

            fs::write(&path, corrupt.repeat(2)).unwrap();
            assert!(matches!(State::read(directory.path()), Err(Error::Corrupt(_))));
        }
    }
}

#[test]
fn lost_state_needs_a_peer_once_a_cutover_has_begun() {
    let unreachable = Reports::from([("b".to_owned(), Contact::Unreachable)]);
    let before = example(Phase::Following, Side::Old).directive;
    assert_eq!(recover(&before, &unreachable), Ok(before));
    for state in [
        example(Phase::Draining, Side::Old),
        example(Phase::Following, Side::New),
    ] {
        assert_eq!(recover(&state.directive, &unreachable), Err(Refusal::NoWitness));
        let committed = forced(&state.directive, ForcedRollback::Committed);
        let informed = Reports::from([("b".to_owned(), Contact::Reached(committed.clone()))]);
        assert_eq!(recover(&state.directive, &informed), Ok(committed));
    }
}

#[test]
fn pairing_again_needs_all_proxies_to_forward_to_etcd() {
    let before = example(Phase::Following, Side::Old);
    let after = example(Phase::Following, Side::New);
    let with_peer = |contact| check_leaving(&before, &Reports::from([("b".to_owned(), contact)]));
    assert_eq!(
        check_leaving(&after, &Reports::new()),
        Err(Refusal::NotRolledBack("a".to_owned()))
    );
    assert_eq!(
        with_peer(Contact::Unreachable),
        Err(Refusal::Unreachable("b".to_owned()))
    );
    assert_eq!(
        with_peer(Contact::Reached(forced(
            &after.directive,
            ForcedRollback::Committed
        ))),
        Ok(())
    );
    assert_eq!(
        with_peer(Contact::Reached(after.directive)),
        Err(Refusal::NotRolledBack("b".to_owned()))
    );
}
