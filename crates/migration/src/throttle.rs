//! Limits the write rate before a rollback, so that the old cluster catches up at any load.
//!
//! Revisions are replicated to etcd one after another, so concurrent clients can outpace the replicator indefinitely.
//! The limit affects only how long a rollback takes. Its safety depends on the fence alone.

use std::time::Duration;

use crate::{Pairing, Side};

/// How a rollback works off the replication lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The revisions per second that clients may write meanwhile. A limit of 0 pauses their writes.
    pub write_limit: Option<u64>,
    /// The estimated time until the old cluster has caught up, if its capacity is known.
    pub duration: Option<Duration>,
}

/// Returns the plan for a rollback that starts now. Only a new cluster that is the source of a takeover can throttle.
#[must_use]
pub fn plan(pairing: &Pairing) -> Plan {
    match &pairing.takeover {
        Some(takeover) if pairing.source() == Side::New => plan_for(
            pairing.lag().unsigned_abs(),
            takeover.write_rate,
            takeover.old_capacity,
        ),
        Some(_) | None => Plan::default(),
    }
}

/// Returns the limit to use after the lag has failed to shrink. Repeated calls end with a pause.
#[must_use]
pub fn tighten(write_limit: Option<u64>, replication_rate: u64) -> u64 {
    write_limit.map_or(replication_rate, |limit| limit.min(replication_rate)) / 2
}

fn plan_for(lag: u64, write_rate: u64, capacity: Option<u64>) -> Plan {
    let Some(capacity) = capacity.filter(|capacity| *capacity > 0) else {
        return Plan::default();
    };
    let with_allowance = |allowance: u64| {
        let spare_capacity = capacity - write_rate.min(allowance);
        Plan {
            write_limit: (write_rate > allowance).then_some(allowance),
            duration: Some(Duration::from_millis(lag.saturating_mul(1000) / spare_capacity)),
        }
    };
    let gentle = with_allowance(capacity / 2);
    if gentle.duration <= Some(TARGET_DURATION) {
        return gentle;
    }
    // A pause would save only a quarter of this time, and clients would lose their leader elections and locks.
    with_allowance(capacity / 4)
}

const TARGET_DURATION: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_depends_on_the_lag_and_the_rates() {
        let cases = [
            (0, 0, 1000, None, 0),
            (900, 100, 1000, None, 1),
            (90_000, 100, 1000, None, 100),
            (5000, 20_000, 1000, Some(500), 10),
            (75_000, 20_000, 1000, Some(250), 100),
            (7, 5, 1, Some(0), 7),
        ];
        for (lag, write_rate, capacity, write_limit, seconds) in cases {
            let duration = Some(Duration::from_secs(seconds));
            assert_eq!(
                plan_for(lag, write_rate, Some(capacity)),
                Plan {
                    write_limit,
                    duration
                }
            );
        }
    }

    #[test]
    fn there_is_no_estimate_without_a_capacity() {
        for capacity in [None, Some(0)] {
            assert_eq!(plan_for(u64::MAX, u64::MAX, capacity), Plan::default());
        }
    }

    #[test]
    fn tightening_ends_with_a_pause() {
        let last = (0..u64::BITS).fold(None, |limit, _| Some(tighten(limit, u64::MAX)));
        assert_eq!(last, Some(0));
    }
}
