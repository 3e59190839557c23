//! The library in a program without tokio.
//!
//! ```no_run
//! # use quorate::{Config, StateMachine, blocking};
//! # fn example<Counter: StateMachine<Command = u64>>(config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let node = config.start::<Counter>()?.blocking();
//! node.propose(1)?;
//! blocking::wait(node.backup("counter.backup"))?;
//! # Ok(())
//! # }
//! ```
//!
//! The first call starts one thread for the timers and connections of all handles.

use std::ops::Deref;
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::{
    Client, ClientError, Machine, ProposeError, ReadError, Repeatable, Replica, Session, SessionError,
    Stopped,
};

/// Waits for any `async` call of the library.
///
/// # Panics
/// In a task of tokio, where the call must be awaited instead.
pub fn wait<T>(call: impl Future<Output = T>) -> T {
    RUNTIME.block_on(call)
}

/// A [`Replica`], [`Session`] or [`Client`] whose frequent calls block, as with [`wait`]. It has all other methods of
/// that handle too. The errors are those of the `async` calls.
#[derive(Clone, Debug)]
pub struct Blocking<H>(H);

impl<M: Machine> Replica<M> {
    /// Makes the calls of this handle block.
    #[must_use]
    pub fn blocking(self) -> Blocking<Self> {
        Blocking(self)
    }
}

impl<M: Repeatable> Session<M> {
    /// Makes the calls of this handle block.
    #[must_use]
    pub fn blocking(self) -> Blocking<Self> {
        Blocking(self)
    }
}

impl<M> Client<M> {
    /// Makes the calls of this handle block.
    #[must_use]
    pub fn blocking(self) -> Blocking<Self> {
        Blocking(self)
    }
}

impl<M: Machine> Blocking<Replica<M>> {
    /// See [`Replica::propose`].
    pub fn propose(&self, command: M::Command) -> Result<M::Response, ProposeError> {
        wait(self.0.propose(command))
    }

    /// See [`Replica::read`].
    pub fn read(&self, query: M::Query) -> Result<M::Answer, ReadError> {
        wait(self.0.read(query))
    }

    /// See [`Replica::shutdown`].
    pub fn shutdown(&self) -> Stopped {
        wait(self.0.shutdown())
    }
}

impl<M: Repeatable> Blocking<Session<M>> {
    /// See [`Session::propose`].
    pub fn propose(&self, command: M::Command) -> Result<M::Response, SessionError> {
        wait(self.0.propose(command))
    }
}

impl<M> Blocking<Client<M>>
where
    M: Repeatable<Command: Serialize + DeserializeOwned, Query: Serialize, Answer: DeserializeOwned>,
{
    /// See [`Client::propose`].
    pub fn propose(&self, command: M::Command) -> Result<M::Response, ClientError> {
        wait(self.0.propose(command))
    }

    /// See [`Client::read`].
    pub fn read(&self, query: M::Query) -> Result<M::Answer, ClientError> {
        wait(self.0.read(query))
    }
}

impl<H> Deref for Blocking<H> {
    type Target = H;

    fn deref(&self) -> &H {
        &self.0
    }
}

/// Makes a timer or a task in the caller's runtime. A caller with another executor gets it from the library's.
#[inline]
pub(crate) fn in_runtime<T>(make: impl FnOnce() -> T) -> T {
    let _entered = Handle::try_current().is_err().then(|| RUNTIME.enter());
    make()
}

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(1)
        .thread_name("quorate-timers")
        .enable_all();
    builder
        .build()
        .expect("the system has a thread and an event queue to spare")
});
