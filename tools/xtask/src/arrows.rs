//! The check that the picture of the crates in `ARCHITECTURE.md` is true.
//!
//! - A line `a -> b, c` of the picture says that the crate in the folder `a` depends on `b` and `c`, and on no other
//!   crate of the workspace. Only normal dependencies count: tests may use any crate.
//! - Only crates in `crates/` may be published.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// Dependencies, each from one folder's name to another's.
type Arrows<'a> = BTreeSet<(&'a str, &'a str)>;

/// Fails with the first difference between the workspace at `root` and its picture.
pub(crate) fn check(root: &Path) -> Result<()> {
    let page =
        std::fs::read_to_string(root.join("ARCHITECTURE.md")).context("cannot read ARCHITECTURE.md")?;
    compare(&page, &metadata(root)?)
}

pub(crate) fn metadata(root: &Path) -> Result<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1"])
        .current_dir(root)
        .output()?;
    if !output.status.success() {
        bail!("cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn compare(page: &str, metadata: &Value) -> Result<()> {
    let (drawn, real) = (drawn(page), real(metadata)?);
    if let Some((from, to)) = real.difference(&drawn).next() {
        bail!(
            "{from} must not depend on {to}: remove the dependency, or draw it in ARCHITECTURE.md and write an ADR"
        );
    }
    if let Some((from, to)) = drawn.difference(&real).next() {
        bail!("{from} does not depend on {to}: remove that arrow from ARCHITECTURE.md");
    }
    Ok(())
}

fn drawn(page: &str) -> Arrows<'_> {
    let lines = page.lines().filter_map(|line| line.split_once(" -> "));
    lines
        .flat_map(|(from, all)| all.split(',').map(|to| (from.trim(), to.trim())))
        .collect()
}

fn real(metadata: &Value) -> Result<Arrows<'_>> {
    let mut arrows = Arrows::new();
    for package in metadata["packages"]
        .as_array()
        .context("cargo names no packages")?
    {
        let manifest = package["manifest_path"]
            .as_str()
            .context("a package has no manifest")?;
        let mut folders = manifest.rsplit('/').skip(1);
        let from = folders.next().unwrap_or_default();
        ensure!(
            !package["publish"].is_null() || folders.next() == Some("crates"),
            "{from} is in the wrong folder: move it to crates/, or set `publish = false`"
        );
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            // Only the crates of the workspace have a path.
            if let (true, Some(path)) = (dependency["kind"].is_null(), dependency["path"].as_str()) {
                arrows.extend(path.rsplit('/').next().map(|to| (from, to)));
            }
        }
    }
    Ok(arrows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The complaint about a picture of a crate `kv` in `folder` that uses `wal`, and in its tests `raft`.
    fn complaint(page: &str, folder: &str) -> String {
        let metadata = json!({"packages": [{"manifest_path": format!("/{folder}/kv/Cargo.toml"), "dependencies": [
            {"kind": null, "path": "/crates/wal"},
            {"kind": "dev", "path": "/crates/raft"},
            {"kind": null, "name": "bytes"},
        ]}]});
        compare(page, &metadata).map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn the_picture_has_exactly_the_normal_dependencies() {
        assert_eq!(complaint("text\nkv   -> wal\n", "crates"), "");
        assert!(complaint("text", "crates").starts_with("kv must not depend on wal"));
        assert!(complaint("kv -> wal, raft", "crates").starts_with("kv does not depend on raft"));
    }

    #[test]
    fn a_published_crate_is_no_tool() {
        assert!(complaint("kv -> wal", "tools").starts_with("kv is in the wrong folder"));
    }
}
