//! The machines of managed members, each with its members file, its volume and production's `Lifecycle`.

pub(super) mod connections;
pub(super) mod recovery;
pub(super) mod rounds;
pub(super) mod volume;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Assignment, Blocker, Lifecycle, Next, Wait, Wanted};
use quorate_node::recovery::Participant;
use quorate_node::startup::{Start, StartPlan};
use quorate_node::storage::{Allowance, identity};
use quorate_raft::{Configuration, EntryId, MemberKind, NodeId, Status};
use quorate_wal::MemDisk;

use self::connections::Peers;
use self::recovery::{Look, first_look};
use self::rounds::Round;
use self::volume::{Condition, Data, Volume};
use super::admin::Admin;
use super::backup::ContinuousBackup;
use super::profile::TICK;
use super::recovery::ProcessId;
use super::{Event, Local, host_of, letter, machine};
use crate::digest::Digest;
use crate::schedule::Time;
use crate::server::Server;
use crate::world::client_workload::ClientWorkload;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;
use crate::world::startup::backup_link::BackupLink;

/// The machines that run managed members. It is empty in other runs.
#[derive(Default)]
pub(in crate::world) struct Hosts {
    /// First one for each name, in their order, and then twins and copies.
    hosts: Vec<Host>,
}

/// A machine, as far as it is more than a server.
pub(super) struct Host {
    /// The position of its name in the alphabet. A twin or a copy has that of another host.
    pub(in crate::world::managed) name: usize,
    /// True if it runs on a copy of another host's directory, at an address that nobody dials.
    pub(in crate::world::managed) is_copy: bool,
    pub(in crate::world::managed) list: Arc<Wanted>,
    /// The number of the edit that has made its list.
    pub(in crate::world::managed) edition: u64,
    /// The time since which it has that list.
    pub(in crate::world::managed) list_since: Time,
    pub(in crate::world::managed) volume: Volume,
    /// A backup of its disk, which an operator may put back.
    pub(in crate::world::managed) backup: Option<(MemDisk, Volume)>,
    /// Its real disk, while that is not mounted.
    pub(in crate::world::managed) unmounted: Option<(MemDisk, Volume)>,
    /// Its mount point, while the real disk hides that.
    pub(in crate::world::managed) beneath: (MemDisk, Volume),
    /// The time at which the real disk was last mounted.
    pub(in crate::world::managed) mounted: Time,
    /// `None` while no process runs.
    pub(in crate::world::managed) lifecycle: Option<Lifecycle>,
    /// `None` while no process runs, and outside the scenario `recovery`.
    pub(in crate::world::managed) participant: Option<Participant>,
    /// True while the operator keeps its member stopped to run `quorate recover`. Its participant is then the
    /// command's.
    pub(in crate::world::managed) is_stopped: bool,
    /// The member that the process has stopped for a recovery, and the revision that it had reached.
    pub(in crate::world::managed) stopped_at: Option<(NodeId, u64)>,
    /// The member whose data the process has found unusable. Its reports say so until a node runs again.
    pub(in crate::world::managed) retired: Option<NodeId>,
    /// The number of its processes that have ended.
    run: u64,
    /// The step that the process has decided on. Its port is closed meanwhile.
    pub(in crate::world::managed) next: Option<Next>,
    /// `None` while no node runs.
    pub(in crate::world::managed) peers: Option<Peers>,
    /// It grows with each step of the process, and ends the rounds and connections of the one before.
    pub(in crate::world::managed) turn: u64,
    pub(in crate::world::managed) turned: Time,
    pub(in crate::world::managed) round: Round,
    /// The id under which it has last applied.
    pub(in crate::world::managed) candidate: Option<NodeId>,
    /// The time at which a member has last dialed it under that id.
    pub(in crate::world::managed) called: Option<Time>,
    /// The assignment with which it has joined, until the first round of that node has been checked.
    pub(in crate::world::managed) joined: Option<Assignment>,
    pub(in crate::world::managed) look: Look,
    pub(in crate::world::managed) backup_link: BackupLink,
}

impl Hosts {
    pub(super) fn host(&self, host: usize) -> &Host {
        &self.hosts[host]
    }

    pub(super) fn host_mut(&mut self, host: usize) -> &mut Host {
        &mut self.hosts[host]
    }

    /// The data in a host's directory itself.
    pub(super) fn data(&self, host: usize) -> Option<&Data> {
        self.host(host).volume.data()
    }

    pub(super) fn data_mut(&mut self, host: usize) -> Option<&mut Data> {
        self.host_mut(host).volume.data_mut()
    }

    pub(super) fn peers(&self, host: usize) -> Option<&Peers> {
        self.hosts.get(host)?.peers.as_ref()
    }

    pub(super) fn process_id(&self, host: usize) -> ProcessId {
        ProcessId {
            host,
            run: self.host(host).run,
        }
    }

    pub(super) fn is_running(&self, process: ProcessId) -> bool {
        self.process_id(process.host) == process && self.host(process.host).participant.is_some()
    }

    /// All hosts but the copies.
    pub(super) fn hosts(&self) -> impl Iterator<Item = usize> + Clone + '_ {
        (0..self.count()).filter(|host| !self.host(*host).is_copy)
    }

    /// Schedules an event for the present turn of a host.
    pub(super) fn after(&self, env: &mut Environment, delay: Duration, host: usize, local: Local) {
        env.later(delay, Event::At(host, self.host(host).turn, local));
    }

    /// Adds a line about a host to the trace.
    pub(super) fn trace<D: Display>(&self, env: &mut Environment, host: usize, line: impl FnOnce() -> D) {
        let name = letter(self.host(host).name);
        let line = || format!("{} ({name}) {}", machine(host), line());
        env.record(Digest::EMPTY.number(host as u64), line);
    }

    /// The reason for waiting that a process reports in its log and its readiness status.
    pub(super) fn blocker(&self, host: usize) -> Option<Blocker<'_>> {
        let own = self.host(host);
        own.lifecycle.as_ref()?.blocker()
    }

    /// Adds a machine with an empty disk. It is not a part of the world until it is switched on.
    pub(super) fn add_host(
        &mut self,
        env: &Environment,
        cluster: &mut Cluster,
        admin: &Admin,
        backup: &mut ContinuousBackup,
        name: usize,
    ) -> usize {
        let host = self.count();
        let mut server = Server::new(
            env.seed(),
            (machine(host), MemberKind::Full),
            &env.profile().node,
            Configuration::unknown(),
        );
        server.is_lost = true;
        server.is_managed = true;
        cluster.add_server(server);
        self.hosts.push(Host {
            name,
            is_copy: false,
            list: admin.list(),
            edition: admin.edition(),
            list_since: env.now(),
            volume: Volume::default(),
            backup: None,
            unmounted: None,
            beneath: Default::default(),
            mounted: env.now(),
            lifecycle: None,
            participant: None,
            is_stopped: false,
            stopped_at: None,
            retired: None,
            run: 0,
            next: None,
            peers: None,
            turn: 0,
            turned: env.now(),
            round: Round::default(),
            candidate: None,
            called: None,
            joined: None,
            look: first_look(env, backup),
            backup_link: BackupLink::default(),
        });
        backup.add_part();
        host
    }

    pub(super) fn switch_on(
        &self,
        env: &mut Environment,
        cluster: &mut Cluster,
        clients: &mut ClientWorkload,
        host: usize,
        delay: Duration,
    ) {
        cluster.server_mut(machine(host)).is_lost = false;
        let known = cluster
            .remaining_nodes()
            .into_iter()
            .filter(|it| !self.host(host_of(*it)).is_copy);
        clients.set_endpoints(known.collect());
        env.schedule(delay, ScheduledEvent::Restart(machine(host)));
    }

    /// True if the sound directories of the chosen hosts could elect a leader of this cluster.
    pub(super) fn can_go_on(
        &self,
        env: &Environment,
        cluster: &Cluster,
        cluster_id: ClusterId,
        is_chosen: impl Fn(usize) -> bool,
    ) -> bool {
        // After the faults, nothing starts a removed node that has stopped, so nobody can fetch its log. The
        // same applies to an unlisted process that has given up its ID.
        let is_gone = |host: usize, data: &Data| {
            let has_left =
                !data.members.is_member(data.node) || matches!(self.wait_of(host), Some(Wait::NotListed(_)));
            env.are_faults_over() && cluster.node(host).is_none() && has_left
        };
        let chosen = self.hosts().filter(|host| is_chosen(*host));
        let present = chosen.filter_map(|host| self.data(host).filter(|data| !is_gone(host, data)));
        let sound = Vec::from_iter(
            present.filter(|data| data.cluster == cluster_id && data.condition == Condition::Sound),
        );
        let full = || sound.iter().filter(|data| data.kind == MemberKind::Full);
        // A candidate can fetch the log of a full member that it knows, and then needs the votes of those that have
        // no more.
        full().any(|best| {
            let agrees = |node| {
                sound
                    .iter()
                    .any(|data| data.node == node && data.last <= best.last)
            };
            let mut candidates = full().filter(|data| best.members.is_voter(data.node));
            best.members.has_quorum(agrees) && candidates.any(|data| can_reach_log(data, best.last, &sound))
        })
    }

    pub(super) fn is_heard(&self, env: &Environment, leader: usize, node: NodeId) -> bool {
        let answered = self.peers(leader).and_then(|peers| peers.answered.get(&node));
        answered.is_some_and(|at| env.now().since(*at) < 3 * TICK)
    }

    pub(super) fn turn_to(&mut self, env: &Environment, host: usize, next: Option<Next>) {
        let now = env.now();
        let own = self.host_mut(host);
        own.turn += 1;
        own.turned = now;
        own.next = next;
        own.round.is_made = None;
    }

    /// Tells the lifecycle that its node has started. Returns the reason if the node must stop again.
    pub(super) fn on_node_started(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        host: usize,
        status: &Status,
        told: Option<Configuration>,
    ) -> Option<&'static str> {
        let node = machine(host);
        let process = cluster.running(node);
        let progress = process.progress.clone();
        let cluster_id = cluster.server(node).owner.0;
        let timeout = env.profile().node.election_timeout();
        let least_free = Allowance::of(env.profile().node.segment_bytes).scarce_below;
        self.trace(env, host, || {
            format!("is running as member {} of cluster {cluster_id}", status.id)
        });
        let own = self.host_mut(host);
        own.peers = Some(Peers::new(status, told));
        own.retired = None;
        if let Some(data) = own.volume.data_mut() {
            data.members = Arc::clone(&status.configuration);
        }
        let lifecycle = own.lifecycle.as_mut().expect("the process runs");
        lifecycle.on_started((cluster_id, status), progress, timeout, least_free)
    }

    /// Sets the identity under which the next node of a host starts. Returns its data if the directory is new.
    pub(super) fn configure_server(
        &mut self,
        env: &Environment,
        cluster: &mut Cluster,
        host: usize,
        plan: Option<&StartPlan>,
    ) -> Option<Data> {
        self.turn_to(env, host, None);
        let node = machine(host);

        let kind = self.data(host).map_or(MemberKind::Full, |data| data.kind);
        let server = cluster.server_mut(node);
        server.kind = kind;
        server.first = Configuration::unknown();
        let Some(plan) = plan else {
            server.owner = identity::owner(&server.disk).map_or(server.owner, |it| (it.cluster, it.node));
            return None;
        };
        server.owner = (plan.cluster, plan.node);

        let members = plan.members.as_ref()?;
        server.kind = members.kind(plan.node);
        if plan.start == Start::Bootstrap {
            server.first = members.clone();
        }
        Some(Data::new(plan.cluster, plan.node, server.kind))
    }

    /// Records a join if a voter with data has answered it. Only then may earlier attempts be deleted.
    pub(super) fn note_join(&mut self, host: usize, assignment: &Assignment) {
        let has_data = |node: &NodeId| {
            assignment.members.is_voter(*node) && assignment.members.kind(*node) == MemberKind::Full
        };
        if self.respondents(host).iter().any(has_data) {
            self.host_mut(host).joined = Some(assignment.clone());
        }
    }

    /// The number of hosts, including the copies.
    pub(super) fn count(&self) -> usize {
        self.hosts.len()
    }
}

impl Host {
    /// Returns false if no process was running.
    pub(in crate::world::managed) fn end_process(&mut self) -> bool {
        self.run += 1;
        self.participant = None;
        self.stopped_at = None;
        self.retired = None;
        self.lifecycle.take().is_some()
    }

    /// True if its own list has its name.
    pub(in crate::world::managed) fn is_listed(&self) -> bool {
        self.list.named(letter(self.name)).is_some()
    }
}

/// True if a candidate has a log that ends at `goal` or later, or can get one. Each log may name further members.
fn can_reach_log(candidate: &Data, goal: EntryId, sound: &[&Data]) -> bool {
    let is_fetchable = |other: &Data| {
        other.kind == MemberKind::Full
            && other.last > candidate.last
            && candidate.members.is_member(other.node)
    };
    candidate.last >= goal
        || sound
            .iter()
            .any(|other| is_fetchable(other) && can_reach_log(other, goal, sound))
}

/// An id that is short enough to read, and long enough to be unique.
pub(super) fn draw_id(env: &mut Environment) -> u64 {
    env.managed_rng().between(1, 1 << 44)
}
