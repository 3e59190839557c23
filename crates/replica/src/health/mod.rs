//! The health of a cluster, as [`Replica::health`](crate::Replica::health) reports it.
//!
//! Members tell each other four times a second how long their work has been waiting. From all these reports each
//! member makes a [`Verdict`]: whether writes through it go on, and which member has which trouble.
//!
//! ```no_run
//! # fn example<M: quorate::Machine>(node: &quorate::Replica<M>) {
//! let verdict = node.health();
//! for finding in &verdict.findings {
//!     eprintln!("{finding}. {}", finding.cause.advice());
//! }
//! let is_ready = verdict.serves();
//! # }
//! ```

mod board;
mod files;
mod probe;
mod space_meter;
mod watched_disk;
mod watcher;

pub use quorate_node::health::{Cause, DiskSpace, Effect, Finding, MemberHealth, State, Verdict};
#[doc(hidden)]
pub use quorate_node::health::{Size, SpaceGauge, space_alarm};

pub(crate) use board::Board;
pub(crate) use files::FileWatcher;
pub(crate) use probe::probe_disk;
pub(crate) use space_meter::SpaceMeter;
pub(crate) use watched_disk::{DiskActivity, WatchedDisk};
pub(crate) use watcher::{Certificates, Peers, Sources, Watcher};
