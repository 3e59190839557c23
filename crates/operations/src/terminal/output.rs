//! Printing to standard output and standard error.
//!
//! - A reader that has seen enough, such as `head`, closes its end of the pipe. The command still finishes its work and
//!   exits with its verdict. Only an endless stream of output ends there.
//! - Printing never panics, whatever became of the standard streams.
//! - An error may quote what was typed. Keys and passwords in it are hidden.

use anyhow::Context;
use quorate_tls::without_secrets;
use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Nobody reads standard output any more.
#[derive(Debug)]
pub struct StdoutClosed;

impl fmt::Display for StdoutClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("standard output was closed")
    }
}

impl std::error::Error for StdoutClosed {}

/// Writes to standard output and flushes it. The text is discarded if the reader has gone.
///
/// # Errors
///
/// If standard output cannot be written to for another reason.
pub fn print(text: &(impl AsRef<[u8]> + ?Sized)) -> anyhow::Result<()> {
    match stream(text.as_ref()) {
        Err(error) if error.is::<StdoutClosed>() => Ok(()),
        printed => printed,
    }
}

/// Like [`print()`], for a command that runs only to keep printing.
///
/// # Errors
///
/// [`StdoutClosed`] if the reader has gone, and otherwise as [`print()`].
pub fn stream(bytes: &[u8]) -> anyhow::Result<()> {
    write_to(&mut io::stdout().lock(), bytes)
}

/// Calls `print` in a thread, and waits for a second at most: it may hang at a pipe that nobody reads.
pub fn print_with_timeout(print: impl FnOnce() + Send + 'static) {
    let (done, wait) = mpsc::channel::<()>();
    let printing = thread::Builder::new().spawn(move || {
        print();
        drop(done);
    });
    if printing.is_ok() {
        // Nothing is ever sent: the wait ends when `done` is dropped, or after its time.
        let _ = wait.recv_timeout(PRINT_TIMEOUT);
    }
}

/// Writes one line about a mistake or a failure to standard error.
pub fn print_error(text: &str) {
    // There is no other place to say that standard error is gone.
    let _ = writeln!(io::stderr(), "quorate: {}", without_secrets(text));
}

/// Writes one line to standard error. Keys and passwords that it quotes are hidden.
pub fn print_to_stderr(line: &str) {
    // There is no other place to say that standard error is gone.
    let _ = writeln!(io::stderr(), "{}", without_secrets(line));
}

pub use quorate::shell_word;

/// A number of bytes for people, as etcd's tools round it.
pub fn size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let mut unit = 0;
    let mut power = 1u64;
    while unit + 1 < units.len() && bytes / power >= 1000 {
        unit += 1;
        power *= 1000;
    }
    // In tenths, so that halves are rounded up.
    let tenths = (u128::from(bytes) * 20 + u128::from(power)) / (2 * u128::from(power));
    if tenths < 100 {
        format!("{}.{} {}", tenths / 10, tenths % 10, units[unit])
    } else {
        format!("{} {}", round_half_even(tenths), units[unit])
    }
}

/// Rounds tenths to a whole number, a half to the even one.
fn round_half_even(tenths: u128) -> u128 {
    let whole = tenths / 10;
    let rest = tenths % 10;
    let is_up = rest > 5 || (rest == 5 && whole % 2 == 1);
    whole + u128::from(is_up)
}

fn write_to(out: &mut impl Write, bytes: &[u8]) -> anyhow::Result<()> {
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(StdoutClosed.into()),
        written => written.context("cannot write to standard output"),
    }
}

const PRINT_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    struct Broken(ErrorKind);

    impl Write for Broken {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn sizes_are_rounded_as_etcd_rounds_them() {
        let expected = [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (114, "114 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20480, "20 kB"),
            (24576, "25 kB"),
            (1_050_000, "1.1 MB"),
            (6_230_016, "6.2 MB"),
            (82_854_982, "83 MB"),
            (2_147_483_648, "2.1 GB"),
        ];
        for (bytes, text) in expected {
            assert_eq!(size(bytes), text, "{bytes}");
        }
    }

    #[test]
    fn a_reader_that_went_is_told_from_a_full_disk() {
        let gone = write_to(&mut Broken(ErrorKind::BrokenPipe), b"text").unwrap_err();
        assert!(gone.is::<StdoutClosed>(), "{gone}");
        let full = write_to(&mut Broken(ErrorKind::StorageFull), b"text").unwrap_err();
        assert!(!full.is::<StdoutClosed>(), "{full}");
    }
}
