//! The end of the faults, and the state that the cluster must reach afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::{Index, MemberKind, NodeId, RoleKind, Status, Term};

use super::disk_filler::Filling;
use super::events::ScheduledEvent;
use super::{Wiring, World};
use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::replicated::content;
use crate::schedule::Time;

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Faults happen, and clients ask.
    Faults,
    /// Everything is healed, and clients finish what they began.
    Healing { since: Time },
    /// The cluster is at rest, and the auditor checks that nothing was lost.
    Audit { since: Time },
    /// Too much is lost to elect a leader. Messages under way may still arrive.
    Halting { since: Time },
    /// Nothing may be decided any more.
    Halted { since: Time, done: Done },
    /// The run is over.
    Settled,
}

/// The counts that must not grow while nothing can be decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Done {
    commit: Index,
    answered: u64,
}

/// The state of one node, for comparison with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Look {
    term: Term,
    leader: Option<NodeId>,
    commit: Index,
    last: Index,
    applied: Index,
    /// None for a node that keeps no data.
    state: Option<Digest>,
}

impl World {
    pub(super) fn are_faults_over(&self) -> bool {
        self.phase != Phase::Faults
    }

    /// Ends every fault. From now on clients begin nothing new.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.note("fault injection ended".to_owned());
        self.phase = Phase::Healing { since: self.now() };
        if self.is_managed() {
            self.undo_mistakes()?;
        } else {
            self.clients.finish_up();
            self.schedule.after(LOOK_EVERY, ScheduledEvent::Look);
        }
        if self.wiring == Wiring::EndlessFaults {
            self.network.break_down();
            return Ok(());
        }
        self.network.heal();
        let now = self.now();
        for node in self.everyone() {
            let server = self.server(node);
            server.paused_until = now;
            server.stalled_until = now;
            server.slow_until = now;
            server.clock.strobe_until = now;
            server.make_room();
            self.start(node)?;
        }
        Ok(())
    }

    /// Checks if the cluster has come to rest, and goes on to the next phase if so.
    pub(super) fn look(&mut self) -> Result<(), Violation> {
        self.schedule.after(LOOK_EVERY, ScheduledEvent::Look);
        if self.have_guarantees_ended() && (self.is_loss_reported() || self.has_ambiguous_entries()) {
            // The cluster need not come to rest: which of the differing logs is right is for an operator to
            // decide.
            self.phase = Phase::Settled;
            return Ok(());
        }
        let unsettled_reason = self.settle_members()?.or_else(|| self.unsettled_reason());
        let (since, next) = match self.phase {
            Phase::Faults | Phase::Settled => return Ok(()),
            Phase::Halting { since } => return self.look_at_halting(since),
            Phase::Halted { since, done } => return self.look_at_halted(since, done),
            Phase::Healing { since } => (since, Phase::Audit { since: self.now() }),
            Phase::Audit { since } => (since, Phase::Settled),
        };
        match unsettled_reason {
            Some(what) => self.check_progress(since, &what),
            None => {
                self.phase = next;
                let members = self.leader().map(|leader| leader.configuration.members());
                let mut members = members.unwrap_or_default();
                if next != Phase::Settled {
                    members.retain(|node| self.servers[node].kind == MemberKind::Full);
                    let wake = self.clients.audit(&members);
                    self.wake_later(wake);
                    return Ok(());
                }
                self.audit_keyspaces(members)
            }
        }
    }

    /// Checks a cluster that is not at rest. Only disks that are lost for good excuse that for long.
    fn check_progress(&mut self, since: Time, what: &str) -> Result<(), Violation> {
        let has_losses = self.servers.values().any(|server| server.is_lost);
        if has_losses && !self.could_settle && !self.can_elect() {
            self.note("permanent quorum loss: the remaining nodes cannot elect a leader".to_owned());
            self.phase = Phase::Halting { since: self.now() };
            return Ok(());
        }
        // Everything under way has arrived, and every possible configuration has a quorum: from now on no loss is
        // an excuse.
        let is_still = self.now().since(since) >= MESSAGES_GONE_AFTER && self.clients.operators() == 0;
        self.could_settle |= is_still && self.safety.can_bear(|node| self.is_left(node));
        let is_overdue = self.now().since(since) >= TIMEOUT;
        Invariant::Progress.require(!is_overdue, || {
            format!("the cluster did not converge within {TIMEOUT:?} after fault injection ended: {what}")
        })
    }

    fn can_elect(&self) -> bool {
        self.safety.can_elect(|node| self.is_left(node))
    }

    fn is_left(&self, node: NodeId) -> bool {
        self.servers.get(&node).is_some_and(|server| !server.is_lost)
    }

    fn done(&self) -> Done {
        Done {
            commit: self.safety.commit_index(),
            answered: self.clients.counts().answered,
        }
    }

    /// Waits until a leader that hears from nobody has given up: messages sent before the loss may still decide
    /// something.
    fn look_at_halting(&mut self, since: Time) -> Result<(), Violation> {
        if self.now().since(since) < MESSAGES_GONE_AFTER {
            return Ok(());
        }
        let since = self.now();
        self.phase = if self.can_elect() {
            Phase::Healing { since }
        } else {
            let done = self.done();
            Phase::Halted { since, done }
        };
        Ok(())
    }

    /// Checks that nodes that cannot have a quorum do not go on as if they had one.
    fn look_at_halted(&mut self, since: Time, done: Done) -> Result<(), Violation> {
        // Witnesses may elect a node that has data but is no longer a voter. It commits nothing.
        let can_commit = |leader: &Status| {
            let mut voters = leader.configuration.voters().iter();
            voters.any(|voter| self.is_left(*voter) && self.servers[voter].kind == MemberKind::Full)
        };
        let leader = self.leader().filter(can_commit);
        Invariant::FalseProgress.require(leader.is_none(), || {
            format!("the cluster has a leader despite permanent quorum loss: {leader:?}")
        })?;
        let now_done = self.done();
        Invariant::FalseProgress.require(done == now_done, || {
            format!(
                "the cluster made progress despite permanent quorum loss (progress before: {done:?}; now: \
                 {now_done:?})"
            )
        })?;
        if self.now().since(since) >= SILENCE {
            self.marks.reach(Mark::LossTooGreat);
            self.phase = Phase::Settled;
        }
        Ok(())
    }

    /// The progress of all peers, according to the leaders.
    fn progress(&self) -> String {
        let statuses = self.processes().map(|process| process.driver.status());
        let leaders = statuses.filter(|status| status.role == RoleKind::Leader);
        let shown = leaders.map(|status| {
            format!(
                "replication progress on leader {} (log compacted up to {}): {:?}",
                status.id, status.base, status.progress
            )
        });
        shown.collect::<Vec<_>>().join("; ")
    }

    /// The reason why the cluster is not at rest; none if it is.
    fn unsettled_reason(&self) -> Option<String> {
        if self.filling.is_some_and(|filling| filling != Filling::Over) {
            return Some("disk space has not been reclaimed yet".to_owned());
        }
        if self.probes.is_some() {
            return Some("availability probes are still running".to_owned());
        }
        let Some(leader) = self.leader() else {
            return Some("there is no leader".to_owned());
        };
        // Nodes that are not members receive nothing, and must not hinder the others.
        let members = leader.configuration.members();
        if let Some(what) = self.unsettled_reason_of(&members) {
            return Some(what);
        }
        let owing = self
            .servers
            .values()
            .filter(|server| members.contains(&server.id) || server.knows_its_removal());
        let owing = owing.map(|server| server.id).collect();
        let unanswered = self.clients.unanswered(&owing);
        (unanswered > 0).then(|| {
            let waiting = self
                .clients
                .waiting()
                .flat_map(|node| &self.servers[&node].process);
            let statuses = waiting.map(|process| process.driver.status());
            let nodes: Vec<String> = statuses.map(|status| format!("{status:?}")).collect();
            format!(
                "{unanswered} requests have not received a response; node status: {}",
                nodes.join("; ")
            )
        })
    }

    /// The reason why `members` are not equal or have not applied everything; none if all is well.
    pub(super) fn unsettled_reason_of(&self, members: &BTreeSet<NodeId>) -> Option<String> {
        let mut looks = Vec::new();
        for node in members {
            let server = self.servers.get(node);
            let Some((server, process)) = server.and_then(|server| Some((server, server.process.as_ref()?)))
            else {
                return Some(format!("{node} is down"));
            };
            let keeps_state = server.kind == MemberKind::Full;
            let state = keeps_state.then(|| content(process.apply.applier.machine()));
            looks.push(Look::new(&process.driver.status(), state));
        }
        let Some(first) = looks.iter().find(|look| look.state.is_some()) else {
            return Some(format!(
                "none of the members {members:?} stores data, because all of them are witnesses"
            ));
        };
        if first.leader.is_none() || looks.iter().any(|look| !look.agrees(first)) {
            return Some(format!(
                "the nodes have different states or no leader: {looks:?}; {}",
                self.progress()
            ));
        }
        if first.commit != first.last || first.applied != first.last {
            return Some(format!(
                "the nodes have not committed and applied all log entries: {first:?}"
            ));
        }
        None
    }
}

impl Look {
    /// True if both are equal. The data are compared only if both nodes keep some.
    fn agrees(&self, other: &Self) -> bool {
        let state = self.state.or(other.state);
        Self { state, ..*self } == *other
    }

    fn new(status: &Status, state: Option<Digest>) -> Self {
        let leads = status.role == RoleKind::Leader;
        Self {
            term: status.term,
            leader: if leads { Some(status.id) } else { status.leader },
            commit: status.commit_index,
            last: status.last.index,
            applied: status.applied_index,
            state,
        }
    }
}

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The virtual time within which the healed cluster must come to rest. The slowest seeds replay their log at a few
/// entries a second.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The virtual time after which nothing sent before is under way, and a leader that hears from nobody has stepped
/// down.
const MESSAGES_GONE_AFTER: Duration = Duration::from_secs(15);
/// The virtual time for which nothing may be decided.
const SILENCE: Duration = Duration::from_secs(15);
