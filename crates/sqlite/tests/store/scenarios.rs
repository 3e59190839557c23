//! Runs the same commands on members with different histories. Responses and contents must match, and none may stop.
//!
//! In the files, a blank line starts a scenario with an empty database. `=>` ends a command, and gives its expected
//! response, in which `...` matches any text. See [`Scripts`](super::member::Scripts) for the syntax of commands.

use quorate::store::Store;

use super::member::Member;

#[test]
fn rejections() {
    check_file(include_str!("scenarios/rejections.txt"));
}

#[test]
fn rollbacks() {
    check_file(include_str!("scenarios/rollbacks.txt"));
}

#[test]
fn connection_state() {
    check_file(include_str!("scenarios/connection_state.txt"));
}

#[test]
fn virtual_tables() {
    check_file(include_str!("scenarios/virtual_tables.txt"));
}

#[test]
fn migrations() {
    check_file(include_str!("scenarios/migrations.txt"));
}

/// What a member does after each command.
#[derive(Clone, Copy, Debug)]
enum History {
    NeverCommits,
    CommitsOnRequest,
    Commits,
    Restarts,
    InstallsImages,
}

fn check_file(text: &str) {
    let fails = |scenario: &&str| std::panic::catch_unwind(|| check(scenario)).is_err();
    let failed: Vec<_> = text
        .split("\n\n")
        .filter(fails)
        .filter_map(|scenario| scenario.lines().next())
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

fn check(scenario: &str) {
    let (mut reference, expected) = play(scenario, History::NeverCommits);
    for history in [
        History::CommitsOnRequest,
        History::Commits,
        History::Restarts,
        History::InstallsImages,
    ] {
        let (mut member, responses) = play(scenario, history);
        assert_eq!(responses, expected, "{history:?}");
        assert!(
            member.contents() == reference.contents(),
            "{history:?} has other contents"
        );
    }
}

fn play(scenario: &str, history: History) -> (Member, Vec<String>) {
    let mut member = Member::new();
    let mut responses = Vec::new();
    let mut command = String::new();
    for line in scenario.lines().filter(|line| !line.starts_with('#')) {
        let Some(expected) = line.strip_prefix("=> ") else {
            command.extend([line, "\n"]);
            continue;
        };
        let response = member.apply(&command);
        member.db().check().expect(&command);
        assert!(
            matches(expected, &response),
            "{history:?}:\n{command}=> {response}\nexpected {expected}"
        );
        responses.push(response);
        command.clear();
        after_command(&mut member, history);
    }
    assert_eq!(command, "", "the last command has no expected response");
    member.commit();
    (member, responses)
}

fn after_command(member: &mut Member, history: History) {
    match history {
        History::NeverCommits => {}
        History::CommitsOnRequest if !member.db().wants_commit() => {}
        History::CommitsOnRequest | History::Commits => member.commit(),
        History::Restarts => {
            member.commit();
            member.restart();
        }
        History::InstallsImages => {
            member.commit();
            let image = member.image();
            member.install(&image).expect("the image is valid");
        }
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once("...") else {
        return pattern == text;
    };
    text.strip_prefix(prefix).is_some_and(|text| {
        (0..=text.len())
            .filter_map(|start| text.get(start..))
            .any(|rest| matches(pattern, rest))
    })
}
