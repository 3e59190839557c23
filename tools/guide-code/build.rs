//! Puts the Rust blocks of each page into that page's frame, which supplies the code around them.
//!
//! - In a frame, the line `//> N` stands for the page's Nth Rust block, and `//> N is left out: REASON` skips it.
//! - The build fails if a block has no place in its frame, so new code in the guide cannot go unchecked.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};

fn main() -> Result<()> {
    let output = PathBuf::from(env::var("OUT_DIR")?);
    let mut pages = vec![
        ("../../README.md".to_owned(), "readme".to_owned()),
        (
            "../../crates/replica/README.md".to_owned(),
            "crate_readme".to_owned(),
        ),
    ];
    println!("cargo::rerun-if-changed={GUIDE}");
    for entry in fs::read_dir(GUIDE)? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        let frame = file.trim_end_matches(".md").replace("README", "guide");
        pages.push((format!("{GUIDE}/{file}"), frame));
    }

    for (page, frame) in pages {
        let blocks = rust_blocks(&read(&page)?);
        if !blocks.is_empty() {
            let path = format!("frames/{frame}.rs");
            let code = fill(&read(&path)?, &blocks).with_context(|| format!("{path} does not fit {page}"))?;
            fs::write(output.join(format!("{frame}.rs")), code)?;
        }
    }
    fs::write(output.join("schema.sql"), read(SCHEMA)?)?;
    Ok(())
}

fn read(path: &str) -> Result<String> {
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(Path::new(path)).with_context(|| format!("cannot read {path}"))
}

fn rust_blocks(page: &str) -> Vec<String> {
    let fenced = page.split("```").filter_map(|part| part.strip_prefix("rust\n"));
    fenced.map(str::to_owned).collect()
}

fn fill(frame: &str, blocks: &[String]) -> Result<String> {
    let mut unused = BTreeSet::from_iter(1..=blocks.len());
    let mut code = String::new();
    for line in frame.split_inclusive('\n') {
        let Some(marker) = line.trim().strip_prefix("//> ") else {
            code.push_str(line);
            continue;
        };
        let skipped = marker
            .split_once(" is left out: ")
            .map(|(number, _reason)| number);
        let number: usize = skipped.unwrap_or(marker).parse()?;
        ensure!(
            (1..=blocks.len()).contains(&number),
            "the page has no Rust block {number}"
        );
        unused.remove(&number);
        if skipped.is_none() {
            code.push_str(&blocks[number - 1]);
        }
    }
    ensure!(
        unused.is_empty(),
        "add a line `//> N` for each of the Rust blocks {unused:?}"
    );
    Ok(code)
}

const GUIDE: &str = "../../docs/4-library";
/// The SQLite guide includes this file.
const SCHEMA: &str = "../../crates/sqlite/examples/bookmarks/schema.sql";
