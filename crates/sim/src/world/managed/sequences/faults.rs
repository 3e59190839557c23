//! Applies the faults and the operator's mistakes that are specific to managed members.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::managed::Next;
use quorate_raft::{NodeId, RoleKind, Status, Target, Transferee};
use quorate_wal::{DiskOp, MemDisk};

use crate::fault::Fault;
use crate::profile::Losses;
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::server::Death;
use crate::world::World;
use crate::world::managed::admin::Askers;
use crate::world::managed::admin::mistakes::Typo;
use crate::world::managed::backup::faults::{HostFault, set_clock};
use crate::world::managed::convergence::wanted_members;
use crate::world::managed::disturbances::{Disturbance, LONG_OUTAGE, disturbs_replacements, has_disturbance};
use crate::world::managed::hosts::volume::Volume;
use crate::world::managed::profile::has_rollbacks;
use crate::world::managed::{Checked, Event, HealingMark, host_of, letter, machine};

impl World {
    /// Carries out the faults that have a meaning of their own here. Returns false for the others.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others strike as in every run")]
    pub(in crate::world) fn apply_managed_fault(
        &mut self,
        fault: Fault,
        node: NodeId,
        lasts: Duration,
        rng: &mut Rng,
    ) -> bool {
        let edits_lists = self.env.scenario() != Scenario::Recovery;
        if edits_lists {
            let rebuilt = self.rebuild_lost_cluster().map(drop);
            self.checker.defer(rebuilt);
        }
        let host = host_of(node);
        if self.hosts.host(host).is_copy {
            return true;
        }
        if edits_lists {
            self.make_mistake(host, lasts);
        }
        if self.backup.exists() {
            let struck = self.strike_backup(host, lasts);
            self.checker.defer(struck);
        }
        if has_rollbacks(self.env.seed(), self.env.scenario()) {
            self.prepare_rollback();
        }
        match fault {
            Fault::LostDirectory => self.lose_disks(host, lasts, rng),
            Fault::Rot if self.env.has_keyspace() => {
                let rotted = self.rot_twice(host, lasts, rng);
                self.checker.defer(rotted);
            }
            Fault::Rot if self.destroy(host, lasts) => {
                self.hosts
                    .damage_directory(&mut self.env, &mut self.cluster, host, lasts, rng)
            }
            Fault::Rot => {}
            Fault::OldCopy => self.back_up_or_put_back(host, lasts),
            // Later calls are those of a process that moves its data.
            Fault::DiskError => self.cluster.server_mut(node).fail_nth(
                *rng.pick(&BREAKING),
                rng.log_between(1, 16),
                Death::PowerLost,
            ),
            Fault::Duplicate => self.start_twin(host, rng),
            // What has waited for the end of a pause cannot be called back, so it must end with the faults.
            Fault::Pause => {
                self.cluster.server_mut(node).paused_until =
                    (self.env.now() + lasts).min(self.env.faults_end())
            }
            Fault::ClockJump => {
                // By its own clock, the answers so far are then long ago.
                if let Some(peers) = &mut self.hosts.host_mut(host).peers {
                    peers.answered.clear();
                }
                return false;
            }
            Fault::Reconfigure => self.admin.resize(&mut self.env, &self.hosts, rng, lasts),
            _ => return false,
        }
        true
    }

    pub(super) fn crash(&mut self, host: usize, lasts: Duration) {
        self.restart(machine(host), Death::PowerLost, lasts);
    }

    /// Stops a host whose directory is to become useless. Returns false if the run must keep a majority, and needs it.
    fn destroy(&mut self, host: usize, lasts: Duration) -> bool {
        let cluster = self.hosts.data(host).map(|data| data.cluster);
        let is_needed = cluster.is_some_and(|cluster| {
            !self
                .hosts
                .can_go_on(&self.env, &self.cluster, cluster, |other| other != host)
        });
        let may = self.env.profile().losses == Losses::Any || !is_needed;
        if may {
            self.hosts
                .trace(&mut self.env, host, || "lost its data directory");
            self.crash(host, lasts);
        }
        may
    }

    fn lose_disks(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let mut others = Vec::from_iter(
            self.hosts
                .hosts()
                .filter(|it| *it != host && !self.cluster.server(machine(*it)).is_lost),
        );
        rng.shuffle(&mut others);
        let more = if self.backup.exists() {
            *rng.pick(&[0, 1, others.len(), others.len()])
        } else {
            *rng.pick(&[0, 0, 0, 0, 1, 1, others.len()])
        };
        for host in [host].into_iter().chain(others.into_iter().take(more)) {
            if self.destroy(host, rng.span(Duration::ZERO, lasts)) {
                self.hosts.swap_disk(
                    &self.env,
                    &mut self.cluster,
                    &mut self.checker,
                    &mut self.backup,
                    host,
                    Default::default(),
                );
            }
        }
    }

    /// Puts back the backup of some host's disk. If none has one, it stops this host for a moment and makes one.
    fn back_up_or_put_back(&mut self, host: usize, lasts: Duration) {
        let backed_up = self
            .hosts
            .hosts()
            .find(|it| self.hosts.host(*it).backup.is_some());
        let Some(host) = backed_up else {
            self.crash(host, Duration::ZERO);
            let (disk, volume) = self.hosts.copy_of(&self.cluster, host);
            let is_own = volume
                .data()
                .is_some_and(|data| self.checker.drawn_by()[&data.node] == host);
            self.hosts.host_mut(host).backup = is_own.then_some((disk, volume));
            return;
        };
        if self.destroy(host, lasts) {
            let backup = self.hosts.host_mut(host).backup.take().expect("it has one");
            self.oracle.note_second_history();
            self.hosts.swap_disk(
                &self.env,
                &mut self.cluster,
                &mut self.checker,
                &mut self.backup,
                host,
                backup,
            );
        }
    }

    /// Starts a second process with the name of a host.
    fn start_twin(&mut self, host: usize, rng: &mut Rng) {
        let choices = [
            Askers::These(0),
            Askers::These(rng.number()),
            Askers::These(u64::MAX),
            Askers::AnySometimes,
        ];
        let askers = *rng.pick(&choices);
        let twin = self.admin.duplicate(
            &self.env,
            &mut self.cluster,
            &mut self.hosts,
            &mut self.backup,
            host,
            askers,
        );
        self.hosts.switch_on(
            &mut self.env,
            &mut self.cluster,
            &mut self.clients,
            twin,
            Duration::ZERO,
        );
        self.hosts.trace(&mut self.env, twin, || {
            format!(
                "is running with the same member name as another process (reachable from hosts: \
                 {askers:x?})"
            )
        });
    }

    /// Damages a small file of `host` and records of the next member, once in a run, while both have the same state.
    fn rot_twice(&mut self, host: usize, lasts: Duration, rng: &mut Rng) -> Checked {
        let other = (host + 1) % 2;
        if host >= 2
            || self.corruption.has_rot()
            || wanted_members(&self.env, &self.cluster, &self.hosts, &self.admin, &self.checker).is_err()
        {
            return Ok(());
        }
        self.save_now(machine(host))?;
        self.save_now(machine(other))?;
        let saved = |host: usize| self.cluster.node(host)?.snapshots.ids().ok()?.pop();
        let applied = self.cluster.node(other).map(|node| node.apply.applier.applied());
        if saved(host) != applied || saved(other) != applied {
            return Ok(());
        }
        self.crash(host, lasts);
        self.hosts
            .damage_directory(&mut self.env, &mut self.cluster, host, lasts, rng);
        self.corruption.rot_segments(&self.cluster, machine(other), rng);
        Ok(())
    }

    /// Adds a fault of the backup to a strike. Outside the profile `backup` the bucket only fails.
    fn strike_backup(&mut self, host: usize, lasts: Duration) -> Checked {
        let rng = &mut Rng::new(self.env.seed(), Stream::Strike(self.injector.strikes() | 2 << 32));
        match self.backup.inject_fault(
            &mut self.env,
            &self.cluster,
            &mut self.keyspace,
            &self.hosts,
            lasts,
            rng,
        )? {
            Some(HostFault::WrongClock) => {
                set_clock(&mut self.env, &mut self.cluster, &self.hosts, host, lasts, rng)
            }
            Some(HostFault::TestCluster { location }) => self.start_staging(host, 2 * lasts, location),
            None => {}
        }
        Ok(())
    }

    /// Starts a cluster of one for tests, with the real URL or with one of its own.
    fn start_staging(&mut self, host: usize, lasts: Duration, location: usize) {
        let name = self.hosts.host(host).name;
        let staging = self
            .hosts
            .add_host(&self.env, &mut self.cluster, &self.admin, &mut self.backup, name);
        let list = format!("{0}={0}:9380", letter(name)).parse();
        self.hosts.trace(&mut self.env, staging, || {
            format!("is starting as a single-member test cluster with backup location {location}")
        });
        self.backup.set_staging(staging, location);
        self.oracle.note_copy(machine(staging));
        let own = self.hosts.host_mut(staging);
        own.is_copy = true;
        own.list = Arc::new(list.expect("the person writes correct lists"));
        self.hosts.switch_on(
            &mut self.env,
            &mut self.cluster,
            &mut self.clients,
            staging,
            Duration::ZERO,
        );
        self.env
            .later(lasts + Duration::from_secs(8), Event::Undo(staging));
    }

    /// Sometimes moves the leadership or strikes the new member, if `host` leads and a new member is catching up.
    pub(super) fn disturb_replacement(&mut self, host: usize, status: &Status) -> Checked {
        if !disturbs_replacements(&self.env) || status.role != RoleKind::Leader {
            return Ok(());
        }
        let newcomers = status.configuration.newcomers();
        let Some(newcomer) = newcomers
            .into_iter()
            .find(|node| self.checker.runs(&self.cluster, *node))
        else {
            return Ok(());
        };
        let rng = &mut Rng::new(self.env.seed(), Stream::Strike(self.env.managed_rng().number()));
        if rng.chance(Chance::percent(30)) {
            self.env.reach_healing(HealingMark::LeaderMoved);
            return self.transfer_leadership(machine(host), Transferee::Best);
        }
        let victim = self.checker.drawn_by()[&newcomer];
        if !rng.chance(Chance::percent(40)) {
            return Ok(());
        }
        if has_disturbance(&self.env, Disturbance::NewMemberDown) {
            self.crash(victim, LONG_OUTAGE);
        } else if has_disturbance(&self.env, Disturbance::Corruption) && self.destroy(victim, Duration::ZERO)
        {
            self.hosts
                .damage_directory(&mut self.env, &mut self.cluster, victim, Duration::ZERO, rng);
        }
        Ok(())
    }

    /// Lets one follower miss the change to `target`, if that admits a new member.
    pub(super) fn disturb_admission(&mut self, leader: usize, status: &Status, target: &Target) {
        let admits = target
            .voters()
            .iter()
            .any(|node| !status.configuration.is_member(*node));
        if !admits || !has_disturbance(&self.env, Disturbance::LaggingPeer) {
            return;
        }
        let follower = self
            .hosts
            .hosts()
            .find(|host| *host != leader && self.cluster.node(*host).is_some());
        if let Some(follower) = follower {
            self.crash(follower, LONG_OUTAGE / 3);
        }
    }

    /// Adds a mistake to some strikes, in two runs of three.
    fn make_mistake(&mut self, host: usize, lasts: Duration) {
        let rng = &mut Rng::new(self.env.seed(), Stream::Strike(self.injector.strikes() | 1 << 32));
        match rng.below(16) {
            _ if self.env.seed() % 3 == 2 => {}
            0..3 => self.start_copy(host, lasts, rng),
            3..10 => self.mistype(host, lasts, rng),
            10 => self.mount_late(host, lasts),
            12..14 if self.env.seed() % 7 == 3 => self.start_on_copy(host, lasts, rng),
            _ => {}
        }
    }

    /// Stops a copy, or mounts a disk over the directory that a process uses.
    pub(super) fn undo(&mut self, host: usize) -> Checked {
        if self.hosts.host(host).is_copy {
            self.kill(machine(host));
            self.cluster.server_mut(machine(host)).is_lost = true;
        }
        let Some(real) = self.hosts.host_mut(host).unmounted.take() else {
            return Ok(());
        };
        self.hosts
            .trace(&mut self.env, host, || "had its data volume mounted again");
        self.stop_node(machine(host), Death::Stopped);
        self.on_node_stopped(host)?;
        let (disk, volume) = self.hosts.swap_disk(
            &self.env,
            &mut self.cluster,
            &mut self.checker,
            &mut self.backup,
            host,
            real,
        );
        let drawn_by = self.checker.drawn_by();
        if volume.0.iter().all(|data| drawn_by[&data.node] == host) {
            self.hosts.host_mut(host).beneath = (disk, volume);
        }
        self.hosts.host_mut(host).mounted = self.env.now();
        let directory = self.cluster.directory(host);
        if let Some(lifecycle) = &mut self.hosts.host_mut(host).lifecycle {
            lifecycle.mount(directory);
            self.plan(host, Next::Retry);
        }
        Ok(())
    }

    /// Gives a wrong list to one host or to all.
    fn mistype(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let edition = self.admin.edition();
        let Some(Typo { text, is_everywhere }) = self.admin.draw_typo(&self.cluster, &self.hosts, host, rng)
        else {
            return;
        };

        // A text that is no list changes nothing.
        let Ok(wrong) = text.parse().map(Arc::new) else {
            return;
        };
        self.env.reach_healing(HealingMark::ListMistyped);
        for at in Vec::from_iter(self.hosts.hosts().filter(|at| is_everywhere || *at == host)) {
            self.hosts.trace(&mut self.env, at, || {
                format!("received an incorrect members file for {lasts:?}: {text}")
            });
            self.on_list(at, edition, Arc::clone(&wrong));
            self.env.later(lasts, Event::List(at, edition, self.admin.list()));
        }
    }

    /// Starts a copy of a directory at an address that nobody dials, with the real list or with one for tests.
    fn start_copy(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        if self.hosts.data(host).is_none() {
            return;
        }
        let disk = self.cluster.server(machine(host)).disk.fork();
        let copy = self.hosts.add_host(
            &self.env,
            &mut self.cluster,
            &self.admin,
            &mut self.backup,
            self.hosts.host(host).name,
        );
        self.hosts.trace(&mut self.env, copy, || {
            format!(
                "is starting with a copy of the data directory of {}",
                machine(host)
            )
        });
        disk.clear_faults();
        self.cluster.server_mut(machine(copy)).disk = disk;
        let for_tests = self.admin.text().replace(":2380", ":9380").parse();
        self.oracle.note_copy(machine(copy));
        let own = self.hosts.host_mut(copy);
        own.is_copy = true;
        if rng.coin()
            && let Ok(list) = for_tests
        {
            own.list = Arc::new(list);
        }
        self.hosts.switch_on(
            &mut self.env,
            &mut self.cluster,
            &mut self.clients,
            copy,
            Duration::ZERO,
        );
        self.env.later(lasts, Event::Undo(copy));
    }

    /// Starts a host again on the mount point of its disk, with all that it has written there before.
    fn mount_late(&mut self, host: usize, lasts: Duration) {
        if self.hosts.host(host).unmounted.is_none() && self.hosts.data(host).is_some() {
            self.env.reach_healing(HealingMark::MountedLate);
            self.hosts.trace(&mut self.env, host, || {
                format!("is restarting with its data volume unmounted for {lasts:?}")
            });
            self.crash(host, Duration::ZERO);
            let beneath = std::mem::take(&mut self.hosts.host_mut(host).beneath);
            self.swap_disk_temporarily(host, beneath, lasts);
        }
    }

    /// Starts a voter again on a copy of another voter's directory.
    fn start_on_copy(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let source = *rng.pick(&Vec::from_iter(self.hosts.hosts()));
        let is_plain = |it: usize| self.hosts.host(it).unmounted.is_none() && self.cluster.node(it).is_some();
        let is_intact = !self.admin.has_twins()
            && wanted_members(&self.env, &self.cluster, &self.hosts, &self.admin, &self.checker).is_ok();
        if source == host || !is_intact || !is_plain(host) || !is_plain(source) {
            return;
        }
        self.env.reach_healing(HealingMark::StartedOnCopy);
        self.hosts.trace(&mut self.env, host, || {
            format!(
                "is restarting with a copy of the data directory of {} for {lasts:?}",
                machine(source)
            )
        });
        self.crash(host, Duration::ZERO);
        self.oracle.note_second_history();
        let copy = self.hosts.copy_of(&self.cluster, source);
        self.swap_disk_temporarily(host, copy, lasts);
    }

    /// Gives a stopped host another disk, and schedules the return of its own.
    fn swap_disk_temporarily(&mut self, host: usize, replacement: (MemDisk, Volume), lasts: Duration) {
        let own = self.hosts.swap_disk(
            &self.env,
            &mut self.cluster,
            &mut self.checker,
            &mut self.backup,
            host,
            replacement,
        );
        self.hosts.host_mut(host).unmounted = Some(own);
        self.env.later(lasts, Event::Undo(host));
    }
}

const BREAKING: [DiskOp; 4] = [DiskOp::Rename, DiskOp::Rename, DiskOp::SyncDir, DiskOp::Remove];
