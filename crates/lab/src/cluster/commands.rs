//! Carries out commands. Each is checked first, so that a refused one leaves no trace.

use quorate_kv::Proposal;
use quorate_node::apply::{Reading, Respond};
use quorate_node::driver::DriverInput;
use quorate_raft::{Consistency, NodeId, Transferee};

use super::Cluster;
use crate::client::{Origin, Reply};
use crate::command::{Command, Delivery, Stop};
use crate::request::{Operation, Request};
use crate::{Error, narration, refuse};

impl Cluster {
    pub(crate) fn command(&mut self, line: &str, origin: Origin) -> Result<(), Error> {
        let command = Command::parse(line)?;
        self.check(&command)?;
        self.journal.trace(format_args!("> {line}"));
        if origin == Origin::Person {
            self.journal.note("command", line.to_owned());
        }
        let done = self.carry_out(command, line, origin);
        self.settle();
        done
    }

    fn check(&mut self, command: &Command) -> Result<(), Error> {
        match command {
            Command::Counter(Delivery::Direct(id, _) | Delivery::Log(Some(id), _))
            | Command::Call(Some(id), _)
            | Command::Stop(id, Stop::Kill)
            | Command::Snapshot(id) => self.process(*id).map(drop),
            Command::Call(None, _) | Command::Counter(Delivery::Log(None, _) | Delivery::Roll) => {
                self.any_node().map(drop)
            }
            Command::Start(id) => match self.server(*id)?.process {
                Some(_) => refuse!("{id} is already running"),
                None => Ok(()),
            },
            Command::Timeout(id) => match self.process(*id)?.driver.node().election_timer() {
                Some(_) => Ok(()),
                None => refuse!("{id} is the leader, so it has no election timer"),
            },
            Command::Stop(id, _) | Command::Disk(id, _) | Command::Clock(id, _) | Command::Heal(Some(id)) => {
                self.server(*id).map(drop)
            }
            Command::Cut(a, b) | Command::Link(a, b) => self.check_all(&[*a, *b]),
            Command::Isolate(ids) => self.check_all(ids),
            Command::Drop(number) | Command::Delay(number, _) | Command::Duplicate(number) => {
                self.network.find(*number).map(drop)
            }
            Command::Members(change) => self.plan(*change).map(drop),
            Command::Transfer(id) => self.check_all(&[*id, self.required_leader()?]),
            Command::Heal(None) | Command::Load(_) | Command::Chaos(_) => Ok(()),
        }
    }

    fn check_all(&mut self, ids: &[NodeId]) -> Result<(), Error> {
        ids.iter().try_for_each(|id| self.server(*id).map(drop))
    }

    fn carry_out(&mut self, command: Command, line: &str, origin: Origin) -> Result<(), Error> {
        let now = self.now();
        match command {
            Command::Call(Some(id), request) => self.call(id, request, origin)?,
            Command::Call(None, request) => self.call(self.any_node()?, request, origin)?,
            Command::Stop(id, how) => self.stop(id, how),
            Command::Start(id) => self.start(id),
            Command::Timeout(id) => {
                let process = self.process(id)?;
                let (elapsed, timeout) = process.driver.node().election_timer().unwrap_or_default();
                (elapsed..timeout).for_each(|_| process.give(DriverInput::Tick));
            }
            Command::Disk(id, time) => self.server(id)?.sync_time = time,
            Command::Clock(id, percent) => self.server(id)?.clock_percent = percent,
            Command::Snapshot(id) => self.save_snapshot(id)?,
            Command::Cut(a, b) => self.cut(a, b),
            Command::Link(a, b) => self.network.cuts.retain(|cut| *cut != (a.min(b), a.max(b))),
            Command::Isolate(group) => {
                for other in self.ids().into_iter().filter(|id| !group.contains(id)) {
                    group.iter().for_each(|id| self.cut(*id, other));
                }
            }
            Command::Heal(None) => self.network.cuts.clear(),
            Command::Heal(Some(id)) => self.heal(id),
            Command::Counter(delivery) => self.update_counter(delivery)?,
            Command::Drop(number) => self.network.take(number).map(|packet| self.lose(&packet))?,
            Command::Delay(number, by) => self.network.delay(now, number, by)?,
            Command::Duplicate(number) => self.network.duplicate(now, number)?,
            Command::Members(change) => self.change_members(change, line)?,
            Command::Transfer(id) => {
                let (leader, to) = (self.required_leader()?, Transferee::Node(id));
                let operator = self.clients.begin(leader, line, origin);
                self.process(leader)?
                    .give(DriverInput::TransferLeadership { to, operator });
            }
            Command::Load(rate) => self.background.set_load(now, rate),
            Command::Chaos(is_on) => self.background.next_fault = is_on.then_some(now + 1),
        }
        Ok(())
    }

    fn call(&mut self, id: NodeId, request: Request, origin: Origin) -> Result<(), Error> {
        let mut caller = self.clients.begin(id, &request.text, origin);
        let floor = self.safety.revision;
        let process = self.process(id)?;
        match request.operation {
            Operation::Write(command) => {
                let command = Proposal::from(command).encode_with_nonce(caller.call.number);
                process.give(DriverInput::Propose {
                    command,
                    proposer: caller,
                });
            }
            Operation::Read(query) => {
                caller.call.floor = floor;
                let reader = Reading {
                    query,
                    responder: caller,
                };
                process.give(DriverInput::Read {
                    reader,
                    consistency: Consistency::Linearizable,
                });
            }
            Operation::LocalRead(query) => process.applier.read_local(Reading {
                query,
                responder: caller,
            }),
            Operation::Watch(spec) => {
                process.applier.machine_mut().watch(spec);
                caller.respond(Reply::Done);
                self.tell_watchers(id)?;
            }
        }
        Ok(())
    }

    /// Restores a node's links and names the peers, because one of them may have been isolated on purpose.
    fn heal(&mut self, id: NodeId) {
        let mut peers = self.ids();
        peers.retain(|peer| self.network.is_cut(id, *peer));
        if !peers.is_empty() {
            self.journal.note(
                "fault",
                format!("{id} is reconnected to {}.", narration::names(peers)),
            );
        }
        self.network.heal(id);
    }

    fn cut(&mut self, a: NodeId, b: NodeId) {
        for packet in self.network.cut(a, b) {
            self.lose(&packet);
        }
    }

    /// The node that a client asks if it names none.
    pub(super) fn any_node(&self) -> Result<NodeId, Error> {
        let node = self.leader().or_else(|| self.running().first().copied());
        node.ok_or_else(|| Error::new("all nodes are down; start a node first"))
    }

    pub(crate) fn required_leader(&self) -> Result<NodeId, Error> {
        self.leader().ok_or_else(|| {
            Error::new("the cluster has no leader; resume the simulation until one is elected")
        })
    }
}
