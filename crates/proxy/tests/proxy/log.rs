//! The log of all proxies in this process, which shows when a proxy has decided to wait.

use std::io::{self, Write};
use std::sync::{LazyLock, Mutex};

use crate::fixture::eventually;

struct Log(Mutex<Vec<u8>>);

static LOG: LazyLock<Log> = LazyLock::new(|| {
    tracing_subscriber::fmt().with_writer(|| &*LOG).init();
    Log(Mutex::default())
});

impl Write for &Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts recording the log, unless an earlier test has.
pub(crate) fn record() {
    LazyLock::force(&LOG);
}

/// Waits until a line contains all these words.
pub(crate) async fn logged(words: &[&str]) {
    eventually(async || {
        let log = LOG.0.lock().unwrap();
        String::from_utf8_lossy(&log)
            .lines()
            .any(|line| words.iter().all(|word| line.contains(word)))
    })
    .await;
}
