//! `quorate learn`: the lessons of the laboratory in a terminal, step by step.

use anyhow::{Context, ensure};
use clap::Args;
use quorate_ctl::output;
use quorate_lab::{Bugs, HELP, Lesson, Run, Script, Step, StepKind, Tracing, page};
use std::io;

/// The arguments of `quorate learn`.
#[derive(Args)]
#[command(
    after_help = "Examples:\n  quorate learn\n  quorate learn election\n  quorate learn figure-8 --play"
)]
pub(crate) struct Options {
    /// Name or number of the lesson [default: list them]
    lesson: Option<String>,
    /// Play all steps without asking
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
        return say("Begin with `quorate learn 1`. `quorate lab` has the same lessons with pictures.");
    };
    let numbered = lessons().find(|(number, _)| name.parse() == Ok(*number));
    let lesson = numbered.map_or_else(|| Lesson::named(name), |(_, lesson)| Ok(lesson))?;
    ensure!(
        lesson.bug.is_none(),
        "{name} needs a deliberate bug, and this program has none: play it in `quorate lab`"
    );
    say(&lesson.title.to_uppercase())?;
    say(&format!("Goal: {}", lesson.goal))?;
    let mut player = Player::at(&Script::new(Some(lesson)), Vec::new())?;
    while let Some(step) = player.run.step() {
        player.introduce(step)?;
        let line = match options.play {
            true => Some(String::new()),
            false => ask("Enter does it; or type a command, `wait`, `back`, `help`, `quit`")?,
        };
        match line.as_deref() {
            None | Some("quit") => return Ok(()),
            Some("") if options.play => {
                ensure!(player.solve()?, "the step \"{}\" does not succeed", step.task)
            }
            Some(line) => player.obey(line)?,
        }
    }
    lesson
        .conclusion
        .iter()
        .try_for_each(|paragraph| say(paragraph))?;
    if !options.play {
        quiz(lesson)?;
    }
    further_reading(lesson)
}

fn lessons() -> impl Iterator<Item = (usize, &'static Lesson)> {
    (1..).zip(Lesson::all().iter().filter(|lesson| lesson.bug.is_none()))
}

struct Player {
    run: Run,
    /// The moments before the reader's moves.
    history: Vec<Script>,
    /// The number of the last note that was printed.
    told: u64,
    /// The step whose text was printed last.
    introduced: Option<usize>,
}

impl Player {
    fn at(script: &Script, history: Vec<Script>) -> anyhow::Result<Self> {
        let (run, _) = Run::replay(script, Bugs::Absent, Tracing::Hash)?;
        output::print(&format!("\n{run}"))?;
        let told = run.notes().last().map_or(0, |note| note.number);
        Ok(Self {
            run,
            history,
            told,
            introduced: None,
        })
    }

    fn introduce(&mut self, step: &Step) -> anyhow::Result<()> {
        let number = self.run.steps_done();
        if self.introduced.replace(number) != Some(number) {
            step.text.iter().try_for_each(|paragraph| say(paragraph))?;
        }
        match (step.kind, self.run.remaining_commands().join("; ")) {
            (StepKind::Challenge, _) => say(&format!("Your turn: {}", step.task)),
            (_, commands) if commands.is_empty() => say(&format!("Next: {}", step.task)),
            (_, commands) => say(&format!("Next: {} ({commands})", step.task)),
        }
    }

    fn obey(&mut self, line: &str) -> anyhow::Result<()> {
        let before = self.run.script();
        match line {
            "help" => {
                return OWN_HELP
                    .iter()
                    .chain(HELP)
                    .try_for_each(|(form, effect)| output::print(&format!("  {form:<27} {effect}\n")));
            }
            "url" => return say(&before.to_string()),
            "messages" => {
                say("In flight:")?;
                return self
                    .run
                    .messages()
                    .iter()
                    .try_for_each(|line| output::print(&format!("  {line}\n")));
            }
            "back" => {
                let Some(script) = self.history.pop() else {
                    return say("This is the beginning.");
                };
                *self = Self::at(&script, std::mem::take(&mut self.history))?;
                return Ok(());
            }
            "" | "wait" => {
                let is_done = if line.is_empty() {
                    self.solve()?
                } else {
                    self.wait()?
                };
                if !is_done {
                    say("That did not reach the goal of this step. `back` undoes a move.")?;
                }
            }
            command => match self.run.command(command) {
                Ok(()) => self.show()?,
                Err(error) => return say(&format!("Not done: {error}")),
            },
        }
        self.history.push(before);
        Ok(())
    }

    /// Gives the commands of the step. Returns true if it is done.
    fn solve(&mut self) -> anyhow::Result<bool> {
        let number = self.run.steps_done();
        for command in self.run.remaining_commands() {
            // The reader's own moves may have made a command needless.
            _ = self.run.command(command);
        }
        if self.run.steps_done() > number {
            return self.show().map(|()| true);
        }
        self.wait()
    }

    fn wait(&mut self) -> anyhow::Result<bool> {
        let is_done = self.run.finish_step();
        self.show().map(|()| is_done)
    }

    fn show(&mut self) -> anyhow::Result<()> {
        output::print("\n")?;
        let told = self.told;
        for note in self.run.notes().filter(|note| note.number > told) {
            let mark = if note.topic == "command" { "> " } else { "" };
            output::print(&format!("  {:>5} ms  {mark}{}\n", note.time, note.text))?;
            self.told = note.number;
        }
        output::print(&format!("\n{}", self.run))
    }
}

fn quiz(lesson: &Lesson) -> anyhow::Result<()> {
    say(lesson.question)?;
    let choices = || (1..).zip(&lesson.choices);
    choices().try_for_each(|(number, choice)| output::print(&format!("  {number}  {}\n", choice.text)))?;
    while let Some(line) =
        ask("Type a number; Enter skips")?.filter(|line| !line.is_empty() && line != "quit")
    {
        match choices().find(|(number, _)| line.parse::<usize>() == Ok(*number)) {
            Some((_, choice)) if choice.is_right => return say(&format!("Right. {}", choice.reason)),
            Some((_, choice)) => say(&format!("No. {}", choice.reason))?,
            None => {}
        }
    }
    Ok(())
}

fn further_reading(lesson: &Lesson) -> anyhow::Result<()> {
    let file = page::file("sources.json").context("the page has no sources.json")?;
    let sources: serde_json::Value = serde_json::from_slice(file.bytes)?;
    output::print("\n")?;
    for kind in ["thesis", "code", "scenario"] {
        let label = sources[lesson.name][kind]["label"].as_str().unwrap_or_default();
        output::print(&format!("  {kind:<9} {label}\n"))?;
    }
    match lessons()
        .skip_while(|(_, other)| other.name != lesson.name)
        .nth(1)
    {
        Some((_, next)) => say(&format!("Go on with `quorate learn {}`.", next.name)),
        None => say("That was the last lesson. In `quorate lab` you can break Raft yourself."),
    }
}

/// Reads a line; `None` at the end of the input.
fn ask(prompt: &str) -> anyhow::Result<Option<String>> {
    output::print(&format!("[{prompt}] "))?;
    let line = io::stdin()
        .lines()
        .next()
        .transpose()
        .context("cannot read the input")?;
    Ok(line.map(|line| line.trim().to_owned()))
}

/// Prints a paragraph after an empty line, wrapped and without its marks for bold text.
fn say(paragraph: &str) -> anyhow::Result<()> {
    let (mut text, mut column) = (String::new(), WIDTH);
    for word in paragraph.replace("**", "").split(' ') {
        let fits = column + word.len() < WIDTH;
        column = word.len() + if fits { column + 1 } else { 0 };
        text.push(if fits { ' ' } else { '\n' });
        text.push_str(word);
    }
    output::print(&(text + "\n"))
}

const WIDTH: usize = 80;
const OWN_HELP: &[(&str, &str)] = &[
    ("wait", "Let time run until the step is done."),
    ("back", "Undo the last move."),
    ("messages", "List the messages in flight."),
    (
        "url",
        "Print this moment, to be appended to the address of `quorate lab`.",
    ),
];
