//! A state restored from a backup is the same state: at every revision, with the same leases, alarms, users and
//! roles.

use crate::support::users::*;
use crate::support::*;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_kv::*;

const SMALL: BackupLimits = BackupLimits {
    bytes: 300,
    scanned: 7,
};

/// Reads all versions of a backup in small batches, and calls `between` after each of them.
fn versions(keyspace: &mut Keyspace, mut between: impl FnMut(&mut Keyspace)) -> Vec<Version> {
    let mut backup = keyspace.begin_backup();
    let mut all = Vec::new();
    loop {
        let batch = keyspace.backup_batch(&mut backup, SMALL).unwrap();
        all.extend(batch.versions);
        if batch.is_last {
            break;
        }
        between(keyspace);
    }
    backup.rewind();
    let again = keyspace.backup_batch(&mut backup, IN_ONE_BATCH).unwrap();
    assert!(again.is_last);
    assert_eq!(again.versions, all, "the second reading differs from the first");
    all
}

/// Copies the state through a backup, and calls `between` during the copying.
fn copied(keyspace: &mut Keyspace, between: impl FnMut(&mut Keyspace)) -> Imported {
    let head = keyspace.begin_backup().head().clone();
    let mut import = Import::default();
    for version in versions(keyspace, between).iter().rev() {
        import.add_version(version).unwrap();
    }
    import.reach(head.revision).unwrap();
    if head.compacted > Revision::NOTHING_COMPACTED {
        import.compact(head.compacted).unwrap();
    }
    for (id, ttl) in head.leases {
        import.add_lease(id, ttl).unwrap();
    }
    head.alarms.into_iter().for_each(|alarm| import.add_alarm(alarm));
    import.set_auth(head.auth.switch);
    import.set_auth_revision(head.auth.revision);
    head.users.into_iter().for_each(|user| import.add_user(user));
    for (name, permissions) in head.roles {
        import.add_role(name, permissions);
    }
    import.finish(RevisionBump::default()).unwrap()
}

/// Checks that clients see no difference between two states, at each revision up to `until`.
fn assert_same(a: &Keyspace, b: &Keyspace, until: Revision) {
    for at in 1..=until.0 {
        let at = Revision(at);
        let all = read_at(KeyRange::all(), at.0);
        let kvs = |keyspace: &Keyspace| keyspace.range(&all).map(|found| found.kvs);
        assert_eq!(kvs(a), kvs(b), "at {at}");
        let hash = |keyspace: &Keyspace| keyspace.hash_kv(Some(at)).map(|hash| hash.hash);
        assert_eq!(hash(a), hash(b), "at {at}");
    }
}

#[derive(Clone, Debug)]
enum Edit {
    Put(u8, u8, Option<u8>),
    Delete(u8, u8),
    Grant(u8),
    Revoke(u8),
    Compact(u8),
    Sweep,
}

fn step() -> impl Strategy<Value = Edit> {
    prop_oneof![
        6 => (0..12u8, any::<u8>(), proptest::option::of(1..4u8)).prop_map(|(k, v, l)| Edit::Put(k, v, l)),
        2 => (0..12u8, 0..4u8).prop_map(|(from, count)| Edit::Delete(from, count)),
        1 => (1..4u8).prop_map(Edit::Grant),
        1 => (1..4u8).prop_map(Edit::Revoke),
        1 => any::<u8>().prop_map(Edit::Compact),
        1 => Just(Edit::Sweep),
    ]
}

fn key(number: u8) -> Bytes {
    Bytes::from(vec![b'k', number])
}

fn apply(keyspace: &mut Keyspace, step: &Edit) {
    let command = match *step {
        Edit::Put(number, value, lease) => {
            let put = Put::new(key(number), vec![value; usize::from(value) % 40]);
            Command::Put(match lease {
                Some(lease) => put.with_lease(LeaseId(i64::from(lease))),
                None => put,
            })
        }
        Edit::Delete(from, count) => delete_command(KeyRange::Span {
            start: key(from),
            end: key(from + count),
        }),
        Edit::Grant(id) => grant_command(id.into(), 60),
        Edit::Revoke(id) => revoke(id.into()),
        Edit::Compact(part) => compact(keyspace.revision().0 * i64::from(part) / 255),
        Edit::Sweep => {
            keyspace.compact_step(5);
            return;
        }
    };
    // A refused command changes nothing, so the result does not matter.
    let _ = keyspace.apply(command);
}

proptest! {
    #[test]
    fn a_backup_is_the_state_it_was_begun_on(
        before in proptest::collection::vec(step(), 0..120),
        meanwhile in proptest::collection::vec(step(), 0..40),
    ) {
        let mut keyspace = Keyspace::new();
        let mut twin = Keyspace::new();
        for step in &before {
            apply(&mut keyspace, step);
            apply(&mut twin, step);
        }
        let until = keyspace.revision();
        let mut meanwhile = meanwhile.iter();
        let imported = copied(&mut keyspace, |keyspace| {
            meanwhile.by_ref().take(3).for_each(|step| apply(keyspace, step));
        });
        prop_assert_eq!(imported.orphans, 0);
        let mut copy = imported.keyspace;
        prop_assert_eq!((copy.revision(), copy.compacted()), (twin.revision(), twin.compacted()));
        assert_same(&copy, &twin, until);
        let leases = |keyspace: &Keyspace| {
            let leases = keyspace.leases().map(|(id, lease)| (id, lease.ttl_secs, lease.keys.clone()));
            leases.collect::<Vec<_>>()
        };
        prop_assert_eq!(leases(&copy), leases(&twin));
        // Both states must behave the same from here on, and their snapshots must be restorable.
        for step in &before {
            apply(&mut copy, step);
            apply(&mut twin, step);
        }
        assert_same(&copy, &twin, twin.revision());
        let again = restore(snapshot(&mut copy, 1000)).unwrap();
        assert_same(&again, &twin, twin.revision());
    }

    /// The pages of a range together are the range.
    #[test]
    fn pages_are_the_range(
        steps in proptest::collection::vec(step(), 0..80),
        max_keys in 1..6usize,
        max_bytes in 1..60usize,
    ) {
        let mut keyspace = Keyspace::new();
        steps.iter().for_each(|step| apply(&mut keyspace, step));
        let at = keyspace.revision();
        let mut rest = Some(KeyRange::all());
        let mut found = Vec::new();
        while let Some(keys) = rest {
            let request = PageRequest {
                keys,
                at: Some(at),
                projection: Projection::KeysAndValues,
                max_keys,
                max_bytes,
            };
            let page: Page = keyspace.page(&request).unwrap();
            prop_assert!(page.kvs.len() <= max_keys);
            found.extend(page.kvs);
            rest = page.rest;
        }
        prop_assert_eq!(found, keyspace.range(&read_at(KeyRange::all(), at.0)).unwrap().kvs);
    }
}

#[test]
fn a_backup_of_a_keyspace_that_was_replaced_is_none() {
    let mut backup = Keyspace::new().begin_backup();
    assert!(Keyspace::new().backup_batch(&mut backup, SMALL).is_none());
}

#[test]
fn history_is_kept_while_a_backup_is_open() {
    let mut keyspace = Keyspace::new();
    for n in 0..10 {
        let _ = keyspace.apply(Command::Put(Put::new("k", n.to_string())));
    }
    let backup = keyspace.begin_backup();
    let revision = keyspace.revision();
    ok(&mut keyspace, Command::Compact { revision });
    assert!(!keyspace.compact_step(100));
    assert_eq!(keyspace.size().versions, 10);
    drop(backup);
    keyspace.compact_step(100);
    assert_eq!(keyspace.size().versions, 1);
}

#[test]
fn users_roles_and_alarms_go_through_a_backup() {
    let mut keyspace = Keyspace::new();
    let commands = [
        user_add("root"),
        user_grant("root", "root"),
        role_add("r"),
        role_grant("r", Access::Read, KeyRange::prefix("a")),
        AuthCommand::Enable,
    ];
    for command in commands {
        keyspace.apply(Command::Auth(command)).result.unwrap();
    }
    let raised = apply_as(&mut keyspace, Caller::Member, activate(no_space(3)));
    raised.result.unwrap();
    let copy = copied(&mut keyspace, |_| {}).keyspace;
    assert_eq!(copy.begin_backup().head(), keyspace.begin_backup().head());
}

fn put_at(revision: i64, lease: Option<i64>) -> Version {
    let kv = KeyValue {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        create_revision: Revision(2),
        mod_revision: Revision(revision),
        version: revision - 1,
        lease: lease.map(LeaseId),
    };
    Version {
        revision: Revision(revision),
        sub: 0,
        content: VersionContent::Put(kv),
    }
}

#[test]
fn a_key_whose_lease_is_gone_is_kept_without_one() {
    let mut import = Import::default();
    import.add_version(&put_at(2, Some(9))).unwrap();
    import.add_version(&put_at(3, Some(9))).unwrap();
    let imported = import.finish(RevisionBump::default()).unwrap();
    assert_eq!(imported.orphans, 1);
    let found = imported.keyspace.range(&read_at(KeyRange::all(), 3)).unwrap();
    assert_eq!(found.kvs[0].lease, None);
}

#[test]
fn what_contradicts_itself_is_refused() {
    let mut import = Import::default();
    let mut misfiled = put_at(5, None);
    let mut created_later = put_at(5, None);
    misfiled.revision = Revision(6);
    if let VersionContent::Put(kv) = &mut created_later.content {
        kv.create_revision = Revision(6);
    }
    for (version, why) in [
        (put_at(1, None), "the first revision has no keys"),
        (put_at(i64::MAX, None), "the revision is too high"),
        (misfiled, "filed under another revision"),
        (created_later, "created after it was changed"),
    ] {
        assert!(import.add_version(&version).is_err(), "{why}");
    }
    assert!(import.add_lease(LeaseId(0), 60).is_err());
    assert!(import.add_lease(LeaseId(1), i64::MAX).is_err());
    import.add_lease(LeaseId(1), 60).unwrap();
    assert!(import.add_lease(LeaseId(1), 60).is_err());
    assert!(import.reach(Revision(-1)).is_err());
    import.add_version(&put_at(5, None)).unwrap();
    import.add_version(&put_at(5, None)).unwrap();
    assert!(
        import.finish(RevisionBump::default()).is_err(),
        "two versions at one position"
    );
}

/// A state with users must not look like one that was never changed, or a snapshot of it would leave the users
/// out.
#[test]
fn users_are_never_of_the_first_revision() {
    let mut import = Import::default();
    import.add_user(BackupUser {
        name: UserName::root(),
        password: None,
        roles: Vec::new(),
    });
    import.set_auth_revision(AuthRevision(0));
    let imported = import.finish(RevisionBump::default()).unwrap();
    let status = imported.keyspace.auth().status();
    assert_eq!(
        (status.switch, status.revision),
        (AuthSwitch::Off, AuthRevision(2))
    );
}

#[test]
fn a_bump_goes_on_from_later_revisions() {
    for compact in [false, true] {
        let mut import = Import::default();
        import.add_version(&put_at(2, None)).unwrap();
        let bump = RevisionBump { by: 100, compact };
        let mut keyspace = import.finish(bump).unwrap().keyspace;
        assert_eq!(keyspace.revision(), Revision(102));
        assert_eq!(keyspace.range(&read_at(KeyRange::all(), 50)).is_ok(), !compact);
        let applied = keyspace.apply(Command::Put(Put::new("k", "2")));
        assert_eq!(applied.revision, Revision(103));
    }
}
