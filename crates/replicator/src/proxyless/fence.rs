//! Closes the old cluster to clients, and opens it again.
//!
//! A Quorate gets a copy of the pairing. An etcd is closed in two steps. The alarm CORRUPT *freezes* it at once, with its
//! leases. Then its users are closed. Once the relays' leases have expired, the alarm is lifted, so that the follower can write.
//!
//! Each alarm has the epoch that raised it in place of a member's id, so a late request cannot lift a later one.

use super::relay_lease;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd_api::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_kv::follow::{Pairing, Side};

impl Cluster {
    /// True if no follower has frozen or closed this cluster.
    pub(crate) async fn is_open(&self) -> Result<bool> {
        match self.is_etcd().await? {
            // The users are closed before the alarm is lifted, so they are read after it.
            true => Ok(self.freezes().await?.is_empty() && !self.has_closed_users().await?),
            false => Ok(!self.pairing().await?.is_closed),
        }
    }

    /// Stops all writes of clients, and the expiry of leases.
    pub(crate) async fn freeze(&self, pairing: &Pairing) -> Result<()> {
        match self.is_etcd().await? {
            true => self.alarm(AlarmAction::Activate, alarm_id(pairing)).await,
            false => self.copy_pairing(pairing, Side::New).await,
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

    /// Opens the cluster if it is the source, and otherwise closes it to all but the follower.
    pub(crate) async fn settle(&self, pairing: &Pairing) -> Result<()> {
        self.check_not_forced_open(pairing).await?;
        // A switch that was refused has changed no users. They may be closed for a third cluster.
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

    /// Checks that the cluster is still open or closed as the pairing says. It lifts a freeze that has come late.
    pub(crate) async fn check_settled(&self, pairing: &Pairing) -> Result<()> {
        self.check_not_forced_open(pairing).await?;
        self.unfreeze(pairing).await?;
        match pairing.source() == Side::Old && !self.is_open().await? {
            true => Err(Error::Failed(format!(
                "{self} should be writable but is fenced (rejecting client writes); another migration may \
                 have fenced it during a cutover to a different cluster"
            ))),
            false => Ok(()),
        }
    }

    async fn check_not_forced_open(&self, pairing: &Pairing) -> Result<()> {
        match pairing.source() == Side::New && self.is_open().await? {
            true => Err(Error::Configuration(format!("{self} {FORCED_OPEN}"))),
            false => Ok(()),
        }
    }

    /// The ids of the alarms that followers have raised.
    async fn freezes(&self) -> Result<Vec<u64>> {
        let ids = self.alarms().await?.into_iter().map(|alarm| alarm.member_id);
        Ok(ids.filter(|id| id >> 48 == ALARM_PREFIX).collect())
    }

    async fn alarm(&self, action: AlarmAction, member_id: u64) -> Result<()> {
        let (action, alarm) = (action.into(), AlarmType::Corrupt.into());
        let request = AlarmRequest {
            action,
            member_id,
            alarm,
        };
        self.call("Maintenance/Alarm", &request).await
    }

    async fn copy_pairing(&self, pairing: &Pairing, writable: Side) -> Result<()> {
        let (stored, mut copy) = (self.pairing().await?, pairing.clone());
        copy.is_closed = writable == Side::New;
        // A cluster that another pair has left closed may follow again, but an end must not open it.
        let is_bound = stored.is_active() || (stored.is_closed && !pairing.is_active());
        if is_bound && has_partner(pairing) && stored.new_id != pairing.new_id {
            return Err(Error::Failed(format!("{self} {TAKEN}")));
        } else if !pairing.is_active() {
            // The end overrules every follower, even one whose epoch the operator could not read.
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
/// never paired. Only such an end overrules the followers of all pairs.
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
     `quorate docs migration troubleshooting-a-live-migration`";
const ALARM_PREFIX: u64 = 0xf011;
const EPOCH_BITS: u64 = 0xffff_ffff;
/// More epochs than a follower goes through before it finds the cluster open.
const END_EPOCHS: u64 = 1 << 16;
