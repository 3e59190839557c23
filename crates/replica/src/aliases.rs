//! Short names for the types that appear in an application's signatures. `S` is the application's
//! [`StateMachine`](crate::StateMachine).

use crate::blocking::Blocking;
use crate::members::Reconfiguring;
use crate::sessions::Sessions;
use crate::{Changes, Session, Setup, Typed};

/// The state machine `S` with sessions enabled, for example as the result of the closure that
/// [`Managed::start`](crate::managed::Managed::start) takes. Without sessions, use [`Typed`].
pub type MachineWithSessions<S> = Sessions<Typed<S>>;

/// A [`Setup`] for the state machine `S`.
pub type SetupOf<S> = Setup<Typed<S>>;

/// The equivalent of [`SetupOf`] with sessions enabled.
pub type SetupWithSessions<S> = Setup<MachineWithSessions<S>>;

/// A [`Session`] for proposing commands to the state machine `S`.
pub type SessionOf<S> = Session<Typed<S>>;

/// A [`Blocking`] handle to a node that replicates the state machine `S`.
pub type BlockingOf<S> = Blocking<Typed<S>>;

/// The equivalent of [`BlockingOf`] for a node with sessions enabled.
pub type BlockingWithSessions<S> = Blocking<MachineWithSessions<S>>;

/// A subscription to the [`Changes`] that the state machine `S` publishes.
pub type ChangesOf<S> = Changes<Typed<S>>;

/// The equivalent of [`ChangesOf`] for a node with sessions enabled.
pub type ChangesWithSessions<S> = Changes<MachineWithSessions<S>>;

/// A membership change in progress on a node that replicates the state machine `S`.
pub type ReconfiguringOf<S> = Reconfiguring<Typed<S>>;

/// The equivalent of [`ReconfiguringOf`] for a node with sessions enabled.
pub type ReconfiguringWithSessions<S> = Reconfiguring<MachineWithSessions<S>>;
