//! A queue of log lines, for outputs that may be slow or stuck: a pipe that nobody reads, a disk that hangs.
//!
//! - Logging never waits: a thread of its own writes the lines.
//! - The queue has a limit in bytes. Lines beyond it are dropped and counted, and the count is logged later.
//! - At the end of the process the rest of the queue is written, as long as the outputs accept it.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The lines that are not written yet.
pub(super) struct Queue {
    max_bytes: usize,
    state: Mutex<State>,
    /// Notified when lines have arrived, and when lines have been written.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<Vec<u8>>,
    /// The bytes of these lines, and of those that are being written.
    bytes: usize,
    dropped: u64,
    is_writing: bool,
}

impl Queue {
    /// Starts a thread that passes each line to `write`.
    ///
    /// # Errors
    ///
    /// If the thread cannot be started.
    pub(super) fn begin(max_bytes: usize, write: impl Fn(&[u8]) + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self {
            max_bytes,
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let writer = Arc::clone(&queue);
        let work = move || {
            loop {
                writer.write_all(&write);
            }
        };
        thread::Builder::new().name("log lines".to_owned()).spawn(work)?;
        Ok(queue)
    }

    /// Adds a line, or drops and counts it if the queue is full.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.bytes + line.len() > self.max_bytes {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push(line.to_vec());
        drop(state);
        self.changed.notify_all();
    }

    /// Waits until all lines are written, or none was written for as long as `timeout`. True if all are
    /// written.
    pub(super) fn finish(&self, timeout: Duration) -> bool {
        let mut state = self.lock();
        let mut since = (state.bytes, Instant::now());
        while state.is_writing || !state.lines.is_empty() {
            if state.bytes != since.0 {
                since = (state.bytes, Instant::now());
            }
            let Some(left) = timeout.checked_sub(since.1.elapsed()) else {
                return false;
            };
            let waited = self.changed.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        true
    }

    /// Waits for lines, and writes all that are there.
    fn write_all(&self, write: &impl Fn(&[u8])) {
        let mut state = self.lock();
        while state.lines.is_empty() && state.dropped == 0 {
            state.is_writing = false;
            self.changed.notify_all();
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.is_writing = true;
        let (lines, dropped) = (
            std::mem::take(&mut state.lines),
            std::mem::take(&mut state.dropped),
        );
        drop(state);
        for line in lines {
            write(&line);
            self.lock().bytes -= line.len();
            self.changed.notify_all();
        }
        if dropped > 0 {
            // Logged as an error, so that it shows at every level. The line goes through this queue too.
            tracing::error!(dropped, "dropped log messages because the log output is too slow");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing in here can be left half done.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    const LONG: Duration = Duration::from_secs(60);

    /// A queue whose output accepts a line only when told to, and the lines that it has accepted.
    fn gated(max_bytes: usize) -> (Arc<Queue>, Sender<()>, Receiver<String>) {
        let (allow, allowed) = channel();
        let (taken, takes) = channel();
        let write = move |line: &[u8]| {
            if allowed.recv().is_ok() {
                let _ = taken.send(String::from_utf8(line.to_vec()).unwrap());
            }
        };
        (Queue::begin(max_bytes, write).unwrap(), allow, takes)
    }

    #[test]
    fn whoever_logs_never_waits_and_the_end_waits_only_a_little() {
        let (queue, allow, takes) = gated(10);
        for _ in 0..1000 {
            queue.push(b"12345");
        }
        assert!(!queue.finish(Duration::from_millis(10)), "nothing was written");
        allow.send(()).unwrap();
        allow.send(()).unwrap();
        assert!(queue.finish(LONG));
        assert_eq!(takes.try_iter().count(), 2, "the others were dropped");
    }

    #[test]
    fn all_is_written_before_the_end() {
        let (queue, allow, takes) = gated(1 << 20);
        for n in 0..1000 {
            queue.push(n.to_string().as_bytes());
            allow.send(()).unwrap();
        }
        assert!(queue.finish(LONG));
        let expected: Vec<String> = (0..1000).map(|n| n.to_string()).collect();
        assert_eq!(takes.try_iter().collect::<Vec<_>>(), expected);
    }
}
