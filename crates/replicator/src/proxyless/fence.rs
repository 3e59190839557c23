//! Fences the old cluster from within, and unfences it.
//!
//! A Quorate cluster receives a copy of the pairing. An etcd is fenced in two steps. A CORRUPT alarm *freezes* it
//! immediately, including its leases, and then its users are suspended. Once the relays' leases have expired, the alarm
//! is disarmed, so that the replicator can write.
//!
//! An alarm's member ID holds the epoch that raised it, so a delayed request cannot disarm a later alarm.

use super::relay_lease;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd_api::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_kv::follow::{Pairing, Side};

impl Cluster {
    /// True if no replicator has fenced this cluster.
    pub(crate) async fn is_open(&self) -> Result<bool> {
        if self.is_etcd().await? {
            // The users are suspended before the alarm is lifted, so they are read after it.
            Ok(self.freezes().await?.is_empty() && !self.has_closed_users().await?)
        } else {
            Ok(!self.pairing().await?.is_closed)
        }
    }

    /// Stops all writes of clients, and the expiry of leases.
    pub(crate) async fn freeze(&self, pairing: &Pairing) -> Result<()> {
        if self.is_etcd().await? {
            self.alarm(AlarmAction::Activate, alarm_id(pairing)).await
        } else {
            self.copy_pairing(pairing, Side::New).await
        }
    }

    /// Undoes [`Self::freeze`] for this epoch and all earlier ones, and gives a Quorate the current pairing.
    pub(crate) async fn unfreeze(&self, pairing: &Pairing) -> Result<()> {
        if !self.is_etcd().await? {
            return self.copy_pairing(pairing, pairing.source()).await;
        }
        let own = alarm_id(pairing) & !EPOCH_BITS..=alarm_id(pairing);
        for id in self.freezes().await? {
            if own.contains(&id) || !has_partner(pairing) {
                self.alarm(AlarmAction::Deactivate, id).await?;
            }
        }
        Ok(())
    }

    /// Unfences the cluster if it is the source, and otherwise fences it against all clients except the replicator.
    pub(crate) async fn settle(&self, pairing: &Pairing) -> Result<()> {
        self.check_not_forced_open(pairing).await?;
        // An aborted attempt has changed no users. They may be suspended for a third cluster.
        if pairing.refusal.is_none() && self.is_etcd().await? {
            let users = self.users().await?;
            let is_foreign = |id: &u64| id & !EPOCH_BITS != alarm_id(pairing) & !EPOCH_BITS;
            let is_taken =
                users.is_closed_for_another(pairing.new_id) || self.freezes().await?.iter().any(is_foreign);
            let goal = match pairing.source() {
                Side::Old if is_taken && has_partner(pairing) => {
                    return Err(Error::Failed(format!("{self} {TAKEN}")));
                }
                Side::Old => users.opened(),
                Side::New => users.closed(pairing.new_id),
            };
            self.apply(pairing.epoch, None, &users.changes(&goal)).await?;
            if pairing.source() == Side::New {
                // Only the alarm stops root. This delays no client, because the new cluster is already open.
                relay_lease::wait_for_expiry().await;
            }
        }
        self.unfreeze(pairing).await
    }

    /// Checks that the cluster is fenced exactly if it is the replica, and undoes a delayed freeze.
    pub(crate) async fn check_settled(&self, pairing: &Pairing) -> Result<()> {
        self.check_not_forced_open(pairing).await?;
        self.unfreeze(pairing).await?;
        if pairing.source() == Side::Old && !self.is_open().await? {
            Err(Error::Failed(format!(
                "{self} should be writable but is fenced (rejecting client writes); another migration may \
                 have fenced it during a cutover to a different cluster"
            )))
        } else {
            Ok(())
        }
    }

    /// Checks that the fence has held throughout a drain.
    pub(crate) async fn check_fenced(&self) -> Result<()> {
        // In etcd 3.5, a second alarm replaces the effect of the first.
        if !self.is_open().await? && self.alarms().await?.len() <= 1 {
            return Ok(());
        }
        Err(Error::Failed(
            "cannot confirm that writes have stopped for the cutover; the cutover uses an alarm to \
             block writes, so check whether an alarm was raised or disarmed on the old cluster, then retry"
                .to_owned(),
        ))
    }

    async fn check_not_forced_open(&self, pairing: &Pairing) -> Result<()> {
        if pairing.source() == Side::New && self.is_open().await? {
            Err(Error::Configuration(format!("{self} {FORCED_OPEN}")))
        } else {
            Ok(())
        }
    }

    /// The ids of the alarms that replicators have raised.
    async fn freezes(&self) -> Result<Vec<u64>> {
        let ids = self.alarms().await?.into_iter().map(|alarm| alarm.member_id);
        Ok(ids.filter(|id| id >> 48 == ALARM_PREFIX).collect())
    }

    async fn alarm(&self, action: AlarmAction, member_id: u64) -> Result<()> {
        let request = AlarmRequest {
            action: action.into(),
            member_id,
            alarm: AlarmType::Corrupt.into(),
        };
        self.call("Maintenance/Alarm", &request).await
    }

    async fn copy_pairing(&self, pairing: &Pairing, writable: Side) -> Result<()> {
        match self.try_copy_pairing(pairing, writable).await {
            // Another job of this replicator may have stored the same epoch first. The retry repeats all checks.
            Err(Error::Stale) => self.try_copy_pairing(pairing, writable).await,
            outcome => outcome,
        }
    }

    async fn try_copy_pairing(&self, pairing: &Pairing, writable: Side) -> Result<()> {
        let stored = self.pairing().await?;
        let mut copy = pairing.clone();
        copy.is_closed = writable == Side::New;
        // A cluster that another migration left fenced may become a replica again, but an end must not unfence it.
        let is_bound = stored.is_active() || (stored.is_closed && !pairing.is_active());
        if is_bound && has_partner(pairing) && stored.new_id != pairing.new_id {
            return Err(Error::Failed(format!("{self} {TAKEN}")));
        } else if !pairing.is_active() {
            // The end overrules every replicator, even one whose epoch the operator could not read.
            copy.epoch = stored.epoch.max(pairing.epoch) + END_EPOCHS;
        } else if stored.epoch > pairing.epoch {
            return Err(Error::Failed(format!(
                "cannot update the migration state of {self}: another replicator has taken over, or the \
                 migration was ended on that cluster; if this error persists, run \
                 `quorate ctl follow end --force`"
            )));
        }
        self.store(stored.epoch, copy).await
    }
}

/// True if the pairing names two clusters. That of a forced end names none if the new cluster does not answer or was
/// never paired. Only such an end overrules the replicators of all pairs.
pub(crate) fn has_partner(pairing: &Pairing) -> bool {
    pairing.old_id != pairing.new_id
}

fn alarm_id(pairing: &Pairing) -> u64 {
    ALARM_PREFIX << 48 | (pairing.new_id & 0xffff) << 32 | pairing.epoch & EPOCH_BITS
}

pub(crate) const FORCED_OPEN: &str = "was forcibly made writable, so both clusters now accept writes \
     (split brain); choose the cluster to keep with `quorate ctl follow end --force --keep CLUSTER`";
pub(crate) const TAKEN: &str = "belongs to another migration with a different Quorate cluster; set \
     --endpoints to that Quorate cluster. If that cluster is permanently lost, see \
     `quorate docs ctl-follow troubleshooting`";
const ALARM_PREFIX: u64 = 0xf011;
const EPOCH_BITS: u64 = 0xffff_ffff;
/// More epochs than a replicator goes through before it finds the cluster open.
const END_EPOCHS: u64 = 1 << 16;
