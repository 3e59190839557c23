//! `mutants`: brings the deliberate bugs into a copy of the workspace, and looks for them there.
//!
//! - The sources have no bugs in them. `tools/mutants/patches` holds a patch for each source file that gets some.
//! - The copies are in the target directory, which they share: only the crates with bugs are compiled once more.

mod patch;
mod sources;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::arrows;
pub(crate) use sources::Patches;
use sources::{Mutated, compare, patch_of};

/// Runs `mutants` with its arguments. Those that are no command are for the search.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    match arguments {
        ["check"] => mutated(root).map(drop),
        ["edit"] => edit(root),
        ["save"] => save(root),
        ["sample"] => cargo(root, &SAMPLE, &[]),
        _ => cargo(root, &SEARCH, arguments),
    }
}

/// The sources with all bugs. Fails if a patch no longer fits.
fn mutated(root: &Path) -> Result<Mutated> {
    let patches = Patches::read(root)?;
    patches.check_complete()?;
    let mutated = patches.apply(root)?;
    ensure!(mutated.misfits.is_empty(), "{}{MENDING}", describe(&mutated));
    Ok(mutated)
}

/// Runs Cargo in a copy with all bugs.
pub(crate) fn cargo(root: &Path, command: &[&str], arguments: &[&str]) -> Result<()> {
    let status = cargo_in_copy(root, command)?.arg("--").args(arguments).status()?;
    ensure!(status.success(), "cargo {}: {status}", command[0]);
    Ok(())
}

/// Makes a copy with all bugs, and prepares a command of Cargo for it.
pub(crate) fn cargo_in_copy(root: &Path, command: &[&str]) -> Result<Command> {
    let target = target(root)?;
    let copy = target.join("mutated");
    mutated(root)?.write(&copy)?;
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(command)
        .arg("--manifest-path")
        .arg(copy.join("Cargo.toml"))
        .arg("--target-dir")
        .arg(target);
    Ok(cargo)
}

/// Makes a copy in which a person changes the bugs.
fn edit(root: &Path) -> Result<()> {
    let copy = edited(root)?;
    let shown = copy.display();
    ensure!(
        !copy.exists(),
        "{shown} is still there: `mutants save` keeps its changes; or delete it"
    );
    let mut mutated = Patches::read(root)?.apply(root)?;
    mutated.note_misfits()?;
    mutated.write(&copy)?;
    eprint!("{}", describe(&mutated));
    eprintln!("Edit {shown}/crates, then keep the changes: cargo run -p xtask -- mutants save");
    Ok(())
}

/// Writes the patches again, from the copy that was edited.
fn save(root: &Path) -> Result<()> {
    let copy = edited(root)?;
    ensure!(
        copy.exists(),
        "there is no copy to save: make one with `mutants edit`"
    );
    let patches = compare(root, &copy)?;
    patches.check_complete()?;
    if let Some((source, hunk)) = patches.apply(root)?.misfits.first() {
        bail!(
            "a change of {} does not fit where it was made:\n{hunk}",
            source.display()
        );
    }
    patches.write(root)?;
    fs::remove_dir_all(&copy).with_context(|| format!("cannot remove {}", copy.display()))
}

/// Says which changes do not fit.
fn describe(mutated: &Mutated) -> String {
    let mut text = String::new();
    for (source, hunk) in &mutated.misfits {
        for bug in hunk.bugs() {
            _ = writeln!(text, "{bug} does not fit any more: {}", bug.what());
        }
        let (source, patch) = (source.display(), patch_of(source));
        _ = writeln!(
            text,
            "{source} lacks lines that {} changes:\n\n{hunk}",
            patch.display()
        );
    }
    text
}

fn edited(root: &Path) -> Result<PathBuf> {
    Ok(target(root)?.join("mutated-by-hand"))
}

pub(crate) fn target(root: &Path) -> Result<PathBuf> {
    let metadata = arrows::metadata(root)?;
    let target = metadata["target_directory"].as_str();
    Ok(target.context("cargo metadata names no target directory")?.into())
}

const SEARCH: [&str; 7] = [
    "run",
    "--profile",
    "mutants",
    "--package",
    "quorate-hunt",
    "--features",
    "patched",
];
/// With the features of the whole workspace, so that the other crates are those of its tests.
const SAMPLE: [&str; 6] = [
    "test",
    "--workspace",
    "--features",
    "quorate-hunt/patched",
    "--test",
    "sample",
];
const MENDING: &str = "\
To mend it, make a copy of the sources with all bugs that fit, add the others by hand, and save the patches:
    cargo run -p xtask -- mutants edit
    cargo run -p xtask -- mutants save";
