//! The progress of one entry toward its decision, and what this member proposes for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{EntryId, Index, NodeId};

use super::complete;
use crate::application::supervisor::entries::{Decision, Exceeded, Own, Question, WritePosition};
use crate::application::supervisor::list;
use crate::contract::Tick;

/// The next entry, from its first undone attempt until it is applied.
#[derive(Debug)]
pub(super) struct UndecidedEntry {
    pub(super) entry: EntryId,
    /// The writes that earlier decisions have canceled. An entry can contain timers besides its command.
    pub(super) canceled: Vec<WritePosition>,
    pub(super) stage: Stage,
    round: Round,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The entry must be attempted within the preliminary limit.
    Preliminary,
    /// The decision may be among the committed entries up to `goal`, which is `None` before the first tick.
    ReadingAhead {
        goal: Option<Index>,
    },
    Probing,
    /// The probe has finished the entry.
    Finished,
    /// The probe has stopped at this write.
    Exceeded(WritePosition),
    /// The entry must be applied without a limit.
    Granted,
}

/// What this member has learned since the last decision.
#[derive(Debug, Default)]
struct Round {
    /// The members that have exceeded the full limit, and where.
    exceeded: BTreeMap<NodeId, WritePosition>,
    /// The members that last ran a release without limits. They may complete and acknowledge the write at any time.
    unlimited: BTreeSet<NodeId>,
    /// How long a reachable member is waited for. `None` until the tick after this member's probe.
    timeout: Option<Duration>,
    waited: Duration,
    /// The time until this member proposes its result again.
    repeat_in: Duration,
}

impl UndecidedEntry {
    pub(super) fn new(entry: EntryId) -> Self {
        Self {
            entry,
            canceled: Vec::new(),
            stage: Stage::Preliminary,
            round: Round::default(),
        }
    }

    pub(super) fn question(&self) -> Question {
        Question {
            entry: self.entry.index.0,
            round: self.canceled.len() as u64,
        }
    }

    pub(super) fn on_report(&mut self, report: &Exceeded) {
        self.round.exceeded.insert(NodeId(report.member), report.at);
    }

    pub(super) fn follow(&mut self, cancel: Option<WritePosition>) {
        self.round = Round::default();
        self.canceled.extend(cancel);
        self.stage = cancel.map_or(Stage::Granted, |_| Stage::Preliminary);
    }

    /// Returns the entry to propose. `members` are those that keep the state.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Own> {
        self.round.note_releases(tick, members);
        let question = self.question();
        let entry = match self.stage {
            Stage::Finished => complete(question),
            Stage::Exceeded(at) => self.round.after_exceeding(question, at, tick, members),
            Stage::Preliminary | Stage::ReadingAhead { .. } | Stage::Probing | Stage::Granted => return None,
        };
        self.round.repeat_in = self.round.repeat_in.saturating_sub(tick.passed);
        if !self.round.repeat_in.is_zero() {
            return None;
        }
        self.round.repeat_in = REPEAT_AFTER;
        Some(entry)
    }

    /// Describes a wait that only an operator can end.
    pub(super) fn trouble(&self) -> Option<String> {
        let is_blocked = matches!(self.stage, Stage::Exceeded(_)) && !self.round.unlimited.is_empty();
        is_blocked.then(|| {
            format!(
                "cannot cancel the write in entry {}, which exceeds the embedded store's limit. Upgrade {} to a \
                 Quorate release newer than 0.2.2",
                self.entry,
                list(self.round.unlimited.iter().copied())
            )
        })
    }
}

impl Round {
    /// An unreachable member keeps its last release, because it is unreachable while it is being upgraded.
    fn note_releases(&mut self, tick: &Tick<'_>, members: &[NodeId]) {
        for (member, program) in tick.programs {
            if !program.can_cancel && members.contains(member) {
                self.unlimited.insert(*member);
            } else if self.unlimited.remove(member) {
                self.waited = Duration::ZERO;
            }
        }
    }

    /// Returns this member's report, or the decision once no other member can be expected to finish the entry.
    fn after_exceeding(
        &mut self,
        question: Question,
        at: WritePosition,
        tick: &Tick<'_>,
        members: &[NodeId],
    ) -> Own {
        if self.timeout.is_some() {
            self.waited += tick.passed;
        }
        // The probe has run since the previous tick.
        let timeout = *self
            .timeout
            .get_or_insert(MIN_TIMEOUT + tick.passed.saturating_mul(3));
        self.exceeded.insert(tick.node, at);

        let is_awaited = |member: &NodeId| {
            let timeout = if tick.hears(*member) {
                timeout
            } else {
                UNREACHABLE_TIMEOUT
            };
            !self.exceeded.contains_key(member) && (self.waited < timeout || self.unlimited.contains(member))
        };
        if members.iter().any(is_awaited) {
            let member = tick.node.0;
            return Own::Exceeded(Exceeded { question, member, at });
        }
        Own::Decision(Decision {
            question,
            // Every member that has reported could finish all writes before this one.
            cancel: self.exceeded.values().min().copied(),
            members: self.exceeded.keys().map(|member| member.0).collect(),
        })
    }
}

/// How long a reachable member is waited for, in addition to a multiple of this member's own probe.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for a member that has just started to hear from the others.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);
const REPEAT_AFTER: Duration = Duration::from_secs(1);
