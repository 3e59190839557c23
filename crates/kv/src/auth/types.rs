//! The names and small values of authentication.

use std::fmt;

use crate::{Error, KeyRange};

/// Declares a string type that is never empty.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $empty:expr) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            /// Parses a name.
            ///
            /// # Errors
            /// The error given to the macro, if the name is empty.
            pub fn parse(name: impl Into<String>) -> Result<Self, Error> {
                let name = name.into();
                if name.is_empty() { Err($empty) } else { Ok(Self(name)) }
            }

            /// The name `root`, of the user who administers the cluster and of the role with all rights.
            #[must_use]
            pub fn root() -> Self {
                Self("root".to_owned())
            }

            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name! {
    /// The name of a user.
    UserName, Error::UserEmpty
}
name! {
    /// The name of a role. Users with the role `root` may do everything.
    RoleName, Error::RoleEmpty
}

/// The number of a state of users, roles and permissions. It begins at 1, and every change adds 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct AuthRevision(pub u64);

impl AuthRevision {
    /// The revision before the first change.
    pub const FIRST: Self = Self(1);

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// The switch for authentication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthSwitch {
    /// Everybody may do everything.
    #[default]
    Off,
    /// Callers must identify themselves, and may do only what their roles grant.
    On,
}

/// The hash of a password, as text in its maker's own format. `Debug` never prints it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("PasswordHash(..)")]
pub struct PasswordHash(String);

impl PasswordHash {
    /// Takes a hash as the hashing library wrote it.
    #[must_use]
    pub fn new(hash: impl Into<String>) -> Self {
        Self(hash.into())
    }

    /// Returns the hash for checking a password. It must not reach logs or answers.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// The SHA-256 of a token. It identifies the token without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug)]
#[debug("TokenDigest(..)")]
pub struct TokenDigest(pub [u8; 32]);

/// Seconds since 1970, by the clock of some member. It is data only: nothing replicated depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixSeconds(pub u64);

/// The kind of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read and watch the keys.
    Read = 0,
    /// Put and delete the keys.
    Write = 1,
    /// Read, watch, put and delete the keys.
    ReadWrite = 2,
}

impl Access {
    /// Parses a value of etcd's `authpb.Permission.Type`. Returns `None` for an unknown value.
    #[must_use]
    pub fn from_wire(number: i32) -> Option<Self> {
        match number {
            0 => Some(Self::Read),
            1 => Some(Self::Write),
            2 => Some(Self::ReadWrite),
            _ => None,
        }
    }

    /// Returns the access that two permissions for the same keys grant together.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        if self == other { self } else { Self::ReadWrite }
    }

    pub(crate) fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}

/// A kind of access to a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The kind of access.
    pub access: Access,
    /// The keys to which it applies.
    pub keys: KeyRange,
}

/// The originator of a request, as the server that received it has established.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// A client that has not authenticated.
    Anonymous,
    /// An authenticated client.
    User(Credentials),
    /// A member of the cluster, acting for itself.
    Member,
}

/// A user and the auth revision at which it was authenticated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credentials {
    /// The user.
    pub user: UserName,
    /// The revision of users and roles at which the user was authenticated. At any other revision the credentials
    /// are refused.
    pub revision: AuthRevision,
}
