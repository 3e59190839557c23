//! The continuous backup of a run: production's [`Archiver`] in each node, with its health and the cluster's time.
//!
//! ```text
//! store      the bucket
//! faults     what happens to it, and the other clusters that a person points at it
//! relocation a move of the backup that replaces objects
//! judge      what must be true of each verdict, each change of the bucket, and the end of a run
//! restores   what must be true of each restore and survey
//! ```
//!
//! A step of a loop takes no time, and the next one waits as long as its calls would have taken. Steps of other loops run
//! between its calls. The retention is 20 seconds, and all intervals follow from that as in production.
//! Runs that move the backup keep it for an hour, because frequent bases would hide a broken log.

mod checker;
mod faults;
mod problems;
mod relocation;
mod restores;
mod store;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Archive, Archiver, BackupProblem, BaseLoop, Keys, Policy, SaveLoop, Setup, ShipLoop};
use quorate_node::clock::ClockReading;
use quorate_node::codec::frame::ClusterId;
use quorate_node::health::{Monitor, Sample, TICK};
use quorate_node::managed::Backup;
use quorate_node::storage::{Identity, LogHold, Storage};
use quorate_node::supervisor::ClusterClock;
use quorate_raft::{EntryId, NodeId, Status};
use quorate_wal::locks::Mutex;

use self::checker::{Claims, Ledger};
use self::problems::Problems;
use self::relocation::{Relocation, is_planned};
use self::store::{Client, MEANWHILE, Store};
use super::checker::records::has_records;
use super::{Checked, HealingMark, Local, host_of, machine};
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::Death;
use crate::world::World;

/// The backup of a run.
pub(super) struct Bucket {
    /// What a joiner sees once it has data.
    pub(super) with_data: Backup,
    store: Arc<Mutex<Store>>,
    keys: Keys,
    policy: Policy,
    /// The steps of how many loops in a hundred other steps interrupt.
    interleaving: Chance,
    ledger: Ledger,
    relocation: Option<Relocation>,
    rng: Rng,
}

/// A host's part in it.
#[derive(Default)]
pub(super) struct Part {
    /// The place at which its URL points. If that is the other one, its cluster has another key too.
    place: usize,
    /// True if it runs a cluster for tests, with a shorter retention.
    pub(super) is_staging: bool,
    /// `None` while no node runs.
    running: Option<Running>,
    pub(super) claims: Claims,
}

struct Running {
    loops: Rc<Loops>,
    /// The time of the next step of the loops that ship, keep up and save.
    due: [Time; 3],
    saving: SaveLoop,
    monitor: Monitor,
    clock: ClusterClock,
    /// Its last health report, the time of that report, and the backup problem that it describes.
    report: (Bytes, Duration, Option<BackupProblem>),
    /// The backup problem in the last report from each member. An encoded report has only the problem's text.
    problems: BTreeMap<NodeId, Option<BackupProblem>>,
}

/// What the steps of a node share. They may run within a call of another step.
struct Loops {
    archiver: Archiver,
    clocks: Arc<Mutex<ClockReading>>,
    shipping: RefCell<ShipLoop>,
    bases: RefCell<BaseLoop>,
    wants_snapshot: Cell<bool>,
}

impl Bucket {
    /// Four in thirteen seeds of the profile `healing` have a backup. Their other draws do not depend on this module.
    pub(super) fn of(seed: u64, scenario: Scenario) -> Self {
        let mut rng = Rng::new(seed, Stream::Bucket);
        let store = Store {
            places: Default::default(),
            is_folder: rng.chance(Chance::percent(30)),
            overwrites: scenario == Scenario::Backup && seed % 50 == 49,
            failures: Chance::percent(*rng.pick(&[0, 0, 3, 10])),
            outage: (Time::START, Duration::from_millis(*rng.pick(&[5, 300, 3_000]))),
            now: Time::START,
            waited: Duration::ZERO,
            changes: Vec::new(),
            rng: Rng::new(rng.number(), Stream::Bucket),
        };
        Self {
            with_data: match (seed % 13, scenario) {
                (0 | 5 | 6, Scenario::Healing) => Backup::Restorable,
                (11, Scenario::Healing | Scenario::Backup) => Backup::Kept,
                (_, Scenario::Backup) if has_records(seed) => Backup::Kept,
                (_, Scenario::Backup) => Backup::Restorable,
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
                retention: if is_planned(seed, scenario) {
                    Duration::from_secs(3600)
                } else {
                    RETENTION
                },
                ..Policy::keeping(RETENTION)
            },
            interleaving: Chance::percent(*rng.pick(&[0, 20, 80])),
            ledger: Ledger::default(),
            relocation: None,
            rng,
        }
    }

    pub(super) fn exists(&self) -> bool {
        self.with_data != Backup::Absent
    }

    fn connect(&self, store: &Arc<Mutex<Store>>, place: usize, cluster: Option<ClusterId>) -> Archive {
        let keys = match place == 1 && self.policy.base_after_bytes == 1 {
            true => key(2),
            false => self.keys.clone(),
        };
        let store = Arc::clone(store);
        Archive::new(
            Arc::new(Client {
                store,
                place,
                cluster,
            }),
            keys,
        )
    }
}

impl Loops {
    /// Makes a step of the loop that ships, or of the other one, unless it is in one. Returns the pause after it.
    fn step(&self, number: usize, status: &Status) -> Option<Duration> {
        let (archiver, save) = (&self.archiver, || self.wants_snapshot.set(true));
        Some(match number {
            0 => self.shipping.try_borrow_mut().ok()?.step(archiver, status),
            _ => self.bases.try_borrow_mut().ok()?.step(archiver, &save),
        })
    }
}

impl World {
    /// Gives a node that is about to start its part in the backup, if the run has one.
    pub(in crate::world) fn start_backup(
        &mut self,
        node: NodeId,
        identity: Identity,
        storage: &Storage,
    ) -> Option<LogHold> {
        let (host, now) = (self.managed.bucket.exists().then(|| host_of(node))?, self.now());
        let clocks = Arc::new(Mutex::new(self.servers[&node].clock.reading(now)));
        let bucket = &mut self.managed.bucket;
        let part = &mut self.managed.hosts[host].part;
        let shared = Arc::clone(&clocks);
        let setup = Setup {
            archive: bucket.connect(&bucket.store, part.place, Some(identity.cluster)),
            url: "the bucket".to_owned(),
            policy: if part.is_staging {
                Policy::keeping(RETENTION / 10)
            } else {
                bucket.policy
            },
            auto_restore: bucket.with_data == Backup::Restorable,
            identity,
            kind: None,
            disk: self.servers[&node].shared_disk(),
            clock: Box::new(move || *shared.lock()),
            random: bucket.rng.number(),
        };
        let archiver = Archiver::new(setup, storage);
        let (hold, timeout) = (archiver.hold(), self.profile.node.election_timeout());
        part.running = Some(Running {
            loops: Rc::new(Loops {
                shipping: RefCell::new(ShipLoop::new(&archiver)),
                bases: RefCell::new(BaseLoop::new(&archiver)),
                archiver,
                clocks,
                wants_snapshot: Cell::new(false),
            }),
            due: [now; 3],
            saving: SaveLoop::default(),
            monitor: Monitor::new(timeout, now.since(Time::START)),
            clock: ClusterClock::default(),
            report: Default::default(),
            problems: BTreeMap::new(),
        });
        self.after(Duration::ZERO, host, Local::Archive);
        Some(hold)
    }

    /// Ends the part of a node that is about to end, or that has not started.
    pub(in crate::world) fn end_backup(&mut self, node: NodeId, death: Death) {
        if let Some(loops) = self.loops(host_of(node)) {
            (death == Death::Stopped).then(|| SaveLoop::default().step(&loops.archiver));
            let part = &mut self.host_mut(host_of(node)).part;
            part.running = None;
            part.claims.end_life();
        }
    }

    pub(in crate::world) fn note_snapshot(&self, node: NodeId, id: EntryId) {
        let loops = self.loops(host_of(node));
        loops.inspect(|loops| loops.archiver.note_snapshot(id, id.index.0));
    }

    /// The loops of a host, with their clocks set.
    fn loops(&self, host: usize) -> Option<Rc<Loops>> {
        let loops = &self.managed.hosts.get(host)?.part.running.as_ref()?.loops;
        *loops.clocks.lock() = self.servers[&machine(host)].clock.reading(self.now());
        Some(Rc::clone(loops))
    }

    /// Makes a verdict, and the steps that are due.
    pub(super) fn archive(&mut self, host: usize) -> Checked {
        let (Some(loops), Some(node)) = (self.loops(host), self.node(host)) else {
            return Ok(());
        };
        let status = node.driver.status();
        let applied = node.apply.applier.applied().index;
        let now = self.now();
        self.after(TICK, host, Local::Archive);
        self.continue_relocation();
        loops.archiver.note_applied(applied, applied.0);
        self.make_backup_verdict(host, &loops, &status)?;
        let store = Arc::clone(&self.managed.bucket.store);
        for number in 0..2 {
            while self.part(host).due[number] < now + TICK {
                store.lock().waited = Duration::ZERO;
                let pause = self
                    .interleaved(|_| loops.step(number, &status))
                    .expect("no step is under way");
                let due = &mut self.part(host).due[number];
                *due = now.max(*due) + (pause + store.lock().waited).max(TICK / 50);
            }
        }
        self.judge_changes()?;
        let running = self.part(host);
        if running.due[2] <= now {
            running.due[2] = now + running.saving.step(&loops.archiver);
        }
        let wants_snapshot = loops.wants_snapshot.take();
        drop(loops);
        if wants_snapshot && self.node(host).is_some() {
            let step = self.running(machine(host)).apply.applier.begin_snapshot_again();
            self.run_saver(machine(host), step.map(quorate_node::saver::SaveStep::Begin))?;
        }
        Ok(())
    }

    fn part(&mut self, host: usize) -> &mut Running {
        self.host_mut(host).part.running.as_mut().expect("its node runs")
    }

    /// Does work with the bucket. Sometimes the loops of the leaders make steps between its calls.
    fn interleaved<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let (now, bucket) = (self.now(), &mut self.managed.bucket);
        bucket.store.lock().now = now;
        let mut steps = Vec::<Box<dyn FnOnce()>>::new();
        let hosts = self.managed.hosts.len() * usize::from(bucket.rng.chance(bucket.interleaving));
        for host in (0..hosts).filter(|host| self.pause_of(machine(*host)).is_zero()) {
            let leader = self
                .node(host)
                .filter(|it| it.role() == quorate_raft::RoleKind::Leader);
            if let Some(own) = leader.and_then(|it| Some(Rc::new((self.loops(host)?, it.driver.status())))) {
                let owners = [0, 1, 1, 1].map(|number| (number, Rc::clone(&own)));
                steps.extend(
                    owners.map(|(number, own)| Box::new(move || _ = own.0.step(number, &own.1)) as _),
                );
            }
        }
        self.managed.bucket.rng.shuffle(&mut steps);
        let count = steps.len();
        MEANWHILE.set(steps);
        let outcome = work(self);
        if MEANWHILE.take().len() < count {
            self.reach(HealingMark::Interleaved);
        }
        outcome
    }

    /// Does what the thread of health does. A report arrives at once, if its way is free.
    fn make_backup_verdict(&mut self, host: usize, loops: &Loops, status: &Status) -> Checked {
        let clocks = *loops.clocks.lock();
        for node in status.configuration.members() {
            let peer = self.route(machine(host), node).map(host_of);
            let peer = peer.filter(|peer| !self.network.is_cut(machine(*peer), machine(host)));
            if let Some((report, at, problem)) =
                peer.and_then(|it| Some(self.host(it).part.running.as_ref()?.report.clone()))
            {
                self.part(host).monitor.receive(node, &report, at);
                self.part(host).problems.insert(node, problem);
            }
        }
        let (own, findings) = (self.part(host), loops.archiver.findings());
        let mut sample = Sample::new(status, clocks.real);
        ((sample.archived_index, sample.backup), sample.findings) = (loops.archiver.report(), &findings);
        let mut verdict = own.monitor.tick(clocks.monotonic, &sample);
        let problem = loops.archiver.problem();
        own.problems.insert(status.id, problem.clone());
        own.report = (own.monitor.report().encode(), clocks.monotonic, problem);
        let problems = Problems::of(&verdict.findings, &own.problems);
        let time = own.clock.follow(&verdict, status, clocks);
        loops.archiver.tick(&mut verdict, status, time);
        self.judge_verdict(host, status, &verdict, problems, time)
    }
}

fn key(number: u8) -> Keys {
    Keys::parse(&[number; 32]).expect("a key has 32 bytes")
}

const RETENTION: Duration = Duration::from_secs(20);
