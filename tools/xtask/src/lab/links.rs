//! Finds the function, the golden scenario and the section of the thesis that each lesson names.
//!
//! A link names the last commit that changed its file, so its line stays right whatever happens to the file later.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};

/// The content of `sources.json`.
pub(super) fn of_lessons(root: &Path) -> Result<String> {
    let mut all = Map::new();
    for folder in ["lessons", "levels"] {
        for file in fs::read_dir(root.join("crates/lab").join(folder))? {
            let path = file?.path();
            let name = path
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            let links = of_lesson(root, &fs::read_to_string(&path)?);
            all.insert(
                name.clone(),
                links.with_context(|| format!("crates/lab/{folder}/{name}.txt"))?,
            );
        }
    }
    all.sort_keys();
    Ok(serde_json::to_string_pretty(&all)? + "\n")
}

fn of_lesson(root: &Path, lesson: &str) -> Result<Value> {
    let field = |key: &str| {
        let value = lesson.lines().find_map(|line| line.strip_prefix(key));
        value
            .map(str::trim)
            .with_context(|| format!("missing directive {key}"))
    };
    let (file, name) = field(".code")?
        .split_once(' ')
        .context("expected .code FILE FUNCTION")?;
    let path = format!("crates/{file}");
    let (url, source) = committed(root, &path)?;
    let (line, text) = function(&source, name)
        .with_context(|| format!("{path} must contain exactly one function named {name}"))?;
    let scenario = format!("crates/raft/tests/traces/{}.txt", field(".scenario")?);
    let section = field(".thesis")?;
    let known = SECTIONS.iter().find(|(number, ..)| *number == section);
    let (_, title, place) = known.with_context(|| format!("add §{section} to SECTIONS in {}", file!()))?;
    Ok(json!({
        "code": { "label": format!("{path}:{line}"), "url": format!("{url}#L{line}"), "text": text },
        "scenario": { "url": committed(root, &scenario)?.0, "label": scenario },
        "thesis": { "label": format!("§{section} {title}"), "url": format!("{THESIS}/{place}") },
    }))
}

/// The lasting URL of a file, and its text there. Without git it is the present file on the default branch.
fn committed(root: &Path, path: &str) -> Result<(String, String)> {
    let present = fs::read_to_string(root.join(path)).with_context(|| format!("cannot read {path}"))?;
    let git = |arguments: &[&str]| {
        let output = Command::new("git")
            .args(arguments)
            .current_dir(root)
            .output()
            .ok()?;
        String::from_utf8(output.stdout)
            .ok()
            .filter(|text| !text.is_empty())
    };
    let commit = git(&["log", "-1", "--format=format:%H", "--", path]);
    let text = commit
        .as_ref()
        .and_then(|commit| git(&["show", &format!("{commit}:{path}")]));
    let (commit, text) = commit.zip(text).unwrap_or(("HEAD".to_owned(), present));
    Ok((
        format!("{}/blob/{commit}/{path}", env!("CARGO_PKG_REPOSITORY")),
        text,
    ))
}

/// The line of the only function of this name in formatted code, and its text with its comment.
fn function(source: &str, name: &str) -> Option<(usize, String)> {
    let lines: Vec<&str> = source
        .lines()
        .take_while(|line| *line != "#[cfg(test)]")
        .collect();
    let mut found = (0..lines.len()).filter(|at| lines[*at].contains(&format!("fn {name}(")));
    let at = found.next().filter(|_| found.next().is_none())?;
    let indent = " ".repeat(lines[at].len() - lines[at].trim_start().len());
    let comment = lines[..at]
        .iter()
        .rev()
        .take_while(|line| line.trim_start().starts_with(['/', '#']))
        .count();
    let length = lines[at..]
        .iter()
        .position(|line| line.strip_prefix(&indent) == Some("}"))?;
    let text = lines[at - comment..=at + length]
        .iter()
        .map(|line| line.strip_prefix(&indent).unwrap_or(line));
    Some((at + 1, text.collect::<Vec<_>>().join("\n")))
}

const THESIS: &str = "https://github.com/ongardie/dissertation/blob/0c10ea1b53d73bf6d163bdde8e4141a1cbd8f36a";
const SECTIONS: [(&str, &str, &str); 11] = [
    (
        "2.1",
        "Achieving fault tolerance with replicated state machines",
        "motivation/problem.tex",
    ),
    ("3.4", "Leader election", "basicraft/consensus.tex#L157"),
    ("3.5", "Log replication", "basicraft/consensus.tex#L244"),
    ("3.6.1", "Election restriction", "basicraft/consensus.tex#L459"),
    (
        "3.6.2",
        "Committing entries from previous terms",
        "basicraft/consensus.tex#L514",
    ),
    (
        "3.8",
        "Persisted state and server restarts",
        "basicraft/consensus.tex#L667",
    ),
    (
        "4.3",
        "Arbitrary configuration changes using joint consensus",
        "membership/arbitrary.tex",
    ),
    (
        "5.1",
        "Snapshotting memory-based state machines",
        "compaction/memsnapshot.tex",
    ),
    ("6.2", "Routing requests to the leader", "clients/clients.tex#L88"),
    (
        "6.4",
        "Processing read-only queries more efficiently",
        "clients/clients.tex#L288",
    ),
    (
        "9.6",
        "Preventing disruptions when a server rejoins the cluster",
        "leaderelection/prevote.tex",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_is_found_with_its_comment_if_its_name_is_unique() {
        let source = "impl A {\n    /// Why.\n    fn a() {\n        {\n        }\n    }\n}\n";
        assert_eq!(
            function(source, "a"),
            Some((3, "/// Why.\nfn a() {\n    {\n    }\n}".to_owned()))
        );
        assert_eq!(function(source, "b"), None);
        assert_eq!(function(&source.repeat(2), "a"), None);
    }

    #[test]
    fn everything_that_the_lessons_name_exists() {
        of_lessons(&crate::root()).unwrap();
    }
}
