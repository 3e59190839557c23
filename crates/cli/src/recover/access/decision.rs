//! Decides which users and roles a restored cluster has. Performs no I/O.
//!
//! - Copies with a common origin are versions of one list, and the newest replaces the others. They are never merged,
//!   because a deleted user or permission leaves no record, so a merge would bring it back.
//! - If their histories have diverged, a certificate that either one has revoked stays revoked.
//! - Data from an unrelated cluster brings its users along, and the cluster also keeps its own.
//! - Certificates from another cluster secret cannot work, so their records are dropped.

use quorate::recovery::Source;
use quorate_kv::{AccessList, AuthRevision, AuthStore, AuthSwitch, RoleName, UserName};
use quorate_tls::CertificateRecord;
use std::collections::BTreeSet;

/// The users and roles in one source.
#[derive(Clone)]
pub(crate) struct Version {
    pub(crate) source: Source,
    /// True for a member's data and the cluster's configured backup.
    pub(crate) is_own: bool,
    pub(crate) list: AccessList,
}

/// The users and roles of the new cluster.
pub(super) struct Decision {
    pub(super) list: AccessList,
    /// The source whose list has replaced the restored one, or was merged with it.
    pub(super) kept: Option<Source>,
    /// The users of which no newer source knows anything.
    pub(super) unverified: BTreeSet<UserName>,
}

/// Combines the `restored` version with the `known` ones. `admin` is the certificate in the cluster file.
pub(super) fn decide(restored: &Version, known: &[Version], admin: Option<&CertificateRecord>) -> Decision {
    let (related, unrelated): (Vec<_>, Vec<_>) =
        known.iter().partition(|other| other.is_related_to(restored));
    // A revocation proves that the restored history has its own changes, which a discarded history must not replace.
    let may_replace = |other: &&Version| restored.later_revocations(other).is_empty();
    let newest = related.iter().copied().filter(may_replace).fold(restored, newer);
    let is_replaced = !std::ptr::eq(newest, restored);
    let mut decision = Decision {
        list: newest.list.clone(),
        kept: is_replaced.then(|| newest.source.clone()),
        unverified: BTreeSet::new(),
    };
    if !is_replaced {
        decision.unverified.extend(restored.list.users.keys().cloned());
    }
    for other in related {
        let revoked = other.later_revocations(newest);
        if !revoked.is_empty() {
            revoke(&mut decision.list, &revoked);
            decision.kept = Some(newest.source.clone());
        }
    }

    let own = known.iter().filter(|version| version.is_own);
    let mut own_admins = BTreeSet::from_iter(own.flat_map(|version| initial_admins(&version.list)));
    own_admins.extend(admin.map(|record| record.serial.as_str()));
    let is_other_deployment =
        !newest.is_own && are_different_secrets(&own_admins, &initial_admins(&newest.list));
    if is_other_deployment {
        remove_roles(&mut decision.list, |role| {
            role.starts_with(CertificateRecord::PREFIX) || role.starts_with(CertificateRecord::MARKER_PREFIX)
        });
    }

    let with_users = unrelated
        .into_iter()
        .filter(|version| version.is_own && !version.list.users.is_empty());
    if let Some(own) = with_users.reduce(newer) {
        if is_other_deployment {
            // A certificate of this cluster must not gain the roles of another cluster's user with the same name.
            decision
                .list
                .users
                .retain(|name, _| !own.list.users.contains_key(name));
        }
        merge(&mut decision.list, own.list.clone());
        decision.kept = Some(own.source.clone());
    }
    decision
}

/// Returns the newest users and roles for a `restored` version, or `None` if `other` has no common origin with it.
pub(crate) fn updated_by(restored: &Version, other: Version) -> Option<AccessList> {
    other
        .is_related_to(restored)
        .then(|| decide(restored, &[other], None).list)
}

/// Returns the users who hold a certificate that is not revoked.
pub(crate) fn certificate_holders(list: &AccessList) -> BTreeSet<UserName> {
    users_with_added_certificates(list, &AccessList::from(&AuthStore::default()))
}

/// Returns the users whose password, certificates or permissions differ.
pub(super) fn changed_users(one: &AccessList, other: &AccessList) -> BTreeSet<UserName> {
    let users = one.users.iter().chain(&other.users);
    let changed = users.filter(|(name, user)| {
        one.users.get(name) != other.users.get(name)
            || user
                .roles
                .iter()
                .any(|role| one.roles.get(role) != other.roles.get(role))
    });
    changed.map(|(name, _)| name.clone()).collect()
}

/// Returns the users who have a certificate in `list` that `other` does not accept.
pub(super) fn users_with_added_certificates(list: &AccessList, other: &AccessList) -> BTreeSet<UserName> {
    let accepted = valid_certificates(other);
    let is_added = |role: &RoleName| serial_in(role.as_str()).is_some() && !accepted.contains(role);
    let holders = list
        .users
        .iter()
        .filter(|(_, user)| user.roles.iter().any(is_added));
    holders.map(|(name, _)| name.clone()).collect()
}

/// True if the cluster of `later` has replaced that of `earlier`, and knew all of its entries.
pub(super) fn succeeds(later: &Source, earlier: &Source) -> bool {
    earlier
        .data
        .log
        .as_ref()
        .is_some_and(|log| later.data.ancestry.accounts_for(log.cluster, log.last))
}

/// True if each of two related sources may have changes that the other lacks, as after a split brain or in a staging
/// copy.
pub(super) fn have_diverged(one: &Source, other: &Source) -> bool {
    let Some((cluster, other_cluster)) = one.data.cluster().zip(other.data.cluster()) else {
        return false;
    };
    let is_same_history = cluster == other_cluster && one.data.is_disputed == other.data.is_disputed;
    !is_same_history && !succeeds(one, other) && !succeeds(other, one)
}

impl Version {
    /// Returns the certificates that this version has revoked since it diverged from `other`, which still accepts them.
    ///
    /// A revoked certificate's record is a role that no user holds. So is a record that is about to be granted, which
    /// is why an earlier state of the same history proves no revocation.
    fn later_revocations(&self, other: &Self) -> BTreeSet<RoleName> {
        if !have_diverged(&self.source, &other.source) {
            return BTreeSet::new();
        }
        let mut revoked = &valid_certificates(&other.list) - &valid_certificates(&self.list);
        revoked.retain(|record| self.list.roles.contains_key(record));
        revoked
    }

    fn is_related_to(&self, other: &Self) -> bool {
        let own = &self.source.data;
        let theirs = &other.source.data;
        match own.cluster().zip(theirs.cluster()) {
            Some((cluster, their_cluster)) => {
                own.ancestry.is_related(cluster, their_cluster, &theirs.ancestry)
            }
            // Some snapshot files do not record their cluster.
            None => self.shares_secret_with(other),
        }
    }

    fn shares_secret_with(&self, other: &Self) -> bool {
        !initial_admins(&self.list).is_disjoint(&initial_admins(&other.list))
    }
}

fn newer<'a>(one: &'a Version, other: &'a Version) -> &'a Version {
    if precedence(other, one) >= precedence(one, other) {
        other
    } else {
        one
    }
}

/// The reasons to prefer one version to another, the strongest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Precedence {
    /// The other version is from another deployment, as production is for staging.
    is_this_deployment: bool,
    is_successor: bool,
    /// Every change raises it. Unlike a log position, it also ranks a rolled-back member below the backup, and selects
    /// the side of a split brain that has changed its users.
    revision: AuthRevision,
    /// Enabling authentication is the only change that keeps the revision.
    is_enabled: bool,
    last_index: Option<u64>,
}

fn precedence(version: &Version, other: &Version) -> Precedence {
    let is_same_cluster = version.source.data.cluster() == other.source.data.cluster();
    let is_other_deployment =
        are_different_secrets(&initial_admins(&version.list), &initial_admins(&other.list))
            || !(is_same_cluster
                || version.shares_secret_with(other)
                || succeeds(&other.source, &version.source));
    Precedence {
        is_this_deployment: version.is_own && !other.is_own && is_other_deployment,
        is_successor: succeeds(&version.source, &other.source),
        revision: version.list.status.revision,
        is_enabled: version.list.status.switch == AuthSwitch::On,
        last_index: version.source.data.last().map(|last| last.index.0),
    }
}

/// Returns the serial numbers of the certificates from `quorate init`. Their markers survive revocations and rotations,
/// so they identify the cluster secret.
fn initial_admins(list: &AccessList) -> BTreeSet<&str> {
    list.roles
        .keys()
        .filter_map(|role| role.as_str().strip_prefix(CertificateRecord::MARKER_PREFIX))
        .collect()
}

fn are_different_secrets(one: &BTreeSet<&str>, other: &BTreeSet<&str>) -> bool {
    !one.is_empty() && !other.is_empty() && one.is_disjoint(other)
}

/// Adds the cluster's `own` users and roles to `list`. Its own passwords and role definitions take precedence.
fn merge(list: &mut AccessList, own: AccessList) {
    // Two clusters from the same cluster file have both registered its certificate, and either may have revoked it.
    let revoked = &revoked_admins(list) | &revoked_admins(&own);
    for (name, user) in own.users {
        let merged = list.users.entry(name).or_default();
        merged.password = user.password;
        merged.roles.extend(user.roles);
    }
    list.roles.extend(own.roles);
    remove_roles(list, |role| {
        serial_in(role).is_some_and(|serial| revoked.contains(&serial))
    });

    if own.status.switch == AuthSwitch::On {
        list.status.switch = AuthSwitch::On;
    }
    // A new revision invalidates the tokens of both clusters.
    let highest = list.status.revision.max(own.status.revision);
    list.status.revision = AuthRevision(highest.0.saturating_add(1));
}

/// Returns the records that a user holds.
fn valid_certificates(list: &AccessList) -> BTreeSet<RoleName> {
    let held = list.users.values().flat_map(|user| &user.roles);
    held.filter(|role| serial_in(role.as_str()).is_some())
        .cloned()
        .collect()
}

fn revoke(list: &mut AccessList, records: &BTreeSet<RoleName>) {
    for user in list.users.values_mut() {
        user.roles.retain(|role| !records.contains(role));
    }
    list.status.revision = AuthRevision(list.status.revision.0.saturating_add(1));
}

fn revoked_admins(list: &AccessList) -> BTreeSet<String> {
    let records = valid_certificates(list);
    let valid = BTreeSet::from_iter(records.iter().filter_map(|role| serial_in(role.as_str())));
    initial_admins(list)
        .into_iter()
        .filter(|serial| !valid.contains(*serial))
        .map(str::to_owned)
        .collect()
}

fn serial_in(role: &str) -> Option<String> {
    role.parse::<CertificateRecord>().ok().map(|record| record.serial)
}

fn remove_roles(list: &mut AccessList, is_removed: impl Fn(&str) -> bool) {
    let is_kept = |role: &RoleName| !is_removed(role.as_str());
    list.roles.retain(|role, _| is_kept(role));
    for user in list.users.values_mut() {
        user.roles.retain(is_kept);
    }
}
