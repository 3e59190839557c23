//! The breadth-first search, over states that are a few numbers each.

use std::collections::BTreeSet;

use quorate_raft::{Index, NodeId, RoleKind};

use super::laws::{self, CommittedHistory};
use super::machine::{Machine, read_ticket};
use super::memory::{MachineId, Memory, MessageId, Stimulus};
use super::{Bounds, Counterexample, Coverage, Findings, Flaw, Order, Start, opening};
use crate::digest::Digest;
use crate::invariant::Violation;

/// The first state of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opening {
    From(Start),
    /// The first node leads a cluster at rest, and clients may begin this many reads.
    Elected {
        reads: u8,
    },
}

/// The states found so far.
pub(super) struct Space {
    opening: Opening,
    bounds: Bounds,
    memory: Memory,
    seen: BTreeSet<Digest>,
    /// The step that first led to each state, by the state's number.
    origins: Vec<Option<Origin>>,
    transitions: u64,
    committed: usize,
    leaders: BTreeSet<(u64, NodeId)>,
}

/// The state of the whole cluster.
#[derive(Clone, Debug)]
struct State {
    number: u32,
    machines: Vec<MachineId>,
    /// The messages under way that can still have an effect, ordered by rank.
    sent: Vec<MessageId>,
    left: EventBudget,
    past: CommittedHistory,
}

/// The number of events of each kind that may still happen.
#[derive(Clone, Copy, Debug)]
struct EventBudget {
    timeouts: u8,
    heartbeats: u8,
    proposals: u8,
    reads: u8,
    crashes: u8,
    repeats: u8,
    losses: u8,
}

/// A step from a known state: the stimulus, and the machine that it happened to.
#[derive(Clone, Copy, Debug)]
struct Origin {
    from: u32,
    node: u8,
    stimulus: Stimulus,
}

impl Space {
    pub(super) fn new(opening: Opening, bounds: Bounds, flaw: Flaw) -> Self {
        Self {
            opening,
            bounds,
            memory: Memory::new(flaw),
            seen: BTreeSet::new(),
            origins: Vec::new(),
            transitions: 0,
            committed: 0,
            leaders: BTreeSet::new(),
        }
    }

    pub(super) fn explore(mut self) -> Findings {
        let first = self.first();
        self.seen.insert(first.digest());
        self.origins.push(None);
        let mut frontier = vec![first];
        let mut depth = 0;
        while !frontier.is_empty() {
            let mut found = Vec::new();
            for state in &frontier {
                if self.origins.len() >= self.bounds.states {
                    return self.findings(depth, Coverage::Part, None);
                }
                if let Err((origin, violation)) = self.expand(state, &mut found) {
                    let counterexample = self.counterexample(origin, violation);
                    return self.findings(depth + 1, Coverage::Part, Some(counterexample));
                }
            }
            depth += usize::from(!found.is_empty());
            frontier = found;
        }
        self.findings(depth, Coverage::Whole, None)
    }

    fn first(&mut self) -> State {
        let nodes = self.bounds.nodes;
        let (machines, sent) = match self.opening {
            Opening::Elected { .. } => (opening::elected(nodes), Vec::new()),
            Opening::From(Start::Nothing) => {
                let machines = (1..=nodes).map(|node| Machine::new(NodeId(node), nodes));
                (machines.collect(), Vec::new())
            }
            Opening::From(Start::LogToFetch) => opening::log_to_fetch(),
            Opening::From(Start::AnswerWaits) => opening::answer_waits(),
        };
        let mut past = CommittedHistory::default();
        let mut reads = 0;
        if let Opening::Elected { reads: most } = self.opening {
            let facts: Vec<_> = machines.iter().map(Machine::facts).collect();
            laws::check(&Vec::from_iter(&facts), 0, &mut past)
                .unwrap_or_else(|violation| panic!("{}", violation.detail));
            reads = most;
        }
        let machines = machines.into_iter().map(|machine| self.memory.remember(machine));
        let machines = machines.collect();
        let mut sent: Vec<MessageId> = sent
            .into_iter()
            .map(|envelope| self.memory.remember_message(envelope))
            .collect();
        sent.sort_by_key(|id| self.rank(*id));
        State {
            number: 0,
            machines,
            sent,
            left: EventBudget {
                timeouts: self.bounds.timeouts,
                heartbeats: self.bounds.heartbeats,
                proposals: self.bounds.proposals,
                reads,
                crashes: self.bounds.crashes,
                repeats: self.bounds.repeats,
                losses: self.bounds.losses,
            },
            past,
        }
    }

    /// Adds every new state that is one step away from `state` to `found`.
    fn expand(&mut self, state: &State, found: &mut Vec<State>) -> Result<(), (Origin, Violation)> {
        for node in 0..state.machines.len() {
            for stimulus in self.stimuli(state, node) {
                let origin = Origin {
                    from: state.number,
                    node: u8::try_from(node).expect("a handful of nodes"),
                    stimulus,
                };
                let next = self.after(state, node, stimulus);
                let Some(mut next) = next.map_err(|violation| (origin, violation))? else {
                    continue;
                };
                self.transitions += 1;
                if self.seen.insert(next.digest()) {
                    next.number = u32::try_from(self.origins.len()).expect("memory ends before");
                    self.origins.push(Some(origin));
                    self.note(&next);
                    found.push(next);
                }
            }
        }
        Ok(())
    }

    /// Every stimulus that is possible at a node.
    fn stimuli(&self, state: &State, node: usize) -> Vec<Stimulus> {
        let facts = self.memory.facts(state.machines[node]);
        let (left, leads) = (state.left, facts.role == RoleKind::Leader);
        let mut stimuli = Vec::new();
        for id in self.arriving(state, facts.id) {
            stimuli.push(Stimulus::Deliver(id));
            if left.repeats > 0 {
                stimuli.push(Stimulus::Repeat(id));
            }
            if left.losses > 0 {
                stimuli.push(Stimulus::Lose(id));
            }
        }
        // All nodes are alike until the first timeout, so it is enough to let the first node have it.
        let is_first = self.opening == Opening::From(Start::Nothing) && left.timeouts == self.bounds.timeouts;
        let may_campaign = !leads && facts.term.0 < self.bounds.terms && (node == 0 || !is_first);
        if left.timeouts > 0 && may_campaign {
            stimuli.push(Stimulus::Timeout);
        }
        if left.heartbeats > 0 && leads {
            stimuli.push(Stimulus::Heartbeat);
        }
        if left.proposals > 0 && leads {
            stimuli.push(Stimulus::Propose(self.bounds.proposals - left.proposals + 1));
        }
        if left.reads > 0 {
            stimuli.push(Stimulus::Read(left.reads));
        }
        if facts.pending > 0 {
            stimuli.push(Stimulus::Persist);
        }
        if left.crashes > 0 && !is_first {
            let most = u8::try_from(facts.pending).unwrap_or(u8::MAX);
            stimuli.extend((0..=most).map(Stimulus::Crash));
        }
        stimuli
    }

    /// The messages that may be the next to arrive at a node.
    fn arriving(&self, state: &State, node: NodeId) -> Vec<MessageId> {
        let to_node = state.sent.iter().filter(|id| self.memory.label(**id).to == node);
        let mut arriving: Vec<MessageId> = to_node.copied().collect();
        if self.bounds.order == Order::Streams {
            arriving.dedup_by_key(|id| self.memory.label(*id).from);
        }
        arriving
    }

    /// The key by which messages under way are sorted. Messages of equal rank stay in the order of sending.
    fn rank(&self, id: MessageId) -> (u64, u64) {
        let label = self.memory.label(id);
        match self.bounds.order {
            Order::Streams => (label.to.0, label.from.0),
            Order::Any => (u64::from(id.0), 0),
        }
    }

    /// The state after a step; none if the step changes nothing.
    fn after(&mut self, state: &State, node: usize, stimulus: Stimulus) -> Result<Option<State>, Violation> {
        let before = state.machines[node];
        let mut next = state.clone();
        next.left.spend(stimulus);
        if let Stimulus::Deliver(id) | Stimulus::Lose(id) = stimulus {
            let position = next.sent.iter().position(|other| *other == id);
            next.sent.remove(position.expect("what arrives was under way"));
        }
        if stimulus.is_loss() {
            return Ok(Some(next));
        }
        let step = self.memory.step(before, stimulus)?;
        next.machines[node] = step.next;
        if let Stimulus::Read(number) = stimulus {
            let committed = Index(next.past.committed.len() as u64);
            next.past.reads.push((read_ticket(number), committed));
        }
        for read in &step.reads {
            laws::check_read(read, &mut next.past)?;
        }
        let in_order = self.bounds.order == Order::Streams;
        // In any order one copy of a message is enough: it may arrive at any time, or never.
        let is_news = |id: &&MessageId| in_order || next.sent.binary_search(id).is_err();
        let news: Vec<MessageId> = step.sends.iter().filter(is_news).copied().collect();
        if step.next == before && news.is_empty() && !in_order {
            // At most one message less is under way. It could as well have been lost, so nothing new follows.
            return Ok(None);
        }
        for id in news {
            let others = next.sent.iter().map(|other| self.memory.label(*other));
            laws::check_promise(self.memory.facts(step.next), self.memory.label(id), others)?;
            let position = next
                .sent
                .partition_point(|other| self.rank(*other) <= self.rank(id));
            next.sent.insert(position, id);
        }
        let all: Vec<_> = next.machines.iter().map(|id| self.memory.facts(*id)).collect();
        laws::check(&all, node, &mut next.past)?;
        self.drop_ineffective_messages(&mut next);
        Ok(Some(next))
    }

    /// Drops messages that can never have an effect on their receiver any more.
    fn drop_ineffective_messages(&self, state: &mut State) {
        let State { machines, sent, .. } = state;
        let facts = |node| {
            let all = machines.iter().map(|machine| self.memory.facts(*machine));
            all.into_iter().find(|facts| facts.id == node)
        };
        sent.retain(|id| {
            let label = self.memory.label(*id);
            facts(label.to).is_some_and(|to| !to.cannot_react_to(label))
        });
    }

    fn note(&mut self, state: &State) {
        self.committed = self.committed.max(state.past.committed.len());
        let leaders = state.past.leaders.iter();
        self.leaders.extend(leaders.map(|(term, node)| (term.0, *node)));
    }

    fn findings(&self, depth: usize, coverage: Coverage, counterexample: Option<Counterexample>) -> Findings {
        let (machines, messages) = self.memory.sizes();
        Findings {
            states: self.origins.len(),
            transitions: self.transitions,
            depth,
            machines,
            messages,
            coverage,
            committed: self.committed,
            leaders: self.leaders.iter().copied().collect(),
            counterexample,
        }
    }

    /// Replays the steps from the start up to `last`, and describes them.
    fn counterexample(&mut self, last: Origin, violation: Violation) -> Counterexample {
        let mut steps = vec![last];
        let mut at = last.from;
        while let Some(origin) = self.origins[usize::try_from(at).expect("32 bits")] {
            steps.push(origin);
            at = origin.from;
        }
        let mut machines = self.first().machines;
        let mut lines = Vec::new();
        for origin in steps.into_iter().rev() {
            let machine = &mut machines[usize::from(origin.node)];
            let happening = self.memory.happening(origin.stimulus);
            let node = self.memory.facts(*machine).id;
            lines.push(format!("{node} {happening}"));
            if origin.stimulus.is_loss() {
                continue;
            }
            let Ok((next, effect)) = self.memory.take_step(*machine, origin.stimulus) else {
                break;
            };
            lines.extend(effect.events.iter().map(|event| format!("  {node} {event}")));
            lines.extend(effect.sends.iter().map(|envelope| format!("  {envelope}")));
            *machine = self.memory.remember(next);
        }
        Counterexample {
            invariant: violation.invariant,
            detail: violation.detail,
            lines,
        }
    }
}

impl State {
    fn digest(&self) -> Digest {
        let EventBudget {
            timeouts,
            heartbeats,
            proposals,
            reads,
            crashes,
            repeats,
            losses,
        } = self.left;
        let left = [timeouts, heartbeats, proposals, reads, crashes, repeats, losses];
        let mut digest = Digest::EMPTY.bytes(&left).number(self.sent.len() as u64);
        for id in &self.machines {
            digest = digest.number(u64::from(id.0));
        }
        for id in &self.sent {
            digest = digest.number(u64::from(id.0));
        }
        for (term, node) in &self.past.leaders {
            digest = digest.number(term.0).number(node.0);
        }
        for (ticket, index) in &self.past.reads {
            digest = digest.number(ticket.0).number(index.0);
        }
        for (id, by) in &self.past.committed {
            digest = digest.number(id.index.0).number(id.term.0).number(by.0);
        }
        digest
    }
}

impl EventBudget {
    fn spend(&mut self, stimulus: Stimulus) {
        match stimulus {
            Stimulus::Deliver(_) | Stimulus::Persist => {}
            Stimulus::Timeout => self.timeouts -= 1,
            Stimulus::Heartbeat => self.heartbeats -= 1,
            Stimulus::Propose(_) => self.proposals -= 1,
            Stimulus::Read(_) => self.reads -= 1,
            Stimulus::Crash(_) => self.crashes -= 1,
            Stimulus::Repeat(_) => self.repeats -= 1,
            Stimulus::Lose(_) => self.losses -= 1,
        }
    }
}
