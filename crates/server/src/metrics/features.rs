//! etcd's feature gates, each with whether this member does what the gate stands for.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::register::{Labels, family};
use crate::config::ServerConfig;

/// The metric `etcd_server_feature_enabled`.
pub(super) struct FeatureGauges(Family<Labels<2>, Gauge>);

impl FeatureGauges {
    pub(super) fn new(r: &mut Registry) -> FeatureGauges {
        let help =
            "1 if the feature behind the named etcd feature gate is enabled on this member, 0 otherwise";
        FeatureGauges(family(r, "etcd_server_feature_enabled", help))
    }

    pub(super) fn set(&self, config: &ServerConfig) {
        let checks = &config.corruption_checks;
        // The gates and stages of etcd 3.7.
        for (name, stage, is_enabled) in [
            ("AllAlpha", ALPHA, false),
            ("AllBeta", BETA, false),
            ("CompactHashCheck", ALPHA, checks.every.is_some()),
            ("FastLeaseKeepAlive", BETA, false),
            ("InitialCorruptCheck", ALPHA, checks.at_start),
            ("LeaseCheckpoint", ALPHA, true),
            ("LeaseCheckpointPersist", ALPHA, true),
            ("PriorityRequest", ALPHA, false),
            ("SetMemberLocalAddr", ALPHA, false),
            ("StopGRPCServiceOnDefrag", ALPHA, false),
            ("TxnModeWriteWithSharedBuffer", BETA, false),
        ] {
            let labels = [("name", name), ("stage", stage)];
            self.0.get_or_create(&labels).set(i64::from(is_enabled));
        }
    }
}

const ALPHA: &str = "ALPHA";
const BETA: &str = "BETA";
