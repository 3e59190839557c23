//! Checks that recoveries leave only one cluster live (G18), and determines whether they have converged (G20).

use std::collections::BTreeMap;

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Duty, Intent, PlanError, Survey, plan};
use quorate_raft::RoleKind;

use super::Recoveries;
use super::reports::{peers_of, report_of};
use crate::liveness::ServiceRule;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::backup::ContinuousBackup;
use crate::world::managed::backup::takeovers::STOPS_WITHIN;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::{Checked, HealingMark, name_in};

impl Recoveries {
    /// Two clusters have leaders only after a recovery has missed a member, and only until they share a network or a
    /// backup. A survey of both says so.
    pub(in crate::world::managed) fn check_leaders(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        backup: &ContinuousBackup,
    ) -> Checked {
        let leaders = leaders(cluster, hosts);
        self.check_rivals(env, cluster, backup, &leaders)?;
        if leaders.len() < 2 {
            return Ok(());
        }
        env.reach_healing(HealingMark::TwoClustersServed);
        ServiceRule::OneClusterIsLive.require(self.has_missed_member, || {
            format!("several clusters have leaders although every recovery reached all members: {leaders:?}")
        })?;

        let mut survey = Survey::default();
        survey.peers = peers_of(&hosts.host(0).list);
        for host in leaders.values() {
            survey.reports.extend(
                report_of(cluster, hosts, &self.revisions, *host)?
                    .map(|report| (report.name.clone(), report)),
            );
        }
        let verdict = plan(&survey, &Intent::Repair);
        ServiceRule::OneClusterIsLive.require(matches!(verdict, Err(PlanError::SplitBrain(_))), || {
            format!("several clusters have leaders, but the planner answers {verdict:?}")
        })
    }

    fn check_rivals(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        backup: &ContinuousBackup,
        leaders: &BTreeMap<ClusterId, usize>,
    ) -> Checked {
        let earlier = std::mem::take(&mut self.rivals);
        for (one, one_host) in leaders {
            for (other, other_host) in leaders.range(..one) {
                let share_network =
                    cluster.connects(*one_host, *other_host) && cluster.connects(*other_host, *one_host);
                // The older cluster has no backup unless it has written to the bucket.
                let can_reach_backup = [one_host, other_host]
                    .into_iter()
                    .all(|host| backup.is_dependable(env, *host));
                let has_backup = backup.has_lineage_of(backup.older_of(*one, *other));
                if !share_network && !(can_reach_backup && has_backup) {
                    continue;
                }
                let since = earlier.get(&[*one, *other]).copied().unwrap_or(env.now());
                self.rivals.insert([*one, *other], since);
                ServiceRule::OneClusterIsLive.require(env.now().since(since) <= STOPS_WITHIN, || {
format!("clusters {one} and {other} have had leaders since {since}, although they share a network or a backup")
})?;
            }
        }
        Ok(())
    }
}

/// Returns a host that leads each cluster.
pub(in crate::world::managed) fn leaders(cluster: &Cluster, hosts: &Hosts) -> BTreeMap<ClusterId, usize> {
    let is_leader = |host: &usize| {
        cluster
            .node(*host)
            .is_some_and(|node| node.role() == RoleKind::Leader)
    };
    hosts
        .hosts()
        .filter(is_leader)
        .filter_map(|host| Some((cluster.cluster_of(host)?, host)))
        .collect()
}

/// Returns the leader's host if all listed hosts follow it, none is fenced, and exactly one site votes.
pub(in crate::world::managed) fn sole_leader(cluster: &Cluster, hosts: &Hosts) -> Option<usize> {
    let (_, leader) = leaders(cluster, hosts).pop_first()?;
    let status = cluster.node(leader)?.driver.status();
    let members = &status.configuration;
    let peers = peers_of(&hosts.host(leader).list);
    let active_site = peers.values().nth(leader)?.site;
    for (name, peer) in &peers {
        let host = name_in(name);
        let view = cluster.node(host)?.view();
        let is_released = hosts.host(host).participant.as_ref()?.duty() == Duty::Run;
        let has_role = members.is_member(view.id) && members.is_voter(view.id) == (peer.site == active_site);
        if !is_released || !has_role || view.leader != Some(status.id) {
            return None;
        }
    }
    (members.members().len() == peers.len() && !members.is_joint()).then_some(leader)
}
