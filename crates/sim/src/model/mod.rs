//! Exhaustive model checking of the real core: every state that a small cluster can reach.
//!
//! - The search is breadth first, so that a counterexample has as few steps as possible.
//! - A message arrives after any delay, or never. [`Order`] says if it can overtake others.
//! - A node can die at any moment, with any number of its unfinished writes on the disk. There is no state for a
//!   node that is down: a node to which nothing happens is the same.
//! - States are compared by 64-bit hashes: two states with the same hash would be taken for one.
//!
//! [`Bounds`] keep the number of states finite: they limit timeouts, proposals, crashes and terms. Within them
//! nothing is left out, with two exceptions. The first timeout is always the first node's, since all nodes are
//! alike; and every node draws the shortest timeout.
//!
//! [`explore_reads`] adds linearizable reads. Left out: snapshots, leases, and changes of membership.

mod laws;
mod machine;
mod memory;
mod opening;
mod space;

use std::fmt;

use quorate_raft::NodeId;

use crate::invariant::Invariant;
use crate::requirement::describe;

/// The limits of an exploration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The number of nodes.
    pub nodes: u64,
    /// The highest term in which a node campaigns.
    pub terms: u64,
    /// The number of election timeouts, in all.
    pub timeouts: u8,
    /// The number of times that leaders send heartbeats, in all.
    pub heartbeats: u8,
    /// The number of commands that clients propose, in all.
    pub proposals: u8,
    /// The number of crashes, in all.
    pub crashes: u8,
    /// The order in which messages arrive.
    pub order: Order,
    /// The number of messages, in all, that are lost while a later one of the same stream is not. With
    /// [`Order::Any`] losses need no steps of their own: a lost message is one that arrives after the end.
    pub losses: u8,
    /// The number of messages, in all, that arrive once more than they were sent.
    pub repeats: u8,
    /// The number of states after which the search stops.
    pub states: usize,
}

/// The order in which messages arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Messages from one node to another keep their order, as on one connection.
    Streams,
    /// Messages arrive in any order. Of two equal ones under way, one is enough.
    Any,
}

/// A deliberate flaw of a model, to show that it is noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// No flaw.
    None,
    /// A disk forgets its node's vote in a crash.
    ForgottenVote,
    /// Writes are reported durable as soon as they have begun.
    EarlyPersist,
}

/// The result of an exploration.
#[derive(Clone, Debug)]
pub struct Findings {
    /// The number of distinct states.
    pub states: usize,
    /// The number of steps between states, including those to known states.
    pub transitions: u64,
    /// The largest number of steps that any state needs from the start.
    pub depth: usize,
    /// The number of distinct states of a single node, each computed by the real core.
    pub machines: usize,
    /// The number of distinct messages.
    pub messages: usize,
    /// Tells if every state within the bounds was seen.
    pub coverage: Coverage,
    /// The highest commit index that any state reached.
    pub committed: usize,
    /// The nodes that lead in some state, by term.
    pub leaders: Vec<(u64, NodeId)>,
    /// The violation that was found, if any.
    pub counterexample: Option<Counterexample>,
}

/// The extent of an exploration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Every state within the bounds was seen.
    Whole,
    /// It stopped at [`Bounds::states`], or at a violation.
    Part,
}

/// The steps from the start to a violation.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The invariant that does not hold.
    pub invariant: Invariant,
    /// The nodes and values that contradict it.
    pub detail: String,
    /// One line for each step, and one for each thing that a node does in it.
    pub lines: Vec<String>,
}

impl Counterexample {
    /// The ID of the violated invariant, and a sentence that states what must hold.
    #[must_use]
    pub fn requirement(&self) -> String {
        describe(self.invariant, &self.detail).requirement
    }
}

/// The state from which an exploration begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// All logs are empty, and no node leads.
    Nothing,
    /// The first of three nodes leads term 4, and has just been told that the third has its log up to an entry of
    /// term 2. The second has an entry of term 3 at that index. So the third, if it loses its leader, fetches the
    /// second's log.
    LogToFetch,
    /// Likewise with three entries of term 2, but the third node's answer about the last one still waits for its disk.
    /// That disk makes all waiting writes durable at once.
    AnswerWaits,
}

/// Explores everything within `bounds`.
#[must_use]
pub fn explore(bounds: &Bounds, flaw: Flaw) -> Findings {
    explore_from(Start::Nothing, bounds, flaw)
}

/// Like [`explore`], but from `start`.
#[must_use]
pub fn explore_from(start: Start, bounds: &Bounds, flaw: Flaw) -> Findings {
    space::Space::new(space::Opening::From(start), *bounds, flaw).explore()
}

/// Explores everything within `bounds`, and up to `reads` linearizable reads at any node and any moment. At the start,
/// the first node leads term 1, and all nodes have committed its first entry.
#[must_use]
pub fn explore_reads(bounds: &Bounds, reads: u8) -> Findings {
    space::Space::new(space::Opening::Elected { reads }, *bounds, Flaw::None).explore()
}

impl Bounds {
    /// The bounds that are explored for every change, in less than a minute.
    #[must_use]
    pub fn small() -> Vec<Self> {
        let two_elections = Self::three_nodes();
        let one_election = Self {
            timeouts: 1,
            ..two_elections
        };
        vec![
            two_elections,
            Self {
                proposals: 1,
                crashes: 1,
                losses: 1,
                ..one_election
            },
            Self {
                proposals: 2,
                repeats: 1,
                ..one_election
            },
            Self {
                crashes: 1,
                order: Order::Any,
                ..one_election
            },
        ]
    }

    /// Larger bounds, which take minutes and some gigabytes.
    #[must_use]
    pub fn full() -> Vec<Self> {
        let two_elections = Self::three_nodes();
        let command = Self {
            proposals: 1,
            ..two_elections
        };
        let crash = Self {
            crashes: 1,
            ..two_elections
        };
        let any_order = Self {
            timeouts: 1,
            proposals: 1,
            order: Order::Any,
            ..two_elections
        };
        vec![command, crash, any_order]
    }

    /// The bounds for the logs that pre-candidates fetch, from [`Start::LogToFetch`].
    #[must_use]
    pub fn of_fetched_logs() -> Vec<Self> {
        let cut_off = Self {
            terms: 5,
            ..Self::three_nodes()
        };
        let heard_again = Self {
            heartbeats: 1,
            ..cut_off
        };
        let crash = Self {
            crashes: 1,
            ..cut_off
        };
        vec![cut_off, heard_again, crash]
    }

    /// The bounds and the numbers of reads for [`explore_reads`]: reads beside a write, and reads while the followers
    /// replace the leader.
    #[must_use]
    pub fn of_reads() -> Vec<(Self, u8)> {
        let election = Self::three_nodes();
        let write = Self {
            timeouts: 0,
            proposals: 1,
            ..election
        };
        vec![(write, 2), (election, 1), (election, 2)]
    }

    /// Three nodes, two terms, an entry of each leader's own.
    fn three_nodes() -> Self {
        Self {
            nodes: 3,
            terms: 2,
            timeouts: 2,
            heartbeats: 0,
            proposals: 0,
            crashes: 0,
            losses: 0,
            repeats: 0,
            order: Order::Streams,
            states: 50_000_000,
        }
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} nodes, {} terms, {} election timeouts, {} heartbeats, {} proposals, {} crashes, {} dropped \
             messages, {} duplicated messages, {}",
            self.nodes,
            self.terms,
            self.timeouts,
            self.heartbeats,
            self.proposals,
            self.crashes,
            self.losses,
            self.repeats,
            match self.order {
                Order::Streams => "in-order delivery",
                Order::Any => "unordered delivery",
            }
        )
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how_far = match self.coverage {
            Coverage::Whole => "exhaustive search",
            Coverage::Part => "incomplete search",
        };
        write!(
            f,
            "{} states ({how_far}), {} transitions, depth {}; {} distinct node states, {} messages, highest \
             commit index {}",
            self.states, self.transitions, self.depth, self.machines, self.messages, self.committed
        )
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        write!(f, "{}", describe(self.invariant, &self.detail))
    }
}
