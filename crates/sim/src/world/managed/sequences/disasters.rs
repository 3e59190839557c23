//! Dispatches the events of the scenario `recovery` and injects its disasters.

use std::time::Duration;

use quorate_node::recovery::Intent;

use crate::cut::Cut;
use crate::liveness::ServiceRule;
use crate::rng::{Rng, Stream};
use crate::world::World;
use crate::world::faults::cut;
use crate::world::managed::recovery::ledger::Contents;
use crate::world::managed::recovery::rules::sole_leader;
use crate::world::managed::recovery::{Disaster, FIRST_STANDBY, RecoveryEvent};
use crate::world::managed::{Checked, HealingMark, letter, machine};

impl World {
    pub(super) fn on_recovery_event(&mut self, event: RecoveryEvent) -> Checked {
        match event {
            RecoveryEvent::Tick => return self.tick_recoveries(),
            RecoveryEvent::Strike(_) if self.env.are_faults_over() => {}
            RecoveryEvent::Strike(disaster) => self.strike_disaster(disaster),
            RecoveryEvent::Copy(host) => {
                self.hosts.host_mut(host).backup = Some(self.hosts.copy_of(&self.cluster, host));
                // If the member is restarted for its backup, the later copies of its peers show that this one is old.
                let is_offline_backup = !self.env.seed().is_multiple_of(8);
                if is_offline_backup && !self.env.are_faults_over() {
                    self.crash(host, Duration::ZERO);
                }
            }
            RecoveryEvent::Report(nonce, host) => {
                let session = self
                    .recoveries
                    .sessions
                    .get_mut(&nonce)
                    .expect("a session ends between surveys");
                return session.collect_report(&self.cluster, &self.hosts, &self.recoveries.revisions, host);
            }
            RecoveryEvent::Surveyed(nonce) => return self.on_surveyed(nonce),
            RecoveryEvent::Deliver(process, _) | RecoveryEvent::Built(process, _)
                if !self.hosts.is_running(process) => {}
            RecoveryEvent::Deliver(process, instruction) => {
                return self.on_instruction(process.host, instruction);
            }
            RecoveryEvent::Built(process, build) => return self.end_build(process.host, &build),
        }
        Ok(())
    }

    fn tick_recoveries(&mut self) -> Checked {
        RecoveryEvent::Tick.after(&mut self.env, TICK);
        self.recoveries
            .check_leaders(&mut self.env, &self.cluster, &self.hosts, &self.backup)?;

        let leader = sole_leader(&self.cluster, &self.hosts);
        let now = self.env.now();
        if self.env.are_faults_over() {
            if let Some(leader) = leader
                && self.recoveries.sessions.is_empty()
            {
                return self.finish_recoveries(leader);
            }
            ServiceRule::RecoveriesConverge.require(now.since(self.env.faults_end()) < LIMIT, || {
                format!(
                    "the members do not form one cluster; the last recovery {}",
                    self.recoveries.last_outcome
                )
            })?;
        } else {
            // A later disaster may strike in the middle of a recovery.
            let is_due = match self.recoveries.struck {
                None if self.begins_with_lost_link() && self.lacks_first_backup() => false,
                None => leader.is_some() && self.admin.says_existing(&self.clients),
                Some(_) if self.recoveries.is_link_lost(&self.env) => false,
                Some(struck) => now.since(struck) > CALM && self.env.managed_rng().below(6) == 0,
            };
            if is_due {
                self.prepare_disaster();
            }
        }

        let is_needed = leader.is_none() || self.recoveries.intent != Intent::Repair;
        let are_away = self.recoveries.away_until.is_some_and(|until| now < until);
        if is_needed && !are_away && self.recoveries.struck.is_some_and(|struck| struck <= now) {
            self.consider_session();
        }
        Ok(())
    }

    fn finish_recoveries(&mut self, leader: usize) -> Checked {
        let last = Contents::of(&mut self.cluster, leader);
        let is_affected = |cluster, entry| self.checker.is_affected_by_rollback(cluster, entry);
        let ledger = &self.recoveries.ledger;
        ledger.check_final_state(self.env.marks_mut(), &last, &is_affected)?;
        self.convergence.end(&mut self.env, HealingMark::Converged);
        Ok(())
    }

    /// [`Disaster::LostLink`] takes most of a run, so it is the first disaster or does not strike.
    fn begins_with_lost_link(&self) -> bool {
        // The second kind of seed has no backup.
        matches!(self.env.seed() % 12, 1 | 3)
    }

    fn lacks_first_backup(&self) -> bool {
        self.backup.exists() && !self.backup.has_restorable_lineage()
    }

    /// Draws a disaster, and lets some members fall behind until it strikes.
    fn prepare_disaster(&mut self) {
        let mut choices = vec![Disaster::QuorumLoss; 3];
        choices.extend([
            Disaster::MissedWrite,
            Disaster::FileCopies,
            Disaster::Partition,
            Disaster::SuspectMember,
        ]);
        if self.backup.has_restorable_lineage() {
            choices.extend([Disaster::TotalLoss, Disaster::BadWrite]);
        }
        if self.admin.has_standbys() {
            choices.extend([Disaster::SiteLoss, Disaster::Maintenance].repeat(2));
        }
        if self.recoveries.struck.is_none() && self.begins_with_lost_link() {
            choices = vec![Disaster::LostLink];
        }
        let rng = &mut self.disaster_rng();
        let disaster = *rng.pick(&choices);
        let delay = rng.span(TICK, Duration::from_secs(3));
        for host in self.admin.listed().clone() {
            if disaster == Disaster::FileCopies {
                RecoveryEvent::Copy(host).after(&mut self.env, rng.span(Duration::ZERO, delay - TICK));
            } else if rng.below(4) == 0 {
                self.isolate_host(host, delay);
            }
        }
        self.recoveries.struck = Some(self.env.now() + delay);
        RecoveryEvent::Strike(disaster).after(&mut self.env, delay);
    }

    fn strike_disaster(&mut self, disaster: Disaster) {
        self.env.note(format!("disaster: {disaster:?}"));
        let rng = &mut self.disaster_rng();
        let mut hosts = Vec::from_iter(self.admin.listed().iter().copied());
        rng.shuffle(&mut hosts);
        let name = letter(hosts[0]).to_owned();
        match disaster {
            Disaster::QuorumLoss => {
                for host in &hosts[..=hosts.len() / 2] {
                    self.lose_host(*host, rng);
                }
            }
            Disaster::MissedWrite => {
                self.isolate_host(hosts[0], SHORT_OUTAGE);
                self.recoveries.lagging = Some(hosts[0]);
            }
            Disaster::PowerFailure(spared) => {
                let quorum = hosts.len() / 2 + 1;
                hosts.retain(|host| *host != spared);
                for (position, host) in hosts.into_iter().enumerate() {
                    if position < quorum {
                        self.lose_host(host, rng);
                    } else {
                        self.crash(host, Duration::ZERO);
                    }
                }
            }
            Disaster::SiteLoss => {
                for host in 0..FIRST_STANDBY {
                    self.lose_host(host, rng);
                }
            }
            Disaster::TotalLoss => {
                for host in hosts {
                    self.replace_disk(host, rng.span(Duration::ZERO, SHORT_OUTAGE));
                }
            }
            Disaster::FileCopies => self.restore_files(&hosts, rng),
            Disaster::Partition => {
                let lasts = rng.span(SHORT_OUTAGE, LONG_PARTITION);
                self.isolate_host(hosts[0], lasts);
                // The side that loses the bucket cannot object to a takeover, or cannot perform one.
                let without_bucket = [&hosts[..0], &hosts[..1], &hosts[1..]];
                for host in *rng.pick(&without_bucket) {
                    self.backup
                        .partition(&self.env, *host, rng.span(SHORT_OUTAGE, lasts));
                }
                self.recoveries.favorite = Some(hosts[0]);
            }
            Disaster::LostLink => {
                self.isolate_host(hosts[0], LONG_PARTITION);
                self.recoveries.favorite = Some(hosts[0]);
                let now = self.env.now();
                self.recoveries.link_returns = Some(self.env.faults_end().min(now + LONG_PARTITION));
                self.recoveries.overrules = rng.coin();
                self.recoveries.quiet_until = (!self.recoveries.overrules).then_some(now + QUIET);
            }
            Disaster::BadWrite => {
                self.recoveries.intent = Intent::PointInTime(format!("{:?}", self.env.now()))
            }
            Disaster::SuspectMember => self.recoveries.intent = Intent::Replace(name),
            Disaster::Maintenance => self.recoveries.intent = Intent::Switchover(name),
        }
    }

    /// Restarts all `hosts` on their file-level copies, or only a majority of them.
    fn restore_files(&mut self, hosts: &[usize], rng: &mut Rng) {
        let (count, mark) = if rng.below(3) == 0 {
            (hosts.len() / 2 + 1, HealingMark::MajorityRestored)
        } else {
            (hosts.len(), HealingMark::FilesRestored)
        };
        self.env.reach_healing(mark);
        self.oracle.note_second_history();
        let (restored, spared) = hosts.split_at(count);
        for host in restored {
            self.replace_disk(*host, rng.span(Duration::ZERO, SHORT_OUTAGE));
        }
        for host in spared {
            self.hosts.host_mut(*host).backup = None;
        }
    }

    fn lose_host(&mut self, host: usize, rng: &mut Rng) {
        let short = rng.span(Duration::ZERO, SHORT_OUTAGE);
        match rng.below(6) {
            0..3 => self.replace_disk(host, short),
            3 => {
                self.crash(host, short);
                self.hosts
                    .damage_directory(&mut self.env, &mut self.cluster, host, short, rng);
            }
            _ => self.crash(host, rng.span(SHORT_OUTAGE, LONG_OUTAGE)),
        }
    }

    /// Restarts a host on its file-level copy, or on an empty disk if none was taken.
    pub(super) fn replace_disk(&mut self, host: usize, down: Duration) {
        self.hosts.trace(&mut self.env, host, || "had its disk replaced");
        self.crash(host, down);
        let disk = self.hosts.host_mut(host).backup.take().unwrap_or_default();
        self.hosts.swap_disk(
            &self.env,
            &mut self.cluster,
            &mut self.checker,
            &mut self.backup,
            host,
            disk,
        );
    }

    pub(super) fn isolate_host(&mut self, host: usize, lasts: Duration) {
        let around = Cut::around(machine(host), &self.cluster.remaining_nodes());
        cut(&mut self.env, &mut self.cluster, around, lasts);
    }

    fn disaster_rng(&mut self) -> Rng {
        Rng::new(self.env.seed(), Stream::Strike(self.env.managed_rng().number()))
    }
}

const TICK: Duration = Duration::from_millis(500);
/// The shortest time between two disasters.
const CALM: Duration = Duration::from_secs(8);
const SHORT_OUTAGE: Duration = Duration::from_secs(2);
const LONG_OUTAGE: Duration = Duration::from_secs(14);
/// Long enough for a recovery, and for both sides to serve for longer than G18 allows.
const LONG_PARTITION: Duration = Duration::from_secs(30);
/// Long enough for an election, a plan and a takeover.
const QUIET: Duration = Duration::from_secs(12);
/// The time after the faults within which repeated recoveries must lead to one cluster.
const LIMIT: Duration = Duration::from_secs(90);
