//! Decides at which ticks a health report is sent to a peer (ADR 0041).
//!
//! - A report that has changed is sent at the next tick, and so is every report while the cluster is not healthy.
//! - An unchanged report is repeated less often. A peer still receives a report or a message every two ticks, and a
//!   report every four. Every release allows a gap of at least five ticks before a member's state becomes unknown.

use std::time::Duration;

use super::disk_waits::QUICK;
use super::{Report, State};

/// Identifies a series of reports from one process that differ only in insignificant measurements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportGeneration(u64);

/// Assigns a [`ReportGeneration`] to each report of a member.
#[derive(Debug, Default)]
pub struct ReportChanges {
    generation: ReportGeneration,
    /// The first report of the generation.
    first: Report,
}

impl ReportChanges {
    /// Returns the generation of the report of a tick. `state` is that of the same tick's verdict.
    pub fn observe(&mut self, report: &Report, state: State) -> ReportGeneration {
        let start_time = |report: &Report| report.time_of_day.saturating_sub(report.uptime);
        let was_clock_set = start_time(report).abs_diff(start_time(&self.first)) >= CLOCK_STEP;
        if state != State::Well || was_clock_set || without_noise(report) != without_noise(&self.first) {
            self.generation.0 += 1;
            self.first.clone_from(report);
        }
        self.generation
    }
}

/// Clears the values that change at every tick on a healthy, idle member. Any other field counts as significant.
fn without_noise(report: &Report) -> Report {
    let significant = |wait: Duration| if wait < QUICK { Duration::ZERO } else { wait };
    Report {
        time_of_day: Duration::ZERO,
        uptime: Duration::ZERO,
        disk_wait: significant(report.disk_wait),
        sync: significant(report.sync),
        ..report.clone()
    }
}

/// The schedule of reports on one connection. The first report is due immediately.
#[derive(Debug, Default)]
pub struct ReportPace {
    sent: Option<ReportGeneration>,
    ticks_since_sent: u32,
    message_bytes: u64,
}

impl ReportPace {
    /// Counts a tick, and returns true if the report must be sent now. `message_bytes` is the total that has been sent
    /// on the stream of messages to the same peer.
    pub fn on_tick(&mut self, generation: ReportGeneration, message_bytes: u64) -> bool {
        // The peer takes any message as proof that this member is alive.
        let interval = if message_bytes == self.message_bytes {
            REPEAT_TICKS
        } else {
            REPEAT_TICKS_WITH_MESSAGES
        };
        self.message_bytes = message_bytes;
        self.ticks_since_sent += 1;

        let is_due = self.sent != Some(generation) || self.ticks_since_sent >= interval;
        if is_due {
            self.sent = Some(generation);
            self.ticks_since_sent = 0;
        }
        is_due
    }
}

const REPEAT_TICKS: u32 = 2;
const REPEAT_TICKS_WITH_MESSAGES: u32 = 4;
const CLOCK_STEP: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use quorate_raft::{Index, NodeId};

    use super::*;
    use crate::health::{Hearing, TICK};

    /// The ticks, out of ten, at which a report is sent. Messages are sent up to the tick `messages_until`, and
    /// `change` applies from tick 5 on.
    fn sending_ticks(state: State, messages_until: u32, change: fn(&mut Report)) -> Vec<u32> {
        let mut changes = ReportChanges::default();
        let mut pace = ReportPace::default();
        let is_sent = |&tick: &u32| {
            let mut report = Report {
                time_of_day: TICK * (1000 + tick),
                uptime: TICK * tick,
                sync: Duration::from_millis(tick.into()),
                disk_wait: Duration::from_millis(tick.into()),
                ..Report::default()
            };
            if tick >= 5 {
                change(&mut report);
            }
            pace.on_tick(changes.observe(&report, state), tick.min(messages_until).into())
        };
        (0..10).filter(is_sent).collect()
    }

    #[test]
    fn unchanged_report_is_repeated_less_often_while_messages_are_sent() {
        assert_eq!(sending_ticks(State::Well, 0, |_| {}), [0, 2, 4, 6, 8]);
        assert_eq!(sending_ticks(State::Well, 10, |_| {}), [0, 4, 8]);
        assert_eq!(sending_ticks(State::Well, 6, |_| {}), [0, 4, 7, 9]);
    }

    #[test]
    fn changed_report_is_sent_at_the_same_tick() {
        let changes: [fn(&mut Report); 6] = [
            |report| report.commit_index = Index(1),
            |report| report.hearing = [(NodeId(2), Hearing::Missed)].into(),
            |report| report.disk_wait = QUICK,
            |report| report.sync = QUICK,
            |report| report.time_of_day += CLOCK_STEP,
            |report| report.time_of_day -= CLOCK_STEP,
        ];
        for change in changes {
            assert_eq!(sending_ticks(State::Well, 10, change), [0, 4, 5, 9]);
        }
    }

    #[test]
    fn every_report_is_sent_unless_the_cluster_is_healthy() {
        for state in [State::Unknown, State::Degraded, State::Failing] {
            assert_eq!(sending_ticks(state, 10, |_| {}).len(), 10);
        }
    }
}
