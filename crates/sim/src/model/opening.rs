//! The steps that lead to the start of an exploration, if that has more than empty logs.

use std::collections::VecDeque;

use quorate_raft::{Envelope, Index, NodeId};

use super::Flaw;
use super::machine::{Effect, Machine, NodeEvent};

/// A cluster at rest, whose first node has been elected.
pub(super) fn elected(nodes: u64) -> Vec<Machine> {
    let mut machines: Vec<_> = (1..=nodes)
        .map(|node| Machine::new(NodeId(node), nodes))
        .collect();
    let mut events = VecDeque::from([(LEADER, NodeEvent::Timeout)]);
    while let Some((node, event)) = events.pop_front() {
        let machine = &mut machines[position_of(node)];
        let sends = advance(machine, &event);
        events.extend(
            sends
                .into_iter()
                .map(|envelope| (envelope.to, NodeEvent::Deliver(envelope))),
        );
        if machine.facts().pending > 0 {
            events.push_front((node, NodeEvent::Persist));
        }
    }
    machines
}

/// The state [`super::Start::LogToFetch`]: the nodes, and the messages under way between the first and the third.
pub(super) fn log_to_fetch() -> (Vec<Machine>, Vec<Envelope>) {
    replicate_until(&[1, 2], |machines| matched(machines) >= Index(2))
}

/// The state [`super::Start::AnswerWaits`].
pub(super) fn answer_waits() -> (Vec<Machine>, Vec<Envelope>) {
    let (mut machines, sent) = replicate_until(&[1, 2, 2, 2], |machines| {
        machines[position_of(FOLLOWER)].facts().log.len() == 4
    });
    // A node whose disk has been silent for an election timeout does not campaign. So one sync ends just before.
    let mut sent = VecDeque::from(sent);
    for event in [NodeEvent::Heartbeat, NodeEvent::Heartbeat, NodeEvent::Persist] {
        happens(&mut machines, FOLLOWER, &event, &mut sent);
    }
    machines[position_of(FOLLOWER)].syncs_all = true;
    (machines, sent.into())
}

/// Elects the first node, whose entries are of `terms`, and lets it send them to the third. That one's disk is
/// slow after the second entry.
fn replicate_until(terms: &[u64], is_reached: fn(&[Machine]) -> bool) -> (Vec<Machine>, Vec<Envelope>) {
    let mut machines = vec![
        Machine::with_log(LEADER, 3, 3, terms),
        Machine::with_log(OTHER, 3, 3, &[1, 3]),
        Machine::with_log(FOLLOWER, 3, 1, &[1]),
    ];
    let mut sent = VecDeque::new();
    happens(&mut machines, LEADER, &NodeEvent::Timeout, &mut sent);
    while !is_reached(&machines) {
        for node in [LEADER, FOLLOWER] {
            let is_slow = node == FOLLOWER && machines[position_of(node)].facts().log.len() > 2;
            while !is_slow && machines[position_of(node)].facts().pending > 0 {
                happens(&mut machines, node, &NodeEvent::Persist, &mut sent);
            }
        }
        let envelope = sent.pop_front().expect("each says something until they agree");
        happens(
            &mut machines,
            envelope.to,
            &NodeEvent::Deliver(envelope),
            &mut sent,
        );
    }
    (machines, sent.into())
}

/// Lets something happen to a node. Its messages to [`OTHER`], which is cut off, are lost.
fn happens(machines: &mut [Machine], node: NodeId, happening: &NodeEvent, sent: &mut VecDeque<Envelope>) {
    let sends = advance(&mut machines[position_of(node)], happening);
    sent.extend(sends.into_iter().filter(|envelope| envelope.to != OTHER));
}

/// Lets something happen to a machine, and returns the messages that it sends.
fn advance(machine: &mut Machine, happening: &NodeEvent) -> Vec<Envelope> {
    let (next, Effect { sends, .. }) = machine
        .after(happening, Flaw::None)
        .unwrap_or_else(|violation| panic!("{}", violation.detail));
    *machine = next;
    sends
}

fn matched(machines: &[Machine]) -> Index {
    let matches = machines[position_of(LEADER)].facts().matches;
    let of_follower = matches.into_iter().find(|(peer, _)| *peer == FOLLOWER);
    of_follower.map_or(Index::ZERO, |(_, index)| index)
}

fn position_of(node: NodeId) -> usize {
    usize::try_from(node.0).expect("a handful of nodes") - 1
}

const LEADER: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const FOLLOWER: NodeId = NodeId(3);
