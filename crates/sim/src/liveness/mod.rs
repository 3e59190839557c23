//! Checks that members serve whenever they can (L4, L5), and that a healthy leader stays (L6). [`verdicts`] holds
//! the members' own verdicts of health against the same facts.
//!
//! - Probes are writes and reads that are sent through each member at a steady pace. A member serves up to the
//!   time at which its newest answered probe of each kind was sent, so late answers do not count as service.
//! - The checks know the true [`Conditions`]. Each change of them starts the time limits anew.
//! - A narrow link adds the time that the large commands under way need on it, and nothing else.

mod conditions;
mod full_disks;
mod rule;
mod verdicts;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_raft::{NodeId, Priority, Term};

pub(crate) use conditions::{Condition, Conditions};
pub use rule::ServiceRule;

use crate::invariant::Violation;
use crate::schedule::Time;

/// The kind of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Write,
    Read,
}

/// The state of the cluster at one look.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) now: Time,
    pub(crate) conditions: Conditions,
    /// The leader of the highest term.
    pub(crate) leader: Option<(NodeId, Term)>,
    pub(crate) are_faults_over: bool,
    /// Each member's leader priority. Even a healthy leader hands over to a member with a higher one.
    pub(crate) priorities: BTreeMap<NodeId, Priority>,
}

/// The service of all members so far.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    conditions: Conditions,
    /// The time at which the conditions last changed.
    changed: Time,
    /// The leader at the last look, and the time at which it was first seen.
    leader: Option<((NodeId, Term), Time)>,
    members: BTreeMap<NodeId, Service>,
    /// The time and the size of each large command.
    large: Vec<(Time, u64)>,
    /// The time that narrow links add to the limits at present.
    time_on_links: Duration,
}

/// The service of one member.
#[derive(Debug, Default)]
struct Service {
    /// The time at which the newest answered write was sent.
    written: Time,
    /// The time at which the newest answered read was sent.
    read: Time,
    /// The time since which it must serve; none while it is excused.
    owed_since: Option<Time>,
    /// The term in which it served as a healthy follower, if it has been connected with that term's leader since.
    in_step: Option<Term>,
    verdicts: verdicts::Run,
}

impl Liveness {
    /// Records the answer to a probe that was `sent` through `node`.
    pub(crate) fn answered(&mut self, node: NodeId, probe: Probe, sent: Time) {
        let service = self.members.entry(node).or_default();
        match probe {
            Probe::Write => service.written = service.written.max(sent),
            Probe::Read => service.read = service.read.max(sent),
        }
    }

    pub(crate) fn proposed_large(&mut self, now: Time, bytes: u64) {
        self.large.push((now, bytes));
    }

    /// True if each member that must serve has answered probes that were sent after `time`.
    pub(crate) fn all_serve_since(&self, time: Time) -> bool {
        self.owing().all(|service| service.served() > time)
    }

    /// Checks the cluster.
    pub(crate) fn look(&mut self, seen: &Observation) -> Result<(), Violation> {
        let is_changed = self.conditions != seen.conditions;
        if is_changed {
            (self.conditions, self.changed) = (seen.conditions.clone(), seen.now);
        }
        self.check_leader(seen)?;
        for node in seen.conditions.nodes.keys() {
            let service = self.members.entry(*node).or_default();
            service.follow(*node, seen);
            let since = service.owed_since.filter(|_| !is_changed).unwrap_or(seen.now);
            service.owed_since = service.must_serve(*node, seen).then_some(since);
        }
        self.time_on_links = self.time_on_links(seen);
        self.check_full_disks(seen)?;
        self.check_service(seen)
    }

    fn check_service(&self, seen: &Observation) -> Result<(), Violation> {
        let limit = LIMIT + self.time_on_links;
        let rule = match seen.are_faults_over {
            true => ServiceRule::ServesAgain,
            false => ServiceRule::WritesGoOn,
        };
        for (node, service) in &self.members {
            let Some(since) = service.owed_since else {
                continue;
            };
            let Service { written, read, .. } = service;
            rule.require(seen.now.since(since.max(service.served())) <= limit, || {
                format!(
                    "{node} should be available, but has failed to serve reads, writes or both for \
                     {limit:?} (last completed write sent at {written}, last completed read sent at \
                     {read}); {self}"
                )
            })?;
        }
        Ok(())
    }

    /// Twice the time that the narrowest link needs to bring every node the large commands that some may lack.
    fn time_on_links(&self, seen: &Observation) -> Duration {
        let oldest = self.owing().map(Service::served).min().unwrap_or(seen.now);
        // A command that a follower forwards enters the log later than a probe that was sent after it.
        let lacking = self.large.iter().filter(|(at, _)| *at + LIMIT >= oldest);
        let bytes = lacking.map(|(_, bytes)| bytes).sum::<u64>() * seen.conditions.nodes.len() as u64;
        seen.conditions.bandwidth.map_or(Duration::ZERO, |bandwidth| {
            Duration::from_millis(2_000 * bytes / bandwidth)
        })
    }

    fn check_leader(&mut self, seen: &Observation) -> Result<(), Violation> {
        if self.leader.map(|(leader, _)| leader) == seen.leader {
            return Ok(());
        }
        let next = seen.leader.map(|leader| (leader, seen.now));
        let Some(((node, term), since)) = std::mem::replace(&mut self.leader, next) else {
            return Ok(());
        };
        let since = since.max(self.changed);
        let is_healthy = seen.conditions.of(node) == Condition::Healthy;
        let is_outranked = seen.priorities.get(&node) < seen.priorities.values().max();
        let is_safe = is_healthy && !is_outranked && seen.conditions.reaches_healthy_majority(node);
        ServiceRule::StableLeader.require(!is_safe || seen.now.since(since) < SETTLED, || {
            format!(
                "{node} lost leadership in term {term} although it was healthy and connected to a healthy \
                 quorum; {self}"
            )
        })
    }

    fn owing(&self) -> impl Iterator<Item = &Service> {
        self.members
            .values()
            .filter(|service| service.owed_since.is_some())
    }
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "simulated conditions since {}:", self.changed)?;
        for (node, (_, condition)) in &self.conditions.nodes {
            write!(f, " {node}={condition:?}")?;
        }
        for (from, to) in &self.conditions.cuts {
            write!(f, " partitioned={from}->{to}")?;
        }
        if let Some(bandwidth) = self.conditions.bandwidth {
            write!(f, " bandwidth={bandwidth}")?;
        }
        Ok(())
    }
}

impl Service {
    fn served(&self) -> Time {
        self.written.min(self.read)
    }

    fn follow(&mut self, node: NodeId, seen: &Observation) {
        let follows =
            |(leader, _): &(NodeId, Term)| *leader != node && seen.conditions.are_connected(node, *leader);
        let term = seen.leader.filter(follows).map(|(_, term)| term);
        self.in_step = match seen.conditions.of(node) {
            Condition::Healthy => term.filter(|_| seen.now.since(self.served()) < FRESH),
            Condition::DiskCrawls | Condition::DiskHangs | Condition::DiskFull => {
                self.in_step.filter(|_| self.in_step == term)
            }
            Condition::Frozen | Condition::Down => None,
        };
    }

    /// A node cannot store a new term or a snapshot without its disk, so with a failing one it must serve only as
    /// long as it stays in step with its leader. No node can serve that is cut off from a leader which stays.
    fn must_serve(&self, node: NodeId, seen: &Observation) -> bool {
        let conditions = &seen.conditions;
        let is_left_out =
            |(leader, _)| conditions.hears_majority(leader) && !conditions.are_connected(node, leader);
        let is_able = conditions.of(node) == Condition::Healthy || self.in_step.is_some();
        is_able && conditions.reaches_healthy_majority(node) && !seen.leader.is_some_and(is_left_out)
    }
}

/// The time within which a member must serve: ten election timeouts.
const LIMIT: Duration = Duration::from_secs(5);
/// The age up to which the answers of a member show that it keeps up.
pub(crate) const FRESH: Duration = Duration::from_secs(1);
/// The time after an election or a change of the conditions from which on the leader must stay.
const SETTLED: Duration = Duration::from_secs(3);
