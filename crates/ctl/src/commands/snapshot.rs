//! `snapshot save`: saves the data of one member to a file. What is in such a file only the [`Program`] knows, which
//! has the other commands.

use quorate_operations::terminal::output;

use crate::connection::Client;
use crate::failure::{Failure, code};
use crate::flags::Global;
use crate::print::{Format, Printer, unsupported};
use crate::{Program, snapshot_request};
use clap::{Subcommand, ValueEnum};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use tokio::time::timeout;

/// The commands of `snapshot`.
#[derive(Subcommand)]
pub(crate) enum Snapshot<P: Program> {
    /// Save a snapshot with every acknowledged write to a file
    #[command(after_help = "Example:\n  quorate ctl snapshot save backup.db --endpoints 10.0.0.1:2379")]
    Save {
        /// File to write the snapshot to, or - for standard output
        #[arg(value_name = "FILE")]
        words: Vec<OsString>,
    },
    /// Verify a Quorate or etcd snapshot file and print its hash, revision, key count and size
    #[command(after_help = "Example:\n  quorate ctl snapshot status backup.db -w table")]
    Status {
        /// Snapshot file to verify
        #[arg(value_name = "FILE")]
        words: Vec<OsString>,
    },
    /// Restore a Quorate or etcd snapshot into a data directory for a member of a new cluster
    Restore(Box<P::Restore>),
}

/// The format of a snapshot's summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StatusOutput {
    /// Hash, revision, total keys and size on one line, as printed by etcdutl
    Simple,
    /// Hash, revision, total keys and size in a table
    Table,
    /// A JSON object with the same field names as etcdutl
    Json,
    /// One "name" : value pair per line
    Fields,
}

impl<P: Program> Snapshot<P> {
    pub(super) async fn run(self, flags: &Global, printer: Printer) -> Result<(), Failure> {
        match self {
            Self::Save { words } => save_to::<P>(&words, flags).await,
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
        Format::Protobuf => return Err(unsupported("protobuf")),
    };
    Ok(P::print_status(file, output).await?)
}

async fn save_to<P: Program>(words: &[OsString], flags: &Global) -> Result<(), Failure> {
    let client = Client::new(flags)?;
    let [file] = words else {
        return Err(Failure::arguments("snapshot save expects one argument"));
    };
    let endpoints = client.endpoints();
    // A credentials file lists all members, and the first that responds is used.
    if endpoints.len() != 1 && !flags.has_default_endpoints {
        let endpoints = endpoints.join(" ");
        let message = format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(Failure::with(code::INTERRUPTED, message));
    }
    let open = async {
        let service = timeout(client.command_timeout(), client.service()).await;
        let service = service.map_err(|_elapsed| Failure::deadline())??;
        // Only the first answer has a time limit: the rest takes as long as the data are large.
        let opened = timeout(client.command_timeout(), snapshot_request::current(service)).await;
        Ok::<_, Failure>(opened.map_err(|_elapsed| Failure::error(NO_CONFIRMATION))??)
    };
    let stream = open.await;
    let stream = stream.map_err(|it| it.exits_with(code::INTERRUPTED))?;
    let file = Path::new(file);
    let saved = P::save(stream, file, &endpoints.join(" ")).await;
    if saved.map_err(|error| Failure::with(code::INTERRUPTED, format!("{error:#}")))? {
        output::print(&format!("Snapshot saved at {}\n", file.display()))?;
    }
    Ok(())
}

const NO_CONFIRMATION: &str = "context deadline exceeded: the member has not confirmed that it has every acknowledged \
    write; use another member, or save this member's data with `quorate snapshot save --allow-stale`";
