//! Gauges that are set when the metrics page is requested.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate::raft::Status;
use quorate_kv::WatchStats;

use self::Source::{Keyspace, Member, Raft, Watches};
use super::features::FeatureGauges;
use super::peers::Hex;
use super::register::{Labels, family, gauge};
use crate::background::announcement::minor;
use crate::keyspace::machine::KeyspaceStats;
use crate::migration::diagnosis;
use crate::node::Node;
use crate::translate::{alarm_name, int64};
use crate::{CLUSTER_VERSION, ETCD_VERSION};

/// Gauges that are set when the metrics page is requested.
pub(super) struct Gauges {
    plain: Vec<(Gauge, Source)>,
    id: Family<Labels<1, Hex>, Gauge>,
    cluster_version: Family<Labels<1>, Gauge>,
    alarms: Family<AlarmLabels, Gauge>,
    features: FeatureGauges,
}

/// The name, the help and the value of a gauge without labels.
type Row = (&'static str, &'static str, Source);

/// The source of a gauge's value.
#[derive(Clone, Copy)]
enum Source {
    Member(fn(&Node) -> i64),
    Raft(fn(&Status) -> u64),
    Keyspace(fn(&KeyspaceStats) -> i64),
    Watches(fn(&WatchStats) -> usize),
}

impl Gauges {
    /// Registers the gauges in the order of the page.
    pub(super) fn new(r: &mut Registry) -> Gauges {
        let register = |r: &mut Registry, rows: &[Row]| {
            let register = |&(name, help, source): &Row| (gauge(r, name, help), source);
            Vec::from_iter(rows.iter().map(register))
        };
        versions(r);
        let mut plain = register(r, MEMBER);
        let id = family(
            r,
            "etcd_server_id",
            "Always 1; the server_id label is the member ID in hexadecimal",
        );
        let help = "Always 1 after the first leader election; the cluster_version label is the etcd \
             version that all members support";
        let cluster_version = family(r, "etcd_cluster_version", help);
        plain.extend(register(r, STORE));
        let alarms = family(
            r,
            "etcd_debugging_server_alarms",
            "1 for each active alarm, by member ID and alarm type",
        );
        plain.extend(register(r, FILES));
        plain.extend(register(r, WATCHES));
        plain.extend(register(r, FOLLOWING));
        Gauges {
            plain,
            id,
            cluster_version,
            alarms,
            features: FeatureGauges::new(r),
        }
    }

    /// Sets the gauges to the current state of the member. Without `figures`, those of the keyspace keep
    /// their previous values.
    pub(super) fn set(&self, node: &Node, figures: Option<&KeyspaceStats>) {
        let status = node.raft();
        let watches = node.shared().watches.lock().stats();
        for (gauge, source) in &self.plain {
            gauge.set(match (source, figures) {
                (Member(value), _) => value(node),
                (Raft(value), _) => int64(value(&status)),
                (Watches(value), _) => int64(value(&watches)),
                (Keyspace(value), Some(figures)) => value(figures),
                (Keyspace(_), None) => continue,
            });
        }
        let server_id = Hex(node.identity().member_id);
        self.id.get_or_create(&[("server_id", server_id)]).set(1);
        if status.leader.is_some() {
            let labels = [("cluster_version", minor(CLUSTER_VERSION))];
            self.cluster_version.get_or_create(&labels).set(1);
        }
        self.features.set(node.config());
        if let Some(figures) = figures {
            self.alarms.clear();
            for alarm in &figures.alarms {
                let labels = AlarmLabels {
                    server_id: Hex(alarm.member.0),
                    alarm_type: alarm_name(alarm.kind),
                };
                self.alarms.get_or_create(&labels).set(1);
            }
        }
    }
}

/// Registers the metrics that never change while the process runs.
fn versions(r: &mut Registry) {
    let mut constant = |name, help, label: (&'static str, &'static str)| {
        family::<_, Gauge>(r, name, help).get_or_create(&[label]).set(1);
    };
    let help = "Always 1; the server_version label is the etcd API version that this member implements";
    constant("etcd_server_version", help, ("server_version", ETCD_VERSION));
    let help = "Always 1; the version label is the Quorate version";
    constant("quorate_build_info", help, ("version", env!("CARGO_PKG_VERSION")));
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AlarmLabels {
    server_id: Hex,
    alarm_type: &'static str,
}

const FOLLOWING: &[Row] = &[
    (
        "quorate_follow_closed",
        "1 if this cluster is a read-only replica of another cluster during live migration, 0 otherwise",
        Member(|node| node.shared().migration.is_fenced().into()),
    ),
    (
        "quorate_follow_lag_revisions",
        "Last measured replication lag during live migration, in revisions",
        Member(diagnosis::lag_gauge),
    ),
    (
        "quorate_follow_failing",
        "1 if the live migration replicator is unresponsive or reports an error, 0 otherwise",
        Member(|node| diagnosis::is_failing(node).into()),
    ),
];

const MEMBER: &[Row] = &[
    (
        "etcd_server_has_leader",
        "1 if this member currently has a leader, 0 otherwise",
        Raft(|status| status.leader.is_some().into()),
    ),
    (
        "etcd_server_is_leader",
        "1 if this member is the leader, 0 otherwise",
        Member(|node| node.is_leader().into()),
    ),
    (
        "etcd_server_is_learner",
        "1 if this member is a learner, 0 otherwise",
        Member(|node| node.is_learner().into()),
    ),
    (
        "etcd_server_proposals_committed_total",
        "Index of the last committed Raft log entry",
        Raft(|status| status.commit_index.0),
    ),
    (
        "etcd_server_proposals_applied_total",
        "Index of the last Raft log entry applied by this member",
        Raft(|status| status.applied_index.0),
    ),
    (
        "etcd_debugging_auth_revision",
        "Current revision of the authentication store (users and roles)",
        Member(|node| int64(node.shared().auth_status().revision.0)),
    ),
];

const STORE: &[Row] = &[
    (
        "etcd_mvcc_db_total_size_in_bytes",
        "Uncompressed size of all keys, values and revision history, in bytes",
        Keyspace(|stats| stats.total_bytes),
    ),
    // Older dashboards use the name of etcd 3.4, so the gauge is registered under both names.
    (
        "etcd_debugging_mvcc_db_total_size_in_bytes",
        "Uncompressed size of all keys, values and revision history, in bytes",
        Keyspace(|stats| stats.total_bytes),
    ),
    (
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Always equal to etcd_mvcc_db_total_size_in_bytes, because the store has no fragmentation",
        Keyspace(|stats| stats.total_bytes),
    ),
    (
        "quorate_keyspace_live_bytes",
        "Size of the current keys and values, excluding revision history, in bytes",
        Keyspace(|stats| stats.live_bytes),
    ),
    (
        "etcd_server_quota_backend_bytes",
        "Maximum size of keys, values and revision history allowed by the quota, memory and disk space, in \
         bytes",
        Member(|node| int64(node.quota_bytes())),
    ),
    (
        "etcd_debugging_mvcc_keys_total",
        "Number of keys in the store",
        Keyspace(|stats| stats.keys),
    ),
    (
        "etcd_debugging_mvcc_current_revision",
        "Current revision of the key-value store",
        Keyspace(|stats| stats.revision.0),
    ),
    (
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the most recent compaction",
        Keyspace(|stats| stats.compacted.0),
    ),
];

const FILES: &[Row] = &[
    (
        "quorate_keyspace_index_bytes",
        "Memory used by the key index and leases, in bytes",
        Keyspace(|stats| stats.index_bytes),
    ),
    (
        "quorate_segments_disk_bytes",
        "Disk space used by the segment files that store values and revision history, in bytes",
        Keyspace(|stats| int64(stats.files.disk_bytes)),
    ),
    (
        "quorate_segments_dead_bytes",
        "Size of compacted records that have not yet been removed from segment files, in bytes",
        Keyspace(|stats| int64(stats.files.dead_bytes)),
    ),
    (
        "quorate_segments_damaged_records",
        "Number of corrupt records in segment files that have not yet been repaired",
        Keyspace(|stats| int64(stats.files.damaged_records)),
    ),
    (
        "quorate_segments_repaired_records",
        "Number of corrupt records repaired with copies from other members since the segment files were \
         opened",
        Keyspace(|stats| int64(stats.files.repaired_records)),
    ),
];

const WATCHES: &[Row] = &[
    (
        "etcd_debugging_mvcc_watcher_total",
        "Number of active watchers",
        Watches(|stats| stats.watchers),
    ),
    (
        "etcd_debugging_mvcc_watch_stream_total",
        "Number of open watch streams",
        Watches(|stats| stats.streams),
    ),
    (
        "etcd_debugging_mvcc_slow_watcher_total",
        "Number of slow watchers that are catching up from the revision history",
        Watches(|stats| stats.slow_watchers),
    ),
    (
        "quorate_watch_pending_bytes",
        "Size of the events queued for delivery to watch streams, in bytes",
        Watches(|stats| stats.pending_bytes),
    ),
];
