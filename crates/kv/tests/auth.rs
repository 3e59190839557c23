//! Users, roles and permissions: etcd's rules for changing them, and the rights that follow from them.

use crate::support::users::*;
use crate::support::*;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_kv::*;

fn revision(keyspace: &Keyspace) -> AuthRevision {
    keyspace.auth().status().revision
}

/// Returns a user as a caller, authenticated at the current revision.
fn caller(keyspace: &Keyspace, name: &str) -> Caller {
    Caller::User(Credentials {
        user: user(name),
        revision: revision(keyspace),
    })
}

/// Applies a command on behalf of a user.
fn try_as(keyspace: &mut Keyspace, name: &str, command: Command) -> Result<Response, Error> {
    apply_as(keyspace, caller(keyspace, name), command).result
}

fn change(keyspace: &mut Keyspace, command: AuthCommand) {
    try_as(keyspace, "root", Command::Auth(command)).unwrap();
}

#[track_caller]
fn refused(keyspace: &mut Keyspace, command: AuthCommand, error: Error) {
    let before = revision(keyspace);
    assert_eq!(try_as(keyspace, "root", Command::Auth(command)), Err(error));
    assert_eq!(revision(keyspace), before, "a refusal changes nothing");
}

#[track_caller]
fn check_denied<T>(result: Result<T, Error>) {
    assert_eq!(result.err(), Some(Error::PermissionDenied));
}

/// As [`check_denied`], for one of several cases.
#[track_caller]
fn check_denied_for<T>(case: &impl std::fmt::Debug, result: Result<T, Error>) {
    assert_eq!(result.err(), Some(Error::PermissionDenied), "{case:?}");
}

/// Creates a keyspace with authentication on, and with the user alice, who has the role `r`.
fn guarded() -> Keyspace {
    let mut keyspace = Keyspace::new();
    for command in [
        user_add("root"),
        user_grant("root", "root"),
        user_add("alice"),
        role_add("r"),
        user_grant("alice", "r"),
        AuthCommand::Enable,
    ] {
        change(&mut keyspace, command);
    }
    keyspace
}

#[test]
fn to_enable_there_must_be_a_root_with_the_role() {
    let mut keyspace = Keyspace::new();
    refused(&mut keyspace, AuthCommand::Enable, Error::RootUserNotExist);
    change(&mut keyspace, user_add("root"));
    refused(&mut keyspace, AuthCommand::Enable, Error::RootRoleNotExist);
    change(&mut keyspace, user_grant("root", "root"));
    change(&mut keyspace, AuthCommand::Enable);
    assert_eq!(keyspace.auth().status().switch, AuthSwitch::On);
}

#[test]
fn root_stays_root_while_it_is_on() {
    let mut keyspace = guarded();
    refused(&mut keyspace, user_delete("root"), Error::InvalidAuthMgmt);
    refused(&mut keyspace, role_delete("root"), Error::InvalidAuthMgmt);
    refused(&mut keyspace, user_revoke("root", "root"), Error::InvalidAuthMgmt);
    change(&mut keyspace, AuthCommand::Disable);
    change(&mut keyspace, user_revoke("root", "root"));
    change(&mut keyspace, user_delete("root"));
}

#[test]
fn users_and_roles_are_added_and_taken_once() {
    let mut keyspace = guarded();
    let revoke = AuthCommand::RoleRevokePermission {
        role: role("r"),
        keys: single("k"),
    };
    let grant = |name, keys| role_grant(name, Access::Read, keys);
    for (command, error) in [
        (user_add("alice"), Error::UserAlreadyExist),
        (user_delete("bob"), Error::UserNotFound),
        (change_password("bob"), Error::UserNotFound),
        (user_grant("bob", "r"), Error::UserNotFound),
        (user_grant("alice", "s"), Error::RoleNotFound),
        (user_revoke("bob", "r"), Error::UserNotFound),
        (user_revoke("alice", "s"), Error::RoleNotGranted),
        (role_add("r"), Error::RoleAlreadyExist),
        (role_delete("s"), Error::RoleNotFound),
        (grant("s", single("k")), Error::RoleNotFound),
        (grant("r", span("b", "a")), Error::InvalidAuthMgmt),
        (revoke, Error::PermissionNotGranted),
    ] {
        refused(&mut keyspace, command, error);
    }
}

#[test]
fn a_role_that_is_deleted_is_taken_from_its_users() {
    let mut keyspace = guarded();
    change(&mut keyspace, role_grant("r", Access::ReadWrite, KeyRange::all()));
    try_as(&mut keyspace, "alice", put_command("k", "v")).unwrap();
    change(&mut keyspace, role_delete("r"));
    let roles = keyspace.auth().user(&caller(&keyspace, "root"), &user("alice"));
    assert_eq!(roles, Ok(Vec::new()));
    check_denied(try_as(&mut keyspace, "alice", put_command("k", "v")));
}

#[test]
fn a_granted_permission_replaces_that_of_the_same_range() {
    let mut keyspace = guarded();
    for access in [Access::Read, Access::Write] {
        change(&mut keyspace, role_grant("r", access, single("k")));
    }
    change(&mut keyspace, role_grant("r", Access::Read, span("a", "b")));
    let permissions = keyspace
        .auth()
        .role(&caller(&keyspace, "alice"), &role("r"))
        .unwrap();
    let found: Vec<_> = permissions.into_iter().map(|p| (p.access, p.keys)).collect();
    assert_eq!(
        found,
        [(Access::Read, span("a", "b")), (Access::Write, single("k"))]
    );
}

#[test]
fn who_has_not_said_who_it_is_may_nothing() {
    let mut keyspace = guarded();
    assert_eq!(err(&mut keyspace, put_command("k", "v")), Error::UserEmpty);
    for right in [Action::Login, Action::Root, Action::Read(&single("k"))] {
        assert_eq!(keyspace.permit(&Caller::Anonymous, right), Err(Error::UserEmpty));
    }
}

/// Credentials from before a change of users are refused, so a right is always checked on the state on which it is
/// used.
#[test]
fn credentials_of_another_state_are_void() {
    let mut keyspace = guarded();
    let caller = caller(&keyspace, "root");
    change(&mut keyspace, user_add("bob"));
    let applied = apply_as(&mut keyspace, caller.clone(), put_command("k", "v"));
    assert_eq!(applied.result, Err(Error::AuthOldRevision));
    assert_eq!(
        keyspace.permit(&caller, Action::Read(&single("k"))),
        Err(Error::AuthOldRevision)
    );
}

#[test]
fn a_user_who_is_gone_may_nothing() {
    let mut keyspace = guarded();
    change(&mut keyspace, user_delete("alice"));
    check_denied(keyspace.permit(&caller(&keyspace, "alice"), Action::Login));
}

#[test]
fn only_root_may_manage() {
    let mut keyspace = guarded();
    let alarm = no_space(1);
    let commands = [
        Command::Auth(user_add("mallory")),
        Command::Auth(user_grant("alice", "root")),
        Command::Auth(AuthCommand::Disable),
        compact(1),
        activate(alarm),
    ];
    for command in commands {
        check_denied_for(&command, try_as(&mut keyspace, "alice", command.clone()));
    }
    let alice = caller(&keyspace, "alice");
    check_denied(keyspace.permit(&alice, Action::Root));
    check_denied(keyspace.auth().users(&alice));
    check_denied(keyspace.auth().roles(&alice));
    check_denied(keyspace.auth().user(&alice, &user("root")));
    check_denied(keyspace.auth().role(&alice, &RoleName::root()));
    assert_eq!(keyspace.auth().user(&alice, &user("alice")), Ok(vec![role("r")]));
    assert!(keyspace.permit(&alice, Action::Login).is_ok());
}

#[test]
fn what_members_do_by_themselves_needs_nobodys_rights() {
    let mut keyspace = guarded();
    let id = LeaseId(7);
    change_as_member(&mut keyspace, Command::LeaseGrant { id, ttl_secs: 5 });
    let epoch = keyspace.lease(id).unwrap().epoch;
    let cause = RevokeCause::Expired { epoch };
    ok(&mut keyspace, Command::LeaseRevoke { id, cause });
}

fn change_as_member(keyspace: &mut Keyspace, command: Command) {
    apply_as(keyspace, Caller::Member, command).result.unwrap();
}

/// A permission for a single key allows no range, no watch and no transaction beyond that key.
#[test]
fn one_key_gives_no_right_to_others() {
    let mut keyspace = guarded();
    change(&mut keyspace, role_grant("r", Access::ReadWrite, single("k")));
    let alice = caller(&keyspace, "alice");
    assert!(keyspace.permit(&alice, Action::Read(&single("k"))).is_ok());
    let beyond = [
        KeyRange::From("k".into()),
        KeyRange::all(),
        span("k", "l"),
        single("k\0"),
    ];
    for keys in beyond {
        let read = Action::Read(&keys);
        check_denied_for(&keys, keyspace.permit(&alice, read));
        let delete = delete_command(keys.clone());
        check_denied_for(&keys, try_as(&mut keyspace, "alice", delete));
    }
}

fn nest(depth: usize, op: Op, branch: fn(Op) -> Txn) -> Command {
    let inner = (0..depth).fold(op, |op, _| Op::Txn(branch(op)));
    Command::Txn(branch(inner))
}

/// Each operation needs its own right at any depth, even in the branch that does not run.
#[test]
fn nested_operations_need_their_rights() {
    let mut keyspace = guarded();
    change(&mut keyspace, role_grant("r", Access::Write, single("w")));
    change(&mut keyspace, role_grant("r", Access::Read, single("r")));
    change(&mut keyspace, role_grant("r", Access::ReadWrite, single("rw")));
    for (lease, key) in [(1, "w"), (2, "secret")] {
        let id = LeaseId(lease);
        change_as_member(&mut keyspace, Command::LeaseGrant { id, ttl_secs: 60 });
        change_as_member(&mut keyspace, Command::Put(Put::new(key, "").with_lease(id)));
    }
    let range = |key| Op::Range(Range::new(single(key)));
    let put = |key: &'static str| Put::new(key, "new");
    let delete = |key| delete_op(single(key));
    let is_empty = |key| compare(single(key), Relation::Equal, Operand::Value("".into()));
    let compare = |key| Op::Txn(when(is_empty(key)));
    let allowed = [
        range("r"),
        Op::Put(put("w")),
        Op::Put(with_prev(put("rw"))),
        delete("w"),
        delete_with_prev(single("rw")),
        compare("r"),
        Op::Put(put("w").with_lease(LeaseId(1))),
    ];
    let denied = [
        range("w"),
        range("secret"),
        Op::Put(put("r")),
        Op::Put(with_prev(put("w"))),
        delete("r"),
        delete_with_prev(single("w")),
        compare("w"),
        Op::Put(put("w").with_lease(LeaseId(2))),
    ];
    let success = |op| then(vec![op]);
    let failure = |op| otherwise(vec![op]);
    for depth in 0..3 {
        for branch in [success, failure] {
            for op in &allowed {
                let result = try_as(&mut keyspace, "alice", nest(depth, op.clone(), branch));
                assert!(result.is_ok(), "{op:?} at depth {depth}: {result:?}");
            }
            for op in &denied {
                let result = try_as(&mut keyspace, "alice", nest(depth, op.clone(), branch));
                assert_eq!(result, Err(Error::PermissionDenied), "{op:?} at depth {depth}");
            }
        }
    }
}

#[test]
fn a_lease_is_of_those_who_may_write_its_keys() {
    let mut keyspace = guarded();
    change(&mut keyspace, role_grant("r", Access::Write, single("w")));
    let id = LeaseId(1);
    let grant = Command::LeaseGrant { id, ttl_secs: 60 };
    try_as(&mut keyspace, "alice", grant).unwrap();
    let attach = |key: &'static str| Command::Put(Put::new(key, "").with_lease(id));
    try_as(&mut keyspace, "alice", attach("w")).unwrap();
    let renew = || Command::LeaseRenew { ids: vec![id] };
    try_as(&mut keyspace, "alice", renew()).unwrap();
    let alice = caller(&keyspace, "alice");
    assert_eq!(
        keyspace.permit(&alice, Action::LeaseKeys(id)),
        Err(Error::PermissionDenied),
        "its key may not be read"
    );

    change_as_member(&mut keyspace, attach("secret"));
    for command in [renew(), revoke(1), attach("w")] {
        check_denied_for(&command, try_as(&mut keyspace, "alice", command.clone()));
    }
    assert!(get(&keyspace, "secret").is_some());
}

fn login(keyspace: &mut Keyspace, name: &str, revision: AuthRevision) -> Result<Response, Error> {
    let applied = keyspace.apply(Command::Auth(AuthCommand::Login(Login {
        user: user(name),
        revision,
        digest: TokenDigest([7; 32]),
        issued: UnixSeconds(1),
    })));
    let is_opened = |event: &TokenEvent| matches!(event, TokenEvent::Opened { .. });
    assert_eq!(applied.sessions.iter().any(is_opened), applied.result.is_ok());
    applied.result
}

#[test]
fn a_login_counts_at_the_revision_it_was_checked_at() {
    let mut keyspace = guarded();
    let checked_at = revision(&keyspace);
    assert_eq!(login(&mut keyspace, "alice", checked_at), Ok(Response::Auth));
    assert_eq!(login(&mut keyspace, "bob", checked_at), Err(Error::AuthFailed));
    change(&mut keyspace, change_password("alice"));
    assert_eq!(
        login(&mut keyspace, "alice", checked_at),
        Err(Error::AuthOldRevision)
    );
    change(&mut keyspace, AuthCommand::Disable);
    let now = revision(&keyspace);
    assert_eq!(login(&mut keyspace, "alice", now), Err(Error::AuthNotEnabled));
}

#[test]
fn who_is_deleted_or_changes_its_password_loses_its_tokens() {
    let mut keyspace = guarded();
    for command in [change_password("alice"), user_delete("alice")] {
        let caller = caller(&keyspace, "root");
        let applied = apply_as(&mut keyspace, caller, Command::Auth(command));
        let user = user("alice");
        assert_eq!(applied.sessions, [TokenEvent::UserClosed { user }]);
    }
}

/// Returns everything that can be seen of users and roles.
fn seen(keyspace: &Keyspace) -> impl PartialEq + std::fmt::Debug + use<> {
    let auth = keyspace.auth();
    let root = Caller::Member;
    let users = auth.users(&root).unwrap();
    let roles = auth.roles(&root).unwrap();
    let of_users: Vec<_> = users.iter().map(|user| auth.user(&root, user)).collect();
    let of_roles: Vec<_> = roles.iter().map(|role| auth.role(&root, role)).collect();
    let passwords: Vec<_> = users.iter().map(|user| auth.password(user).cloned()).collect();
    (auth.status(), users, roles, of_users, of_roles, passwords)
}

#[test]
fn a_snapshot_has_users_and_roles() {
    let mut keyspace = guarded();
    change(&mut keyspace, role_grant("r", Access::ReadWrite, span("a", "b")));
    change(
        &mut keyspace,
        role_grant("r", Access::Read, KeyRange::From("x".into())),
    );
    let user = user("nobody");
    let password = None;
    change(&mut keyspace, AuthCommand::UserAdd { user, password });
    let mut restored = restore(snapshot(&mut keyspace, 100)).unwrap();
    assert_eq!(seen(&restored), seen(&keyspace));
    assert!(try_as(&mut restored, "alice", put_command("a", "v")).is_ok());
    check_denied(try_as(&mut restored, "alice", put_command("x", "v")));
}

fn arb_range() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        arb_key().prop_map(KeyRange::Single),
        (arb_key(), arb_key()).prop_map(|(start, end)| KeyRange::Span { start, end }),
        arb_key().prop_map(KeyRange::From),
    ]
}

fn arb_access() -> impl Strategy<Value = Access> {
    prop::sample::select(vec![Access::Read, Access::Write, Access::ReadWrite])
}

/// Returns enough keys to tell apart all ranges that [`arb_range`] makes.
fn probes() -> Vec<Bytes> {
    let ends = ["a", "ab", "abc", "b", "b\0", "c", "z"];
    let near = |end: &str| ["", "\0", "\0\0", "~"].map(|suffix| format!("{end}{suffix}"));
    ends.into_iter().flat_map(near).map(Bytes::from).collect()
}

proptest! {
    /// Compares the union of many intervals with a check of each key.
    #[test]
    fn a_range_is_permitted_when_each_of_its_keys_is(
        permissions in prop::collection::vec((arb_access(), arb_range()), 0..6),
        wanted in arb_range(),
    ) {
        prop_assume!(!wanted.is_empty());
        let mut keyspace = guarded();
        let given: Vec<_> = permissions.into_iter().filter(|(_, keys)| !keys.is_empty()).collect();
        let mut last = std::collections::BTreeMap::new();
        for (access, keys) in given {
            last.insert(keys.clone(), access);
            change(&mut keyspace, role_grant("r", access, keys));
        }
        let may = |access: Access, key: &Bytes| {
            let mut permissions = last.iter();
            permissions.any(|(keys, given)| (*given == access || *given == Access::ReadWrite) && keys.contains(key))
        };
        let all = |access| probes().iter().filter(|key| wanted.contains(key)).all(|key| may(access, key));
        let alice = caller(&keyspace, "alice");
        let read = keyspace.permit(&alice, Action::Read(&wanted)).is_ok();
        prop_assert_eq!(read, all(Access::Read));
        let delete = delete_command(wanted.clone());
        let write = keyspace.permit(&alice, Action::Apply(&delete)).is_ok();
        prop_assert_eq!(write, all(Access::Write));
    }
}
