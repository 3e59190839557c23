//! The continuous backup of a run: production's [`Archiver`] in each node, with its health and the cluster's time.
//!
//! ```text
//! store      the bucket
//! faults     what happens to it, and the other clusters that an operator points at it
//! relocation a move of the backup that replaces objects
//! checker    what must be true of each verdict, each change of the bucket, and the end of a run
//! restores   what must be true of each restore and survey
//! starts     what a starting member can learn from it
//! takeovers  how a recovery takes it over, and what must then be true of the old cluster
//! ```
//!
//! A step of a loop takes no time, and the next one waits as long as its calls would have taken. Steps of other loops run
//! between its calls. The retention is 20 seconds, and all intervals follow from that as in production.
//! Runs that move the backup keep it for an hour, because frequent bases would hide a broken log.

mod checker;
pub(super) mod faults;
mod problems;
mod relocation;
mod restores;
mod starts;
mod store;
pub(super) mod takeovers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Archive, Archiver, BackupProblem, BaseLoop, Keys, Policy, SaveLoop, Setup, ShipLoop};
use quorate_node::clock::ClockReading;
use quorate_node::cluster_clock::ClusterClock;
use quorate_node::codec::frame::ClusterId;
use quorate_node::health::{Monitor, Sample, TICK, Verdict};
use quorate_node::managed::Backup;
use quorate_node::storage::{Identity, LogHold, Storage};
use quorate_raft::{EntryId, NodeId, Status};
use quorate_wal::locks::Mutex;

use self::checker::{Claims, Ledger};
use self::problems::Problems;
use self::relocation::{Relocation, is_planned};
use self::store::{Client, MEANWHILE, Store};
use self::takeovers::Claimed;
use super::hosts::Hosts;
use super::profile::has_records;
use super::{Checked, HealingMark, Local, host_of, machine};
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::Death;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::keyspace::KeyspaceWorkload;

/// The backup of a run.
pub(in crate::world) struct ContinuousBackup {
    /// What a joiner sees once it has data.
    with_data: Backup,
    store: Arc<Mutex<Store>>,
    keys: Keys,
    policy: Policy,
    /// The steps of how many loops in a hundred other steps interrupt.
    interleaving: Chance,
    ledger: Ledger,
    relocation: Option<Relocation>,
    rng: Rng,
    /// The state of each host, by its index.
    parts: Vec<Part>,
}

/// A host's part in it.
#[derive(Default)]
struct Part {
    /// The index of its backup location. If that is the second one, its cluster has another key too.
    location: usize,
    /// True if it runs a cluster for tests, with a shorter retention.
    is_staging: bool,
    /// `None` while no node runs.
    running: Option<Running>,
    claims: Claims,
    /// The takeover that its process or its operator has begun.
    claimed: Option<Claimed>,
}

struct Running {
    loops: Rc<Loops>,
    /// The time of the next step of the loops that ship, keep up and save.
    due: [Time; 3],
    saving: SaveLoop,
    /// The time since which it has been able to find a takeover, and the time of its last step.
    watching: [Time; 2],
    monitor: Monitor,
    clock: ClusterClock,
    report: SentReport,
    /// The backup problem in the last report from each member. An encoded report has only the problem's text.
    problems: BTreeMap<NodeId, Option<BackupProblem>>,
}

/// The last health report that a node has sent to its peers.
#[derive(Clone, Default)]
struct SentReport {
    encoded: Bytes,
    at: Duration,
    /// The backup problem that the report describes.
    problem: Option<BackupProblem>,
}

/// What the steps of a node share. They may run within a call of another step.
struct Loops {
    archiver: Archiver,
    clocks: Arc<Mutex<ClockReading>>,
    shipping: RefCell<ShipLoop>,
    bases: RefCell<BaseLoop>,
    wants_snapshot: Cell<bool>,
}

/// The health that a node reports about the backup.
struct HealthReport<'s> {
    status: &'s Status,
    verdict: Verdict,
    problems: Problems,
    /// The cluster time, if the node knows it.
    time: Option<Duration>,
}

impl ContinuousBackup {
    /// Four in thirteen seeds of the profile `healing` have a backup. Their other draws do not depend on this module.
    pub(in crate::world) fn new(seed: u64, scenario: Scenario) -> Self {
        let mut rng = Rng::new(seed, Stream::Bucket);
        let store = Store {
            locations: Default::default(),
            is_folder: rng.chance(Chance::percent(30)),
            overwrites: scenario == Scenario::Backup && seed % 50 == 49,
            failures: Chance::percent(*rng.pick(&[0, 0, 3, 10])),
            outage_until: Time::START,
            partitioned_until: BTreeMap::new(),
            failure_latency: Duration::from_millis(*rng.pick(&[5, 300, 3_000])),
            now: Time::START,
            waited: Duration::ZERO,
            changes: Vec::new(),
            rng: Rng::new(rng.number(), Stream::Bucket),
        };
        Self {
            with_data: match (seed % 13, scenario) {
                (0 | 5 | 6, Scenario::Healing) => Backup::Restorable,
                (11, Scenario::Healing | Scenario::Backup) => Backup::RestoreDisabled,
                (_, Scenario::Backup) if has_records(seed) => Backup::RestoreDisabled,
                (_, Scenario::Backup) => Backup::Restorable,
                (_, Scenario::Recovery) if !seed.is_multiple_of(3) => Backup::RestoreDisabled,
                _ => Backup::Absent,
            },
            store: Arc::new(Mutex::new(store)),
            keys: if rng.below(4) == 0 {
                key(1)
            } else {
                Keys::default()
            },
            policy: Policy {
                object_bytes: *rng.pick(&[200, 4_000, 1 << 20]) * if has_records(seed) { 20 } else { 1 },
                base_after_bytes: *rng.pick(&[1, 1 << 20]),
                retention: if is_planned(seed, scenario) || scenario == Scenario::Recovery {
                    LONG_RETENTION
                } else {
                    RETENTION
                },
                // Only with long intervals does an idle leader depend on looking for claims.
                ..Policy::with_retention(if scenario == Scenario::Recovery {
                    LONG_RETENTION
                } else {
                    RETENTION
                })
            },
            interleaving: Chance::percent(*rng.pick(&[0, 20, 80])),
            ledger: Ledger::default(),
            relocation: None,
            parts: Vec::new(),
            rng,
        }
    }

    /// Gives a node that is about to start its part in the backup, if the run has one.
    pub(in crate::world) fn start_backup(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        node: NodeId,
        identity: Identity,
        storage: &Storage,
    ) -> Option<LogHold> {
        if !self.exists() {
            return None;
        }

        let host = host_of(node);
        let now = env.now();
        let clocks = Arc::new(Mutex::new(cluster.server(node).clock.reading(now)));
        let part = &self.parts[host];
        let shared = Arc::clone(&clocks);
        let setup = Setup {
            archive: self.connect_host(host, identity.cluster),
            url: BACKUP_URL.to_owned(),
            policy: if part.is_staging {
                Policy::with_retention(RETENTION / 10)
            } else {
                self.policy
            },
            auto_restore: self.with_data == Backup::Restorable,
            identity,
            kind: None,
            disk: cluster.server(node).shared_disk(),
            clock: Box::new(move || *shared.lock()),
            random: self.rng.number(),
        };
        let archiver = Archiver::new(setup, storage);
        let hold = archiver.hold();
        let timeout = env.profile().node.election_timeout();
        self.parts[host].running = Some(Running {
            loops: Rc::new(Loops {
                shipping: RefCell::new(ShipLoop::new(&archiver)),
                bases: RefCell::new(BaseLoop::new(&archiver)),
                archiver,
                clocks,
                wants_snapshot: Cell::new(false),
            }),
            due: [now; 3],
            watching: [now; 2],
            saving: SaveLoop::default(),
            monitor: Monitor::new(timeout, now.since(Time::START)),
            clock: ClusterClock::default(),
            report: SentReport::default(),
            problems: BTreeMap::new(),
        });
        hosts.after(env, Duration::ZERO, host, Local::Archive);
        Some(hold)
    }

    /// Ends the part of a node that is about to end, or that has not started.
    pub(in crate::world) fn end_backup(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        node: NodeId,
        death: Death,
    ) {
        if let Some(loops) = self.loops(env, cluster, host_of(node)) {
            if death == Death::Stopped {
                SaveLoop::default().step(&loops.archiver);
            }
            let part = &mut self.parts[host_of(node)];
            part.running = None;
            part.claims.end_life();
        }
    }

    pub(in crate::world) fn note_snapshot(
        &self,
        env: &Environment,
        cluster: &Cluster,
        node: NodeId,
        id: EntryId,
    ) {
        if let Some(loops) = self.loops(env, cluster, host_of(node)) {
            loops.archiver.note_snapshot(id, id.index.0);
        }
    }

    /// The loops of a host, with their clocks set.
    fn loops(&self, env: &Environment, cluster: &Cluster, host: usize) -> Option<Rc<Loops>> {
        let loops = &self.parts.get(host)?.running.as_ref()?.loops;
        *loops.clocks.lock() = cluster.server(machine(host)).clock.reading(env.now());
        Some(Rc::clone(loops))
    }

    /// Makes a verdict, and runs the steps that are due. Returns true if the archiver requests a snapshot.
    pub(super) fn run_loops(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        keyspace: &mut KeyspaceWorkload,
        hosts: &Hosts,
        host: usize,
    ) -> Checked<bool> {
        let Some(loops) = self.loops(env, cluster, host) else {
            return Ok(false);
        };
        let Some(node) = cluster.node(host) else {
            return Ok(false);
        };
        let status = node.driver.status();
        let applied = node.apply.applier.applied().index;
        let now = env.now();
        hosts.after(env, TICK, host, Local::Archive);
        self.continue_relocation(env);
        loops.archiver.note_applied(applied, applied.0);
        let report = self.make_backup_verdict(env, cluster, hosts, host, &loops, &status);
        self.check_verdict(env, cluster, keyspace, hosts, host, &report)?;
        let store = Arc::clone(&self.store);
        for number in 0..2 {
            while self.part(host).due[number] < now + TICK {
                store.lock().waited = Duration::ZERO;
                let offered = self.begin_interleaving(env, cluster, hosts);
                let pause = loops.step(number, &status).expect("no step is under way");
                end_interleaving(env, offered);
                let due = &mut self.part(host).due[number];
                *due = now.max(*due) + (pause + store.lock().waited).max(TICK / 50);
            }
        }
        self.check_bucket_changes(env, cluster, hosts)?;
        self.check_replaced(env, cluster, host, &status)?;
        let running = self.part(host);
        if running.due[2] <= now {
            running.due[2] = now + running.saving.step(&loops.archiver);
        }
        Ok(loops.wants_snapshot.take())
    }

    fn part(&mut self, host: usize) -> &mut Running {
        self.parts[host].running.as_mut().expect("its node runs")
    }

    /// Sometimes lets the leaders' loops run between the following calls to the bucket, until [`end_interleaving`].
    /// Returns the number of steps that may run.
    fn begin_interleaving(&mut self, env: &Environment, cluster: &Cluster, hosts: &Hosts) -> usize {
        let now = env.now();
        self.store.lock().now = now;
        let mut steps = Vec::<Box<dyn FnOnce()>>::new();
        let candidates = if self.rng.chance(self.interleaving) {
            hosts.count()
        } else {
            0
        };
        for host in (0..candidates).filter(|host| cluster.pause_of(env, machine(*host)).is_zero()) {
            let leader = cluster
                .node(host)
                .filter(|it| it.role() == quorate_raft::RoleKind::Leader);
            if let Some(leader) = leader
                && let Some(loops) = self.loops(env, cluster, host)
            {
                let status = Rc::new(leader.driver.status());
                for number in [0, 1, 1, 1] {
                    let loops = Rc::clone(&loops);
                    let status = Rc::clone(&status);
                    steps.push(Box::new(move || _ = loops.step(number, &status)));
                }
            }
        }
        self.rng.shuffle(&mut steps);
        let count = steps.len();
        MEANWHILE.set(steps);
        count
    }

    /// Does what the thread of health does. A report arrives at once, if its way is free.
    fn make_backup_verdict<'s>(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        host: usize,
        loops: &Loops,
        status: &'s Status,
    ) -> HealthReport<'s> {
        let clocks = *loops.clocks.lock();
        for node in status.configuration.members() {
            let peer = hosts.route(env, machine(host), node).map(host_of);
            let peer = peer.filter(|peer| !cluster.network().is_cut(machine(*peer), machine(host)));
            if let Some(report) = peer.and_then(|it| Some(self.parts[it].running.as_ref()?.report.clone())) {
                self.part(host).monitor.receive(node, &report.encoded, report.at);
                self.part(host).problems.insert(node, report.problem);
            }
        }
        let own = self.part(host);
        let findings = loops.archiver.findings();
        let mut sample = Sample::new(status, clocks.real);
        (sample.archived_index, sample.backup) = loops.archiver.report();
        sample.findings = &findings;
        let mut verdict = own.monitor.tick(clocks.monotonic, &sample);
        let problem = loops.archiver.problem();
        own.problems.insert(status.id, problem.clone());
        own.report = SentReport {
            encoded: own.monitor.report().encode(),
            at: clocks.monotonic,
            problem,
        };
        let problems = Problems::of(&verdict.findings, &own.problems);
        let time = own.clock.follow(&verdict, status, clocks);
        loops.archiver.tick(&mut verdict, status, time);
        HealthReport {
            status,
            verdict,
            problems,
            time,
        }
    }

    pub(super) fn exists(&self) -> bool {
        self.with_data != Backup::Absent
    }

    /// A connection whose calls never fail, and which changes nothing.
    fn connect(&self, store: &Arc<Mutex<Store>>, location: usize) -> Archive {
        self.archive(Client {
            store: Arc::clone(store),
            location,
            cluster: None,
            host: None,
        })
    }

    /// A connection from `host` to its backup location.
    fn connect_host(&self, host: usize, cluster: ClusterId) -> Archive {
        self.archive(Client {
            store: Arc::clone(&self.store),
            location: self.parts[host].location,
            cluster: Some(cluster),
            host: Some(host),
        })
    }

    fn archive(&self, client: Client) -> Archive {
        let keys = if client.location == 1 && self.policy.base_after_bytes == 1 {
            key(2)
        } else {
            self.keys.clone()
        };
        Archive::new(Arc::new(client), keys)
    }

    pub(super) fn with_data(&self) -> &Backup {
        &self.with_data
    }

    /// Adds the state for a new host.
    pub(super) fn add_part(&mut self) {
        self.parts.push(Part::default());
    }

    /// Forgets what a host has reported, because its disk is being replaced.
    pub(super) fn reset_claims(&mut self, host: usize) {
        self.parts[host].claims = Claims::default();
    }

    /// True if a host runs a test cluster.
    pub(super) fn is_staging(&self, host: usize) -> bool {
        self.parts[host].is_staging
    }

    /// Makes a host a test cluster that backs up to `location`.
    pub(super) fn set_staging(&mut self, host: usize, location: usize) {
        self.parts[host].is_staging = true;
        self.parts[host].location = location;
    }
}

impl Loops {
    /// Makes a step of the loop that ships, or of the other one, unless it is in one. Returns the pause after it.
    fn step(&self, number: usize, status: &Status) -> Option<Duration> {
        let archiver = &self.archiver;
        let save = || self.wants_snapshot.set(true);
        Some(match number {
            0 => self.shipping.try_borrow_mut().ok()?.step(archiver, status),
            _ => self.bases.try_borrow_mut().ok()?.step(archiver, &save),
        })
    }
}

/// Discards those of the `offered` steps that have not run.
fn end_interleaving(env: &mut Environment, offered: usize) {
    if MEANWHILE.take().len() < offered {
        env.reach_healing(HealingMark::Interleaved);
    }
}

fn key(number: u8) -> Keys {
    Keys::parse(&[number; 32]).expect("a key has 32 bytes")
}

const RETENTION: Duration = Duration::from_secs(20);
const LONG_RETENTION: Duration = Duration::from_secs(3600);
pub(super) const BACKUP_URL: &str = "the bucket";
