//! The one way to start, bootstrap and back up a machine of any kind.

use crate::{
    Config, Large, LargeStateMachine, LocalNetwork, Machine, Repeatable, Replica, SessionLimits, Sessions,
    StartError, StateMachine, Typed,
};

/// A machine with the settings of its node, before it runs. [`Config::machine`] makes one.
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
#[must_use = "it does nothing until `start`, `bootstrap` or `backup` is called"]
pub struct Setup<M> {
    pub(crate) config: Config,
    pub(crate) machine: M,
}

impl Config {
    /// Takes a [`StateMachine`], a [`LargeStateMachine`] or a raw [`Machine`] in its first state, which must be the same
    /// on all members and at every start. Only [`Setup::bootstrap`] takes another state.
    pub fn machine<const KIND: u8, S: IntoMachine<KIND>>(&self, state: S) -> Setup<S::Machine> {
        let (config, machine) = (self.clone(), state.into_machine());
        Setup { config, machine }
    }
}

impl<M: Machine> Setup<M> {
    /// Adds [sessions](crate::sessions), in which a repeated command is applied once. All members of a cluster must have
    /// them from their first start on, or none.
    pub fn with_sessions(self, limits: SessionLimits) -> Setup<Sessions<M>>
    where
        M: Repeatable,
    {
        let (config, machine) = (self.config, Sessions::new(self.machine, limits));
        Setup { config, machine }
    }

    /// Starts the node. Blocks while the data directory is read.
    ///
    /// # Errors
    /// If a setting is wrong, the directory cannot be used, or the address is taken.
    pub fn start(self) -> Result<Replica<M>, StartError> {
        Replica::start(self.config, self.machine)
    }

    /// Starts the node in memory, for a test.
    ///
    /// # Errors
    /// As [`Replica::start_local`].
    pub fn start_local(self, network: &LocalNetwork) -> Result<Replica<M>, StartError> {
        Replica::start_local(self.config, self.machine, network)
    }
}

/// The types that [`Config::machine`] takes. The compiler infers `KIND`, which only keeps the three cases apart.
pub trait IntoMachine<const KIND: u8> {
    /// The machine that runs this type.
    type Machine: Machine;

    /// Makes that machine.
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
