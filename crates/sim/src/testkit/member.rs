//! One member: the production parts of a process, and the carrying of work between them.
//!
//! Nothing is decided here. In production, threads do this carrying.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_node::apply::{Applier, Respond};
use quorate_node::cluster_clock::ClusterClock;
use quorate_node::codec::frame::{self, Frame};
use quorate_node::contract::{Machine, Program, Tick};
use quorate_node::driver::{Driver, DriverInput, InputOf};
use quorate_node::health;
use quorate_node::member::{self, Settings, StartFailure};
use quorate_node::saver::{SaveStep, Saver, SaverOutput};
use quorate_node::storage::Storage;
use quorate_node::transfer::{self, Receiver, Sender, Stream};
use quorate_raft::{Configuration, Delivery, EntryId, Index, MemberKind, NodeId, RoleKind, SendSnapshot};

use super::cluster::{Cluster, Event, FIRST_DAY, Work};
use super::ports::Outputs;
use super::problem::{Kind, Problem};
use super::program::{Caller, Outcome, Process, Release, Task};
use super::store::StoreFolder;
use crate::network::Packet;
use crate::profile::NodeProfile;
use crate::server::{Death, Life, LogSide, Server};

pub(super) struct Member {
    /// The disk and the random numbers. Its own process is never started.
    pub(super) host: Server,
    /// The release that runs, or that the next start runs.
    pub(super) release: Release,
    pub(super) has_run_new: bool,
    pub(super) clock_ahead: Duration,
    /// The time that its clock shows instead, and the end of that.
    pub(super) wrong_clock: Option<(Duration, Duration)>,
    pub(super) running: Option<Running>,
    store: StoreFolder,
}

pub(super) struct Running {
    driver: Driver<Outputs>,
    log: LogSide,
    saver: Saver,
    receiver: Receiver,
    pub(super) process: Box<dyn Process>,
    tasks: VecDeque<Task>,
    /// The release of each other member, and the time at which it has reported that.
    heard: BTreeMap<NodeId, (Program, Duration)>,
    clock: ClusterClock,
    next_report: Duration,
    since_upkeep: Duration,
    /// True if its state has come from a snapshot.
    pub(super) is_restored: bool,
}

impl Member {
    pub(super) fn new(
        seed: u64,
        node: NodeId,
        profile: &NodeProfile,
        first: Configuration,
        release: Release,
    ) -> Self {
        let mut host = Server::new(seed, (node, MemberKind::Full), profile, first);
        Self {
            clock_ahead: host.rng.span(Duration::ZERO, MOST_SKEW),
            wrong_clock: None,
            host,
            release,
            has_run_new: false,
            running: None,
            store: StoreFolder::default(),
        }
    }

    fn note_sync(&mut self) {
        (self.store).note_sync(self.running.as_ref().and_then(|it| it.process.store_synced()));
    }

    pub(super) fn leads(&self) -> bool {
        self.running.as_ref().is_some_and(Running::leads)
    }
}

impl Running {
    /// Takes the parts of a member that has started. `hide_types` wraps its applier.
    pub(super) fn new<M: Machine, A: Respond<M::Answer>>(
        parts: member::Member<M, A>,
        hide_types: impl FnOnce(Applier<M, A>) -> Box<dyn Process>,
    ) -> Self {
        Self {
            is_restored: parts.applier.applied() != EntryId::ZERO,
            driver: Driver::new(parts.node, Outputs::default()),
            log: LogSide::new(parts.storage),
            saver: parts.saver,
            receiver: parts.receiver,
            process: hide_types(parts.applier),
            tasks: VecDeque::new(),
            heard: BTreeMap::new(),
            clock: ClusterClock::default(),
            next_report: Duration::ZERO,
            since_upkeep: Duration::ZERO,
        }
    }

    fn leads(&self) -> bool {
        self.driver.node().view().role == RoleKind::Leader
    }
}

impl Cluster<'_> {
    pub(super) fn start(&mut self, node: NodeId) -> Result<(), Problem> {
        let (setup, profile) = (self.setup, self.profile.clone());
        let member = self.member(node);
        if member.running.is_some() {
            return Ok(());
        }
        member.host.begin_life();
        member.has_run_new |= member.release == Release::New;
        let disk = member.host.shared_disk();
        let options = member.host.storage_options(&profile);
        let directory = options.directory.clone();
        let opened = Storage::open(Arc::clone(&disk), options)?;
        let mut settings = Settings::new(directory, member.host.config(&profile));
        settings.snapshots.every_entries = profile.snapshot_every;
        match setup
            .program(member.release)
            .start(&disk, opened, settings, &mut member.store)
        {
            Ok(running) => member.running = Some(running),
            Err(StartFailure::State(error)) => {
                return self.stopped_by_itself(node, "failed to start", &error);
            }
            Err(error) => return Kind::Quorate.found(format!("Member {} failed to start: {error}", node.0)),
        }
        self.soon(node, profile.tick, Work::Tick);
        self.check_state(node).map(drop)
    }

    /// Ends a member's process, if one runs.
    pub(super) fn stop(&mut self, node: NodeId, death: Death) -> Result<(), Problem> {
        if death == Death::Stopped {
            self.stop_in_good_order(node)?;
        }
        let member = self.member(node);
        let was_running = member.running.take().is_some();
        member.host.die(death);
        if death == Death::PowerLost {
            member.store.lose_unsynced();
            self.summary.power_cuts += u64::from(was_running);
        }
        // The host of a process that has ended refuses connections, and the others forget its report.
        for (peer, member) in &mut self.members {
            if let Some(running) = &mut member.running
                && death != Death::PowerLost
                && !self.network.is_cut(node, *peer)
            {
                running.heard.remove(&node);
            }
        }
        self.summary.restarts += u64::from(was_running);
        self.lose_calls(node)
    }

    fn stop_in_good_order(&mut self, node: NodeId) -> Result<(), Problem> {
        while self
            .running(node)
            .is_some_and(|running| !running.tasks.is_empty())
        {
            self.apply(node)?;
        }
        let Some(running) = self.running(node) else {
            return Ok(());
        };
        running.driver.stop();
        running
            .log
            .jobs
            .extend(std::mem::take(&mut running.driver.ports_mut().jobs));
        running.log.end()?;
        // A snapshot that is being written is given up.
        running.saver = Saver::new(running.log.storage.snapshots(), None);
        running.process.save_now(&mut running.saver)?;
        self.member(node).note_sync();
        Ok(())
    }

    pub(super) fn running(&mut self, node: NodeId) -> Option<&mut Running> {
        self.member(node).running.as_mut()
    }

    pub(super) fn work(&mut self, node: NodeId, life: Life, work: Work) -> Result<(), Problem> {
        let member = self.member(node);
        let Some(running) = member.running.as_mut().filter(|_| member.host.life == life) else {
            return Ok(());
        };
        match work {
            Work::Tick => self.tick(node),
            Work::Synced => {
                running.log.syncing = None;
                let seq = running.log.sync()?;
                self.give(node, DriverInput::Persisted(seq))
            }
            Work::Apply => self.apply(node),
            Work::Save(step) => self.save(node, step),
            Work::SendSnapshot(request) => self.send_snapshot(node, &request),
        }
    }

    pub(super) fn arrive(&mut self, packet: &Packet) -> Result<(), Problem> {
        match frame::decode(&mut BytesMut::from(&packet.bytes[..]), frame::MAX_BODY_BYTES) {
            Ok(Some(Frame::Message(envelope))) => self.give(packet.to, DriverInput::Receive(envelope)),
            other => Kind::Quorate.found(format!(
                "Failed to decode a peer message: the decoder returned {other:?}."
            )),
        }
    }

    /// Hands an input to a member's driver, if the member runs, and carries out what follows.
    pub(super) fn give(&mut self, node: NodeId, input: InputOf<Outputs>) -> Result<(), Problem> {
        let (now, apply) = (self.schedule.now(), self.profile.apply);
        let Some(running) = self.running(node) else {
            return Ok(());
        };
        running.driver.handle(input);
        running.driver.flush();
        let outputs = std::mem::take(running.driver.ports_mut());
        running.log.jobs.extend(outputs.jobs);
        let may_sync = running.log.syncing.is_none() && !running.log.jobs.is_empty();
        let begins_sync = may_sync && running.log.append_all()?.is_some();
        let tasks = outputs.tasks.len();
        running.tasks.extend(outputs.tasks);
        if begins_sync {
            self.soon(node, DISK_TIME, Work::Synced);
        }
        (0..tasks).for_each(|_| self.soon(node, apply, Work::Apply));
        for request in outputs.snapshots {
            self.soon(node, TRANSFER_TIME, Work::SendSnapshot(request));
        }
        for envelope in outputs.messages {
            let mut bytes = BytesMut::new();
            frame::encode_message(&envelope, &mut bytes);
            let packet = Packet::new(envelope.from, envelope.to, bytes.freeze());
            let schedule = &mut self.schedule;
            self.network.send(now, packet, |arrival| {
                schedule.after(arrival.after, Event::Arrive(arrival.packet))
            });
        }
        for (caller, failure) in outputs.failures {
            self.answer(node, caller, Outcome::Failed(failure), true)?;
        }
        for request in outputs.reads {
            let Some(running) = self.running(node) else { break };
            let entries = running.log.storage.reader().read(&request)?;
            self.give(node, DriverInput::LogRead { request, entries })?;
        }
        Ok(())
    }

    pub(super) fn propose(&mut self, node: NodeId, command: Bytes, proposer: Caller) -> Result<(), Problem> {
        self.give(node, DriverInput::Propose { command, proposer })
    }

    /// Schedules a step of a snapshot, if there is one.
    pub(super) fn save_soon(&mut self, node: NodeId, step: Option<SaveStep>) {
        if let Some(step) = step {
            self.member(node).note_sync();
            self.soon(node, DISK_TIME, Work::Save(step));
        }
    }

    /// Schedules work for a random moment within `longest`.
    fn soon(&mut self, node: NodeId, longest: Duration, work: Work) {
        let host = &mut self.member(node).host;
        let (life, after) = (host.life, host.rng.span(Duration::ZERO, longest));
        self.schedule.after(after, Event::Process(node, life, work));
    }

    fn tick(&mut self, node: NodeId) -> Result<(), Problem> {
        let now = self.now();
        let passed = self.profile.tick;
        let time_of_day = self.cluster_time(node)?;
        let life = self.members[&node].host.life;
        // As in production, a report counts for two election timeouts.
        let report_lasts = self.profile.election_timeout() * 2;
        self.schedule
            .after(passed, Event::Process(node, life, Work::Tick));
        self.report(node);
        let Some(running) = self.running(node) else {
            return Ok(());
        };
        running.heard.retain(|_, (_, at)| now < *at + report_lasts);
        let programs = &running
            .heard
            .iter()
            .map(|(peer, (program, _))| (*peer, *program))
            .collect();
        let is_leader = running.leads();
        let tick = Tick {
            node,
            is_leader: is_leader && time_of_day.is_some(),
            time_of_day: time_of_day.unwrap_or_default(),
            passed,
            programs,
            applied: running.process.applied().index,
            committed: running.driver.node().view().commit_index,
        };
        let mut commands = running.process.tick(&tick);
        running.since_upkeep = if is_leader {
            running.since_upkeep + passed
        } else {
            Duration::ZERO
        };
        if let Some(upkeep) = running.process.upkeep(running.since_upkeep) {
            running.since_upkeep = Duration::ZERO;
            commands.extend(upkeep);
        }
        // Only a store's snapshots become due without an entry.
        let step = running
            .process
            .store_synced()
            .and_then(|_| running.process.poll_snapshot(now));
        self.save_soon(node, step);
        self.give(node, DriverInput::Tick)?;
        commands
            .into_iter()
            .try_for_each(|command| self.propose(node, command, None))
    }

    /// The cluster's time at a member that runs, if it knows it. Checks that it does not follow the wrong clock.
    pub(super) fn cluster_time(&mut self, node: NodeId) -> Result<Option<Duration>, Problem> {
        let now = self.now();
        let own = self.time_of_day(node);
        let peers = self.members.len() - 1;
        let latest = FIRST_DAY + now + self.skipped + MOST_SKEW;
        let running = self.running(node).expect("the caller has just seen it run");
        let status = running.driver.status();
        running.clock.observe(node, own, now);
        // Left out: a member that has known a leader and has no report at all. It goes by its own clock.
        if status.leader.is_some() && !running.heard.is_empty() {
            running.clock.note_leader(now);
        }
        let Some(time) = running.clock.time(node, &status.configuration, now) else {
            return Ok(None);
        };

        let is_too_fast = time > latest;
        // A slow clock may hold the time back while another is unknown.
        let is_too_slow = time < FIRST_DAY && running.heard.len() == peers;
        if is_too_fast || is_too_slow {
            return Kind::Quorate.found(format!(
                "The cluster time on member {} follows one wrong clock although the system clocks of \
                 the other members are correct.",
                node.0
            ));
        }
        Ok(Some(time))
    }

    /// Tells the members that it reaches this one's release and clock, as its report of health does.
    fn report(&mut self, node: NodeId) {
        let now = self.now();
        let time_of_day = self.time_of_day(node);
        let Some(running) = self.running(node).filter(|running| running.next_report <= now) else {
            return;
        };
        running.next_report = now + health::TICK;
        let program = running.process.notices().program();
        for (peer, member) in &mut self.members {
            if let Some(running) = &mut member.running
                && *peer != node
                && !self.network.is_cut(node, *peer)
            {
                running.heard.insert(node, (program, now));
                running.clock.observe(node, time_of_day, now);
            }
        }
    }

    /// Carries out the next task entry by entry, so that each state is checked.
    fn apply(&mut self, node: NodeId) -> Result<(), Problem> {
        let Some(task) = self.running(node).and_then(|running| running.tasks.pop_front()) else {
            return Ok(());
        };
        let (mut restored, mut applied) = (None, Index::ZERO);
        for part in split(task) {
            part.entries
                .iter()
                .try_for_each(|entry| self.apply_to_reference(entry))?;
            let running = self.running(node).expect("a member that stops ends this loop");
            running.is_restored |= part.restore.is_some();
            let progress = match running.process.process(part) {
                Ok(progress) => progress,
                Err(error) => return self.stopped_by_itself(node, "stopped", &error),
            };
            (restored, applied) = (restored.or(progress.restored), progress.applied);
            let outcomes = running.process.take_outcomes();
            let is_comparable = self.check_state(node)?;
            for (caller, outcome) in outcomes {
                self.answer(node, caller, outcome, is_comparable)?;
            }
        }
        let now = self.now();
        let step = self
            .running(node)
            .and_then(|running| running.process.poll_snapshot(now));
        self.save_soon(node, step);
        restored.map_or(Ok(()), |id| self.give(node, DriverInput::Restored(id)))?;
        self.give(node, DriverInput::Applied(applied))
    }

    fn save(&mut self, node: NodeId, step: SaveStep) -> Result<(), Problem> {
        let (now, chunk_bytes) = (self.now(), self.profile.chunk_bytes);
        let running = self
            .running(node)
            .expect("work is done only for a member that runs");
        for output in running.saver.step(step, now, running.process.applied().index)? {
            match output {
                SaverOutput::Reply(reply) => {
                    let next = self
                        .running(node)
                        .and_then(|running| running.process.on_saver(reply, chunk_bytes));
                    self.save_soon(node, next);
                }
                SaverOutput::Saved { meta, .. } => self.give(node, DriverInput::SnapshotSaved(meta))?,
                // These disks are never short of space.
                SaverOutput::BoundLog(_) | SaverOutput::ReleaseSpares => {}
            }
        }
        Ok(())
    }

    fn send_snapshot(&mut self, node: NodeId, request: &SendSnapshot) -> Result<(), Problem> {
        let (to, number) = (request.announcement.to, self.network.begin_transfer());
        let is_cut = !self.network.connects(node, to);
        let snapshots = self.running(node).map(|running| running.log.storage.snapshots());
        let sender = snapshots.and_then(|snapshots| Sender::open(&snapshots, request, 0).ok());
        let carried = sender
            .zip(self.running(to))
            .filter(|_| !is_cut)
            .and_then(|(mut sender, peer)| {
                let stream = Stream {
                    number,
                    peer: node,
                    requested: None,
                };
                transfer::carry(&mut sender, &mut peer.receiver, stream, frame::FETCH_BYTES).ok()
            });
        let Some(announcement) = carried else {
            return self.give(node, DriverInput::SnapshotSent(request.ended(Delivery::Failed)));
        };
        self.summary.snapshots_sent += 1;
        let sender = self.name(node);
        let receiver = self.name(to);
        self.tell(&format!("{sender} sends its snapshot to {receiver}"));
        self.give(to, DriverInput::Receive(announcement))?;
        let sent = request.ended(Delivery::Delivered);
        self.give(node, DriverInput::SnapshotSent(sent))
    }
}

/// Splits a task into tasks of one entry each, in the order in which the applier does the work.
fn split(mut task: Task) -> Vec<Task> {
    let mut parts = Vec::new();
    for entry in std::mem::take(&mut task.entries) {
        if let Some(meta) = task.restore.take_if(|meta| meta.id.index < entry.id.index) {
            parts.push(Task {
                restore: Some(meta),
                ..Task::default()
            });
        }
        parts.push(Task {
            proposers: task.proposers.extract_if(.., |(id, _)| *id == entry.id).collect(),
            entries: vec![entry],
            durable: task.durable,
            ..Task::default()
        });
    }
    if !task.is_empty() {
        parts.push(task);
    }
    parts
}

const DISK_TIME: Duration = Duration::from_millis(4);
const TRANSFER_TIME: Duration = Duration::from_millis(30);
/// The largest difference between the times of day of two members.
const MOST_SKEW: Duration = Duration::from_millis(200);
