//! A snapshot file in etcd's format that is being written. [`Destination`] decides what it may replace.

use anyhow::{Context, anyhow};
use quorate::backup::{BackupError, Destination, Freshness};
use quorate::recovery::{Data, LogSummary};
use quorate_operations::terminal::interrupt::RemovalOnSignal;
use quorate_server::{Backup, BackupStatus, HashCheck};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

/// A file that is being written under a temporary name. It is removed unless it is finished, also by Ctrl-C.
pub(crate) struct TemporaryFile {
    destination: Destination,
    removal: Option<RemovalOnSignal>,
}

impl TemporaryFile {
    /// Creates the temporary file for a state with the given freshness.
    ///
    /// # Errors
    ///
    /// If `target` must not be replaced, the file cannot be created, or another process writes it.
    pub(crate) fn begin(target: &Path, freshness: Freshness) -> anyhow::Result<Self> {
        let describe_existing = |path: &Path| {
            let file = Backup::open(path, HashCheck::Required).ok()?;
            Some(describe(&file, &file.status().ok()?))
        };
        let destination = Destination::create(target, freshness, describe_existing).map_err(like_etcdctl)?;
        Ok(Self {
            removal: Some(RemovalOnSignal::of(destination.temporary_path())),
            destination,
        })
    }

    /// Leaves signals to a caller that has more to remove, and that drops this file then.
    pub(crate) fn unguarded(mut self) -> Self {
        self.removal.take();
        self
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let written = self.destination.file().write_all(bytes);
        written.with_context(|| self.cannot_write())
    }

    /// Writes the whole file with `fill`.
    ///
    /// # Errors
    ///
    /// If that fails.
    pub(crate) fn write_with(
        &mut self,
        fill: impl FnOnce(&mut BufWriter<&File>) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, self.destination.file());
        let written = fill(&mut out).and_then(|()| out.flush());
        written.with_context(|| self.cannot_write())
    }

    /// Verifies the file, makes it durable, and gives it its name.
    ///
    /// # Errors
    ///
    /// If it is corrupt, is older than the file that it would replace, or cannot be made durable.
    pub(crate) fn finish(self) -> anyhow::Result<BackupStatus> {
        let file = Backup::open(self.destination.temporary_path(), HashCheck::Required)?;
        let status = file.status()?;
        self.destination.finish(&describe(&file, &status))?;
        Ok(status)
    }

    fn cannot_write(&self) -> String {
        format!("cannot write {}", self.destination.temporary_path().display())
    }
}

/// Describes a snapshot file for a comparison with other copies of the data.
pub(crate) fn describe(file: &Backup, status: &BackupStatus) -> Data {
    let mut data = file.position().map(data_at).unwrap_or_default();
    let revision = status.revision.unsigned_abs();
    data.revision = Some(revision.max(data.ancestry.first_revision));
    data.required_bytes = status.total_size;
    data
}

/// Describes a state of which only the position in its cluster's history is known.
pub(crate) fn data_at(position: quorate_server::Position) -> Data {
    let mut data = Data::default();
    data.ancestry = position.ancestry;
    data.log = Some(LogSummary {
        cluster: position.cluster,
        last: position.last,
        committed: position.committed,
        term_starts: Vec::new(),
    });
    data
}

/// Reports an error of the operating system in the words of etcdctl.
fn like_etcdctl(error: BackupError) -> anyhow::Error {
    if let BackupError::File { path, source } = &error
        && source.raw_os_error().is_some()
    {
        let path = path.display();
        let reason = source.to_string().to_lowercase();
        let reason = reason.split(" (os error").next().unwrap_or_default();
        return anyhow!("could not open {path} (open {path}: {reason})");
    }
    // The message already includes its source.
    anyhow!("{error}")
}

const BUFFER_BYTES: usize = 1 << 20;
