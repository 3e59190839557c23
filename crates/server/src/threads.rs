//! Turns on the threads that do work which may block or take long, so that no connection waits for it.

use std::sync::{Arc, LazyLock};

use quorate_etcd_api::EtcdError;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tonic::Status;

/// The kinds of work. Each has turns of its own, so none waits behind another.
#[derive(Clone, Copy)]
pub(crate) enum Work {
    /// A read that may need a disk.
    Read,
    /// The same for the response to a write.
    ResponseToWrite,
    /// A piece of a long response. These have few turns, which leaves processors to all other calls.
    Bulk,
}

/// The turns of all kinds of work.
#[derive(Clone)]
pub(crate) struct Turns(Arc<[Threads; 3]>);

/// The threads for one kind of work. They are a pool of their own, because the allocator keeps memory for each thread.
struct Threads {
    turns: Arc<Semaphore>,
    /// A runtime that runs no tasks. `None` if it could not be made: the work then uses the common pool.
    pool: Option<Runtime>,
}

/// The permission to use a thread once.
pub(crate) struct Turn(Option<OwnedSemaphorePermit>, Handle);

impl Turns {
    /// Creates the turns, so that this many reads of each kind may wait for the disk at the same time.
    pub(crate) fn new(readers: usize) -> Turns {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        // At least two, so that one read that hangs does not stop all lists.
        let bulk = (processors / 2).min(readers).max(2);
        Turns(Arc::new([readers, readers, bulk].map(Threads::new)))
    }

    /// Does a read in its turn, even if the caller is not polled meanwhile, as the stream of a stalled client is not.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        // The set ends the wait if the caller is dropped.
        let (turns, mut task) = (self.clone(), JoinSet::new());
        task.spawn(async move { turns.take(Work::Read).await.run(read).await });
        let done = task.join_next().await.and_then(Result::ok);
        done.unwrap_or_else(|| Err(EtcdError::Stopped.into()))
    }

    /// Waits for a turn. The caller must be polled until it has used the turn, or nobody else gets that.
    pub(crate) async fn take(&self, work: Work) -> Turn {
        let Threads { turns, pool } = &self.0[work as usize];
        let pool = pool
            .as_ref()
            .map_or_else(Handle::current, |pool| pool.handle().clone());
        // The semaphores are never closed.
        Turn(Arc::clone(turns).acquire_owned().await.ok(), pool)
    }
}

impl Threads {
    fn new(count: usize) -> Threads {
        let pool = Builder::new_current_thread()
            .max_blocking_threads(count)
            .thread_name("reader")
            .build();
        Threads {
            turns: Arc::new(Semaphore::new(count)),
            pool: pool.ok(),
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A plain drop would wait for a read that hangs, and tokio forbids it within a task.
        if let Some(pool) = self.pool.take() {
            pool.shutdown_background();
        }
    }
}

impl Turn {
    /// Does the work on a thread that may block.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        // The turn goes along, because the work goes on if the client gives up.
        let Turn(turn, pool) = self;
        let done = pool.spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        done.await.map_err(|_cancelled| EtcdError::Stopped.into())
    }
}

/// Does work that may block, and takes no turn for it. If it panics, so does the caller.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// The threads that work for one list, backup or catch-up. Four unpack more than the one core of a connection can send.
pub(crate) static THREADS_PER_RESPONSE: LazyLock<usize> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    (processors / 2).clamp(2, 4)
});
