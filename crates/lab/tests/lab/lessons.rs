//! The lessons as a reader meets them: their own way, other moves, plain words, and what is counted and explained.

use quorate_lab::{Lesson, Run, Script, StepKind};

use super::{check, led, open, replay};

pub(super) fn lessons() -> impl Iterator<Item = &'static Lesson> {
    Lesson::all().iter().filter(|lesson| lesson.bug.is_none())
}

pub(super) fn begin(name: &str) -> Run {
    replay(&Script::new(Some(Lesson::named(name).unwrap())))
}

/// Gives commands while the step lasts, and waits for its end. Returns true if it is done.
pub(super) fn attempt(run: &mut Run, commands: &[&str]) -> bool {
    let done = run.steps_done();
    for line in commands {
        // The moves of an earlier step may have made a command needless.
        if run.steps_done() == done {
            _ = run.command(line);
        }
    }
    run.steps_done() > done || run.finish_step()
}

pub(super) fn solve(run: &mut Run) -> bool {
    run.step().is_some_and(|step| attempt(run, &step.commands))
}

/// The run at the beginning of each challenge of a lesson.
pub(super) fn challenges(lesson: &'static Lesson) -> Vec<Script> {
    let (mut run, mut found) = (begin(lesson.name), Vec::new());
    while let Some(step) = run.step() {
        if step.kind == StepKind::Challenge {
            found.push(run.script());
        }
        assert!(solve(&mut run), "{}: {}", run.script(), step.task);
    }
    found
}

#[test]
fn every_lesson_reaches_its_goal_and_replays_from_its_url() {
    let play = |lesson, seed| {
        let mut run = replay(&Script {
            seed,
            ..Script::new(Some(lesson))
        });
        while solve(&mut run) {}
        run
    };
    let mut stuck = String::new();
    for lesson in lessons() {
        let run = play(lesson, lesson.seed);
        if let Some(step) = run.step() {
            let seed = (1..50).find(|seed| play(lesson, *seed).step().is_none());
            stuck += &format!(
                "{}: {}\n{run}a seed that works: {seed:?}\n",
                run.script(),
                step.task
            );
        }
        assert!(run.violations().is_empty(), "{}", lesson.name);
        let again = open(&format!("http://localhost/{}", run.script()));
        assert_eq!((again.hash(), again.steps_done()), (run.hash(), run.steps_done()));
    }
    assert!(stuck.is_empty(), "{stuck}");
}

#[test]
fn every_step_is_a_prediction_or_a_move_of_the_reader() {
    for lesson in lessons() {
        let right = |choices: &[quorate_lab::Choice]| choices.iter().filter(|choice| choice.is_right).count();
        assert_eq!(right(&lesson.choices), 1, "{}", lesson.name);
        for (step, guidance) in lesson.steps.iter().zip(lesson.guidance()) {
            match step.kind {
                StepKind::Scene => {}
                StepKind::Task => assert_eq!(right(&guidance.choices), 1, "{}", step.task),
                StepKind::Challenge => assert_ne!(guidance.hint, "", "{}", step.task),
            }
        }
        for kind in [StepKind::Task, StepKind::Challenge] {
            assert!(
                lesson.steps.iter().any(|step| step.kind == kind),
                "{}",
                lesson.name
            );
        }
    }
}

#[test]
fn no_challenge_but_a_fork_is_done_by_waiting() {
    for script in lessons().flat_map(challenges) {
        let mut run = replay(&script);
        let is_fork = run.guidance().unwrap().is_fork();
        assert_eq!(run.finish_step(), is_fork, "{script}");
    }
}

/// Tries each button of each node and link in each challenge: alone, and before the challenge's own commands.
#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn after_any_move_that_solves_a_challenge_the_lesson_can_be_finished() {
    const BUTTONS: &str =
        "stop #,kill #,start #,isolate #,heal #,timeout #,transfer #,# put x 7,# get x,snapshot #";
    let mut dead_ends = String::new();
    for script in lessons().flat_map(challenges) {
        let mut moves = vec!["heal".to_owned()];
        for a in 1..=5 {
            moves.extend(BUTTONS.split(',').map(|form| form.replace('#', &format!("n{a}"))));
            moves.extend((1..a).flat_map(|b| [format!("cut n{b} n{a}"), format!("link n{b} n{a}")]));
        }
        for (line, is_alone) in moves.iter().flat_map(|line| [(line, true), (line, false)]) {
            let mut run = replay(&script);
            let (done, step) = (run.steps_done(), run.step().unwrap());
            if run.command(line).is_err() {
                continue;
            }
            if run.steps_done() > done || attempt(&mut run, if is_alone { &[] } else { &step.commands }) {
                while solve(&mut run) {}
                if let Some(step) = run.step() {
                    dead_ends += &format!("{}: {}\n", run.script(), step.task);
                }
            }
            assert!(run.violations().is_empty(), "{}", run.script());
        }
    }
    assert!(dead_ends.is_empty(), "{dead_ends}");
}

#[test]
fn figure_8_has_two_endings() {
    let fork = challenges(Lesson::named("figure-8").unwrap()).remove(0);
    let tallies = replay(&fork).tallies().join("\n");
    let old = "entry 2 (x=1): [n1 yes, n2 yes, n3 -] 2, needs 2; not committed: from an earlier term";
    assert!(tallies.contains(old), "{tallies}");
    for (moves, ending, shown) in [
        (
            &["cut n1 n2", "link n2 n3"][..],
            "x=1 is overwritten",
            "n2 truncates its log from 2",
        ),
        (
            &["isolate n1", "link n2 n3"],
            "x=1 is overwritten",
            "n1 truncates its log from 2",
        ),
        (&[], "x=1 is committed", "n3 PreVoteDenied term=4 log ends at 3@3"),
        (&["stop n1", "link n2 n3"], "x=1 is committed", "n2 leads term 4"),
        (&["heal"], "x=1 is committed", "n3 truncates its log from 2"),
    ] {
        let mut run = replay(&fork);
        assert!(attempt(&mut run, moves) && solve(&mut run), "{}", run.script());
        assert_eq!((run.step(), run.ending().unwrap().title), (None, ending));
        assert!(run.trace().contains(shown), "{}", run.script());
    }
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn any_two_moves_at_the_fork_of_figure_8_lead_to_a_true_ending() {
    const BUTTONS: &str =
        "stop n1,stop n2,stop n3,isolate n1,isolate n2,heal n3,link n2 n3,link n1 n3,timeout n2";
    let fork = challenges(Lesson::named("figure-8").unwrap()).remove(0);
    for (first, second) in BUTTONS
        .split(',')
        .flat_map(|a| BUTTONS.split(',').map(move |b| (a, b)))
    {
        let mut run = replay(&fork);
        let repair = ["heal", "start n1", "start n2", "start n3"];
        assert!(
            attempt(&mut run, &[first, second]) || attempt(&mut run, &repair),
            "{}",
            run.script()
        );
        assert!(solve(&mut run), "{}", run.script());
        let is_final = run.ending().unwrap().title == "x=1 is committed";
        assert_eq!(
            run.to_string().contains("[2@1 x=1]"),
            is_final,
            "{}",
            run.script()
        );
    }
}

#[test]
fn each_way_to_treat_the_first_leader_has_its_own_explanation() {
    let script = challenges(Lesson::named("election").unwrap()).remove(0);
    for (line, is_done, remark, why) in [
        ("stop n1", true, "their election timers expire", "n1 is down"),
        ("kill n1", true, "without waiting", "n1 is down"),
        ("isolate n1", true, "it is partitioned", "n1 has no leader"),
        (
            "stop n2",
            false,
            "does not trigger an election",
            "can reach 2 of 3 voters",
        ),
        (
            "cut n1 n2",
            false,
            "rejects pre-vote requests",
            "cannot win an election: n3 still has a leader",
        ),
        (
            "transfer n2",
            false,
            "leadership transfer",
            "n2 is the leader in term 2",
        ),
    ] {
        let mut run = replay(&script);
        assert_eq!(attempt(&mut run, &[line]), is_done, "{line}");
        assert!(run.remarks().any(|text| text.contains(remark)), "{line}");
        let explanation = run.explanation().join(" ");
        assert!(explanation.contains(why), "{line}: {explanation}");
    }
}

#[test]
fn rejected_request_is_explained_after_its_cause_has_passed() {
    let mut run = replay(&challenges(Lesson::named("read-index").unwrap())[0]);
    assert!(!attempt(&mut run, &["n3 put x 5"]));
    assert!(run.explanation()[0].contains("\"put x 5\" on n3, failed (rejected: "));
    assert!(run.remarks().any(|text| text.contains("Retry the write")));
    assert!(attempt(&mut run, &["n3 put x 5"]));
    assert!(!run.explanation().concat().contains("failed"));
}

#[test]
fn reconnecting_an_isolated_peer_is_reported() {
    let mut run = replay(&challenges(Lesson::named("figure-8").unwrap())[0]);
    run.command("isolate n1").unwrap();
    run.command("heal n3").unwrap();
    assert_eq!(count_notes(&run, "n3 is reconnected to n1 and n2."), 1);
    assert!(run.remarks().any(|text| text.contains("also reconnects n1")));
}

#[test]
fn another_move_during_a_prediction_leaves_the_lesson() {
    let mut run = begin("election");
    assert!(!attempt(&mut run, &["timeout n2", "timeout n1"]));
    assert!(
        run.remarks()
            .any(|text| text.contains("question no longer applies"))
    );
}

#[track_caller]
fn count_notes(run: &Run, text: &str) -> usize {
    run.notes().filter(|note| note.text.contains(text)).count()
}

#[test]
fn refusals_are_told_with_their_reasons() {
    let mut run = begin("repair");
    while solve(&mut run) {}
    for text in [
        "n3 rejects AppendEntries from n2. Log mismatch: entry 4 has term 2, not 3.",
        "n2 lowers its next index for n3 from 5 to 3.",
        "n2 lowers its next index for n3 from 3 to 2.",
    ] {
        assert_eq!(count_notes(&run, text), 1, "{text}");
    }
    let run = open("nodes=4&do=0:cut+n1+n3,0:timeout+n1,0:timeout+n3,120:heal&t=600");
    assert_eq!(
        count_notes(
            &run,
            "n1 rejects RequestVote from n3. Already voted for itself in term 1"
        ),
        1
    );
}

#[test]
fn a_node_that_asks_in_vain_is_told_of_once() {
    let mut run = led();
    run.command("cut n1 n3").unwrap();
    run.advance(20_000);
    assert!(run.trace().matches("n3 is pre-candidate").count() > 5);
    assert_eq!(count_notes(&run, "n3 has no leader"), 1);
    assert_eq!(
        count_notes(
            &run,
            "n2 rejects a pre-vote request from n3. Leader n1 is still active"
        ),
        1
    );
    assert!(
        run.tallies()
            .contains(&"Pre-votes for n3: [n1 -, n2 no, n3 yes] 1, needs 2; no quorum".into())
    );
}

#[test]
fn a_joint_change_is_counted_in_both_groups() {
    let run = replay(&challenges(Lesson::named("joint-consensus").unwrap())[0]);
    let both = "old[n1 yes, n2 -, n3 yes] 2, needs 2; new[n1 yes, n2 -, n4 -] 1, needs 2; not committed";
    assert!(run.tallies().join("\n").contains(both), "{:?}", run.tallies());
}

#[test]
fn copies_without_raft_disagree() {
    let run = &mut open("nodes=3&off=raft&t=2000");
    check(run, &["n1 put x 1", "n2 put x 2"], "n2 answers ok put");
    check(run, &["n1 get x"], "x=1");
    check(run, &["n2 get x"], "x=2");
    assert!(run.violations().is_empty());
}

#[test]
fn moves_are_understood_in_plain_words() {
    let run = led();
    for (words, commands) in [
        ("stop n1", "stop n1"),
        ("Stop the leader.", "stop n1"),
        ("Stop the leader, or cut it off", "stop n1"),
        ("Stop both followers, and read x.", "stop n2;stop n3;get x"),
        ("cut n3 off and give it a write", "isolate n3;n3 put x 1"),
        ("Switch n2 off", "stop n2"),
        ("Cut the power of all", "stop n1;stop n2;stop n3"),
        ("Let the timer of n2 run out", "timeout n2"),
        ("cut the link between n1 and n2", "cut n1 n2"),
        ("Connect n1 and n2", "link n1 n2"),
        ("Repair all links", "heal"),
        ("make n2 the leader", "transfer n2"),
        ("Write Key=Value at n2", "n2 put Key Value"),
        ("Restore all links", "heal"),
        ("write x on n2", "n2 put x 1"),
        ("write x=5 on n2", "n2 put x 5"),
        ("read x on n2", "n2 get x"),
        ("read x locally on n2", "n2 get x --consistency=s"),
        ("isolate n3 and write x", "isolate n3;put x 1"),
        ("apply double on n2", "n2 apply double"),
        ("put apply double", "put apply double"),
        ("write a key", "put x 1"),
        ("read x locally at n3", "n3 get x --consistency=s"),
        ("put a \"b; c\"", "put a \"b; c\""),
        ("isolate n1; n1 put x 1", "isolate n1;n1 put x 1"),
    ] {
        assert_eq!(
            run.understand(words).map(|found| found.join(";")),
            Ok(commands.to_owned()),
            "{words}"
        );
    }
    for (words, reason) in [
        ("do not stop n1", "unknown command \"do\""),
        ("stop", "specify a node, for example: stop n1"),
        ("put x", "put KEY VALUE"),
        (";", "unknown command"),
    ] {
        let error = run.understand(words).unwrap_err().to_string();
        assert!(error.contains(reason), "{words}: {error}");
    }
}

#[test]
fn any_words_are_commands_or_an_error() {
    let words: Vec<&str> =
        "stop cut off and then or it all leader n1 n2 n99999999999999999999 write x=1 = ; \" ü make let at links"
            .split(' ')
            .collect();
    let (run, mut random, mut understood) = (led(), 1_usize, 0);
    for length in (0..5000).map(|number| number % 6) {
        let mut draw = |_| {
            random = (random * 75 + 74) % 65_537;
            words[random % words.len()]
        };
        let line = (0..length).map(&mut draw).collect::<Vec<_>>().join(" ");
        for command in run.understand(&line).into_iter().flatten() {
            assert_eq!(run.understand(&command), Ok(vec![command.clone()]), "{line}");
            understood += 1;
        }
    }
    assert!(understood > 20);
}
