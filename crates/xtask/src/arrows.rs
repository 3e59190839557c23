//! The check of the dependencies between the crates of this workspace, which `ARCHITECTURE.md` calls arrows.
//!
//! Only normal dependencies count. Tests may use any crate.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;

/// Each crate of the workspace, with those that it may depend on.
const ALLOWED: [(&str, &[&str]); 20] = [
    ("quorate-mutants", &[]),
    ("quorate-raft", &[]),
    ("quorate-wal", &[]),
    ("quorate-segments", &["quorate-wal"]),
    ("quorate-kv", &["quorate-segments"]),
    ("quorate-bbolt", &[]),
    ("quorate-etcd-api", &[]),
    ("quorate-tls", &[]),
    ("quorate-connections", &[]),
    (
        "quorate-node",
        &["quorate-raft", "quorate-segments", "quorate-wal"],
    ),
    (
        "quorate",
        &[
            "quorate-node",
            "quorate-raft",
            "quorate-segments",
            "quorate-wal",
            "quorate-tls",
            "quorate-connections",
        ],
    ),
    (
        "quorate-sim",
        &[
            "quorate-kv",
            "quorate-node",
            "quorate-raft",
            "quorate-segments",
            "quorate-wal",
        ],
    ),
    (
        "quorate-lab",
        &["quorate-node", "quorate-raft", "quorate-wal", "quorate-kv"],
    ),
    ("quorate-hunt", &["quorate-sim", "quorate-mutants"]),
    (
        "quorate-server",
        &[
            "quorate",
            "quorate-kv",
            "quorate-bbolt",
            "quorate-etcd-api",
            "quorate-tls",
            "quorate-connections",
        ],
    ),
    ("quorate-ctl", &["quorate-etcd-api", "quorate-tls"]),
    ("quorate-bench", &["quorate-ctl", "quorate-etcd-api"]),
    (
        "quorate-cli",
        &[
            "quorate-bench",
            "quorate-ctl",
            "quorate-server",
            "quorate-sim",
            "quorate-lab",
            "quorate-etcd-api",
        ],
    ),
    ("quorate-diff", &["quorate-etcd-api"]),
    ("xtask", &["quorate-mutants"]),
];

/// A dependency of one crate of the workspace on another.
#[derive(Debug, PartialEq, Eq)]
struct Arrow {
    from: String,
    to: String,
}

/// Fails with the first dependency in the workspace at `root` that is not allowed.
pub(crate) fn check(root: &Path) -> Result<()> {
    match first_offender(&arrows(&metadata(root)?)?) {
        Some(Arrow { from, to }) => {
            bail!(
                "{from} must not depend on {to}: remove the dependency, or allow it in xtask/src/arrows.rs with an ADR"
            )
        }
        None => Ok(()),
    }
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

/// Returns every dependency between crates of the workspace. Only those have a path.
fn arrows(metadata: &Value) -> Result<Vec<Arrow>> {
    let mut arrows = Vec::new();
    for package in array(metadata, "packages")? {
        for dependency in array(package, "dependencies")? {
            if dependency["kind"].is_null() && dependency["path"].is_string() {
                let (from, to) = (text(package, "name")?, text(dependency, "name")?);
                arrows.push(Arrow { from, to });
            }
        }
    }
    Ok(arrows)
}

fn first_offender(arrows: &[Arrow]) -> Option<&Arrow> {
    arrows.iter().find(|arrow| !is_allowed(arrow))
}

fn is_allowed(arrow: &Arrow) -> bool {
    ALLOWED
        .iter()
        .any(|(from, to)| *from == arrow.from && to.contains(&arrow.to.as_str()))
}

fn array<'a>(value: &'a Value, name: &str) -> Result<&'a Vec<Value>> {
    value[name]
        .as_array()
        .with_context(|| format!("cargo metadata has no array `{name}`"))
}

fn text(value: &Value, name: &str) -> Result<String> {
    value[name]
        .as_str()
        .map(str::to_owned)
        .with_context(|| format!("cargo metadata has no text `{name}`"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check_imports(from: &str, to: &str, kind: Value) -> bool {
        let metadata = json!({"packages": [{"name": from, "dependencies": [
            {"name": to, "kind": kind, "path": "somewhere"},
            {"name": "bytes", "kind": null},
        ]}]});
        first_offender(&arrows(&metadata).unwrap()).is_none()
    }

    #[test]
    fn a_drawn_arrow_passes() {
        assert!(check_imports("quorate", "quorate-wal", Value::Null));
    }

    #[test]
    fn an_arrow_that_is_not_drawn_is_an_offender() {
        assert!(!check_imports("quorate-kv", "quorate-raft", Value::Null));
        assert!(!check_imports("newcomer", "quorate-raft", Value::Null));
    }

    #[test]
    fn tests_may_import_what_they_like() {
        assert!(check_imports("quorate-kv", "quorate-raft", json!("dev")));
    }
}
