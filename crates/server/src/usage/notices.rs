//! Sentences about the clients and keys that an operator should look at.
//!
//! They are no part of the verdict on health: they name keys and callers, which a probe must not learn.

use serde::Serialize;

use super::text::size;
use super::traffic::Busiest;
use super::watchers::WatchersReport;

#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Notice {
    /// `flood`, `watcher` or `space`.
    pub(super) kind: &'static str,
    pub(super) text: String,
    pub(super) advice: String,
    /// The prefix that fills the space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) prefix_base64: Option<String>,
    /// The same for as long as the same trouble lasts.
    #[serde(skip)]
    pub(super) subject: String,
}

/// A caller that causes most of the work, and far more than `usual`, the member's calls and bytes in a second.
pub(super) fn flood(member: &str, busiest: &Busiest, usual: (u64, u64)) -> Option<Notice> {
    let top = busiest.callers.first()?;
    let (mut counts, total) = (top.counts, busiest.total);
    let own_rows = busiest.callers[1..]
        .iter()
        .filter(|row| row.caller.is(&top.caller));
    own_rows.for_each(|row| counts.add(row.counts));
    #[expect(
        clippy::cast_possible_truncation,
        reason = "it is a count, divided by some seconds"
    )]
    let rate = |count: u64| (count as f64 / busiest.seconds.max(1.0)) as u64;
    let (calls, bytes) = (rate(counts.calls()), rate(counts.bytes()));
    let is_much = calls >= FLOOD_CALLS.max(usual.0.saturating_mul(TIMES_USUAL))
        || bytes >= FLOOD_BYTES.max(usual.1.saturating_mul(TIMES_USUAL));
    if !is_much || counts.weight() <= total.weight() / 2 {
        return None;
    }
    let what = match counts.calls() / 10 * 9 {
        most if counts.writes >= most.max(counts.reads) => "writes",
        most if counts.reads >= most => "reads",
        _ => "calls",
    };
    let under = top
        .prefix
        .as_ref()
        .map(|prefix| format!(", mostly under {prefix}"));
    Some(Notice {
        kind: "flood",
        text: format!(
            "One client causes {} % of the load on {member}: {} makes {calls} {what} a second ({} a second){}",
            counts.weight() * 100 / total.weight(),
            top.caller.describe(),
            size(bytes),
            under.unwrap_or_default()
        ),
        advice: "If that is not intended, stop the client or slow it down.".to_owned(),
        prefix_base64: None,
        subject: top.caller.address.to_string(),
    })
}

/// The watcher that has lagged longest, if that is more than a moment.
pub(super) fn watcher(member: &str, watchers: &WatchersReport) -> Option<Notice> {
    let lag = watchers.lagging.first().filter(|lag| lag.seconds >= LAG_SECS)?;
    let (verb, how) = match lag.stalled_seconds >= LAG_SECS {
        true => (
            "has stalled",
            format!("has taken no event for {} s", lag.stalled_seconds),
        ),
        false => ("lags", format!("has not kept up for {} s", lag.seconds)),
    };
    let keys = lag.keys.as_ref().map(|keys| format!(" of {keys}"));
    let more = match watchers.lagging_streams {
        0 | 1 => String::new(),
        all => format!("; {all} streams lag in all"),
    };
    Some(Notice {
        kind: "watcher",
        text: format!(
            "A watcher{} on {member} {verb}: {} {how}, and is {} revisions behind{more}",
            keys.unwrap_or_default(),
            lag.caller.describe(),
            lag.revisions_behind
        ),
        advice: "Check that client and its network: it acts on old data. It loses no event unless the history that it \
                 needs is compacted."
            .to_owned(),
        prefix_base64: None,
        subject: lag.caller.describe(),
    })
}

const FLOOD_CALLS: u64 = 50;
const FLOOD_BYTES: u64 = 2_000_000;
const TIMES_USUAL: u64 = 3;
const LAG_SECS: u64 = 4;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::usage::Traffic;
    use crate::usage::traffic::tests::write;

    fn notice(writes: &[u32], usual_calls: u64) -> Option<String> {
        let traffic = Traffic::new(Default::default());
        for (host, count) in (1..).zip(writes) {
            (0..*count).for_each(|n| write(&traffic, host, &format!("jobs/{n}")));
        }
        let mut busiest = traffic.busiest(Duration::ZERO);
        busiest.seconds = 2.0;
        flood("n1", &busiest, (usual_calls, 0)).map(|notice| notice.text)
    }

    #[test]
    fn a_flood_is_much_and_most_and_unusual() {
        assert_eq!(
            notice(&[100, 900], 10).unwrap(),
            "One client causes 90 % of the load on n1: 10.0.0.2:7 makes 450 writes a second (45.0 kB a second), \
             mostly under jobs/"
        );
        assert_eq!(notice(&[20], 0), None);
        assert_eq!(notice(&[300, 300, 300], 0), None);
        assert_eq!(notice(&[900], 400), None);
    }
}
