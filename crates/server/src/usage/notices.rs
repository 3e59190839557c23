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
        _ => "requests",
    };
    let under = top
        .prefix
        .as_ref()
        .map(|prefix| format!(", mostly under the prefix {prefix}"));
    Some(Notice {
        kind: "flood",
        text: format!(
            "One client accounts for {}% of the load on member \"{member}\": {} is sending {calls} {what} \
             per second ({}/s){}",
            counts.weight() * 100 / total.weight(),
            top.caller.describe(),
            size(bytes),
            under.unwrap_or_default()
        ),
        advice: "If this load is unexpected, stop the client or reduce its request rate.".to_owned(),
        prefix_base64: None,
        subject: top.caller.address.to_string(),
    })
}

/// The watcher that has lagged longest, if that is more than a moment.
pub(super) fn watcher(member: &str, watchers: &WatchersReport) -> Option<Notice> {
    let lag = watchers.lagging.first().filter(|lag| lag.seconds >= LAG_SECS)?;
    let is_stalled = lag.stalled_seconds >= LAG_SECS;
    let verb = if is_stalled { "has stalled" } else { "is lagging" };
    let how = if is_stalled {
        format!("has not read any events for {} s", lag.stalled_seconds)
    } else {
        format!("has been reading events too slowly for {} s", lag.seconds)
    };
    let keys = lag.keys.as_ref().map(|keys| format!(" for {keys}"));
    let more = match watchers.lagging_streams {
        0 | 1 => String::new(),
        all => format!("; {all} watch streams are lagging in total"),
    };
    Some(Notice {
        kind: "watcher",
        text: format!(
            "A watcher{} on member \"{member}\" {verb}: client {} {how} and is {} revisions behind{more}",
            keys.unwrap_or_default(),
            lag.caller.describe(),
            lag.revisions_behind
        ),
        advice: "The client has stale data until its watcher catches up. Check the client and its network \
             connection. No events are lost unless the revisions that the watcher still needs are \
             compacted."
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
            "One client accounts for 90% of the load on member \"n1\": 10.0.0.2:7 is sending 450 writes per \
             second (45.0 kB/s), mostly under the prefix jobs/"
        );
        assert_eq!(notice(&[20], 0), None);
        assert_eq!(notice(&[300, 300, 300], 0), None);
        assert_eq!(notice(&[900], 400), None);
    }
}
