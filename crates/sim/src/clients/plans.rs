//! The next operations of clients, and those of the auditor at the end.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_raft::NodeId;

use super::{Clients, Current, Mode, Plan, Wake};
use crate::history::{Action, Key, Value};
use crate::profile::ClientProfile;

impl Clients {
    /// Plans the audit: for each key, a read at each of `members`, a write, and the reads once more.
    pub(crate) fn audit(&mut self, members: &BTreeSet<NodeId>) -> Wake {
        self.mode = Mode::Auditing;
        let auditor = self.auditor();
        let mut script = VecDeque::new();
        for key in (0..self.profile.keys).map(Key) {
            let at = |node, action| Plan { key, action, node };
            let reads = members.iter().map(|node| at(Some(*node), Action::Read));
            script.extend(reads.clone());
            let writer = members.first().copied();
            script.push_back(at(writer, Action::Write(self.new_value())));
            script.extend(reads);
        }
        self.client(auditor).script = script;
        Wake {
            client: auditor,
            after: Duration::ZERO,
        }
    }

    /// The client's next operation; none if it has nothing left to do.
    pub(super) fn plan(&mut self, client: u64) -> Option<Plan> {
        let is_reader = self.is_reader(client);
        let goes_on = self.mode == Mode::Asking || (is_reader && self.mode == Mode::Finishing);
        if !goes_on {
            return self.client(client).script.pop_front();
        }
        if let Some(left) = &mut self.operations {
            *left = left.checked_sub(1)?;
        }
        let new = self.new_value();
        let ClientProfile { keys, reads, .. } = self.profile;
        let client_state = self.client(client);
        let key = Key(client_state.rng.below(keys));
        let action = if is_reader || client_state.rng.chance(reads) {
            Action::Read
        } else if client_state.rng.below(3) > 0 {
            Action::Write(new)
        } else {
            Action::Swap {
                expected: client_state.known.get(&key).copied().flatten(),
                new,
            }
        };
        Some(Plan {
            key,
            action,
            node: None,
        })
    }

    pub(super) fn begin(&mut self, client: u64, plan: Plan) -> Current {
        let current = Current {
            operation: self.history.invoke(client, plan.key, plan.action),
            plan,
            request: None,
            floor: self.acknowledged,
            name: None,
            is_in_doubt: false,
            waits_anew: true,
            repeats: self.client(client).draw_repeats(),
        };
        self.client(client).current = Some(current);
        current
    }

    fn new_value(&mut self) -> Value {
        self.values += 1;
        Value(self.values)
    }
}
