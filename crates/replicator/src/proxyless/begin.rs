//! Pairs two clusters without proxies. The operator has restored the replica from a snapshot of the source.

use super::fence::TAKEN;
use crate::data::replay::resumable_revision;
use crate::{Error, Pair, Result, unix_time};
use quorate_migration::{Pairing, Phase, Side};

impl Pair {
    /// Pairs the clusters, unless they are paired. Nothing is changed before all checks have passed.
    pub(crate) async fn begin(&self, source: Side) -> Result<()> {
        let stored = self.proxyless_pairing().await?;
        let old_id = match self.old.connection().await {
            Err(error) if error.needs_operator() || matches!(error, Error::Login { .. }) => {
                return Err(error);
            }
            // An interrupted cutover must be aborted even if the old cluster is down.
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
            return Err(Error::Configuration(
                "--old and --endpoints refer to the same cluster; set --old to the cluster you are \
                 migrating from and --endpoints to the new Quorate cluster"
                    .to_owned(),
            ));
        }
        let is_taken = of_old.is_active() && of_old.new_id != new_id;
        if is_taken || self.old.users().await?.is_closed_for_another(new_id) {
            return Err(Error::Configuration(format!("{} {TAKEN}", self.old)));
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
            source_revision: self.source_and_replica(source).0.revision().await?,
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

    /// Refuses to replicate from a fenced cluster, or to fence one that clients may use.
    async fn check_roles(&self, stored: &Pairing, source: Side) -> Result<()> {
        let (from, replica) = self.source_and_replica(source);
        if source == Side::Old && stored.phase() == Phase::Ended {
            return Err(Error::Configuration(
                "the migration has already ended; to start a new migration, recreate the replica cluster \
                 from a new snapshot of the writable cluster; see \
                 `quorate docs ctl-follow troubleshooting`"
                    .to_owned(),
            ));
        }
        if !from.is_open().await? {
            return Err(Error::Configuration(format!(
                "{from} is fenced against client writes, so it cannot be the replication source; check \
                 --old, --endpoints and --reverse"
            )));
        }
        from.users().await?.check_names()?;
        let is_empty = self.new.revision().await? == 1 && self.new.users().await?.revision == Some(1);
        if source == Side::New || stored.is_closed || is_empty {
            return resumable_revision(from, replica).await.map(drop);
        }
        Err(Error::Configuration(
            "cannot start replication: the new cluster is writable and already contains data; \
                 recreate it from a snapshot of the old cluster with `quorate snapshot restore --follow`"
                .to_owned(),
        ))
    }
}
