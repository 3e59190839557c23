//! The operator's view of the cluster, and the interventions that follow from it.
//!
//! The operator does only what the logs ask for: rebuild the cluster after quorum loss, revert an incorrect members
//! file, and choose one of two clusters.

use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Blocker, Wait};
use quorate_node::startup::Conflict;
use quorate_raft::{EntryId, MemberKind, RoleKind, Status};

use super::{Admin, Askers};
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::checker::ManagedChecker;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::hosts::volume::{Condition, Data};
use crate::world::managed::{HealingMark, name_in, name_of};

impl Admin {
    /// Lets each name lead to one process at all hosts: to the one that votes, or else to that with the newer log.
    ///
    /// A change of the members can need both twins. Then the names lead to both until there is a leader.
    pub(in crate::world::managed) fn settle_names(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        checker: &ManagedChecker,
    ) {
        let subject = self.subject(env, cluster, hosts, checker);
        let sound = |host: usize| {
            hosts
                .data(host)
                .filter(|data| Some(data.cluster) == subject && data.condition == Condition::Sound)
        };
        let newest = hosts.hosts().filter_map(sound).max_by_key(|data| data.last);
        let votes = |data: &Data| newest.is_some_and(|newest| newest.members.voters().contains(&data.node));
        let rank = |host: usize| sound(host).map(|data| (votes(data), data.last));
        let mut twins = self.twins.clone();
        for (name, (twin, askers)) in &mut twins {
            *askers = Askers::These(if rank(*twin) > rank(*name) { u64::MAX } else { 0 });
        }
        self.twins = twins;
        let needs_both = |cluster_id| {
            hosts.can_go_on(env, cluster, cluster_id, |_| true)
                && !hosts.can_go_on(env, cluster, cluster_id, |host| self.is_found(hosts, host))
        };
        if self.subject_leader(env, cluster, hosts, checker).is_none() && subject.is_some_and(needs_both) {
            for (_, askers) in self.twins.values_mut() {
                *askers = Askers::AnySometimes;
            }
        }
    }

    /// True if the name of a host leads to it, at all hosts.
    pub(in crate::world::managed) fn is_found(&self, hosts: &Hosts, host: usize) -> bool {
        match self.twins.get(&hosts.host(host).name) {
            None => true,
            Some((twin, Askers::These(0))) => host != *twin,
            Some((twin, Askers::These(u64::MAX))) => host == *twin,
            Some(_) => false,
        }
    }

    /// The hosts to which the newest list leads.
    pub(in crate::world::managed) fn listed_hosts(&self, hosts: &Hosts) -> impl Iterator<Item = usize> {
        hosts
            .hosts()
            .filter(|host| self.is_found(hosts, *host) && self.listed.contains(&hosts.host(*host).name))
    }

    /// The newest cluster that can go on, or else the newest of which there is any data.
    pub(in crate::world::managed) fn subject(
        &self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        checker: &ManagedChecker,
    ) -> Option<ClusterId> {
        let clusters = || checker.clusters().iter().map(|history| history.id);
        let has_data = |cluster_id: &ClusterId| {
            hosts
                .hosts()
                .flat_map(|host| hosts.host(host).volume.all())
                .any(|data| data.cluster == *cluster_id)
        };
        clusters()
            .rfind(|cluster_id| hosts.can_go_on(env, cluster, *cluster_id, |_| true))
            .or(clusters().rfind(has_data))
    }

    /// The running, listed member with the newest log of a cluster, and the end of that log.
    pub(in crate::world::managed) fn survivor(
        &self,
        cluster: &Cluster,
        hosts: &Hosts,
        cluster_id: ClusterId,
    ) -> Option<(EntryId, usize)> {
        let last = |host: usize| {
            let data = cluster.node(host).and(hosts.data(host))?;
            let is_usable = data.condition == Condition::Sound && data.kind == MemberKind::Full;
            (is_usable && data.cluster == cluster_id && data.last != EntryId::ZERO)
                .then_some((data.last, host))
        };
        self.listed_hosts(hosts)
            .filter(|host| !self.is_witness(hosts.host(*host).name))
            .filter_map(last)
            .max()
    }

    /// The survivor of a cluster that cannot continue, once it has logged that.
    pub(in crate::world::managed) fn halted_survivor(
        &self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        checker: &ManagedChecker,
    ) -> Option<usize> {
        let is_lost = |cluster_id: &ClusterId| {
            !hosts.can_go_on(env, cluster, *cluster_id, |_| true)
                && self.subject_leader(env, cluster, hosts, checker).is_none()
        };
        let lost = self.subject(env, cluster, hosts, checker).filter(is_lost)?;
        let (last, host) = self.survivor(cluster, hosts, lost)?;
        // While disks are away or the name leads to two hosts, the old cluster may come back beside the new one.
        let is_away = hosts.hosts().any(|it| hosts.host(it).unmounted.is_some());
        let is_rash = !env.are_faults_over() && (is_away || self.twins.contains_key(&hosts.host(host).name));
        let has_logged = hosts.peers(host).is_some_and(|it| it.halted_at == Some(last));
        (has_logged && !is_rash).then_some(host)
    }

    /// Lists the members of a cluster again if the list leads to none of them, and they cannot move because they have
    /// lost their quorum.
    pub(in crate::world::managed) fn take_back_list(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        intact: Option<ClusterId>,
    ) -> bool {
        let with_data = hosts.hosts().filter_map(|host| hosts.data(host));
        let newest = with_data
            .filter(|data| Some(data.cluster) == intact && data.condition == Condition::Sound)
            .max_by_key(|data| data.last);
        let Some(members) = newest.map(|data| data.members.clone()) else {
            return false;
        };
        let is_member = |host: usize| {
            cluster.cluster_of(host) == intact
                && cluster
                    .node(host)
                    .is_some_and(|it| members.is_member(it.view().id))
        };
        let can_move = intact
            .is_some_and(|intact| hosts.can_go_on(env, cluster, intact, |host| cluster.node(host).is_some()));
        if can_move || self.listed_hosts(hosts).any(is_member) {
            return false;
        }
        let listed = &mut self.listed;
        listed.extend(members.members().into_iter().map(|node| name_of(&members, node)));
        if listed.len() == 2 {
            listed.extend(0..3);
        }
        env.reach_healing(HealingMark::ListTakenBack);
        self.publish(env, hosts, Duration::ZERO);
        true
    }

    /// The unlisted remains of a lost cluster whose connection attempts keep the listed hosts waiting.
    pub(in crate::world::managed) fn blocking_callers(&self, cluster: &Cluster, hosts: &Hosts) -> Vec<usize> {
        let listed = Vec::from_iter(self.listed_hosts(hosts));
        let is_expected = listed
            .iter()
            .any(|host| matches!(hosts.blocker(*host), Some(Blocker::Joining(_, Wait::Expected(_)))));
        let callers = hosts
            .hosts()
            .filter(|host| is_expected && !listed.contains(host) && cluster.node(*host).is_some());
        let dials_listed = |host: &usize| {
            let peers = &hosts.host(*host).peers;
            let mut contacts = peers.iter().flat_map(|it| it.roster.contacts().values());
            contacts.any(|it| self.listed.contains(&name_in(&it.address)))
        };
        Vec::from_iter(callers.filter(dials_listed))
    }

    /// The hosts with data of another cluster than `chosen`. It is empty until some process reports the conflict.
    pub(in crate::world::managed) fn hosts_of_other_clusters(
        &self,
        hosts: &Hosts,
        chosen: ClusterId,
    ) -> Vec<usize> {
        let reports = |host: usize| {
            let peers = hosts.peers(host);
            peers.is_some_and(|it| it.reports_other_cluster)
                || matches!(
                    hosts.blocker(host),
                    Some(Blocker::Contested(Conflict::Replaced(_)))
                )
        };
        let is_other = |host: &usize| {
            let newest = hosts.host(*host).volume.all().next_back();
            newest.is_some_and(|data| data.cluster != chosen)
        };
        let is_reported = hosts.hosts().any(reports);
        Vec::from_iter(hosts.hosts().filter(|host| is_reported && is_other(host)))
    }

    /// The status of the subject's leader with the highest term.
    pub(in crate::world::managed) fn subject_leader(
        &self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        checker: &ManagedChecker,
    ) -> Option<(ClusterId, Status)> {
        let cluster_id = self.subject(env, cluster, hosts, checker)?;
        let members = hosts
            .hosts()
            .filter(|host| cluster.cluster_of(*host) == Some(cluster_id));
        let leaders = members
            .filter_map(|host| cluster.node(host))
            .filter(|node| node.role() == RoleKind::Leader);
        Some((
            cluster_id,
            leaders.max_by_key(|node| node.view().term)?.driver.status(),
        ))
    }
}
