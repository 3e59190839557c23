//! One share of the memory, and the calls that wait for it in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;

use super::{Account, Charge, Share};

/// The bytes of one share.
#[derive(Default)]
pub(super) struct Pool {
    limit: AtomicUsize,
    /// The bytes of large holders at the last review. After a fall of the limit they can exceed their three quarters.
    large: AtomicUsize,
    used: AtomicUsize,
    /// By [`SizeClass`].
    queues: Mutex<[VecDeque<Waiter>; 2]>,
    /// The lengths of the queues, so that nobody takes the lock while they are empty.
    waiting: [AtomicUsize; 2],
    pub(super) refusals: Counter,
}

/// The amount of a share that an account would hold. Each kind has a queue of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SizeClass {
    /// It may use the whole share, and always the last quarter.
    Small,
    /// It may use three quarters.
    Large,
}

pub(super) struct Waiter {
    pub(super) account: Arc<Account>,
    pub(super) share: Share,
    pub(super) bytes: usize,
    pub(super) granted: oneshot::Sender<Charge>,
}

impl Pool {
    pub(super) fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.iter().map(|waiting| waiting.load(SeqCst)).sum()
    }

    pub(super) fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Relaxed);
        self.grant();
    }

    pub(super) fn set_large(&self, bytes: usize) {
        self.large.store(bytes, Relaxed);
    }

    /// Takes bytes if they are free and nobody has waited longer.
    pub(super) fn try_take(&self, bytes: usize, class: SizeClass) -> bool {
        self.waiting[class as usize].load(SeqCst) == 0 && self.take(bytes, class)
    }

    /// Counts memory that exists already, even beyond the limit.
    pub(super) fn force(&self, bytes: usize) {
        self.used.fetch_add(bytes, SeqCst);
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.used.fetch_sub(bytes, SeqCst);
        if self.waiting() > 0 {
            self.grant();
        }
    }

    pub(super) fn enqueue(&self, waiter: Waiter, class: SizeClass) {
        let mut queues = self.queues.lock();
        queues[class as usize].push_back(waiter);
        self.waiting[class as usize].fetch_add(1, SeqCst);
        drop(queues);
        // Bytes may have been given back while nobody was known to wait.
        self.grant();
    }

    /// Forgets the waiters whose calls have ended.
    pub(super) fn prune(&self) {
        for queue in self.queues.lock().iter_mut() {
            queue.retain(|waiter| !waiter.granted.is_closed());
        }
        self.grant();
    }

    fn grant(&self) {
        let mut served = Vec::new();
        let mut queues = self.queues.lock();
        for class in [SizeClass::Small, SizeClass::Large] {
            let queue = &mut queues[class as usize];
            while let Some(next) = queue.front() {
                if next.granted.is_closed() {
                    queue.pop_front();
                } else if self.take(next.bytes, class) {
                    served.extend(queue.pop_front());
                } else {
                    break;
                }
            }
            self.waiting[class as usize].store(queue.len(), SeqCst);
        }
        // A charge that nobody receives is given back, which needs the lock.
        drop(queues);
        for waiter in served {
            let _ = waiter
                .granted
                .send(Charge::taken(waiter.account, waiter.share, waiter.bytes));
        }
    }

    fn take(&self, bytes: usize, class: SizeClass) -> bool {
        let quarter = self.limit() / 4;
        let ceiling = match class {
            SizeClass::Small => quarter + self.large.load(Relaxed).max(3 * quarter),
            SizeClass::Large => 3 * quarter,
        };
        // An amount that exceeds the share is granted once the share is nearly empty.
        let needed = bytes.min(2 * quarter);
        let add = |used: usize| (used + needed <= ceiling).then_some(used + bytes);
        self.used.try_update(SeqCst, SeqCst, add).is_ok()
    }
}
