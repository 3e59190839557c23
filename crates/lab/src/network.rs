//! The links between the nodes, and the packets on them. A link keeps their order unless a command changes it.

use std::fmt;

use quorate_node::codec::Frame;
use quorate_raft::{Envelope, NodeId, SendSnapshot};

use crate::rng::Rng;
use crate::{Error, Millis, refuse};

#[derive(Clone)]
pub(crate) struct Packet {
    pub(crate) number: u64,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) content: Content,
    /// The sender's reason, if the packet says no.
    pub(crate) reason: Option<String>,
    pub(crate) arrives: Millis,
    departs: Millis,
    /// The thousandths of its way that it had come at `departs`. A delayed packet goes on from there.
    head_start: u64,
}

#[derive(Clone)]
pub(crate) enum Content {
    Message(Envelope),
    Snapshot(Box<SendSnapshot>, Vec<Frame>),
    /// The operating system closes the connection of a process that has ended.
    Closed,
}

impl Packet {
    /// The thousandths of its way that the packet has come.
    pub(crate) fn progress(&self, now: Millis) -> u64 {
        let (passed, whole) = (now.saturating_sub(self.departs), self.arrives - self.departs);
        self.head_start + (1000 - self.head_start) * passed / whole
    }
}

impl fmt::Display for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.content {
            Content::Message(envelope) => envelope.fmt(f),
            Content::Snapshot(request, _) => request.announcement.fmt(f),
            Content::Closed => write!(f, "{} -> {} connection closed", self.from, self.to),
        }
    }
}

#[derive(Default)]
pub(crate) struct Network {
    /// The packets in flight, in order of their numbers.
    pub(crate) packets: Vec<Packet>,
    /// The links that are cut, each with the lower id first.
    pub(crate) cuts: Vec<(NodeId, NodeId)>,
    seed: u64,
    last_number: u64,
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    pub(crate) fn is_cut(&self, a: NodeId, b: NodeId) -> bool {
        self.cuts.contains(&(a.min(b), a.max(b)))
    }

    /// Cuts a link, and returns the packets that were on it.
    pub(crate) fn cut(&mut self, a: NodeId, b: NodeId) -> Vec<Packet> {
        if !self.is_cut(a, b) {
            self.cuts.push((a.min(b), a.max(b)));
        }
        self.packets
            .extract_if(.., |packet| [(a, b), (b, a)].contains(&(packet.from, packet.to)))
            .collect()
    }

    /// Repairs all links of a node.
    pub(crate) fn heal(&mut self, id: NodeId) {
        self.cuts.retain(|(a, b)| *a != id && *b != id);
    }

    /// Gives a packet its number and its times.
    pub(crate) fn address(&mut self, now: Millis, from: NodeId, to: NodeId, content: Content) -> Packet {
        let on_link = self
            .packets
            .iter()
            .filter(|packet| (packet.from, packet.to) == (from, to));
        let free = on_link
            .map(|packet| packet.departs + SPACING)
            .max()
            .unwrap_or(now);
        let departs = free.clamp(now, now + LATENCY);
        let arrives = departs + LATENCY + Rng::new(self.seed, from.0 << 32 | to.0).below(JITTER);
        self.last_number += 1;
        Packet {
            number: self.last_number,
            from,
            to,
            content,
            reason: None,
            arrives,
            departs,
            head_start: 0,
        }
    }

    pub(crate) fn take_arrived(&mut self, now: Millis) -> Option<Packet> {
        let index = self.packets.iter().position(|packet| packet.arrives <= now)?;
        Some(self.packets.remove(index))
    }

    pub(crate) fn take(&mut self, number: u64) -> Result<Packet, Error> {
        self.find(number).map(|index| self.packets.remove(index))
    }

    pub(crate) fn delay(&mut self, now: Millis, number: u64, by: Millis) -> Result<(), Error> {
        let index = self.find(number)?;
        let packet = &mut self.packets[index];
        (packet.head_start, packet.departs) = (packet.progress(now), now);
        packet.arrives += by;
        Ok(())
    }

    pub(crate) fn duplicate(&mut self, now: Millis, number: u64) -> Result<(), Error> {
        let original = self.packets[self.find(number)?].clone();
        let mut copy = self.address(now, original.from, original.to, original.content);
        copy.reason = original.reason;
        self.packets.push(copy);
        Ok(())
    }

    pub(crate) fn find(&self, number: u64) -> Result<usize, Error> {
        match self.packets.iter().position(|packet| packet.number == number) {
            Some(index) => Ok(index),
            None => refuse!("message {number} is not in flight"),
        }
    }
}

const LATENCY: Millis = 70;
const JITTER: Millis = 20;
/// The time between two packets on a link, so that the picture shows both.
const SPACING: Millis = 12;
