//! Lessons and levels: the files in `lessons/` and `levels/`. `docs/lab.md` describes their lines.

use std::sync::LazyLock;

use crate::command::{Command, number};
use crate::{Error, refuse};

/// A scene, and steps that lead to a goal. A level is a lesson with a bug; its steps are the hints.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Lesson {
    /// The name in URLs and on the command line.
    pub name: &'static str,
    /// The heading.
    pub title: &'static str,
    /// The task as a whole.
    pub goal: &'static str,
    /// The number of nodes.
    pub nodes: u64,
    /// A seed with which the steps succeed.
    pub seed: u64,
    /// The deliberate bug of a level.
    pub bug: Option<&'static str>,
    /// The rule that the bug switches off.
    pub rule: &'static str,
    /// The name of the invariant whose violation wins the level.
    pub breaks: &'static str,
    /// The steps, those of the scene first.
    pub steps: Vec<Step>,
    /// The paragraphs that follow the last step.
    pub conclusion: Vec<String>,
    /// A question at the end; may be empty.
    pub question: &'static str,
    /// The answers to choose from.
    pub choices: Vec<Choice>,
}

/// A task, which is done when the trace has shown certain lines.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// The way in which the commands are offered.
    pub kind: StepKind,
    /// The paragraphs before the task.
    pub text: Vec<String>,
    /// The task.
    pub task: &'static str,
    /// Commands that do the task. Others with the same effect count too.
    pub commands: Vec<&'static str>,
    /// Texts that must all appear in the trace.
    pub until: Vec<&'static str>,
    /// Texts that must not appear meanwhile, because the next paragraph would be untrue.
    pub unless: Vec<&'static str>,
}

/// The way in which the commands of a step are offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// They run by themselves, before the reader arrives.
    Scene,
    /// They are shown.
    Task,
    /// They are shown on request only.
    Challenge,
}

/// An answer to the question of a lesson.
#[derive(Debug, PartialEq, Eq)]
pub struct Choice {
    /// The answer.
    pub text: &'static str,
    /// True if it is correct.
    pub is_right: bool,
    /// The reason.
    pub reason: &'static str,
}

impl Lesson {
    /// All lessons in their order, then all levels.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Lesson>> = LazyLock::new(|| {
            let parse = |&(name, source)| Lesson::parse(name, source).expect("the tests read all lessons");
            FILES.iter().map(parse).collect()
        });
        &ALL
    }

    /// Finds a lesson or a level.
    ///
    /// # Errors
    /// If none has this name.
    pub fn named(name: &str) -> Result<&'static Self, Error> {
        Self::all()
            .iter()
            .find(|lesson| lesson.name == name)
            .ok_or_else(|| {
                let lessons = Self::all().iter().filter(|lesson| lesson.bug.is_none());
                let names: Vec<&str> = lessons.map(|lesson| lesson.name).collect();
                Error::new(format!(
                    "there is no lesson {name:?}; there are {}",
                    names.join(", ")
                ))
            })
    }

    fn parse(name: &'static str, source: &'static str) -> Result<Self, Error> {
        let mut lesson = Self {
            name,
            nodes: 3,
            seed: 1,
            ..Self::default()
        };
        for block in source.split("\n\n") {
            if !block.starts_with('.') {
                // The next step takes the paragraphs; those after the last step stay.
                lesson.conclusion.push(block.trim().replace('\n', " "));
                continue;
            }
            for line in block.lines() {
                let (key, value) = line.split_once(' ').unwrap_or((line, ""));
                if let Err(error) = lesson.set(key, value) {
                    refuse!("{name}: {line}: {error}");
                }
            }
        }
        Ok(lesson)
    }

    fn set(&mut self, key: &str, value: &'static str) -> Result<(), Error> {
        match (key, self.steps.last_mut()) {
            (".title", _) => self.title = value,
            (".goal", _) => self.goal = value,
            (".nodes", _) => self.nodes = number(value, 3..=5)?,
            (".seed", _) => self.seed = number(value, 0..=u64::MAX)?,
            // `xtask lab` turns these into `sources.json`.
            (".thesis" | ".code" | ".scenario", _) => {}
            (".bug", _) => self.bug = Some(value),
            (".rule", _) => self.rule = value,
            (".breaks", _) => self.breaks = value,
            (".scene", _) => self.begin_step(StepKind::Scene, value),
            (".task", _) => self.begin_step(StepKind::Task, value),
            (".challenge", _) => self.begin_step(StepKind::Challenge, value),
            (".do", Some(step)) => step.commands.push(Command::parse(value).map(|_| value)?),
            (".until", Some(step)) => step.until.push(value),
            (".unless", Some(step)) => step.unless.push(value),
            (".ask", _) => self.question = value,
            (".right" | ".wrong", _) => {
                let (text, reason) = value
                    .split_once(" | ")
                    .ok_or_else(|| Error::new("write ANSWER | REASON"))?;
                self.choices.push(Choice {
                    text,
                    is_right: key == ".right",
                    reason,
                });
            }
            _ => refuse!("the key is unknown, or comes before the first step"),
        }
        Ok(())
    }

    fn begin_step(&mut self, kind: StepKind, task: &'static str) {
        let text = std::mem::take(&mut self.conclusion);
        self.steps.push(Step {
            kind,
            text,
            task,
            commands: Vec::new(),
            until: Vec::new(),
            unless: Vec::new(),
        });
    }
}

macro_rules! files {
    ($($folder:literal: $($name:literal)*;)*) => {
        &[$($(($name, include_str!(concat!("../", $folder, "/", $name, ".txt"))),)*)*]
    };
}

const FILES: &[(&str, &str)] = files! {
    "lessons": "election" "write" "unsynced" "split-vote" "repair" "figure-8" "pre-vote" "read-index" "snapshot"
        "joint-consensus" "lost-disk" "bridge";
    "levels": "small-quorum" "any-log" "hasty-follower" "hasty-leader" "longest-log" "old-term" "forgotten-vote"
        "stale-read";
};
