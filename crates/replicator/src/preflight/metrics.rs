//! What the preflight check reads from an etcd member's metrics.

use std::time::Duration;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Metrics {
    pub(super) has_leader: bool,
    /// True if the member has served a v2 key request since it started.
    pub(super) has_v2_requests: bool,
    /// The IDs of the members to which it is connected.
    pub(super) active_peers: Vec<u64>,
    /// An estimate of how many writes per second it commits if each waits for the previous one, as replicated writes do.
    pub(super) sequential_rate: Option<u64>,
}

impl Metrics {
    /// Returns `None` if the page does not contain etcd's metrics.
    pub(super) fn parse(page: &str) -> Option<Metrics> {
        let (_, has_leader) = samples(page, "etcd_server_has_leader").next()?;
        let peers = samples(page, "etcd_network_active_peers").filter(|(_, value)| *value > 0.0);
        Some(Metrics {
            has_leader: has_leader > 0.0,
            // The v2 store's own counters are unsuitable, because they include etcd's internal use and health checks.
            has_v2_requests: total(page, "etcd_http_received_total") > 0.0,
            active_peers: peers.filter_map(|(labels, _)| remote_id(labels)).collect(),
            sequential_rate: sequential_rate(page),
        })
    }
}

/// A commit takes a round trip to a follower and that follower's sync. The leader syncs in parallel.
fn sequential_rate(page: &str) -> Option<u64> {
    let sync = mean(page, "etcd_disk_wal_fsync_duration_seconds")?;
    let round_trip = mean(page, "etcd_network_peer_round_trip_time_seconds").unwrap_or_default();
    let commit = sync.checked_add(round_trip)?.checked_add(REQUEST_OVERHEAD)?;
    let rate = Duration::from_secs(1).as_micros() / commit.as_micros();
    u64::try_from(rate.max(1)).ok()
}

fn mean(page: &str, histogram: &str) -> Option<Duration> {
    let sum = total(page, &format!("{histogram}_sum"));
    let count = total(page, &format!("{histogram}_count"));
    Duration::try_from_secs_f64(sum / count).ok()
}

fn total(page: &str, name: &str) -> f64 {
    samples(page, name).map(|(_, value)| value).sum()
}

/// Returns the labels and the value of each series of a metric.
fn samples<'a>(page: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    page.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let is_whole_name = labels.is_empty() || labels.starts_with('{');
        is_whole_name.then_some((labels, value.parse().ok()?))
    })
}

fn remote_id(labels: &str) -> Option<u64> {
    let (_, rest) = labels.split_once("Remote=\"")?;
    let (id, _) = rest.split_once('"')?;
    u64::from_str_radix(id, 16).ok()
}

/// An allowance for the request's way through the proxy and for applying it, which the metrics do not cover.
const REQUEST_OVERHEAD: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labeled_series_are_combined() {
        let page = r#"
etcd_server_has_leader 1
etcd_http_received_total{method="GET"} 1
etcd_disk_wal_fsync_duration_seconds_sum 2
etcd_disk_wal_fsync_duration_seconds_count 1e+03
etcd_network_active_peers{Local="a",Remote="b"} 1
etcd_network_active_peers{Local="a",Remote="c"} 0
etcd_network_peer_round_trip_time_seconds_sum{To="b"} 0.5
etcd_network_peer_round_trip_time_seconds_count{To="b"} 1000
etcd_network_peer_round_trip_time_seconds_sum{To="c"} 1.5
etcd_network_peer_round_trip_time_seconds_count{To="c"} 1000"#;
        let expected = Metrics {
            has_leader: true,
            has_v2_requests: true,
            active_peers: vec![0xb],
            sequential_rate: Some(250),
        };
        assert_eq!(Metrics::parse(page), Some(expected));
    }

    #[test]
    fn missing_or_invalid_metrics_give_no_estimate() {
        assert_eq!(Metrics::parse("404 page not found"), None);
        for sum in ["NaN", "+Inf", "-1", "1e300"] {
            let histogram = "etcd_disk_wal_fsync_duration_seconds";
            let page = format!("etcd_server_has_leader 1\n{histogram}_sum {sum}\n{histogram}_count 1");
            assert_eq!(Metrics::parse(&page).unwrap().sequential_rate, None);
        }
    }
}
