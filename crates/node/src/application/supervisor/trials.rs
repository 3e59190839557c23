//! Decides when a migration that can fail may take effect (ADR 0080).
//!
//! ```text
//! Trial     any member's: all members hold back new commands, and run the migration on a copy of their state
//! Report    each member's: its result. The first failure ends the trial
//! Abandon   any member's: the trial has taken too long
//! Upgrade   the leader's, if the migration has passed on all members since the state last changed
//! ```
//!
//! - Only `Upgrade` changes the replicated state. A failed trial therefore has the same effect, none, on every build
//!   that replays it, including builds of releases that ignore the other three entries.
//! - The `Upgrade` is [pinned](crate::contract::pinned_index) to the index after the last entry that the leader has examined. The
//!   real migration thus gets the state and the inputs with which the trial has passed.
//! - Holding commands back is needed only for progress. A command that was already in flight invalidates the reports,
//!   and the members run the migration again. For the same reason, any member may forget a trial at any time.
//! - A member starts trials until it has seen one fail that began while it was running. So each restart retries once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{EntryId, Index, NodeId};

use super::entries::{Own, Report, Trial, TrialId, Upgrade};
use super::notices::{Hold, Notices, Trouble};
use super::{REPEAT_AFTER, list};
use crate::application::encoding::hash_bytes;
use crate::clock::micros;
use crate::contract::{Program, Tick};

#[derive(Debug)]
pub(super) struct Trials {
    notices: Arc<Notices>,
    /// `None` if there has been no trial of a version after the one in effect.
    history: Option<History>,
    round: Option<Round>,
    /// The earliest cluster time that this process has seen, in microseconds since 1970.
    started_at: Option<u64>,
    /// A recent commit index that this member has not applied yet.
    catching_up_to: Option<Index>,
    /// The time until this member may start a trial.
    start_in: Duration,
    /// The time allowed for a trial, in addition to a multiple of this member's own run.
    patience: Duration,
    /// The latest trial that has timed out, until a late report arrives.
    timed_out: Option<Index>,
    /// The minimum pause after the next timeout. It doubles each time.
    backoff: Duration,
}

/// What a snapshot keeps of the trials. Safety does not depend on it, because older releases drop it.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct History {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// The index of the latest trial, unless it has failed.
    #[prost(uint64, optional, tag = "2")]
    undecided: Option<u64>,
    /// See [`Trial::proposed_at`].
    #[prost(uint64, tag = "3")]
    proposed_at: u64,
    /// The description of the latest failure.
    #[prost(string, optional, tag = "4")]
    failure: Option<String>,
}

/// A trial in which this member takes part.
#[derive(Debug)]
struct Round {
    index: Index,
    /// The entry to propose if the trial passes.
    upgrade: Upgrade,
    /// The last entry that may have changed the state.
    changed_at: Index,
    /// True if the state has not changed since the previous tick.
    is_quiet: bool,
    /// The members on which the migration has passed since `changed_at`.
    passed: BTreeSet<NodeId>,
    /// This member's result since `changed_at`, and the time until it is proposed again.
    report: Option<Report>,
    repeat_in: Duration,
    /// `None` before the first tick, whose interval began before the trial did.
    age: Option<Duration>,
    first_run: FirstRun,
}

/// The duration of this member's first run, which is measured as the interval before the following tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstRun {
    Pending,
    JustFinished,
    Took(Duration),
}

/// What the supervisor must do for a trial at a tick.
pub(super) enum Action {
    /// Run this upgrade's migrations, undo them, and call [`Trials::on_run`].
    Run(Upgrade),
    Propose(Own),
    /// Propose this upgrade, pinned to the next index.
    Commit(Upgrade),
}

impl Trials {
    pub(super) fn new(notices: Arc<Notices>) -> Self {
        Self {
            notices,
            history: None,
            round: None,
            started_at: None,
            catching_up_to: None,
            start_in: Duration::ZERO,
            patience: FIRST_PATIENCE,
            timed_out: None,
            backoff: FIRST_BACKOFF,
        }
    }

    pub(super) fn history(&self) -> Option<History> {
        self.history.clone()
    }

    /// Forgets all trials except for `history`.
    pub(super) fn reset(&mut self, history: Option<History>) {
        self.history = history;
        self.end_round();
        self.notices.retry_migration();
        self.notices.set_trouble(Trouble::SlowTrial, None);
        self.show_failure();
    }

    pub(super) fn has_tried(&self, version: u32) -> bool {
        self.history.as_ref().is_some_and(|it| it.version == version)
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.round.is_some()
    }

    /// Call it for each entry that may change the state, the timers or the time.
    #[inline]
    pub(super) fn note_change(&mut self, index: Index) {
        if let Some(round) = &mut self.round {
            round.changed_at = index;
            round.is_quiet = false;
            round.passed.clear();
            round.report = None;
        }
    }

    /// Call it when `version` takes effect.
    pub(super) fn on_version(&mut self, version: u32) {
        if self.history.as_ref().is_some_and(|it| it.version <= version) {
            self.reset(None);
            // A restart may replay the timeouts of this upgrade, which must not delay the next one.
            self.start_in = self.start_in.min(REPEAT_AFTER);
        }
    }

    /// Begins the trial of a version that is not in effect yet. It replaces any earlier trial.
    pub(super) fn on_trial(&mut self, id: EntryId, trial: Trial) {
        let version = trial.upgrade.version;
        let earlier = self.history.take().filter(|it| it.version == version);
        self.reset(Some(History {
            version,
            undecided: Some(id.index.0),
            proposed_at: trial.proposed_at,
            failure: earlier.and_then(|it| it.failure),
        }));
        if version <= self.notices.program().version {
            self.round = Some(Round::new(id, trial.upgrade));
            self.notices.set_hold(Hold::Commands);
        }
    }

    pub(super) fn on_report(&mut self, report: Report) {
        // Only a late report shows that more time would help. A member that never reports must not make the other
        // members hold commands back for longer and longer.
        let is_late = self.timed_out.is_some_and(|trial| report.trial <= trial.0);
        if is_late {
            self.timed_out = None;
            self.patience = (self.patience * 2).min(MOST_PATIENCE);
        }

        // This also applies to a failure, because the latest command may have fixed the data.
        let is_stale = self
            .round
            .as_ref()
            .is_some_and(|round| report.applied < round.changed_at.0);
        if is_stale {
            return;
        }
        let member = NodeId(report.member);
        if let Some(error) = &report.error {
            self.on_failure(report.trial, member, error);
        } else if let Some(round) = &mut self.round
            && round.index.0 == report.trial
        {
            round.passed.insert(member);
        }
    }

    fn on_failure(&mut self, trial: u64, member: NodeId, error: &str) {
        let Some(history) = self.history.as_mut().filter(|it| it.undecided == Some(trial)) else {
            return;
        };
        let version = history.version;
        history.undecided = None;
        history.failure = Some(format!(
            "the migration to state machine version {version} failed on {member}: {error}"
        ));
        // An older trial may have tested the build that this process has replaced.
        let is_current = self.started_at.is_some_and(|start| start <= history.proposed_at);
        if is_current && version <= self.notices.program().version {
            self.notices.upgrade().failure = history.failure.clone();
        }
        self.end_round();
        self.show_failure();
    }

    /// Ends a trial that has timed out. The next one waits, so that the cluster serves commands most of the time.
    pub(super) fn abandon(&mut self, trial: Index) {
        let Some(round) = self.round.take_if(|round| round.index == trial) else {
            return;
        };
        self.end_round();
        self.start_in = round.age.unwrap_or_default().saturating_mul(3).max(self.backoff);
        self.backoff = (self.backoff * 2).min(MOST_BACKOFF);
        self.timed_out = Some(trial);

        let finished = if round.passed.is_empty() {
            "none".to_owned()
        } else {
            list(round.passed)
        };
        let detail = format!(
            "will retry the migration to state machine version {} because its trial run timed out (members \
             that finished: {finished}). Check that the other members are healthy",
            round.upgrade.version
        );
        self.notices.set_trouble(Trouble::SlowTrial, Some(detail));
    }

    /// Advances the current trial. The migration must pass on all of `members`.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Action> {
        self.pass(tick);
        let round = self.round.as_mut()?;
        let is_ready = |member: &NodeId| {
            *member == tick.node || tick.programs.get(member).is_some_and(|it| round.accepts(it))
        };
        if !members.iter().all(is_ready) {
            // A member has stopped or was rolled back. Another trial starts when all members are ready again.
            self.end_round();
            return None;
        }
        round.pass(tick.passed);
        if round.is_overdue(self.patience) {
            let trial = round.index;
            self.abandon(trial);
            return Some(Action::Propose(Own::Abandon(trial.0)));
        }

        if members.iter().all(|member| round.passed.contains(member)) {
            // Any entry, even a session's keep-alive, could take the index to which the upgrade is pinned.
            self.notices.set_hold(Hold::Everything);
            return tick.is_leader.then(|| Action::Commit(round.upgrade.clone()));
        }
        self.notices.set_hold(Hold::Commands);
        let was_quiet = std::mem::replace(&mut round.is_quiet, true);
        if round.passed.contains(&tick.node) {
            return None;
        }
        match &round.report {
            None if was_quiet && self.catching_up_to.is_none() => Some(Action::Run(round.upgrade.clone())),
            Some(report) if round.repeat_in.is_zero() => {
                round.repeat_in = REPEAT_AFTER;
                Some(Action::Propose(Own::Report(report.clone())))
            }
            None | Some(_) => None,
        }
    }

    /// Takes the result of [`Action::Run`], and returns the entry that reports it.
    pub(super) fn on_run(&mut self, tick: &Tick<'_>, error: Option<String>) -> Own {
        let round = self.round.as_mut().expect("only a trial requests a run");
        let report = Report {
            trial: round.index.0,
            member: tick.node.0,
            applied: tick.applied.0,
            error: error.map(|text| text.chars().take(MOST_ERROR_CHARS).collect()),
        };
        round.report = Some(report.clone());
        round.repeat_in = REPEAT_AFTER;
        if round.first_run == FirstRun::Pending {
            round.first_run = FirstRun::JustFinished;
        }
        Own::Report(report)
    }

    /// Returns true if this member is to propose a trial now. Call it only if all members are ready for the upgrade.
    pub(super) fn take_start(&mut self) -> bool {
        let has_failed = self.notices.upgrade().failure.is_some();
        let is_idle = self.round.is_none() && self.catching_up_to.is_none();
        let is_due = is_idle && !has_failed && self.start_in.is_zero();
        if is_due {
            self.start_in = REPEAT_AFTER;
        }
        is_due
    }

    fn pass(&mut self, tick: &Tick<'_>) {
        self.start_in = self.start_in.saturating_sub(tick.passed);
        if !tick.time_of_day.is_zero() {
            let now = micros(tick.time_of_day);
            self.started_at = Some(self.started_at.map_or(now, |start| start.min(now)));
        }
        // The goal stays fixed, because a busy member may never reach the latest commit index.
        let goal = self.catching_up_to.unwrap_or(tick.committed);
        self.catching_up_to = (tick.applied < goal).then_some(goal);
    }

    fn end_round(&mut self) {
        self.round = None;
        self.notices.set_hold(Hold::Nothing);
    }

    /// Shows the latest failure in health, unless this member has been rolled back.
    fn show_failure(&self) {
        let own = self.notices.program().version;
        let history = self.history.as_ref().filter(|it| it.version <= own);
        let detail = history.and_then(|it| it.failure.as_ref()).map(|failure| {
            format!(
                "reports that {failure}. The state and the active version are unchanged. Deploy a corrected \
                 build, or fix the data and call `Replica::retry_migration`"
            )
        });
        self.notices.set_trouble(Trouble::Migration, detail);
    }
}

impl Round {
    fn new(id: EntryId, upgrade: Upgrade) -> Self {
        Self {
            index: id.index,
            upgrade: Upgrade {
                trial: Some(TrialId::from(id)),
                ..upgrade
            },
            changed_at: id.index,
            is_quiet: false,
            passed: BTreeSet::new(),
            report: None,
            repeat_in: Duration::ZERO,
            age: None,
            first_run: FirstRun::Pending,
        }
    }

    /// True if a member that runs `program` can apply the upgrade.
    fn accepts(&self, program: &Program) -> bool {
        let upgrade = &self.upgrade;
        let has_same_shapes =
            program.commands == hash_bytes(&upgrade.commands) && program.state == hash_bytes(&upgrade.state);
        program.version > upgrade.version || (program.version == upgrade.version && has_same_shapes)
    }

    fn pass(&mut self, passed: Duration) {
        self.age = Some(self.age.map_or(Duration::ZERO, |age| age + passed));
        self.repeat_in = self.repeat_in.saturating_sub(passed);
        if self.first_run == FirstRun::JustFinished {
            self.first_run = FirstRun::Took(passed);
        }
    }

    fn is_overdue(&self, patience: Duration) -> bool {
        let for_runs = match self.first_run {
            FirstRun::Pending | FirstRun::JustFinished => Duration::ZERO,
            FirstRun::Took(duration) => duration.saturating_mul(3),
        };
        self.age.is_some_and(|age| age > patience + for_runs)
    }
}

/// Shorter than the default request timeout, so that commands that are held back by a stuck trial still succeed.
const FIRST_PATIENCE: Duration = Duration::from_secs(3);
const MOST_PATIENCE: Duration = Duration::from_secs(600);
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const MOST_BACKOFF: Duration = Duration::from_secs(60);
/// Keeps a report small, however long the application's error is.
const MOST_ERROR_CHARS: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::application::supervisor::record::Record;
    use crate::golden::check_golden;

    #[test]
    fn the_history_in_a_snapshot_matches_the_golden_file() {
        let record = Record {
            version: 1,
            trials: Some(History {
                version: 2,
                undecided: Some(7),
                proposed_at: 300,
                failure: Some("no".to_owned()),
            }),
            ..Record::default()
        };
        let mut snapshot = Vec::new();
        record.append_to(&mut snapshot);
        assert_eq!(Record::split(&snapshot).unwrap().1, record);
        check_golden("supervisor-trial-history-v1.txt", [&bytes::Bytes::from(snapshot)]);
    }
}
