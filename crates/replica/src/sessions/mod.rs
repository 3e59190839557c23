//! Client sessions, which deduplicate retried commands so that each command is applied at most once.
//!
//! [`Sessions`] wraps a state machine to track sessions and their responses (see [`quorate_node::application::sessions`]
//! for the protocol). [`Session`] is the client handle, which retries a request until its outcome is known or
//! it times out.
//!
//! ```no_run
//! # use quorate::{Config, SessionLimits, StateMachine};
//! # async fn example<Counter: StateMachine<Command = u64, Response = u64, Query = (), Answer = u64>>(config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let node = config.machine(Counter::default()).with_sessions(SessionLimits::default()).start()?;
//! let session = node.open_session().await?;
//! let value = session.propose(1).await?; // Applied once, even if the request is retried.
//! # Ok(())
//! # }
//! ```

pub mod client;

pub(crate) mod retrying;

pub use client::Session;
pub use quorate_node::application::sessions::*;
