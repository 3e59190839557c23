//! Runs the commands of the lesson on state machine replication, and compares the resulting states.

use quorate_node::driver::DriverInput;
use quorate_raft::NodeId;

use super::Cluster;
use crate::Error;
use crate::client::Origin;
use crate::command::Delivery;
use crate::counter::{self, RANDOM_VALUES, Update};
use crate::machine::Store;
use crate::rng::Rng;

/// The result of comparing the state machines of all replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    Replicating,
    Equal,
    DifferentCommands,
    Reordered,
    Nondeterministic,
}

impl Comparison {
    /// The identifier that lessons and the page match on.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Replicating => "replicating",
            Self::Equal => "equal",
            Self::DifferentCommands => "different-commands",
            Self::Reordered => "reordered",
            Self::Nondeterministic => "nondeterministic",
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Replicating => "Some replicas have not applied the whole log yet.",
            Self::Equal => "All replicas have the same state.",
            Self::DifferentCommands => "The replicas have not all applied the same commands.",
            Self::Reordered => "Diverged: same commands, different order.",
            Self::Nondeterministic => "Diverged: same commands and order, different results.",
        }
    }
}

impl Cluster {
    pub(super) fn update_counter(&mut self, delivery: Delivery) -> Result<(), Error> {
        match delivery {
            Delivery::Direct(id, update) => {
                let store = self.process(id)?.applier.machine_mut();
                let result = store.counter.apply(&mut store.keyspace, update);
                self.journal
                    .trace(format_args!("{id} bypasses the log: x={result}"));
                Ok(())
            }
            Delivery::Log(Some(id), update) => self.propose_update(id, update),
            Delivery::Log(None, update) => self.propose_update(self.any_node()?, update),
            Delivery::Roll => {
                let value = Rng::new(self.seed, self.now()).below(RANDOM_VALUES);
                self.journal.note(
                    "client",
                    format!("The client generates the random number {value}."),
                );
                self.propose_update(self.any_node()?, Update::Set(value))
            }
        }
    }

    fn propose_update(&mut self, id: NodeId, update: Update) -> Result<(), Error> {
        let proposer = self.clients.begin(id, &update.to_string(), Origin::Person);
        let command = update.encode();
        self.process(id)?.give(DriverInput::Propose { command, proposer });
        Ok(())
    }

    /// The state machines of the running nodes.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (NodeId, &Store)> {
        self.servers
            .iter()
            .filter_map(|server| Some((server.id, server.process.as_ref()?.applier.machine())))
    }

    /// Returns `None` outside the lesson on state machine replication.
    pub(crate) fn compare_replicas(&self) -> Option<Comparison> {
        if !self.has_counter {
            return None;
        }
        let last = self.servers.iter().map(|server| server.last().index).max()?;
        let mut processes = self.servers.iter().filter_map(|server| server.process.as_ref());
        Some(
            if processes.any(|process| process.applier.applied().index < last) {
                Comparison::Replicating
            } else if self.replicas_agree_on(|store| counter::value(&store.keyspace)) {
                Comparison::Equal
            } else if self.replicas_agree_on(commands) {
                Comparison::Nondeterministic
            } else if self.replicas_agree_on(sorted_commands) {
                Comparison::Reordered
            } else {
                Comparison::DifferentCommands
            },
        )
    }

    fn replicas_agree_on<T: PartialEq>(&self, property: fn(&Store) -> T) -> bool {
        let mut values = self.replicas().map(|(_, store)| property(store));
        values
            .next()
            .is_none_or(|first| values.all(|other| other == first))
    }
}

fn commands(store: &Store) -> Vec<Update> {
    store.counter.history.iter().map(|(update, _)| *update).collect()
}

fn sorted_commands(store: &Store) -> Vec<Update> {
    let mut commands = commands(store);
    commands.sort_unstable();
    commands
}
