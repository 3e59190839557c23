//! Compares managed members with their backup, rolls their disks back, and lets the operator choose the backup.

use std::time::Duration;

use quorate_node::managed::{Blocker, Next, Wait};
use quorate_node::startup::{Conflict, Hold};
use quorate_node::storage::identity;
use quorate_raft::{Index, MemberKind};

use crate::liveness::ServiceRule;
use crate::rng::{Rng, Stream};
use crate::world::World;
use crate::world::managed::recovery::rules::leaders;
use crate::world::managed::{Checked, Event, HealingMark, machine};
use crate::world::startup::backup_link::{BackupView, can_reach_backup};

impl World {
    /// Determines what the lifecycle of `host` finds if it reads the backup now. Returns false if it cannot read it.
    pub(super) fn connect_backup(&mut self, host: usize) -> bool {
        let view = if !can_reach_backup(&self.env, machine(host)) {
            BackupView::Unreachable
        } else {
            self.backup.view_of(&self.env, host)
        };
        let is_reachable = !matches!(view, BackupView::Unreachable);
        self.hosts.host(host).backup_link.set(view);
        is_reachable
    }

    /// Checks the first decision of a lifecycle that could read the backup, and records what binds its node.
    pub(super) fn check_start(&mut self, host: usize, next: Option<&Next>) -> Checked {
        let owner = identity::owner(&self.cluster.server(machine(host)).disk);
        let has_decided = matches!(next, Some(Next::Open(_)));
        let Some(owner) = owner.filter(|_| has_decided) else {
            return Ok(());
        };
        let backed_up = self.backup.backed_up_index(host, owner.cluster);
        self.holds.note_start(machine(host), backed_up);
        ServiceRule::BackupIsHeeded.require_of(host, !self.backup.shows_replacement_of(owner.cluster), || {
            format!(
                "started the data of cluster {}, although a successor has taken over the reachable backup",
                owner.cluster
            )
        })
    }

    /// Passes `hold` to the next node of `host`.
    pub(super) fn pass_hold(&mut self, host: usize, hold: Option<Hold>) {
        let server = self.cluster.server_mut(machine(host));
        server.startup_hold = hold;
        let Some(hold) = hold else { return };
        self.env.reach_healing(HealingMark::Held);
        if server.kind == MemberKind::Witness {
            self.env.reach_healing(HealingMark::WitnessHeld);
        }
        self.hosts
            .trace(&mut self.env, host, || format!("is starting with {hold:?}"));
    }

    /// Takes a snapshot of each member's volume and schedules the rollback, unless one is already scheduled.
    pub(super) fn prepare_rollback(&mut self) {
        let hosts = Vec::from_iter(self.admin.listed_hosts(&self.hosts));
        let is_ready = |host: &usize| {
            let own = self.hosts.host(*host);
            own.backup.is_none() && own.unmounted.is_none() && self.cluster.node(*host).is_some()
        };
        if !hosts.iter().all(is_ready) || self.backup.filled_since().is_none() {
            return;
        }
        self.env.note("took a snapshot of every volume".to_owned());
        for host in hosts {
            self.hosts.host_mut(host).backup = Some(self.hosts.copy_of(&self.cluster, host));
        }
        let delay = self.rollback_rng().span(EARLIEST_ROLLBACK, LATEST_ROLLBACK);
        self.env.later(delay, Event::RollBack);
    }

    /// Restarts all members, or a majority of them, on the snapshots of their volumes.
    pub(super) fn roll_back(&mut self) {
        let rng = &mut self.rollback_rng();
        let mut hosts = Vec::from_iter(self.hosts.hosts().filter(|host| {
            let own = self.hosts.host(*host);
            own.backup.is_some() && own.unmounted.is_none()
        }));
        rng.shuffle(&mut hosts);
        if rng.below(3) == 0 {
            hosts.truncate(hosts.len() / 2 + 1);
        }
        self.env.reach_healing(HealingMark::VolumesRolledBack);
        self.oracle.note_second_history();
        for host in hosts {
            self.replace_disk(host, rng.span(Duration::ZERO, LONGEST_RESTART));
        }
        for host in 0..self.hosts.count() {
            self.hosts.host_mut(host).backup = None;
        }
    }

    /// Continues with the backup's data if members rightly wait because of it. Returns true if there were any.
    ///
    /// The operator empties the disks, so that the members join the successor or restore the backup. The scenario
    /// `recovery` covers the alternative, which is to run `quorate recover`.
    pub(super) fn choose_backup(&mut self) -> bool {
        let has_leader = !leaders(&self.cluster, &self.hosts).is_empty();
        let is_waiting =
            |host: &usize| self.is_succeeded(*host) || (!has_leader && self.is_behind_backup(*host));
        let mut hosts = Vec::from_iter(self.hosts.hosts().filter(is_waiting));
        if hosts.is_empty() {
            return false;
        }
        if !has_leader {
            hosts = self.hosts.hosts().collect();
        }
        self.env.reach_healing(HealingMark::BackupChosen);
        for host in hosts {
            self.empty(host);
        }
        self.review.forget_intact();
        true
    }

    /// Restarts the members with a new backup location, if a rebuild waits because the location has a backup
    /// with another key. Returns true in that case.
    pub(super) fn replace_foreign_backup(&mut self) -> bool {
        if self.halted_survivor().is_none() || !self.backup.needs_other_key() {
            return false;
        }
        self.backup.renew_bucket(&mut self.env);
        for host in Vec::from_iter(self.admin.listed_hosts(&self.hosts)) {
            self.crash(host, Duration::ZERO);
        }
        true
    }

    /// True if `host` waits because a restored or recovered cluster has replaced its own.
    pub(super) fn is_succeeded(&self, host: usize) -> bool {
        matches!(
            self.hosts.blocker(host),
            Some(Blocker::Contested(Conflict::Replaced(_)))
        )
    }

    /// Restarts a member whose automatic restore was refused, as its message advises. Returns true if there was one.
    pub(super) fn retry_refused_restore(&mut self) -> bool {
        let is_refused = |host: &usize| matches!(self.hosts.wait_of(*host), Some(Wait::OwnerRunning(_)));
        let refused = self.admin.listed_hosts(&self.hosts).find(is_refused);
        refused.map(|host| self.crash(host, Duration::ZERO)).is_some()
    }

    /// True if the backup keeps the node of `host` from being elected or recovered, and may really have later entries.
    fn is_behind_backup(&self, host: usize) -> bool {
        let Some(node) = self.cluster.node(host) else {
            return false;
        };
        let cluster_id = self.cluster.server(machine(host)).owner.0;
        let prevents_rebuild = self.halted_survivor() == Some(host) && self.has_newer_backup(host);
        // A hold must not keep a cluster without losses from electing a leader. An old copy counts as sound once it has
        // taken part, for example during an outage of the bucket, but it still lacks entries.
        let is_stuck = node.is_held()
            && (self.backup.has_copy_led()
                || self.checker.has_used_old_copy(cluster_id)
                || !self
                    .hosts
                    .can_go_on(&self.env, &self.cluster, cluster_id, |_| true));
        let backed_up = self.backup.backed_up_index(host, cluster_id);
        let last = node.view().last;
        let history = self.checker.of(cluster_id);
        let is_later = |index: Index| index > last.index || history.committed_at(index) > Some(last);
        (prevents_rebuild || is_stuck) && backed_up.is_none_or(is_later)
    }

    fn rollback_rng(&self) -> Rng {
        Rng::new(self.env.seed(), Stream::Rollback(self.env.now().0))
    }
}

const EARLIEST_ROLLBACK: Duration = Duration::from_secs(3);
const LATEST_ROLLBACK: Duration = Duration::from_secs(10);
const LONGEST_RESTART: Duration = Duration::from_secs(2);
