//! The one way to start, bootstrap and back up a machine of any kind.

use crate::machine::{Large, Repeatable};
use crate::sessions::Sessions;
use crate::{
    Config, LargeStateMachine, LocalNetwork, Machine, Replica, SessionLimits, StartError, StateMachine, Typed,
};

/// A builder that combines a state machine with a node configuration. Create it with [`Config::machine`],
/// then start, bootstrap or back up the node.
///
/// ```no_run
/// # use quorate::{Config, SessionLimits, StateMachine};
/// # fn example<Seats: StateMachine<Response = bool>>(config: Config, first: Seats) -> Result<(), Box<dyn std::error::Error>> {
/// let setup = |state| config.machine(state).with_sessions(SessionLimits::default());
/// setup(first).bootstrap()?;
/// setup(Seats::default()).backup("seats.backup")?;
/// let node = setup(Seats::default()).start()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a `Setup` does nothing until `start`, `bootstrap` or `backup` is called"]
pub struct Setup<M> {
    pub(crate) config: Config,
    pub(crate) machine: M,
}

impl Config {
    /// Creates a [`Setup`] for a [`StateMachine`], a [`LargeStateMachine`] or a low-level [`Machine`].
    ///
    /// `state` is the initial state, which must be identical on all members and across restarts. Pass a
    /// different state only to seed a new cluster with [`Setup::bootstrap`].
    pub fn machine<const KIND: u8, S: IntoMachine<KIND>>(&self, state: S) -> Setup<S::Machine> {
        let config = self.clone();
        let machine = state.into_machine();
        Setup { config, machine }
    }
}

impl<M: Machine> Setup<M> {
    /// Enables [sessions](crate::sessions), which deduplicate retried commands. Sessions must be enabled on
    /// all members or on none, and the choice cannot change after the cluster is bootstrapped.
    pub fn with_sessions(self, limits: SessionLimits) -> Setup<Sessions<M>>
    where
        M: Repeatable,
    {
        let config = self.config;
        let machine = Sessions::new(self.machine, limits);
        Setup { config, machine }
    }

    /// Starts the node. This method blocks while it reads the data directory.
    ///
    /// # Errors
    /// Returns the same errors as [`Replica::start`].
    pub fn start(self) -> Result<Replica<M>, StartError> {
        Replica::start(self.config, self.machine)
    }

    /// Starts the node on an in-memory network, for use in tests.
    ///
    /// # Errors
    /// Returns the same errors as [`Replica::start_local`].
    pub fn start_local(self, network: &LocalNetwork) -> Result<Replica<M>, StartError> {
        Replica::start_local(self.config, self.machine, network)
    }
}

/// A conversion trait for the types that [`Config::machine`] accepts. The compiler infers `KIND`, which
/// exists only to prevent the three blanket implementations from overlapping.
pub trait IntoMachine<const KIND: u8> {
    /// The low-level state machine type that the conversion produces.
    type Machine: Machine;

    /// Converts this value into a low-level state machine.
    fn into_machine(self) -> Self::Machine;
}

impl<M: Machine> IntoMachine<0> for M {
    type Machine = M;

    fn into_machine(self) -> M {
        self
    }
}

impl<S: StateMachine> IntoMachine<1> for S {
    type Machine = Typed<S>;

    fn into_machine(self) -> Typed<S> {
        Typed::from(self)
    }
}

impl<S: LargeStateMachine> IntoMachine<2> for S {
    type Machine = Large<S>;

    fn into_machine(self) -> Large<S> {
        let mut machine = Large::default();
        machine
            .begin_with(|_| Ok(self))
            .expect("the closure has no error");
        machine
    }
}
