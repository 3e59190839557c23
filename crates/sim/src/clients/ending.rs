//! The end of a client's operation: answered, certain not to have happened, or unknown.

use quorate_node::driver::Failure;
use quorate_raft::NodeId;

use super::{Clients, Current, RequestId, Requester, RetryPolicy, Wake};
use crate::history::{Action, Answer, OperationId};
use crate::invariant::Violation;

impl Clients {
    /// A request failed.
    pub(crate) fn failed(&mut self, request: RequestId, failure: Failure) -> Result<Option<Wake>, Violation> {
        let requester = self.close(request)?;
        let Some(client) = self.client_waiting(requester, request) else {
            return Ok(None);
        };
        // Only a rejection says for certain that the request had no effect.
        let never_happened = matches!(failure, Failure::Rejected(_));
        Ok(Some(if never_happened {
            self.try_again(client)
        } else {
            self.give_up(client)
        }))
    }

    /// The node refuses connections, so the request never reached it.
    pub(crate) fn refused(&mut self, request: RequestId) -> Option<Wake> {
        let requester = self.requests.remove(&request)?.requester;
        let client = self.client_waiting(requester, request)?;
        Some(self.try_again(client))
    }

    /// A node died, and with it all requests under way there.
    pub(crate) fn node_died(&mut self, node: NodeId) -> Vec<Wake> {
        let at_node = self.requests.iter().filter(|(_, request)| request.node == node);
        let lost: Vec<(RequestId, Requester)> =
            at_node.map(|(id, request)| (*id, request.requester)).collect();
        let mut wakes = Vec::new();
        for (request, requester) in lost {
            self.requests.remove(&request);
            if let Some(client) = self.client_waiting(requester, request) {
                wakes.push(self.give_up(client));
            }
        }
        wakes
    }

    /// The time for which a client waits for an operation is over.
    pub(crate) fn timed_out(&mut self, client: u64, operation: OperationId) -> Option<Wake> {
        let current = self
            .client(client)
            .current
            .filter(|current| current.operation == operation)?;
        if self.may_repeat(client) && current.repeats > 0 {
            let current = self.client(client).current.as_mut()?;
            current.repeats -= 1;
            current.waits_anew = true;
            return Some(self.repeat(client));
        }
        let may_be_done = match current.name {
            Some(_) => current.request.is_some() || current.is_in_doubt,
            // Only the opening of its session can be under way, not yet the command.
            None if self.may_repeat(client) => false,
            None => current.request.is_some(),
        };
        if may_be_done {
            return Some(self.abandon(client));
        }
        self.history.refuse(operation);
        self.counts.refused += 1;
        self.put_away(client);
        Some(self.think(client))
    }

    pub(super) fn finish(
        &mut self,
        requester: Requester,
        request: RequestId,
        answer: Answer,
    ) -> Option<Wake> {
        let client = self.client_waiting(requester, request)?;
        let current = self.put_away(client)?;
        self.history.answer(current.operation, answer);
        self.counts.answered += 1;
        let known = match (current.plan.action, answer) {
            (Action::Write(new) | Action::Swap { new, .. }, Answer::Written | Answer::Swapped) => Some(new),
            (_, Answer::Found(value) | Answer::Kept(value)) => value,
            (Action::Read, Answer::Written | Answer::Swapped) => None,
        };
        self.client(client).known.insert(current.plan.key, known);
        Some(self.think(client))
    }

    pub(super) fn try_again(&mut self, client: u64) -> Wake {
        let pause = self.retry_after;
        let client_state = self.client(client);
        if let Some(current) = &mut client_state.current {
            current.request = None;
        }
        let after = client_state.rng.span(pause, pause * 10);
        Wake { client, after }
    }

    /// The request may have been carried out. A client that can repeat it safely does so.
    fn give_up(&mut self, client: u64) -> Wake {
        if self.caution == RetryPolicy::Repeat {
            return self.try_again(client);
        }
        if self.may_repeat(client) {
            return self.repeat(client);
        }
        self.abandon(client)
    }

    /// Stops waiting for the attempt under way, if there is one, and makes another.
    fn repeat(&mut self, client: u64) -> Wake {
        if let Some(current) = &mut self.client(client).current
            && current.request.is_some()
            && current.name.is_some()
        {
            current.is_in_doubt = true;
        }
        self.try_again(client)
    }

    /// Leaves an operation without an answer. It may have happened, or may yet, and is not repeated.
    pub(super) fn abandon(&mut self, client: u64) -> Wake {
        self.put_away(client);
        self.counts.unknown += 1;
        self.think(client)
    }

    /// Ends the client's current operation.
    fn put_away(&mut self, client: u64) -> Option<Current> {
        let client_state = self.client(client);
        let current = client_state.current.take()?;
        if let (Some(session), Some(name)) = (&mut client_state.session, current.name) {
            session.end(name);
        }
        Some(current)
    }
}
