//! Metrics of the keyspace on this member: applied commands and answered queries.
//!
//! As in etcd, every member counts every command, whichever member received it. Reads are counted only on the
//! member that answers them.

use std::time::{Duration, Instant};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use quorate_kv::{Change, OpResponse, Response, StoreSize, TxnResponse};

use super::register::{Labels, add, counter, disk_histogram, gauge, memory_histogram};
use crate::translate::int64;
use crate::usage::unix_time;

/// Metrics of the keyspace on this member.
pub(crate) struct Applied {
    puts: Counter,
    put_bytes: Gauge,
    deletes: Counter,
    ranges: Counter,
    txns: Counter,
    leases_granted: Counter,
    leases_revoked: Counter,
    leases_renewed: Counter,
    lease_ttl: Histogram,
    commands: Family<CommandLabels, Histogram, fn() -> Histogram>,
    queries: Family<Labels<1, bool>, Histogram, fn() -> Histogram>,
    batches: Histogram,
    slow: Counter,
    hashes: Histogram,
    /// 1 while a snapshot is being restored, and 0 otherwise.
    pub(crate) restoring: Gauge,
    removal: Removal,
}

/// Metrics of the removal of compacted history.
struct Removal {
    versions: Counter,
    steps: Histogram,
    whole: Histogram,
    last: Gauge,
}

impl Applied {
    pub(super) fn new(r: &mut Registry) -> Applied {
        let [puts, deletes, ranges, txns] = operation_counters(r);
        Applied {
            puts,
            deletes,
            ranges,
            txns,
            put_bytes: gauge(
                r,
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                "Total size of the keys and values written by put operations, in bytes",
            ),
            leases_granted: counter(
                r,
                "etcd_debugging_lease_granted",
                "Total number of leases granted",
            ),
            leases_revoked: counter(
                r,
                "etcd_debugging_lease_revoked",
                "Total number of leases revoked",
            ),
            leases_renewed: counter(
                r,
                "etcd_debugging_lease_renewed",
                "Total number of lease renewals",
            ),
            lease_ttl: add(
                r,
                "etcd_debugging_lease_ttl_total",
                "TTLs of granted leases, in seconds",
                Histogram::new(exponential_buckets(1.0, 2.0, 24)),
            ),
            commands: add(
                r,
                "etcd_server_apply_duration_seconds",
                "Latency of applying a committed request, in seconds",
                Family::new_with_constructor(memory_histogram as fn() -> Histogram),
            ),
            queries: add(
                r,
                "etcd_server_range_duration_seconds",
                "Latency of range reads, in seconds",
                Family::new_with_constructor(memory_histogram as fn() -> Histogram),
            ),
            batches: add(
                r,
                "etcd_disk_backend_commit_duration_seconds",
                "Latency of applying a batch of committed requests in memory and notifying watchers, in \
                 seconds",
                disk_histogram(),
            ),
            slow: counter(
                r,
                "etcd_server_slow_apply",
                "Total number of applied requests and range reads that took longer than \
                 --warning-apply-duration",
            ),
            hashes: add(
                r,
                "etcd_mvcc_hash_rev_duration_seconds",
                "Latency of Hash and HashKV operations, in seconds",
                Histogram::new(exponential_buckets(0.01, 2.0, 15)),
            ),
            restoring: gauge(
                r,
                "etcd_server_snapshot_apply_in_progress_total",
                "1 if this member is applying a snapshot, 0 otherwise",
            ),
            removal: Removal::new(r),
        }
    }

    /// Counts an applied command. `response` is `None` if the command was refused.
    pub(crate) fn count_command(
        &self,
        last: &mut LastCommand,
        op: &'static str,
        took: Duration,
        response: Option<&Response>,
    ) {
        let labels = CommandLabels {
            version: "v3",
            op,
            success: response.is_some(),
        };
        last.0.take_if(|(known, _)| *known != labels);
        let (_, durations) = last
            .0
            .get_or_insert_with(|| (labels.clone(), self.commands.get_or_create_owned(&labels)));
        durations.observe(took.as_secs_f64());
        let Some(response) = response else {
            return;
        };
        match response {
            Response::Put(_) => {
                self.puts.inc();
            }
            Response::DeleteRange(_) => {
                self.deletes.inc();
            }
            Response::Txn(txn) => self.count_txn(txn),
            Response::LeaseGrant { ttl_secs, .. } => {
                self.leases_granted.inc();
                self.lease_ttl.observe(*ttl_secs as f64);
            }
            Response::LeaseRevoke => {
                self.leases_revoked.inc();
            }
            Response::LeaseRenew(renewals) => {
                let renewed = renewals.iter().filter(|renewal| renewal.ttl_secs.is_some());
                self.count_renewals(renewed.count());
            }
            Response::Compact | Response::PublishMember | Response::Alarm(_) | Response::Auth => {}
        }
    }

    /// Counts the bytes of all keys and values that were put.
    pub(crate) fn count_changes(&self, changes: &[Change]) {
        let bytes = changes
            .iter()
            .filter_map(|change| Some(change.key().len() + change.value()?.len()));
        self.put_bytes.inc_by(int64(bytes.sum::<usize>()));
    }

    /// Counts an answered range, or one page of it.
    pub(crate) fn count_range(&self, took: Duration, is_success: bool) {
        self.ranges.inc();
        self.time_range(took, is_success);
    }

    /// Counts a read-only transaction.
    pub(crate) fn count_read_txn(&self, took: Duration, response: Option<&TxnResponse>) {
        self.time_range(took, response.is_some());
        if let Some(txn) = response {
            self.count_txn(txn);
        }
    }

    /// Counts an operation that was slower than the configured limit.
    pub(crate) fn count_slow(&self) {
        self.slow.inc();
    }

    /// Records the time for hashing the keyspace.
    pub(crate) fn time_hash(&self, took: Duration) {
        self.hashes.observe(took.as_secs_f64());
    }

    /// Records the time from the first command of a batch until its effects were published.
    pub(crate) fn time_batch(&self, took: Duration) {
        self.batches.observe(took.as_secs_f64());
    }

    /// Counts lease renewals, whether in memory or through the log.
    pub(crate) fn count_renewals(&self, count: usize) {
        self.leases_renewed.inc_by(count as u64);
    }

    fn time_range(&self, took: Duration, is_success: bool) {
        let labels = [("success", is_success)];
        self.queries.get_or_create(&labels).observe(took.as_secs_f64());
    }

    fn count_txn(&self, txn: &TxnResponse) {
        // As in etcd, a transaction with one operation is only counted as that operation.
        if self.count_ops(txn) > 1 {
            self.txns.inc();
        }
    }

    fn count_ops(&self, txn: &TxnResponse) -> usize {
        let ops = txn.responses.iter().map(|response| match response {
            OpResponse::Range(_) => one(&self.ranges),
            OpResponse::Put(_) => one(&self.puts),
            OpResponse::DeleteRange(_) => one(&self.deletes),
            OpResponse::Txn(txn) => self.count_ops(txn),
        });
        ops.sum()
    }

    /// Records one step of the removal of compacted history.
    pub(crate) fn count_removal(&self, step: &RemovalStep) {
        let removal = &self.removal;
        let removed = step.before.versions.saturating_sub(step.after.versions);
        removal.versions.inc_by(removed as u64);
        removal.steps.observe(millis(step.begun.elapsed()));
    }

    /// Records the total time of a removal of compacted history, which is now complete.
    pub(crate) fn time_removal(&self, took: Duration) {
        self.removal.whole.observe(millis(took));
        self.removal.last.set(int64(unix_time()));
    }
}

/// The histogram of the last command. The next is mostly of the same kind, and then needs no lookup.
#[derive(Clone, Default)]
pub(crate) struct LastCommand(Option<(CommandLabels, Histogram)>);

/// One step of the removal of compacted history.
pub(crate) struct RemovalStep {
    pub(crate) before: StoreSize,
    pub(crate) after: StoreSize,
    pub(crate) begun: Instant,
    pub(crate) is_more_left: bool,
}

impl Removal {
    fn new(r: &mut Registry) -> Removal {
        Removal {
            versions: counter(
                r,
                "etcd_debugging_mvcc_db_compaction_keys",
                "Total number of key versions removed by compaction",
            ),
            steps: add(
                r,
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                "Time for which each compaction step blocks requests, in milliseconds",
                Histogram::new(exponential_buckets(1.0, 2.0, 13)),
            ),
            whole: add(
                r,
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                "Total duration of each compaction, in milliseconds",
                Histogram::new(exponential_buckets(100.0, 2.0, 14)),
            ),
            last: gauge(
                r,
                "etcd_debugging_mvcc_db_compaction_last",
                "Unix time at which the last compaction finished, in seconds",
            ),
        }
    }
}

/// Registers the counters of puts, deletes, ranges and transactions, and returns them in that order.
fn operation_counters(r: &mut Registry) -> [Counter; 4] {
    let puts = Counter::default();
    let deletes = Counter::default();
    let ranges = Counter::default();
    let txns = Counter::default();
    // Older dashboards use the names of etcd 3.4, so each counter is registered under both names.
    for space in ["etcd_mvcc", "etcd_debugging_mvcc"] {
        let mut register = |name: &str, help: &str, counter: &Counter| {
            r.register(format!("{space}_{name}"), help, counter.clone());
        };
        register(
            "put",
            "Total number of put operations processed by this member",
            &puts,
        );
        register(
            "delete",
            "Total number of delete operations processed by this member",
            &deletes,
        );
        register(
            "range",
            "Total number of range operations processed by this member",
            &ranges,
        );
        register(
            "txn",
            "Total number of transactions with more than one operation processed by this member",
            &txns,
        );
    }
    [puts, deletes, ranges, txns]
}

fn one(counter: &Counter) -> usize {
    counter.inc();
    1
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CommandLabels {
    version: &'static str,
    op: &'static str,
    success: bool,
}
