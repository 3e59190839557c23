//! The lives of nodes: they start, meet their peers, stop, join and leave.

use quorate_node::driver::DriverInput;
use quorate_raft::{Configuration, MemberInfo, NodeId, Precondition, Target};

use super::Cluster;
use crate::client::Origin;
use crate::command::{Change, Stop};
use crate::network::Content;
use crate::server::Server;
use crate::{Error, Millis, narration, refuse};

impl Cluster {
    pub(super) fn start(&mut self, id: NodeId) {
        let (now, limits) = (self.now(), self.limits.clone());
        let mut started = self.server(id).and_then(|server| server.start(now, limits));
        for peer in self.running() {
            if started.is_ok() && peer != id && !self.network.is_cut(id, peer) {
                started = self.handshake(id, peer).map(drop);
            }
        }
        self.stop_if_failed(id, started);
    }

    /// Lets two nodes compare each other's data directory with the one they know. Returns false if one is refused.
    pub(super) fn handshake(&mut self, a: NodeId, b: NodeId) -> Result<bool, Error> {
        for (guest, host) in [(a, b), (b, a)] {
            let shown = self.process(guest).map(|process| process.welcome(host));
            let (Ok(shown), Ok(process)) = (shown, self.process(host)) else {
                return Ok(true);
            };
            if !process.admits(guest, &shown)? {
                self.journal.trace(format_args!("{host} refuses {guest}"));
                let text = format!(
                    "{host} rejects {guest} because {guest}'s data directory has changed, so its votes and log entries \
                     are lost. {guest} stops and must be replaced."
                );
                self.journal.note("fault", text);
                self.stop(guest, Stop::Unplug);
                self.server(guest)?.at_rest.role = "refused";
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn stop(&mut self, id: NodeId, how: Stop) {
        if let Ok(process) = self.process(id) {
            process.driver.stop();
            if process.applier.machine().is_watched() {
                self.clients
                    .print(id, "watch", "unknown", "canceled: the node is down".to_owned());
            }
        }
        self.clients.disconnect(id);
        match self.server(id).and_then(|server| server.stop(how)) {
            Ok(lost) => {
                self.journal
                    .trace(format_args!("{id} stops and loses {} entries", lost.len()));
                self.journal.note("fault", narration::stop(id, how, &lost));
            }
            Err(error) => {
                self.journal.trace(format_args!("{id} fails"));
                self.journal
                    .note("fault", format!("{id} cannot read its disk: {error}."));
            }
        }
        if how == Stop::Kill {
            // The followers take turns that are shorter than a trip on these slow links. If all learned of the end
            // at once, they would split their votes each time.
            for (index, peer) in (0..).zip(self.running()) {
                self.send_late(id, peer, Content::Closed, index * CLOSING_GAP);
            }
        }
    }

    /// The members after a change, and the new one among them.
    pub(super) fn plan(&mut self, change: Change) -> Result<(Target, Option<NodeId>), Error> {
        if self.is_without_raft {
            refuse!("membership cannot be changed while Raft is disabled");
        }
        let leader = self.required_leader()?;
        let mut target = Target::of(&self.process(leader)?.driver.status().configuration);
        let newcomer = (!matches!(change, Change::Remove(_))).then_some(NodeId(self.last_id.0 + 1));
        if let Some(id) = newcomer {
            if self.servers.len() >= MAX_SERVERS {
                refuse!("the laboratory supports at most {MAX_SERVERS} nodes; remove a node first");
            }
            target = target.with_voter(id, MemberInfo::default()).map_err(Error::new)?;
        }
        if let Change::Remove(id) | Change::Replace(id) = change {
            self.server(id)?;
            target = target.without(id).map_err(Error::new)?;
        }
        Ok((target, newcomer))
    }

    pub(super) fn change_members(&mut self, change: Change, line: &str) -> Result<(), Error> {
        let (leader, (target, newcomer)) = (self.required_leader()?, self.plan(change)?);
        let mut operator = self.clients.begin(leader, line, Origin::Person);
        operator.call.newcomer = newcomer;
        let process = self.process(leader)?;
        let before = process.driver.status().configuration;
        process.give(DriverInput::Reconfigure {
            target,
            precondition: Precondition::Any,
            operator,
        });
        if let Some(id) = newcomer {
            self.last_id = id;
            self.servers
                .push(Server::new(id, self.seed, Configuration::unknown()));
            self.start(id);
        }
        // The entry that was to add this node was lost, so no entry will remove it.
        if let Change::Remove(id) | Change::Replace(id) = change
            && !before.is_member(id)
            && !self.members.is_member(id)
        {
            self.retire(id);
        }
        Ok(())
    }

    pub(super) fn members_changed(&mut self, members: &Configuration) {
        let before = std::mem::replace(&mut self.members, members.clone());
        for id in before.members().into_iter().filter(|id| !members.is_member(*id)) {
            self.retire(id);
        }
    }

    /// Takes a machine away after a while, as its operator would.
    pub(super) fn retire(&mut self, id: NodeId) {
        let at = self.now() + RETIRE_AFTER;
        if let Ok(server) = self.server(id) {
            server.retires = Some(at);
        }
    }

    pub(super) fn retire_removed(&mut self) {
        let now = self.now();
        for server in self
            .servers
            .extract_if(.., |server| server.retires.is_some_and(|at| at <= now))
        {
            self.journal.trace(format_args!("{} is taken away", server.id));
            self.clients.disconnect(server.id);
            self.network.heal(server.id);
        }
    }
}

const MAX_SERVERS: usize = 7;
const CLOSING_GAP: Millis = 120;
const RETIRE_AFTER: Millis = 1500;
