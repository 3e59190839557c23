//! `quorate learn`: the lessons of the laboratory in a terminal, step by step.

use anyhow::{Context, ensure};
use clap::Args;
use quorate_lab::{Bugs, Choice, Guidance, Help, Lesson, Run, Script, Step, StepKind, Tracing, page};
use quorate_operations::terminal::output;
use std::{io, mem};

/// The arguments of `quorate learn`.
#[derive(Args)]
#[command(
    after_help = "Examples:\n  quorate learn\n  quorate learn state-machine\n  quorate learn figure-8 --play"
)]
pub(crate) struct Options {
    /// Lesson name or number; omit it to list the lessons
    lesson: Option<String>,
    /// Run all steps automatically, without prompting
    #[arg(long, requires = "lesson")]
    play: bool,
}

/// Runs the command.
///
/// # Errors
///
/// If there is no such lesson, or the terminal fails.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let Some(name) = &options.lesson else {
        for (number, lesson) in lessons() {
            output::print(&format!("{number:>2}  {:<16} {}\n", lesson.name, lesson.title))?;
        }
        say("Start with `quorate learn 0`, or run `quorate lab` to take the lessons in a browser.")?;
        return output::print(MANUAL);
    };
    let numbered = lessons().find(|(number, _)| name.parse() == Ok(*number));
    let lesson = numbered.map_or_else(|| Lesson::named(name), |(_, lesson)| Ok(lesson))?;
    ensure!(
        lesson.bug.is_none(),
        "level {name:?} requires an injected bug that is available only in the browser; run `quorate lab`"
    );
    say(&lesson.title.to_uppercase())?;
    say(&format!("Goal: {}", lesson.goal))?;
    let mut player = Player::new(lesson, options.play)?;
    if !player.find_all_endings()? {
        return Ok(());
    }
    say_all(&lesson.conclusion)?;
    if !options.play {
        quiz(lesson)?;
    }
    further_reading(lesson)
}

/// Lesson numbers are command-line arguments, so they must stay stable. The introduction is lesson 0.
fn lessons() -> impl Iterator<Item = (usize, &'static Lesson)> {
    (0..).zip(Lesson::all().iter().filter(|lesson| lesson.bug.is_none()))
}

struct Player {
    lesson: &'static Lesson,
    run: Run,
    /// True if nobody is asked.
    is_automatic: bool,
    /// The moments before the reader's moves.
    history: Vec<Script>,
    /// The moment at which the present step began.
    beginning: Script,
    /// The moment from which the lesson can reach several endings.
    fork: Option<Script>,
    endings: Vec<&'static str>,
    /// The number of the last note that was printed, and the number of remarks.
    told: (u64, usize),
    /// The step whose text was printed last.
    introduced: Option<usize>,
    /// The number of hints that were given in this step.
    hints: usize,
}

impl Player {
    fn new(lesson: &'static Lesson, is_automatic: bool) -> anyhow::Result<Self> {
        let beginning = Script::new(Some(lesson));
        let mut player = Self {
            lesson,
            run: Run::new(&beginning, Bugs::Absent, Tracing::Hash)?,
            is_automatic,
            history: Vec::new(),
            beginning: beginning.clone(),
            fork: None,
            endings: Vec::new(),
            told: (0, 0),
            introduced: None,
            hints: 0,
        };
        player.go_to(&beginning)?;
        Ok(player)
    }

    fn go_to(&mut self, script: &Script) -> anyhow::Result<()> {
        (self.run, _) = Run::replay(script, Bugs::Absent, Tracing::Hash)?;
        self.told = (
            self.run.notes().last().map_or(0, |note| note.number),
            self.run.remarks().count(),
        );
        self.show()
    }

    /// Plays to the end, and again from the fork while an ending is missing. Returns false if the reader quits.
    fn find_all_endings(&mut self) -> anyhow::Result<bool> {
        let count = self
            .lesson
            .guidance()
            .iter()
            .filter(|step| step.ending.is_some())
            .count();
        loop {
            while let Some((step, guidance)) = self.run.step().zip(self.run.guidance()) {
                if !self.take_turn(step, guidance)? {
                    return Ok(false);
                }
            }
            let Some((ending, fork)) = self.run.ending().zip(self.fork.clone()) else {
                return Ok(true);
            };
            if !self.endings.contains(&ending.title) {
                self.endings.push(ending.title);
            }
            say(&format!(
                "OUTCOME {} OF {count}: {}",
                self.endings.len(),
                ending.title
            ))?;
            say_all(&ending.text)?;
            if self.endings.len() == count {
                return Ok(true);
            }
            say("Rewinding the simulation so that you can find the other outcome.")?;
            self.go_to(&fork)?;
        }
    }

    /// Prints the task, and obeys one line. Returns false if the reader quits.
    fn take_turn(&mut self, step: &'static Step, guidance: &'static Guidance) -> anyhow::Result<bool> {
        let number = self.run.steps_done();
        if self.introduced.replace(number) != Some(number) {
            (self.beginning, self.hints) = (self.run.script(), 0);
            if guidance.is_fork() && self.fork.is_none() {
                self.fork = Some(self.run.script());
            }
            say_all(&step.text)?;
            introduce(step, guidance)?;
        }
        let prompt = match step.kind {
            StepKind::Challenge => "Type a command, `hint`, `why`, `back`, `help` or `quit`; Enter resumes",
            _ if self.has_moved() => "Type a command, or `retry` to return to the question; Enter resumes",
            StepKind::Scene | StepKind::Task => "Type an answer number, `back`, `help` or `quit`",
        };
        if self.is_automatic {
            let is_done = match self.must_wait(guidance) {
                true => self.wait()?,
                false => self.solve()?,
            };
            ensure!(is_done, "failed to complete the step \"{}\"", step.task);
            return judge(&guidance.choices, None).map(|()| true);
        }
        match ask(prompt)?.filter(|line| line != "quit") {
            Some(line) => self.obey(&line, step, guidance).map(|()| true),
            None => Ok(false),
        }
    }

    /// True at a fork whose commands lead to an ending that was found already. The other comes about by itself.
    fn must_wait(&self, guidance: &Guidance) -> bool {
        let first = self
            .lesson
            .guidance()
            .iter()
            .find_map(|step| step.ending.as_ref());
        guidance.is_fork() && first.is_some_and(|ending| self.endings.contains(&ending.title))
    }

    fn has_moved(&self) -> bool {
        self.run.script().commands.len() > self.beginning.commands.len()
    }

    fn obey(&mut self, line: &str, step: &Step, guidance: &Guidance) -> anyhow::Result<()> {
        let before = self.run.script();
        let is_task = self.repeats(line, step);
        let is_early = is_task || ["", "wait"].contains(&line) || line.parse::<u64>().is_ok();
        match (line, chosen(line, &guidance.choices)) {
            ("help", _) => output::print(&help(self.lesson))?,
            ("url", _) => say(&before.to_string())?,
            ("why", _) => self.explain()?,
            ("messages", _) => list("Messages in flight:", &self.run.messages())?,
            ("hint", _) => self.hint(step, guidance)?,
            ("retry", _) => {
                self.go_to(&self.beginning.clone())?;
                introduce(step, guidance)?;
            }
            ("back", _) => {
                return match self.history.pop() {
                    Some(script) => self.go_to(&script),
                    None => say("There is nothing to undo."),
                };
            }
            (_, Some(guess)) => {
                if self.has_moved() {
                    self.go_to(&self.beginning.clone())?;
                }
                if self.solve()? {
                    judge(&guidance.choices, Some(guess))?;
                }
            }
            _ if step.kind == StepKind::Task && is_early && !self.has_moved() => say(&format!(
                "Make a prediction first: type a number from 1 to {}.",
                guidance.choices.len()
            ))?,
            ("" | "wait", _) => _ = self.wait()?,
            _ if is_task && step.kind == StepKind::Challenge => self.hint(step, guidance)?,
            (words, None) => self.make_moves(words)?,
        }
        if self.run.script() != before {
            self.history.push(before);
        }
        Ok(())
    }

    /// True if a line says what the task says: in its words, or for a prediction with some of its commands.
    fn repeats(&self, line: &str, step: &Step) -> bool {
        let is_part =
            |commands: Vec<String>| commands.iter().all(|line| step.commands.contains(&line.as_str()));
        same_words(line, step.task)
            || step.kind == StepKind::Task && self.run.understand(line).is_ok_and(is_part)
    }

    fn make_moves(&mut self, words: &str) -> anyhow::Result<()> {
        let (commands, before) = (self.run.understand(words), self.run.hash());
        let outcome = commands.and_then(|all| all.iter().try_for_each(|command| self.run.command(command)));
        if self.run.hash() != before {
            self.show()?;
        }
        outcome.or_else(|error| say(&format!("Command failed: {error}")))
    }

    fn hint(&mut self, step: &Step, guidance: &Guidance) -> anyhow::Result<()> {
        self.hints += 1;
        match (step.kind, self.hints) {
            (StepKind::Challenge, 1) => say(&format!(
                "Hint: {} Type `hint` again for a solution.",
                guidance.hint
            )),
            _ if self.must_wait(guidance) => say("Solution: press Enter to resume the simulation."),
            (StepKind::Challenge, _) => say(&format!("Solution: `{}`", step.commands.join("; "))),
            _ => self.explain(),
        }
    }

    /// Gives the commands of the step. Returns true if it is done.
    fn solve(&mut self) -> anyhow::Result<bool> {
        let number = self.run.steps_done();
        for command in self.run.remaining_commands() {
            // The reader's own moves may have made a command needless.
            _ = self.run.command(command);
            if self.run.steps_done() > number {
                return self.show().map(|()| true);
            }
        }
        self.wait()
    }

    fn wait(&mut self) -> anyhow::Result<bool> {
        let is_done = self.run.finish_step();
        self.show()?;
        if !is_done {
            self.explain()?;
            say(
                "The step is not complete. Type `back` to undo the last action, or `retry` to restart the step.",
            )?;
        }
        Ok(is_done)
    }

    fn explain(&self) -> anyhow::Result<()> {
        say_all(&self.run.explanation())
    }

    fn show(&mut self) -> anyhow::Result<()> {
        let (last_note, remarks) = self.told;
        for note in self.run.notes().filter(|note| note.number > last_note) {
            let gap = if note.number == last_note + 1 { "\n" } else { "" };
            let mark = if note.topic == "command" { "> " } else { "" };
            output::print(&format!("{gap}  {:>5} ms  {mark}{}\n", note.time, note.text))?;
            self.told.0 = note.number;
        }
        output::print(&format!("\n{}", self.run))?;
        for tally in self.run.tallies() {
            output::print(&format!("  {tally}\n"))?;
        }
        self.told.1 = self.run.remarks().count();
        self.run.remarks().skip(remarks).try_for_each(say)
    }
}

/// Prints the task of a step, with its question or its moves.
fn introduce(step: &Step, guidance: &Guidance) -> anyhow::Result<()> {
    if step.kind != StepKind::Challenge {
        say(&format!("Next: {}", step.task))?;
        return pose(&format!("Predict: {}", guidance.question), &guidance.choices);
    }
    say(&format!("Your turn: {}", step.task))?;
    let offered = MOVES.iter().filter(|(name, _)| guidance.moves.contains(name));
    let examples: Vec<String> = offered.map(|(_, examples)| (*examples).to_owned()).collect();
    list("Example commands (you can use any node):", &examples)
}

fn pose(question: &str, choices: &[Choice]) -> anyhow::Result<()> {
    say(question)?;
    (1..)
        .zip(choices)
        .try_for_each(|(number, choice)| output::print(&format!("  {number}  {}\n", choice.text)))
}

/// The choice that a line names by its number or its words.
fn chosen<'a>(line: &str, choices: &'a [Choice]) -> Option<&'a Choice> {
    let is_named =
        |(number, choice): &(usize, &Choice)| line.parse() == Ok(*number) || same_words(line, choice.text);
    (1..).zip(choices).find(is_named).map(|(_, choice)| choice)
}

fn same_words(one: &str, other: &str) -> bool {
    let letters = |text: &str| text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
    letters(one) == letters(other)
}

/// Compares a prediction with what the cluster has done.
fn judge(choices: &[Choice], guess: Option<&Choice>) -> anyhow::Result<()> {
    if let Some(guess) = guess {
        let verdict = if guess.is_right { "Correct" } else { "Incorrect" };
        say(&format!("{verdict}: \"{}\" {}", guess.text, guess.reason))?;
    }
    match choices
        .iter()
        .find(|choice| choice.is_right && guess != Some(choice))
    {
        Some(answer) => say(&format!("Correct answer: \"{}\" {}", answer.text, answer.reason)),
        None => Ok(()),
    }
}

fn quiz(lesson: &Lesson) -> anyhow::Result<()> {
    pose(lesson.question, &lesson.choices)?;
    while let Some(line) = ask("Type an answer number, or press Enter to skip")?
        .filter(|line| !line.is_empty() && line != "quit")
    {
        match chosen(&line, &lesson.choices) {
            Some(choice) if choice.is_right => return say(&format!("Correct. {}", choice.reason)),
            Some(choice) => say(&format!("Incorrect. {}", choice.reason))?,
            None => {}
        }
    }
    Ok(())
}

fn help(lesson: &Lesson) -> String {
    let help = Help::of(Some(lesson));
    format!(
        "\nCluster commands:\n{}\nLesson controls:\n{}\n{}\n",
        help_table(&help.commands),
        help_table(OWN_HELP),
        wrap(help.phrases, WIDTH).join("\n")
    )
}

/// Formats two columns. A command that is too wide for the first column gets its own line.
fn help_table(rows: &[(&str, &str)]) -> String {
    let mut lines = Vec::new();
    for (form, effect) in rows {
        let mut label = format!("  {form}");
        if label.len() + 2 > HELP_INDENT {
            lines.push(mem::take(&mut label));
        }
        for line in wrap(effect, WIDTH - HELP_INDENT) {
            lines.push(format!("{label:HELP_INDENT$}{line}"));
            label.clear();
        }
    }
    lines.join("\n") + "\n"
}

fn list(heading: &str, lines: &[String]) -> anyhow::Result<()> {
    say(heading)?;
    lines
        .iter()
        .try_for_each(|line| output::print(&format!("  {line}\n")))
}

fn say_all(paragraphs: &[String]) -> anyhow::Result<()> {
    paragraphs.iter().try_for_each(|paragraph| say(paragraph))
}

fn further_reading(lesson: &Lesson) -> anyhow::Result<()> {
    let file = page::file("sources.json").context("sources.json is missing from the embedded laboratory")?;
    let sources: serde_json::Value = serde_json::from_slice(file.bytes)?;
    let references = references(&sources[lesson.name]);
    if !references.is_empty() {
        list("Further reading:", &references)?;
    }
    output::print(MANUAL)?;
    match lessons()
        .skip_while(|(_, other)| other.name != lesson.name)
        .nth(1)
    {
        Some((_, next)) => say(&format!("Continue with `quorate learn {}`.", next.name)),
        None => say(
            "That was the last lesson. To see what happens without Raft's safety rules, run `quorate lab` \
             and select Break Raft.",
        ),
    }
}

/// One line for each reference in a lesson's entry in `sources.json`.
fn references(sources: &serde_json::Value) -> Vec<String> {
    let line = |kind: &str| {
        let label = sources[kind]["label"]
            .as_str()
            .filter(|label| !label.is_empty())?;
        Some(format!("{kind:<9} {label}"))
    };
    ["thesis", "code", "scenario"]
        .into_iter()
        .filter_map(line)
        .collect()
}

/// Reads a line; `None` at the end of the input.
fn ask(prompt: &str) -> anyhow::Result<Option<String>> {
    output::print(&format!("[{prompt}] "))?;
    let line = io::stdin()
        .lines()
        .next()
        .transpose()
        .context("cannot read standard input")?;
    Ok(line.map(|line| line.trim().to_owned()))
}

/// Prints a paragraph after an empty line, wrapped and without its marks for bold text.
fn say(paragraph: &str) -> anyhow::Result<()> {
    let lines = wrap(&paragraph.replace("**", ""), WIDTH);
    output::print(&format!("\n{}\n", lines.join("\n")))
}

fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

const WIDTH: usize = 80;
/// The column at which `help` starts each description.
const HELP_INDENT: usize = 26;
const MANUAL: &str = "\nFor an overview of the algorithm, run `quorate docs how-raft-works`.\n";
/// Examples of each kind of move that a lesson offers.
const MOVES: &[(&str, &str)] = &[
    ("apply", "`n2 apply increment`, `n2 apply double`"),
    (
        "propose",
        "`propose increment`, `propose double`, `propose random`",
    ),
    ("stop", "`stop n2`, `start n2`"),
    (
        "isolate",
        "`isolate n2`, `cut n2 n3`, `connect n2 n3`, `restore all links`",
    ),
    ("put", "`write x on n2`"),
    ("get", "`read x on n2`"),
    ("local", "`read x locally on n2`"),
    ("snapshot", "`snapshot n2`"),
    ("replace", "`replace n3`"),
    ("remove", "`remove n3`, `add a member`"),
];
const OWN_HELP: &[(&str, &str)] = &[
    ("wait", "Run the simulation until the step is complete."),
    ("back", "Undo the last action."),
    ("retry", "Restart the current step."),
    ("hint", "Show a hint. Repeat to show a solution."),
    ("why", "Explain the current state of the cluster."),
    ("messages", "List the messages in flight."),
    (
        "url",
        "Print a URL fragment that opens the current state in `quorate lab`.",
    ),
    ("quit", "Exit the lesson."),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_is_aligned_and_fits_the_terminal() {
        for (number, lesson) in lessons() {
            let text = help(lesson);
            assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
            assert_eq!(text.contains("propose"), number == 0, "{text}");
            assert_eq!(text.contains("stop"), number != 0, "{text}");
        }
        for row in quorate_lab::HELP.iter().chain(OWN_HELP) {
            let table = help_table(&[*row]);
            let described = table.lines().filter(|line| line.trim() != row.0);
            let column: Vec<&str> = described.map(|line| &line[HELP_INDENT..]).collect();
            assert_eq!(column.join(" "), row.1);
        }
    }

    #[test]
    fn missing_references_are_omitted() {
        assert!(references(&serde_json::Value::Null).is_empty());
        let sources = serde_json::json!({ "thesis": { "label": "" }, "code": { "label": "a.rs:1" } });
        assert_eq!(references(&sources), ["code      a.rs:1"]);
    }

    #[test]
    fn every_move_and_solution_that_is_printed_is_understood() {
        for (_, lesson) in lessons() {
            let run = Run::new(&Script::new(Some(lesson)), Bugs::Absent, Tracing::Hash).unwrap();
            for (step, guidance) in lesson.steps.iter().zip(lesson.guidance()) {
                for name in &guidance.moves {
                    let (_, examples) = MOVES.iter().find(|(known, _)| known == name).unwrap();
                    for words in examples.split(", ") {
                        assert!(run.understand(words).is_ok(), "{words}");
                    }
                }
                if step.kind == StepKind::Challenge {
                    assert_eq!(run.understand(&step.commands.join("; ")).unwrap(), step.commands);
                }
            }
        }
    }
}
