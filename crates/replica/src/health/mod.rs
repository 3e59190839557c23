//! Cluster health monitoring, as reported by [`Replica::health`](crate::Replica::health).
//!
//! Members exchange health reports up to four times per second. Each report includes how long the member's pending
//! operations have been waiting. Every member combines the reports into a health status ([`Verdict`]), which
//! indicates whether that member can serve writes and contains a [`Finding`] for each detected problem.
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
//!
//! # References to the manual
//!
//! The text returned by [`Cause::advice`] can refer to the manual with a command of the form
//! `quorate docs PAGE [SECTION]`. If you do not have the `quorate` binary, read the file `PAGE.md` in the
//! [online manual](https://github.com/quorate/quorate/blob/main/docs/README.md), where `SECTION` is a heading
//! anchor. For example, `quorate docs disaster-recovery quorum-loss` corresponds to
//! <https://github.com/quorate/quorate/blob/main/docs/3-run/disaster-recovery.md#quorum-loss>. The pages
//! named `library` and `library-NAME` are `4-library/README.md` and `4-library/NAME.md`.
//!
//! # Logging
//!
//! A node logs a warning when a finding appears and an info message when the finding is resolved. Unreachable
//! or lagging members and a missing leader or quorum are normal while a cluster starts. The node logs these
//! findings at the info level until the cluster first becomes healthy, for at most 30 seconds after startup.
//! The reported health status always includes them.

mod board;
mod files;
mod finding_log;
mod probe;
mod restart;
mod space_meter;
#[doc(hidden)]
pub mod view;
mod watched_disk;
mod watcher;

pub use quorate_node::health::{Cause, DiskSpace, Effect, Finding, MemberHealth, State, Verdict};
#[doc(hidden)]
pub use quorate_node::health::{Size, SpaceGauge, Span, space_alarm};
#[doc(hidden)]
pub use quorate_node::recovery::diagnose;
#[doc(hidden)]
pub use restart::unusable_files;

pub(crate) use board::Board;
pub(crate) use files::FileWatcher;
pub(crate) use probe::probe_disk;
pub(crate) use restart::check_directory;
pub(crate) use space_meter::SpaceMeter;
pub(crate) use watched_disk::{DiskActivity, WatchedDisk};
pub(crate) use watcher::{AdmissionFinding, Certificates, Peers, Sources, Watcher};
