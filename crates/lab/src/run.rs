//! A run: a cluster, and the progress of a lesson on it.

use std::cell::LazyCell;

use crate::client::Origin;
use crate::cluster::Cluster;
use crate::command::Command;
use crate::progress::Progress;
use crate::script::RAFT;
use crate::{
    Ending, Error, Guidance, MAX_TIME, Millis, Note, Script, Step, StepKind, Violation, explanation, phrase,
    refuse,
};

/// Says if this program has the deliberate bugs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bugs {
    /// It has none, so a script that names one is refused.
    Absent,
    /// The caller has switched on the bug that the script names.
    Switched,
}

/// The part of its trace that a run keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tracing {
    /// Only the hash.
    Hash,
    /// All lines too.
    Lines,
}

/// A cluster at one moment of virtual time.
pub struct Run {
    pub(crate) cluster: Cluster,
    pub(crate) progress: Progress,
    script: Script,
    trace: Option<String>,
}

impl Run {
    /// Starts the cluster of a script at time 0, without the script's commands.
    ///
    /// # Errors
    /// If the script needs a bug that this program lacks.
    pub fn new(script: &Script, bugs: Bugs, tracing: Tracing) -> Result<Self, Error> {
        if let (Some(bug), Bugs::Absent) = (&script.bug, bugs)
            && bug != RAFT
        {
            refuse!(
                "this run requires the injected bug {bug}, which is not included in this binary; open the URL in \
                 `quorate lab`, or run `cargo run -p xtask -- lab replay URL` in a Quorate source checkout"
            );
        }
        let mut run = Self {
            cluster: Cluster::new(script)?,
            progress: Progress::new(script.lesson),
            script: Script {
                commands: Vec::new(),
                ..script.clone()
            },
            trace: (tracing == Tracing::Lines).then(String::new),
        };
        run.set_scene();
        run.read_trace();
        Ok(run)
    }

    /// Runs a script up to its moment. Also returns the commands that did not fit theirs, and were left out.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn replay(script: &Script, bugs: Bugs, tracing: Tracing) -> Result<(Self, Vec<Error>), Error> {
        let (mut run, mut refused) = (Self::new(script, bugs, tracing)?, Vec::new());
        let end = script.time.or(script.commands.last().map(|(time, _)| *time));
        for (time, line) in script.commands.iter().filter(|(time, _)| Some(*time) <= end) {
            run.advance(*time);
            if let Err(error) = run.command(line) {
                refused.push(Error::new(format!("skipped `{line}` at {time} ms: {error}")));
            }
        }
        match end {
            Some(end) => run.advance(end),
            None => while run.step().is_some_and(|step| step.kind == StepKind::Scene) && run.finish_step() {},
        }
        Ok((run, refused))
    }

    /// Carries out a command now.
    ///
    /// # Errors
    /// If it is malformed or does not fit the moment. Nothing has changed then.
    pub fn command(&mut self, line: &str) -> Result<(), Error> {
        let is_for_counter = matches!(Command::parse(line)?, Command::Counter(_));
        if is_for_counter && !self.cluster.has_counter {
            refuse!("this command is available only in the lesson \"state-machine\"");
        }
        if !is_for_counter && self.cluster.has_counter {
            refuse!("this lesson supports only the commands `apply`, `propose` and `roll`");
        }
        self.cluster.command(line, Origin::Person)?;
        self.script.commands.push((self.now(), line.to_owned()));
        self.progress.on_command(line);
        self.read_trace();
        Ok(())
    }

    /// The commands that a move in plain words means now, such as `stop n1` for "Stop the leader".
    ///
    /// # Errors
    /// If the line is neither a command nor made of known words.
    pub fn understand(&self, line: &str) -> Result<Vec<String>, Error> {
        phrase::commands(line, &self.cluster)
    }

    /// Lets time run until `end`, or [`MAX_TIME`].
    pub fn advance(&mut self, end: Millis) {
        self.advance_until_change(end, |_| 0);
    }

    /// Lets time run until the present step is done. Returns false if that takes too long, or becomes impossible.
    pub fn finish_step(&mut self) -> bool {
        let done = self.steps_done();
        self.advance_until_change(self.now() + TIMEOUT, Self::milestones);
        self.steps_done() > done
    }

    /// A number that grows when a step is done, or cannot be done any more.
    pub(crate) fn milestones(&self) -> u64 {
        self.steps_done() as u64 + u64::from(self.progress.has_strayed)
    }

    /// Lets time run until `end`. Stops earlier and returns true when `measure` changes.
    pub(crate) fn advance_until_change(&mut self, end: Millis, measure: fn(&Self) -> u64) -> bool {
        let (end, before) = (end.min(MAX_TIME), measure(self));
        while self.now() < end && measure(self) == before {
            self.cluster.step(self.cluster.next_time().min(end));
            self.read_trace();
        }
        measure(self) != before
    }

    /// The virtual time.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.cluster.now()
    }

    /// The hash of the trace so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.cluster.journal.hash
    }

    /// The trace so far; empty without [`Tracing::Lines`].
    #[must_use]
    pub fn trace(&self) -> &str {
        self.trace.as_deref().unwrap_or_default()
    }

    /// The latest notes, oldest first.
    pub fn notes(&self) -> impl Iterator<Item = &Note> {
        self.cluster.journal.notes.iter()
    }

    /// The invariants that were broken.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.cluster.safety.violations
    }

    /// The script that leads to this moment.
    #[must_use]
    pub fn script(&self) -> Script {
        Script {
            time: Some(self.now()),
            ..self.script.clone()
        }
    }

    /// The present step; `None` after the last, and without a lesson.
    #[must_use]
    pub fn step(&self) -> Option<&'static Step> {
        self.progress.step()
    }

    /// The guidance for the present step.
    #[must_use]
    pub fn guidance(&self) -> Option<&'static Guidance> {
        self.progress.guidance()
    }

    /// The ending that the run has reached, in a lesson that has several.
    #[must_use]
    pub fn ending(&self) -> Option<&'static Ending> {
        self.progress.ending()
    }

    /// The lesson's explanations of what the reader has caused, in all steps so far.
    pub fn remarks(&self) -> impl Iterator<Item = &'static str> {
        self.progress
            .visits
            .iter()
            .flat_map(|visit| visit.remarks.iter().copied())
    }

    /// Sentences that say why the cluster is as it is: who leads, who could be elected, and what waits.
    #[must_use]
    pub fn explanation(&self) -> Vec<String> {
        let step = self.progress.present();
        let has_acted = self.script.commands.len() > step.commands;

        let mut lines = Vec::new();
        if has_acted {
            lines.extend(explanation::failed_request(&self.cluster, step.time));
        }
        lines.extend(explanation::of(&self.cluster));
        lines
    }

    /// The number of steps that are done, those of the scene included.
    #[must_use]
    pub fn steps_done(&self) -> usize {
        self.progress.visits.len() - 1
    }

    /// The commands of the present step that were not given since it began.
    #[must_use]
    pub fn remaining_commands(&self) -> Vec<&'static str> {
        let given = &self.script.commands[self.progress.present().commands..];
        let commands = self
            .step()
            .into_iter()
            .flat_map(|step| step.commands.iter().copied());
        commands
            .filter(|command| given.iter().all(|(_, line)| line != command))
            .collect()
    }

    /// True if the present step cannot be done any more, or should have been long ago.
    pub(crate) fn is_stuck(&self) -> bool {
        let (begun, earlier) = (self.progress.present().time, self.progress.present().commands);
        let last_move = self.script.commands[earlier..].last().map(|(time, _)| *time);
        // A reader who only watches a challenge has not gone wrong yet.
        let since = last_move.or(self
            .step()
            .filter(|step| step.kind != StepKind::Challenge)
            .map(|_| begun));
        self.step().is_some()
            && (self.progress.has_strayed || since.is_some_and(|since| self.now() >= since + TIMEOUT))
    }

    /// Gives the commands of the present step if it is a scene.
    fn set_scene(&mut self) {
        let scene = self.step().filter(|step| step.kind == StepKind::Scene);
        for line in scene.iter().flat_map(|step| &step.commands) {
            self.progress.has_strayed |= self.cluster.command(line, Origin::Person).is_err();
        }
    }

    fn read_trace(&mut self) {
        while !self.cluster.journal.fresh.is_empty() {
            let lines = std::mem::take(&mut self.cluster.journal.fresh);
            if let Some(trace) = &mut self.trace {
                trace.push_str(&lines);
            }
            let facts = LazyCell::new(|| self.cluster.facts());
            let next = self.progress.read(|sign| match sign.starts_with("now ") {
                true => facts.contains(sign),
                false => lines.contains(sign),
            });
            if let Some(step_index) = next {
                self.progress
                    .begin(step_index, self.now(), self.script.commands.len());
                self.set_scene();
            }
        }
    }
}

/// The time within which every step is done, once its commands are given.
const TIMEOUT: Millis = 6000;
