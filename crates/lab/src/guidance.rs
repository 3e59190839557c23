//! What a step of a lesson offers beside its task: a prediction, a hint, and the other ways in which it can end.

use crate::{Choice, Error, refuse};

/// The teaching around one step.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guidance {
    /// The question that the reader answers before the step's commands run; may be empty.
    pub question: &'static str,
    /// The predictions to choose from.
    pub choices: Vec<Choice>,
    /// A nudge that does not give the commands away; may be empty.
    pub hint: &'static str,
    /// The commands that are offered first, by their verbs.
    pub moves: Vec<&'static str>,
    /// The parts of the page that the lesson has needed so far.
    pub panels: Vec<&'static str>,
    /// The ending, if the lesson ends with this step and has several.
    pub ending: Option<Ending>,
    /// The name by which a fork leads here.
    pub(crate) label: &'static str,
    pub(crate) outcomes: Vec<Outcome>,
}

/// One of several endings of a lesson.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ending {
    /// The heading.
    pub title: &'static str,
    /// The paragraphs.
    pub text: Vec<String>,
}

/// Something that the reader may cause in a step.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// The text of the trace, or the fact, that shows it.
    pub(crate) sign: &'static str,
    pub(crate) effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It is explained, and the step goes on.
    Remark(&'static str),
    /// It is explained, and the step cannot be done any more.
    Detour(&'static str),
    /// The step is done, and the one with this label follows.
    Fork(&'static str),
}

impl Guidance {
    /// True if the step can lead to more than one ending.
    #[must_use]
    pub fn is_fork(&self) -> bool {
        let is_fork = |outcome: &Outcome| matches!(outcome.effect, Effect::Fork(_));
        self.outcomes.iter().any(is_fork)
    }

    /// The beginning of the next step's guidance. Moves and panels last.
    pub(crate) fn successor(&self) -> Self {
        Self {
            moves: self.moves.clone(),
            panels: self.panels.clone(),
            ..Self::default()
        }
    }

    /// Takes a line of a lesson.
    pub(crate) fn set(&mut self, key: &str, value: &'static str) -> Result<(), Error> {
        match key {
            ".predict" => self.question = value,
            ".right" | ".wrong" => self.choices.push(choice(key, value)?),
            ".hint" => self.hint = value,
            ".label" => self.label = value,
            ".moves" => self.moves = value.split(' ').collect(),
            ".show" if value.split(' ').all(|name| PANELS.contains(&name)) => {
                self.panels.extend(value.split(' '));
            }
            ".show" => refuse!("unknown panel; valid panels are {}", PANELS.join(", ")),
            ".when" => self.add_outcome(value, Effect::Remark)?,
            ".unless" => self.add_outcome(value, Effect::Detour)?,
            ".fork" => self.add_outcome(value, Effect::Fork)?,
            _ => refuse!("unknown directive"),
        }
        Ok(())
    }

    fn add_outcome(&mut self, value: &'static str, effect: fn(&'static str) -> Effect) -> Result<(), Error> {
        let (signs, text) = halves(value)?;
        let effect = effect(text);
        self.outcomes
            .extend(signs.split(" / ").map(|sign| Outcome { sign, effect }));
        Ok(())
    }
}

/// Reads the line `.right` or `.wrong`.
pub(crate) fn choice(key: &str, value: &'static str) -> Result<Choice, Error> {
    let (text, reason) = halves(value)?;
    Ok(Choice {
        text,
        is_right: key == ".right",
        reason,
    })
}

fn halves(value: &'static str) -> Result<(&'static str, &'static str), Error> {
    value
        .split_once(" | ")
        .ok_or_else(|| Error::new("expected two parts separated by \" | \""))
}

const PANELS: [&str; 8] = [
    "machines", "votes", "copies", "logs", "next", "time", "events", "console",
];
