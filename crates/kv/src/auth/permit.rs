//! The permission check, for commands, reads and watches alike.
//!
//! - Every key that is read, written or attached to a lease is checked, in every branch of every nested
//!   transaction, taken or not. So a refusal reveals nothing about the keys (CVE-2026-33343, CVE-2026-44283).
//! - Ranges, comparisons and watches are checked by the same function (GHSA-xg4h-6gfc-h4m8).

use super::command::AuthCommand;
use super::store::{AuthStore, Granted};
use super::types::{AuthSwitch, Caller, RoleName, UserName};
use crate::{
    Assign, Command, Compare, DeleteRange, Error, KeyRange, Keyspace, LeaseId, Op, Put, ReadTxn, RevokeCause,
    Txn,
};

/// An action for which a caller needs permission.
#[derive(Clone, Copy, Debug)]
pub enum Action<'a> {
    /// An action that every authenticated user may take.
    Login,
    /// An action that only users with the role `root` may take.
    Root,
    /// Read or watch keys.
    Read(&'a KeyRange),
    /// Run a transaction that only reads.
    ReadTxn(&'a ReadTxn),
    /// See which keys are attached to a lease (CVE-2023-32082).
    LeaseKeys(LeaseId),
    /// Have a command applied.
    Apply(&'a Command),
}

impl Keyspace {
    /// Checks that a caller may take an action in this state.
    ///
    /// # Errors
    /// [`Error::UserEmpty`] if the caller is anonymous; [`Error::AuthOldRevision`] if its credentials were
    /// established at another revision of users and roles; [`Error::PermissionDenied`].
    pub fn permit(&self, caller: &Caller, right: Action<'_>) -> Result<(), Error> {
        if matches!(right, Action::Apply(command) if needs_no_permission(command)) {
            return Ok(());
        }
        let CallerRights::Restricted(granted) = self.auth().rights_of(caller)? else {
            return Ok(());
        };
        let check = Check {
            keyspace: self,
            granted,
        };
        permitted(match right {
            Action::Login => true,
            Action::Root => false,
            Action::Read(keys) => check.reads(keys),
            Action::ReadTxn(read) => check.txn(&read.txn),
            Action::LeaseKeys(lease) => check.lease(lease, |key| granted.reads.contains(key)),
            Action::Apply(command) => check.command(command),
        })
    }
}

/// Checks of calls about users and roles, which involve no keys.
impl AuthStore {
    pub(crate) fn permit_root(&self, caller: &Caller) -> Result<(), Error> {
        match self.rights_of(caller)? {
            CallerRights::Unrestricted => Ok(()),
            CallerRights::Restricted(_) => Err(Error::PermissionDenied),
        }
    }

    pub(crate) fn permit_user(&self, caller: &Caller, user: &UserName) -> Result<(), Error> {
        self.permit_own(caller, |own| own == user)
    }

    pub(crate) fn permit_role(&self, caller: &Caller, role: &RoleName) -> Result<(), Error> {
        self.permit_own(caller, |own| self.has_role(own, role))
    }

    fn permit_own(&self, caller: &Caller, is_own: impl Fn(&UserName) -> bool) -> Result<(), Error> {
        match (self.rights_of(caller)?, caller) {
            (CallerRights::Unrestricted, _) => Ok(()),
            (CallerRights::Restricted(_), Caller::User(credentials)) => permitted(is_own(&credentials.user)),
            (CallerRights::Restricted(_), Caller::Anonymous | Caller::Member) => Err(Error::PermissionDenied),
        }
    }

    fn rights_of(&self, caller: &Caller) -> Result<CallerRights<'_>, Error> {
        let status = self.status();
        let credentials = match (status.switch, caller) {
            (AuthSwitch::Off, _) | (AuthSwitch::On, Caller::Member) => return Ok(CallerRights::Unrestricted),
            (AuthSwitch::On, Caller::Anonymous) => return Err(Error::UserEmpty),
            (AuthSwitch::On, Caller::User(credentials)) => credentials,
        };
        // Users or roles may have changed since the server looked up this caller.
        if credentials.revision != status.revision {
            return Err(Error::AuthOldRevision);
        }
        // The user can be gone at the current revision, because watchers are checked again with that one.
        let granted = self.granted(&credentials.user).ok_or(Error::PermissionDenied)?;
        Ok(match granted.everything {
            true => CallerRights::Unrestricted,
            false => CallerRights::Restricted(granted),
        })
    }
}

/// The part of a permission check that is decided before any key is looked at.
enum CallerRights<'a> {
    Unrestricted,
    Restricted(&'a Granted),
}

struct Check<'a> {
    keyspace: &'a Keyspace,
    granted: &'a Granted,
}

impl Check<'_> {
    fn command(&self, command: &Command) -> bool {
        match command {
            Command::Put(put) => self.put(put),
            Command::DeleteRange(delete) => self.delete(delete),
            Command::Txn(txn) => self.txn(txn),
            // A new lease has no keys, so it concerns nobody else.
            Command::LeaseGrant { .. } => true,
            Command::LeaseRevoke { id, .. } => self.owns_lease(*id),
            Command::LeaseRenew { ids } => ids.iter().all(|id| self.owns_lease(*id)),
            // Root never comes here, because its rights are not restricted.
            Command::Compact { .. }
            | Command::PublishMember(_)
            | Command::Announce(_)
            | Command::Alarm { .. }
            | Command::ReportShortage { .. }
            | Command::Auth(_) => false,
        }
    }

    fn reads(&self, keys: &KeyRange) -> bool {
        self.granted.reads.covers(keys)
    }

    fn writes(&self, key: &[u8]) -> bool {
        self.granted.writes.contains(key)
    }

    fn put(&self, put: &Put) -> bool {
        let attaches = match put.lease {
            Assign::Set(Some(lease)) => self.owns_lease(lease),
            Assign::Set(None) | Assign::Keep => true,
        };
        // An answer with the previous value is a read, so it needs the right to read the key.
        let reads = !put.prev_kv || self.granted.reads.contains(&put.key);
        self.writes(&put.key) && reads && attaches
    }

    fn delete(&self, delete: &DeleteRange) -> bool {
        let reads = !delete.prev_kv || self.reads(&delete.keys);
        self.granted.writes.covers(&delete.keys) && reads
    }

    fn txn(&self, txn: &Txn) -> bool {
        let compare = |compare: &Compare| self.reads(&compare.keys);
        let mut ops = txn.success.iter().chain(&txn.failure);
        txn.compares.iter().all(compare) && ops.all(|op| self.op(op))
    }

    fn op(&self, op: &Op) -> bool {
        match op {
            Op::Range(range) => self.reads(&range.keys),
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) => self.delete(delete),
            Op::Txn(txn) => self.txn(txn),
        }
    }

    /// Revoking a lease deletes its keys, and attaching a key or renewing decides how long they live. So a caller
    /// needs the right to write every key of the lease.
    fn owns_lease(&self, lease: LeaseId) -> bool {
        self.lease(lease, |key| self.writes(key))
    }

    /// True if every key of the lease is allowed, or if there is no such lease.
    fn lease(&self, lease: LeaseId, is_allowed: impl Fn(&[u8]) -> bool) -> bool {
        let lease = self.keyspace.lease(lease);
        // Without such a lease there is nothing to protect, and the answer to the command says so.
        lease.is_none_or(|lease| lease.keys.iter().all(|key| is_allowed(key)))
    }
}

/// True for commands that no client can send, and for logins, which are proven by a password instead of
/// credentials.
fn needs_no_permission(command: &Command) -> bool {
    match command {
        Command::PublishMember(_) | Command::Announce(_) => true,
        Command::LeaseRevoke { cause, .. } => matches!(cause, RevokeCause::Expired { .. }),
        Command::Auth(auth) => matches!(auth, AuthCommand::Login(_)),
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRenew { .. }
        | Command::Alarm { .. }
        | Command::ReportShortage { .. } => false,
    }
}

fn permitted(allowed: bool) -> Result<(), Error> {
    match allowed {
        true => Ok(()),
        false => Err(Error::PermissionDenied),
    }
}
