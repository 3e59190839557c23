//! The findings of the comparison that stop no member: what was not compared, and outputs that differ.
//!
//! *Outputs* are what `apply` produces beside the state: responses, timers and published changes. Every member compares
//! the others' digests in the log with its own. A difference in outputs is only reported, because the states are equal
//! and stopping would fix nothing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_raft::NodeId;

use super::state_digest::StateDigest;
use crate::application::encoding::fields;
use crate::contract::{Program, Tick};
use crate::health::Span;

#[derive(Debug, Default)]
pub(super) struct Doubts {
    /// The program that each other member has run when it was last heard.
    programs: BTreeMap<NodeId, Program>,
    /// For each other member, the part of this state that its last digest did not cover.
    gaps: BTreeMap<NodeId, String>,
    /// The last difference in outputs, and its age.
    outputs: Option<(String, Duration)>,
    /// The time for which a comparison has been due.
    pub(super) overdue: Duration,
    /// True if the last verdict has come before this member had hashed its store.
    pub(super) is_too_slow: bool,
    /// True from a start with the setting `reconcile` until the state is found equal. This member asks for checks
    /// itself meanwhile.
    pub(super) is_reconciling: bool,
}

impl Doubts {
    /// Compares this member's digest with that of `member`. The outputs are those of the entries between two checks.
    pub(super) fn compare(
        &mut self,
        own: &StateDigest,
        member: NodeId,
        other: &StateDigest,
        checks: Range<u64>,
    ) {
        self.gaps.remove(&member);
        if let Some(gap) = own.gap(other) {
            self.gaps.insert(member, gap);
        }

        if let Some(name) = fields::differing(&own.outputs, &other.outputs) {
            let Range { start: from, end: to } = checks;
            let text = format!(
                "produced a different `{name}` than {member} between entries {from} and {to}; check \
                 whether `apply` depends on a clock, random numbers or hash map iteration order"
            );
            self.outputs = Some((text, Duration::ZERO));
        }
    }

    /// Forgets the gaps, because all members run the same program now.
    pub(super) fn on_upgrade(&mut self) {
        self.gaps.clear();
    }

    /// Returns true if another member has come back with a new program. The states are then compared again.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> bool {
        let is_peer = |node: &NodeId| *node != tick.node && members.contains(node);
        self.programs.retain(|node, _| is_peer(node));
        self.gaps.retain(|node, _| is_peer(node));
        let mut is_new = false;
        for (node, program) in tick.programs {
            let last = self.programs.insert(*node, *program);
            if last.is_some_and(|last| last != *program) {
                self.gaps.remove(node);
                is_new = true;
            }
        }

        if let Some((_, age)) = &mut self.outputs {
            *age += tick.passed;
            if *age >= OUTPUTS_REPORTED_FOR {
                self.outputs = None;
            }
        }
        is_new
    }

    pub(super) fn of_outputs(&self) -> Option<String> {
        self.outputs.as_ref().map(|(text, _)| text.clone())
    }

    pub(super) fn of_coverage(&self) -> Option<String> {
        if self.is_reconciling {
            return Some(
                "is reconciling its state with the other members; reads may be inconsistent until the \
                 states match"
                    .to_owned(),
            );
        }
        if self.overdue >= LONGEST_OVERDUE {
            return Some(format!(
                "has been waiting {} to compare its state with the other members; start any members that \
                 are down. If all members are running, increase `limits.max_command_bytes`, which may be \
                 too small for the log entry that describes the application's types",
                Span(self.overdue)
            ));
        }
        if self.is_too_slow {
            return Some(
                "did not finish hashing its embedded store in time for the last state comparison".to_owned(),
            );
        }
        let (member, gap) = self.gaps.first_key_value()?;
        Some(format!(
            "cannot compare its state with {member} {gap}. Comparison resumes when both members run the \
             same application version"
        ))
    }
}

const OUTPUTS_REPORTED_FOR: Duration = Duration::from_secs(600);
const LONGEST_OVERDUE: Duration = Duration::from_secs(30);
