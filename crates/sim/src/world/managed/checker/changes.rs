//! Checks the membership changes that a reconciler proposes.

use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::health::Cause;
use quorate_node::managed::{Actions, Wanted};
use quorate_raft::{NodeId, Status, Target};

use super::replacement::check_dropped_newcomer;
use super::{ManagedChecker, is_true, is_true_context};
use crate::liveness::ServiceRule;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::admin::Admin;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::{Checked, HealingMark, letter, machine, name_in, name_of};

/// What the reconciler of a host knew when it decided.
#[derive(Clone, Copy)]
pub(in crate::world::managed) struct ReconcilerView<'r> {
    pub(in crate::world::managed) host: usize,
    pub(in crate::world::managed) status: &'r Status,
    pub(in crate::world::managed) list: &'r Wanted,
}

impl ManagedChecker {
    /// Checks the result of a running member's round.
    pub(in crate::world::managed) fn check_actions(
        &self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &mut Hosts,
        admin: &Admin,
        view: ReconcilerView<'_>,
        actions: &Actions,
    ) -> Checked {
        let ReconcilerView { host, status, list } = view;
        let own = hosts.host(host);
        let members = &status.configuration;
        if own.is_copy {
            return Ok(());
        }
        let is_old = env.now().since(own.list_since.max(own.turned)) > NAMED_WITHIN;
        let is_wrong = list.members().iter().any(|it| !is_true(&it.name, &it.address));
        let is_right = |node: &NodeId| is_true_context(&MemberContext::of(&members.info(*node)));
        let must_name =
            is_old && is_wrong && members.is_member(status.id) && members.members().iter().all(is_right);
        let has = |cause| actions.findings.iter().any(|finding| finding.cause == cause);
        let is_named = actions.stop.is_some() || has(Cause::ListDiffers);
        ServiceRule::MistakesAreNamed.require_of(host, !must_name || is_named, || {
            format!(
                "did not report in time that its members file is incorrect; health findings: {:?}",
                actions.findings
            )
        })?;
        if let Some(peers) = &mut hosts.host_mut(host).peers {
            peers.reports_other_cluster = has(Cause::OtherCluster);
        }
        self.check_giving_up(cluster, hosts, host, status, actions)?;
        let Some(target) = &actions.change else {
            return Ok(());
        };
        hosts.trace(env, host, || format!("proposed a membership change to {target}"));
        let undoes = self.has_manual_change;
        ServiceRule::ManualChangesLast.require_of(
            host,
            !undoes,
            || "reverted a manual membership change that had been accepted",
        )?;
        check_evidence(admin, host, status, target)?;
        self.check_remainder(env, cluster, hosts, view, target)?;
        let present = Target::of(members);
        for node in present.voters().difference(target.voters()) {
            self.check_left_out(env, cluster, hosts, view, target, *node)?;
        }
        Ok(())
    }

    /// Checks the voters that remain when a removal begins.
    fn check_remainder(
        &self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        view: ReconcilerView<'_>,
        target: &Target,
    ) -> Checked {
        let ReconcilerView { host, status, list } = view;
        let members = &*status.configuration;
        let leader = machine(host);
        let present = Target::of(&status.configuration);
        let is_removed = |node: &&NodeId| {
            members.is_voter(**node) && list.named(letter(name_of(members, **node))).is_none()
        };
        let removed = Vec::from_iter(present.voters().difference(target.voters()).filter(is_removed));
        let is_dead = |node: &&NodeId| {
            let has_died_before = hosts.host(self.drawn_by[*node]).turned < hosts.host(host).round.began;
            members.is_voter(**node) && !self.runs(cluster, **node) && has_died_before
        };
        let dead = target.voters().iter().filter(is_dead).count();
        ServiceRule::RemovalsKeepEnough.require(
            removed.is_empty() || 2 * dead < target.voters().len(),
            || {
                format!(
                    "leader {leader} proposed removing a voting member although {dead} of the remaining \
                     voting members are down, which would cause quorum loss: {target}"
                )
            },
        )?;
        let works = |node: &&NodeId| **node == status.id || hosts.is_heard(env, host, **node);
        let is_short = target.voters().len() < list.members().len();
        ServiceRule::RemovalsKeepEnough.require(!(is_short && removed.iter().any(works)), || {
            format!(
                "leader {leader} proposed removing a healthy voting member, leaving fewer voting members \
                 than the members file lists: {target}"
            )
        })
    }

    /// Checks a voter that a leader wants to leave out.
    fn check_left_out(
        &self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        view: ReconcilerView<'_>,
        target: &Target,
        node: NodeId,
    ) -> Checked {
        let ReconcilerView { host, status, list } = view;
        let leader = machine(host);
        let name = name_of(&status.configuration, node);
        // A switchover turns the voters of one site into standbys, and so does its cancellation.
        let is_switching = |(switching, site): &(_, _)| {
            let is_other_site = list
                .named(letter(name))
                .is_some_and(|listed| listed.site != *site);
            cluster.cluster_of(host) == Some(*switching)
                && is_other_site == status.configuration.is_voter(node)
        };
        if target.learners().contains(&node) && self.switchovers.iter().any(is_switching) {
            return Ok(());
        }
        let mark = if !status.configuration.is_voter(node) {
            check_dropped_newcomer(env, hosts, host, status, list, target, node)?;
            HealingMark::NewcomerDropped
        } else if list.named(letter(name)).is_none() {
            HealingMark::Removed
        } else {
            let mut drawn = target.voters().iter().filter_map(|new| self.drawn_by.get(new));
            ServiceRule::SilenceRemovesNobody.require(drawn.any(|by| hosts.host(*by).name == name), || {
                format!(
                    "leader {leader} proposed removing {node} without a replacement, although that member \
                     is listed in the members file"
                )
            })?;
            ServiceRule::NoTurns.require(!hosts.is_heard(env, host, node), || {
                format!("leader {leader} proposed replacing {node}, which is still responding to heartbeats")
            })?;
            if self.runs(cluster, node) {
                HealingMark::TwinChosen
            } else {
                HealingMark::Replaced
            }
        };
        env.reach_healing(mark);
        Ok(())
    }
}

/// No mistake gets into a change: each new name and address is a true one, and only a correct list removes a name.
fn check_evidence(admin: &Admin, host: usize, status: &Status, target: &Target) -> Checked {
    let members = &*status.configuration;
    let leader = machine(host);
    let mut names = Vec::new();
    for (node, info) in target.info() {
        let context = MemberContext::of(info);
        let is_there = matches!(&context.addresses[..], [address] if is_true(&context.name, address));
        ServiceRule::MistakesChangeNothing.require(is_there || *info == members.info(*node), || {
            format!("leader {leader} proposed an incorrect name or address for {node}: {context:?}")
        })?;
        names.push(name_in(&context.name));
    }
    for name in members.voters().iter().map(|node| name_of(members, *node)) {
        let is_right = names.contains(&name) || admin.ever_unlisted().contains(&name);
        ServiceRule::MistakesChangeNothing.require(is_right, || {
            format!(
                "leader {leader} proposed removing member \"{}\", which is listed in every correct \
                 version of the members file",
                letter(name)
            )
        })?;
    }
    Ok(())
}

const NAMED_WITHIN: Duration = Duration::from_secs(15);
