//! Detection of corrupted members by comparing the states of all members.
//!
//! One member requests a comparison with a command that changes nothing. Its position in the log marks the
//! same state for all members. Each hashes its own state at that position, between other commands, and
//! publishes the hash through the log. The majority is right.
//!
//! - A member whose state differs raises the alarm CORRUPT for itself, or the leader raises it. From then on
//!   no writes are accepted.
//! - If no majority has the same state, the alarm is raised for member 0, which stands for the whole cluster.
//! - A member that compares at its start does not serve clients if its state differs from the majority's. No
//!   alarm is raised for it.

mod comparison;
mod hasher;
mod pace;

pub(crate) use hasher::{Announcements, HASHED_AT_ONCE, ReceivedAnnouncement, finish_hash, hash_states};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::NodeId;
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Caller, CheckReason, Command, Member, MemberId, StateCheck};
use tonic::Status;

use self::comparison::{Agreement, Comparison};
use crate::background::announcement::{announce, appliers};
use crate::node::Node;

/// The schedule on which members compare their states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CorruptionChecks {
    /// The interval between comparisons while this member is the leader. `None` turns them off.
    pub every: Option<Duration>,
    /// True if this member compares its state before it serves clients.
    pub at_start: bool,
}

/// Requests comparisons regularly while this member is the leader. Ends when the server stops.
pub(crate) async fn ask(node: Arc<Node>, own: Member, every: Duration) {
    loop {
        tokio::time::sleep(every.max(SHORTEST)).await;
        let has_peers = appliers(&node.raft().configuration).count() > 1;
        if !node.is_leader() || !has_peers || !node.announced().is_rested() {
            continue;
        }
        let compare = StateCheck::Compare(CheckReason::Periodic);
        if let Err(status) = announce(&node, &own, Some(compare)).await {
            let error = status.message();
            tracing::info!(%error, "failed to start the periodic corruption check; retrying at the next interval");
        }
    }
}

/// Publishes the hashes of this member's state when they are requested, and acts on the results of
/// comparisons. Ends when the server stops.
pub(crate) async fn attend(node: Arc<Node>, own: Member) {
    let mut comparisons = node.announced().comparisons.subscribe();
    let mut judge = ComparisonHandler::new(node, own);
    loop {
        // Before the work, so that whatever arrives during it wakes this task again.
        comparisons.mark_unchanged();
        judge.tell().await;
        let is_settled = judge.judge().await;
        let again = async {
            match is_settled {
                true => std::future::pending().await,
                false => tokio::time::sleep(LOOK).await,
            }
        };
        tokio::select! {
            changed = comparisons.changed() => if changed.is_err() { return },
            () = again => {}
        }
    }
}

/// Compares this member's state with the others' before it serves clients, if configured. If it differs from
/// the majority's, this function never returns, and [`unfit`] returns the reason.
pub(crate) async fn check_start(node: &Node, own: &Member) {
    if !node.config().corruption_checks.at_start {
        return;
    }
    let compared = tokio::time::timeout(node.config().request_timeout(), compare_start(node, own)).await;
    let silent = || Status::deadline_exceeded("timed out waiting for data hashes from a majority of members");
    match compared.unwrap_or_else(|_elapsed| Err(silent())) {
        Ok(true) => tracing::info!(
            "initial corruption check passed: this member's data matches the majority of members"
        ),
        Ok(false) => {
            let remedy = remedy(&own.name);
            let reason = format!(
                "initial corruption check failed: this member's data differs from the majority of \
                     members, so it cannot serve clients; {remedy}"
            );
            node.announced().unfit.send_replace(Some(reason));
            std::future::pending().await
        }
        Err(status) => {
            let error = status.message();
            tracing::warn!(%error, "could not complete the initial corruption check; serving clients anyway");
        }
    }
}

/// Waits until this member's data are known to be wrong, and returns a text that says so. Never returns if
/// they are right.
pub(crate) async fn unfit(node: &Node) -> String {
    let mut unfit = node.announced().unfit.subscribe();
    let reason = unfit.wait_for(Option::is_some).await.map(|reason| reason.clone());
    match reason {
        Ok(Some(reason)) => reason,
        Ok(None) | Err(_) => std::future::pending().await,
    }
}

/// Waits for the result of the comparison at the start. Returns true if this member has the state of the
/// majority.
async fn compare_start(node: &Node, own: &Member) -> Result<bool, Status> {
    let mut comparisons = node.announced().comparisons.subscribe();
    announce(node, own, Some(StateCheck::Compare(CheckReason::Start))).await?;
    loop {
        let members = appliers(&node.raft().configuration).collect();
        // The borrow ends with this block: while it lasts, the apply thread cannot record a hash.
        let is_right = {
            let comparisons = comparisons.borrow_and_update();
            let asked = comparisons
                .recent()
                .filter(|comparison| comparison.is_start_of(own.id));
            asked
                .last()
                .and_then(|comparison| comparison.is_right(own.id, &members))
        };
        if let Some(is_right) = is_right {
            return Ok(is_right);
        }
        if comparisons.changed().await.is_err() {
            // Cannot happen, because `node` owns the sender.
            return Ok(true);
        }
    }
}

impl Comparison {
    fn is_start_of(&self, member: MemberId) -> bool {
        self.occasion == CheckReason::Start && self.asked_by == member
    }
}

/// Acts on the results of comparisons, once for each result.
struct ComparisonHandler {
    node: Arc<Node>,
    own: Member,
    /// The results already handled, as the log position of the comparison and the member concerned.
    done: BTreeSet<(u64, MemberId)>,
    /// The members about which an error has been logged.
    accused: BTreeSet<MemberId>,
    /// The times since which states are known to differ without a majority.
    undecided: BTreeMap<u64, Instant>,
    /// The log position of the last comparison that was logged because it found no difference.
    last_alike: u64,
}

impl ComparisonHandler {
    fn new(node: Arc<Node>, own: Member) -> ComparisonHandler {
        ComparisonHandler {
            node,
            own,
            done: BTreeSet::new(),
            accused: BTreeSet::new(),
            undecided: BTreeMap::new(),
            last_alike: 0,
        }
    }

    /// Publishes the requested hashes of this member's state.
    async fn tell(&self) {
        let mut untold = Vec::new();
        // Not reported as a change, which would wake this very task again.
        self.node.announced().comparisons.send_if_modified(|comparisons| {
            untold = comparisons.take_untold();
            false
        });
        for state in untold {
            if let Err(status) = announce(&self.node, &self.own, Some(StateCheck::Hashed(state))).await {
                let error = status.message();
                tracing::info!(%error, "failed to publish this member's data hash for the corruption check");
            }
        }
    }

    /// Handles all results known so far. Returns false if it must be called again without a new announcement.
    async fn judge(&mut self) -> bool {
        let members: BTreeSet<MemberId> = appliers(&self.node.raft().configuration).collect();
        let comparisons = &self.node.announced().comparisons;
        let recent: Vec<Comparison> = comparisons.borrow().recent().cloned().collect();
        let oldest = recent.first().map_or(0, |comparison| comparison.asked_at);
        // Comparisons that are no longer remembered cannot come up again.
        self.done.retain(|(asked_at, _)| *asked_at >= oldest);
        self.undecided.retain(|asked_at, _| *asked_at >= oldest);
        let mut is_settled = true;
        for comparison in &recent {
            let wrong = match comparison.agreement(&members) {
                Agreement::Open => continue,
                Agreement::Alike => {
                    let is_last = Some(comparison) == recent.last();
                    self.report_alike(comparison, &members, is_last);
                    continue;
                }
                Agreement::Differ(wrong) => wrong,
                Agreement::Undecided { is_complete } => {
                    let since = self.undecided.entry(comparison.asked_at);
                    // Pacing multiplies the differences between the members' speeds.
                    let is_paced = comparison.occasion == CheckReason::Periodic;
                    let patience = if is_paced {
                        TIMEOUT + pace::MAX_DELAY
                    } else {
                        TIMEOUT
                    };
                    let is_due = is_complete || since.or_insert_with(Instant::now).elapsed() > patience;
                    if !is_due {
                        is_settled = false;
                        continue;
                    }
                    BTreeSet::from([NOBODY])
                }
            };
            for member in wrong {
                is_settled &= self.accuse(comparison, member).await;
            }
        }
        is_settled
    }

    /// Logs a regular comparison that this member has requested and that found no difference. Waits for late
    /// members until the next comparison.
    fn report_alike(&mut self, comparison: &Comparison, members: &BTreeSet<MemberId>, is_last: bool) {
        let (compared, all) = (comparison.count(members), members.len());
        let is_ours = comparison.occasion == CheckReason::Periodic && comparison.asked_by == self.own.id;
        let is_over = compared == all || !is_last;
        if is_ours && is_over && comparison.asked_at > self.last_alike {
            self.last_alike = comparison.asked_at;
            let revision = comparison.revision.map_or(0, |revision| revision.0);
            tracing::info!(
                revision,
                "periodic corruption check passed: compared {compared} of {all} members and found no \
                 differences"
            );
        }
    }

    /// Logs that the data of a member are wrong, and raises the alarm if that is up to this member. Returns
    /// true once there is nothing left to do.
    async fn accuse(&mut self, comparison: &Comparison, member: MemberId) -> bool {
        let accusation = (comparison.asked_at, member);
        if self.done.contains(&accusation) {
            return true;
        }
        let Ok(alarms) = self.node.alarms().await else {
            return false;
        };
        let is_raised = alarms.contains(&corrupt(member));
        // Logged once, and again if somebody ended the alarm without repairing the member.
        if self.accused.insert(member) || !is_raised {
            self.report(comparison, member);
        }
        let is_to_raise = member == self.own.id || self.node.is_leader();
        let is_settled = is_raised || comparison.is_start_of(member) || !is_to_raise;
        let is_done = is_settled || self.raise(member).await;
        if is_done {
            self.done.insert(accusation);
        }
        is_done
    }

    fn report(&self, comparison: &Comparison, member: MemberId) {
        let revision = comparison.revision.map_or(0, |revision| revision.0);
        if member == NOBODY {
            return tracing::error!(
                revision,
                "corruption check failed: data differs between members, and no majority has identical \
                 data; back up each member with `quorate snapshot save NAME.db --allow-stale --endpoints URL`, \
                 then restore the cluster from the backup that has the correct data"
            );
        }
        let name = self.node.name_of(NodeId(member.0));
        tracing::error!(
            revision,
            "corruption check failed: the data on member \"{name}\" ({member}) differs from the majority \
             of members; {}",
            remedy(&name)
        );
    }

    async fn raise(&self, member: MemberId) -> bool {
        let command = Command::Alarm {
            action: AlarmAction::Activate,
            alarm: corrupt(member),
        };
        let raised = self.node.propose(Caller::Member, command).await;
        if let Err(status) = &raised {
            let error = status.message();
            tracing::warn!(%error, "failed to raise the CORRUPT alarm; retrying");
        }
        raised.is_ok()
    }
}

fn corrupt(member: MemberId) -> Alarm {
    let kind = AlarmKind::Corrupt;
    Alarm { member, kind }
}

/// The instructions to replace a member whose data are wrong.
fn remedy(name: &str) -> String {
    format!(
        "replace the corrupt member's data by running `quorate recover --replace {}`, which also clears \
         any alarm for the member",
        quorate::shell_word(name)
    )
}

/// As in etcd, member 0 stands for all members if the wrong one is not known.
const NOBODY: MemberId = MemberId(0);
/// The time to wait for members that could still make up a majority.
const TIMEOUT: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_secs(1);
/// The minimum time between two comparisons. Each one reads all data and adds entries to the log.
const SHORTEST: Duration = Duration::from_secs(1);
