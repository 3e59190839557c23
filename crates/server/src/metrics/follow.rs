//! The metrics of `quorate ctl follow`. All are 0 in a cluster that has no partner.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::register::gauge;
use crate::following::Following;
use crate::translate::int64;

pub(super) struct FollowGauges {
    closed: Gauge,
    lag: Gauge,
    age: Gauge,
    problems: Gauge,
}

impl FollowGauges {
    pub(super) fn new(r: &mut Registry) -> FollowGauges {
        FollowGauges {
            closed: gauge(r, "quorate_follow_closed", "Whether this is a read-only copy"),
            lag: gauge(
                r,
                "quorate_follow_lag_revisions",
                "Revisions that the target lacks",
            ),
            age: gauge(
                r,
                "quorate_follow_report_age_seconds",
                "Age of the follower's report",
            ),
            problems: gauge(r, "quorate_follow_problems", "Problems in the follower's report"),
        }
    }

    pub(super) fn set(&self, following: &Following) {
        let (pairing, age) = following.report().unwrap_or_default();
        self.closed.set(following.is_closed().into());
        self.lag.set(pairing.lag());
        self.age.set(int64(age.as_secs()));
        self.problems.set(int64(pairing.problems.len()));
    }
}
