//! A member: the real storage and applier on a disk in memory, and the two loops that a leader runs on them.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use quorate_archive::{
    ArchiveError, Head, Point, Shipment, Shipper, Snapshot, Source, Task, Timeline, Tracker, Upkeep, Work,
    Workspace, Writer,
};
use quorate_node::Machine;
use quorate_node::apply::{Applier, ApplyTask, Respond};
use quorate_node::member::{self, Settings};
use quorate_node::saver::{SaveStep, Saver, SaverOutput};
use quorate_node::storage::{Beginning, Identity, Options, Storage, bootstrap_at};
use quorate_raft::{
    Config, Entry, EntryId, GroupId, HardState, Index, Limits, MemberKind, NodeId, Payload, Session, Term,
    Write, WriteSeq,
};
use quorate_wal::{Disk, MemDisk};

use crate::bucket::Client;
use crate::model::{Cluster, Kind, Subject};
use crate::world::World;

pub(crate) struct Member {
    pub(crate) cluster: usize,
    pub(crate) number: u64,
    pub(crate) node: RefCell<Node>,
    /// Each comes with the term in which it has last run.
    shipper: RefCell<(Shipper, u64)>,
    upkeep: RefCell<(Upkeep, u64)>,
    pub(crate) shipping: Arc<Client>,
    pub(crate) leading: Cell<Option<Leading>>,
    /// The seconds by which its clock is ahead.
    pub(crate) skew: Cell<i64>,
    /// The lineage in which its shipper has found other entries than in its log.
    pub(crate) diverged: Cell<Option<u64>>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Leading {
    pub(crate) term: u64,
    /// True if another member has been elected since, so that this one learns of no more entries.
    pub(crate) is_stale: bool,
    /// The steps that it has made since. It steps down after a few.
    stale_steps: u32,
}

pub(crate) struct Node {
    pub(crate) disk: MemDisk,
    storage: Storage,
    applier: Applier<Subject, Nobody>,
    saver: Saver,
    pub(crate) tracker: Tracker,
    /// The index up to which its log is committed.
    pub(crate) stored: Index,
    compacted: Index,
    writes: u64,
    snapshot: Option<(EntryId, Point)>,
}

struct Nobody;

impl<T> Respond<T> for Nobody {
    fn respond(self, _value: T) {}
}

impl Node {
    /// A member that has the first state of its cluster.
    pub(crate) fn begin(cluster: &Cluster, number: u64, kind: Kind) -> Self {
        let (disk, first) = (MemDisk::new(), &cluster.history[0]);
        let (id, segments) = (first.entry.id, kind.segments());
        if id != EntryId::ZERO {
            let (disk, options): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), options(cluster, number));
            let filled = bootstrap_at(&disk, options, &[], Beginning { id, segments }, |segments| {
                for (position, record) in first.state.records() {
                    segments.append(position, record).unwrap();
                }
                Ok(Box::new(first.state.chunks().into_iter().map(Ok)))
            });
            filled.unwrap();
        }
        Self::open(disk, cluster, number, kind, (id.index, id.index))
    }

    /// The node that starts from a copy of this one's disk, as after a loss of power.
    pub(crate) fn restarted(&self, cluster: &Cluster, number: u64, kind: Kind) -> Self {
        let disk = self.disk.fork();
        disk.lose_unsynced();
        let mut node = Self::open(disk, cluster, number, kind, (self.compacted, self.stored));
        node.tracker.timeline = self.tracker.timeline.save(0).into();
        node
    }

    fn open(disk: MemDisk, cluster: &Cluster, number: u64, mut kind: Kind, log: (Index, Index)) -> Self {
        let (shared, options): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), options(cluster, number));
        let settings = Settings::new(options.directory.clone(), core(number));
        let opened = Storage::open(Arc::clone(&shared), options).unwrap();
        let parts = member::Member::start(&shared, opened, kind.machine(), settings).unwrap();
        Self {
            disk,
            storage: parts.storage,
            applier: parts.applier,
            saver: parts.saver,
            tracker: Tracker::new(String::new(), Timeline::default(), None),
            compacted: log.0,
            stored: log.1,
            writes: 0,
            snapshot: None,
        }
    }

    pub(crate) fn applied(&self) -> Index {
        self.applier.applied().index
    }

    pub(crate) fn apply(&mut self, cluster: &Cluster, last: Index) {
        let entries = cluster.entries(self.applied(), last);
        let task = ApplyTask::<Nobody, _> {
            entries,
            ..ApplyTask::default()
        };
        self.applier.process(task).unwrap();
    }

    /// Stores the entries up to `last`, and after them one that is never committed.
    pub(crate) fn store(&mut self, cluster: &Cluster, last: Index) {
        let mut entries = cluster.entries(self.stored, last);
        let Some(EntryId { index, term }) = entries.last().map(|entry| entry.id) else {
            return;
        };
        entries.push(Entry {
            id: EntryId::new(index.next(), term),
            payload: Payload::Command("uncommitted".into()),
        });
        (self.writes, self.stored) = (self.writes + 1, last);
        let write = Write {
            seq: WriteSeq(self.writes),
            reset: None,
            hard_state: Some(HardState { term, vote: None }),
            entries,
        };
        self.storage.append(&[write]).unwrap();
        self.storage.sync().unwrap();
    }

    pub(crate) fn present(&self, clock: Duration) -> Point {
        let index = self.applied();
        Point::new(index, self.applier.machine().archived_revision(index), clock)
    }

    pub(crate) fn save(&mut self, cluster: &Cluster, clock: Duration) {
        self.store(cluster, self.applied());
        let mut next = self.applier.begin_snapshot_again().map(SaveStep::Begin);
        while let Some(step) = next.take() {
            for output in self.saver.step(step, Duration::ZERO, self.applied()).unwrap() {
                if let SaverOutput::Reply(reply) = output {
                    next = self.applier.on_saver(reply, 100);
                } else if let SaverOutput::Saved { meta, .. } = output {
                    self.snapshot = Some((meta.id, self.present(clock)));
                }
            }
        }
    }

    /// Deletes the log up to `index`, as far as the last snapshot allows.
    pub(crate) fn compact(&mut self, cluster: &Cluster, index: Index) {
        let index = index.min(self.snapshot.map_or(Index::ZERO, |(id, _)| id.index));
        if index > self.compacted {
            self.compacted = index;
            self.storage.compact(cluster.at(index).unwrap().entry.id).unwrap();
            self.storage.sync().unwrap();
        }
    }
}

fn options(cluster: &Cluster, number: u64) -> Options {
    Options {
        directory: "memory".to_owned(),
        identity: Identity {
            cluster: cluster.id,
            node: NodeId(number),
            incarnation: cluster.directory(number),
        },
        group: GroupId(1),
        configuration: cluster.history[0].members.as_ref().clone(),
        wal: quorate_wal::Options {
            segment_bytes: 16 << 10,
            ..quorate_wal::Options::new(number.into())
        },
    }
}

/// The core checks the data at each start. It never runs, because the world decides what is committed.
fn core(number: u64) -> Config {
    Config {
        id: NodeId(number),
        group: GroupId(1),
        kind: MemberKind::Full,
        session: Session(number),
        seed: number,
        election_ticks: 10,
        heartbeat_ticks: 2,
        leases: None,
        limits: Limits::default(),
    }
}

impl Member {
    pub(crate) fn new(world: &World, cluster: usize, number: u64, node: Node) -> Self {
        let connect = || world.store.connect(cluster, &world.cluster(cluster).keys);
        let ((archive, shipping), policy) = (connect(), world.profile.policy);
        Self {
            cluster,
            number,
            node: RefCell::new(node),
            shipper: RefCell::new((Shipper::new(archive, policy), 0)),
            upkeep: RefCell::new((Upkeep::new(connect().0, policy), 0)),
            shipping,
            leading: Cell::new(None),
            skew: Cell::new(0),
            diverged: Cell::new(None),
        }
    }

    pub(crate) fn lead(&self, term: u64) {
        self.leading.set(Some(Leading {
            term,
            ..Leading::default()
        }));
    }

    /// True while one of its calls to the bucket waits.
    pub(crate) fn is_busy(&self) -> bool {
        self.shipper.try_borrow().is_err() || self.upkeep.try_borrow().is_err()
    }

    pub(crate) fn clock(&self, world: &World) -> Duration {
        Duration::from_secs(world.now.get().as_secs().saturating_add_signed(self.skew.get()))
    }

    pub(crate) fn head(&self) -> Option<Head> {
        let tracker = &mut self.node.borrow_mut().tracker;
        tracker.lead(self.leading.get().map(|leading| Term(leading.term)));
        tracker.head()
    }

    pub(crate) fn safe(&self) -> Index {
        self.node.borrow().tracker.timeline.safe()
    }

    pub(crate) fn time(&self, world: &World) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.clock(world)
    }

    /// Runs a step of the shipper, if this member leads. Returns the head before the step, and the outcome.
    pub(crate) fn ship(&self, world: &World) -> Option<(Option<Head>, Result<Shipment, ArchiveError>)> {
        let (mut leading, mut running) = (self.leading.get()?, self.shipper.try_borrow_mut().ok()?);
        leading.stale_steps += u32::from(leading.is_stale);
        self.leading.set(Some(leading).filter(|it| it.stale_steps < 7));
        let ((shipper, led), before) = (&mut *running, self.head());
        self.leading.get()?;
        if std::mem::replace(led, leading.term) != leading.term {
            shipper.lead();
        } else if before.is_none() {
            shipper.forget();
        }
        self.shipping
            .is_opening
            .store(before.is_none(), Ordering::Relaxed);
        let (node, cluster) = (self.node.borrow(), world.cluster(self.cluster));
        let (timeline, dated) = (&node.tracker.timeline, before.map(|head| head.reached().index));
        let source = Source {
            writer: &Writer {
                cluster: cluster.id,
                directories: (1..=3).map(|number| cluster.directory(number)).collect(),
            },
            predecessor: cluster.predecessor,
            log: &node.storage.reader(),
            stored: node.stored,
            points: &timeline.points(dated, node.present(self.clock(world))),
            had_backup: timeline.had_backup(),
            now: world.now.get(),
        };
        drop((node, cluster));
        let outcome = shipper.step(&source);
        self.record(
            world,
            leading.term,
            Task::Ship(shipper.head()),
            outcome.clone().err(),
        );
        Some((before, outcome))
    }

    /// Runs a check and a step of work of the upkeep, if this member leads and has a head.
    pub(crate) fn keep_up(&self, world: &World) -> Option<(Work, Option<ArchiveError>)> {
        let (term, head, mut running) = (
            self.leading.get()?.term,
            self.head()?,
            self.upkeep.try_borrow_mut().ok()?,
        );
        let (upkeep, led) = &mut *running;
        if std::mem::replace(led, term) != term {
            upkeep.forget();
        }
        let error = upkeep.check(&head, self.time(world)).err();
        self.record(world, term, Task::Check(upkeep.last_check()), error);
        let work = upkeep.work(&head, self.time(world), &mut Leader(self, world));
        self.record(world, term, Task::Work(upkeep.last_check()), upkeep.error());
        Some((work, upkeep.error()))
    }

    fn record(&self, world: &World, term: u64, task: Task, error: Option<ArchiveError>) {
        self.head();
        self.node
            .borrow_mut()
            .tracker
            .record(Term(term), task, error, self.time(world));
    }
}

struct Leader<'a>(&'a Member, &'a World);

impl quorate_archive::Member for Leader<'_> {
    fn snapshot(&mut self, index: Index) -> Result<Option<Snapshot>, ArchiveError> {
        let Self(member, world) = *self;
        let (mut node, cluster) = (member.node.borrow_mut(), world.cluster(member.cluster));
        if node.snapshot.is_none_or(|(id, _)| id.index < index) {
            let last = index.max(node.applied());
            node.apply(&cluster, last);
            node.save(&cluster, member.clock(world));
        }
        let ((id, point), snapshots) = (node.snapshot.unwrap(), node.storage.snapshots());
        Ok(Some(Snapshot {
            cluster: cluster.id,
            kind: node.applier.machine().kind(),
            meta: snapshots.meta(id).unwrap(),
            point,
            files: snapshots.send(id).unwrap(),
            id: world.rng.below(u64::MAX),
        }))
    }

    fn is_short_of_space(&self) -> bool {
        false
    }
}
