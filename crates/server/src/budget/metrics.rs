//! The metrics that show who holds what.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::connections::Closing;
use super::pool::Pool;
use super::{Budget, CONNECTION_BYTES, Share};

/// Reads the budget whenever the page is requested.
pub(crate) struct BudgetMetrics(pub(crate) Arc<Budget>);

impl Collector for BudgetMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        self.0.encode_memory(&mut encoder)?;
        self.0.encode_connections(&mut encoder)
    }
}

impl Budget {
    /// The bytes that clients hold: in connections, in calls and streams, and in events.
    pub(crate) fn uses(&self) -> [usize; 3] {
        let calls = self.pools.iter().map(Pool::used).sum();
        [
            self.connection_counts().0 * CONNECTION_BYTES,
            calls,
            self.events.used(),
        ]
    }

    fn encode_memory(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let by_share =
            |figure: fn(&Pool) -> usize| Share::ALL.map(|share| (share.name(), figure(self.pool(share))));
        let all = |figure, events, connections: usize| {
            let others = [
                ("events", events),
                ("connections", connections * CONNECTION_BYTES),
            ];
            gauges(by_share(figure).into_iter().chain(others))
        };
        let (open, limit) = self.connection_counts();
        let name = (
            "quorate_client_memory_bytes",
            "Memory used to serve clients in bytes, by memory pool.",
        );
        family(encoder, name, "use", all(Pool::used, self.events.used(), open))?;
        let name = (
            "quorate_client_memory_limit_bytes",
            "Maximum memory available for serving clients in bytes, by memory pool.",
        );
        family(encoder, name, "use", all(Pool::limit, self.events.limit(), limit))?;
        let name = (
            "quorate_client_memory_waiters",
            "Number of client requests waiting for memory, by memory pool.",
        );
        family(encoder, name, "use", gauges(by_share(Pool::waiting)))?;
        let refused = |share: Share| (share.name(), ConstCounter::new(self.pool(share).refusals.get()));
        let name = (
            "quorate_client_memory_refusals",
            "Total number of requests and watchers rejected because a memory pool was full.",
        );
        family(encoder, name, "use", Share::ALL.map(refused).into())?;
        let name = (
            "quorate_client_address_memory_bytes",
            "Memory used to serve each of the five client addresses with the highest usage, in bytes.",
        );
        family(encoder, name, "address", gauges(largest_holders(self)))
    }

    fn encode_connections(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let (open, limit) = self.connection_counts();
        let name = (
            "quorate_client_connections",
            "Current and maximum number of open client connections.",
        );
        family(encoder, name, "count", gauges([("open", open), ("limit", limit)]))?;
        let closed = |why: Closing| (why.name(), ConstCounter::new(self.closed[why as usize].get()));
        let name = (
            "quorate_client_connections_closed",
            "Total number of client connections closed by overload protection, by reason.",
        );
        family(encoder, name, "reason", Closing::ALL.map(closed).into())
    }

    /// The open connections, and their limit.
    fn connection_counts(&self) -> (usize, usize) {
        let all = self.connections.lock();
        (all.open.len(), all.limit)
    }
}

impl fmt::Debug for BudgetMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BudgetMetrics")
    }
}

fn largest_holders(budget: &Budget) -> Vec<(String, usize)> {
    let mut by_address: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for open in budget.connections.lock().open.values() {
        let held: usize = Share::ALL.iter().map(|share| open.account.held(*share)).sum();
        *by_address.entry(open.account.address().ip()).or_default() += CONNECTION_BYTES + held;
    }
    let mut holders = Vec::from_iter(by_address);
    holders.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let largest = holders.into_iter().take(SHOWN_ADDRESSES);
    largest
        .map(|(address, bytes)| (address.to_string(), bytes))
        .collect()
}

fn gauges<L>(figures: impl IntoIterator<Item = (L, usize)>) -> Vec<(L, ConstGauge)> {
    let gauge = |(label, figure)| (label, ConstGauge::new(i64::try_from(figure).unwrap_or(i64::MAX)));
    figures.into_iter().map(gauge).collect()
}

fn family(
    encoder: &mut DescriptorEncoder,
    (name, help): (&str, &str),
    label: &str,
    series: Vec<(impl AsRef<str>, impl EncodeMetric)>,
) -> fmt::Result {
    let Some((_, first)) = series.first() else {
        return Ok(());
    };
    let mut family = encoder.encode_descriptor(name, help, None, first.metric_type())?;
    for (value, metric) in &series {
        metric.encode(family.encode_family(&[(label, value.as_ref())])?)?;
    }
    Ok(())
}

/// Bounds the number of series.
const SHOWN_ADDRESSES: usize = 5;
