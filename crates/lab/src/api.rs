//! The calls of the page: a line of text in, JSON out. `web/engine.js` is the other end.

use serde_json::{Value, json};

use crate::command::number;
use crate::view::{self, list};
use crate::{Bugs, Choice, Error, Help, Lesson, MAX_TIME, Run, Script, StepKind, Tracing, refuse};

/// The state behind one page.
pub struct Api {
    run: Option<Run>,
    switch: fn(Option<&str>) -> Bugs,
}

impl Api {
    /// `switch` is called before each run, with the name of the bug that it needs.
    #[must_use]
    pub const fn new(switch: fn(Option<&str>) -> Bugs) -> Self {
        Self { run: None, switch }
    }

    /// Answers a call. A refusal is `{"error": REASON}`.
    pub fn call(&mut self, line: &str) -> String {
        let (verb, argument) = line.split_once(' ').unwrap_or((line, ""));
        let answer = self.answer(verb, argument);
        answer
            .unwrap_or_else(|error| json!({ "error": error.to_string() }))
            .to_string()
    }

    fn answer(&mut self, verb: &str, argument: &str) -> Result<Value, Error> {
        match (verb, &mut self.run) {
            ("catalog", _) => {
                Ok(json!({ "lessons": list(Lesson::all(), lesson), "help": help(None), "maxTime": MAX_TIME }))
            }
            ("open", _) => self.open(&argument.parse()?),
            ("command", Some(run)) => run.command(argument).map(|()| Value::Null),
            ("understand", Some(run)) => Ok(run.understand(argument)?.into()),
            ("advance", Some(run)) => advance(run, argument),
            ("motion", Some(run)) => Ok(view::motion(run)),
            ("state", Some(run)) => Ok(view::state(run)),
            ("url", Some(run)) => Ok(run.script().to_string().into()),
            _ => refuse!("API call {verb:?} is unknown, or was made before a simulation was started"),
        }
    }

    /// Begins a run at time 0, and returns its script. The page gives the commands when their time comes.
    fn open(&mut self, script: &Script) -> Result<Value, Error> {
        let bugs = (self.switch)(script.bug.as_deref());
        let time = match script.time.or(script.commands.last().map(|(time, _)| *time)) {
            Some(time) => time,
            None => Run::replay(script, bugs, Tracing::Hash)?.0.now(),
        };
        self.run = Some(Run::new(script, bugs, Tracing::Hash)?);
        Ok(json!({
            "lesson": script.lesson.map(|lesson| lesson.name),
            "seed": script.seed.to_string(),
            "nodes": script.nodes,
            "bug": script.bug,
            "commands": script.commands,
            "time": time,
        }))
    }
}

/// `advance TIME [event|step|violation]`: lets time run, and stops early at the next thing of that kind.
fn advance(run: &mut Run, argument: &str) -> Result<Value, Error> {
    let (end, stop) = argument.split_once(' ').unwrap_or((argument, ""));
    let measure: fn(&Run) -> u64 = match stop {
        "event" => Run::hash,
        "step" => |run| run.milestones() + run.violations().len() as u64,
        "violation" => |run| run.violations().len() as u64,
        _ => |_| 0,
    };
    let stopped = run.advance_until_change(number(end, 0..=MAX_TIME)?, measure);
    Ok(json!({ "now": run.now(), "stopped": stopped }))
}

fn lesson(lesson: &Lesson) -> Value {
    json!({
        "name": lesson.name,
        "title": lesson.title,
        "goal": lesson.goal,
        "bug": lesson.bug,
        "rule": lesson.rule,
        "breaks": lesson.breaks,
        "conclusion": lesson.conclusion,
        "help": help(Some(lesson)),
        "question": lesson.question,
        "choices": choices(&lesson.choices),
        "steps": list(lesson.steps.iter().zip(lesson.guidance()), |(step, guidance)| json!({
            "scene": step.kind == StepKind::Scene,
            "challenge": step.kind == StepKind::Challenge,
            "text": step.text,
            "task": step.task,
            "commands": step.commands,
            "question": guidance.question,
            "choices": choices(&guidance.choices),
            "hint": guidance.hint,
            "moves": guidance.moves,
            "panels": guidance.panels,
            "fork": guidance.is_fork(),
            "ending": guidance.ending.as_ref().map(|ending| json!({ "title": ending.title, "text": ending.text })),
        })),
    })
}

fn help(lesson: Option<&Lesson>) -> Value {
    let help = Help::of(lesson);
    json!({ "commands": help.commands, "phrases": help.phrases })
}

fn choices(choices: &[Choice]) -> Value {
    list(choices, |choice| {
        json!([choice.text, choice.is_right, choice.reason])
    })
}
