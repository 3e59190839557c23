//! Carries out the steps of a script, and then ends the run.
//!
//! At the end everything heals, the upgrade is completed, and the cluster must serve one more command. One member then
//! restarts from a snapshot and is asked again, and all members must apply every entry up to that.

use std::time::Duration;

use quorate_node::apply::ApplyFailure;
use quorate_raft::{Index, NodeId};

use super::cluster::{Cluster, Event};
use super::panics;
use super::problem::{Kind, Problem};
use super::program::Release;
use super::script::{Action, ScriptStep};
use crate::cut::Cut;
use crate::rng::{Rng, Stream};
use crate::server::Death;

/// The progress of a run's end.
#[derive(Default)]
pub(super) struct Ending {
    /// The time at which the steps were over.
    since: Option<Duration>,
    is_restarted: bool,
    /// The number of calls that had been answered when the last command was first tried.
    answered: Option<u64>,
    /// The entry that all members must apply.
    goal: Option<Index>,
    compared_at: Option<Duration>,
    is_over: bool,
}

impl Ending {
    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }
}

impl Cluster<'_> {
    pub(super) fn take_step(&mut self, step: ScriptStep) -> Result<(), Problem> {
        let is_request = matches!(step.action, Action::Propose | Action::Query);
        if is_request && self.reference.awaits_tables() {
            self.schedule.after(self.profile.tick, Event::Step(step));
            return Ok(());
        }
        let number = step.number;
        let node = step.member;
        let lasts = step.lasts;
        self.record.taken.push(number);
        let name = self.name(node);
        let rng = Rng::new(self.seed, Stream::Client(number));
        let runs = self.running(node).is_some();
        let release = self.members[&node].release;
        match step.action {
            Action::LossyNetwork => _ = self.tell("the network drops, duplicates and delays some messages"),
            Action::Query if runs && release == Release::New => self.call_query(node, rng)?,
            Action::Propose | Action::Query if runs => self.call_command(node, rng)?,
            Action::Restart(death) if runs => {
                self.tell(&format!("{name} {} and restarts {lasts:?} later", ends(death)));
                self.restart(node, death, lasts)?;
            }
            Action::Snapshot if runs => {
                self.tell(&format!("{name} saves a snapshot"));
                let step = self
                    .running(node)
                    .and_then(|running| running.process.trigger_snapshot());
                self.save_soon(node, step);
            }
            Action::Propose | Action::Query | Action::Restart(_) | Action::Snapshot => {}
            Action::PowerCut => {
                self.tell(&format!("all members lose power for {lasts:?}"));
                self.nodes()
                    .into_iter()
                    .try_for_each(|node| self.restart(node, Death::PowerLost, lasts))?;
            }
            Action::Partition(cut) => self.partition(cut, lasts),
            Action::SkipTime(time) => {
                self.tell(&format!("the clocks jump forward by {time:?}"));
                self.skipped += time;
            }
            Action::WrongClock(time) => {
                let node = NodeId(1 + self.seed % self.setup.settings.members);
                self.tell(&format!(
                    "the clock of member {} is wrong by decades for {lasts:?}",
                    node.0
                ));
                self.member(node).wrong_clock = Some((time, self.now() + lasts));
            }
            Action::Deploy(release, death) => self.deploy(node, release, death, lasts)?,
            Action::UpgradeAll if self.reference.version().is_none() => {}
            Action::UpgradeAll => {
                self.tell("all members shut down cleanly and restart with the new release");
                self.nodes()
                    .into_iter()
                    .try_for_each(|node| self.restart(node, Death::Stopped, lasts))?;
                self.members
                    .values_mut()
                    .for_each(|member| member.release = Release::New);
            }
        }
        Ok(())
    }

    /// Judges a member that stops by itself, or does not start.
    pub(super) fn stopped_by_itself(
        &mut self,
        node: NodeId,
        how: &str,
        error: &ApplyFailure,
    ) -> Result<(), Problem> {
        let name = self.name(node);
        // The leader may still have had the report from before a rollback. Then the member must go forward again.
        if self.members[&node].release == Release::Old
            && self.have_all_run_new()
            && self.reference.has_old_ended()
        {
            self.tell(&format!(
                "{name} {how} because it runs the previous release and the upgrade has already taken effect"
            ));
            return self.deploy(node, Release::New, Death::Killed, LOOK_EVERY);
        }
        let panic = panics::take()
            .map(|panic| format!("\nPanic message: {panic}"))
            .unwrap_or_default();
        Kind::Stopped.found(format!("M{} {how}: {error}{panic}", &name[1..]))
    }

    /// Brings the run one step nearer to its end.
    pub(super) fn finish(&mut self) -> Result<(), Problem> {
        let now = self.now();
        self.schedule.after(LOOK_EVERY, Event::Finish);
        self.network.heal();
        self.record.has_reached_end = true;
        let since = *self.ending.since.get_or_insert(now);
        match self.unfinished()? {
            None => {
                self.check_stores()?;
                self.ending.is_over = true;
            }
            Some(reason) if now > since + TIMEOUT => {
                return Kind::Stuck.found(format!(
                    "The cluster did not recover within {TIMEOUT:?} after fault injection ended: {reason}."
                ));
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Checks the invariants on every member that has a store, because only in-memory state is compared with the
    /// reference replica's.
    fn check_stores(&self) -> Result<(), Problem> {
        for (node, member) in &self.members {
            let running = member.running.as_ref().expect("all members run at the end");
            if running.process.store_synced().is_some()
                && let Err((location, message)) = running.process.check_invariants()
            {
                return Kind::Invariant.found(format!(
                    "The invariant defined at {location} was violated on {} at the end of the run: {message}",
                    self.name(*node)
                ));
            }
        }
        Ok(())
    }

    /// The reason why the run cannot end yet. Begins whatever removes that reason.
    fn unfinished(&mut self) -> Result<Option<String>, Problem> {
        if let Some((node, _)) = self.members.iter().find(|(_, member)| member.running.is_none()) {
            return Ok(Some(format!("{} is not running", self.name(*node))));
        }
        if self.clients.are_waiting(self.now()) {
            return Ok(Some("client requests are not completing".to_owned()));
        }
        if let Some((&node, _)) = self
            .members
            .iter()
            .find(|(_, member)| member.release == Release::Old)
        {
            self.deploy(node, Release::New, Death::Stopped, Duration::ZERO)?;
            return Ok(Some("the upgrade is still in progress".to_owned()));
        }
        if !self.reference.is_upgraded() {
            return Ok(Some(format!(
                "state machine version {} has not taken effect",
                self.setup.new.version()
            )));
        }
        // A follower, if there is one, so that no election is needed.
        let follower = self.members.iter().find(|(_, member)| !member.leads());
        let node = follower.map_or(NodeId(1), |(node, _)| *node);
        if *self.ending.answered.get_or_insert(self.clients.answered) == self.clients.answered {
            self.call_command(node, Rng::new(self.seed, Stream::Workload))?;
            return Ok(Some("client requests are not completing".to_owned()));
        }
        if !std::mem::replace(&mut self.ending.is_restarted, true) {
            self.restart_and_ask(node)?;
            return Ok(Some("client requests are not completing".to_owned()));
        }
        // Only the members' own comparison covers all of a store.
        let now = self.now();
        let has_store = self.reference.process(Release::New).store_synced().is_some();
        if has_store && now < *self.ending.compared_at.get_or_insert(now + COMPARISON) {
            return Ok(Some(
                "the consistency check of the members' stores has not finished".to_owned(),
            ));
        }
        let goal = *self.ending.goal.get_or_insert(self.reference.index());
        let is_behind = |node: &NodeId| {
            let running = self.members[node].running.as_ref();
            running.is_none_or(|running| running.process.applied().index < goal)
        };
        let behind = self.nodes().into_iter().find(is_behind);
        Ok(behind.map(|node| format!("{} has not caught up with the log", self.name(node))))
    }

    /// Makes a member serve from a snapshot. With that in every run, a mistake in snapshots shrinks to few steps.
    fn restart_and_ask(&mut self, node: NodeId) -> Result<(), Problem> {
        self.tell(&format!("{} shuts down cleanly and restarts", self.name(node)));
        self.stop(node, Death::Stopped)?;
        self.start(node)?;
        let rng = Rng::new(self.seed, Stream::Probes);
        if self.setup.new.has_queries() {
            self.call_query(node, rng.clone())?;
        }
        self.call_command(node, rng)
    }

    fn restart(&mut self, node: NodeId, death: Death, down: Duration) -> Result<(), Problem> {
        self.schedule.after(down, Event::Start(node));
        self.stop(node, death)
    }

    fn deploy(
        &mut self,
        node: NodeId,
        release: Release,
        death: Death,
        down: Duration,
    ) -> Result<(), Problem> {
        // A cluster in which nothing has happened yet takes its version from the first command, so it has no upgrade.
        if self.reference.version().is_none() {
            return Ok(());
        }
        // Once all members have run the new release, its version may be in effect, and there is no way back.
        if self.members[&node].release == release || release == Release::Old && self.have_all_run_new() {
            return Ok(());
        }
        let what = match release {
            Release::New => "upgraded",
            Release::Old => "rolled back",
        };
        self.tell(&format!("member {} {} and is {what}", node.0, ends(death)));
        self.summary.rollbacks += u64::from(release == Release::Old);
        self.restart(node, death, down)?;
        self.member(node).release = release;
        Ok(())
    }

    fn have_all_run_new(&self) -> bool {
        self.members.values().all(|member| member.has_run_new)
    }

    fn partition(&mut self, cut: Cut, lasts: Duration) {
        let nodes = self.nodes();
        let links = nodes
            .iter()
            .flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
        let shown = links.filter_map(|(from, to)| match (cut.blocks(from, to), cut.blocks(to, from)) {
            (true, true) if from < to => Some(format!("between members {} and {}", from.0, to.0)),
            (true, false) => Some(format!("from member {} to member {}", from.0, to.0)),
            _ => None,
        });
        self.tell(&format!(
            "a network partition lasting {lasts:?} blocks messages {}",
            Vec::from_iter(shown).join(", and ")
        ));
        let cut = self.network.cut(cut);
        self.schedule.after(lasts, Event::Mend(cut));
    }
}

fn ends(death: Death) -> &'static str {
    match death {
        Death::Stopped => "shuts down cleanly",
        Death::Killed => "is killed",
        Death::PowerLost => "loses power",
    }
}

/// Enough to give up a comparison that a fault has disturbed, and to make another.
const COMPARISON: Duration = Duration::from_secs(7);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The virtual time within which the run must end after its last step.
const TIMEOUT: Duration = Duration::from_secs(30);
