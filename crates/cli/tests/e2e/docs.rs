//! `quorate docs` prints and searches the embedded manual.

use crate::support::{assert_says, quorate};
use std::fs;
use std::path::Path;

fn docs(arguments: &[&str]) -> String {
    let output = quorate("docs").args(arguments).current_dir("/").output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

fn assert_fails(arguments: &[&str], code: i32, parts: &[&str]) {
    let output = quorate("docs").args(arguments).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}");
    assert!(output.stdout.is_empty(), "{arguments:?}");
    assert_says(String::from_utf8_lossy(&output.stderr), parts);
}

#[test]
fn every_user_page_is_embedded_and_listed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pages = vec![root.join("CHANGELOG.md"), root.join("docs/README.md")];
    for part in fs::read_dir(root.join("docs")).unwrap().map(Result::unwrap) {
        if part.file_name().to_string_lossy().starts_with(char::is_numeric) {
            pages.extend(
                fs::read_dir(part.path())
                    .unwrap()
                    .map(|page| page.unwrap().path()),
            );
        }
    }
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    let internals = fs::read_dir(root.join("docs/internals"))
        .unwrap()
        .map(|page| page.unwrap().path());
    pages.extend(internals.filter(|page| page.to_string_lossy().ends_with("corner-cases.md")));
    let list = docs(&[]);
    assert_eq!(
        list.lines().take_while(|line| !line.is_empty()).count(),
        pages.len()
    );
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        let path = page.strip_prefix(&root).unwrap().to_str().unwrap();
        assert!(docs(&[path]) == text, "{path} differs from the embedded page");
        let title = text.lines().find_map(|line| line.strip_prefix("# ")).unwrap();
        assert_says(&list, &[title]);
    }
}

#[test]
fn names_and_links_select_the_same_text() {
    let section = docs(&["disaster-recovery", "quorum-loss"]);
    assert!(section.starts_with("## Quorum loss\n"), "{section}");
    assert!(!section.contains("\n## "), "{section}");
    assert_eq!(docs(&["disaster-recovery", "Quorum loss"]), section);
    for link in [
        "disaster-recovery#quorum-loss",
        "disaster-recovery.md#quorum-loss",
        "3-run/disaster-recovery.md#quorum-loss",
        "../3-run/disaster-recovery.md#quorum-loss",
        "docs/3-run/disaster-recovery.md#quorum-loss).",
    ] {
        assert_eq!(docs(&[link]), section, "{link}");
    }
    assert_eq!(docs(&["../4-library/README.md"]), docs(&["library"]));
    assert_eq!(docs(&["testing.md"]), docs(&["library-testing"]));
    assert_eq!(docs(&["../../CHANGELOG.md"]), docs(&["changelog"]));
}

#[test]
fn search_prints_runnable_commands() {
    let results = docs(&["--search", "Quorum  LOSS"]);
    assert!(
        results.starts_with("quorate docs disaster-recovery quorum-loss\n"),
        "{results}"
    );
    for command in results.lines() {
        let arguments: Vec<&str> = command.split(' ').skip(2).collect();
        assert_says(docs(&arguments).to_lowercase(), &["quorum"]);
    }
}

#[test]
fn search_finds_a_part_of_a_word_and_a_flag() {
    assert_says(docs(&["--search", "promethe"]), &["quorate docs monitoring"]);
    assert_says(
        docs(&["--search=--max-age"]),
        &["quorate docs backups verifying-the-backup"],
    );
}

#[test]
fn ordinary_questions_are_answered_by_a_top_result_on_its_first_screen() {
    const SCREEN_LINES: usize = 30;
    let rows = include_str!("questions.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let mut problems = Vec::new();
    for row in rows {
        let [question, reference, answer] = Vec::from_iter(row.split('|').map(str::trim))[..] else {
            panic!("{row}");
        };
        let results = docs(&["--search", question]);
        let best = Vec::from_iter(results.lines().take(3));
        if !best.contains(&format!("quorate docs {reference}").as_str()) {
            problems.push(format!("{question} finds {best:?}"));
        }
        let text = docs(&Vec::from_iter(reference.split(' ')));
        if !text.lines().take(SCREEN_LINES).any(|line| line.contains(answer)) {
            problems.push(format!("{reference} does not begin with {answer:?}"));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn an_unknown_page_suggests_a_page_or_a_search() {
    assert_fails(
        &["bakups"],
        1,
        &[
            "\"bakups\"",
            "did you mean `quorate docs backups`?",
            "`quorate docs`",
            "--search TEXT",
        ],
    );
    assert_fails(&["quorum", "loss"], 1, &["`quorate docs --search 'quorum loss'`"]);
    assert_fails(&["search", "lease"], 1, &["`quorate docs --search 'lease'`"]);
    assert_fails(&["search"], 1, &["--search TEXT"]);
    assert_fails(&["won't", "start"], 1, &["--search TEXT"]);
}

#[test]
fn errors_list_the_choices() {
    assert_fails(&["disaster-recovery", "nope"], 1, &["\"nope\"", "quorum-loss"]);
    assert_fails(&["upgrading.md"], 1, &["upgrading, library-upgrading"]);
    assert_fails(&["../internals/security.md"], 1, &[env!("CARGO_PKG_REPOSITORY")]);
    assert_fails(&["--search", "xyzzy"], 1, &["\"xyzzy\""]);
    assert_fails(&["--search", " "], 2, &["at least one word"]);
    assert_fails(&["backups", "--search", "key"], 2, &["--search"]);
}

#[test]
fn a_closed_pipe_is_not_an_error() {
    for line in ["docs", "docs backups", "docs --search member"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = quorate(line).stdout(writer).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
}
