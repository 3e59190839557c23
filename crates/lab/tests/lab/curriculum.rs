//! Properties of the course as a whole: lesson numbers, terminology and the distribution of correct answers.

use quorate_lab::{Choice, Invariant, Lesson};

use super::lessons::lessons;

#[test]
fn released_lessons_keep_their_names_and_numbers() {
    let names: Vec<&str> = lessons().map(|lesson| lesson.name).collect();
    assert_eq!(
        names[..=12].join(" "),
        "state-machine election write unsynced split-vote repair figure-8 pre-vote read-index snapshot \
         joint-consensus lost-disk bridge"
    );
}

#[test]
fn terms_are_defined_in_the_first_lesson_that_mentions_them() {
    let checked = [
        Invariant::ElectionSafety,
        Invariant::LeaderCompleteness,
        Invariant::StateMachineSafety,
        Invariant::Durability,
        Invariant::Linearizability,
    ];
    let mut terms = vec![
        "Leader Append-Only",
        "Log Matching",
        "RequestVote",
        "AppendEntries",
        "InstallSnapshot",
        "quorum",
        "commit index",
        "election restriction",
    ];
    terms.extend(checked.map(Invariant::name));
    terms.extend(
        Lesson::all()
            .iter()
            .filter(|level| level.bug.is_some())
            .map(|level| level.breaks),
    );
    for term in terms {
        let mentions = |lesson: &&Lesson| format!("{lesson:?} {:?}", lesson.guidance()).contains(term);
        let first = Lesson::all().iter().find(mentions).expect(term);
        let mut paragraphs = first
            .steps
            .iter()
            .flat_map(|step| &step.text)
            .chain(&first.conclusion);
        let is_defined = paragraphs.any(|text| text.contains(&format!("**{term}**")));
        assert!(
            is_defined && first.bug.is_none(),
            "{} uses {term} before a lesson defines it",
            first.name
        );
    }
}

#[test]
fn position_does_not_reveal_the_correct_answer() {
    for position in 0..3 {
        let percent = success_rate(|choices| choices.get(position));
        assert!(
            (28..=38).contains(&percent),
            "answer {position} is correct in {percent}%"
        );
    }
}

#[test]
fn length_does_not_reveal_the_correct_answer() {
    for rank in 0..3 {
        let percent = success_rate(|choices| {
            let mut sorted: Vec<&Choice> = choices.iter().collect();
            sorted.sort_by_key(|choice| choice.text.len());
            sorted.get(rank).copied()
        });
        assert!(
            (25..=42).contains(&percent),
            "length rank {rank} is correct in {percent}%"
        );
    }
}

/// The terminal prints each answer directly after its number.
#[test]
fn no_answer_begins_with_a_digit() {
    for lesson in lessons() {
        let predictions = lesson.guidance().iter().flat_map(|step| &step.choices);
        for choice in predictions.chain(&lesson.choices) {
            assert!(!choice.text.starts_with(char::is_numeric), "{}", choice.text);
        }
    }
}

/// The percentage of all questions that a guessing strategy answers correctly.
fn success_rate(guess: impl Fn(&[Choice]) -> Option<&Choice>) -> usize {
    let predictions = lessons().flat_map(Lesson::guidance).map(|step| &step.choices);
    let closing = lessons().map(|lesson| &lesson.choices);
    let questions: Vec<_> = predictions
        .chain(closing)
        .filter(|choices| !choices.is_empty())
        .collect();
    let correct = questions
        .iter()
        .filter_map(|choices| guess(choices))
        .filter(|choice| choice.is_right);
    100 * correct.count() / questions.len()
}
