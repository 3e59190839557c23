//! Checks that the cluster reaches the listed membership after the faults, with the operator's help if necessary.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::codec::frame::ClusterId;
use quorate_node::storage::KnownPeers;
use quorate_raft::{EntryId, Index, Stage};
use quorate_wal::Folder;

use super::admin::Admin;
use super::checker::{ManagedChecker, is_true_context};
use super::hosts::Hosts;
use super::hosts::volume::{Condition, Data};
use super::profile::is_unstable;
use super::{Checked, Event, machine, name_of};
use crate::liveness::ServiceRule;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;

/// Checks that managed members reach the listed membership after the faults.
#[derive(Default)]
pub(in crate::world) struct ManagedConvergence {
    /// The end of the faults, or the last intervention of the operator.
    since: Time,
    /// The cluster that could go on when the last effects of the faults had passed.
    intact: Option<ClusterId>,
    /// The last time since then at which it had a leader.
    led: Option<Time>,
    /// The index of the wanted members, and the time since which they have been in place.
    healed: Option<(Index, Time)>,
    /// That time, once they have been in place for long enough. Only the backup may still have to catch up.
    whole: Option<Time>,
    /// The number of the operator's interventions.
    interventions: u32,
    /// True once the operator has tried a manual change.
    has_tried_change: bool,
}

impl ManagedConvergence {
    /// G12: an intact cluster that has had a leader is not without one for longer than an election.
    pub(super) fn check_leader(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        admin: &Admin,
        checker: &ManagedChecker,
        intact: Option<ClusterId>,
    ) -> Checked {
        let now = env.now();
        let has_leader = admin.subject_leader(env, cluster, hosts, checker).is_some();
        if has_leader {
            self.led = Some(now);
        }
        let without = self.led.map_or(Duration::ZERO, |led| now.since(led));
        ServiceRule::RepairsStopNobody.require(without <= ELECTION || intact.is_none(), || {
            format!("the cluster has had no leader for {without:?}")
        })
    }

    /// Restarts the time limit after the operator has intervened, and checks that this does not go on forever.
    pub(super) fn note_intervention(&mut self, env: &Environment) -> Checked {
        let interventions = self.interventions + 1;
        *self = Self {
            since: env.now(),
            interventions,
            intact: self.intact,
            ..Self::default()
        };
        ServiceRule::MembersHeal.require(interventions <= MAX_INTERVENTIONS, || {
            "the cluster did not recover despite repeated operator intervention".into()
        })
    }

    /// The time since which the listed members have been in place, once that is long enough.
    pub(super) fn whole_since(&self) -> Option<Time> {
        self.whole
    }

    pub(super) fn intact(&self) -> Option<ClusterId> {
        self.intact
    }

    /// Starts the time within which the members must heal, and schedules the first review.
    pub(super) fn begin_reviews(&mut self, env: &mut Environment) {
        self.since = env.now();
        env.later(Duration::ZERO, Event::Review);
    }

    /// The time since the faults ended or the operator last intervened.
    pub(super) fn waited(&self, env: &Environment) -> Duration {
        env.now().since(self.since)
    }

    /// Records the first cluster that is found able to elect a leader.
    pub(super) fn note_intact(&mut self, intact: Option<ClusterId>) {
        self.intact = self.intact.or(intact);
    }

    /// Records that the operator has given up that cluster.
    pub(super) fn forget_intact(&mut self) {
        self.intact = None;
    }

    /// Records that the listed members are in place since the change at `index`.
    /// Returns the time at which that was first seen, once it is long enough ago.
    pub(super) fn note_healed(&mut self, env: &Environment, index: Index) -> Option<Time> {
        let now = env.now();
        self.healed.take_if(|(known, _)| *known != index);
        let since = self.healed.get_or_insert((index, now)).1;
        (now.since(since) >= STEADY).then_some(since)
    }

    pub(super) fn note_unhealed(&mut self, env: &mut Environment, lack: &str) {
        self.healed = None;
        env.note(format!("cluster has not recovered yet: {lack}"));
    }

    pub(super) fn is_manual_change_due(&self, env: &Environment) -> bool {
        is_unstable(env.seed(), env.scenario()) && !self.has_tried_change
    }

    /// Restarts the time limit for the manual change that follows.
    pub(super) fn begin_manual_change(&mut self, env: &Environment) {
        self.has_tried_change = true;
        self.since = env.now();
    }

    pub(super) fn set_whole_since(&mut self, since: Option<Time>) {
        self.whole = since;
    }
}

/// True if a listed host has data that prevents the bootstrap of a new cluster.
pub(super) fn has_listed_data(
    cluster: &Cluster,
    hosts: &Hosts,
    admin: &Admin,
    checker: &ManagedChecker,
) -> bool {
    // A first member that runs and has no entry must give way to a new cluster, once the others answer.
    let is_blank = |data: &Data| {
        let members = &data.members;
        let mut names = members.voters().iter().map(|node| name_of(members, *node));
        let are_listed = !data.members.is_unknown() && names.all(|name| admin.listed().contains(&name));
        data.condition == Condition::Sound
            && data.last == EntryId::ZERO
            && are_listed
            && checker.runs(cluster, data.node)
    };
    let has_past =
        |host: usize| !hosts.host(host).volume.all().all(is_blank) || hosts.has_rescued_data(cluster, host);
    admin.listed_hosts(hosts).any(has_past)
}

/// The index of the last change if the wanted members vote and have all acknowledged writes, or else what lacks.
pub(super) fn wanted_members(
    env: &Environment,
    cluster: &Cluster,
    hosts: &Hosts,
    admin: &Admin,
    checker: &ManagedChecker,
) -> Result<Index, String> {
    let (cluster_id, status) = admin
        .subject_leader(env, cluster, hosts, checker)
        .ok_or("there is no leader")?;
    let members = &status.configuration;
    let names = BTreeSet::from_iter(members.voters().iter().map(|node| name_of(members, *node)));
    let is_settled =
        matches!(members.stage(), Stage::Settled) && status.configuration_index <= status.commit_index;
    if !is_settled || names != *admin.listed() || members.members().len() != names.len() {
        return Err(format!(
            "membership is still changing or does not match the members file: {members}"
        ));
    }
    // The last write may still be on its way.
    let acknowledged = &checker.of(cluster_id).acknowledged;
    let write = acknowledged.iter().nth_back(1).copied().unwrap_or_default();
    for node in members.voters() {
        let context = MemberContext::of(&members.info(*node));
        if !is_true_context(&context) {
            return Err(format!(
                "{node} is registered with an incorrect name or address: {context:?}"
            ));
        }
        let host = checker.drawn_by()[node];
        let is_intact = cluster.node(host).is_some_and(|it| {
            it.view().id == *node
                && it.view().leader == Some(status.id)
                && it.apply.applier.applied().index >= write.index
        });
        if !is_intact {
            return Err(format!(
                "{} (member ID {node}) is not following the leader or is missing acknowledged writes",
                machine(host)
            ));
        }
        // Data with a damaged identity stays unless its peers show whose it is.
        let has_met_member = |data: &Data| {
            let disk = cluster.server(machine(host)).shared_disk();
            let folder = Folder::of(&disk, data.path.clone().unwrap_or_default());
            let nodes = members.members();
            KnownPeers::open(folder, "")
                .is_ok_and(|peers| nodes.iter().any(|it| peers.incarnation_of(*it).is_some()))
        };
        let is_spare = |data: &Data| {
            data.cluster == cluster_id && (data.condition != Condition::Nameless || has_met_member(data))
        };
        if hosts.host(host).volume.aside().any(is_spare) {
            return Err(format!(
                "{} has not deleted the old data in the `set-aside` subdirectory of its data directory",
                machine(host)
            ));
        }
    }
    Ok(checker.of(cluster_id).changed)
}

/// The time in which late packets arrive, and leaders notice who is gone.
pub(super) const AFTERMATH: Duration = Duration::from_secs(3);
/// The time within which the cluster must have the wanted members.
pub(super) const LIMIT: Duration = Duration::from_secs(30);
/// The time for which it must then keep them, which is longer than a reconciler's timeout.
pub(super) const STEADY: Duration = Duration::from_secs(6);
/// The time in which a leader that has left is replaced.
const ELECTION: Duration = Duration::from_secs(5);
const MAX_INTERVENTIONS: u32 = 8;
