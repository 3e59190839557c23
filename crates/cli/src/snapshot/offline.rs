//! Reads the state of a member that does not run from its data directory.

use super::{Output, TemporaryFile, save, show};
use anyhow::Context;
use clap::Args;
use quorate::backup::{Destination, Freshness};
use quorate_ctl::StatusOutput;
use quorate_operations::terminal::{Table, output};
use quorate_server::offline::Entries;
use quorate_server::{BackupStatus, Losses, OfflineState};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The flags that name a data directory, and say how much of its state is used.
#[derive(Args)]
pub(super) struct Flags {
    /// Read from a stopped member's data directory, or a copy of it. The directory is not modified
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// With --data-dir, exclude trailing Raft log entries that are not known to be committed. The excluded entries
    /// may contain acknowledged writes
    #[arg(long, requires = "data_dir")]
    committed_only: bool,
    /// With --data-dir, salvage the readable data from a corrupt data directory. Some writes may be missing from
    /// the result
    #[arg(long, requires = "data_dir")]
    partial: bool,
}

impl Flags {
    /// Reads the directory, and prints what is wrong with it.
    async fn read(&self) -> anyhow::Result<(PathBuf, OfflineState)> {
        let directory = self.data_dir.clone().context("--data-dir is required")?;
        let entries = match self.committed_only {
            true => Entries::Committed,
            false => Entries::All,
        };
        let losses = match self.partial {
            true => Losses::Accepted,
            false => Losses::Refused,
        };
        let path = directory.clone();
        let reading = tokio::task::spawn_blocking(move || OfflineState::load(&path, entries, losses));
        let state = reading
            .await
            .context("the data directory scan terminated unexpectedly")??;
        for note in state.notes() {
            output::print_error(&format!("{}: {note}", directory.display()));
        }
        Ok((directory, state))
    }
}

/// Saves a backup of the state in a directory.
///
/// # Errors
///
/// If the directory cannot be read, or the file cannot be written.
pub(super) async fn save(options: save::Options) -> anyhow::Result<()> {
    let (directory, state) = options.offline.read().await?;
    if let Some(pipe) = super::Pipe::at(&options.file)? {
        return pipe.send(&state);
    }
    let file = options.file.clone();
    Destination::check_outside(&file, &directory)?;
    let saving = tokio::task::spawn_blocking(move || {
        let mut partial = TemporaryFile::begin(&file, Freshness::MaybeStale)?;
        partial.write_with(|out| state.write(out))?;
        anyhow::Ok((partial.finish()?, state))
    });
    let (status, state) = saving
        .await
        .context("the snapshot writer terminated unexpectedly")??;
    output::print(&saved(&options, &status, &directory, &state))
}

fn saved(options: &save::Options, status: &BackupStatus, directory: &Path, state: &OfflineState) -> String {
    let (file, directory) = (options.file.display(), directory.display());
    match options.output {
        Output::Text => format!(
            "Saved snapshot {file} from {directory} at revision {}: {}\n{}",
            state.revision(),
            show::verified(status),
            uncommitted_note(state)
        ),
        Output::Json => {
            let mut value = json!(status);
            value["file"] = json!(file.to_string());
            value["dataDir"] = json!(directory.to_string());
            add_log_position(&mut value, state);
            format!("{value}\n")
        }
    }
}

/// A note about log entries that may not have been committed, or an empty text if there are none.
fn uncommitted_note(state: &OfflineState) -> String {
    let (last, _) = state.last_entry();
    match state.uncommitted() {
        0 => String::new(),
        1 => format!(
            "The last Raft log entry (index {last}) is not known to be committed. The snapshot includes \
             this entry because it may contain acknowledged writes. Use --committed-only to exclude it.\n"
        ),
        count => format!(
            "The last {count} of {last} Raft log entries are not known to be committed. The snapshot \
             includes them because they may contain acknowledged writes. Use --committed-only to exclude \
             them.\n"
        ),
    }
}

fn add_log_position(value: &mut Value, state: &OfflineState) {
    let (index, term) = state.last_entry();
    value["lastIndex"] = json!(index);
    value["lastTerm"] = json!(term);
    value["notKnownCommitted"] = json!(state.uncommitted());
}

/// Prints the last log entry, the revision and the members of a directory.
///
/// # Errors
///
/// If it cannot be read.
pub(super) async fn print_status(flags: Flags, output: StatusOutput) -> anyhow::Result<()> {
    let (_, state) = flags.read().await?;
    output::print(&shown(&state, output))
}

fn shown(state: &OfflineState, output: StatusOutput) -> String {
    let (index, term) = state.last_entry();
    let members: Vec<String> = state
        .members()
        .map(|(id, name, urls)| match name {
            "" => format!("{id:016x}={}", urls.join(",")),
            name => format!("{name}={}", urls.join(",")),
        })
        .collect();
    let cells = [
        term.to_string(),
        index.to_string(),
        state.uncommitted().to_string(),
        state.revision().to_string(),
        members.join(" "),
    ];
    match output {
        StatusOutput::Simple => {
            let [term, index, uncommitted, revision, members] = cells;
            format!(
                "term {term}, entry {index} ({uncommitted} not known to have been committed), revision {revision}, members {members}\n"
            )
        }
        StatusOutput::Json => {
            let members = state.members();
            let members = members.map(
                |(id, name, urls)| json!({ "id": format!("{id:016x}"), "name": name, "peerURLs": urls }),
            );
            let mut value = json!({ "revision": state.revision(), "members": members.collect::<Vec<_>>() });
            add_log_position(&mut value, state);
            format!("{value}\n")
        }
        StatusOutput::Fields => {
            let names = [
                "LastTerm",
                "LastIndex",
                "NotKnownCommitted",
                "Revision",
                "Members",
            ];
            let lines = names.iter().zip(cells);
            lines.map(|(name, cell)| format!("{name:?} : {cell}\n")).collect()
        }
        StatusOutput::Table => {
            let header = vec![
                "LAST TERM",
                "LAST INDEX",
                "NOT KNOWN COMMITTED",
                "REVISION",
                "MEMBERS",
            ];
            let table = Table {
                header,
                rows: vec![cells.into()],
            };
            table.draw()
        }
    }
}
