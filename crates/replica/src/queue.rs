//! Queues between threads: many threads push, and one takes all waiting items at once.
//!
//! - Taking swaps two vectors under the lock: its cost does not grow with the number of items, and memory is
//!   reused.
//! - Items that were pushed before the queue was closed can still be taken.
//! - A `Queue<()>` serves as a stop signal: a thread sleeps in `take` until its deadline, or until the queue closes.

use std::time::Instant;

use parking_lot::{Condvar, Mutex};

#[derive(Debug)]
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    closed: bool,
    /// The number of batches that were taken.
    batches: u64,
    /// True while the consumer works on a batch: from one `take` until it calls the next.
    is_in_work: bool,
    /// The number of items that the last call of `prune` kept, since the last `take`.
    pruned_length: usize,
}

/// The state of the queue after taking items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// More items may come. The batch may be empty if the deadline passed.
    Open,
    /// The batch is empty, and no more items will come.
    Closed,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self {
            state: Mutex::new(State {
                items: Vec::new(),
                closed: false,
                batches: 0,
                is_in_work: false,
                pruned_length: 0,
            }),
            filled: Condvar::new(),
        }
    }

    /// Adds an item.
    ///
    /// # Errors
    /// If the queue is closed. Returns the item.
    pub(crate) fn push(&self, item: T) -> Result<(), T> {
        self.push_quietly(item).inspect(|()| self.wake())
    }

    /// As [`Self::push`], but a taker that sleeps sees the item only after the next push or [`Self::wake`].
    pub(crate) fn push_quietly(&self, item: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(item);
        }
        state.items.push(item);
        Ok(())
    }

    /// Removes obsolete items, so that they do not accumulate while the taker is stuck. It scans the queue only after
    /// that has doubled, so it can be called before every push.
    pub(crate) fn prune(&self, is_obsolete: impl Fn(&T) -> bool) {
        let mut state = self.state.lock();
        if state.items.len() > 2 * state.pruned_length {
            state.items.retain(|item| !is_obsolete(item));
            state.pruned_length = state.items.len();
        }
    }

    /// Wakes the taker.
    pub(crate) fn wake(&self) {
        self.filled.notify_one();
    }

    /// Waits for items until `deadline`, and swaps all of them into `batch`, which must be empty.
    pub(crate) fn take(&self, batch: &mut Vec<T>, deadline: Option<Instant>) -> Taken {
        debug_assert!(batch.is_empty(), "a batch is worked off before the next is taken");
        let mut state = self.state.lock();
        state.is_in_work = false;
        while state.items.is_empty() && !state.closed {
            match deadline {
                None => self.filled.wait(&mut state),
                Some(deadline) => {
                    if self.filled.wait_until(&mut state, deadline).timed_out() {
                        break;
                    }
                }
            }
        }
        std::mem::swap(&mut state.items, batch);
        state.batches += 1;
        state.pruned_length = 0;
        state.is_in_work = true;
        match state.closed && batch.is_empty() {
            true => Taken::Closed,
            false => Taken::Open,
        }
    }

    /// The number of the batch on which the taker works. `None` while it waits for items.
    /// The health thread uses it to tell an apply thread that hangs from one that is idle.
    pub(crate) fn batch_in_work(&self) -> Option<u64> {
        let state = self.state.lock();
        state.is_in_work.then_some(state.batches)
    }

    /// Refuses new items.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.filled.notify_all();
    }

    /// Refuses new items, and drops the waiting ones.
    pub(crate) fn abandon(&self) {
        self.close();
        let waiting = std::mem::take(&mut self.state.lock().items);
        // Outside the lock, because dropping a request wakes its caller.
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn obsolete_items_do_not_accumulate() {
        let queue = Queue::new();
        for item in 0..1000 {
            queue.prune(|item| item % 500 != 0);
            queue.push(item).unwrap();
        }
        let mut batch = Vec::new();
        queue.take(&mut batch, None);
        assert!(batch.starts_with(&[0, 500]) && batch.len() <= 5, "{batch:?}");
    }

    #[test]
    fn everything_that_waits_is_taken_in_order() {
        let queue = Queue::new();
        for n in 0..3 {
            queue.push(n).unwrap();
        }
        let mut batch = Vec::new();
        assert_eq!(queue.take(&mut batch, None), Taken::Open);
        assert_eq!(batch, [0, 1, 2]);
    }

    #[test]
    fn what_waits_is_taken_after_closing_and_nothing_more_comes_in() {
        let queue = Queue::new();
        queue.push(1).unwrap();
        queue.close();
        assert_eq!(queue.push(2), Err(2));
        let mut batch = Vec::new();
        assert_eq!(queue.take(&mut batch, None), Taken::Open);
        assert_eq!(std::mem::take(&mut batch), [1]);
        assert_eq!(queue.take(&mut batch, None), Taken::Closed);
    }

    #[test]
    fn a_deadline_that_has_passed_brings_an_empty_batch() {
        let queue = Queue::<u8>::new();
        let mut batch = Vec::new();
        assert_eq!(queue.take(&mut batch, Some(Instant::now())), Taken::Open);
        assert!(batch.is_empty());
    }

    #[test]
    fn nothing_is_lost_between_threads() {
        let queue = Arc::new(Queue::new());
        let pushers: Vec<_> = (0..4_u64)
            .map(|n| {
                let queue = Arc::clone(&queue);
                std::thread::spawn(move || (0..1000).for_each(|m| queue.push(n * 1000 + m).unwrap()))
            })
            .collect();
        let taker = {
            let queue = Arc::clone(&queue);
            std::thread::spawn(move || {
                let (mut all, mut batch) = (Vec::new(), Vec::new());
                while queue.take(&mut batch, None) == Taken::Open {
                    all.append(&mut batch);
                }
                all
            })
        };
        pushers.into_iter().for_each(|pusher| pusher.join().unwrap());
        queue.close();
        let mut all = taker.join().unwrap();
        all.sort_unstable();
        assert_eq!(all, (0..4000).collect::<Vec<_>>());
    }
}
