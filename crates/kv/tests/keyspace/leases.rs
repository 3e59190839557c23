use super::*;

fn with_lease(id: i64) -> Keyspace {
    let mut keyspace = Keyspace::new();
    grant(&mut keyspace, id);
    keyspace
}

fn attached(keyspace: &mut Keyspace, key: &str, lease: i64) {
    ok(keyspace, leased_put(key, "v", lease));
}

fn lease_keys(keyspace: &Keyspace, id: i64) -> Vec<Bytes> {
    Vec::from_iter(keyspace.lease(LeaseId(id)).unwrap().keys.clone())
}

#[test]
fn a_put_with_an_unknown_lease_spends_no_revision() {
    let mut keyspace = Keyspace::new();
    let command = leased_put("a", "1", 7);
    assert_eq!(err(&mut keyspace, command), Error::LeaseNotFound(LeaseId(7)));
    assert_eq!(keyspace.revision(), Revision(1));
}

#[test]
fn an_id_is_granted_once_and_zero_never() {
    let mut keyspace = with_lease(7);
    let again = grant_command(7, 1);
    assert_eq!(err(&mut keyspace, again), Error::LeaseExists(LeaseId(7)));
    let zero = grant_command(0, 1);
    assert_eq!(err(&mut keyspace, zero), Error::LeaseNotFound(LeaseId(0)));
    let long = grant_command(8, MAX_TTL_SECS + 1);
    assert_eq!(err(&mut keyspace, long), Error::LeaseTtlTooLarge);
}

#[test]
fn revoking_deletes_the_keys_in_order_in_one_revision() {
    let mut keyspace = with_lease(7);
    for key in ["c", "a", "b"] {
        attached(&mut keyspace, key, 7);
    }
    let applied = keyspace.apply(revoke(7));
    let changes = changed_keys(&applied.changes);
    assert_eq!(changes, [(5, &b"a"[..]), (5, &b"b"[..]), (5, &b"c"[..])]);
    assert_eq!(applied.leases, [LeaseEvent::Ended { id: LeaseId(7) }]);
    assert_eq!(keyspace.leases().count(), 0);
}

#[test]
fn revoking_a_lease_without_keys_spends_no_revision() {
    let mut keyspace = with_lease(7);
    ok(&mut keyspace, revoke(7));
    assert_eq!(keyspace.revision(), Revision(1));
    assert_eq!(err(&mut keyspace, revoke(7)), Error::LeaseNotFound(LeaseId(7)));
}

#[test]
fn a_put_moves_its_key_between_leases() {
    let mut keyspace = with_lease(7);
    grant(&mut keyspace, 8);
    attached(&mut keyspace, "a", 7);
    attached(&mut keyspace, "a", 8);
    assert_eq!(
        (lease_keys(&keyspace, 7).len(), lease_keys(&keyspace, 8)),
        (0, vec!["a".into()])
    );
    put(&mut keyspace, "a", "without a lease");
    assert_eq!(lease_keys(&keyspace, 8).len(), 0);
    ok(&mut keyspace, revoke(8));
    assert!(get(&keyspace, "a").is_some());
}

#[test]
fn a_put_may_keep_the_lease() {
    let mut keyspace = with_lease(7);
    attached(&mut keyspace, "a", 7);
    let mut keeping = Put::new("a", "2");
    keeping.lease = Assign::Keep;
    ok(&mut keyspace, Command::Put(keeping));
    assert_eq!(get(&keyspace, "a").unwrap().lease, Some(LeaseId(7)));
    assert_eq!(lease_keys(&keyspace, 7), ["a"]);
}

#[test]
fn a_deleted_key_leaves_its_lease() {
    let mut keyspace = with_lease(7);
    attached(&mut keyspace, "a", 7);
    delete(&mut keyspace, "a");
    assert_eq!(lease_keys(&keyspace, 7).len(), 0);
}

#[test]
fn an_expiry_that_missed_a_renewal_is_void() {
    let mut keyspace = with_lease(7);
    let seen = keyspace.lease(LeaseId(7)).unwrap().epoch;
    let response = ok(&mut keyspace, renew(&[7, 8]));
    let renewal = |id, ttl_secs| Renewal { id, ttl_secs };
    let renewals = vec![renewal(LeaseId(7), Some(10)), renewal(LeaseId(8), None)];
    assert_eq!(response, Response::LeaseRenew(renewals));
    assert_eq!(
        err(&mut keyspace, expired(7, seen)),
        Error::LeaseRenewed(LeaseId(7))
    );
    let current = keyspace.lease(LeaseId(7)).unwrap().epoch;
    ok(&mut keyspace, expired(7, current));
}

#[test]
fn an_expiry_of_an_earlier_lease_of_the_same_id_is_void() {
    let mut keyspace = with_lease(7);
    let seen = keyspace.lease(LeaseId(7)).unwrap().epoch;
    ok(&mut keyspace, revoke(7));
    grant(&mut keyspace, 7);
    assert_eq!(
        err(&mut keyspace, expired(7, seen)),
        Error::LeaseRenewed(LeaseId(7))
    );
}
