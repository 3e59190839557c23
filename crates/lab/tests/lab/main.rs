//! The lessons, the console, URLs and faults, without a browser. `tests/browser/lab-traces.mjs` has the levels' bugs.
#![allow(clippy::unwrap_used)]

mod curriculum;
mod lessons;
mod state_machine;

use quorate_lab::{Bugs, Lesson, Run, Script, StepKind, Tracing, page};

fn replay(script: &Script) -> Run {
    let (run, refused) = Run::replay(script, Bugs::Absent, Tracing::Lines).unwrap();
    assert_eq!(refused, []);
    run
}

fn open(url: &str) -> Run {
    replay(&url.parse().unwrap())
}

/// Three nodes, led by n1.
fn led() -> Run {
    open("nodes=3&do=0:timeout+n1&t=1000")
}

/// Gives commands, and checks that the trace shows a text within a second.
#[track_caller]
fn check(run: &mut Run, commands: &[&str], expected: &str) {
    let start = run.trace().len();
    commands.iter().for_each(|line| run.command(line).unwrap());
    run.advance(run.now() + 1000);
    let trace = &run.trace()[start..];
    assert!(trace.contains(expected), "{expected} is not in:\n{trace}");
}

#[test]
fn no_lesson_is_done_by_waiting() {
    // Levels need their bugs for this: tests/browser/lab-traces.mjs.
    for lesson in Lesson::all() {
        let mut run = replay(&Script::new(Some(lesson)));
        assert_ne!(run.step().unwrap().kind, StepKind::Scene, "{}", lesson.name);
        run.advance(20_000);
        assert!(run.step().is_some(), "{}", lesson.name);
    }
}

#[test]
fn the_page_has_at_most_a_megabyte() {
    let bytes: usize = page::FILES.iter().map(|file| file.bytes.len()).sum();
    assert!(bytes <= 1_000_000, "the page has {bytes} bytes");
}

#[test]
fn the_console_serves_the_keyspace_at_any_node() {
    let run = &mut led();
    check(
        run,
        &["n3 watch k --prefix", "n2 put k1 \"a b\""],
        "n3 watch PUT k1=a b (revision 2)",
    );
    check(
        run,
        &["txn value(k1) = x then del k1 else put k1 c and get k1"],
        "FAILURE, OK, k1=c (revision 3)",
    );
    check(run, &["n3 get k1 --rev=2"], "k1=a b (revision 3)");
    check(run, &["n2 watch k1 --rev=2"], "n2 watch PUT k1=a b");
    check(
        run,
        &["txn version(k1) > 1 and mod(k1) = 3 then del k --prefix"],
        "SUCCESS, 1 deleted",
    );
    check(run, &["compact 4"], "answers ok compact");
    check(run, &["get k1 --rev=2"], "answers refused get");
    check(run, &["isolate n3", "put k2 1"], "answers ok put");
    check(run, &["heal"], "n3 watch PUT k2=1");
}

#[test]
fn a_kill_keeps_the_unsynced_tail_and_a_power_cut_takes_it() {
    let run = &mut led();
    check(run, &["disk n2 5000", "put x 1"], "n2 write 2@1");
    check(run, &["kill n2"], "n2 stops and loses 0");
    check(run, &["unplug n2"], "n2 stops and loses 1");
}

#[test]
fn messages_are_dropped_delayed_and_duplicated() {
    let arrivals = |command: &str| {
        let mut run = led();
        run.command("n2 put x 1").unwrap();
        let forward = run.messages().pop().unwrap();
        run.command(&command.replace('#', forward.split(' ').next().unwrap()))
            .unwrap();
        run.advance(1150);
        run.trace().matches("deliver n2@1 -> n1 Forward").count()
    };
    assert_eq!(
        ["drop #", "delay # 500", "delay # 1", "duplicate #"].map(arrivals),
        [0, 0, 1, 2]
    );
}

#[test]
fn a_refused_command_says_why_and_changes_nothing() {
    let (mut run, mut untouched) = (led(), led());
    for (line, reason) in [
        ("", "expected a request"),
        ("fly", "unknown command \"fly\""),
        ("put x", "put KEY VALUE"),
        ("put \"x 1", "closing quote"),
        ("put x \u{1b}[2J", "control characters"),
        ("txn then put x 1 and put x 2", "duplicate key"),
        ("isolate n1 n9", "node n9 does not exist"),
        ("cut n1 n1", "two different nodes"),
        ("start n1", "already running"),
        ("n1 apply double", "only in the lesson"),
        ("propose random", "only in the lesson"),
        ("clock n1 0", "from 10 to 400"),
        ("drop 9999", "not in flight"),
        ("replace n9", "node n9 does not exist"),
    ] {
        let error = run.command(line).unwrap_err().to_string();
        assert!(error.contains(reason), "{line}: {error}");
    }
    for run in [&mut run, &mut untouched] {
        check(run, &["add"], "n4 has caught up");
    }
    assert_eq!((run.hash(), run.script()), (untouched.hash(), untouched.script()));
}

#[test]
fn urls_keep_any_text_and_name_their_mistakes() {
    let mut run = led();
    run.command("put a+b,c&d=#%20 \"ü :\"").unwrap();
    assert_eq!(run.script().to_string().parse(), Ok(run.script()));
    for (url, reason) in [
        ("#nodes=99", "from 1 to 5"),
        ("#do=5:heal,4:heal", "command 2"),
        ("#do=heal", "TIME:COMMAND"),
        ("#t=99999999999", "\"t\" in the URL"),
        ("#lesson=x", "available lessons: state-machine, election"),
        ("#off=M0", "no level"),
    ] {
        let error = url.parse::<Script>().unwrap_err().to_string();
        assert!(error.contains(reason), "{url}: {error}");
    }
    assert!(Run::new(&"#off=M17".parse().unwrap(), Bugs::Absent, Tracing::Hash).is_err());
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn chaos_breaks_no_promise_and_no_node() {
    let mut unseen = vec![
        "installs snapshot",
        "truncates",
        "is taken away",
        "stops and loses 1",
        "answers ok txn",
    ];
    for seed in 1..=20 {
        let run = open(&format!(
            "seed={seed}&nodes={}&do=0:load+10,0:chaos+on&t=60000",
            3 + seed % 3
        ));
        assert!(
            run.violations().is_empty(),
            "{}: {:?}",
            run.script(),
            run.violations()
        );
        assert!(!run.trace().contains(" fails\n"), "{}", run.script());
        unseen.retain(|text| !run.trace().contains(text));
    }
    assert!(unseen.is_empty(), "{unseen:?}");
}

#[test]
fn the_size_of_the_steps_does_not_change_the_trace() {
    let url = "do=0:load+10,0:chaos+on";
    let mut run = open(url);
    (1..=20_000).for_each(|time| run.advance(time));
    assert_eq!(run.hash(), open(&format!("{url}&t=20000")).hash());
    assert_ne!(run.hash(), open(&format!("{url}&t=20000&seed=2")).hash());
}
