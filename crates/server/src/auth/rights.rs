//! Checks of rights against a state of the keyspace, for queries.

use quorate_kv::{Action, Caller, Credentials, Error, KeyRange, Keyspace, UserName};

/// A right that is not about keys.
#[derive(Clone, Copy)]
pub(crate) enum OwnRight {
    /// The right of every user.
    Login,
    /// The right of the role root.
    Root,
}

impl OwnRight {
    /// The action that needs this right.
    pub(crate) fn action(self) -> Action<'static> {
        match self {
            OwnRight::Login => Action::Login,
            OwnRight::Root => Action::Root,
        }
    }
}

/// Checks that a caller may list all leases. As in etcd, this requires the right to read the keys of every
/// lease.
pub(crate) fn permit_leases(keyspace: &Keyspace, caller: &Caller) -> Result<(), Error> {
    keyspace.permit(caller, Action::Login)?;
    // Root may read all keys, which saves a look at every lease.
    if keyspace.permit(caller, Action::Root).is_ok() {
        return Ok(());
    }
    for (id, _) in keyspace.leases() {
        keyspace.permit(caller, Action::LeaseKeys(id))?;
    }
    Ok(())
}

/// Those of the keys that a user may not watch, each with the reason.
pub(crate) fn unwatchable(
    keyspace: &Keyspace,
    user: Option<UserName>,
    keys: Vec<KeyRange>,
) -> Vec<(KeyRange, Error)> {
    // An older revision would be refused without a look at the rights.
    let revision = keyspace.auth().status().revision;
    let caller = user.map_or(Caller::Anonymous, |user| {
        Caller::User(Credentials { user, revision })
    });
    let refused = |keys: KeyRange| {
        let error = keyspace.permit(&caller, Action::Read(&keys)).err()?;
        Some((keys, error))
    };
    keys.into_iter().filter_map(refused).collect()
}
