//! One machine: a disk, a clock, and perhaps a process made of the production driver, storage and applier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::admission::{Admission, Need, Objection};
use quorate_node::apply::Applier;
use quorate_node::codec::{Frame, Incarnation, StreamKind, Welcome, frame::ClusterId};
use quorate_node::driver::{Driver, DriverInput, InputOf};
use quorate_node::member::{Member, Settings};
use quorate_node::saver::{Saver, SaverOutput};
use quorate_node::storage::{Identity, Opened, Options, Storage};
use quorate_node::transfer::{Received, Receiver, Stream};
use quorate_raft::{
    Config, Configuration, Entry, EntryId, GroupId, Index, Limits, MemberKind, Node, NodeId, Session, Status,
    Term, Write,
};
use quorate_wal::{Disk, MemDisk};

use crate::client::Caller;
use crate::command::Stop;
use crate::machine::Store;
use crate::ports::Queues;
use crate::refusal::Refusal;
use crate::rng::Rng;
use crate::tally::Ballot;
use crate::{Error, Millis};

pub(crate) struct Server {
    pub(crate) id: NodeId,
    pub(crate) process: Option<Box<Process>>,
    /// A copy of the log for the picture: that of the process, or without one that of the disk.
    pub(crate) log: Vec<Entry>,
    /// The state of the disk while no process runs.
    pub(crate) at_rest: Summary,
    pub(crate) sync_time: Millis,
    pub(crate) clock_percent: u64,
    /// The moment at which a removed member leaves the picture.
    pub(crate) retires: Option<Millis>,
    disk: MemDisk,
    first_members: Configuration,
    seed: u64,
    rng: Rng,
}

/// The facts about a node, from its process or else from its disk.
#[derive(Clone, Copy, Default)]
pub(crate) struct Summary {
    /// Its role, or the reason why it does not run.
    pub(crate) role: &'static str,
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
    pub(crate) base: Index,
    pub(crate) commit: Index,
    pub(crate) durable: Index,
}

pub(crate) struct Process {
    pub(crate) driver: Driver<Queues>,
    pub(crate) storage: Storage,
    pub(crate) applier: Applier<Store, Caller>,
    saver: Saver,
    receiver: Receiver,
    admission: Admission,
    pub(crate) next_tick: Millis,
    pub(crate) syncing_since: Option<Millis>,
    /// The index of the newest snapshot.
    pub(crate) snapshot: Index,
    /// True if the process got an input since its driver was last flushed.
    pub(crate) is_busy: bool,
    /// The answers in its latest campaign.
    pub(crate) ballot: Option<Ballot>,
    /// True if it has asked for pre-votes since it last had a leader.
    pub(crate) has_asked: bool,
    /// Its latest no to each node.
    pub(crate) refusals: BTreeMap<NodeId, Refusal>,
    /// The next indexes that each follower has refused to this leader, highest first.
    pub(crate) refused_next: BTreeMap<NodeId, Vec<Index>>,
}

impl Server {
    pub(crate) fn new(id: NodeId, seed: u64, first_members: Configuration) -> Self {
        Self {
            id,
            process: None,
            log: Vec::new(),
            at_rest: Summary::default(),
            sync_time: SYNC_TIME,
            clock_percent: 100,
            retires: None,
            disk: MemDisk::new(),
            first_members,
            seed,
            rng: Rng::new(seed, id.0),
        }
    }

    pub(crate) fn start(&mut self, now: Millis, limits: Limits) -> Result<(), Error> {
        let (storage, opened) = self.open(self.disk.clone())?;
        let core = Config {
            id: self.id,
            group: GROUP,
            kind: MemberKind::Full,
            session: Session(self.rng.next() >> 32),
            seed: self.rng.next(),
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            leases: None,
            limits,
        };
        let settings = Settings::new(self.id.to_string(), core);
        let snapshot = opened.stored.snapshot.id;
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let store = Store::new(Rng::new(self.seed, !self.id.0));
        let member = Member::start(&disk, (storage, opened), store, settings)?;
        self.process = Some(Box::new(Process {
            driver: Driver::new(member.node, Queues::default()),
            applier: member.applier,
            saver: member.saver,
            receiver: member.receiver,
            storage: member.storage,
            admission: member.admission,
            next_tick: now + 1 + self.rng.below(TICK),
            syncing_since: None,
            snapshot: snapshot.index,
            is_busy: true,
            ballot: None,
            has_asked: false,
            refusals: BTreeMap::new(),
            refused_next: BTreeMap::new(),
        }));
        Ok(())
    }

    /// Ends the process. Returns the entries that the log has lost by it.
    pub(crate) fn stop(&mut self, how: Stop) -> Result<Vec<EntryId>, Error> {
        let durable = self
            .node()
            .map_or(self.at_rest.durable, |node| node.status().durable_index);
        self.process = None;
        match how {
            Stop::Kill => self.disk.kill_process(),
            Stop::Unplug => self.disk.lose_unsynced(),
            Stop::Tear => self.disk.crash(&mut || self.rng.next()),
            Stop::Wipe => (self.disk, self.first_members) = (MemDisk::new(), Configuration::unknown()),
        }
        let before = std::mem::take(&mut self.log);
        // This stays if recovery refuses the disk.
        self.at_rest.role = "corrupt";
        // On a copy, because recovery repairs and syncs what it finds.
        let (_, opened) = self.open(self.disk.fork())?;
        let stored = opened.stored;
        let (role, durable) = match how {
            Stop::Kill => ("killed", durable),
            Stop::Unplug | Stop::Tear => ("no power", stored.last.index),
            Stop::Wipe => ("empty disk", Index::ZERO),
        };
        let base = stored.base.index;
        self.at_rest = Summary {
            role,
            term: stored.hard_state.term,
            vote: stored.hard_state.vote,
            base,
            commit: opened.committed,
            durable,
        };
        let is_lost =
            |id: &EntryId| id.index > base && self.entry(id.index).is_none_or(|entry| entry.id != *id);
        Ok(before.iter().map(|entry| entry.id).filter(is_lost).collect())
    }

    pub(crate) fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| process.driver.node())
    }

    pub(crate) fn status(&self) -> Option<Status> {
        self.node().map(Node::status)
    }

    pub(crate) fn ballot(&self) -> Option<&Ballot> {
        self.process.as_ref()?.ballot.as_ref()
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.log.first()?.id.index.0)?;
        self.log.get(usize::try_from(offset).ok()?)
    }

    /// The last entry of the log.
    pub(crate) fn last(&self) -> EntryId {
        let on_disk = || self.log.last().map(|entry| entry.id).unwrap_or_default();
        self.node().map_or_else(on_disk, |node| node.status().last)
    }

    /// The length of a tick by this machine's clock.
    pub(crate) fn tick_time(&self) -> Millis {
        TICK * 100 / self.clock_percent
    }

    pub(crate) fn sync_ends(&self) -> Option<Millis> {
        Some(self.process.as_ref()?.syncing_since? + self.sync_time)
    }

    /// Brings the copy of the log up to date.
    pub(crate) fn show(&mut self, write: Write) {
        let Some(process) = &self.process else { return };
        if write.reset.is_some() {
            self.log.clear();
        }
        if let Some(first) = write.entries.first() {
            let node = process.driver.node();
            self.log
                .truncate(self.log.partition_point(|entry| entry.id.index < first.id.index));
            let compacted = self
                .log
                .iter()
                .take_while(|entry| node.term_at(entry.id.index).is_none())
                .count();
            self.log.drain(..compacted);
        }
        self.log.extend(write.entries);
    }

    /// Recovers the storage on `disk`, and reads its log into the copy.
    fn open(&mut self, disk: MemDisk) -> Result<(Storage, Opened), Error> {
        let name = u128::from(self.rng.next());
        let options = Options {
            directory: self.id.to_string(),
            identity: Identity {
                cluster: ClusterId(1),
                node: self.id,
                incarnation: Incarnation(name),
            },
            group: GROUP,
            configuration: self.first_members.clone(),
            wal: quorate_wal::Options {
                segment_bytes: SEGMENT_BYTES,
                ..quorate_wal::Options::new(name)
            },
        };
        let (storage, opened) = Storage::open(Arc::new(disk), options)?;
        self.log.clear();
        let (mut next, last) = (opened.stored.base.index.next(), opened.stored.last.index);
        while next <= last {
            for entry in storage.reader().entries(next, last, SEGMENT_BYTES)? {
                next = entry.id.index.next();
                self.log.push(entry);
            }
        }
        Ok((storage, opened))
    }
}

impl Process {
    pub(crate) fn give(&mut self, input: InputOf<Queues>) {
        self.driver.handle(input);
        self.is_busy = true;
    }

    /// The account of itself that it gives to a peer.
    pub(crate) fn welcome(&self, peer: NodeId) -> Welcome {
        let hello = self.admission.hello(peer, StreamKind::Messages);
        Welcome {
            release: hello.release,
            incarnation: hello.incarnation,
            start: hello.start,
            origin: hello.origin,
        }
    }

    /// False if the peer has another disk than before, or an older one.
    pub(crate) fn admits(&mut self, peer: NodeId, welcome: &Welcome) -> Result<bool, Error> {
        match self.admission.on_welcome(peer, welcome) {
            Err(Objection::Need(Need::Record(seen))) => {
                self.admission.known.first_seen(peer, seen)?;
                self.admits(peer, welcome)
            }
            verdict => Ok(verdict.is_ok()),
        }
    }

    /// Appends the writes that wait and begins their sync, unless one is under way.
    pub(crate) fn begin_sync(&mut self, now: Millis) -> Result<(), Error> {
        if self.syncing_since.is_some() {
            return Ok(());
        }
        let backlog = &mut self.driver.ports_mut().backlog;
        backlog.try_compact(&mut self.storage)?;
        if !backlog.is_empty() && !backlog.append(&mut self.storage)?.is_empty() {
            self.syncing_since = Some(now);
        }
        Ok(())
    }

    /// Saves a snapshot, if anything was applied since the last one. It takes no virtual time.
    pub(crate) fn save_snapshot(&mut self, now: Millis) -> Result<Option<EntryId>, Error> {
        let (now, applied) = (Duration::from_millis(now), self.applier.applied().index);
        let (mut next, mut saved) = (self.applier.trigger_snapshot(), None);
        while let Some(step) = next.take() {
            for output in self.saver.step(step, now, applied)? {
                match output {
                    SaverOutput::Reply(reply) => next = self.applier.on_saver(reply, CHUNK_BYTES),
                    SaverOutput::BoundLog(bounds) => self.give(DriverInput::BoundLog(bounds)),
                    SaverOutput::ReleaseSpares => _ = self.storage.release_spares()?,
                    SaverOutput::Saved { meta, .. } => {
                        (self.snapshot, saved) = (meta.id.index, Some(meta.id));
                        self.give(DriverInput::SnapshotSaved(meta));
                    }
                }
            }
        }
        Ok(saved)
    }

    /// Takes the frames of a snapshot, which have come in the packet with this number.
    pub(crate) fn receive_snapshot(
        &mut self,
        peer: NodeId,
        number: u64,
        frames: Vec<Frame>,
    ) -> Result<(), Error> {
        let stream = Stream {
            number,
            peer,
            requested: None,
        };
        for frame in frames {
            if let Received::Complete(announcement) = self.receiver.on_frame(stream, frame)? {
                self.give(DriverInput::Receive(announcement));
                break;
            }
        }
        Ok(())
    }
}

pub(crate) const SYNC_TIME: Millis = 40;
const TICK: Millis = 50;
const ELECTION_TICKS: u32 = 20;
const HEARTBEAT_TICKS: u32 = 6;
const GROUP: GroupId = GroupId(1);
const SEGMENT_BYTES: u64 = 32 << 10;
const CHUNK_BYTES: usize = 16 << 10;
