//! Runs the golden traces of `tests/traces`. Each is a scenario that shows one claim.
//!
//! The first line of a file is its claim. After each block of commands follows what the nodes did. To write
//! the output anew, run `UPDATE_GOLDENFILES=1 cargo test -p quorate-raft traces::`, then read the
//! changes. `TRACE=text` runs only the files whose name contains the text.
//!
//! Set up a cluster and start nodes:
//!
//! - `cluster nodes= learners= witnesses= election= heartbeat= seed= [drift=] [auto] [unique] [learning]
//!   [limit=…]`: must come first. With `drift`, in parts per million, leaders hold leases. With `learning`, nodes
//!   learn their timeout.
//! - `store n1 TERM… [term= base=]`: starts n1 from a log with entries of these terms.
//! - `crash n1 [writes=]`, `restart n1 [committed=]`: `writes` more writes are finished before the crash;
//!   `committed` is the commit index on the disk.
//!
//! Time and elections:
//!
//! - `tick [n1…] [count]`, `campaign n1`, `elect n1 [n2…]`, `transfer n1 [n2]`.
//! - `idle [count]`: all nodes tick, and all messages arrive after each tick.
//! - `gone n1 [n2…]`: n2… are told that the process of n1 has ended.
//! - `busy n1 n2`: n1 is told that messages to or from n2 wait behind large ones.
//! - `wait MILLISECONDS`: on all clocks. A promise to a leader lasts 1,000. `doubt n1`: n1 doubts its clock.
//!
//! Requests and members:
//!
//! - `propose n1 TEXT… [size=]`, `read n1 [count] [lease]`.
//! - `join n4`, `reconfigure n1 VOTERS… [learners=n5] [witnesses=n6] [wanted=n2] [if=VOTERS]`.
//!
//! Network:
//!
//! - `deliver|drop|duplicate|reverse|hold [n1->n2…] [only=] [count=]`, `release`: messages on their way.
//! - `inject n1->n2 term= MESSAGE…`: a forged message.
//! - `partition n1…` (from all others), `cut n1->n2…`, `heal`.
//!
//! Work of the disk and the state machine:
//!
//! - `persist n1 [count]`, `apply n1 [up to]`, `restore n1`, `readlog n1 [gone|early|apply]`.
//! - `snapshot n1 [index]`, `ship n1 [fail]`; `ended n1 n2 snapshot= term=`: n1 is told that a transfer failed.
//! - `stabilize [n1…]`: does all of it and delivers all messages, until nothing moves.
//!
//! Output: `status|log|progress|members|lease [n1…]`, and `pending` for requests without an answer.
//!
//! In the output `2@3` is the entry at index 2 that the leader of term 3 made, and `n1@4` is n1 in term 4.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use crate::script::Script;

#[test]
fn every_trace_shows_its_claim() {
    let wanted = std::env::var("TRACE").unwrap_or_default();
    let failures: Vec<String> = files()
        .into_iter()
        .filter(|path| path.to_string_lossy().contains(&wanted))
        .filter_map(|path| check(&path).err().map(|why| format!("{}: {why}", path.display())))
        .collect();
    assert!(
        failures.is_empty(),
        "{} traces differ:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

fn files() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/traces");
    let entries = fs::read_dir(dir).expect("the traces are there");
    let mut files: Vec<PathBuf> = entries.flatten().map(|file| file.path()).collect();
    files.sort();
    files
}

fn check(path: &Path) -> Result<(), String> {
    let input = fs::read_to_string(path).map_err(|error| error.to_string())?;
    if !input.starts_with("# ") {
        return Err("the first line is no claim".to_string());
    }
    let mut script = Script::default();
    let run = AssertUnwindSafe(|| goldenscript::generate(&mut script, &readable(&input)));
    let output = match catch_unwind(run) {
        Ok(Ok(output)) => output.replace("-/", "->"),
        Ok(Err(error)) => return Err(format!("{error}, after\n{}", script.into_output().join("\n"))),
        Err(_) => return Err(format!("it panicked after\n{}", script.into_output().join("\n"))),
    };
    if output.lines().count() > 100 {
        return Err(format!(
            "it has {} lines: 100 are enough for a claim",
            output.lines().count()
        ));
    }
    if std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        return fs::write(path, output).map_err(|error| error.to_string());
    }
    first_difference(&input, &output).map_or(Ok(()), Err)
}

/// Links are written `n1->n2`, which the parser accepts only in quotes.
fn readable(input: &str) -> String {
    input.replace("->", "-/")
}

fn first_difference(expected: &str, found: &str) -> Option<String> {
    if expected == found {
        return None;
    }
    let differs = |(_, (a, b)): &(usize, (&str, &str))| a != b;
    let lines = expected
        .lines()
        .chain(["(end)"])
        .zip(found.lines().chain(["(end)"]));
    let (number, (a, b)) = lines
        .enumerate()
        .find(differs)
        .unwrap_or((0, ("other line ends", "")));
    Some(format!("line {}:\n  expected {a}\n  found    {b}", number + 1))
}

/// Every trace and file that the documents name must exist.
#[test]
fn the_documents_name_what_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut missing = Vec::new();
    for (document, column) in [
        ("docs/internals/scenarios.md", 2),
        ("docs/internals/thesis-map.md", 4),
    ] {
        let text = fs::read_to_string(root.join(document)).expect("the document is there");
        let rows = text
            .lines()
            .filter(|line| line.starts_with("| ") && !line.contains("|---"));
        for row in rows {
            let cells: Vec<&str> = row.split('|').collect();
            // Tables of our own rules have no column for the thesis.
            let cell = cells
                .get(column)
                .filter(|_| cells.len() > column + 1)
                .or(cells.get(3));
            let named = cell.unwrap_or(&"").split('`').skip(1).step_by(2);
            let exists = |name: &&str| {
                let trace = root.join(format!("crates/raft/tests/traces/{name}.txt"));
                name.contains('…') || name.contains(' ') || trace.is_file() || found(&root, name)
            };
            missing.extend(
                named
                    .filter(|name| !exists(name))
                    .map(|name| format!("{document}: {name}")),
            );
        }
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

/// True if `name` is a path, or the name of one of our functions that check something.
fn found(root: &Path, name: &str) -> bool {
    let looks_like_path = name.contains('/') || name.contains('.');
    let path = name.split(':').next().unwrap_or(name);
    let dirs = [
        "",
        "crates/raft/src",
        "crates/raft/tests/cluster",
        "crates/raft/tests",
        "crates/replica",
    ];
    if looks_like_path && dirs.iter().any(|dir| root.join(dir).join(path).exists()) {
        return true;
    }
    let Some((kind, function)) = name.rsplit_once("::") else {
        return false;
    };
    let sources = [
        "crates/raft/tests/cluster/history.rs",
        "crates/raft/src/invariants.rs",
    ];
    !kind.is_empty()
        && sources.iter().any(|source| {
            let text = fs::read_to_string(root.join(source)).unwrap_or_default();
            text.contains(&format!("fn {function}("))
        })
}
