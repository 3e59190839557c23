//! Helpers that create and register metrics, and a kind of counter that OpenMetrics does not have.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::{Metric, Registry};

/// The names and values of the labels of a series, in the order of the page.
pub(super) type Labels<const N: usize, V = &'static str> = [(&'static str, V); N];

/// Registers `metric` and returns it.
pub(crate) fn add<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

pub(super) fn gauge(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    add(registry, name, help, Gauge::default())
}

/// Creates a counter. The encoder appends `_total` to its name.
pub(crate) fn counter(registry: &mut Registry, name: &str, help: &str) -> Counter {
    add(registry, name, help, Counter::default())
}

/// Creates a metric with labels, which has no series yet.
pub(crate) fn family<L, M>(registry: &mut Registry, name: &str, help: &str) -> Family<L, M>
where
    Family<L, M>: Metric + Clone + Default,
{
    add(registry, name, help, Family::default())
}

/// Etcd's buckets for disk operations: from 1 ms to 8 s, doubling at each step.
pub(crate) fn disk_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 14))
}

/// Etcd's buckets for operations in memory: from 0.1 ms to 52 s, doubling at each step.
pub(super) fn memory_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 20))
}

/// Etcd's buckets for round trips to a peer: from 0.1 ms to 3.3 s, doubling at each step.
pub(super) fn round_trip_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 16))
}

/// Etcd's buckets for transfers of snapshots: from 0.1 s to 51 s, doubling at each step.
pub(super) fn transfer_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.1, 2.0, 10))
}

/// A counter whose name does not end in `_total`, which is the case for some of etcd's.
///
/// OpenMetrics requires that ending, so there the metric has the type "unknown". In the text format it is a
/// counter: see [`super::text`].
#[derive(Clone, Debug, Default)]
pub(crate) struct BareCounter(Counter);

impl BareCounter {
    pub(crate) fn inc(&self) {
        self.0.inc();
    }
}

impl TypedMetric for BareCounter {
    const TYPE: MetricType = MetricType::Unknown;
}

impl EncodeMetric for BareCounter {
    fn encode(&self, mut encoder: MetricEncoder) -> Result<(), std::fmt::Error> {
        encoder.encode_gauge(&self.0.get())
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
