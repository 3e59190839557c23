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
//! - The first decision in the log counts. Every member that waits follows the same decision.
//! - A write is canceled only if it exceeds the full limit, which is many times the preliminary one. An unreachable
//!   member has therefore not completed it without a decision, unless its engine is that much faster at it. A reachable
//!   member that has completed it proposes to complete it before the others time out.
//! - A member that has completed a write which the log cancels has diverged, and reports that.
//! - Entries are limited only after the log has recorded that all members take part, so older logs replay unchanged.

mod memory;
mod undecided;

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_raft::{EntryId, Index, NodeId};

pub(super) use self::memory::Memory;
use self::undecided::{Stage, UndecidedEntry};
use super::entries::{Decision, Exceeded, Own, Question, Upgrade, WritePosition};
use super::notices::{Notices, Trouble};
use crate::contract::{Tick, WorkLimit};

#[derive(Debug)]
pub(super) struct LongWrites {
    notices: Arc<Notices>,
    memory: Memory,
    undecided: Option<UndecidedEntry>,
    /// The questions of other members about entries that this member has finished.
    unanswered: BTreeSet<Question>,
    /// True if the last attempt was undone, until the applier has asked.
    was_undone: bool,
    /// The first entry that other members are known to have limited, although this member's limit is not enabled.
    limited_by_others: Option<Index>,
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
            undecided: None,
            unanswered: BTreeSet::new(),
            was_undone: false,
            limited_by_others: None,
        }
    }

    pub(super) fn memory(&self) -> Option<Memory> {
        (self.memory != Memory::default()).then(|| self.memory.clone())
    }

    /// Forgets everything except for `memory`.
    pub(super) fn reset(&mut self, memory: Option<Memory>) {
        self.memory = memory.unwrap_or_default();
        self.undecided = None;
        self.unanswered.clear();
        self.update_notices();
    }

    #[inline]
    pub(super) fn is_enabled(&self) -> bool {
        self.memory.is_enabled
    }

    /// Examines an entry that has yet to be applied, while the limit is not enabled.
    ///
    /// A member forgets the limit if it is rolled back to release 0.2.2. After its next upgrade, it would hang in a
    /// write that the others are canceling. Their reports prove that the log has enabled the limit before that write.
    pub(super) fn preview(&mut self, own: &Own) {
        if let Own::Exceeded(Exceeded { question, .. }) | Own::Decision(Decision { question, .. }) = own {
            let entry = Index(question.entry);
            self.limited_by_others = Some(self.limited_by_others.map_or(entry, |first| first.min(entry)));
        }
    }

    /// Returns true if the entry at `index`, which is the next one, must run within the limit.
    #[inline]
    pub(super) fn limits(&mut self, index: Index) -> bool {
        self.memory.is_enabled |= self.limited_by_others.take_if(|first| *first <= index).is_some();
        self.memory.is_enabled
    }

    pub(super) fn on_upgrade(&mut self, upgrade: &Upgrade) {
        self.memory.is_enabled = upgrade.limits_work;
    }

    /// True while the next entry must not be applied.
    pub(super) fn is_waiting(&self) -> bool {
        let is_decided =
            |undecided: &UndecidedEntry| matches!(undecided.stage, Stage::Preliminary | Stage::Granted);
        self.undecided
            .as_ref()
            .is_some_and(|undecided| !is_decided(undecided))
    }

    /// Returns how the next entry must be run. An attempt with [`WorkLimit::Full`] is a probe, and must be undone.
    #[inline]
    pub(super) fn attempt(&self) -> Attempt {
        let Some(undecided) = &self.undecided else {
            return Attempt {
                limit: WorkLimit::Preliminary,
                canceled: Vec::new(),
            };
        };
        let limit = match undecided.stage {
            Stage::Preliminary => WorkLimit::Preliminary,
            Stage::Probing => WorkLimit::Full,
            Stage::Granted => WorkLimit::None,
            stage @ (Stage::ReadingAhead { .. } | Stage::Finished | Stage::Exceeded(_)) => {
                panic!("an entry was applied while its decision was pending: {stage:?}")
            }
        };
        let canceled = undecided.canceled.clone();
        Attempt { limit, canceled }
    }

    /// Records that an attempt was undone. `stopped_at` is `None` if a probe has finished the entry.
    pub(super) fn on_undone(&mut self, entry: EntryId, stopped_at: Option<WritePosition>) {
        let undecided = self.undecided.get_or_insert_with(|| UndecidedEntry::new(entry));
        assert_eq!(
            undecided.entry, entry,
            "an entry was applied before an undecided one"
        );
        undecided.stage = match (undecided.stage, stopped_at) {
            (Stage::Preliminary, Some(_)) => Stage::ReadingAhead { goal: None },
            (Stage::Probing, Some(at)) => Stage::Exceeded(at),
            (Stage::Probing, None) => Stage::Finished,
            (stage, _) => panic!("entry {entry} was undone without a reason: {stage:?}"),
        };
        self.was_undone = true;
        self.update_notices();
    }

    pub(super) fn take_undone(&mut self) -> bool {
        std::mem::take(&mut self.was_undone)
    }

    /// Records that the next entry has been applied.
    #[inline]
    pub(super) fn on_applied(&mut self) {
        self.undecided = None;
    }

    /// Records that an operator has skipped the next entry, so that no decision about it matters.
    pub(super) fn on_skipped(&mut self, entry: Index) {
        self.memory.forget_through(entry);
    }

    /// Examines an entry that follows the undecided one. The entries must be passed in log order.
    pub(super) fn read_ahead(&mut self, own: &Own) {
        let Some(undecided) = &mut self.undecided else {
            return;
        };
        let question = undecided.question();
        if let Own::Exceeded(report) = own {
            if report.question == question {
                undecided.on_report(report);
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
        let is_first = self.memory.add_decision(decision.question);
        is_first && decision.cancel.is_some()
    }

    /// Returns true if the entry must be probed now, because the log up to `read` has no decision.
    pub(super) fn begin_probe(&mut self, read: Index, committed: Index) -> bool {
        let Some(undecided) = &mut self.undecided else {
            return false;
        };
        let Stage::ReadingAhead { goal } = &mut undecided.stage else {
            return false;
        };
        // The goal stays fixed, because a busy member may never reach the latest commit index.
        if read < *goal.get_or_insert(committed) {
            return false;
        }
        undecided.stage = Stage::Probing;
        true
    }

    /// Follows this member's own probe. Only for a log that has ended, or that no other member shares.
    pub(super) fn decide_alone(&mut self) {
        match self.undecided.as_ref().map(|undecided| undecided.stage) {
            Some(Stage::Finished) => self.follow(None),
            Some(Stage::Exceeded(at)) => self.follow(Some(at)),
            stage => panic!("a decision needs the result of a probe: {stage:?}"),
        }
    }

    /// Returns the entries to propose. `members` are those that keep the state.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Vec<Own> {
        // If an answer is lost, the report is repeated.
        let mut entries = Vec::from_iter(std::mem::take(&mut self.unanswered).into_iter().map(complete));
        if let Some(undecided) = &mut self.undecided {
            entries.extend(undecided.tick(tick, members));
            let trouble = undecided.trouble();
            self.notices.set_trouble(Trouble::LongWrite, trouble);
        }
        entries
    }

    fn follow(&mut self, cancel: Option<WritePosition>) {
        assert!(self.is_waiting(), "only the first decision counts");
        let undecided = self.undecided.as_mut().expect("an entry is waiting");
        self.memory.add_decision(undecided.question());
        undecided.follow(cancel);
        if cancel.is_some() {
            self.notices.tell(format!(
                "canceled a write in entry {}, because it exceeded the embedded store's limit",
                undecided.entry
            ));
        }
        self.update_notices();
    }

    /// Holding new commands back limits the entries that must be kept in memory until the decision.
    fn update_notices(&self) {
        self.notices.set_awaits_decision(self.is_waiting());
        self.notices.set_trouble(Trouble::LongWrite, None);
    }
}

fn complete(question: Question) -> Own {
    Own::Decision(Decision {
        question,
        cancel: None,
        members: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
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

        let mut memory = Memory::default();
        memory.is_enabled = true;
        memory.forget_through(Index(5));
        memory.add_decision(question);
        let record = Record {
            version: 1,
            long_writes: Some(memory),
            skipped: vec![5],
            ..Record::default()
        };
        let mut snapshot = Vec::new();
        record.append_to(&mut snapshot);
        assert_eq!(Record::split(&snapshot).unwrap().1, record);
        encoded.push(snapshot.into());
        check_golden("supervisor-long-writes-v1.txt", &encoded);
    }
}
