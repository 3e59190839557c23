//! The tests of TLS. They are one program, which builds faster than many.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod made_by_hand;
mod profile;
mod refusal;
mod secret;
mod tls;
