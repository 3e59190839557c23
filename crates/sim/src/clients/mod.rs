//! The clients. Each has one operation at a time, which it asks of any node.
//!
//! - A refused request did not happen, and is tried again at another node.
//! - A request without an answer in time, or whose node died, may have happened: it stays in the history without
//!   an end, and is never tried again. A client that has a session ([`session`]) repeats its command under the
//!   same name instead, until it has an answer or gives up.
//! - A request may be answered only once. A second answer breaks an invariant.
//! - At the end an auditor writes to every key and reads it at every node, so that lost data are noticed.

mod ending;
pub(crate) mod outcomes;
mod plans;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_node::application::sessions::TimeToLive;
use quorate_raft::{Index, NodeId};

use crate::history::{Action, Answer, History, Key, OperationId, Value};
use crate::invariant::{Invariant, Violation};
use crate::profile::{ClientProfile, SessionProfile};
use crate::registers::{Command, Response};
use crate::rng::{Chance, Rng, Stream};
use session::{Name, Session};
pub(crate) use session::{Proposal, SessionReply};

/// Names one attempt of one request at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestId(pub(crate) u64);

/// The contents of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Propose(Proposal),
    Read(Key),
}

/// A request on its way to a node.
#[derive(Clone, Debug)]
pub(crate) struct Submission {
    pub(crate) request: RequestId,
    pub(crate) node: NodeId,
    pub(crate) call: Call,
    /// The operation, if the client's time to wait for it begins with this attempt: with the first, or with a
    /// later one that begins the waiting anew.
    pub(crate) begins: Option<OperationId>,
}

/// The delay after which a client is to be woken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wake {
    pub(crate) client: u64,
    pub(crate) after: Duration,
}

/// All clients, and the history of their operations.
#[derive(Debug)]
pub(crate) struct Clients {
    profile: ClientProfile,
    /// The nodes that they ask.
    nodes: Vec<NodeId>,
    clients: Vec<Client>,
    history: History,
    requests: BTreeMap<RequestId, Request>,
    requested: u64,
    values: u64,
    /// The highest index that any client knows to hold its write.
    acknowledged: Index,
    counts: Counts,
    /// The number of operations that may still begin; none for no limit.
    operations: Option<u64>,
    mode: Mode,
    caution: RetryPolicy,
    /// The pause before a refused request is tried again.
    pub(crate) retry_after: Duration,
}

/// The reaction of clients to an operation of unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// They do not ask again.
    NeverRepeat,
    /// They ask for the same again, as if it had not happened. This is a mistake, made on purpose.
    Repeat,
}

/// The number of operations, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Operations that were answered.
    pub answered: u64,
    /// Operations without an answer, which may have happened.
    pub unknown: u64,
    /// Operations that never happened.
    pub refused: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Clients begin one operation after another.
    Asking,
    /// Clients finish what they have begun; only steady readers begin new operations.
    Finishing,
    /// Only the auditor begins new operations.
    Auditing,
}

#[derive(Debug)]
struct Client {
    rng: Rng,
    /// The value of each key that the client saw last.
    known: BTreeMap<Key, Option<Value>>,
    current: Option<Current>,
    /// None if the client repeats nothing.
    session: Option<Session>,
    /// The auditor's operations to come, in order; empty for all others.
    script: VecDeque<Plan>,
}

/// An operation to begin.
#[derive(Clone, Copy, Debug)]
struct Plan {
    key: Key,
    action: Action,
    /// The node to ask; any node if none.
    node: Option<NodeId>,
}

#[derive(Clone, Copy, Debug)]
struct Current {
    operation: OperationId,
    plan: Plan,
    /// The attempt under way; none between two attempts.
    request: Option<RequestId>,
    /// The highest index at which a client's write was acknowledged before this operation began.
    floor: Index,
    /// The name of a command within a session, once the session is open.
    name: Option<Name>,
    /// True if an earlier attempt may have had an effect.
    is_in_doubt: bool,
    /// True if the client's waiting begins with the next attempt.
    waits_anew: bool,
    /// The number of times that the client may begin to wait anew.
    repeats: u64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    node: NodeId,
    requester: Requester,
}

#[derive(Clone, Copy, Debug)]
enum Requester {
    Client(u64),
    Operator(OperatorRequest),
    /// Nobody waits for the answer.
    Nobody,
}

/// The request of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperatorRequest {
    Transfer,
    Members,
}

impl Clients {
    /// Clients that have done nothing yet.
    pub(crate) fn new(
        seed: u64,
        nodes: u64,
        profile: ClientProfile,
        operations: Option<u64>,
        caution: RetryPolicy,
    ) -> Self {
        let open = |sessions: SessionProfile| Session::new(TimeToLive::new(sessions.ttl));
        let client = |n| Client {
            rng: Rng::new(seed, Stream::Client(n)),
            known: BTreeMap::new(),
            current: None,
            session: profile.sessions.filter(|_| n < profile.clients).map(open),
            script: VecDeque::new(),
        };
        Self {
            nodes: (1..=nodes).map(NodeId).collect(),
            // First those who read and write, then the steady readers, then the auditor.
            clients: (0..=profile.clients + profile.readers).map(client).collect(),
            profile,
            history: History::default(),
            requests: BTreeMap::new(),
            requested: 0,
            values: 0,
            acknowledged: Index::ZERO,
            counts: Counts::default(),
            operations,
            mode: Mode::Asking,
            caution,
            retry_after: RETRY_AFTER,
        }
    }

    /// Schedules the first operation of each client.
    pub(crate) fn start(&mut self) -> Vec<Wake> {
        (0..self.auditor()).map(|client| self.think(client)).collect()
    }

    /// The client that checks at the end that nothing was lost.
    pub(crate) fn auditor(&self) -> u64 {
        self.profile.clients + self.profile.readers
    }

    /// Wakes a client, which begins an operation or makes another attempt. Returns the request to send, if any.
    pub(crate) fn wake(&mut self, client: u64) -> Option<Submission> {
        match self.client(client).current {
            Some(current) if current.request.is_some() => None,
            Some(current) => Some(self.attempt(client, current)),
            None => {
                let Some(plan) = self.plan(client) else {
                    return self.leave(client);
                };
                let current = self.begin(client, plan);
                Some(self.attempt(client, current))
            }
        }
    }

    /// Registers an operator's request to a node, and names it.
    pub(crate) fn operator_asks(&mut self, node: NodeId, operator_request: OperatorRequest) -> RequestId {
        self.request(node, Requester::Operator(operator_request))
    }

    /// Registers a request that a node makes to itself, and names it. Nobody waits for the answer.
    pub(crate) fn nobody_asks(&mut self, node: NodeId) -> RequestId {
        self.request(node, Requester::Nobody)
    }

    /// Sets the nodes that clients may ask from now on. If no node is left, clients keep trying the previous ones.
    pub(crate) fn know(&mut self, nodes: Vec<NodeId>) {
        if !nodes.is_empty() {
            self.nodes = nodes;
        }
    }

    /// The number of operators' requests without an answer.
    pub(crate) fn operators(&self) -> usize {
        let asks = |request: &&Request| matches!(request.requester, Requester::Operator(_));
        self.requests.values().filter(asks).count()
    }

    /// A client's command was applied.
    pub(crate) fn responded(
        &mut self,
        request: RequestId,
        response: Response,
    ) -> Result<Option<Wake>, Violation> {
        let requester = self.close(request)?;
        if let Some(current) = self.current_of(requester, request) {
            // Revisions must follow real time (H2): a write acknowledged before this one began has a lower index.
            let id = response.id;
            let floor = current.floor;
            Invariant::RevisionOrder.require(id.index > floor, || {
                format!(
                    "a write was acknowledged as entry {id}, but its index must be greater than {floor}, \
                     the index of a write that completed before this write started"
                )
            })?;
        }
        self.acknowledged = self.acknowledged.max(response.id.index);
        Ok(self.finish(requester, request, response.answer))
    }

    /// The value that a request is to write, if its client still waits for it; none for any other request.
    pub(crate) fn wanted(&self, request: RequestId) -> Option<Value> {
        let requester = self.requests.get(&request)?.requester;
        self.current_of(requester, request)?.plan.action.new_value()
    }

    /// A query was answered.
    pub(crate) fn read(
        &mut self,
        request: RequestId,
        value: Option<Value>,
    ) -> Result<Option<Wake>, Violation> {
        let requester = self.close(request)?;
        Ok(self.finish(requester, request, Answer::Found(value)))
    }

    /// An operator's request has ended. Returns what it was for.
    pub(crate) fn operator_answered(
        &mut self,
        request: RequestId,
    ) -> Result<Option<OperatorRequest>, Violation> {
        Ok(match self.close(request)? {
            Requester::Operator(operator_request) => Some(operator_request),
            Requester::Client(_) | Requester::Nobody => None,
        })
    }

    /// From now on clients begin no new operations, except for steady readers.
    pub(crate) fn finish_up(&mut self) {
        self.mode = Mode::Finishing;
    }

    /// The number of requests to `members` without an answer, and of clients with unfinished operations. Steady
    /// readers count once they have to stop. Requests to other nodes do not count: a removed node may never learn
    /// what became of them.
    pub(crate) fn unanswered(&self, members: &BTreeSet<NodeId>) -> usize {
        let counts = |client: u64| self.mode == Mode::Auditing || !self.is_reader(client);
        let is_busy = |client: &Client| client.current.is_some() || !client.script.is_empty();
        let busy = (0..).zip(&self.clients);
        let busy = busy.filter(|(number, client)| counts(*number) && is_busy(client));
        let owed = self
            .requests
            .values()
            .filter(|request| members.contains(&request.node));
        let open = owed.filter(|request| match request.requester {
            Requester::Client(client) => counts(client),
            Requester::Operator(_) => true,
            Requester::Nobody => false,
        });
        open.count() + busy.count()
    }

    /// The nodes that have not answered a request.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.requests.values().map(|request| request.node)
    }

    fn is_reader(&self, client: u64) -> bool {
        (self.profile.clients..self.auditor()).contains(&client)
    }

    /// The history of all operations.
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The number of operations, by outcome.
    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    fn attempt(&mut self, client: u64, mut current: Current) -> Submission {
        let client_state = &mut self.clients[position_of(client)];
        let anyone = *client_state.rng.pick(&self.nodes);
        let is_padded = client_state.rng.chance(Chance::percent(10));
        let padding = if is_padded { client_state.rng.index(300) } else { 0 };
        let Plan { key, action, node } = current.plan;
        let call = match action {
            Action::Read => Call::Read(key),
            Action::Write(_) | Action::Swap { .. } => {
                Call::Propose(client_state.proposal(&mut current.name, Command { key, action, padding }))
            }
        };
        let node = node.unwrap_or(anyone);
        let request = self.request(node, Requester::Client(client));
        let is_fresh = std::mem::take(&mut current.waits_anew);
        current.request = Some(request);
        self.client(client).current = Some(current);
        Submission {
            request,
            node,
            call,
            begins: is_fresh.then_some(current.operation),
        }
    }

    fn request(&mut self, node: NodeId, requester: Requester) -> RequestId {
        self.requested += 1;
        let request = RequestId(self.requested);
        self.requests.insert(request, Request { node, requester });
        request
    }

    fn close(&mut self, request: RequestId) -> Result<Requester, Violation> {
        let closed = self.requests.remove(&request);
        Invariant::AnsweredOnce.require(closed.is_some(), || {
            format!(
                "request {} received a second response, or a response after its node had stopped",
                request.0
            )
        })?;
        Ok(closed.expect("required above").requester)
    }

    /// The client that asked, if it still waits for this very request.
    fn client_waiting(&self, requester: Requester, request: RequestId) -> Option<u64> {
        match requester {
            Requester::Client(client) => self.current_of(requester, request).map(|_| client),
            Requester::Operator(_) | Requester::Nobody => None,
        }
    }

    fn current_of(&self, requester: Requester, request: RequestId) -> Option<Current> {
        let Requester::Client(client) = requester else {
            return None;
        };
        let current = self.clients[position_of(client)].current?;
        (current.request == Some(request)).then_some(current)
    }

    fn think(&mut self, client: u64) -> Wake {
        let longest = if self.is_reader(client) {
            self.profile.reader_think
        } else {
            self.profile.think
        };
        let naps = self.profile.sessions.map(|sessions| sessions.naps);
        let Client { rng, session, .. } = self.client(client);
        let takes_nap = session.is_some() && naps.is_some_and(|naps| rng.chance(naps));
        let after = rng.span(Duration::ZERO, if takes_nap { LONGEST_NAP } else { longest });
        Wake { client, after }
    }

    fn client(&mut self, client: u64) -> &mut Client {
        &mut self.clients[position_of(client)]
    }
}

impl Client {
    fn proposal(&mut self, name: &mut Option<Name>, command: Command) -> Proposal {
        match &mut self.session {
            Some(session) => session.proposal(name, command),
            None => Proposal::Plain(command),
        }
    }

    fn draw_repeats(&mut self) -> u64 {
        match &self.session {
            Some(_) => self.rng.below(MOST_REPEATS + 1),
            None => 0,
        }
    }
}

fn position_of(client: u64) -> usize {
    usize::try_from(client).expect("there are few clients")
}

const RETRY_AFTER: Duration = Duration::from_millis(5);
/// The largest number of times that a client with a session begins to wait anew for the same command.
const MOST_REPEATS: u64 = 3;
/// Long enough for a session to expire meanwhile.
const LONGEST_NAP: Duration = Duration::from_secs(6);
