//! `quorate man`: the manual pages of all commands, made from their definitions.

use crate::args;
use anyhow::Context;
use clap::Args;
use std::fs;
use std::path::PathBuf;

/// The arguments of `quorate man`.
#[derive(Args)]
#[command(after_help = "Example:\n  quorate man ~/.local/share/man/man1\n  man quorate-snapshot-save")]
pub(crate) struct Options {
    /// Output directory for the man pages, with one file per command
    directory: PathBuf,
}

/// Writes the pages.
///
/// # Errors
///
/// If the folder cannot be made or written to.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let directory = &options.directory;
    let write = || {
        fs::create_dir_all(directory)?;
        clap_mangen::generate_to(args::definition(), directory)
    };
    write().with_context(|| format!("cannot write man pages to {}", directory.display()))
}
