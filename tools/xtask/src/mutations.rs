//! The table of deliberate bugs in `docs/internals/mutations.md`, generated from a report of the simulator.
//!
//! The rows come from `xtask mutants --output json`. The location of each bug's switch is looked up in the patches.
//! The text around the table is written by hand and kept.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::mutants::Patches;

/// Replaces the table by one made from the file `report`.
pub(crate) fn write(root: &Path, report: &Path) -> Result<()> {
    let text = fs::read_to_string(report).with_context(|| format!("cannot read {}", report.display()))?;
    let report: Value = serde_json::from_str(&text).context("the report is not JSON")?;
    let switches = switches(&Patches::read(root)?);
    let path = root.join(DOCUMENT);
    let document = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let written = with_table(&document, &table(&report, &switches)?)?;
    fs::write(&path, written).with_context(|| format!("cannot write {}", path.display()))
}

/// The locations of each bug's switch, as `crate/file.rs function`.
type Switches = BTreeMap<String, Vec<String>>;

fn with_table(document: &str, table: &str) -> Result<String> {
    let (before, rest) = document
        .split_once(BEGIN)
        .with_context(|| format!("{DOCUMENT} has no line {BEGIN}"))?;
    let (_, after) = rest
        .split_once(END)
        .with_context(|| format!("{DOCUMENT} has no line {END}"))?;
    Ok(format!("{before}{BEGIN}\n\n{table}\n{END}{after}"))
}

fn table(report: &Value, switches: &Switches) -> Result<String> {
    let rows = report["mutations"]
        .as_array()
        .context("the report has no mutations")?;
    let mut table = String::from(
        "| mutation | what is wrong | switch | caught by seed | seeds tried | virtual s | what no longer holds |\n\
         |---|---|---|---|---|---|---|\n",
    );
    for row in rows {
        let name = text(&row["mutation"])?;
        let switch = switches
            .get(name)
            .with_context(|| format!("no patch has the switch mutant!({name})"))?;
        let found = &row["found"];
        let seed = found["seed"]
            .as_u64()
            .map_or("–".to_owned(), |seed| seed.to_string());
        let invariant = found["invariant"].as_str().unwrap_or("**not found**");
        let seconds = row["virtual_seconds"]
            .as_f64()
            .context("a row without virtual_seconds")?;
        writeln!(
            table,
            "| {name} | {} | {} | {seed} | {} | {seconds:.0} | {invariant} |",
            text(&row["what"])?,
            switch.join(", "),
            row["seeds"],
        )?;
    }
    writeln!(
        table,
        "\n{} of {} are found. The median takes {} seeds, the hardest {}.",
        report["found"], report["total"], report["median_seeds"], report["most_seeds"]
    )?;
    let unsound = report["unsound_seeds"].as_array().map_or(0, Vec::len);
    ensure!(
        unsound == 0,
        "{unsound} seeds fail without any bug: mend that first"
    );
    Ok(table)
}

fn text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("{value} is not a string"))
}

/// The places of the switches in the patches, each as a file and a function.
fn switches(patches: &Patches) -> Switches {
    let mut found = Switches::new();
    for (source, hunks) in &patches.0 {
        let source = source.display().to_string();
        let shown = source.trim_start_matches("crates/").replacen("/src/", "/", 1);
        for hunk in hunks {
            let item = hunk.item.split(' ').next_back().unwrap_or_default();
            let place = format!("`{shown}` `{item}`");
            for mutant in hunk.switches() {
                let places = found.entry(mutant.to_string()).or_default();
                if !places.contains(&place) {
                    places.push(place.clone());
                }
            }
        }
    }
    found
}

const DOCUMENT: &str = "docs/internals/mutations.md";
const BEGIN: &str = "<!-- table: cargo run -p xtask -- mutations REPORT -->";
const END: &str = "<!-- end of table -->";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_takes_the_place_of_the_old_one_only() {
        let document = format!("before\n{BEGIN}\nstale row\n{END}\nafter\n");
        let row = json!({"mutation": "M2", "what": "W.", "seeds": 3, "virtual_seconds": 1.6,
            "found": {"seed": 3, "invariant": "I1"}});
        let report = json!({"mutations": [row], "found": 1, "total": 1, "median_seeds": 3, "most_seeds": 3,
            "unsound_seeds": []});
        let switches = Switches::from([("M2".to_owned(), vec!["`x` `a`".to_owned()])]);
        let written = with_table(&document, &table(&report, &switches).unwrap()).unwrap();
        assert!(
            written.starts_with("before\n") && written.ends_with("after\n"),
            "{written}"
        );
        assert!(
            written.contains("| M2 | W. | `x` `a` | 3 | 3 | 2 | I1 |\n"),
            "{written}"
        );
        assert!(!written.contains("stale row"));
    }

    #[test]
    fn a_report_of_seeds_that_fail_without_any_bug_makes_no_table() {
        let report = json!({"mutations": [], "unsound_seeds": [85]});
        assert!(table(&report, &Switches::new()).is_err());
    }
}
