//! The faults of managed members, and the person who edits their lists.

mod manual_changes;
mod mistakes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::managed::{Recovery, Wanted};
use quorate_raft::{Configuration, Limits, MemberKind, NodeId};
use quorate_wal::{DiskOp, MemDisk};

use super::backup::{Bucket, Part};
use super::checker::records::has_records;
use super::checker::replacement::is_unstable;
use super::hosts::Round;
use super::hosts::volume::{Condition, Volume};
use super::{Checked, Event, HealingMark, Host, LETTERS, host_of, letter, machine, name_in};
use crate::fault::Fault;
use crate::profile::{Losses, Options, Profile, Size};
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::server::{Death, Server};
use crate::world::World;
use crate::world::events::ScheduledEvent;

#[derive(Default)]
pub(super) struct Person {
    /// The number of names that a list can have.
    pub(super) names: usize,
    /// The names in the newest list.
    pub(super) listed: BTreeSet<usize>,
    /// The names that some correct list has lacked.
    pub(super) ever_unlisted: BTreeSet<usize>,
    /// The survivor that the person has named last.
    pub(super) recovery: Option<Recovery>,
    /// True if the address of a process that is down times out, and does not refuse.
    pub(super) dead_hosts_are_silent: bool,
    /// The twin of each name that has one, and the hosts at which the name leads to it.
    pub(super) twins: BTreeMap<usize, (usize, Askers)>,
    /// True if processes are told that there has been a cluster, once one has acknowledged a write.
    has_existing: bool,
    has_witness: bool,
    /// The percentage of steps at which a strike is aimed.
    ambushes: u32,
    pub(super) edition: u64,
}

/// The hosts at which a name leads to its twin.
#[derive(Clone, Copy, Debug)]
pub(super) enum Askers {
    /// Those with these bits.
    These(u64),
    /// Each of them, in half of its attempts.
    AnySometimes,
}

/// Makes a healing run of an ordinary one, of which it keeps the delays and the losses.
pub(crate) fn manage(profile: &mut Profile, (seed, scenario): (u64, Scenario), options: &Options) {
    let rng = &mut Rng::new(seed, Stream::Workload);
    let drawn = *rng.pick(&[1, 3, 3, 3, 3, 3, 4, 5, 5]);
    profile.nodes = match options.size {
        Size::Drawn => drawn,
        // No list has two members.
        Size::Exactly(2) => 3,
        Size::Exactly(nodes) => nodes.clamp(1, LETTERS.len() as u64),
    };
    profile.faults = FAULTS
        .into_iter()
        .filter(|fault| rng.coin() || *fault == Fault::LostDirectory)
        .collect();
    let strikes = |fault: &Fault| *fault == Fault::Duplicate || *fault != Fault::DiskStall && fault.strikes();
    profile.strikes = profile.faults.iter().copied().filter(strikes).collect();
    profile
        .faults
        .retain(|fault| !options.edits.without.contains(fault));
    let mut chance = |fault, most| {
        let drawn = u32::try_from(rng.log_between(2_000, most)).expect("below a million");
        Chance(drawn * u32::from(profile.faults.contains(&fault)))
    };
    let network = &mut profile.network;
    (network.drop, network.slow) = (chance(Fault::Drop, 100_000), chance(Fault::SlowTail, 300_000));
    (network.duplicate, network.corrupt) = (Chance::NEVER, Chance::NEVER);
    (network.replay, network.break_transfer) = (Chance::NEVER, Chance::NEVER);
    profile.strike_every = Duration::from_millis(rng.between(1_000, 6_000));
    profile.strike_lasts = Duration::from_millis(*rng.pick(&[500, 3_000, 12_000, 20_000]));
    profile.losses = *rng.pick(&[Losses::Tolerable, Losses::Tolerable, Losses::Any]);
    // Half of the runs of the backup keep their cluster for longer.
    if Bucket::of(seed, scenario).exists() && (scenario == Scenario::Healing || seed.is_multiple_of(2)) {
        profile.losses = Losses::Any;
    }
    profile.witnesses = *rng.pick(&[Chance::NEVER, Chance::NEVER, Chance::percent(100)]);
    profile.wanted = Chance::NEVER;
    let (node, client) = (&mut profile.node, &mut profile.client);
    // The election timeout is that of production. Ticks are longer, because they are most of the work of a run.
    (node.tick, node.heartbeat_ticks, node.election_ticks) = (TICK, 1, 5);
    (node.leases, node.drift, node.turn) = (None, 0, Duration::ZERO);
    (node.segment_bytes, node.chunk_bytes, node.snapshot_every) =
        (16 << 10, 1 << 10, *rng.pick(&[5, 10_000]));
    node.limits = Limits {
        max_message_bytes: *rng.pick(&[200, 1 << 20]),
        retained_entries: 2,
        ..Limits::default()
    };
    (client.clients, client.readers, client.sessions) = (client.clients.min(1), 0, None);
    (client.reads, client.patience) = (Chance::percent(10), Duration::from_secs(2));
    client.think = Duration::from_secs(*rng.pick(&[1, 3, 10]));
    if is_unstable(seed, scenario) {
        // The log is compacted early, so that new members need a snapshot.
        node.snapshot_every = 5;
        client.think = Duration::from_millis(500);
    }
    if has_records(seed) {
        // A member without a snapshot would get the values from the log.
        (node.snapshot_every, node.segment_bytes) = (20, 32 << 10);
        profile.strikes = vec![Fault::Rot, Fault::Crash];
        (profile.nodes, profile.faults) = (3, profile.strikes.iter().copied().collect());
        profile.strike_lasts = Duration::from_secs(1);
        profile.witnesses = Chance::percent(100 * u32::from(!seed.is_multiple_of(4)));
    }
}

impl Person {
    /// The newest list, read from its text.
    pub(super) fn list(&self) -> Arc<Wanted> {
        Arc::new(self.text().parse().expect("the person writes correct lists"))
    }

    pub(super) fn text(&self) -> String {
        let line = |name: &usize| {
            let kind = if self.has_witness && *name == WITNESS {
                " witness"
            } else {
                ""
            };
            format!("{0}={0}:2380{kind}, ", letter(*name))
        };
        let is_listed = |recovery: &&Recovery| self.listed.contains(&name_in(&recovery.survivor));
        let recovery = self.recovery.iter().filter(is_listed).map(Recovery::to_string);
        self.listed.iter().map(line).chain(recovery).collect()
    }
}

impl World {
    /// Starts the listed processes in a random order.
    pub(in crate::world) fn begin_managed(&mut self) -> Checked {
        let (nodes, rng) = (self.servers.len(), &mut self.faults_rng);
        self.managed.person = Person {
            names: nodes.max(5),
            listed: (0..nodes).collect(),
            ever_unlisted: (nodes..nodes.max(5)).collect(),
            dead_hosts_are_silent: rng.coin(),
            has_existing: rng.chance(Chance::percent(25)),
            has_witness: self.profile.witnesses != Chance::NEVER,
            ambushes: *rng.pick(&[0, 5, 25]),
            ..Person::default()
        };
        let spread = Duration::from_millis(*rng.pick(&[100, 1_000, 6_000]));
        self.clients.retry_after = TICK;
        (0..self.managed.person.names).for_each(|name| _ = self.add_host(name));
        for host in 0..nodes {
            let delay = self.faults_rng.span(Duration::ZERO, spread);
            self.switch_on(host, delay);
        }
        // A second process or another list may be there before any cluster is.
        match self.faults_rng.coin() {
            true => self.strike_near(None),
            false => Ok(()),
        }
    }

    /// Adds a machine with an empty disk. It is not a part of the world until it is switched on.
    pub(super) fn add_host(&mut self, name: usize) -> usize {
        let (host, person) = (self.managed.hosts.len(), &self.managed.person);
        let mut server = Server::new(
            self.seed,
            (machine(host), MemberKind::Full),
            &self.profile.node,
            Configuration::unknown(),
        );
        (server.is_lost, server.is_managed) = (true, true);
        self.servers.insert(machine(host), server);
        self.managed.hosts.push(Host {
            name,
            is_copy: false,
            list: person.list(),
            edition: (person.edition, self.now()),
            volume: Volume::default(),
            backup: None,
            unmounted: None,
            beneath: Default::default(),
            mounted: self.now(),
            lifecycle: None,
            next: None,
            peers: None,
            turn: 0,
            turned: self.now(),
            round: Round::default(),
            candidate: None,
            called: None,
            joined: None,
            look: self.first_look(),
            part: Part::default(),
        });
        host
    }

    pub(super) fn switch_on(&mut self, host: usize, delay: Duration) {
        self.server(machine(host)).is_lost = false;
        let known = self.everyone().into_iter().filter(|it| !self.is_copy(*it));
        self.clients.know(known.collect());
        self.schedule.after(delay, ScheduledEvent::Restart(machine(host)));
    }

    /// The host to which an address leads when `asker` looks it up. None listens at a wrong port.
    pub(super) fn resolve(&mut self, asker: usize, address: &str) -> Option<usize> {
        let name = name_in(address);
        address
            .ends_with(":2380")
            .then(|| match self.managed.person.twins.get(&name) {
                Some((twin, Askers::These(bits))) if bits >> (asker % 64) & 1 == 1 => *twin,
                Some((twin, Askers::AnySometimes)) if self.managed.rng.coin() => *twin,
                Some(_) | None => name,
            })
    }

    /// True if a process that starts now is told that there has been a cluster.
    pub(super) fn says_existing(&self) -> bool {
        self.managed.person.has_existing && self.clients.counts().answered > 0
    }

    /// Sometimes aims a strike at the moments after a step of this host.
    pub(super) fn lie_in_wait(&mut self, host: usize) {
        let ambushes = Chance::percent(self.managed.person.ambushes);
        if self.managed.rng.chance(ambushes) {
            let delay = self.managed.rng.tail(Duration::ZERO, Duration::from_millis(60));
            self.later(delay, Event::Ambush(host));
        }
    }

    /// Stalls disks while the members change. A change that is slow to commit shows who acts on it too early.
    pub(super) fn stall_change(&mut self) {
        if self.profile.faults.contains(&Fault::DiskStall) && !self.are_faults_over() {
            for node in self.everyone() {
                let stall = self.managed.rng.span(Duration::ZERO, LONGEST_STALL)
                    * u32::from(self.managed.rng.below(3) > 0);
                self.server(node).stalled_until = self.now() + stall;
            }
        }
    }

    /// Carries out the faults that have a meaning of their own here. Returns false for the others.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others strike as in every run")]
    pub(in crate::world) fn befall_managed(
        &mut self,
        fault: Fault,
        node: NodeId,
        lasts: Duration,
        rng: &mut Rng,
    ) -> bool {
        self.consider_recovery();
        let host = host_of(node);
        if self.host(host).is_copy {
            return true;
        }
        self.make_mistake(host, lasts);
        if self.managed.bucket.exists() {
            let struck = self.strike_backup(host, lasts);
            self.managed.ledger.found = self.managed.ledger.found.take().or(struck.err());
        }
        match fault {
            Fault::LostDirectory => self.lose_disks(host, lasts, rng),
            Fault::Rot if self.keyspace.is_some() => {
                let rotted = self.rot_twice(host, lasts, rng);
                self.managed.ledger.found = self.managed.ledger.found.take().or(rotted.err());
            }
            Fault::Rot if self.destroy(host, lasts) => self.damage_directory(host, lasts, rng),
            Fault::Rot => {}
            Fault::OldCopy => self.back_up_or_put_back(host, lasts),
            // Later calls are those of a process that moves its data.
            Fault::DiskError => {
                self.server(node)
                    .fail_nth(*rng.pick(&BREAKING), rng.log_between(1, 16), Death::PowerLost)
            }
            Fault::Duplicate => {
                let askers = [
                    Askers::These(0),
                    Askers::These(rng.number()),
                    Askers::These(u64::MAX),
                    Askers::AnySometimes,
                ];
                self.duplicate(host, *rng.pick(&askers));
            }
            // What has waited for the end of a pause cannot be called back, so it must end with the faults.
            Fault::Pause => self.server(node).paused_until = (self.now() + lasts).min(self.faults_end),
            Fault::ClockJump => {
                // By its own clock, the answers so far are then long ago.
                if let Some(peers) = &mut self.host_mut(host).peers {
                    peers.answered.clear();
                }
                return false;
            }
            Fault::Reconfigure => self.resize(rng, lasts),
            _ => return false,
        }
        true
    }

    pub(super) fn crash(&mut self, host: usize, lasts: Duration) {
        self.restart(machine(host), Death::PowerLost, lasts);
    }

    /// Stops a host whose directory is to become useless. Returns false if the run must keep a majority, and needs it.
    pub(super) fn destroy(&mut self, host: usize, lasts: Duration) -> bool {
        let cluster = self.data(host).map(|data| data.cluster);
        let is_needed = cluster.is_some_and(|cluster| !self.can_go_on(cluster, |other| other != host));
        let may = self.profile.losses == Losses::Any || !is_needed;
        if may {
            self.tell(host, || "lost its data directory");
            self.crash(host, lasts);
        }
        may
    }

    /// Gives a host that runs no node another disk, and returns the one before.
    pub(super) fn swap_disk(&mut self, host: usize, (disk, volume): (MemDisk, Volume)) -> (MemDisk, Volume) {
        self.server(machine(host)).make_room();
        self.host_mut(host).part.claims = Default::default();
        let now = self.now();
        let old = std::mem::replace(&mut self.host_mut(host).volume, volume);
        let lost = old.all().map(|data| (now, data.clone()));
        self.managed.ledger.lost.extend(lost);
        (std::mem::replace(&mut self.server(machine(host)).disk, disk), old)
    }

    fn lose_disks(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let mut others = Vec::from_iter(
            self.hosts()
                .filter(|it| *it != host && !self.servers[&machine(*it)].is_lost),
        );
        rng.shuffle(&mut others);
        let more = match self.managed.bucket.exists() {
            true => *rng.pick(&[0, 1, others.len(), others.len()]),
            false => *rng.pick(&[0, 0, 0, 0, 1, 1, others.len()]),
        };
        for host in [host].into_iter().chain(others.into_iter().take(more)) {
            if self.destroy(host, rng.span(Duration::ZERO, lasts)) {
                self.swap_disk(host, Default::default());
            }
        }
    }

    /// Damages a small file beyond correction. In half of the cases the disk has little room beside the old data.
    pub(super) fn damage_directory(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let (file, condition) = *rng.pick(&[
            ("PROGRESS", Condition::Refused),
            ("IDENTITY", Condition::Nameless),
        ]);
        let (file, node) = (Path::new(file), machine(host));
        let disk = self.servers[&node].disk.clone();
        // Without that file nothing would prove whose directory this is, and the process would rightly refuse it.
        let has_run = disk.contents(Path::new("PROGRESS")).is_ok();
        if has_run
            && disk.contents(file).is_ok_and(|text| text.starts_with(b"q"))
            && disk.flip(file, 0, 0x0f).is_ok()
            && let Some(data) = self.data_mut(host)
        {
            data.condition = condition.max(data.condition);
        }
        if rng.coin() {
            self.reach(HealingMark::HalfFull);
            let room = rng.between(3, 5) * self.profile.node.segment_bytes;
            self.server(node).leave_room(room);
            self.schedule.after(2 * lasts, ScheduledEvent::Room(node));
        }
    }

    /// Puts back the backup of some host's disk. If none has one, it stops this host for a moment and makes one.
    fn back_up_or_put_back(&mut self, host: usize, lasts: Duration) {
        let backed_up = self.hosts().find(|it| self.host(*it).backup.is_some());
        let Some(host) = backed_up else {
            self.crash(host, Duration::ZERO);
            let (disk, volume) = self.copy_of(host);
            let is_own = volume
                .data()
                .is_some_and(|data| self.managed.ledger.drawn_by[&data.node] == host);
            self.host_mut(host).backup = is_own.then_some((disk, volume));
            return;
        };
        if self.destroy(host, lasts) {
            let backup = self.host_mut(host).backup.take().expect("it has one");
            self.managed.ledger.has_put_back = true;
            self.swap_disk(host, backup);
        }
    }

    fn copy_of(&self, host: usize) -> (MemDisk, Volume) {
        let disk = self.servers[&machine(host)].disk.fork();
        let mut volume = self.host(host).volume.clone();
        let sound = volume
            .0
            .iter_mut()
            .filter(|data| data.condition == Condition::Sound);
        sound.for_each(|data| data.condition = Condition::Stale);
        disk.clear_faults();
        (disk, volume)
    }

    /// Starts a second process with the name of a host, or changes where a name leads that has one.
    fn duplicate(&mut self, host: usize, askers: Askers) {
        let (mut name, twins) = (self.host(host).name, &self.managed.person.twins);
        if !twins.contains_key(&name) && twins.len() == MOST_TWINS {
            name = *twins.keys().next().expect("there are twins");
        }
        let known = twins.get(&name).map(|(twin, _)| *twin);
        let twin = known.unwrap_or_else(|| self.add_host(name));
        self.managed.person.twins.insert(name, (twin, askers));
        self.switch_on(twin, Duration::ZERO);
        self.tell(twin, || {
            format!(
                "is running with the same member name as another process (reachable from hosts: \
                 {askers:x?})"
            )
        });
    }

    fn resize(&mut self, rng: &mut Rng, spread: Duration) {
        let mut names: Vec<usize> = (0..self.managed.person.names).collect();
        let size = *rng.pick(&[1, 3, 3, 3, 4, 5, 5]);
        if size > 1 && rng.chance(Chance::percent(25)) {
            rng.shuffle(&mut names);
        }
        self.managed.person.listed = names.into_iter().take(size).collect();
        self.publish(spread);
    }

    /// Sends the newest list to all hosts. Each gets it within `spread`.
    pub(super) fn publish(&mut self, spread: Duration) {
        let person = &mut self.managed.person;
        person
            .ever_unlisted
            .extend((0..person.names).filter(|name| !person.listed.contains(name)));
        person.edition += 1;
        let (list, text, edition) = (person.list(), person.text(), person.edition);
        self.note(format!("operator updated the members file: {text}"));
        for host in Vec::from_iter(self.hosts()) {
            let delay = self.managed.rng.span(Duration::ZERO, spread);
            self.later(delay, Event::List(host, edition, Arc::clone(&list)));
        }
    }

    pub(super) fn on_list(&mut self, host: usize, edition: u64, list: Arc<Wanted>) {
        let (now, own) = (self.now(), self.host_mut(host));
        if edition < own.edition.0 {
            return;
        }
        let is_new = std::mem::replace(&mut own.list, list) != own.list;
        own.edition = (edition, if is_new { now } else { own.edition.1 });
        if own.lifecycle.is_none() && own.is_listed() {
            self.switch_on(host, Duration::ZERO);
        }
        if is_new {
            self.tell(host, || "received the updated members file");
            self.note_list(host);
        }
    }
}

/// Each run has about half of them, and always lost directories.
const FAULTS: [Fault; 16] = [
    Fault::ClockJump,
    Fault::Pause,
    Fault::Drop,
    Fault::SlowTail,
    Fault::DiskStall,
    Fault::DiskError,
    Fault::Crash,
    Fault::PowerLoss,
    Fault::LostDirectory,
    Fault::Rot,
    Fault::OldCopy,
    Fault::Duplicate,
    Fault::Reconfigure,
    Fault::Halves,
    Fault::Isolate,
    Fault::OneWay,
];
const BREAKING: [DiskOp; 4] = [DiskOp::Rename, DiskOp::Rename, DiskOp::SyncDir, DiskOp::Remove];
pub(super) const TICK: Duration = Duration::from_millis(200);
const LONGEST_STALL: Duration = Duration::from_millis(1_500);
/// The name of the witness, in the runs that have one.
const WITNESS: usize = 2;
const MOST_TWINS: usize = 2;
