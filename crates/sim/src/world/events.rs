//! The events of a run, the handler of each, and the faults that make one wait.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::driver::DriverInput;
use quorate_node::transfer;
use quorate_raft::{NodeId, ReadLog};

use super::cluster::health::DiskCall;
use super::corruption::Overwrite;
use super::faults::leader_partition::LeaderPartition;
use super::faults::{mend, mend_when_behind};
use super::startup::unmanaged::StartupEvent;
use super::transfers::{End, PipeId, TransferId, stream_closed};
use super::{World, managed};
use crate::history::OperationId;
use crate::invariant::Violation;
use crate::marks::Mark;
use crate::network::{NetworkFaultId, Packet};
use crate::schedule::Time;
use crate::server::{Death, Life};

/// An event, which happens at the time for which it is scheduled.
#[derive(Debug)]
pub(super) enum ScheduledEvent {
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
    /// The sender of a transfer opens a stream.
    Dial(TransferId),
    /// A frame arrives at one end of a stream of snapshots.
    SnapshotFrame(PipeId, End),
    /// The sender of a transfer notices that its receiver has died.
    StreamBroke(TransferId),
    /// A receiver notices that a stream has ended.
    StreamClosed(NodeId, Life, transfer::Stream),
    /// A client begins an operation or makes another attempt.
    Wake(u64),
    /// The time for which a client waits for an operation is over.
    TimedOut(u64, OperationId),
    /// The keyspace of some node has its turn.
    Keyspace,
    /// The service of the members is checked.
    Probe,
    /// A node looks at the room on its disk.
    CheckSpace(NodeId, Life),
    /// A node makes its verdict of health.
    Verdict(NodeId, Life),
    /// A node's report of its health arrives at the process of another.
    Report(NodeId, (NodeId, Life), Bytes),
    /// A node's disk has answered a probe.
    DiskProbed(NodeId, Life),
    /// A slice has left a node by its narrow link.
    Transmitted(NodeId),
    /// A process dies, and starts again at once.
    Bounce(NodeId, Death),
    /// The leader replaces what a damaged node still needs.
    Overwrite(Overwrite),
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
    ReconnectLeader(LeaderPartition),
    /// A process dies once more.
    DieAgain(NodeId),
    /// A copy of a node's directory replaces it, and the node that was cut off in between is reached again.
    PutBack(NodeId, Option<(NodeId, NetworkFaultId)>),
    /// A node that died starts again.
    Restart(NodeId),
    /// A disk has room again.
    Room(NodeId),
    /// Something happens to a managed process or its list.
    Managed(managed::Event),
    /// Something happens in the scenario `startup`.
    Startup(StartupEvent),
    /// The faults end.
    Heal,
    /// The state of the healed cluster is checked.
    Look,
}

impl World {
    pub(super) fn dispatch(&mut self, event: ScheduledEvent) -> Result<(), Violation> {
        if let Some(wait) = self.pause_delay(&event).max(self.disk_delay(&event)) {
            self.env.schedule(wait, event);
            return Ok(());
        }
        match event {
            ScheduledEvent::Tick(node, life) => self.tick(node, life)?,
            ScheduledEvent::Turn(node, life) => self.turn(node, life)?,
            ScheduledEvent::Arrive(packet) => self.arrive(packet)?,
            ScheduledEvent::Synced(node, life) => self.synced(node, life)?,
            ScheduledEvent::LogRead(node, life, request) => self.log_read(node, life, request)?,
            ScheduledEvent::Apply(node, life) => self.apply(node, life)?,
            ScheduledEvent::Save(node, life) => self.next_chunk(node, life)?,
            ScheduledEvent::Dial(transfer) => self.dial(transfer)?,
            ScheduledEvent::SnapshotFrame(pipe, end) => self.frame_arrives(pipe, end)?,
            ScheduledEvent::StreamBroke(transfer) => self.stream_broke(transfer, None)?,
            ScheduledEvent::StreamClosed(node, life, stream) => {
                stream_closed(&mut self.cluster, node, life, stream)
            }
            ScheduledEvent::Wake(client) => self.wake(client)?,
            ScheduledEvent::TimedOut(client, operation) => {
                self.clients.on_timeout(&mut self.env, client, operation)
            }
            ScheduledEvent::Gone(node, life, peer) => {
                self.env.reach(Mark::PeerGone);
                self.give(node, life, DriverInput::PeerGone(peer))?;
            }
            ScheduledEvent::Keyspace => self.keyspace_step()?,
            ScheduledEvent::CheckSpace(node, life) => self.check_space(node, life)?,
            ScheduledEvent::Overwrite(step) => self.overwrite(step)?,
            ScheduledEvent::Probe => self.probe()?,
            ScheduledEvent::Verdict(node, life) => self.make_verdict(node, life)?,
            ScheduledEvent::Report(from, (to, life), report) => {
                self.cluster.report_arrives(&self.env, from, to, life, &report)
            }
            ScheduledEvent::DiskProbed(node, life) => {
                self.cluster.end_call(&self.env, node, life, DiskCall::Probe)
            }
            ScheduledEvent::Transmitted(node) => {
                self.links.transmitted(&mut self.env, &mut self.cluster, node)
            }
            ScheduledEvent::Bounce(node, death) => self.restart(node, death, Duration::ZERO),
            ScheduledEvent::Strike => self.strike()?,
            ScheduledEvent::SecondOperator(strike) => self.ask_once_more(strike)?,
            ScheduledEvent::Mend(damage) => mend(&mut self.env, &mut self.cluster, damage),
            ScheduledEvent::MendWhenBehind(node, latest, damage) => {
                mend_when_behind(&mut self.env, &mut self.cluster, node, latest, damage)
            }
            ScheduledEvent::ReconnectLeader(partition) => self.end_leader_partition_if_due(partition),
            ScheduledEvent::DieAgain(node) => self.die_again(node),
            ScheduledEvent::PutBack(node, behind) => self.put_back(node, behind),
            ScheduledEvent::Restart(node) => self.start(node)?,
            ScheduledEvent::Room(node) => {
                self.env.note(format!("restored free disk space on {node}"));
                self.cluster.server_mut(node).make_room();
            }
            ScheduledEvent::Managed(event) => self.on_managed(event)?,
            ScheduledEvent::Startup(event) => self.on_startup_event(event)?,
            ScheduledEvent::Heal => self.heal()?,
            ScheduledEvent::Look => self.look()?,
        }
        Ok(())
    }

    /// The time for which the process that this event is for still stands still; none if it runs.
    fn pause_delay(&self, event: &ScheduledEvent) -> Option<Duration> {
        let node = match event {
            ScheduledEvent::Dial(transfer) | ScheduledEvent::StreamBroke(transfer) => {
                self.transfers.sender_of(*transfer)?
            }
            ScheduledEvent::Tick(node, _)
            | ScheduledEvent::Turn(node, _)
            | ScheduledEvent::Synced(node, _)
            | ScheduledEvent::LogRead(node, _, _)
            | ScheduledEvent::Apply(node, _)
            | ScheduledEvent::Save(node, _)
            | ScheduledEvent::Verdict(node, _)
            | ScheduledEvent::StreamClosed(node, _, _)
            | ScheduledEvent::CheckSpace(node, _)
            | ScheduledEvent::Report(_, (node, _), _)
            | ScheduledEvent::DiskProbed(node, _)
            | ScheduledEvent::Gone(node, _, _) => *node,
            ScheduledEvent::Arrive(packet) => packet.to,
            ScheduledEvent::SnapshotFrame(pipe, end) => self.transfers.node_at(*pipe, *end)?,
            ScheduledEvent::Wake(_)
            | ScheduledEvent::TimedOut(..)
            | ScheduledEvent::Strike
            | ScheduledEvent::Keyspace
            | ScheduledEvent::Probe
            | ScheduledEvent::Overwrite(_)
            | ScheduledEvent::Transmitted(_)
            | ScheduledEvent::Bounce(..)
            | ScheduledEvent::SecondOperator(_)
            | ScheduledEvent::Mend(_)
            | ScheduledEvent::MendWhenBehind(..)
            | ScheduledEvent::ReconnectLeader(_)
            | ScheduledEvent::DieAgain(_)
            | ScheduledEvent::PutBack(..)
            | ScheduledEvent::Restart(_)
            | ScheduledEvent::Room(_)
            | ScheduledEvent::Managed(_)
            | ScheduledEvent::Startup(_)
            | ScheduledEvent::Heal
            | ScheduledEvent::Look => return None,
        };
        let wait = self.cluster.pause_of(&self.env, node);
        (!wait.is_zero()).then_some(wait)
    }

    /// The time for which the disk that this event needs still hangs; none if it needs none, or the disk answers.
    #[expect(clippy::wildcard_enum_match_arm, reason = "few events need a disk")]
    fn disk_delay(&self, event: &ScheduledEvent) -> Option<Duration> {
        let node = match event {
            ScheduledEvent::Synced(node, _)
            | ScheduledEvent::LogRead(node, _, _)
            | ScheduledEvent::Save(node, _)
            | ScheduledEvent::DiskProbed(node, _)
            | ScheduledEvent::CheckSpace(node, _)
            | ScheduledEvent::Restart(node) => *node,
            ScheduledEvent::SnapshotFrame(pipe, end) => self.transfers.node_at(*pipe, *end)?,
            _ => return None,
        };
        let wait = self.cluster.server(node).hung_until.since(self.env.now());
        (!wait.is_zero()).then_some(wait)
    }
}
