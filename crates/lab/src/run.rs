//! A run: a cluster, and the progress of a lesson on it. The progress follows from the trace alone.

use crate::client::Origin;
use crate::cluster::Cluster;
use crate::{Error, Lesson, MAX_TIME, Millis, Note, Script, Step, StepKind, Violation, refuse};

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
    pub(crate) lesson: Option<&'static Lesson>,
    /// For each step that has begun: its time, and the number of commands before it.
    pub(crate) beginnings: Vec<(Millis, usize)>,
    /// The texts that the present step still waits for.
    awaited: Vec<&'static str>,
    /// True if the trace has shown a text that the present step rules out.
    has_strayed: bool,
    script: Script,
    trace: Option<String>,
}

impl Run {
    /// Starts the cluster of a script at time 0, without the script's commands.
    ///
    /// # Errors
    /// If the script needs a bug that this program lacks.
    pub fn new(script: &Script, bugs: Bugs, tracing: Tracing) -> Result<Self, Error> {
        if let (Some(bug), Bugs::Absent) = (&script.bug, bugs) {
            refuse!(
                "this run needs the deliberate bug {bug}, and this program has none; open the URL in `quorate lab`, \
                 or run in the sources of Quorate: cargo run -p xtask -- lab replay URL"
            );
        }
        let mut run = Self {
            cluster: Cluster::new(script)?,
            lesson: script.lesson,
            beginnings: Vec::new(),
            awaited: Vec::new(),
            has_strayed: false,
            script: Script {
                commands: Vec::new(),
                ..script.clone()
            },
            trace: (tracing == Tracing::Lines).then(String::new),
        };
        run.begin_step();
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
                refused.push(Error::new(format!("`{line}` at {time} ms is left out: {error}")));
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
        self.cluster.command(line, Origin::Person)?;
        self.script.commands.push((self.now(), line.to_owned()));
        self.read_trace();
        Ok(())
    }

    /// Lets time run until `end`, or [`MAX_TIME`].
    pub fn advance(&mut self, end: Millis) {
        self.advance_until_change(end, |_| 0);
    }

    /// Lets time run until the present step is done. Returns false if that takes too long.
    pub fn finish_step(&mut self) -> bool {
        self.advance_until_change(self.now() + PATIENCE, |run| run.steps_done() as u64)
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
        self.lesson?.steps.get(self.steps_done())
    }

    /// The number of steps that are done, those of the scene included.
    #[must_use]
    pub fn steps_done(&self) -> usize {
        self.beginnings.len() - 1
    }

    /// The commands of the present step that were not given since it began.
    #[must_use]
    pub fn remaining_commands(&self) -> Vec<&'static str> {
        let given = &self.script.commands[self.beginnings[self.steps_done()].1..];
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
        let (begun, earlier) = self.beginnings[self.steps_done()];
        let last_move = self.script.commands[earlier..].last().map(|(time, _)| *time);
        // A reader who only watches a challenge has not gone wrong yet.
        let since = last_move.or(self
            .step()
            .filter(|step| step.kind != StepKind::Challenge)
            .map(|_| begun));
        self.step().is_some()
            && (self.has_strayed || since.is_some_and(|since| self.now() >= since + PATIENCE))
    }

    fn begin_step(&mut self) {
        self.beginnings.push((self.now(), self.script.commands.len()));
        let Some(step) = self.step() else { return };
        self.awaited.clone_from(&step.until);
        if step.kind == StepKind::Scene {
            for line in &step.commands {
                self.has_strayed |= self.cluster.command(line, Origin::Person).is_err();
            }
        }
    }

    fn read_trace(&mut self) {
        while !self.cluster.journal.fresh.is_empty() {
            let (step, lines) = (self.step(), &mut self.cluster.journal.fresh);
            if let Some(trace) = &mut self.trace {
                trace.push_str(lines);
            }
            if let Some(step) = step {
                self.awaited.retain(|text| !lines.contains(text));
                self.has_strayed |= step.unless.iter().any(|text| lines.contains(text));
            }
            lines.clear();
            if step.is_some() && self.awaited.is_empty() && !self.has_strayed {
                self.begin_step();
            }
        }
    }
}

/// The time within which every step is done, once its commands are given.
const PATIENCE: Millis = 6000;
