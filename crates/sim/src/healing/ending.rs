//! The time after the faults: the cluster must reach the wanted members, if need be with the help of a person.
//!
//! The person does only what the documentation asks for: name a survivor when the cluster cannot go on, and delete the
//! data of other clusters.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Backup, Former, Recovery, Wait};
use quorate_raft::{Configuration, EntryId, Index, MemberKind, RoleKind, Stage, Status};

use super::HealingMark;
use super::faults::Askers;
use super::process::Process;
use super::volume::{Condition, Data, Volume};
use super::world::{Checked, Event, World, letter, name_in, name_of};
use crate::liveness::ServiceRule;
use crate::schedule::Time;

#[derive(Default)]
pub(super) struct Ending {
    /// The end of the faults, or the last deed of the person.
    since: Time,
    /// The cluster that could go on when the last effects of the faults had passed.
    intact: Option<ClusterId>,
    /// The index of the wanted members, and the time since which they have been in place.
    healed: Option<(Index, Time)>,
}

impl World {
    pub(super) fn review(&mut self) -> Checked {
        self.schedule.after(Duration::from_secs(1), Event::Review);
        let now = self.now();
        if !self.faults.have_ended {
            self.end_faults();
            self.ending.since = now;
        }
        self.settle_names();
        let waited = now.since(self.ending.since);
        if waited < AFTERMATH {
            return Ok(());
        }
        let subject = self.subject();
        let intact = subject.filter(|cluster| self.can_go_on(*cluster, |host| self.is_found(host)));
        self.ending.intact = self.ending.intact.or(intact);
        if self.clear_other_clusters(subject) || self.ending.intact.is_none() && self.consider_recovery() {
            self.ending.since = now;
            return Ok(());
        }
        let lack = match self.wanted_members() {
            Ok(index) => {
                let same = self.ending.healed.filter(|(known, _)| *known == index);
                let (_, since) = *self.ending.healed.insert(same.unwrap_or((index, now)));
                if now.since(since) >= STEADY {
                    self.end(HealingMark::Healed);
                }
                return ServiceRule::NoTurns
                    .require(waited < LIMIT + STEADY, || "the members keep changing".into());
            }
            Err(lack) => lack,
        };
        self.ending.healed = None;
        // Applicants ask only the listed addresses, so they cannot find a cluster that has no member at any of these.
        let leader = self.leader();
        let is_left_out = |node| {
            leader
                .as_ref()
                .is_some_and(|(_, status)| !status.configuration.is_member(node))
        };
        let is_member = |host: usize| {
            let member = self
                .member(host)
                .filter(|member| !is_left_out(member.node.view().id));
            member.is_some_and(|member| Some(member.cluster) == intact)
        };
        let is_expected = |host: usize| matches!(&self.hosts[host].process, Process::Applying(it) if matches!(it.said, Some(Wait::Expected(_))));
        let has_data = intact.is_some() || self.listed_hosts().any(is_expected);
        if has_data && waited >= LIMIT / 2 && !self.listed_hosts().any(is_member) {
            self.end(HealingMark::DataUnlisted);
            return Ok(());
        }
        // Twins that must both vote cannot always find each other, since they have one address.
        let needs_both = self
            .faults
            .twins
            .iter()
            .any(|(name, (twin, _))| !self.is_found(*name) && !self.is_found(*twin));
        if needs_both && waited >= LIMIT {
            self.end(HealingMark::DataUnlisted);
            return Ok(());
        }
        if self.ending.intact.is_none() && waited >= LIMIT / 2 && self.needs_backup(subject) {
            self.end(HealingMark::Waiting);
            return Ok(());
        }
        ServiceRule::MembersHeal.require(waited < LIMIT, || format!("after {waited:?}, {lack}"))
    }

    /// Lets each name lead to one process at all hosts: to the one that votes, or else to that with the newer log.
    ///
    /// A change of the members can need both twins. Then the names lead to both until there is a leader.
    fn settle_names(&mut self) {
        let (subject, has_leader) = (self.subject(), self.leader().is_some());
        let sound = |host: usize| {
            let data = self.hosts[host].volume.data.as_ref();
            data.filter(|data| Some(data.cluster) == subject && data.condition == Condition::Sound)
        };
        let newest = (0..self.hosts.len())
            .filter_map(sound)
            .max_by_key(|data| data.last());
        let votes = |data: &Data| newest.is_some_and(|newest| newest.members().voters().contains(&data.node));
        let rank = |host: usize| sound(host).map(|data| (votes(data), data.last()));
        for (name, (twin, askers)) in &mut self.faults.twins {
            *askers = Askers::These(if rank(*twin) > rank(*name) { u64::MAX } else { 0 });
        }
        let needs_both = |cluster| {
            self.can_go_on(cluster, |_| true) && !self.can_go_on(cluster, |host| self.is_found(host))
        };
        if !has_leader && subject.is_some_and(needs_both) {
            self.faults
                .twins
                .values_mut()
                .for_each(|(_, askers)| *askers = Askers::AnySometimes);
        }
    }

    /// True if the name of a host leads to it, at all hosts.
    fn is_found(&self, host: usize) -> bool {
        match self.faults.twins.get(&self.hosts[host].name) {
            None => true,
            Some((twin, Askers::These(0))) => host != *twin,
            Some((twin, Askers::These(u64::MAX))) => host == *twin,
            Some(_) => false,
        }
    }

    /// The hosts to which the newest list leads.
    fn listed_hosts(&self) -> impl Iterator<Item = usize> {
        (0..self.hosts.len())
            .filter(|host| self.is_found(*host) && self.faults.listed.contains(&self.hosts[*host].name))
    }

    /// The newest cluster of which there is any data.
    fn subject(&self) -> Option<ClusterId> {
        let mut clusters = self.ledger.clusters.iter().map(|history| history.id);
        clusters.rfind(|cluster| {
            self.hosts
                .iter()
                .flat_map(|host| host.volume.all())
                .any(|data| data.cluster == *cluster)
        })
    }

    /// The running, listed member with the newest log of a cluster, and the end of that log.
    fn survivor(&self, cluster: ClusterId) -> Option<(EntryId, usize)> {
        let last = |host: usize| {
            let data = self.member(host).and(self.hosts[host].volume.data.as_ref())?;
            let is_usable = data.condition == Condition::Sound && data.kind == MemberKind::Full;
            (is_usable && data.cluster == cluster && !data.entries.is_empty()).then(|| (data.last(), host))
        };
        self.listed_hosts().filter_map(last).max()
    }

    /// Copies the line from the log of the survivor into the list, if the cluster cannot go on. True if the list changes.
    pub(super) fn consider_recovery(&mut self) -> bool {
        let is_lost = |cluster: &ClusterId| !self.can_go_on(*cluster, |_| true) && self.leader().is_none();
        let lost = self.subject().filter(is_lost);
        let Some((cluster, (last, host))) = lost.and_then(|cluster| Some((cluster, self.survivor(cluster)?)))
        else {
            return false;
        };
        let name = self.hosts[host].name;
        let line = Recovery::new(letter(name), cluster, last);
        // While lists are late and names are divided, a second line or a twin could make a second survivor.
        let named = self
            .faults
            .recovery
            .as_ref()
            .filter(|named| named.cluster == cluster);
        let is_rash = !self.faults.have_ended && (named.is_some() || self.faults.twins.contains_key(&name));
        let is_named = named.is_some_and(|named| {
            let is_ready = |host: usize| {
                self.member(host)
                    .is_some_and(|member| member.node.view().last == named.last)
            };
            self.listed_hosts()
                .any(|host| self.hosts[host].name == name_in(&named.survivor) && is_ready(host))
        });
        if is_rash
            || is_named
            || self
                .member(host)
                .is_none_or(|member| member.halted_at != Some(last))
        {
            return false;
        }
        let runs = |node| {
            (0..self.hosts.len())
                .filter_map(|host| self.member(host))
                .any(|member| member.node.view().id == node)
        };
        if self.hosts[host]
            .volume
            .data
            .as_ref()
            .is_some_and(|data| data.members().has_quorum(runs))
        {
            self.reach(HealingMark::WitnessAhead);
        }
        self.faults.recovery = Some(line);
        self.publish(if self.faults.have_ended {
            Duration::ZERO
        } else {
            self.profile.strike_lasts
        });
        true
    }

    /// Empties the volumes with data of a cluster that is gone, unless the list names that one. True if there were any.
    fn clear_other_clusters(&mut self, subject: Option<ClusterId>) -> bool {
        let Some(intact) = self
            .ending
            .intact
            .or(subject.filter(|cluster| self.survivor(*cluster).is_some()))
        else {
            return false;
        };
        let recovered = self.faults.list().recovery().map(|recovery| recovery.cluster);
        let is_other = |host: &usize| matches!(self.hosts[*host].volume.former(), Former::Cluster(it) if it != intact && Some(it) != recovered);
        let others: Vec<usize> = self.listed_hosts().filter(is_other).collect();
        for host in &others {
            self.note(*host, || "is emptied, because its data is of another cluster");
            self.crash(*host, Duration::ZERO);
            self.hosts[*host].volume = Volume::default();
        }
        !others.is_empty()
    }

    /// True if there has been a cluster, no survivor can be named for it, and no restore may begin by itself.
    fn needs_backup(&self, subject: Option<ClusterId>) -> bool {
        let are_listed = |members: &Configuration| {
            let mut names = members.voters().iter().map(|node| name_of(members, *node));
            !members.is_unknown() && names.all(|name| self.faults.listed.contains(&name))
        };
        let has_past = |host: usize| {
            let Volume { data, aside } = &self.hosts[host].volume;
            // A first member that runs and has no entry must give way to a new cluster, once the others answer.
            let is_blank = |data: &Data| {
                data.condition == Condition::Sound && data.entries.is_empty() && are_listed(data.members())
            };
            let runs = self.member(host).is_some();
            !aside.is_empty() || data.as_ref().is_some_and(|data| !(runs && is_blank(data)))
        };
        let has_survivor = subject.and_then(|cluster| self.survivor(cluster)).is_some();
        let is_forbidden = match self.bucket.contents() {
            Backup::Restorable => false,
            Backup::Kept => true,
            Backup::Absent | Backup::Unknown(_) => self.says_existing(),
        };
        !has_survivor && (is_forbidden || self.listed_hosts().any(has_past))
    }

    /// The status of the leader with the highest term.
    fn leader(&self) -> Option<(ClusterId, Status)> {
        let members = (0..self.hosts.len()).filter_map(|host| self.member(host));
        let leaders = members.filter(|member| member.node.view().role == RoleKind::Leader);
        let leader = leaders.max_by_key(|member| member.node.view().term)?;
        Some((leader.cluster, leader.node.status()))
    }

    /// The index of the configuration if the wanted members vote and have all acknowledged writes, or else what lacks.
    fn wanted_members(&self) -> Result<Index, String> {
        let (cluster, status) = self.leader().ok_or("there is no leader")?;
        let members = &status.configuration;
        let names: BTreeSet<usize> = members
            .voters()
            .iter()
            .map(|node| name_of(members, *node))
            .collect();
        let is_settled =
            matches!(members.stage(), Stage::Settled) && status.configuration_index <= status.commit_index;
        if !is_settled || names != self.faults.listed || members.members().len() != names.len() {
            return Err(format!("the members are {members}"));
        }
        let acknowledged = &self.ledger.of(cluster).acknowledged;
        // The last write may still be on its way.
        let earlier = &acknowledged[..acknowledged.len().saturating_sub(1)];
        for node in members.voters() {
            let host = &self.hosts[self.ledger.drawn_by[node]];
            let is_running = matches!(&host.process, Process::Member(member) if member.node.view().leader == Some(status.id));
            let has_writes = |data: &Data| {
                data.kind == MemberKind::Witness || earlier.iter().all(|write| data.has_command(*write))
            };
            let is_whole = host
                .volume
                .data
                .as_ref()
                .is_some_and(|data| data.node == *node && has_writes(data));
            if !is_running || !is_whole {
                return Err(format!(
                    "{} ({node}) does not follow, or lacks acknowledged writes",
                    letter(host.name)
                ));
            }
            if host.volume.aside.iter().any(|data| data.cluster == cluster) {
                return Err(format!("{} still keeps old data", letter(host.name)));
            }
        }
        Ok(status.configuration_index)
    }
}

/// The time in which late packets arrive, and leaders notice who is gone.
const AFTERMATH: Duration = Duration::from_secs(3);
/// The time within which the cluster must have the wanted members.
const LIMIT: Duration = Duration::from_secs(40);
/// The time for which it must then keep them, which is longer than a keeper's patience.
const STEADY: Duration = Duration::from_secs(6);
