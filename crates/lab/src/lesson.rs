//! Lessons and levels: the files in `lessons/` and `levels/`. `docs/internals/lessons.md` describes their lines.

use std::sync::LazyLock;

use crate::command::{Command, number};
use crate::guidance::{Effect, Ending, Guidance, choice};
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
    /// The steps, those of the scene first. After a fork, those of each ending follow each other.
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
        &LIBRARY.0
    }

    /// The guidance for each of the steps; empty if this is not one of [`Self::all`].
    #[must_use]
    pub fn guidance(&self) -> &'static [Guidance] {
        let index = Self::all().iter().position(|known| std::ptr::eq(known, self));
        index.map_or(&[], |index| &LIBRARY.1[index])
    }

    /// True if the lesson uses the state machine in `counter` instead of the key-value commands.
    pub(crate) fn has_counter(&self) -> bool {
        self.guidance()
            .iter()
            .any(|step| step.panels.contains(&"machines"))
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
                    "unknown lesson {name:?}; available lessons: {}",
                    names.join(", ")
                ))
            })
    }
}

/// A lesson while its file is read.
struct Draft {
    lesson: Lesson,
    guidance: Vec<Guidance>,
}

impl Draft {
    fn parse(name: &'static str, source: &'static str) -> Result<(Lesson, Vec<Guidance>), Error> {
        let mut draft = Self {
            lesson: Lesson {
                name,
                nodes: 3,
                seed: 1,
                ..Lesson::default()
            },
            guidance: Vec::new(),
        };
        for block in source.split("\n\n") {
            if !block.starts_with('.') {
                // The next step or ending takes the paragraphs; those after the last one stay.
                draft.lesson.conclusion.push(block.trim().replace('\n', " "));
                continue;
            }
            for line in block.lines() {
                let (key, value) = line.split_once(' ').unwrap_or((line, ""));
                if let Err(error) = draft.set(key, value) {
                    refuse!("{name}: {line}: {error}");
                }
            }
        }
        for (step, guidance) in draft.lesson.steps.iter_mut().zip(&draft.guidance) {
            for outcome in &guidance.outcomes {
                match outcome.effect {
                    Effect::Detour(_) => step.unless.push(outcome.sign),
                    Effect::Fork(label) if draft.guidance.iter().all(|other| other.label != label) => {
                        refuse!("{name}: no step has the label {label}")
                    }
                    Effect::Fork(_) | Effect::Remark(_) => {}
                }
            }
        }
        Ok((draft.lesson, draft.guidance))
    }

    fn set(&mut self, key: &str, value: &'static str) -> Result<(), Error> {
        let lesson = &mut self.lesson;
        match (key, lesson.steps.last_mut().zip(self.guidance.last_mut())) {
            (".title", _) => lesson.title = value,
            (".goal", _) => lesson.goal = value,
            (".nodes", _) => lesson.nodes = number(value, 3..=5)?,
            (".seed", _) => lesson.seed = number(value, 0..=u64::MAX)?,
            // `xtask lab` turns these into `sources.json`.
            (".thesis" | ".code" | ".scenario", _) => {}
            (".bug", _) => lesson.bug = Some(value),
            (".rule", _) => lesson.rule = value,
            (".breaks", _) => lesson.breaks = value,
            (".scene", _) => self.begin_step(StepKind::Scene, value),
            (".task", _) => self.begin_step(StepKind::Task, value),
            (".challenge", _) => self.begin_step(StepKind::Challenge, value),
            (".ask", _) => lesson.question = value,
            (".right" | ".wrong", _) if !lesson.question.is_empty() => {
                lesson.choices.push(choice(key, value)?)
            }
            (".do", Some((step, _))) => step.commands.push(Command::parse(value).map(|_| value)?),
            (".until", Some((step, _))) => step.until.push(value),
            (".ending", Some((_, guidance))) => {
                let text = std::mem::take(&mut lesson.conclusion);
                guidance.ending = Some(Ending { title: value, text });
            }
            (_, Some((_, guidance))) => guidance.set(key, value)?,
            (_, None) => refuse!("the directive is unknown, or is not allowed before the first step"),
        }
        Ok(())
    }

    fn begin_step(&mut self, kind: StepKind, task: &'static str) {
        self.lesson.steps.push(Step {
            kind,
            text: std::mem::take(&mut self.lesson.conclusion),
            task,
            commands: Vec::new(),
            until: Vec::new(),
            unless: Vec::new(),
        });
        let guidance = self.guidance.last().map(Guidance::successor);
        self.guidance.push(guidance.unwrap_or_default());
    }
}

static LIBRARY: LazyLock<(Vec<Lesson>, Vec<Vec<Guidance>>)> = LazyLock::new(|| {
    let parse = |&(name, source)| Draft::parse(name, source).expect("the tests read all lessons");
    FILES.iter().map(parse).unzip()
});

macro_rules! files {
    ($($folder:literal: $($name:literal)*;)*) => {
        &[$($(($name, include_str!(concat!("../", $folder, "/", $name, ".txt"))),)*)*]
    };
}

const FILES: &[(&str, &str)] = files! {
    "lessons": "state-machine" "election" "write" "unsynced" "split-vote" "repair" "figure-8" "pre-vote"
        "read-index" "snapshot" "joint-consensus" "lost-disk" "bridge";
    "levels": "small-quorum" "any-log" "hasty-follower" "hasty-leader" "longest-log" "old-term" "forgotten-vote"
        "stale-read";
};
