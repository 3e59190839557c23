//! The patches with the deliberate bugs, and copies of the workspace that have them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quorate_mutants::Mutant;

use super::patch::{self, Hunk};

/// The patches by the source file that they change. Paths are relative to the root of the workspace.
pub(crate) struct Patches(pub(crate) BTreeMap<PathBuf, Vec<Hunk>>);

/// The files of a workspace with the deliberate bugs.
pub(super) struct Mutated {
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// The changes that do not fit the sources, and are left out.
    pub(super) misfits: Vec<(PathBuf, Hunk)>,
}

impl Patches {
    pub(crate) fn read(root: &Path) -> Result<Self> {
        let dir = root.join(PATCHES);
        let mut patches = BTreeMap::new();
        for path in files_in(&dir)? {
            let shown = path.strip_prefix(root).unwrap_or(&path).display();
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {shown}"))?;
            let hunks = patch::parse(&text).map_err(|line| {
                anyhow::anyhow!("{shown}, line {line}: it begins with none of @@, +, - and space")
            })?;
            let source = Path::new("crates").join(path.strip_prefix(&dir)?.with_extension(""));
            ensure!(
                root.join(&source).is_file(),
                "{shown} is for {}, which does not exist; if that file was moved, move the patch likewise",
                source.display()
            );
            patches.insert(source, hunks);
        }
        Ok(Self(patches))
    }

    /// Replaces all patches by these.
    pub(super) fn write(&self, root: &Path) -> Result<()> {
        let dir = root.join(PATCHES);
        fs::remove_dir_all(&dir).with_context(|| format!("cannot replace {}", dir.display()))?;
        for (source, hunks) in &self.0 {
            let text: String = hunks.iter().map(Hunk::to_string).collect();
            write_file(&root.join(patch_of(source)), text.as_bytes())?;
        }
        Ok(())
    }

    /// Fails if a bug has no switch in any patch.
    pub(super) fn check_complete(&self) -> Result<()> {
        let switches: BTreeSet<Mutant> = self.0.values().flatten().flat_map(Hunk::switches).collect();
        for mutant in Mutant::ALL {
            ensure!(
                switches.contains(mutant),
                "no patch in {PATCHES} has the switch mutant!({mutant}): {}",
                mutant.what()
            );
        }
        Ok(())
    }

    /// The sources of the workspace at `root` with the changes.
    pub(super) fn apply(&self, root: &Path) -> Result<Mutated> {
        let mut files = BTreeMap::new();
        for name in ["Cargo.toml", "Cargo.lock", "rustfmt.toml"] {
            files.insert(PathBuf::from(name), fs::read(root.join(name))?);
        }
        for path in packages_in(root)? {
            files.insert(path.strip_prefix(root)?.to_owned(), fs::read(&path)?);
        }
        let mut misfits = Vec::new();
        for (source, hunks) in &self.0 {
            change(&mut files, source, |text| {
                let patched = patch::apply(text, hunks);
                misfits.extend(patched.misfits.into_iter().map(|hunk| (source.clone(), hunk)));
                patched.text
            })?;
        }
        let crates: BTreeSet<PathBuf> = self
            .0
            .keys()
            .map(|source| source.iter().take(2).collect())
            .collect();
        for package in crates {
            change(&mut files, &package.join("Cargo.toml"), |text| {
                text.replacen(
                    "\n[dependencies]\n",
                    &format!("\n[dependencies]\n{DEPENDENCY}"),
                    1,
                )
            })?;
            change(&mut files, &package.join("src/lib.rs"), |text| {
                format!("{text}{MACROS}")
            })?;
        }
        Ok(Mutated { files, misfits })
    }
}

impl Mutated {
    /// Adds the changes that do not fit to the ends of their files, as comments.
    pub(super) fn note_misfits(&mut self) -> Result<()> {
        for (source, hunk) in &self.misfits {
            change(&mut self.files, source, |text| {
                let mut text = format!("{text}\n{LEFT_TO_DO}\n");
                for line in hunk.to_string().lines() {
                    _ = writeln!(text, "// {line}");
                }
                text
            })?;
        }
        Ok(())
    }

    /// Makes the directory `to` hold these files only. Files that are the same are not touched, so that Cargo does
    /// not compile them again.
    pub(super) fn write(&self, to: &Path) -> Result<()> {
        for path in packages_in(to)? {
            if !self.files.contains_key(path.strip_prefix(to)?) {
                fs::remove_file(&path)?;
            }
        }
        for (path, content) in &self.files {
            let path = to.join(path);
            if fs::read(&path).ok().as_ref() != Some(content) {
                write_file(&path, content)?;
            }
        }
        Ok(())
    }
}

/// The differences between the sources at `root` and the copy of them in `edited`.
pub(super) fn compare(root: &Path, edited: &Path) -> Result<Patches> {
    let mut patches = BTreeMap::new();
    for path in files_in(&edited.join("crates"))? {
        let source = path.strip_prefix(edited)?.to_owned();
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let shown = source.display();
        let changed = fs::read_to_string(&path)?;
        ensure!(
            changed.lines().all(|line| line != LEFT_TO_DO),
            "{} has a change that is left to do, at its end",
            path.display()
        );
        let original = fs::read_to_string(root.join(&source))
            .with_context(|| format!("cannot read {shown}; patches change files, and add none"))?;
        let hunks = patch::diff(&original, changed.strip_suffix(MACROS).unwrap_or(&changed));
        for hunk in &hunks {
            ensure!(
                !hunk.bugs().is_empty(),
                "{shown} differs here without naming a bug; add its number as a comment, or if the sources have changed \
                 since `mutants edit`, change the copy too:\n{hunk}"
            );
        }
        if !hunks.is_empty() {
            patches.insert(source, hunks);
        }
    }
    Ok(Patches(patches))
}

/// The patch for a source file: `crates/a/src/b.rs` has `PATCHES/a/src/b.rs.patch`.
pub(super) fn patch_of(source: &Path) -> PathBuf {
    let within = source.strip_prefix("crates").unwrap_or(source);
    let mut path = Path::new(PATCHES).join(within).into_os_string();
    path.push(".patch");
    path.into()
}

fn change(
    files: &mut BTreeMap<PathBuf, Vec<u8>>,
    path: &Path,
    by: impl FnOnce(&str) -> String,
) -> Result<()> {
    let content = files
        .get_mut(path)
        .with_context(|| format!("there is no {}", path.display()))?;
    *content = by(std::str::from_utf8(content)?).into_bytes();
    Ok(())
}

fn write_file(path: &Path, content: &[u8]) -> Result<()> {
    fs::create_dir_all(path.parent().context("a file is in a directory")?)?;
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))
}

/// The files of all packages of the workspace at `root`.
fn packages_in(root: &Path) -> Result<Vec<PathBuf>> {
    Ok([files_in(&root.join("crates"))?, files_in(&root.join("tools"))?].concat())
}

/// All files below `dir`, which need not exist.
fn files_in(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    if !dir.is_dir() {
        return Ok(files);
    }
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_in(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}

pub(super) const PATCHES: &str = "tools/mutants/patches";
const DEPENDENCY: &str = "quorate-mutants.workspace = true\n";
const MACROS: &str = "\n#[macro_use]\nextern crate quorate_mutants;\n";
const LEFT_TO_DO: &str = "// LEFT TO DO: make this change by hand, then delete these lines.";
