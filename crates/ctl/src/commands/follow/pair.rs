//! The two clusters, and the checks before one begins to follow the other.

use super::cluster::Cluster;
use super::fence::TAKEN;
use super::problem::{Result, fatal, log, unix_time};
use super::replay::resumable_revision;
use super::users::ReadHashes;
use crate::commands::datascale::read_metric;
use crate::endpoint::staggered;
use crate::output::size;
use futures::StreamExt;
use quorate_etcd_api::etcdserverpb::StatusResponse;
use quorate_kv::follow::{Pairing, Phase, Side};

pub(super) struct Pair<'a> {
    pub(super) old: Cluster,
    pub(super) new: Cluster,
    pub(super) hashes: ReadHashes<'a>,
}

impl Pair<'_> {
    pub(super) fn source_and_target(&self, source: Side) -> (&Cluster, &Cluster) {
        match source {
            Side::Old => (&self.old, &self.new),
            Side::New => (&self.new, &self.old),
        }
    }

    /// Reads the pairing. While it is active, both clusters must be the ones that it names.
    pub(super) async fn pairing(&self) -> Result<Pairing> {
        let pairing = self.new.pairing().await?;
        if pairing.is_active() {
            self.new.expect_id(pairing.new_id)?;
            self.old.expect_id(pairing.old_id)?;
        }
        Ok(pairing)
    }

    /// Pairs the clusters, unless they are paired. Nothing is changed before all checks have passed.
    pub(super) async fn begin(&self, source: Side) -> Result<()> {
        let stored = self.pairing().await?;
        let old_id = match self.old.connection().await {
            Err(problem) if problem.is_fatal || problem.is_of_login() => return Err(problem),
            // An interrupted switch must be undone even if the old cluster is down.
            _ if stored.is_active() => return Ok(()),
            connection => connection?.id,
        };
        let of_old = if self.old.is_etcd().await? {
            Pairing::default()
        } else {
            self.old.pairing().await?
        };
        let new_id = self.new.connection().await?.id;
        if old_id == new_id {
            return Err(fatal!(
                "--old and --endpoints refer to the same cluster; set --old to the cluster you are \
                 migrating from and --endpoints to the new Quorate cluster"
            ));
        }
        let is_taken = of_old.is_active() && of_old.new_id != new_id;
        if is_taken || self.old.users().await?.is_closed_for_another(new_id) {
            return Err(fatal!("{} {TAKEN}", self.old));
        }
        self.check_roles(&stored, source).await?;
        self.check_quota(source, source.other()).await?;
        let (revision, _) = self.compare_keys(source).await?;
        let pairing = Pairing {
            epoch: stored.epoch.max(of_old.epoch) + 1,
            is_closed: source == Side::Old,
            old_id,
            new_id,
            source: source.into(),
            phase: Phase::Settling.into(),
            source_revision: self.source_and_target(source).0.revision().await?,
            target_revision: revision,
            equal_revision: revision,
            equal_since: Some(unix_time()),
            compared_at: unix_time(),
            ..Pairing::default()
        };
        if source == Side::New {
            self.old.freeze(&pairing).await?;
        }
        self.new.store(stored.epoch, pairing).await
    }

    /// Refuses to copy a closed cluster, or to close one that clients may use.
    async fn check_roles(&self, stored: &Pairing, source: Side) -> Result<()> {
        let (from, target) = self.source_and_target(source);
        if source == Side::Old && stored.phase() == Phase::Ended {
            return Err(fatal!(
                "the migration has already ended; to start a new migration, recreate the replica cluster \
                 from a new snapshot of the writable cluster; see \
                 `quorate docs migration troubleshooting-a-live-migration`"
            ));
        }
        if !from.is_open().await? {
            return Err(fatal!(
                "{from} is fenced against client writes, so it cannot be the replication source; check \
                 --old, --endpoints and --reverse"
            ));
        }
        from.users().await?.check_names()?;
        let is_empty = self.new.revision().await? == 1 && self.new.users().await?.revision == Some(1);
        match source == Side::New || stored.is_closed || is_empty {
            true => resumable_revision(from, target).await.map(drop),
            false => Err(fatal!(
                "cannot start replication: the new cluster is writable and already contains data; \
                 recreate it from a snapshot of the old cluster with `quorate snapshot restore --follow`"
            )),
        }
    }

    /// Checks that the data of the source fits into the quota of one cluster.
    pub(super) async fn check_quota(&self, source: Side, of: Side) -> Result<()> {
        let (source, cluster) = (self.source_and_target(source).0, self.source_and_target(of).0);
        let bytes = source.status().await?.db_size_in_use.unsigned_abs();
        match cluster.quota().await? {
            Some(quota) if bytes > quota => {
                let (bytes, quota) = (size(bytes), size(quota));
                return Err(fatal!(
                    "the data to replicate ({bytes}) exceeds the storage quota of {cluster} ({quota}); \
                     raise its --quota-backend-bytes"
                ));
            }
            Some(_) => {}
            None => log(&format!(
                "cannot determine the storage quota of {cluster}; skipping the quota check"
            )),
        }
        Ok(())
    }
}

impl Cluster {
    async fn status(&self) -> Result<StatusResponse> {
        self.call("Maintenance/Status", &()).await
    }

    #[allow(clippy::cast_possible_truncation, reason = "the metric is a number of bytes")]
    async fn quota(&self) -> Result<Option<u64>> {
        if let Ok(quota @ 1..) = self.status().await?.db_size_quota.try_into() {
            return Ok(Some(quota));
        }
        // Before version 3.6, etcd has it only in its metrics.
        let read = |endpoint| read_metric(&self.flags, endpoint, "etcd_server_quota_backend_bytes");
        let reads = self.flags.endpoints.iter().map(String::as_str).map(read);
        let mut quotas = staggered(reads).filter_map(std::future::ready);
        Ok(quotas.next().await.map(|quota| quota as u64))
    }
}
