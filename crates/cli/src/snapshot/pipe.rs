//! A backup that goes to a pipe, and not to a file. Its reader checks the hash at its end.

use anyhow::{Context, ensure};
use quorate_server::OfflineState;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::Path;

/// The standard output, a named pipe or a device.
pub(crate) struct Pipe(File);

impl Pipe {
    /// Opens the target, unless it is the name of an ordinary file.
    ///
    /// # Errors
    ///
    /// If it cannot be opened, or is a terminal.
    pub(crate) fn at(target: &Path) -> anyhow::Result<Option<Self>> {
        let opened = if target == Path::new("-") || target == Path::new("/dev/stdout") {
            io::stdout().as_fd().try_clone_to_owned().map(File::from)
        } else if target
            .metadata()
            .is_ok_and(|found| !found.is_file() && !found.is_dir())
        {
            OpenOptions::new().write(true).open(target)
        } else {
            return Ok(None);
        };
        let file = opened.with_context(|| format!("cannot open {}", target.display()))?;
        ensure!(
            !file.is_terminal(),
            "refusing to write a binary snapshot to a terminal; redirect the output, and omit -t if you \
             use `kubectl exec`"
        );
        Ok(Some(Self(file)))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.0.write_all(bytes).context(INCOMPLETE)
    }

    /// Writes a whole state.
    ///
    /// # Errors
    ///
    /// If the state cannot be read, or the reader has gone.
    pub(crate) fn send(self, state: &OfflineState) -> anyhow::Result<()> {
        state.write(BufWriter::new(self.0)).context(INCOMPLETE)
    }
}

const INCOMPLETE: &str = "failed to write the snapshot; the output is incomplete";
