//! The check of the caller before every call, the limits on logins, and the audit log.
//!
//! - `quorate_auth` verifies passwords and tokens.
//! - The keyspace decides which keys a caller may use, against the state that the request uses. This module
//!   identifies the caller and refuses what no state would permit.
//! - Every method must declare the rights that it needs: see [`crate::routing::rpc::RequiredRight`].

mod attempts;
mod audit;
pub(crate) mod bootstrap;
mod certificate;
mod current_access;
mod gate;
mod rights;
mod root_password;

pub(crate) use attempts::LoginLimiter;
pub(crate) use audit::{About, Ended, Record, Who, audit_login, is_audited};
pub(crate) use certificate::CertificateCheck;
pub use current_access::current_access;
pub(crate) use current_access::serve_current_access;
pub(crate) use gate::{Session, session, user_of};
pub(crate) use quorate_auth::{
    AuthConfig, AuthTokenError, Passwords, ProvenPasswords, Token, Tokens, own_time,
};
pub(crate) use rights::{OwnRight, permit_leases, unwatchable};
pub(crate) use root_password::serve_password_resets;
pub use root_password::{PasswordResetError, reset_root_password};
