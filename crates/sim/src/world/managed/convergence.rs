//! The time after the faults: the cluster must reach the wanted members, if need be with the help of a person.
//!
//! The person does only what the logs ask for: name a survivor when the cluster cannot go on, take back a line or a list
//! that has turned out wrong, and choose one of two clusters.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Backup, Blocker, Next, Recovery, Wait};
use quorate_node::storage::KnownPeers;
use quorate_raft::{EntryId, Index, MemberKind, RoleKind, Stage, Status};
use quorate_wal::Folder;

use super::admin::Askers;
use super::checker::is_true_context;
use super::checker::replacement::is_unstable;
use super::hosts::volume::{Condition, Data};
use super::{Checked, Event, HealingMark, letter, machine, name_in, name_of};
use crate::liveness::ServiceRule;
use crate::schedule::Time;
use crate::server::Death;
use crate::world::World;

#[derive(Default)]
pub(super) struct Ending {
    /// The end of the faults, or the last deed of the person.
    pub(super) since: Time,
    /// The cluster that could go on when the last effects of the faults had passed.
    intact: Option<ClusterId>,
    /// The last time since then at which it had a leader.
    led: Option<Time>,
    /// The index of the wanted members, and the time since which they have been in place.
    healed: Option<(Index, Time)>,
    /// That time, once they have been in place for long enough. Only the backup may still have to catch up.
    whole: Option<Time>,
    /// The number of the person's deeds.
    deeds: u32,
    /// True once the operator has tried a manual change.
    has_tried_change: bool,
}

impl World {
    pub(super) fn review(&mut self) -> Checked {
        self.later(Duration::from_secs(1), Event::Review);
        self.settle_names();
        if let Some(since) = self.managed.ending.whole {
            return self.await_backup(since);
        }
        let (now, subject) = (self.now(), self.subject());
        let waited = now.since(self.managed.ending.since);
        if waited < AFTERMATH {
            return Ok(());
        }
        let intact = subject.filter(|cluster| self.can_go_on(*cluster, |host| self.is_found(host)));
        self.managed.ending.intact = self.managed.ending.intact.or(intact);
        let led = self.managed.ending.led;
        let has_stopped = led.is_some_and(|led| now.since(led) > ELECTION) && self.subject_leader().is_none();
        if self.clear_other_clusters(subject)
            || self.managed.ending.intact.is_none() && self.consider_recovery()
            || has_stopped && self.take_back_line(subject)
            || waited >= LIMIT / 2
                && (self.take_back_line(subject)
                    || self.take_back_list(intact)
                    || intact.is_none() && self.stop_callers())
        {
            let deeds = self.managed.ending.deeds + 1;
            self.managed.ending = Ending {
                since: now,
                deeds,
                intact: self.managed.ending.intact,
                ..Ending::default()
            };
            return ServiceRule::MembersHeal.require(deeds <= MOST_DEEDS, || {
                "the cluster did not recover despite repeated operator intervention".into()
            });
        }
        let (has_leader, ending) = (self.subject_leader().is_some(), &mut self.managed.ending);
        ending.led = ending.led.filter(|_| !has_leader).or(has_leader.then_some(now));
        let without = ending.led.map_or(Duration::ZERO, |led| now.since(led));
        ServiceRule::RepairsStopNobody.require(without <= ELECTION || intact.is_none(), || {
            format!("the cluster has had no leader for {without:?}")
        })?;
        let lack = match self.wanted_members() {
            Ok(index) => {
                let healed = &mut self.managed.ending.healed;
                healed.take_if(|(known, _)| *known != index);
                let since = healed.get_or_insert((index, now)).1;
                if now.since(since) >= STEADY {
                    self.on_steady(since)?;
                }
                return ServiceRule::NoTurns.require(waited <= LIMIT + STEADY, || {
                    "cluster membership did not stabilize in time".into()
                });
            }
            Err(lack) => lack,
        };
        self.managed.ending.healed = None;
        self.note(format!("cluster has not recovered yet: {lack}"));
        if self.managed.ending.intact.is_none() && waited >= LIMIT / 2 && self.needs_backup(subject)? {
            self.end(HealingMark::Waiting);
        } else {
            ServiceRule::MembersHeal.require(waited < LIMIT, || {
                format!("the cluster did not recover within {waited:?}: {lack}")
            })?;
        }
        Ok(())
    }

    /// The wanted members have been in place for long enough. Some runs go on with a manual change.
    fn on_steady(&mut self, since: Time) -> Checked {
        let tries_change = is_unstable(self.seed, self.scenario) && !self.managed.ending.has_tried_change;
        if tries_change && let Some((_, leader)) = self.subject_leader() {
            self.managed.ending.has_tried_change = true;
            self.managed.ending.since = self.now();
            return self.change_by_hand(&leader);
        }
        self.managed.ending.whole = Some(since);
        self.await_backup(since)
    }

    fn await_backup(&mut self, since: Time) -> Checked {
        let leader = self
            .subject_leader()
            .map(|(_, it)| self.managed.ledger.drawn_by[&it.id]);
        match leader {
            Some(leader) if self.is_backup_whole(leader, since)? => {
                // A full copy that is being written keeps old segments.
                self.everyone()
                    .into_iter()
                    .for_each(|node| self.end_backup(node, Death::Stopped));
                self.audit_keyspaces(self.listed_hosts().map(machine).collect())?;
                self.end(HealingMark::Healed);
            }
            Some(_) => {}
            None => self.managed.ending.whole = None,
        }
        Ok(())
    }

    /// Lets each name lead to one process at all hosts: to the one that votes, or else to that with the newer log.
    ///
    /// A change of the members can need both twins. Then the names lead to both until there is a leader.
    fn settle_names(&mut self) {
        let subject = self.subject();
        let sound = |host: usize| {
            self.data(host)
                .filter(|data| Some(data.cluster) == subject && data.condition == Condition::Sound)
        };
        let newest = self.hosts().filter_map(sound).max_by_key(|data| data.last);
        let votes = |data: &Data| newest.is_some_and(|newest| newest.members.voters().contains(&data.node));
        let rank = |host: usize| sound(host).map(|data| (votes(data), data.last));
        let mut twins = self.managed.person.twins.clone();
        for (name, (twin, askers)) in &mut twins {
            *askers = Askers::These(if rank(*twin) > rank(*name) { u64::MAX } else { 0 });
        }
        self.managed.person.twins = twins;
        let needs_both = |cluster| {
            self.can_go_on(cluster, |_| true) && !self.can_go_on(cluster, |host| self.is_found(host))
        };
        if self.subject_leader().is_none() && subject.is_some_and(needs_both) {
            for (_, askers) in self.managed.person.twins.values_mut() {
                *askers = Askers::AnySometimes;
            }
        }
    }

    /// True if the name of a host leads to it, at all hosts.
    fn is_found(&self, host: usize) -> bool {
        match self.managed.person.twins.get(&self.host(host).name) {
            None => true,
            Some((twin, Askers::These(0))) => host != *twin,
            Some((twin, Askers::These(u64::MAX))) => host == *twin,
            Some(_) => false,
        }
    }

    /// The hosts to which the newest list leads.
    fn listed_hosts(&self) -> impl Iterator<Item = usize> {
        self.hosts().filter(|host| {
            self.is_found(*host) && self.managed.person.listed.contains(&self.host(*host).name)
        })
    }

    /// The newest cluster that can go on, or else the newest of which there is any data.
    fn subject(&self) -> Option<ClusterId> {
        let clusters = || self.managed.ledger.clusters.iter().map(|history| history.id);
        let has_data = |cluster: &ClusterId| {
            self.hosts()
                .flat_map(|host| self.host(host).volume.all())
                .any(|data| data.cluster == *cluster)
        };
        // The members of a cluster give it up while their line's survivor runs in another one.
        let line = self.managed.person.recovery.as_ref();
        let is_ended = |cluster: ClusterId| {
            let survivor = line.filter(|it| it.cluster == cluster).map(|it| &*it.survivor);
            let is_named = |host: usize| Some(letter(self.host(host).name)) == survivor;
            let is_beyond = |host: usize| self.cluster_of(host).is_some_and(|it| it != cluster);
            self.listed_hosts().any(|host| is_named(host) && is_beyond(host))
        };
        clusters()
            .rfind(|cluster| self.can_go_on(*cluster, |_| true) && !is_ended(*cluster))
            .or(clusters().rfind(has_data))
    }

    /// The running, listed member with the newest log of a cluster, and the end of that log.
    fn survivor(&self, cluster: ClusterId) -> Option<(EntryId, usize)> {
        let last = |host: usize| {
            let data = self.node(host).and(self.data(host))?;
            let is_usable = data.condition == Condition::Sound && data.kind == MemberKind::Full;
            (is_usable && data.cluster == cluster && data.last != EntryId::ZERO).then_some((data.last, host))
        };
        self.listed_hosts().filter_map(last).max()
    }

    /// True if the survivor in a line is making a new cluster, or runs with the log that the line names.
    fn is_at_work(&self, line: &Recovery) -> bool {
        let is_ready = |host: usize| self.node(host).is_some_and(|node| node.view().last == line.last);
        let mut named = self
            .listed_hosts()
            .filter(|host| self.host(*host).name == name_in(&line.survivor));
        line.last != EntryId::ZERO
            && named.any(|host| is_ready(host) || matches!(self.host(host).next, Some(Next::Recover(_))))
    }

    /// Copies the line from the log of the survivor into the list, if the cluster cannot go on. True if the list changes.
    pub(super) fn consider_recovery(&mut self) -> bool {
        let is_lost =
            |cluster: &ClusterId| !self.can_go_on(*cluster, |_| true) && self.subject_leader().is_none();
        let lost = self.subject().filter(is_lost);
        let Some((cluster, (last, host))) = lost.and_then(|cluster| Some((cluster, self.survivor(cluster)?)))
        else {
            return false;
        };
        let (own, person, are_over) = (self.host(host), &self.managed.person, self.are_faults_over());
        // While lists are late, names divided and disks away, a second line or a twin could make a second survivor.
        let named = person.recovery.as_ref().filter(|named| named.cluster == cluster);
        let is_away = self.hosts().any(|it| self.host(it).unmounted.is_some());
        let is_rash = !are_over && (named.is_some() || is_away || person.twins.contains_key(&own.name));
        let has_logged = self.peers(host).is_some_and(|it| it.halted_at == Some(last));
        if is_rash || !has_logged || named.is_some_and(|line| self.is_at_work(line)) {
            return false;
        }
        let line = Recovery::new(letter(own.name), cluster, last);
        let has_quorum = |data: &Data| data.members.has_quorum(|node| self.runs(node));
        if self.data(host).is_some_and(has_quorum) {
            self.reach(HealingMark::WitnessAhead);
        }
        self.managed.person.recovery = Some(line);
        self.publish(if are_over {
            Duration::ZERO
        } else {
            self.profile.strike_lasts
        });
        true
    }

    /// Deletes a line whose survivor has lost its data, and for which the others wait. True if there was one.
    fn take_back_line(&mut self, subject: Option<ClusterId>) -> bool {
        let is_held = |host: usize| matches!(self.blocker(host), Some(Blocker::RecoveryLine(_)));
        let named = self.managed.person.recovery.as_ref();
        let line = named.filter(|line| Some(line.cluster) == subject);
        let is_survivor = |host: usize, line: &Recovery| {
            let is_usable = |data: &Data| data.cluster == line.cluster && data.condition < Condition::Refused;
            self.host(host).name == name_in(&line.survivor) && self.data(host).is_some_and(is_usable)
        };
        let is_vain = line.is_some_and(|line| !self.listed_hosts().any(|host| is_survivor(host, line)))
            && self.hosts().any(is_held);
        if is_vain {
            self.managed.person.recovery = None;
            self.publish(Duration::ZERO);
        }
        is_vain
    }

    /// Lists the members of a cluster again if the list leads to none of them: joiners ask only listed addresses.
    fn take_back_list(&mut self, intact: Option<ClusterId>) -> bool {
        let with_data = self.hosts().filter_map(|host| self.data(host));
        let newest = with_data
            .filter(|data| Some(data.cluster) == intact && data.condition == Condition::Sound)
            .max_by_key(|data| data.last);
        let Some(members) = newest.map(|data| data.members.clone()) else {
            return false;
        };
        let is_member = |host: usize| {
            self.cluster_of(host) == intact
                && self.node(host).is_some_and(|it| members.is_member(it.view().id))
        };
        if self.listed_hosts().any(is_member) {
            return false;
        }
        let listed = &mut self.managed.person.listed;
        listed.extend(members.members().into_iter().map(|node| name_of(&members, node)));
        if listed.len() == 2 {
            listed.extend(0..3);
        }
        self.reach(HealingMark::ListTakenBack);
        self.publish(Duration::ZERO);
        true
    }

    /// Gives up the unlisted remains of a lost cluster, if their calls keep the listed ones waiting. True if they do.
    fn stop_callers(&mut self) -> bool {
        let listed = Vec::from_iter(self.listed_hosts());
        let is_expected = listed
            .iter()
            .any(|host| matches!(self.blocker(*host), Some(Blocker::Joining(_, Wait::Expected(_)))));
        let callers = self
            .hosts()
            .filter(|host| is_expected && !listed.contains(host) && self.node(*host).is_some());
        let dials_listed = |host: &usize| {
            let peers = &self.host(*host).peers;
            let mut contacts = peers.iter().flat_map(|it| it.roster.contacts().values());
            contacts.any(|it| self.managed.person.listed.contains(&name_in(&it.address)))
        };
        let callers = Vec::from_iter(callers.filter(dials_listed));
        callers.iter().for_each(|host| self.empty(*host));
        !callers.is_empty()
    }

    /// The reason for waiting that a process reports in its log and its readiness status.
    fn blocker(&self, host: usize) -> Option<Blocker<'_>> {
        let own = self.host(host);
        own.lifecycle.as_ref()?.blocker(&own.list)
    }

    fn empty(&mut self, host: usize) {
        self.tell(host, || "was wiped because its data belongs to another cluster");
        self.crash(host, Duration::ZERO);
        self.swap_disk(host, Default::default());
    }

    /// Empties the disks with data of other clusters than the chosen one, once health reports any. True if there were some.
    fn clear_other_clusters(&mut self, subject: Option<ClusterId>) -> bool {
        let recoverable = subject.filter(|cluster| self.survivor(*cluster).is_some());
        let Some(chosen) = self.managed.ending.intact.or(recoverable) else {
            return false;
        };
        let recovered = self.managed.person.list().recovery().map(|line| line.cluster);
        let reports = |host: usize| {
            let peers = self.peers(host);
            peers.is_some_and(|it| it.reports_other_cluster)
                || matches!(self.blocker(host), Some(Blocker::Recovered(..)))
        };
        let is_other = |host: &usize| {
            let newest = self.host(*host).volume.all().next_back();
            let goes_on = self.node(*host).is_some_and(|node| node.view().leader.is_some()) || reports(*host);
            newest.is_some_and(|data| data.cluster != chosen && (Some(data.cluster) != recovered || goes_on))
        };
        let is_reported = self.hosts().any(reports);
        let others = Vec::from_iter(self.hosts().filter(|host| is_reported && is_other(host)));
        for host in &others {
            self.reach(HealingMark::HistoryChosen);
            self.empty(*host);
        }
        !others.is_empty()
    }

    /// True if there has been a cluster, no survivor can be named for it, and no restore may begin by itself.
    fn needs_backup(&mut self, subject: Option<ClusterId>) -> Checked<bool> {
        let is_forbidden = match self.filled_since() {
            Some(_) => self.managed.bucket.with_data == Backup::Kept || !self.is_restorable()?,
            None => self.says_existing(),
        };
        // A first member that runs and has no entry must give way to a new cluster, once the others answer.
        let is_blank = |data: &Data| {
            let members = &data.members;
            let mut names = members.voters().iter().map(|node| name_of(members, *node));
            let are_listed =
                !data.members.is_unknown() && names.all(|name| self.managed.person.listed.contains(&name));
            data.condition == Condition::Sound
                && data.last == EntryId::ZERO
                && are_listed
                && self.runs(data.node)
        };
        let has_past = |host: usize| !self.host(host).volume.all().all(is_blank);
        let has_survivor = subject.and_then(|cluster| self.survivor(cluster)).is_some();
        Ok(!has_survivor && (is_forbidden || self.listed_hosts().any(has_past)))
    }

    /// The status of the subject's leader with the highest term.
    fn subject_leader(&self) -> Option<(ClusterId, Status)> {
        let cluster = self.subject()?;
        let members = self
            .hosts()
            .filter(|host| self.cluster_of(*host) == Some(cluster));
        let leaders = members
            .filter_map(|host| self.node(host))
            .filter(|node| node.role() == RoleKind::Leader);
        Some((
            cluster,
            leaders.max_by_key(|node| node.view().term)?.driver.status(),
        ))
    }

    /// The index of the last change if the wanted members vote and have all acknowledged writes, or else what lacks.
    pub(super) fn wanted_members(&self) -> Result<Index, String> {
        let (cluster, status) = self.subject_leader().ok_or("there is no leader")?;
        let (members, ledger) = (&status.configuration, &self.managed.ledger);
        let names = BTreeSet::from_iter(members.voters().iter().map(|node| name_of(members, *node)));
        let is_settled =
            matches!(members.stage(), Stage::Settled) && status.configuration_index <= status.commit_index;
        if !is_settled || names != self.managed.person.listed || members.members().len() != names.len() {
            return Err(format!(
                "membership is still changing or does not match the members file: {members}"
            ));
        }
        // The last write may still be on its way.
        let acknowledged = &ledger.of(cluster).acknowledged;
        let write = acknowledged.iter().nth_back(1).copied().unwrap_or_default();
        for node in members.voters() {
            let context = MemberContext::of(&members.info(*node));
            if !is_true_context(&context) {
                return Err(format!(
                    "{node} is registered with an incorrect name or address: {context:?}"
                ));
            }
            let host = ledger.drawn_by[node];
            let is_whole = self.node(host).is_some_and(|it| {
                (it.view().id, it.view().leader) == (*node, Some(status.id))
                    && it.apply.applier.applied().index >= write.index
            });
            if !is_whole {
                return Err(format!(
                    "{} (member ID {node}) is not following the leader or is missing acknowledged writes",
                    machine(host)
                ));
            }
            // Data with a damaged identity stays unless its peers show whose it is.
            let has_met_member = |data: &Data| {
                let disk = self.servers[&machine(host)].shared_disk();
                let folder = Folder::of(&disk, data.path.clone().unwrap_or_default());
                let nodes = members.members();
                KnownPeers::open(folder, "")
                    .is_ok_and(|peers| nodes.iter().any(|it| peers.incarnation_of(*it).is_some()))
            };
            let is_spare = |data: &Data| {
                data.cluster == cluster && (data.condition != Condition::Nameless || has_met_member(data))
            };
            if self.host(host).volume.aside().any(is_spare) {
                return Err(format!(
                    "{} has not deleted the old data in the `set-aside` subdirectory of its data directory",
                    machine(host)
                ));
            }
        }
        Ok(ledger.of(cluster).changed)
    }
}

/// The time in which late packets arrive, and leaders notice who is gone.
const AFTERMATH: Duration = Duration::from_secs(3);
/// The time within which the cluster must have the wanted members.
const LIMIT: Duration = Duration::from_secs(30);
/// The time for which it must then keep them, which is longer than a reconciler's timeout.
const STEADY: Duration = Duration::from_secs(6);
/// The time in which a leader that has left is replaced.
const ELECTION: Duration = Duration::from_secs(5);
const MOST_DEEDS: u32 = 8;
