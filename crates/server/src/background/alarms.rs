//! The alarms of all members, as each member sees them.
//!
//! - Every member logs who has raised an alarm, and why, because each of them refuses writes.
//! - An alarm must not outlast its member. The leader lifts all alarms of a member that was removed, and
//!   NOSPACE of one that has been out of reach for a while: if it comes back and is still short of space, it
//!   raises the alarm again.
//! - The leader also lifts an alarm for disk space or memory if its member stores no entries, and a quorum has space.
//! - An alarm that an operator raised for something that never was a member is left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::NodeId;
use quorate::health::space_alarm;
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Caller, Command, MemberId, Resource};
use tonic::Status;

use crate::background::beat::next_beat;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::translate::alarm_name;

/// Follows the alarms until the server stops.
pub(crate) async fn follow(node: Arc<Node>) {
    // A witness keeps no alarms and proposes nothing.
    if node.is_witness() {
        return;
    }
    let mut alarms = Alarms {
        node: &node,
        logged: BTreeSet::new(),
        gone: BTreeMap::new(),
    };
    loop {
        next_beat(LOOK_EVERY).await;
        // Older alarms in the log may have been lifted since.
        if node.is_current()
            && let Err(status) = alarms.look().await
        {
            let error = status.message();
            tracing::warn!(
                %error,
                "failed to check alarms or to clear the alarm of a removed or unreachable member; retrying"
            );
        }
    }
}

struct Alarms<'a> {
    node: &'a Node,
    /// The active alarms that have been logged.
    logged: BTreeSet<Alarm>,
    /// The times since which members with an active alarm have been out of reach.
    gone: BTreeMap<MemberId, Instant>,
}

impl Alarms<'_> {
    async fn look(&mut self) -> Result<(), Status> {
        let active: BTreeSet<Alarm> = self.node.alarms().await?.into_iter().collect();
        for alarm in active.difference(&self.logged) {
            let (name, source) = (alarm_name(alarm.kind), source(self.node, alarm).await?);
            tracing::warn!("{name} alarm raised for {source}; {}", consequence(alarm.kind));
        }
        for alarm in self.logged.difference(&active) {
            let (name, member) = (alarm_name(alarm.kind), describe(self.node, alarm.member));
            tracing::info!("{name} alarm cleared for {member}");
        }
        self.logged.clone_from(&active);
        self.lift_for_gone(&active).await
    }

    async fn lift_for_gone(&mut self, active: &BTreeSet<Alarm>) -> Result<(), Status> {
        if active.is_empty() || !self.node.is_leader() {
            // Only a leader hears from all members, so times from an earlier leadership mean nothing.
            self.gone.clear();
            return Ok(());
        }
        let members = self.node.published_members().await?;
        let was_member = |alarm: &&Alarm| members.iter().any(|member| member.id == alarm.member);
        for alarm in active.iter().filter(was_member) {
            if self.is_obsolete(alarm) || self.is_unnecessary(alarm).await? {
                let command = Command::Alarm {
                    action: AlarmAction::Deactivate,
                    alarm: *alarm,
                };
                self.node.propose(Caller::Member, command).await?;
            }
        }
        Ok(())
    }

    /// True if the cluster has space without the alarm's member, which cannot lift the alarm itself.
    async fn is_unnecessary(&self, alarm: &Alarm) -> Result<bool, Status> {
        let resource = shortage(self.node, alarm).await?;
        let verdict = self.node.replica().health();
        let members = &self.node.raft().configuration;
        Ok(matches!(resource, Some(Resource::Disk | Resource::Memory))
            && space_alarm::should_clear_for(&verdict, members, NodeId(alarm.member.0)))
    }

    /// True if the alarm is to be lifted because its member is gone.
    fn is_obsolete(&mut self, alarm: &Alarm) -> bool {
        let (raft, member) = (self.node.raft(), NodeId(alarm.member.0));
        // The removal is in this leader's log. The command that lifts the alarm comes after it, and so cannot
        // be committed without it.
        if !raft.configuration.is_member(member) {
            return true;
        }
        let is_there = member == raft.id || raft.progress.get(&member).is_some_and(|peer| peer.active);
        if is_there {
            self.gone.remove(&alarm.member);
            return false;
        }
        let since = *self.gone.entry(alarm.member).or_insert_with(Instant::now);
        // Wrong data are still wrong when their member comes back, so only a replacement ends CORRUPT.
        alarm.kind == AlarmKind::NoSpace && since.elapsed() >= GONE_AFTER
    }
}

/// The resource for which a member has raised NOSPACE. `None` for other alarms, and for those of an operator.
pub(crate) async fn shortage(node: &Node, alarm: &Alarm) -> Result<Option<Resource>, Status> {
    Ok(answer!(node.read_local(Query::Shortage(*alarm)).await?, Shortage))
}

/// The member that an alarm concerns, and the cause.
pub(crate) async fn source(node: &Node, alarm: &Alarm) -> Result<String, Status> {
    let shortage = shortage(node, alarm).await?;
    let cause = match (alarm.kind, shortage) {
        (AlarmKind::Corrupt, _) => "data is inconsistent between members",
        (AlarmKind::NoSpace, Some(Resource::Quota)) => "storage quota exceeded",
        (AlarmKind::NoSpace, Some(Resource::Memory)) => "key index memory limit reached",
        (AlarmKind::NoSpace, Some(Resource::Disk)) => "disk is almost full",
        (AlarmKind::NoSpace, None) => "out of space, or the alarm was raised manually",
    };
    Ok(format!(
        "{}{CAUSE_SEPARATOR}{cause}",
        describe(node, alarm.member)
    ))
}

/// The name and id of the member that an alarm concerns. As in etcd, 0 stands for all members.
fn describe(node: &Node, member: MemberId) -> String {
    match member {
        MemberId(0) => "the whole cluster".to_owned(),
        member => node.announced().names.describe(member.0),
    }
}

fn consequence(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => {
            "all members reject writes that need more space until the data is within the quota and a \
             quorum of members has free space"
        }
        AlarmKind::Corrupt => "all members reject writes until the corrupt member is replaced",
    }
}

/// Precedes the cause in an alarm's source. It is part of the protocol and must not be reworded: dashboards, including
/// released ones, group alarms by the text after its last occurrence.
const CAUSE_SEPARATOR: &str = ": ";
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The time without contact after which the leader lifts a member's alarm.
const GONE_AFTER: Duration = Duration::from_secs(10);
