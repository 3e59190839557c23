//! The simulated cluster: its whole state, and the loop that runs it.
//!
//! - Everything happens through a [`ScheduledEvent`] that is taken from the schedule.
//! - An event of a process carries the process's [`Life`], and is dropped if that has ended.
//! - An event of a process that stands still waits until the process goes on.
//!
//! This file has the loop and the messages. [`start`] has the starts of processes, [`disk`] the log of a node,
//! [`apply`] its state machine, [`service`] the clients, [`bulk`] snapshots on their way, [`faults`] the faults,
//! [`copies`] directories that forget, [`members`] changes of the members, and [`settle`] healing and the end.
//! Runs of the keyspace add [`keyspace`], [`segments`], [`listed`] and [`damage`].

mod apply;
mod bulk;
mod comeback;
mod copies;
mod damage;
mod disk;
mod faults;
mod keyspace;
mod listed;
mod members;
mod segments;
mod service;
mod settle;
mod snapshot_repair;
mod start;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_node::codec::frame;
use quorate_node::driver::DriverInput;
use quorate_raft::message::{Message, PreVerdict, Verdict};
use quorate_raft::{Configuration, Entry, Envelope, Event, MemberKind, NodeId, Payload, ReadLog};

use self::comeback::Comeback;
use self::copies::AmnesiaState;
use self::damage::DamageState;
use self::keyspace::KeyspaceRun;
use crate::clients::{Clients, RetryPolicy};
use crate::digest::Digest;
use crate::executions::Executions;
use crate::fault::Fault;
use crate::history::OperationId;
use crate::incident::{Incident, Incidents};
use crate::invariant::{Invariant, Violation};
use crate::marks::{Mark, Marks};
use crate::network::{Arrival, Network, NetworkFaultId, Packet, State};
use crate::ports::{DriverOutputs, Input};
use crate::profile::{Kind, Options, Profile};
use crate::rng::{Rng, Stream};
use crate::safety::Safety;
use crate::schedule::{Schedule, Time};
use crate::server::{Life, Process, Server};
use crate::spec_trace::SpecTrace;
use crate::trace::Trace;
use bulk::{Transfer, TransferId};
use settle::Phase;
use start::first_members;

/// The way in which the simulated parts are connected. All but one are wrong on purpose, to show that the
/// simulator notices it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wiring {
    /// As in production.
    Sound,
    /// The log reports writes as durable when they are only appended.
    PersistedBeforeSync,
    /// The log reports a sync that it does not make.
    LyingDisk,
    /// One node's state machine skips some entries.
    ForgetfulMachine,
    /// Each vote arrives in the names of all nodes.
    ForgedVotes,
    /// Reads are answered from a node's own state, without asking the others.
    StaleReads,
    /// Requests that may have been carried out are repeated, with nothing that identifies the repetition.
    RepeatedWrites,
    /// Nothing heals at the end.
    EndlessFaults,
}

impl Wiring {
    fn caution(self) -> RetryPolicy {
        if self == Self::RepeatedWrites {
            RetryPolicy::Repeat
        } else {
            RetryPolicy::NeverRepeat
        }
    }
}

/// The simulated cluster.
pub(crate) struct World {
    profile: Profile,
    wiring: Wiring,
    schedule: Schedule<ScheduledEvent>,
    servers: BTreeMap<NodeId, Server>,
    network: Network,
    transfers: BTreeMap<TransferId, Transfer>,
    clients: Clients,
    safety: Safety,
    executions: Executions,
    seed: u64,
    faults_rng: Rng,
    faults: BTreeMap<Fault, u64>,
    strikes: u64,
    incidents: Incidents,
    marks: Marks,
    phase: Phase,
    /// The time at which an operator last asked for members without the lost ones.
    asked_for_members: Time,
    /// True if the remaining nodes certainly could come to rest at some time since the faults ended.
    could_settle: bool,
    /// The members that an operator saw last.
    members_seen: Option<Arc<Configuration>>,
    forgetting: AmnesiaState,
    keyspace: Option<KeyspaceRun>,
    damage: DamageState,
    trace: Trace,
    spec_trace: Option<SpecTrace>,
}

/// An event, which happens at the time for which it is scheduled.
#[derive(Debug)]
enum ScheduledEvent {
    /// A node's clock ticks.
    Tick(NodeId, Life),
    /// A node's loop takes its turn.
    Turn(NodeId, Life),
    /// A packet arrives.
    Arrive(Packet),
    /// A node's disk has finished the sync under way.
    Synced(NodeId, Life),
    /// A node's disk has read the entries that its core asked for.
    LogRead(NodeId, Life, ReadLog),
    /// A node's apply side carries out its next task.
    Apply(NodeId, Life),
    /// A node's apply side writes a chunk of a snapshot.
    Save(NodeId, Life),
    /// A chunk of a transfer arrives.
    Chunk(TransferId, u32),
    /// The sender of a transfer goes on with it.
    NextChunk(TransferId),
    /// The sender of a transfer learns that the whole snapshot has arrived.
    Delivered(TransferId),
    /// A client begins an operation or makes another attempt.
    Wake(u64),
    /// The time for which a client waits for an operation is over.
    TimedOut(u64, OperationId),
    /// The keyspace of some node has its turn.
    Keyspace,
    /// A fault strikes.
    Strike,
    /// A second operator asks for other members, after the strike with this number.
    SecondOperator(u64),
    /// A node's driver notices that a peer's host refuses connections.
    Gone(NodeId, Life, NodeId),
    /// A cut or a clog ends, unless another has replaced it.
    Mend(NetworkFaultId),
    /// A cut ends as soon as the node needs a snapshot, or at this time.
    MendWhenBehind(NodeId, Time, NetworkFaultId),
    /// The condition under which a leader comes back is checked.
    ComeBack(Comeback),
    /// A process dies once more.
    DieAgain(NodeId),
    /// A copy of a node's directory replaces it, and the node that was cut off in between is reached again.
    PutBack(NodeId, Option<(NodeId, NetworkFaultId)>),
    /// A node that died starts again.
    Restart(NodeId),
    /// A disk has room again.
    Room(NodeId),
    /// The faults end.
    Heal,
    /// The state of the healed cluster is checked.
    Look,
}

impl World {
    /// A cluster in which no node has started.
    pub(crate) fn new(seed: u64, options: &Options, wiring: Wiring) -> Self {
        let profile = Profile::draw(seed, options);
        let (servers, safety) = first_members(seed, &profile);
        let incidents = Incidents::new(options.edits.kept.clone());
        let operations = options.edits.operations;
        Self {
            wiring,
            schedule: Schedule::new(),
            servers,
            network: Network::new(seed, profile.network.clone(), incidents.clone()),
            transfers: BTreeMap::new(),
            clients: Clients::new(
                seed,
                profile.nodes,
                profile.client.clone(),
                operations,
                wiring.caution(),
            ),
            safety,
            executions: Executions::default(),
            faults_rng: Rng::new(seed, Stream::Faults),
            faults: BTreeMap::new(),
            strikes: 0,
            incidents,
            marks: Marks::new(),
            seed,
            phase: Phase::Faults,
            asked_for_members: Time::START,
            could_settle: false,
            members_seen: None,
            forgetting: AmnesiaState::default(),
            keyspace: (options.kind == Kind::Keyspace).then(|| KeyspaceRun::new(seed)),
            damage: DamageState::default(),
            trace: Trace::new(options.trace_lines),
            spec_trace: None,
            profile,
        }
    }

    /// Runs the cluster until it has healed and come to rest.
    pub(crate) fn run(&mut self, faults_last: Duration) -> Result<(), Violation> {
        for node in (1..=self.profile.nodes).map(NodeId) {
            self.start(node)?;
        }
        for wake in self.clients.start() {
            self.wake_later(wake);
        }
        self.plan_strike();
        self.keyspace_step()?;
        self.schedule.after(faults_last, ScheduledEvent::Heal);
        while self.phase != Phase::Settled {
            let happening = self.schedule.next().expect("clocks tick as long as nodes run");
            self.happen(happening)?;
        }
        Ok(())
    }

    /// Records up to `most_lines` lines for the specification: one input a step, and no snapshots.
    pub(crate) fn record_for_spec(&mut self, most_lines: usize) {
        self.profile.node.turn = Duration::ZERO;
        self.profile.node.snapshot_every = u64::MAX;
        self.spec_trace = Some(SpecTrace::new(most_lines));
    }

    /// The run as recorded for the specification.
    pub(crate) fn spec_trace(&self) -> Option<&SpecTrace> {
        self.spec_trace.as_ref()
    }

    pub(crate) fn now(&self) -> Time {
        self.schedule.now()
    }

    pub(crate) fn profile(&self) -> &Profile {
        &self.profile
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    pub(crate) fn executions(&self) -> &Executions {
        &self.executions
    }

    pub(crate) fn clients(&self) -> &Clients {
        &self.clients
    }

    /// The number of times that each fault happened.
    pub(crate) fn faults(&self) -> BTreeMap<Fault, u64> {
        let mut faults = self.faults.clone();
        faults.extend(self.network.counts());
        faults
    }

    /// The number of times that each mark was reached.
    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    /// All incidents of the run.
    pub(crate) fn incidents(&self) -> Vec<Incident> {
        let strikes = self.incidents.happened().iter();
        strikes
            .chain(self.network.incidents.happened())
            .copied()
            .collect()
    }

    fn happen(&mut self, happening: ScheduledEvent) -> Result<(), Violation> {
        if let Some(wait) = self.standing_still(&happening) {
            self.schedule.after(wait, happening);
            return Ok(());
        }
        match happening {
            ScheduledEvent::Tick(node, life) => self.tick(node, life),
            ScheduledEvent::Turn(node, life) => self.turn(node, life),
            ScheduledEvent::Arrive(packet) => self.arrive(packet),
            ScheduledEvent::Synced(node, life) => self.synced(node, life),
            ScheduledEvent::LogRead(node, life, request) => self.log_read(node, life, request),
            ScheduledEvent::Apply(node, life) => self.apply(node, life),
            ScheduledEvent::Save(node, life) => self.save(node, life),
            ScheduledEvent::Chunk(transfer, number) => self.chunk(transfer, number),
            ScheduledEvent::NextChunk(transfer) => self.next_chunk(transfer),
            ScheduledEvent::Delivered(transfer) => self.delivered(transfer),
            ScheduledEvent::Wake(client) => self.wake(client),
            ScheduledEvent::TimedOut(client, operation) => {
                let wake = self.clients.timed_out(client, operation);
                wake.into_iter().for_each(|wake| self.wake_later(wake));
                Ok(())
            }
            ScheduledEvent::Gone(node, life, peer) => {
                self.marks.reach(Mark::PeerGone);
                self.give(node, life, DriverInput::PeerGone(peer))
            }
            ScheduledEvent::Keyspace => self.keyspace_step(),
            ScheduledEvent::Strike => self.strike(),
            ScheduledEvent::SecondOperator(strike) => self.ask_once_more(strike),
            ScheduledEvent::Mend(damage) => {
                if self.network.is_cut_by(damage) {
                    self.note(|| "the network is whole".to_owned());
                }
                self.network.mend(damage);
                Ok(())
            }
            ScheduledEvent::MendWhenBehind(node, latest, damage) => {
                self.mend_when_behind(node, latest, damage);
                Ok(())
            }
            ScheduledEvent::ComeBack(comeback) => {
                self.come_back_if_due(comeback);
                Ok(())
            }
            ScheduledEvent::DieAgain(node) => {
                self.die_again(node);
                Ok(())
            }
            ScheduledEvent::PutBack(node, behind) => {
                self.put_back(node, behind);
                Ok(())
            }
            ScheduledEvent::Restart(node) => self.start(node),
            ScheduledEvent::Room(node) => {
                self.note(|| format!("the disk of {node} has room"));
                self.server(node).make_room();
                Ok(())
            }
            ScheduledEvent::Heal => self.heal(),
            ScheduledEvent::Look => self.look(),
        }
    }

    /// The time for which the process that this event is for still stands still; none if it runs.
    fn standing_still(&self, happening: &ScheduledEvent) -> Option<Duration> {
        let node = match happening {
            ScheduledEvent::NextChunk(transfer) | ScheduledEvent::Delivered(transfer) => {
                self.transfers.get(transfer)?.from()
            }
            ScheduledEvent::Tick(node, _)
            | ScheduledEvent::Turn(node, _)
            | ScheduledEvent::Synced(node, _)
            | ScheduledEvent::LogRead(node, _, _)
            | ScheduledEvent::Apply(node, _)
            | ScheduledEvent::Save(node, _)
            | ScheduledEvent::Gone(node, _, _) => *node,
            ScheduledEvent::Arrive(packet) => packet.to,
            ScheduledEvent::Chunk(transfer, _) => self.transfers.get(transfer)?.to(),
            ScheduledEvent::Wake(_)
            | ScheduledEvent::TimedOut(..)
            | ScheduledEvent::Strike
            | ScheduledEvent::Keyspace
            | ScheduledEvent::SecondOperator(_)
            | ScheduledEvent::Mend(_)
            | ScheduledEvent::MendWhenBehind(..)
            | ScheduledEvent::ComeBack(_)
            | ScheduledEvent::DieAgain(_)
            | ScheduledEvent::PutBack(..)
            | ScheduledEvent::Restart(_)
            | ScheduledEvent::Room(_)
            | ScheduledEvent::Heal
            | ScheduledEvent::Look => return None,
        };
        let wait = self.pause_of(node);
        (!wait.is_zero()).then_some(wait)
    }

    /// The time for which a node's process still stands still; zero if it runs.
    fn pause_of(&self, node: NodeId) -> Duration {
        self.servers[&node].paused_until.since(self.now())
    }

    fn tick(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        if self.process(node, life).is_none() {
            return Ok(());
        }
        let now = self.now();
        let server = self.server(node);
        let after = server.clock.next_tick(now, &mut server.rng);
        self.schedule.after(after, ScheduledEvent::Tick(node, life));
        self.note_acknowledged(node);
        self.give(node, life, DriverInput::Tick)?;
        // The disk may have room again for writes that the log holds back.
        self.begin_sync(node, life)?;
        self.upkeep(node, life)
    }

    fn arrive(&mut self, packet: Packet) -> Result<(), Violation> {
        let life = self.servers[&packet.to].life;
        if self.network.is_lost(&packet) || self.process(packet.to, life).is_none() {
            return Ok(());
        }
        let digest = Digest::EMPTY.number(packet.to.0).bytes(&packet.bytes);
        let Some(envelope) = decode(&packet)? else {
            self.marks.reach(Mark::FrameRefused);
            self.network.close(packet.from, packet.to);
            self.note(|| format!("{} refuses a frame of {}", packet.to, packet.from));
            return Ok(());
        };
        if !self.meet(packet.from, packet.to)? {
            return Ok(());
        }
        self.trace
            .add(self.schedule.now(), digest, || envelope.to_string());
        self.give(packet.to, life, DriverInput::Receive(envelope))
    }

    /// Hands an input to a process, whose loop takes it in at its next turn.
    fn give(&mut self, node: NodeId, life: Life, input: Input) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        process.inbox.push(input);
        let is_first = process.inbox.len() == 1;
        let pause = self.pause_of(node);
        let longest = self.turn_takes(node);
        if longest.is_zero() && pause.is_zero() {
            return self.turn(node, life);
        }
        if is_first {
            let after = self.server(node).rng.span(Duration::ZERO, longest);
            self.schedule
                .after(pause + after, ScheduledEvent::Turn(node, life));
        }
        Ok(())
    }

    /// The longest time that an input waits for a node's loop.
    fn turn_takes(&mut self, node: NodeId) -> Duration {
        let is_slow = self.servers[&node].slow_until > self.now();
        self.profile.node.turn + if is_slow { SLOW } else { Duration::ZERO }
    }

    fn turn(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let now = self.now();
        let pause = self.pause_of(node);
        assert!(
            pause.is_zero(),
            "{node} takes a turn, and stands still for {pause:?} yet"
        );
        let reading = self
            .profile
            .node
            .leases
            .map(|_| self.servers[&node].clock.reading(now));
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let (collected, disruption) = process.turn(reading);
        let look = process.look();
        let (lease, promised, view) = (process.lease_until(), process.promised(), *process.view());
        self.show(node, &collected);
        if let Some(event) = collected
            .step
            .events
            .iter()
            .find(|event| matches!(event, Event::EntriesLost { .. }))
        {
            return self.noticed_own_loss(node, event);
        }
        self.check_safety(|_| disruption)?;
        if let Some(reading) = reading {
            let clock = &self.servers[&node].clock;
            let lease = lease.map(|until| clock.true_time(now, reading, until));
            let promised = promised.map(|(to, until)| (to, clock.true_time(now, reading, until)));
            // Recorded before the step is checked, which an earlier promise still binds.
            self.check_safety(|safety| {
                safety.promises(node, promised);
                safety.holds_lease(node, now, lease);
                Ok(())
            })?;
            if lease.is_some() {
                self.marks.reach(Mark::LeaseHeld);
            }
        }
        self.check_safety(|safety| safety.stepped(node, &collected.step))?;
        self.check_safety(|safety| safety.seen(&view))?;
        self.for_spec(|spec| spec.stepped(node, &collected.step));
        look.map_or(Ok(()), |status| {
            self.check_safety(|safety| safety.looked(&status))
        })?;
        for envelope in collected.step.sends {
            self.send(envelope);
        }
        for request in collected.log_reads {
            self.read_later(node, life, request);
        }
        for request in collected.snapshots {
            self.begin_transfer(node, life, request)?;
        }
        if let Some(process) = self.process(node, life) {
            process.log.jobs.extend(collected.jobs);
            process.apply.tasks.extend(collected.tasks);
        }
        self.apply_later(node, life);
        self.answer(node, life)?;
        self.begin_sync(node, life)
    }

    fn send(&mut self, envelope: Envelope) {
        if self.wiring == Wiring::ForgedVotes && is_granted(&envelope.message) {
            for node in (1..=self.profile.nodes)
                .map(NodeId)
                .filter(|node| *node != envelope.to)
            {
                self.pass_on(&Envelope {
                    from: node,
                    ..envelope.clone()
                });
            }
            return;
        }
        self.pass_on(&envelope);
    }

    fn pass_on(&mut self, envelope: &Envelope) {
        let mut bytes = BytesMut::new();
        frame::encode_message(envelope, &mut bytes);
        let packet = Packet::new(envelope.from, envelope.to, bytes.freeze());
        let now = self.schedule.now();
        let schedule = &mut self.schedule;
        self.network.send(now, packet, |Arrival { after, packet }| {
            schedule.after(after, ScheduledEvent::Arrive(packet));
        });
    }

    /// Adds the outputs of a turn to the trace, and counts the marks that they reach.
    fn show(&mut self, node: NodeId, collected: &DriverOutputs) {
        let now = self.schedule.now();
        for event in &collected.step.events {
            let digest = Digest::EMPTY.number(node.0).display(event);
            self.trace.add(now, digest, || format!("{node} {event}"));
            let campaign = self
                .servers
                .get_mut(&node)
                .and_then(|server| server.campaigns(event));
            if matches!(event, Event::SecondLeader { .. } | Event::LeaderLacksCommitted(_)) {
                self.note_named();
            }
            if let Event::BecameLeader { term } = event {
                self.note_leader(node, *term);
            }
            if matches!(event, Event::SnapshotInstalled { .. }) {
                self.note_replaced();
            }
            for mark in Mark::of_event(event).into_iter().chain(campaign) {
                self.marks.reach(mark);
            }
            let is_witness = self.servers[&node].kind == MemberKind::Witness;
            if is_witness && matches!(event, Event::VoteGranted { .. }) {
                self.marks.reach(Mark::WitnessVoted);
            }
        }
        for write in &collected.step.writes {
            if write.entries.iter().any(is_joint) {
                self.marks.reach(Mark::JointEntered);
            }
            let last = write.entries.last().map_or(0, |entry| entry.id.index.0);
            let digest = Digest::EMPTY.number(node.0).number(write.seq.0).number(last);
            self.trace.add(now, digest, || shown_write(node, write));
        }
    }

    /// Adds a line for people to the trace.
    fn note(&mut self, line: impl FnOnce() -> String) {
        let line = line();
        let digest = Digest::EMPTY.bytes(line.as_bytes());
        self.trace.add(self.schedule.now(), digest, || line);
    }

    fn for_spec(&mut self, record: impl FnOnce(&mut SpecTrace)) {
        if let Some(spec_trace) = &mut self.spec_trace {
            record(spec_trace);
        }
    }

    fn process(&mut self, node: NodeId, life: Life) -> Option<&mut Process> {
        self.server(node).process_of(life)
    }

    fn server(&mut self, node: NodeId) -> &mut Server {
        self.servers
            .get_mut(&node)
            .expect("nobody speaks of a node that was never started")
    }
}

fn is_joint(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Configuration(configuration) if configuration.is_joint())
}

fn is_granted(message: &Message) -> bool {
    let in_vote = matches!(message, Message::VoteResponse(Verdict::Granted));
    let in_pre_vote =
        matches!(message, Message::PreVoteResponse(answer) if answer.verdict == PreVerdict::Granted);
    in_vote || in_pre_vote
}

/// Decodes a packet; none if its bytes were altered on their way. The codec must notice that.
fn decode(packet: &Packet) -> Result<Option<Envelope>, Violation> {
    let mut bytes = BytesMut::from(&packet.bytes[..]);
    let decoded = frame::decode(&mut bytes, frame::MAX_BODY_BYTES);
    match (decoded, packet.state) {
        (Ok(Some(frame::Frame::Message(envelope))), State::Whole) => Ok(Some(envelope)),
        // If the altered byte made the length larger, the decoder waits for more bytes.
        (Ok(None) | Err(_), State::Altered) => Ok(None),
        (other, _) => Err(Violation {
            invariant: Invariant::Assertion,
            detail: format!("a message came out of the codec as {other:?}"),
        }),
    }
}

fn shown_write(node: NodeId, write: &quorate_raft::Write) -> String {
    let mut line = format!("{node} writes {}", write.seq);
    if let Some(reset) = &write.reset {
        line += &format!(" reset={}", reset.id);
    }
    if let Some(state) = &write.hard_state {
        let vote = state
            .vote
            .map_or_else(|| "none".to_owned(), |vote| vote.to_string());
        line += &format!(" term={} vote={vote}", state.term);
    }
    for entry in &write.entries {
        line += &format!(" {}", entry.id);
    }
    line
}

/// The longest time by which a slow node delays anything.
const SLOW: Duration = Duration::from_millis(400);
