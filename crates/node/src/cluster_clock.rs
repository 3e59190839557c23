//! The cluster's time of day: the latest time that the clocks of a majority of the voters have reached.
//!
//! - Clocks are kept as the times that they showed at the origin of the monotonic clock. So a member that falls silent
//!   still counts, and a clock that is set changes no other reading.
//! - After a start, if the known clocks disagree, the member waits a second for more, so a slow one does not decide.
//! - Reports arrive late. So the own clock is used as long as it is at most a second ahead of the majority's.
//!
//! Left out: reading clocks, and sending the readings between members.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{Configuration, NodeId, Status};

use crate::clock::ClockReading;
use crate::health::Verdict;
use crate::timeouts::MAX_SKEW;

/// What one member knows of the members' clocks. `now` is always the time by its monotonic clock.
#[derive(Debug, Default)]
pub struct ClusterClock {
    origins: BTreeMap<NodeId, Duration>,
    /// The first moment at which this member followed a leader, or led.
    joined: Option<Duration>,
}

impl ClusterClock {
    /// Notes the clocks in a verdict that was made at the moment of `clocks`, and returns the cluster's time then.
    pub fn follow(&mut self, verdict: &Verdict, status: &Status, clocks: ClockReading) -> Option<Duration> {
        for (node, member) in &verdict.members {
            let Some(offset) = member.clock_offset_millis else {
                continue;
            };
            let by = Duration::from_millis(offset.unsigned_abs());
            let time = if offset < 0 {
                clocks.real.saturating_sub(by)
            } else {
                clocks.real + by
            };
            self.observe(*node, time, clocks.monotonic);
        }
        if status.leader.is_some() && status.configuration.is_member(status.id) {
            self.note_leader(clocks.monotonic);
        }
        self.time(status.id, &status.configuration, clocks.monotonic)
    }

    /// Notes that the clock of `node`, which may be this member, shows `time_of_day` at the moment `now`.
    pub fn observe(&mut self, node: NodeId, time_of_day: Duration, now: Duration) {
        self.origins.insert(node, time_of_day.saturating_sub(now));
    }

    /// Notes that this member is one of a cluster that has a leader, so the reports of a majority are due.
    pub fn note_leader(&mut self, now: Duration) {
        self.joined.get_or_insert(now);
    }

    /// The cluster's time since 1970, for the member `own`. `None` while too few clocks are known.
    pub fn time(&mut self, own: NodeId, members: &Configuration, now: Duration) -> Option<Duration> {
        self.origins
            .retain(|node, _| *node == own || members.is_member(*node));
        let voters = self.origins.iter().filter(|(node, _)| members.is_voter(**node));
        let mut known: Vec<Duration> = voters.map(|(_, origin)| *origin).collect();
        known.sort_unstable_by(|a, b| b.cmp(a));

        let is_reached = |time: &&Duration| members.has_quorum(|node| self.origins.get(&node) >= Some(time));
        let is_near = |node, time| self.origins.get(&node).is_some_and(|it| *it <= time + MAX_SKEW);
        let own = self.origins.get(&own)?;
        let reached = match known.iter().find(is_reached) {
            Some(reached) if members.has_quorum(|node| is_near(node, *reached)) => reached,
            _ if now < self.joined? + TIMEOUT => return None,
            Some(reached) => reached,
            // Members of 0.1 send no reports, and links may be cut. A majority of the known clocks decides then.
            None => known.get(known.len() / 2).unwrap_or(own),
        };

        let agrees = own.checked_sub(*reached).is_some_and(|ahead| ahead <= MAX_SKEW);
        let origin = if agrees { own } else { reached };
        Some(origin.saturating_add(now))
    }
}

/// The time in which every member that is connected has sent a report.
const TIMEOUT: Duration = crate::health::TICK.saturating_mul(4);

#[cfg(test)]
mod tests {
    use super::*;

    /// The time of n1, in seconds, `after` the clocks of n1, n2 and so on were read and a leader was known.
    fn time(voters: &[u64], clocks: &[u64], after: u64) -> Option<u64> {
        let learners = (1..=5).filter(|node| !voters.contains(node)).map(NodeId);
        let members = Configuration::new(voters.iter().copied().map(NodeId), learners).unwrap();
        let mut clock = ClusterClock::default();
        let secs = Duration::from_secs;
        clock.note_leader(secs(7));
        for (node, time) in (1..).zip(clocks) {
            clock.observe(NodeId(node), secs(*time), secs(7));
        }
        Some(clock.time(NodeId(1), &members, secs(7 + after))?.as_secs())
    }

    #[test]
    fn no_minority_of_clocks_moves_the_time() {
        for clocks in [[900, 50, 50], [50, 900, 50], [10, 50, 50], [50, 50, 10]] {
            assert_eq!(time(&[1, 2, 3], &clocks, 5), Some(55), "{clocks:?}");
        }
        assert_eq!(time(&[1, 2, 3, 4, 5], &[900, 900, 50, 50, 50], 0), Some(50));
        assert_eq!(time(&[1, 2, 3], &[900, 50], 1), Some(51), "n3 is unheard");
        assert_eq!(time(&[1, 2, 3], &[10, 50], 0), None, "n3 may yet decide");
        assert_eq!(time(&[1, 2, 3], &[50, 900, 900], 0), Some(900), "a majority does");
        assert_eq!(time(&[2], &[900, 50, 900], 0), Some(50), "learners do not count");
    }

    #[test]
    fn late_reports_do_not_hold_the_own_clock_back() {
        assert_eq!(time(&[1, 2, 3], &[51, 50, 50], 0), Some(51));
    }

    #[test]
    fn fewer_clocks_than_a_majority_count_only_when_the_others_are_overdue() {
        assert_eq!(time(&[1], &[50], 0), Some(50));
        assert_eq!(time(&[1, 2, 3], &[50], 0), None);
        assert_eq!(time(&[1, 2, 3], &[50], 1), Some(51));
        assert_eq!(time(&[1, 2, 3, 4, 5], &[900, 50], 1), Some(51));
    }
}
