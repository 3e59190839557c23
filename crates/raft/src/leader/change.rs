//! A change of the members, as the leader carries it out (thesis §4).
//!
//! - One step at a time: the next configuration is appended once the current one is committed in this
//!   leader's term (docs/internals/scenarios.md S20, S24). So quorums of successive configurations always share
//!   a node.
//! - The target of a change is in the log, so a new leader continues where the last one stopped.
//! - While new voters catch up, another change may replace this one. In a joint configuration it may not.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::core::Core;
use crate::entry::Payload;
use crate::event::{Event, StepDown};
use crate::io::Rejection;
use crate::leader::Leader;
use crate::leader::progress::Progress;
use crate::members::configuration::{Configuration, Stage};
use crate::members::membership::{MemberKind, Precondition, Target};
use crate::message::{Message, Reconfigure, ReconfigureResponse};
use crate::node::Next;
use crate::types::{EntryId, Index, NodeId, Ticket};

/// Removed members that are still sent the log, so that they learn of their removal.
pub(crate) type RemovedMembers = BTreeMap<NodeId, RemovedMember>;

/// A removed member that is still sent the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemovedMember {
    /// Ticks until the leader forgets it.
    ticks: u32,
    /// Its kind as a member. Until its removal is committed it may still vote.
    pub(crate) kind: MemberKind,
}

impl Leader {
    /// An operator asked for other members.
    pub(crate) fn reconfigure(
        &mut self,
        core: &mut Core,
        ticket: Ticket,
        target: Target,
        when: &Precondition,
    ) {
        match self.begin_change(core, &target, when) {
            Ok(first) => core.requests.change_begun(ticket, first, target),
            Err(rejection) => core.requests.reject(ticket, rejection),
        }
    }

    /// Begins a change that a follower forwarded, at most once however often the message arrives.
    pub(crate) fn on_reconfigure(&mut self, core: &mut Core, from: NodeId, msg: Reconfigure) {
        if !self.take_forward(core, from, msg.session, msg.seq) {
            return;
        }
        let answer = ReconfigureResponse {
            session: msg.session,
            seq: msg.seq,
            outcome: self.begin_change(core, &msg.target, &msg.precondition),
        };
        core.send(from, Message::ReconfigureResponse(answer));
    }

    /// Appends the next configuration of a change under way, if the current one is committed. At the end a
    /// leader that is no voter any more steps down (thesis §4.2.2).
    pub(crate) fn continue_change(&mut self, core: &mut Core) -> Next {
        if !self.may_change(core) {
            return Next::Stay;
        }
        let configuration = core.configuration();
        match configuration.stage() {
            Stage::CatchingUp(target) if self.have_caught_up(core, configuration) => {
                self.append_configuration(core, configuration.enter(target));
                Next::Stay
            }
            Stage::Joint => {
                self.append_configuration(core, configuration.leave());
                Next::Stay
            }
            Stage::Settled if !core.is_voter() => self.leave(core, StepDown::Removed),
            Stage::CatchingUp(_) | Stage::Settled => Next::Stay,
        }
    }

    /// Forgets removed members some time after their removal is committed. Until then they are sent the entry
    /// with their removal, again if a message is lost.
    pub(crate) fn expire_removed_members(&mut self, core: &Core) {
        let said = core.log.configuration_index();
        if said > core.log.commit_index() {
            return;
        }
        self.removed_members.retain(|_, departure| {
            departure.ticks = departure.ticks.saturating_sub(1);
            departure.ticks > 0
        });
        let members = core.configuration();
        self.progress
            .retain(|node, _| members.is_member(*node) || self.removed_members.contains_key(node));
    }

    fn begin_change(
        &mut self,
        core: &mut Core,
        target: &Target,
        when: &Precondition,
    ) -> Result<EntryId, Rejection> {
        let configuration = Arc::clone(core.log.configuration());
        if self.handover.is_some() {
            return Err(Rejection::Transferring);
        }
        if !self.may_change(core) || configuration.is_joint() {
            return Err(Rejection::ChangeInProgress);
        }
        if matches!(when, Precondition::Current(expected) if **expected != *configuration) {
            return Err(Rejection::PreconditionFailed);
        }
        if let Some(node) = changed_kind(&configuration, target) {
            return Err(Rejection::KindChange(node));
        }
        let (learning, entering) = (
            configuration.with_learning_voters(target),
            configuration.enter(target),
        );
        let entering_weight = entering.weight();
        let next = if learning.newcomers().is_empty() {
            entering
        } else {
            learning
        };
        // An entry that fits into no message or log file would keep everything after it from being committed.
        if next.weight().max(entering_weight) > core.config.limits.max_change_bytes() {
            return Err(Rejection::TooLarge);
        }
        Ok(self.append_configuration(core, next))
    }

    /// True if the current configuration is committed, and so is an entry of this leader's own term. Without
    /// the second condition an earlier leader's change could still be committed beside this one
    /// (docs/internals/scenarios.md S20).
    fn may_change(&self, core: &Core) -> bool {
        let commit = core.log.commit_index();
        core.log.configuration_index() <= commit && core.log.term_at(commit) == Some(core.term())
    }

    fn have_caught_up(&self, core: &Core, configuration: &Configuration) -> bool {
        let election_ticks = core.config.election_ticks;
        let me = core.id();
        // This leader may itself be a newcomer: elected before it learned of its removal, and now added
        // again.
        configuration.newcomers().iter().all(|node| {
            *node == me
                || self
                    .progress
                    .get(node)
                    .is_some_and(|progress| progress.has_caught_up() && progress.is_active(election_ticks))
        })
    }

    fn append_configuration(&mut self, core: &mut Core, configuration: Configuration) -> EntryId {
        let ticks = 2 * core.config.election_ticks;
        let departure = |node| {
            let kind = core.configuration().kind(node);
            (node, RemovedMember { ticks, kind })
        };
        let left = core.peers().into_iter();
        let left = left.filter(|node| !configuration.is_member(*node)).map(departure);
        self.removed_members.extend(left);
        let id = self.append(core, Payload::Configuration(Arc::new(configuration)));
        let last = id.index.prev();
        for peer in core.peers() {
            // It may have been removed a moment ago, and is added again.
            self.removed_members.remove(&peer);
            self.progress.entry(peer).or_insert_with(|| Progress::new(last));
        }
        self.watch_newcomers(core, core.log.commit_index());
        // The answers received so far may be a quorum of the new members, and no further ones may come.
        self.on_rounds_answered(core);
        id
    }

    /// Starts to watch whether new voters catch up. At first they must get the log up to `goal` (thesis
    /// §4.2.1).
    pub(crate) fn watch_newcomers(&mut self, core: &mut Core, goal: Index) {
        for newcomer in core.configuration().newcomers() {
            if let Some(progress) = self.progress.get_mut(&newcomer) {
                progress.begin_catching_up(goal);
                self.note_catching_up(core, newcomer);
            }
        }
    }

    /// A follower has stored more entries. If it is a new voter, it may have caught up.
    pub(crate) fn note_catching_up(&mut self, core: &mut Core, node: NodeId) {
        let commit = core.log.commit_index();
        let timeout = core.config.election_ticks;
        if let Some(progress) = self.progress.get_mut(&node)
            && progress.note_catching_up(commit, timeout)
        {
            core.event(Event::CaughtUp { node });
        }
    }
}

/// The first member that `target` would turn into a witness or into a full member.
fn changed_kind(configuration: &Configuration, target: &Target) -> Option<NodeId> {
    target
        .info()
        .iter()
        .find(|(node, info)| configuration.is_member(**node) && configuration.kind(**node) != info.kind)
        .map(|(node, _)| *node)
}
