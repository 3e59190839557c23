//! The way of a run through the steps of a lesson. It follows from the trace and the cluster's facts alone.

use crate::guidance::{Effect, Ending, Guidance};
use crate::{Lesson, Millis, Step, StepKind};

/// A step that has begun.
pub(crate) struct Visit {
    /// The index of the step in the lesson; beyond the last if the lesson is over.
    pub(crate) step_index: usize,
    pub(crate) time: Millis,
    /// The number of commands before it.
    pub(crate) commands: usize,
    /// The explanations of what the reader has caused in it.
    pub(crate) remarks: Vec<&'static str>,
}

pub(crate) struct Progress {
    lesson: Option<&'static Lesson>,
    /// Never empty.
    pub(crate) visits: Vec<Visit>,
    /// The texts that the present step still waits for.
    awaited: Vec<&'static str>,
    /// True if the present step cannot be done any more.
    pub(crate) has_strayed: bool,
}

impl Progress {
    pub(crate) fn new(lesson: Option<&'static Lesson>) -> Self {
        let mut progress = Self {
            lesson,
            visits: Vec::new(),
            awaited: Vec::new(),
            has_strayed: false,
        };
        progress.begin(0, 0, 0);
        progress
    }

    pub(crate) fn present(&self) -> &Visit {
        &self.visits[self.visits.len() - 1]
    }

    /// The step that was done last.
    pub(crate) fn previous(&self) -> Option<&Visit> {
        self.visits.iter().rev().nth(1)
    }

    pub(crate) fn step(&self) -> Option<&'static Step> {
        self.lesson?.steps.get(self.present().step_index)
    }

    pub(crate) fn guidance(&self) -> Option<&'static Guidance> {
        self.lesson?.guidance().get(self.present().step_index)
    }

    pub(crate) fn ending(&self) -> Option<&'static Ending> {
        self.lesson?
            .guidance()
            .get(self.previous()?.step_index)?
            .ending
            .as_ref()
    }

    pub(crate) fn begin(&mut self, step_index: usize, time: Millis, commands: usize) {
        self.visits.push(Visit {
            step_index,
            time,
            commands,
            remarks: Vec::new(),
        });
        self.awaited = self.step().map(|step| step.until.clone()).unwrap_or_default();
    }

    /// Takes a command of the reader. A prediction is about the step's own commands, so any other one spoils it.
    pub(crate) fn on_command(&mut self, line: &str) {
        let (Some(step), Some(guidance)) = (self.step(), self.guidance()) else {
            return;
        };
        if step.kind == StepKind::Task && !guidance.question.is_empty() && !step.commands.contains(&line) {
            self.stray(OWN_EXPERIMENT);
        }
    }

    /// Looks for the signs of the present step. Returns the index of the next step if this one is done.
    pub(crate) fn read(&mut self, is_seen: impl Fn(&str) -> bool) -> Option<usize> {
        let (lesson, guidance) = (self.step().and(self.lesson)?, self.guidance());
        let all = lesson.guidance();
        for outcome in guidance.iter().flat_map(|guidance| &guidance.outcomes) {
            match outcome.effect {
                _ if self.has_strayed || !is_seen(outcome.sign) => {}
                Effect::Remark(text) => self.remark(text),
                Effect::Detour(text) => self.stray(text),
                Effect::Fork(label) => return all.iter().position(|other| other.label == label),
            }
        }
        self.has_strayed |= self.step()?.unless.iter().any(|text| is_seen(text));
        self.awaited.retain(|text| !is_seen(text));
        let next = match guidance.and_then(|guidance| guidance.ending.as_ref()) {
            Some(_) => all.len(),
            None => self.present().step_index + 1,
        };
        (self.awaited.is_empty() && !self.has_strayed).then_some(next)
    }

    fn stray(&mut self, text: &'static str) {
        if !std::mem::replace(&mut self.has_strayed, true) {
            self.remark(text);
        }
    }

    fn remark(&mut self, text: &'static str) {
        if let Some(visit) = self.visits.last_mut()
            && !visit.remarks.contains(&text)
        {
            visit.remarks.push(text);
        }
    }
}

const OWN_EXPERIMENT: &str = "Your action changed the scenario, so the question no longer applies. You can keep \
                              experimenting, or retry the step.";
