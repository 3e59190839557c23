//! Ready-made commands for an application that embeds [Quorate](quorate): `init`, `start`, `status`, `recover`,
//! `backup` and `snapshot`.
//!
//! All members share one *cluster file*, which lists the members, the backup location and a secret. From that file,
//! [`Member::serve`] runs a [managed](quorate::managed) member with peer TLS and an encrypted continuous backup.
//! [`Application::run`] adds the commands, which have the same diagnosis and recovery plans as those of Quorate's
//! server.
//!
//! ```no_run
//! use clap::Parser;
//! use quorate::Typed;
//! use quorate_operations::{Application, Command};
//!
//! # async fn example<Seats: quorate::StateMachine>() -> std::process::ExitCode {
//! let application = Application::new("seats", Typed::<Seats>::default);
//! application
//!     .run(Command::parse(), async |node, member| {
//!         // Serve clients with `node` on `member.client_address()` here.
//!         Ok(())
//!     })
//!     .await
//! # }
//! ```
//!
//! See [Operating a service](https://github.com/quorate/quorate/blob/main/docs/4-library/operating.md).

// `application` is the public API. `status`, `recover` and `backup` are the commands that it shares with `quorate-cli`.
// The hidden items are for that crate, and may change in any release.

#[doc(hidden)]
pub mod backup;
pub mod cluster_file;
#[doc(hidden)]
pub mod privileges;
#[doc(hidden)]
pub mod recover;
#[doc(hidden)]
pub mod status;
pub mod terminal;

mod application;
mod invocation;

pub use application::{Application, BoxError, Command, Error, Member, MemberFlags};
#[doc(hidden)]
pub use invocation::Invocation;
