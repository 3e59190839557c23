//! The clients' calls, and the checks of what members answer.
//!
//! - A call takes effect at an entry of the log. That entry must not be older than the last one that any member had
//!   applied when the call began, and the response must be the reference's at that entry. Together that is
//!   linearizability.
//! - A call that a member has rejected is made again. One of unknown outcome is made again only if it is a query, or
//!   has a session.
//! - A call belongs to the release that has generated it, and goes only to members of that release.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::application::sessions::{Command, Outstanding, Refusal, Seq, SessionId, TimeToLive};
use quorate_node::driver::{DriverInput, Failure};
use quorate_raft::{Consistency, Entry, Index, NodeId, Payload, Rejection};

use super::cluster::{Cluster, Event};
use super::problem::{Kind, Problem};
use super::program::{Caller, Outcome, Release};
use super::reference::OWN_ENTRY;
use super::text;
use crate::rng::Rng;

#[derive(Default)]
pub(super) struct Clients {
    /// The calls that have not ended, by their position in the story.
    calls: BTreeMap<usize, Call>,
    /// The text of each command, by the bytes that were proposed.
    proposed: BTreeMap<Bytes, String>,
    /// The session that all calls share.
    session: Option<(SessionId, Outstanding)>,
    /// The number of calls that have got a response or an answer.
    pub(super) answered: u64,
}

struct Call {
    text: String,
    request: Request,
    release: Release,
    /// The member that is asked next, or that has not answered yet.
    member: NodeId,
    is_under_way: bool,
    /// The last entry that any member had applied when the call began.
    floor: Index,
    deadline: Duration,
    /// True if an earlier attempt may have been applied.
    is_repeated: bool,
}

enum Request {
    /// A command, and its name in a session once it has one.
    Command(Bytes, Option<(SessionId, Seq)>),
    /// A query, and its answer at each entry since the call began.
    Query(Rng, BTreeMap<Index, String>),
}

impl Clients {
    /// True if a call may still get its answer.
    pub(super) fn are_waiting(&self, now: Duration) -> bool {
        self.calls.values().any(|call| call.deadline > now)
    }

    /// Describes an entry in the user's terms.
    fn describe(&self, entry: &Entry) -> String {
        match &entry.payload {
            Payload::Command(bytes) if self.proposed.contains_key(bytes) => {
                format!("the command {}", self.proposed[bytes])
            }
            Payload::Command(_) => OWN_ENTRY.to_owned(),
            Payload::Noop | Payload::Configuration(_) | Payload::Stripped => "a leader election".to_owned(),
        }
    }
}

impl Cluster<'_> {
    /// Generates a command of the member's release, and proposes it there.
    pub(super) fn call_command(&mut self, node: NodeId, rng: Rng) -> Result<(), Problem> {
        let release = self.members[&node].release;
        let (text, bytes) = self
            .setup
            .program(release)
            .command(rng, self.reference.process(release));
        let line = self.tell(&format!("{} proposes {text}", self.name(node)));
        match bytes {
            Ok(bytes) => self.call(line, node, text, Request::Command(bytes, None)),
            Err(error) => Kind::CommandEncoding.found(format!("`propose` rejected {text}: {error}.")),
        }
    }

    /// Generates a query, and asks a member of the new release.
    pub(super) fn call_query(&mut self, node: NodeId, rng: Rng) -> Result<(), Problem> {
        let text = self.setup.new.query(rng.clone());
        let line = self.tell(&format!("{} receives the query {text}", self.name(node)));
        let answers = [(self.reference.index(), self.reference.answer(rng.clone())?)];
        self.call(line, node, text, Request::Query(rng, answers.into()))
    }

    fn call(&mut self, line: usize, member: NodeId, text: String, request: Request) -> Result<(), Problem> {
        let call = Call {
            text,
            request,
            release: self.members[&member].release,
            member,
            is_under_way: false,
            floor: self.reference.index(),
            deadline: self.now() + TIMEOUT,
            is_repeated: false,
        };
        self.clients.calls.insert(line, call);
        self.attempt(line)
    }

    pub(super) fn attempt(&mut self, line: usize) -> Result<(), Problem> {
        let now = self.now();
        let Some(call) = self.clients.calls.get_mut(&line) else {
            return Ok(());
        };
        let in_turn = self.members.range(call.member..).chain(&self.members);
        let mut able =
            in_turn.filter(|(_, member)| member.running.is_some() && member.release == call.release);
        let Some((&node, _)) = able.next().filter(|_| now < call.deadline) else {
            self.end_call(line, "no response");
            return Ok(());
        };
        (call.member, call.is_under_way) = (node, true);
        let (command, is_users) = match (&mut call.request, &mut self.clients.session) {
            (Request::Query(rng, _), _) => {
                let (reader, consistency) = ((Some(line), rng.clone()), Consistency::Linearizable);
                return self.give(node, DriverInput::Read { reader, consistency });
            }
            (Request::Command(command, _), _) if !self.setup.has_sessions => (command.clone(), true),
            (Request::Command(..), None) => {
                let ttl = TimeToLive::new(TIMEOUT * 4);
                (Command::Open { ttl }.encode(), false)
            }
            (Request::Command(command, name), Some((id, outstanding))) => {
                let begin = || (*id, outstanding.begin().expect("the window has no bound"));
                let (session, seq) = *name.get_or_insert_with(begin);
                let acknowledged_below = if session == *id {
                    outstanding.acknowledged_below()
                } else {
                    Seq(1)
                };
                let apply = Command::Apply {
                    session,
                    seq,
                    acknowledged_below,
                    command: command.clone(),
                };
                (apply.encode(), true)
            }
        };
        let text = call.text.clone();
        let Some(time_of_day) = self.cluster_time(node)? else {
            let failure = Failure::Rejected(Rejection::NoLeader);
            return self.answer(node, Some(line), Outcome::Failed(failure), true);
        };
        let running = self.running(node).expect("it was chosen because it runs");
        let command = match running.process.stamp(command, time_of_day) {
            Ok(command) => command,
            Err(reason) => return self.answer(node, Some(line), Outcome::TooNew(reason), true),
        };
        if is_users {
            self.clients.proposed.insert(command.clone(), text);
        }
        self.propose(node, command, Some(line))
    }

    /// Takes a member's answer. `is_comparable` is false while its state may differ from the reference's.
    pub(super) fn answer(
        &mut self,
        node: NodeId,
        caller: Caller,
        outcome: Outcome,
        is_comparable: bool,
    ) -> Result<(), Problem> {
        let Some((line, call)) = caller.and_then(|line| Some((line, self.clients.calls.get_mut(&line)?)))
        else {
            return Ok(());
        };
        call.is_under_way = false;
        let may_repeat = self.setup.has_sessions || matches!(call.request, Request::Query(..));
        match outcome {
            Outcome::Text(text) => {
                let checked = self.check_answer(node, line, &text, is_comparable);
                self.clients.answered += 1;
                self.end_call(line, &text);
                return checked;
            }
            Outcome::TooNew(reason) if reason.may_pass_soon() => {}
            Outcome::TooNew(reason) => {
                self.summary.refused_as_too_new += 1;
                self.end_call(line, &reason.to_string());
            }
            Outcome::SessionOpened(id) => {
                let session = (id, Outstanding::new(u64::MAX));
                self.clients.session.get_or_insert(session);
            }
            Outcome::SessionRefused(refusal) => {
                if let Refusal::UnknownSession(ended) = refusal {
                    self.clients.session.take_if(|(id, _)| *id == ended);
                }
                self.end_call(line, &refusal.to_string());
            }
            Outcome::Failed(Failure::Rejected(_)) => {}
            Outcome::Failed(_) if may_repeat => call.is_repeated = true,
            Outcome::Failed(_) | Outcome::Done => self.end_call(line, "outcome unknown"),
        }
        self.schedule.after(RETRY_AFTER, Event::Attempt(line));
        Ok(())
    }

    /// Tells the calls that wait at a member that it has ended.
    pub(super) fn lose_calls(&mut self, node: NodeId) -> Result<(), Problem> {
        let lost = self
            .clients
            .calls
            .iter()
            .filter(|(_, call)| call.member == node && call.is_under_way);
        let lost = Vec::from_iter(lost.map(|(line, _)| Some(*line)));
        lost.into_iter()
            .try_for_each(|caller| self.answer(node, caller, Outcome::Failed(Failure::Stopped), true))
    }

    /// Gives the reference an entry, and asks it the queries that are under way.
    pub(super) fn apply_to_reference(&mut self, entry: &Entry) -> Result<(), Problem> {
        if !self.reference.apply(entry, &|| self.clients.describe(entry))? {
            return Ok(());
        }
        for call in self.clients.calls.values_mut() {
            if let Request::Query(rng, answers) = &mut call.request {
                answers.insert(entry.id.index, self.reference.answer(rng.clone())?);
            }
        }
        Ok(())
    }

    /// Compares a member's state with the reference's. Returns false if they may differ until the migration, and do.
    pub(super) fn check_state(&self, node: NodeId) -> Result<bool, Problem> {
        let member = &self.members[&node];
        let name = self.name(node);
        let running = member.running.as_ref().expect("the caller has just seen it run");
        if let Some(trouble) = running.process.notices().troubles().pop() {
            return Kind::Trouble.found(format!("A health check failed: {name} {trouble}"));
        }
        let compared = self.reference.compare(member.release, &*running.process, &name);
        compared.or_else(|(index, difference)| {
            let when = match self.reference.entry(index) {
                Some(entry) => format!("after {}", self.clients.describe(entry)),
                None => "before the first command".to_owned(),
            };
            let advice = if index == Index::ZERO {
                FIRST_STATE
            } else {
                advice(running.is_restored)
            };
            Kind::States.found(format!(
                "The state machine replicas diverged {when}: {difference}.\n{advice}"
            ))
        })
    }

    fn check_answer(
        &mut self,
        node: NodeId,
        line: usize,
        given: &str,
        is_comparable: bool,
    ) -> Result<(), Problem> {
        let (call, name) = (&self.clients.calls[&line], self.name(node));
        let running = self.members[&node]
            .running
            .as_ref()
            .expect("it has just answered");
        let index = running.process.applied().index;
        let (expected, earliest, count) = match &call.request {
            Request::Query(_, answers) => (answers.get(&index), call.floor, &mut self.summary.queries),
            Request::Command(..) => match self.reference.response(call.release, index) {
                Some(Outcome::Text(response)) => {
                    (Some(response), call.floor.next(), &mut self.summary.commands)
                }
                _ => (None, call.floor.next(), &mut self.summary.commands),
            },
        };
        if index < earliest {
            return Kind::Quorate.found(format!(
                "Stale result: {name} responded to {} at log index {index}, but index {} had already been \
                 applied before the request started.",
                call.text, call.floor
            ));
        }
        // A session may have kept the response of the other release.
        if !is_comparable || call.is_repeated && self.setup.old.is_some() {
            return Ok(());
        }
        *count += 1;
        let expected = expected.map_or("no result", String::as_str);
        match text::are_alike(given, expected) {
            true => Ok(()),
            false => Kind::Answers.found(format!(
                "The results are not linearizable: {name} responded to {} with {given}, but a reference \
                 replica that applied the same commands returned {expected}.\n\
                 {}",
                call.text,
                advice(running.is_restored)
            )),
        }
    }

    fn end_call(&mut self, line: usize, result: &str) {
        let Some(call) = self.clients.calls.remove(&line) else {
            return;
        };
        if let (Request::Command(_, Some((session, seq))), Some((id, outstanding))) =
            (call.request, &mut self.clients.session)
            && session == *id
        {
            outstanding.end(seq);
        }
        self.record.story[line] += &format!(" -> {result}");
    }
}

fn advice(is_restored: bool) -> &'static str {
    match is_restored {
        true => {
            "The affected member restored its state from a snapshot. Check for state that a snapshot does \
             not preserve: a field with `#[serde(skip)]`, a static variable, or the iteration order of a \
             `HashMap` or `HashSet`."
        }
        false => {
            "Your state machine is not deterministic. Check whether it depends on the iteration order of a \
             `HashMap` or `HashSet` (use `BTreeMap` or `BTreeSet`), the system clock (use `context.now()`), \
             random numbers (use `context.seed()`) or a static variable."
        }
    }
}

const FIRST_STATE: &str = "`Default` must return the same initial state on every member. Use a command to \
                           set any value that could differ between members.";
/// The time for which a client goes on trying.
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_AFTER: Duration = Duration::from_millis(80);
