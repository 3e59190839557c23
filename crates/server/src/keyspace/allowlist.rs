//! The client certificates that a member with a cluster secret accepts.
//!
//! The apply thread derives the allowlist from the users and roles, so a connection can check it without waiting for
//! that thread. Nothing replicated depends on it.

use std::collections::BTreeSet;

use quorate_kv::{AuthStore, AuthSwitch, Caller, UserName};
use quorate_tls::CertificateRecord;

/// Whether a member with a cluster secret serves clients while authentication is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Authentication {
    Required,
    /// The cluster is moving from plaintext, and not all of its clients have credentials yet.
    Optional,
}

impl Authentication {
    /// True if authentication must be enabled before clients are served.
    pub(crate) fn is_missing(self, switch: AuthSwitch) -> bool {
        self == Self::Required && switch == AuthSwitch::Off
    }
}

/// A certificate and the user that it names.
pub(crate) type Registration = (UserName, CertificateRecord);

/// The certificates whose users hold their `certificate:` roles.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Allowlist(BTreeSet<Registration>);

impl Allowlist {
    /// The result is empty while required authentication is off, because any client would have root's permissions.
    pub(crate) fn of(store: &AuthStore, authentication: Authentication) -> Self {
        if authentication.is_missing(store.status().switch) {
            return Self::default();
        }
        let mut registered = BTreeSet::new();
        for user in store.users(&Caller::Member).unwrap_or_default() {
            let roles = store.user(&Caller::Member, &user).unwrap_or_default();
            let records = roles.iter().filter_map(|role| role.as_str().parse().ok());
            registered.extend(records.map(|record| (user.clone(), record)));
        }
        Self(registered)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Registration> {
        self.0.iter()
    }

    pub(crate) fn contains(&self, registration: &Registration) -> bool {
        self.0.contains(registration)
    }

    /// True if the same user has a certificate that comes from a newer secret or expires later.
    pub(crate) fn has_replacement(&self, registration: &Registration) -> bool {
        let (user, own) = registration;
        let is_same_user = |other: &&Registration| other.0 == *user;
        let before = self.0.range(..registration).rev().take_while(is_same_user);
        let after = self.0.range(registration..).take_while(is_same_user);
        before
            .chain(after)
            .any(|(_, other)| (other.generation, other.expires) > (own.generation, own.expires))
    }
}
