//! Checks that a host never deletes the last copy of an acknowledged write (G5).

use quorate_raft::{EntryId, MemberKind};
use quorate_segments::Position;

use super::ManagedChecker;
use crate::liveness::ServiceRule;
use crate::world::cluster::Cluster;
use crate::world::corruption::Corruption;
use crate::world::environment::Environment;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::hosts::volume::{Condition, Data, read};
use crate::world::managed::{Checked, HealingMark, machine};

impl ManagedChecker {
    /// `data` is no longer on its disk.
    pub(in crate::world::managed) fn check_deletion(
        &self,
        env: &mut Environment,
        cluster: &mut Cluster,
        corruption: &Corruption,
        hosts: &Hosts,
        host: usize,
        data: &Data,
    ) -> Checked {
        hosts.trace(env, host, || format!("deleted the data of member {}", data.node));
        env.reach_healing(if data.last == EntryId::ZERO {
            HealingMark::Abandoned
        } else {
            HealingMark::Forgotten
        });
        let in_use = hosts.data(host).map(|it| it.cluster);
        let is_other =
            data.last != EntryId::ZERO && in_use.is_some_and(|cluster_id| cluster_id != data.cluster);
        ServiceRule::LastCopyStays.require_of(
            host,
            !is_other,
            || "deleted data that belongs to another cluster",
        )?;
        if hosts.is_superseded(host, data) {
            env.reach_healing(HealingMark::AttemptDeleted);
            return Ok(());
        }
        if cluster.records_of(machine(host)).is_some() {
            check_records(env, cluster, corruption, hosts, host)?;
        }
        let Some(write) = self.last_write_in(data) else {
            return Ok(());
        };
        let has_it = |other: &Data| other.cluster == data.cluster && other.has(write);
        if let Some(mut own) = hosts.data(host).cloned() {
            let durable = cluster.server(machine(host)).disk.fork();
            durable.lose_unsynced();
            if read(env, cluster, host, &durable, &mut own).is_ok() && has_it(&own) {
                return Ok(());
            }
        }
        // Others may lose their disks at any time, even during the round. So only a full disk or a witness relies on
        // them.
        let began = hosts.host(host).round.began;
        let lost = self.lost.iter();
        let lately_lost = lost.filter(|(at, data)| *at >= began && data.is_in_use());
        let others = hosts.hosts().filter(|it| *it != host).map(|it| hosts.host(it));
        let others = others.filter_map(|it| {
            it.volume
                .data()
                .filter(|data| data.condition == Condition::Sound || it.turned >= began)
        });
        let copies = others
            .chain(lately_lost.map(|(_, data)| data))
            .filter(|it| has_it(it))
            .count();
        let is_witness = hosts
            .data(host)
            .is_some_and(|own| own.kind == MemberKind::Witness);
        env.reach_healing(HealingMark::RoomMade);
        let relies_on_others = cluster.server(machine(host)).is_full || is_witness;
        ServiceRule::LastCopyStays.require_of(host, relies_on_others && copies >= 2, || {
            format!(
                "deleted old data containing the acknowledged write {write}, which is missing from its \
                 current data directory"
            )
        })
    }
}

/// Old data may go only if each record can be read in the directory, or at two other members.
fn check_records(
    env: &mut Environment,
    cluster: &Cluster,
    corruption: &Corruption,
    hosts: &Hosts,
    host: usize,
) -> Checked {
    let is_intact = |host: usize| {
        let Some(records) = cluster.records_of(machine(host)) else {
            return false;
        };
        records
            .segments()
            .from(Position::START)
            .is_ok_and(|mut all| all.all(|(_, record)| record.is_ok()))
    };
    let is_safe = is_intact(host) || hosts.hosts().filter(|other| is_intact(*other)).count() >= 2;
    if corruption.may_have_damage(machine(host)) {
        env.reach_healing(HealingMark::RepairedFromOldData);
    }
    ServiceRule::LastCopyStays.require_of(
        host,
        is_safe,
        || "deleted old data although some records in its current data directory are unreadable",
    )
}
