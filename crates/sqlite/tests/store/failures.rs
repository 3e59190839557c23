//! Real storage failures stop the member, even if the application ignores them.

use std::process::Command;
use std::{env, fs};

use quorate::store::{Durability, Store};

use super::member::{Member, extended, fill, finish_image};

fn with_corrupt_page(schema: &str) -> Member {
    let mut member = Member::with(&format!("CREATE TABLE t (a)\n{schema}"));
    member.write(&fill(50, 1000));
    let path = member.path("state.db");
    let directory = member.stop();
    let mut bytes = fs::read(&path).expect("the file exists");
    let last_page = bytes.len() - 4096;
    bytes[last_page..].fill(0xff);
    fs::write(path, bytes).expect("the file is writable");
    Member::open(extended(), directory)
}

fn assert_stopped(member: &mut Member) {
    let error = member.db().check().expect_err("the failure is reported");
    assert!(error.to_string().contains("state.db"), "{error}");
    assert!(member.db().commit(b"later", Durability::Synced).is_err());
}

#[test]
fn corrupt_page_stops_the_member() {
    for script in [
        "try SELECT max(a) FROM t",
        "try UPDATE t SET a = 1",
        "query:\ntry SELECT max(a) FROM t",
    ] {
        let mut member = with_corrupt_page("");
        assert!(member.apply(script).starts_with("error"), "{script}");
        assert!(member.apply("SELECT 1").starts_with("error"));
        assert_stopped(&mut member);
    }
}

#[test]
fn corrupt_page_fails_comparisons_and_images() {
    let unusable_table =
        "CREATE TABLE gone (a)\nCREATE VIRTUAL TABLE f USING fts4(content=gone)\nDROP TABLE gone";
    for schema in ["", unusable_table, "CREATE VIEW v AS SELECT * FROM gone"] {
        let mut member = with_corrupt_page(schema);
        assert!(member.db().checkpoint().unwrap().any(|row| row.is_err()));
        assert!(finish_image(member.begin_image()).is_err(), "{schema}");
        assert!(member.db().needs_maintenance());
        assert_stopped(&mut member);
    }
}

#[test]
fn failed_file_write_stops_the_member() {
    const IN_CHILD: &str = "QUORATE_TEST_FILE_SIZE_IS_LIMITED";
    if env::var_os(IN_CHILD).is_none() {
        // The limit applies to a whole process.
        let output = Command::new("sh")
            .args([
                "-c",
                "trap '' XFSZ; ulimit -f 1000; exec \"$0\" failed_file_write_stops_the_member",
            ])
            .arg(env::current_exe().unwrap())
            .env(IN_CHILD, "1")
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains("ok. 1 passed"), "{report}");
        return;
    }

    let mut member = Member::with("CREATE TABLE t AS SELECT 1 AS a");
    assert!(
        member
            .apply(&format!("try {}", fill(50, 100_000)))
            .starts_with("error")
    );
    assert_stopped(&mut member);
    member.restart();
    // This write fits in SQLite's cache, so only its commit fails.
    assert_eq!(member.apply(&fill(12, 100_000)), "ok");
    member.db().commit(b"later", Durability::Synced).unwrap_err();
    member.restart();
    assert_eq!(member.query("SELECT a FROM t"), "1");
    assert_eq!(member.db().mark().unwrap().unwrap(), b"committed");
}

#[test]
#[ignore = "needs 3 GB of memory"]
fn allocation_limit_fails_only_its_command() {
    let mut member = Member::with("CREATE TABLE t (a)");
    member.write(&fill(25, 1));
    assert_eq!(member.apply("DELETE FROM t WHERE rowid = 1"), "ok");
    let response = member.apply("SELECT length(jsonb_group_array(printf('%.*c', 100000000, 'x'))) FROM t");
    assert!(response.contains("out of memory"), "{response}");
    member.commit();
    assert_eq!(member.query("SELECT count(*) FROM t"), "24");
}
