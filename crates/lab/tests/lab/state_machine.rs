//! The lesson on state machine replication computes each replica's state from the reader's commands.

use quorate_lab::{HELP, Help, Lesson, Run};

use super::lessons::{attempt, begin, challenges, solve};
use super::replay;

fn challenge(number: usize) -> Run {
    replay(&challenges(Lesson::named("state-machine").unwrap())[number])
}

/// The value of x on each replica, as the terminal shows it.
fn values(run: &Run) -> Vec<u64> {
    let value = |line: &str| line.split_whitespace().nth(1)?.strip_prefix("x=")?.parse().ok();
    run.to_string().lines().filter_map(value).collect()
}

fn is_converged(run: &Run) -> bool {
    let values = values(run);
    values == [values[0]; 3]
}

#[test]
fn replicas_diverge_exactly_when_their_orders_differ() {
    let orders = [(["increment", "double"], 6), (["double", "increment"], 5)];
    for combination in 0..8 {
        let mut run = challenge(0);
        let done = run.steps_done();
        assert_eq!(values(&run), [2, 2, 2]);
        for replica in 0..3 {
            let (order, expected) = orders[(combination >> replica) & 1];
            for update in order {
                run.command(&format!("n{} apply {update}", replica + 1)).unwrap();
            }
            assert_eq!(values(&run)[replica], expected);
        }
        if is_converged(&run) {
            assert_eq!(run.steps_done(), done);
            assert!(run.remarks().any(|text| text.contains("same order")));
        } else {
            assert_eq!(run.steps_done(), done + 1);
            assert!(solve(&mut run) && is_converged(&run), "{run}");
        }
    }
}

#[test]
fn omitting_a_command_does_not_count_as_reordering() {
    let mut run = challenge(0);
    assert!(!attempt(&mut run, &["n1 apply double"]));
    assert!(run.explanation()[0].contains("not all applied the same commands"));
}

#[test]
fn only_a_nondeterministic_command_diverges_through_the_log() {
    assert!(!attempt(&mut challenge(1), &["n1 apply double"]));
    let mut run = challenge(1);
    assert!(!attempt(
        &mut run,
        &["n3 propose double", "propose increment", "roll"]
    ));
    assert!(is_converged(&run), "{run}");
    assert!(attempt(&mut run, &["n2 propose random"]));
    assert!(!is_converged(&run), "{run}");
    assert!(solve(&mut run) && is_converged(&run), "{run}");
    assert!(run.step().is_none() && run.violations().is_empty());
}

#[test]
fn invalid_commands_are_rejected_without_effect() {
    let mut run = begin("state-machine");
    let hash = run.hash();
    for (line, reason) in [
        ("apply double", "usage: NODE apply"),
        ("n1 apply random", "usage: NODE apply"),
        ("n9 apply double", "does not exist"),
        ("propose", "usage: propose"),
        ("propose set -1", "not a number"),
        ("stop n1", "supports only"),
    ] {
        let error = run.command(line).unwrap_err().to_string();
        assert!(error.contains(reason), "{line}: {error}");
    }
    assert_eq!(run.hash(), hash);
}

#[test]
fn help_lists_only_the_commands_of_the_lesson() {
    let own = Help::of(Lesson::named("state-machine").ok());
    let forms: Vec<&str> = own.commands.iter().map(|(form, _)| *form).collect();
    assert_eq!(
        forms,
        [
            "NODE apply increment|double",
            "propose increment|double|random|set N",
            "roll"
        ]
    );
    let mut run = begin("state-machine");
    for command in run.understand(own.phrases.split('`').nth(1).unwrap()).unwrap() {
        run.command(&command).unwrap();
    }
    for lesson in [None, Lesson::named("election").ok()] {
        let other = Help::of(lesson);
        for row in HELP {
            assert_ne!(
                own.commands.contains(row),
                other.commands.contains(row),
                "{row:?}"
            );
        }
    }
}

#[test]
fn the_step_that_introduces_the_log_defines_its_labels() {
    let lesson = Lesson::named("state-machine").unwrap();
    let first = lesson
        .guidance()
        .iter()
        .position(|step| step.panels.contains(&"logs"));
    let text = lesson.steps[first.unwrap()].text.join(" ");
    for label in ["term", "not synced", "voters", "committed", "commit index"] {
        assert!(text.contains(&format!("**{label}**")), "{label}");
    }
}
