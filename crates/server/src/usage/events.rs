//! Finds events by comparing what a member knows with what it knew a second before.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate::NodeId;
use quorate::health::{Cause, Verdict};

use super::history::Event;
use super::notices::Notice;
use crate::node::Node;

/// What was known at the last look.
#[derive(Default)]
pub(super) struct Observer {
    leader: Option<(NodeId, u64)>,
    /// The name of each member, and whether it votes. `None` until this member is up to date.
    members: Option<BTreeMap<NodeId, (String, bool)>>,
    /// The uptime that each member has last reported.
    uptimes: BTreeMap<NodeId, Duration>,
    troubles: BTreeMap<Subject, Lasting>,
}

/// The identity of a trouble: its cause, its member, and what else tells it from others of that cause.
type Subject = (&'static str, Option<NodeId>, String);

/// A trouble that has begun.
struct Lasting {
    began: Instant,
    seen: Instant,
    /// The event of its beginning.
    event: Event,
}

impl Observer {
    /// The events since the last look.
    pub(super) fn look(&mut self, node: &Node, notices: &[Notice]) -> Vec<Event> {
        let (verdict, mut events) = (node.replica().health(), Vec::new());
        self.look_at_starts(node, &verdict, &mut events);
        self.look_at_members(node, &mut events);
        self.look_at_leader(node, &mut events);
        let (now, is_starting) = (Instant::now(), node.shared().now() < FIRST_CONTACTS);
        let mut present = Vec::new();
        for finding in &verdict.findings {
            let passing = [
                Cause::Down,
                Cause::Silent,
                Cause::NoLeader,
                Cause::NoMajority,
                Cause::Behind,
            ];
            if !(is_starting && passing.contains(&finding.cause)) {
                let text = finding.describe(|id| node.label_of(id));
                let event = Event::new("trouble", finding.member, finding.cause.name(), &text);
                let alarm = if finding.cause == Cause::Alarm {
                    &finding.detail
                } else {
                    ""
                };
                present.push(((finding.cause.name(), finding.member, alarm.to_owned()), event));
            }
        }
        for notice in notices {
            // All members have the same keys.
            let member = (notice.kind != "space").then_some(verdict.node);
            let event = Event::new("client", member, notice.kind, &notice.text);
            present.push(((notice.kind, member, notice.subject.clone()), event));
        }
        self.look_at_troubles(present, now, &mut events);
        events
    }

    fn look_at_leader(&mut self, node: &Node, events: &mut Vec<Event>) {
        let raft = node.raft();
        let term = raft.term.0;
        if let Some(id) = raft.leader
            && self.leader.replace((id, term)) != Some((id, term))
        {
            let text = format!("{} became leader at term {term}", node.label_of(id));
            events.push(Event::new("leader", id, &term.to_string(), &text));
        }
    }

    fn look_at_members(&mut self, node: &Node, events: &mut Vec<Event>) {
        if self.members.is_none() && !node.is_current() {
            return;
        }
        let configuration = &node.raft().configuration;
        let member = |id| (id, (node.label_of(id), configuration.is_voter(id)));
        let members: BTreeMap<_, _> = configuration.members().into_iter().map(member).collect();
        let before = self.members.take().unwrap_or_else(|| members.clone());
        let mut note = |id: &NodeId, name, detail, what| {
            events.push(Event::new("member", *id, detail, &format!("{name} {what}")));
        };
        for (id, (name, votes)) in &members {
            match (before.get(id).map(|(_, voted)| *voted), votes) {
                (None, true) => note(id, name, detail::ADDED, "was added to the cluster"),
                (None, false) => note(id, name, detail::ADDED_AS_LEARNER, "was added as a learner"),
                (Some(false), true) => note(id, name, detail::PROMOTED, "was promoted to voting member"),
                (Some(true), false) => note(id, name, detail::DEMOTED, "was demoted to learner"),
                (Some(_), _) => {}
            }
        }
        for (id, (name, _)) in &before {
            if !members.contains_key(id) {
                note(id, name, detail::REMOVED, "was removed from the cluster");
            }
        }
        self.members = Some(members);
    }

    fn look_at_starts(&mut self, node: &Node, verdict: &Verdict, events: &mut Vec<Event>) {
        self.uptimes.retain(|id, _| verdict.members.contains_key(id));
        for (id, member) in verdict.members.iter().filter(|(_, member)| member.has_report) {
            let before = self.uptimes.insert(*id, member.uptime);
            if *id != verdict.node
                && before.is_some_and(|before| member.uptime + Duration::from_secs(1) < before)
            {
                let mut event = Event::new("start", *id, "", &format!("{} started", node.label_of(*id)));
                event.time = event.time.saturating_sub(member.uptime.as_secs());
                events.push(event);
            }
        }
    }

    /// A trouble that is back within a few seconds counts as the same.
    fn look_at_troubles(&mut self, present: Vec<(Subject, Event)>, now: Instant, events: &mut Vec<Event>) {
        for (subject, event) in present {
            let lasting = self.troubles.entry(subject).or_insert_with(|| {
                events.push(event.clone());
                let (began, seen) = (now, now);
                Lasting { began, seen, event }
            });
            lasting.seen = now;
        }
        let ended = self
            .troubles
            .extract_if(.., |_, lasting| now - lasting.seen >= OVER_AFTER);
        for (_, Lasting { began, seen, event }) in ended {
            let seconds = (seen - began).as_secs() + 1;
            events.push(Event {
                time: event.time + seconds,
                kind: if event.names_clients() {
                    "client"
                } else {
                    "recovery"
                }
                .to_owned(),
                detail: format!("{}{}", event.detail, detail::ENDED_SUFFIX),
                text: format!("No longer reported: {}", event.text),
                ..event
            });
        }
    }
}

/// Values of [`Event::detail`]. They are part of the protocol and must not be reworded: they are stored, and dashboards
/// compare them between members that may run different releases.
mod detail {
    pub(super) const ADDED: &str = "was added";
    pub(super) const ADDED_AS_LEARNER: &str = "was added as a learner";
    pub(super) const PROMOTED: &str = "became a voter";
    pub(super) const DEMOTED: &str = "became a learner";
    pub(super) const REMOVED: &str = "was removed";
    pub(super) const ENDED_SUFFIX: &str = " ended";
}

/// The time after a start in which members that have not been heard yet are no event.
const FIRST_CONTACTS: Duration = Duration::from_secs(5);
const OVER_AFTER: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_that_flickers_is_one_event_and_one_recovery() {
        let (mut observer, start, mut events) = (Observer::default(), Instant::now(), Vec::new());
        for second in 0..30 {
            let event = Event::new("trouble", None, "silent", "n2 is silent");
            let present =
                (second < 20 && second % 3 == 0).then_some((("silent", None, String::new()), event));
            let now = start + Duration::from_secs(second);
            observer.look_at_troubles(Vec::from_iter(present), now, &mut events);
        }
        let texts = Vec::from_iter(events.iter().map(|event| event.text.as_str()));
        assert_eq!(texts, ["n2 is silent", "No longer reported: n2 is silent"]);
        assert!(events[1].time >= events[0].time + 19);
    }
}
