//! Decides whether a long write to the embedded store is completed or canceled (ADR 0085).
//!
//! Members do not count the same work for a write, because their caches and database engines differ. No member may
//! therefore cancel a write on its own. Instead, it undoes an entry that exceeds a *preliminary* limit, and reads ahead
//! in the log for a decision:
//!
//! ```text
//! probe      each member runs the entry up to the full limit, and undoes it again
//! Exceeded   the member's probe has reached the full limit
//! Decision   "complete", from any member that could finish the entry
//!            "cancel this write", from a member that has seen no other one finish it
//! ```
//!
//! # Invariants
//!
//! - The first decision in the log counts. Every member that waits for one sees the same.
//! - A write is canceled only if it exceeds the full limit, which is many times the preliminary one. An unreachable
//!   member has therefore not completed it without a decision, unless its engine is that much faster at it. A reachable
//!   member says so in time even then.
//! - A member that has completed a write which the log cancels has diverged, and reports that.
//! - Entries are limited only after the log has recorded that all members take part, so older logs replay unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{EntryId, Index, NodeId};

use super::entries::{Decision, Exceeded, Own, Question, WritePosition};
use super::list;
use super::notices::{Notices, Trouble};
use crate::contract::{Tick, WorkLimit};

#[derive(Debug)]
pub(super) struct LongWrites {
    notices: Arc<Notices>,
    memory: Memory,
    case: Option<Case>,
    /// The questions of other members about entries that this member has finished.
    unanswered: BTreeSet<Question>,
    /// True if the last attempt was undone, until the applier has asked.
    was_undone: bool,
}

/// What a snapshot keeps.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Memory {
    #[prost(bool, tag = "1")]
    is_enabled: bool,
    /// The index of the last entry for which this state has followed a decision.
    #[prost(uint64, tag = "2")]
    last_decided: u64,
}

/// The next entry, from its first undone attempt until it is applied.
#[derive(Debug)]
struct Case {
    entry: EntryId,
    /// The writes that earlier decisions have canceled. An entry can contain timers besides its command.
    canceled: Vec<WritePosition>,
    stage: Stage,
    /// The members that have exceeded the full limit since the last decision, and where.
    exceeded: BTreeMap<NodeId, WritePosition>,
    /// The time until this member proposes its result again.
    repeat_in: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The entry must be attempted within the preliminary limit.
    Preliminary,
    /// The decision may be among the committed entries up to `goal`, which is `None` before the first tick.
    ReadingAhead {
        goal: Option<Index>,
    },
    Probing,
    /// The probe has finished the entry.
    Finished,
    /// The probe has stopped at this write. `wait` is `None` before the next tick.
    Exceeded {
        at: WritePosition,
        wait: Option<Wait>,
    },
    /// The entry must be applied without a limit.
    Granted,
}

/// The wait for the probes of the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wait {
    elapsed: Duration,
    patience: Duration,
}

/// How one attempt must run an entry.
#[derive(Clone, Debug, Default)]
pub(super) struct Attempt {
    pub(super) limit: WorkLimit,
    pub(super) canceled: Vec<WritePosition>,
}

impl LongWrites {
    pub(super) fn new(notices: Arc<Notices>) -> Self {
        Self {
            notices,
            memory: Memory::default(),
            case: None,
            unanswered: BTreeSet::new(),
            was_undone: false,
        }
    }

    pub(super) fn memory(&self) -> Option<Memory> {
        (self.memory != Memory::default()).then_some(self.memory)
    }

    /// Forgets everything except for `memory`.
    pub(super) fn reset(&mut self, memory: Option<Memory>) {
        self.memory = memory.unwrap_or_default();
        self.case = None;
        self.unanswered.clear();
        self.show();
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.memory.is_enabled
    }

    pub(super) fn set_enabled(&mut self, is_enabled: bool) {
        self.memory.is_enabled = is_enabled;
    }

    /// True while the next entry must not be applied.
    pub(super) fn is_waiting(&self) -> bool {
        let is_decided = |case: &Case| matches!(case.stage, Stage::Preliminary | Stage::Granted);
        self.case.as_ref().is_some_and(|case| !is_decided(case))
    }

    /// Returns how the next entry must be run. An attempt with [`WorkLimit::Full`] is a probe, and must be undone.
    pub(super) fn attempt(&self) -> Attempt {
        let limit = match self.case.as_ref().map(|case| case.stage) {
            None | Some(Stage::Preliminary) => WorkLimit::Preliminary,
            Some(Stage::Probing) => WorkLimit::Full,
            Some(Stage::Granted) => WorkLimit::None,
            Some(stage) => panic!("an entry was applied while its decision was pending: {stage:?}"),
        };
        let canceled = self.case.iter().flat_map(|case| &case.canceled).copied();
        Attempt {
            limit,
            canceled: canceled.collect(),
        }
    }

    /// Records that an attempt was undone. `stopped_at` is `None` if a probe has finished the entry.
    pub(super) fn on_undone(&mut self, entry: EntryId, stopped_at: Option<WritePosition>) {
        let case = self.case.get_or_insert_with(|| Case {
            entry,
            canceled: Vec::new(),
            stage: Stage::Preliminary,
            exceeded: BTreeMap::new(),
            repeat_in: Duration::ZERO,
        });
        assert_eq!(case.entry, entry, "an entry was applied before an undecided one");
        case.repeat_in = Duration::ZERO;
        case.stage = match (case.stage, stopped_at) {
            (Stage::Preliminary, Some(_)) => Stage::ReadingAhead { goal: None },
            (Stage::Probing, Some(at)) => Stage::Exceeded { at, wait: None },
            (Stage::Probing, None) => Stage::Finished,
            (stage, _) => panic!("entry {entry} was undone without a reason: {stage:?}"),
        };
        self.was_undone = true;
        self.show();
    }

    pub(super) fn take_undone(&mut self) -> bool {
        std::mem::take(&mut self.was_undone)
    }

    /// Records that the next entry has been applied.
    #[inline]
    pub(super) fn on_applied(&mut self) {
        if let Some(case) = self.case.take() {
            self.memory.last_decided = case.entry.index.0;
        }
    }

    /// Examines an entry that follows the undecided one. The entries must be passed in log order.
    pub(super) fn read_ahead(&mut self, own: &Own) {
        let Some(case) = &mut self.case else { return };
        let question = case.question();
        if let Own::Exceeded(report) = own {
            if report.question == question {
                case.exceeded.insert(NodeId(report.member), report.at);
            } else if report.question.entry < question.entry {
                self.unanswered.insert(report.question);
            }
        } else if let Own::Decision(decision) = own {
            self.unanswered.remove(&decision.question);
            if decision.question == question {
                self.follow(decision.cancel);
            }
        }
    }

    /// Applies a report. This member has finished the entry, because it precedes the report.
    ///
    /// If it did so by following a decision, that one precedes the answer in the log, so the answer has no effect.
    pub(super) fn on_exceeded(&mut self, report: &Exceeded) {
        self.unanswered.insert(report.question);
    }

    /// Applies a decision. Returns true if it cancels a write that this member has completed.
    pub(super) fn on_decision(&mut self, decision: &Decision) -> bool {
        self.unanswered.remove(&decision.question);
        let is_first = decision.question.entry > self.memory.last_decided;
        self.memory.last_decided = self.memory.last_decided.max(decision.question.entry);
        is_first && decision.cancel.is_some()
    }

    /// Returns true if the entry must be probed now, because the log up to `read` has no decision.
    pub(super) fn begin_probe(&mut self, read: Index, committed: Index) -> bool {
        let Some(case) = &mut self.case else { return false };
        let Stage::ReadingAhead { goal } = &mut case.stage else {
            return false;
        };
        // The goal stays fixed, because a busy member may never reach the latest commit index.
        if read < *goal.get_or_insert(committed) {
            return false;
        }
        case.stage = Stage::Probing;
        true
    }

    /// Follows this member's own probe. Only for a log that has ended, or that no other member shares.
    pub(super) fn decide_alone(&mut self) {
        match self.case.as_ref().map(|case| case.stage) {
            Some(Stage::Finished) => self.follow(None),
            Some(Stage::Exceeded { at, .. }) => self.follow(Some(at)),
            stage => panic!("a decision needs the result of a probe: {stage:?}"),
        }
    }

    /// Returns the entries to propose. `members` are those that keep the state.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Vec<Own> {
        // If an answer is lost, the report is repeated.
        let mut entries = Vec::from_iter(std::mem::take(&mut self.unanswered).into_iter().map(complete));
        if let Some(case) = &mut self.case {
            entries.extend(case.tick(tick, members));
            let trouble = case.trouble(tick, members);
            self.notices.set_trouble(Trouble::LongWrite, trouble);
        }
        entries
    }

    fn follow(&mut self, cancel: Option<WritePosition>) {
        assert!(self.is_waiting(), "only the first decision counts");
        let case = self.case.as_mut().expect("an entry is waiting");
        case.exceeded.clear();
        case.canceled.extend(cancel);
        case.stage = cancel.map_or(Stage::Granted, |_| Stage::Preliminary);
        if cancel.is_some() {
            self.notices.tell(format!(
                "canceled a write in entry {}, because it exceeded the embedded store's limit",
                case.entry
            ));
        }
        self.show();
    }

    /// Holding new commands back limits the entries that must be kept in memory until the decision.
    fn show(&self) {
        self.notices.set_awaits_decision(self.is_waiting());
        self.notices.set_trouble(Trouble::LongWrite, None);
    }
}

impl Case {
    fn question(&self) -> Question {
        Question {
            entry: self.entry.index.0,
            round: self.canceled.len() as u64,
        }
    }

    fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Own> {
        if let Stage::Exceeded { wait, .. } = &mut self.stage {
            match wait {
                Some(wait) => wait.elapsed += tick.passed,
                // The probe has run since the previous tick.
                None => {
                    *wait = Some(Wait {
                        elapsed: Duration::ZERO,
                        patience: PATIENCE + tick.passed.saturating_mul(3),
                    });
                }
            }
        }
        self.repeat_in = self.repeat_in.saturating_sub(tick.passed);
        if !self.repeat_in.is_zero() {
            return None;
        }

        let question = self.question();
        let entry = match self.stage {
            Stage::Finished => complete(question),
            Stage::Exceeded { at, .. } if self.awaited(tick, members).is_empty() => {
                self.exceeded.insert(tick.node, at);
                Own::Decision(Decision {
                    question,
                    // Every member that has reported could finish all writes before this one.
                    cancel: self.exceeded.values().min().copied(),
                    members: self.exceeded.keys().map(|member| member.0).collect(),
                })
            }
            Stage::Exceeded { at, .. } => Own::Exceeded(Exceeded {
                question,
                member: tick.node.0,
                at,
            }),
            Stage::Preliminary | Stage::ReadingAhead { .. } | Stage::Probing | Stage::Granted => return None,
        };
        self.repeat_in = REPEAT_AFTER;
        Some(entry)
    }

    /// Returns the members that may still finish the entry, after this member has failed to.
    fn awaited(&self, tick: &Tick<'_>, members: &[NodeId]) -> Vec<NodeId> {
        let Stage::Exceeded { wait: Some(wait), .. } = self.stage else {
            return Vec::new();
        };
        let is_awaited = |member: &NodeId| match tick.programs.get(member) {
            // An older release has no limit, so it may complete and acknowledge the write at any time.
            Some(program) => !program.can_cancel || wait.elapsed < wait.patience,
            None => wait.elapsed < WAIT_FOR_UNREACHABLE,
        };
        let has_reported = |member: &NodeId| *member == tick.node || self.exceeded.contains_key(member);
        let silent = members.iter().copied().filter(|member| !has_reported(member));
        silent.filter(is_awaited).collect()
    }

    fn trouble(&self, tick: &Tick<'_>, members: &[NodeId]) -> Option<String> {
        let mut older = self.awaited(tick, members);
        older.retain(|member| tick.programs.get(member).is_some_and(|it| !it.can_cancel));
        (!older.is_empty()).then(|| {
            format!(
                "cannot cancel the write in entry {}, which exceeds the embedded store's limit. Upgrade {} to a \
                 Quorate release newer than 0.2.2",
                self.entry,
                list(older)
            )
        })
    }
}

fn complete(question: Question) -> Own {
    Own::Decision(Decision {
        question,
        cancel: None,
        members: Vec::new(),
    })
}

/// How long a reachable member is waited for, in addition to a multiple of this member's own probe.
const PATIENCE: Duration = Duration::from_secs(30);
/// Long enough for a member that has just started to hear from the others.
const WAIT_FOR_UNREACHABLE: Duration = Duration::from_secs(3);
const REPEAT_AFTER: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::application::supervisor::entries::Upgrade;
    use crate::application::supervisor::record::Record;
    use crate::golden::check_golden;

    #[test]
    fn entries_and_memory_match_the_golden_file() {
        let question = Question { entry: 7, round: 1 };
        let at = WritePosition { call: 2, write: 3 };
        let entries = [
            Own::Upgrade(Upgrade {
                version: 1,
                limits_work: true,
                ..Upgrade::default()
            }),
            Own::Exceeded(Exceeded {
                question,
                member: 4,
                at,
            }),
            complete(question),
            Own::Decision(Decision {
                question,
                cancel: Some(at),
                members: vec![4, 5],
            }),
        ];
        let mut encoded = Vec::new();
        for entry in entries {
            let bytes = entry.clone().into_entry();
            assert!(Own::of_entry(&bytes) == Some(entry));
            encoded.push(bytes);
        }

        let record = Record {
            version: 1,
            long_writes: Some(Memory {
                is_enabled: true,
                last_decided: 7,
            }),
            ..Record::default()
        };
        let mut snapshot = Vec::new();
        record.append_to(&mut snapshot);
        assert_eq!(Record::split(&snapshot).unwrap().1, record);
        encoded.push(snapshot.into());
        check_golden("supervisor-long-writes-v1.txt", &encoded);
    }
}
