//! Client sessions: a command that is repeated is applied once.
//!
//! [`Sessions`] is a machine around another machine ([`quorate_node::sessions`] has the rules), and [`Session`] is a
//! client's handle, which repeats a request until its outcome is known.
//!
//! ```no_run
//! # use quorate::{Config, SessionLimits, StateMachine};
//! # async fn example<Counter: StateMachine<Command = u64, Response = u64, Query = (), Answer = u64>>(config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let node = config.machine(Counter::default()).with_sessions(SessionLimits::default()).start()?;
//! let session = node.open_session().await?;
//! let value = session.propose(1).await?; // Applied once, however often it was sent.
//! # Ok(())
//! # }
//! ```

pub mod client;

pub(crate) mod retrying;

pub use client::Session;
pub use quorate_node::sessions::*;
