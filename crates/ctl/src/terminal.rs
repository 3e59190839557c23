//! Reads passwords and lines from standard input.

use quorate_operations::terminal::output;

use super::failure::Failure;
use anyhow::Context;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::{self, BufRead, IsTerminal, Write};

/// Asks for a secret, which is not shown while it is typed.
///
/// If standard input is not a terminal, a line of it is read.
///
/// # Errors
///
/// If there is nothing to read.
pub(super) fn secret(question: &str) -> Result<String, Failure> {
    // An answer that arrived before this call would be echoed and then discarded.
    let silenced = EchoOff::begin();
    // Standard output may be a file, such as a snapshot.
    let mut stderr = io::stderr();
    write!(stderr, "{question}").context("cannot prompt for the password")?;
    let answer = line()?;
    if silenced.is_some() {
        output::print_to_stderr("");
    }
    Ok(answer)
}

/// Reads a new password: asks for it twice if `interactive`, else takes a line of standard input.
pub(super) fn new_password(name: &str, interactive: bool) -> Result<String, Failure> {
    let password = if interactive {
        secret(&format!("Password of {name}: "))?
    } else {
        line()?
    };
    if password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    if interactive && password != secret(&format!("Type password of {name} again for confirmation: "))? {
        return Err(Failure::arguments("given passwords are different."));
    }
    Ok(password)
}

/// One line of standard input, without its end and without a byte order mark.
///
/// # Errors
///
/// If there is none.
pub(super) fn line() -> Result<String, Failure> {
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    match read.context("cannot read standard input")? {
        0 => Err(Failure::error("unexpected end of standard input")),
        _ => Ok(line
            .trim_start_matches('\u{feff}')
            .trim_end_matches(['\n', '\r'])
            .to_string()),
    }
}

/// A terminal that does not show what is typed, until this is dropped.
struct EchoOff {
    before: Termios,
}

impl EchoOff {
    fn begin() -> Option<Self> {
        let stdin = io::stdin();
        let before = stdin.is_terminal().then(|| tcgetattr(&stdin).ok()).flatten()?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Flush, &silent).ok()?;
        Some(Self { before })
    }
}

impl Drop for EchoOff {
    fn drop(&mut self) {
        // If the terminal is gone there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.before);
    }
}
