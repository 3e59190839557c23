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

use tokio::runtime::{Builder, Handle, Runtime};

use crate::{Machine, ProposeError, ReadError, Replica, Stopped};

/// Waits for any `async` call of the library.
///
/// # Panics
/// In a task of tokio, where the call must be awaited instead.
pub fn wait<T>(call: impl Future<Output = T>) -> T {
    RUNTIME.block_on(call)
}

/// A [`Replica`] whose frequent calls block, as with [`wait`]. It has all other methods of a replica too.
#[derive(Debug)]
pub struct Blocking<M: Machine>(Replica<M>);

impl<M: Machine> Replica<M> {
    /// Makes the calls of this handle block.
    #[must_use]
    pub fn blocking(self) -> Blocking<M> {
        Blocking(self)
    }
}

impl<M: Machine> Blocking<M> {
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

impl<M: Machine> Deref for Blocking<M> {
    type Target = Replica<M>;

    fn deref(&self) -> &Replica<M> {
        &self.0
    }
}

impl<M: Machine> Clone for Blocking<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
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
