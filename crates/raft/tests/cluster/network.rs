//! The simulated network: messages on their way, and the links that are cut.

use std::collections::BTreeSet;

use quorate_raft::{Envelope, Message, NodeId};

/// Messages on their way.
#[derive(Debug, Default)]
pub(crate) struct Network {
    in_flight: Vec<Envelope>,
    held: Vec<Envelope>,
    cuts: BTreeSet<(NodeId, NodeId)>,
}

/// A choice of messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter {
    /// The links, each from a sender to a receiver; empty for all.
    pub(crate) links: Vec<(NodeId, NodeId)>,
    /// The beginning of the message's text; empty for all.
    pub(crate) only: String,
    /// The most messages to choose.
    pub(crate) count: Option<usize>,
}

impl Filter {
    fn accepts(&self, envelope: &Envelope) -> bool {
        let link = (envelope.from, envelope.to);
        (self.links.is_empty() || self.links.contains(&link))
            && envelope.message.to_string().starts_with(&self.only)
    }
}

impl Network {
    /// Puts a message on its way. Returns false if the link is cut and the message lost.
    pub(crate) fn send(&mut self, envelope: Envelope) -> bool {
        let open = !self.cuts.contains(&(envelope.from, envelope.to));
        if open {
            self.in_flight.push(envelope);
        }
        open
    }

    /// Takes the messages that a filter accepts, in the order in which they were sent.
    pub(crate) fn take(&mut self, filter: &Filter) -> Vec<Envelope> {
        let accepted = self.in_flight.extract_if(.., |envelope| filter.accepts(envelope));
        accepted.take(filter.count.unwrap_or(usize::MAX)).collect()
    }

    pub(crate) fn take_to(&mut self, ids: &[NodeId]) -> Vec<Envelope> {
        let to_them = |envelope: &mut Envelope| ids.contains(&envelope.to);
        self.in_flight.extract_if(.., to_them).collect()
    }

    pub(crate) fn take_at(&mut self, position: usize) -> Envelope {
        self.in_flight.remove(position)
    }

    pub(crate) fn double_at(&mut self, position: usize) {
        let envelope = self.in_flight[position].clone();
        self.in_flight.push(envelope);
    }

    pub(crate) fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Keeps messages back until [`Network::release`].
    pub(crate) fn hold(&mut self, filter: &Filter) -> Vec<Envelope> {
        let taken = self.take(filter);
        self.held.extend(taken.iter().cloned());
        taken
    }

    /// Puts the messages that were held back on their way again, behind all others.
    pub(crate) fn release(&mut self) -> Vec<Envelope> {
        let held = std::mem::take(&mut self.held);
        self.in_flight.extend(held.iter().cloned());
        held
    }

    pub(crate) fn put_back(&mut self, envelopes: Vec<Envelope>) {
        self.in_flight.extend(envelopes);
    }

    /// Cuts one direction of a link. Messages on their way there are lost.
    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cuts.insert((from, to));
        self.in_flight
            .retain(|envelope| (envelope.from, envelope.to) != (from, to));
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains(&(from, to))
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }

    /// The number of requests for pre-votes from `node` that are on their way.
    pub(crate) fn asked_by(&self, node: NodeId) -> usize {
        let asks = |envelope: &&Envelope| {
            envelope.from == node && matches!(envelope.message, Message::RequestPreVote(_))
        };
        self.in_flight.iter().filter(asks).count()
    }
}
