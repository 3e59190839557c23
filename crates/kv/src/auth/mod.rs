//! Users, roles and permissions, as part of the replicated state.
//!
//! - While authentication is off, every caller may do everything. While it is on, a caller may do only what its
//!   roles grant.
//! - A right is checked against the state on which it is used: for a command, when it is applied; for a read, when
//!   it is answered. [`Credentials`] name the auth revision at which they were checked, and are refused at any
//!   other.
//! - Only password hashes and token digests are stored here, never a password or a token.
//!
//! Hashing passwords, making tokens and reading names from certificates is left to the server.

mod command;
mod list;
mod permit;
mod sessions;
mod store;
mod types;

pub use command::{AuthCommand, Login, TokenEvent};
pub use list::AccessList;
pub use permit::Action;
pub use sessions::{EventTime, TokenTable};
pub use store::{AuthStatus, AuthStore, User};
pub use types::{
    Access, AuthRevision, AuthSwitch, Caller, Credentials, PasswordHash, Permission, RoleName, TokenDigest,
    UnixSeconds, UserName,
};
