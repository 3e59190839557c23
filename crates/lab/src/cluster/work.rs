//! Carries out the work of the drivers. Only messages and syncs take virtual time.

use quorate_node::codec::{Frame, frame};
use quorate_node::driver::DriverInput;
use quorate_node::transfer::Sender;
use quorate_raft::{Delivery, Event, NodeId, Payload, SendSnapshot};

use super::Cluster;
use crate::Error;
use crate::client::{Origin, Reply};
use crate::network::Content;
use crate::ports::{Task, Work};
use crate::server::Server;

impl Cluster {
    /// Lets all nodes act on their inputs, until none has anything left to do at this moment.
    pub(super) fn settle(&mut self) {
        let is_busy = |server: &&Server| server.process.as_ref().is_some_and(|process| process.is_busy);
        while let Some(id) = self.servers.iter().find(is_busy).map(|server| server.id) {
            let flushed = self.flush(id);
            self.stop_if_failed(id, flushed);
        }
        self.answer_clients();
    }

    fn flush(&mut self, id: NodeId) -> Result<(), Error> {
        let (now, process) = (self.now(), self.process(id)?);
        process.is_busy = false;
        process.driver.flush();
        process.begin_sync(now)?;
        for work in std::mem::take(&mut process.driver.ports_mut().work) {
            match work {
                Work::Observe(event) => self.observe(id, &event),
                Work::Send(envelope) => self.send(id, envelope.to, Content::Message(envelope)),
                Work::SendSnapshot(request) => self.send_snapshot(id, request)?,
                Work::Apply(task) => self.apply(id, task)?,
                Work::Show(write) => {
                    for entry in &write.entries {
                        self.journal.trace(format_args!("{id} write {}", entry.id));
                    }
                    self.server(id)?.show(write);
                }
                Work::ReadLog(request) => {
                    let process = self.process(id)?;
                    let entries = process.storage.reader().read(&request)?;
                    process.give(DriverInput::LogRead { request, entries });
                }
            }
        }
        Ok(())
    }

    fn observe(&mut self, id: NodeId, event: &Event) {
        self.journal.trace(format_args!("{id} {event}"));
        self.watch_event(id, event);
        let server = self.servers.iter().find(|server| server.id == id);
        if let (Event::BecameLeader { .. }, Some(node)) = (event, server.and_then(Server::node)) {
            self.safety.elected(&mut self.journal, node);
        }
    }

    fn send_snapshot(&mut self, id: NodeId, request: SendSnapshot) -> Result<(), Error> {
        let process = self.process(id)?;
        let Ok(mut sender) = Sender::open(&process.storage.snapshots(), &request, 0) else {
            process.give(DriverInput::SnapshotSent(request.ended(Delivery::Failed)));
            return Ok(());
        };
        let mut frames = Vec::new();
        let mut out = |frame| {
            frames.push(frame);
            Ok(())
        };
        // The picture shows a snapshot as one packet. That arrives whole or not at all, so no transfer is resumed.
        sender.offer(&mut out)?;
        sender.on_frame(Frame::SnapshotResume { next: 0 }, frame::FETCH_BYTES, &mut out)?;
        self.send(
            id,
            request.announcement.to,
            Content::Snapshot(Box::new(request), frames),
        );
        Ok(())
    }

    fn apply(&mut self, id: NodeId, task: Task) -> Result<(), Error> {
        let term = self.process(id)?.driver.node().view().term;
        for entry in &task.entries {
            let is_first = self.safety.applying(&mut self.journal, id, term, entry);
            if is_first && let Payload::Configuration(members) = &entry.payload {
                self.members_changed(members);
            }
        }
        let process = self.process(id)?;
        let progress = process.applier.process(task)?;
        if let Some(restored) = progress.restored {
            process.snapshot = restored.index;
            process.give(DriverInput::Restored(restored));
        }
        process.give(DriverInput::Applied(progress.applied));
        if progress.applied.0 >= process.snapshot.0 + SNAPSHOT_EVERY {
            self.save_snapshot(id)?;
        }
        self.tell_watchers(id)
    }

    pub(super) fn save_snapshot(&mut self, id: NodeId) -> Result<(), Error> {
        let now = self.now();
        if let Some(saved) = self.process(id)?.save_snapshot(now)? {
            self.journal.trace(format_args!("{id} saves snapshot {saved}"));
            if self.background.load == 0 {
                self.journal
                    .note("log", format!("{id} takes a snapshot at index {}.", saved.index));
            }
        }
        Ok(())
    }

    pub(super) fn tell_watchers(&mut self, id: NodeId) -> Result<(), Error> {
        for news in self.process(id)?.applier.machine_mut().poll() {
            self.journal.trace(format_args!("{id} watch {news}"));
            self.journal
                .note("client", format!("{id} sends a watch event: {news}."));
            self.clients.print(id, "watch", "event", news);
        }
        Ok(())
    }

    fn answer_clients(&mut self) {
        for (call, reply) in self.clients.take_replies() {
            let (node, request, (state, answer)) = (call.node, &call.text, reply.describe());
            self.journal
                .trace(format_args!("{node} answers {state} {request}: {answer}"));
            if call.origin == Origin::Person {
                self.journal
                    .note("client", format!("Result of \"{request}\" on {node}: {answer}."));
            }
            match (reply, call.floor, call.newcomer) {
                (Reply::Written { id, revision, .. }, ..) => {
                    self.safety.written(&mut self.journal, id, revision, request)
                }
                (Reply::Read { revision, .. }, Some(floor), _) => {
                    self.safety.read(&mut self.journal, node, floor, revision)
                }
                (Reply::Refused(_), _, Some(newcomer)) if !self.members.is_member(newcomer) => {
                    self.retire(newcomer)
                }
                _ => {}
            }
        }
    }
}

/// The number of entries after which a node saves a snapshot by itself.
const SNAPSHOT_EVERY: u64 = 64;
