//! The proofs by which a client says who it is: [`Passwords`], and the [`Token`] that a login returns.
//!
//! - It hashes, signs and verifies. `quorate-kv` knows the users and their rights, and the server checks each call.
//! - Passwords and tokens are never logged and never enter the replicated log; only hashes and digests do.
//!
//! This crate is a part of `quorate-server`. What that crate does not re-export may change in any release.

mod config;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod issuer_clock;
mod jwt;
mod password;
mod ring_provider;
mod token;

pub use config::{AuthConfig, AuthTokenError, BcryptCost, JwtConfig, SignMethod, TokenKind};
pub use issuer_clock::{is_recent_login, own_time, time_ahead};
pub use jwt::Jwt;
pub use password::{Passwords, ProvenPasswords};
pub use token::{Token, Tokens};
