//! `snapshot save`: saves the data of one member to a file. What is in such a file only the [`Program`] knows, which
//! has the other commands.
//!
//! - The server sends the data, then its SHA-256. A file whose hash is wrong never gets its final name.
//! - The file is synced to the disk before it gets its final name.

use crate::Program;
use crate::connection::{Client, maintenance};
use crate::failure::{Failure, code};
use crate::flags::Global;
use crate::interrupt::RemovalOnSignal;
use crate::output;
use crate::print::{Format, Printer};
use clap::{Subcommand, ValueEnum};
use quorate_etcd_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use sha2::{Digest, Sha256};
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tokio::time::timeout;
use tonic::Streaming;

/// The commands of `snapshot`.
#[derive(Subcommand)]
pub(crate) enum Snapshot<P: Program> {
    /// Save the data of one member to a file
    #[command(after_help = "Example:\n  quorate ctl snapshot save backup.db --endpoints 10.0.0.1:2379")]
    Save {
        /// The file
        #[arg(value_name = "FILE")]
        words: Vec<OsString>,
    },
    /// Check a snapshot of Quorate or etcd, and show a summary
    #[command(after_help = "Example:\n  quorate ctl snapshot status backup.db -w table")]
    Status {
        /// The file
        #[arg(value_name = "FILE")]
        words: Vec<OsString>,
    },
    /// Create the data directory of a member of a new cluster from a snapshot of Quorate or etcd
    Restore(Box<P::Restore>),
}

/// The format of a snapshot's summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StatusOutput {
    /// Hash, revision, entries and size in one line, as etcd's tools print them
    Simple,
    /// The same as a table
    Table,
    /// One JSON object, with the names that etcd's tools use
    Json,
    /// One "name" : value a line
    Fields,
}

impl<P: Program> Snapshot<P> {
    pub(super) async fn run(self, flags: &Global, printer: Printer) -> Result<(), Failure> {
        match self {
            Self::Save { words } => save_to(&words, &Client::new(flags)?).await,
            Self::Restore(options) => Ok(P::restore(*options).await?),
            Self::Status { words } => match words.as_slice() {
                [file] => print_status::<P>(file.into(), printer).await,
                _ => Err(Failure::arguments(
                    "snapshot status requires exactly one argument",
                )),
            },
        }
    }
}

async fn print_status<P: Program>(file: PathBuf, printer: Printer) -> Result<(), Failure> {
    let output = match printer.format {
        Format::Simple => StatusOutput::Simple,
        Format::Table => StatusOutput::Table,
        Format::Json => StatusOutput::Json,
        Format::Fields => StatusOutput::Fields,
        Format::Protobuf => {
            let message = "protobuf not supported as output format";
            return Err(Failure::with(code::BAD_FEATURE, message));
        }
    };
    Ok(P::print_status(file, output).await?)
}

async fn save_to(words: &[OsString], client: &Client) -> Result<(), Failure> {
    let [file] = words else {
        return Err(Failure::arguments("snapshot save expects one argument"));
    };
    let endpoints = client.endpoints();
    if endpoints.len() != 1 {
        let endpoints = endpoints.join(" ");
        let message = format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(Failure::with(code::INTERRUPTED, message));
    }
    save(client, Path::new(file)).await?;
    Ok(output::print(&format!(
        "Snapshot saved at {}\n",
        Path::new(file).display()
    ))?)
}

async fn save(client: &Client, file: &Path) -> Result<(), Failure> {
    let mut name = file.as_os_str().to_os_string();
    name.push(".part");
    let part = PathBuf::from(name);
    let _removal = RemovalOnSignal::of(&part);
    let target = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&part);
    let target = target.map_err(|error| {
        let part = part.display();
        interrupted(format!("could not open {part} (open {part}: {})", reason(&error)))
    })?;
    let written = fill(client, target, &part).await.and_then(|()| {
        let renamed = fs::rename(&part, file).and_then(|()| sync_directory(file));
        renamed.map_err(|error| {
            let (part, file) = (part.display(), file.display());
            interrupted(format!("could not rename {part} to {file} ({error})"))
        })
    });
    if written.is_err() {
        // An incomplete file is of no use. If it cannot be removed, the first error matters more.
        let _ = fs::remove_file(&part);
    }
    written
}

async fn fill(client: &Client, target: File, part: &Path) -> Result<(), Failure> {
    let open = async {
        let service = client.service().await?;
        let opened = maintenance(service).snapshot(SnapshotRequest {}).await;
        Ok::<_, Failure>(opened?.into_inner())
    };
    // Only the first answer has a time limit: the rest takes as long as the data are large.
    let opened = timeout(client.command_timeout(), open).await;
    let stream = opened
        .unwrap_or_else(|_| Err(Failure::deadline()))
        .map_err(as_interrupted)?;
    let mut sum = HashingWriter::new(target);
    receive(stream, &mut sum, part).await?;
    sum.finish().map_err(|error| match error {
        SaveError::Disk(error) => cannot_write(part, &error),
        SaveError::Data(message) => interrupted(message),
    })
}

async fn receive(
    mut stream: Streaming<SnapshotResponse>,
    sum: &mut HashingWriter<File>,
    part: &Path,
) -> Result<(), Failure> {
    loop {
        let message = stream.message().await;
        match message.map_err(|status| as_interrupted(status.into()))? {
            None => return Ok(()),
            Some(chunk) => sum
                .write(&chunk.blob)
                .map_err(|error| cannot_write(part, &error))?,
        }
    }
}

fn interrupted(message: impl Into<String>) -> Failure {
    Failure::with(code::INTERRUPTED, message)
}

fn as_interrupted(failure: Failure) -> Failure {
    failure.exits_with(code::INTERRUPTED)
}

fn cannot_write(part: &Path, error: &io::Error) -> Failure {
    interrupted(format!("could not write {} ({})", part.display(), reason(error)))
}

/// The system's message for an error, as Go writes it.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut chars = text.chars();
    let first = chars
        .next()
        .map(|c| c.to_lowercase().to_string())
        .unwrap_or_default();
    first + chars.as_str()
}

fn sync_directory(file: &Path) -> io::Result<()> {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Writes a snapshot, and hashes all but its last 32 bytes, which must be that hash.
struct HashingWriter<W> {
    target: W,
    hasher: Sha256,
    /// The last bytes so far, 32 at most, which may be the hash.
    tail: Vec<u8>,
    bytes: u64,
}

enum SaveError {
    Disk(io::Error),
    Data(String),
}

impl<W: Write> HashingWriter<W> {
    fn new(target: W) -> Self {
        Self {
            target,
            hasher: Sha256::new(),
            tail: Vec::new(),
            bytes: 0,
        }
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.target.write_all(chunk)?;
        self.bytes += chunk.len() as u64;
        self.tail.extend_from_slice(chunk);
        let summed = self.tail.len().saturating_sub(SUM_BYTES);
        self.hasher.update(&self.tail[..summed]);
        self.tail.drain(..summed);
        Ok(())
    }

    fn check(self) -> Result<W, String> {
        if self.bytes <= SUM_BYTES as u64 {
            return Err(format!(
                "the snapshot is incomplete: {} bytes have arrived",
                self.bytes
            ));
        }
        if self.hasher.finalize().as_slice() != self.tail {
            let bytes = self.bytes;
            return Err(format!(
                "the snapshot is damaged or incomplete: its SHA-256 does not match the data that arrived ({bytes} bytes)"
            ));
        }
        Ok(self.target)
    }
}

impl HashingWriter<File> {
    /// Checks the hash, and syncs the file to the disk.
    fn finish(self) -> Result<(), SaveError> {
        let file = self.check().map_err(SaveError::Data)?;
        file.sync_all().map_err(SaveError::Disk)
    }
}

const SUM_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(chunks: &[&[u8]]) -> Result<Vec<u8>, String> {
        let mut sum = HashingWriter::new(Vec::new());
        chunks.iter().for_each(|chunk| sum.write(chunk).unwrap());
        sum.check()
    }

    #[test]
    fn a_snapshot_must_end_with_its_sum_however_it_is_cut() {
        let data = vec![7; 100];
        let whole = [data.as_slice(), Sha256::digest(&data).as_slice()].concat();
        for cut in 0..=whole.len() {
            let (first, second) = whole.split_at(cut);
            assert_eq!(check(&[first, second]).unwrap(), whole);
        }
        assert!(check(&[&whole[..131]]).unwrap_err().contains("SHA-256"));
        assert!(check(&[&data]).unwrap_err().contains("SHA-256"));
        assert!(check(&[]).unwrap_err().contains("0 bytes"));
        assert!(check(&[&Sha256::digest([])]).unwrap_err().contains("32 bytes"));
    }
}
