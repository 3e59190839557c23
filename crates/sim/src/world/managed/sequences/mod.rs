//! The course of a managed run: its start, its events, and the reviews after the faults.

mod disasters;
mod faults;
mod handshake;
mod participant;
mod process;
mod rebuild;
mod recover;
mod relatives;
mod restore;
mod rollback;

use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Backup, Blocker};
use quorate_node::startup::Conflict;
use quorate_node::storage::SET_ASIDE;
use quorate_raft::Status;
use quorate_wal::Disk;

use super::admin::manual_changes::draw_manual_change;
use super::convergence::{AFTERMATH, LIMIT, STEADY, has_listed_data, wanted_members};
use super::profile::TICK;
use super::recovery::RecoveryEvent;
use super::{Checked, Event, HealingMark, Local, machine};
use crate::exemption::Exemption;
use crate::invariant::Violation;
use crate::liveness::ServiceRule;
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::Death;
use crate::world::World;

impl World {
    pub(in crate::world) fn on_managed(&mut self, event: Event) -> Checked {
        self.checker.take_deferred()?;
        match event {
            Event::At(host, turn, _) if self.hosts.host(host).turn != turn => {}
            Event::At(host, ..) if !self.cluster.pause_of(&self.env, machine(host)).is_zero() => self
                .env
                .later(self.cluster.pause_of(&self.env, machine(host)), event),
            Event::At(host, _, Local::Step) => return self.step(host),
            Event::At(host, _, Local::Ask) => self.ask(host),
            Event::At(host, _, Local::Question(address)) => {
                self.hosts
                    .on_question(&mut self.env, &self.cluster, &self.admin, host, address)
            }
            Event::At(host, _, Local::Decide) => return self.decide(host),
            Event::At(host, _, Local::Archive) => return self.archive(host),
            Event::SwapBack => self.backup.swap_back(&mut self.env),
            Event::SetClock(host, by, direction) => {
                self.cluster.server_mut(machine(host)).clock.set(by, direction)
            }
            Event::List(host, edition, list) => self.on_list(host, edition, list),
            Event::Ambush(_) | Event::Silence(..) | Event::RollBack if self.env.are_faults_over() => {}
            Event::RollBack => self.roll_back(),
            Event::Silence(host, lasts) => self.crash(host, lasts),
            Event::Ambush(host) => return self.strike_near(Some(machine(host))),
            Event::Undo(host) => return self.undo(host),
            Event::Recovery(event) => return self.on_recovery_event(*event),
            Event::Review => return self.review(),
        }
        Ok(())
    }

    /// Starts the listed processes in a random order.
    pub(in crate::world) fn begin_managed(&mut self) -> Checked {
        let nodes = self.cluster.servers().len();

        self.admin.draw_setup(&self.env, &mut self.injector, nodes);
        let spread = Duration::from_millis(*self.injector.rng().pick(&[100, 1_000, 6_000]));
        self.clients.set_retry_delay(TICK);
        for name in 0..self.admin.names() {
            self.hosts
                .add_host(&self.env, &mut self.cluster, &self.admin, &mut self.backup, name);
        }
        for host in 0..nodes {
            let delay = self.injector.rng().span(Duration::ZERO, spread);
            self.hosts
                .switch_on(&mut self.env, &mut self.cluster, &mut self.clients, host, delay);
        }
        if self.env.scenario() == Scenario::Recovery {
            RecoveryEvent::Tick.after(&mut self.env, Duration::ZERO);
            return Ok(());
        }
        // A second process or another list may be there before any cluster is.
        if self.injector.rng().coin() {
            self.strike_near(None)
        } else {
            Ok(())
        }
    }

    /// Undoes all mistakes, and ends all faults but the twins, which go on running.
    pub(in crate::world) fn undo_mistakes(&mut self) -> Checked {
        for server in self.cluster.servers() {
            server.disk.clear_faults();
        }
        if self.env.scenario() == Scenario::Recovery {
            self.backup.mend_bucket(&mut self.env);
            return Ok(());
        }
        for host in 0..self.hosts.count() {
            self.undo(host)?;
        }
        self.backup.mend_bucket(&mut self.env);
        self.admin.publish(&mut self.env, &self.hosts, Duration::ZERO);
        self.review.begin_reviews(&mut self.env);
        Ok(())
    }

    fn review(&mut self) -> Checked {
        self.env.later(Duration::from_secs(1), Event::Review);
        self.admin
            .settle_names(&self.env, &self.cluster, &self.hosts, &self.checker);
        if let Some(since) = self.review.whole_since() {
            return self.await_backup(since);
        }

        let subject = self
            .admin
            .subject(&self.env, &self.cluster, &self.hosts, &self.checker);
        let waited = self.review.waited(&self.env);
        if waited < AFTERMATH {
            return Ok(());
        }
        let intact = subject.filter(|cluster| {
            !self.checker.is_replaced(*cluster)
                && !self.backup.shows_replacement_of(*cluster)
                && self.hosts.can_go_on(&self.env, &self.cluster, *cluster, |host| {
                    self.admin.is_found(&self.hosts, host)
                })
        });
        self.review.note_intact(intact);
        if self.intervene(subject, intact)? {
            return self.review.note_intervention(&self.env);
        }
        self.review.check_leader(
            &self.env,
            &self.cluster,
            &self.hosts,
            &self.admin,
            &self.checker,
            intact,
        )?;
        let lack = match wanted_members(&self.env, &self.cluster, &self.hosts, &self.admin, &self.checker) {
            Ok(index) => {
                if let Some(since) = self.review.note_healed(&self.env, index) {
                    self.on_steady(since)?;
                }
                return ServiceRule::NoTurns.require(waited <= LIMIT + STEADY, || {
                    "cluster membership did not stabilize in time".into()
                });
            }
            Err(lack) => lack,
        };
        self.review.note_unhealed(&mut self.env, &lack);
        if self.review.intact().is_none() && waited >= LIMIT / 2 && self.needs_backup(subject)? {
            self.convergence.end(&mut self.env, HealingMark::Waiting);
        } else {
            ServiceRule::MembersHeal.require(waited < LIMIT, || {
                format!("the cluster did not recover within {waited:?}: {lack}")
            })?;
        }
        Ok(())
    }

    /// Lets the operator make the first intervention that applies. Returns true if there was one.
    fn intervene(&mut self, subject: Option<ClusterId>, intact: Option<ClusterId>) -> Checked<bool> {
        let is_replaced = self.hosts.hosts().any(|host| self.is_succeeded(host));
        if self.accept_mounted_volumes()
            || (is_replaced && self.choose_backup())
            || self.retry_refused_restore()
            || self.clear_other_clusters(subject)
        {
            return Ok(true);
        }
        if self.review.intact().is_none() && self.rebuild_lost_cluster()? {
            return Ok(true);
        }

        // The cluster gets half of the time limit to heal without the remaining interventions.
        if self.review.waited(&self.env) < LIMIT / 2 {
            return Ok(false);
        }
        Ok(self.choose_backup()
            || self.replace_foreign_backup()
            || self
                .admin
                .take_back_list(&mut self.env, &self.cluster, &self.hosts, intact)
            || (intact.is_none() && self.stop_callers()))
    }

    /// The wanted members have been in place for long enough. Some runs go on with a manual change.
    fn on_steady(&mut self, since: Time) -> Checked {
        if self.review.is_manual_change_due(&self.env)
            && let Some((_, leader)) =
                self.admin
                    .subject_leader(&self.env, &self.cluster, &self.hosts, &self.checker)
        {
            self.review.begin_manual_change(&self.env);
            return self.change_by_hand(&leader);
        }
        self.review.set_whole_since(Some(since));
        self.await_backup(since)
    }

    /// Requests a manual change, which G16 forbids the leader to undo. If it is refused, renames a member instead.
    fn change_by_hand(&mut self, leader: &Status) -> Checked {
        let host = self.checker.drawn_by()[&leader.id];
        let target = draw_manual_change(&mut self.env, &self.hosts, &mut self.checker, host, leader);
        self.propose_members(host, leader, target)
    }

    fn await_backup(&mut self, since: Time) -> Checked {
        let leader = self
            .admin
            .subject_leader(&self.env, &self.cluster, &self.hosts, &self.checker)
            .map(|(_, it)| self.checker.drawn_by()[&it.id]);
        let Some(leader) = leader else {
            self.review.set_whole_since(None);
            return Ok(());
        };

        let has_caught_up = self.backup.is_backup_whole(
            &mut self.env,
            &mut self.cluster,
            &mut self.keyspace,
            leader,
            since,
        )?;
        if has_caught_up {
            // A full copy that is being written keeps old segments.
            for node in self.cluster.remaining_nodes() {
                self.backup
                    .end_backup(&self.env, &self.cluster, node, Death::Stopped);
            }
            self.audit_keyspaces(self.admin.listed_hosts(&self.hosts).map(machine).collect())?;
            self.convergence.end(&mut self.env, HealingMark::Healed);
        }
        Ok(())
    }

    /// Continues with the data of each volume that was mounted over another cluster, as the waiting member offers. True
    /// if there was one.
    fn accept_mounted_volumes(&mut self) -> bool {
        let mut has_accepted = false;
        for host in self.hosts.hosts() {
            if let Some(Blocker::Contested(Conflict::Mounted(cluster))) = self.hosts.blocker(host) {
                let note = format!("{SET_ASIDE}/undecided-{cluster}");
                let disk = &self.cluster.server(machine(host)).disk;
                has_accepted |= disk.remove_dir(note.as_ref()).is_ok();
            }
        }
        has_accepted
    }

    /// Gives up the unlisted remains of a lost cluster, if their calls keep the listed ones waiting. True if they do.
    fn stop_callers(&mut self) -> bool {
        let callers = self.admin.blocking_callers(&self.cluster, &self.hosts);
        for host in &callers {
            self.empty(*host);
        }
        !callers.is_empty()
    }

    /// Empties the disks with data of other clusters than the chosen one, once health reports any. True if there were
    /// some.
    fn clear_other_clusters(&mut self, subject: Option<ClusterId>) -> bool {
        let recoverable = subject.filter(|cluster| {
            self.admin
                .survivor(&self.cluster, &self.hosts, *cluster)
                .is_some()
        });
        let Some(chosen) = self.review.intact().or(recoverable) else {
            return false;
        };
        let others = self.admin.hosts_of_other_clusters(&self.hosts, chosen);
        for host in &others {
            self.env.reach_healing(HealingMark::HistoryChosen);
            self.empty(*host);
        }
        !others.is_empty()
    }

    fn empty(&mut self, host: usize) {
        self.hosts.trace(
            &mut self.env,
            host,
            || "was wiped because the operator has chosen other data",
        );
        self.crash(host, Duration::ZERO);
        self.hosts.swap_disk(
            &self.env,
            &mut self.cluster,
            &mut self.checker,
            &mut self.backup,
            host,
            Default::default(),
        );
    }

    /// True if there has been a cluster, it has no survivor, and no restore may begin by itself.
    fn needs_backup(&mut self, subject: Option<ClusterId>) -> Checked<bool> {
        let is_forbidden = match self.backup.filled_since() {
            Some(_) => {
                *self.backup.with_data() == Backup::RestoreDisabled
                    || !self.backup.is_restorable(&mut self.env, &mut self.keyspace)?
            }
            None => self.admin.says_existing(&self.clients),
        };
        let has_survivor = subject
            .and_then(|cluster| self.admin.survivor(&self.cluster, &self.hosts, cluster))
            .is_some();
        Ok(!has_survivor
            && (is_forbidden || has_listed_data(&self.cluster, &self.hosts, &self.admin, &self.checker)))
    }

    /// Ends the run early if an old copy has broken one of two rules: G3 for an entry that the copy has rolled back, or
    /// G1, because the copy has forgotten a recovery. Runs of the scenario `recovery` never end early.
    pub(in crate::world) fn excuse(&mut self, violation: Violation) -> Checked {
        let is_excused = match ServiceRule::split(&violation.detail) {
            Some((ServiceRule::WritesAreKept, _)) => self.checker.has_diverged(),
            Some((ServiceRule::OneCluster, _)) => self.checker.was_stale_data_used(),
            Some(_) | None => false,
        };
        if !is_excused || self.env.scenario() == Scenario::Recovery {
            return Err(violation);
        }
        self.env.exempt(Exemption::UndetectedOldCopy);
        self.env.note(violation.detail);
        self.convergence.end(&mut self.env, HealingMark::CopyUnnoticed);
        Ok(())
    }
}
