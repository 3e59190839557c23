//! The rows that members compare.

use quorate::store::Store;

use super::member::{Member, RICH, fill};

#[test]
fn every_logical_difference_is_detected() {
    let expected = Member::with(RICH).contents();
    for (original, changed) in [
        ("(3, NULL)", "(4, NULL)"),
        ("(5, -1)", "(5, -1.0)"),
        ("ON posts (body)", "ON posts (body DESC)"),
        ("bm25(10.0)", "bm25(11.0)"),
        ("'blue'", "'gray'"),
        ("'green'", "'brown'"),
        ("(1, 2, 3)", "(1, 2, 4)"),
        ("pairs VALUES (1, 2)", "pairs VALUES (1, 3)"),
        ("ANALYZE posts", ""),
        (
            "ANALYZE posts",
            "ANALYZE posts\nUPDATE sqlite_sequence SET seq = 9",
        ),
        ("user_version = 4", "user_version = 6"),
        ("application_id = 5", "application_id = 6"),
    ] {
        assert!(
            Member::with(&RICH.replace(original, changed)).contents() != expected,
            "{original} -> {changed}"
        );
    }
}

#[test]
fn layout_and_mark_are_ignored() {
    assert_eq!(Member::with("").contents(), []);
    let mut member = Member::with(RICH);
    let expected = member.contents();
    member.write(&fill(20, 3000));
    member.write("DELETE FROM t WHERE rowid > 21\nINSERT INTO search (search) VALUES ('rebuild')");
    assert_eq!(member.contents(), expected);
}

#[test]
fn later_commits_are_not_listed() {
    let mut member = Member::with("CREATE TABLE t (a)\nCREATE TABLE u AS SELECT 1");
    // The scan cannot buffer this much, so it reads `u` after the commit.
    member.write(&fill(20, 300_000));
    let rows = member.db().checkpoint().unwrap();
    member.write("DROP TABLE u");
    assert_eq!(rows.last().unwrap().unwrap().table, "u");
}
