//! A client's session: the state and the rules of production's handle, without its clocks.
//!
//! - A command has a name in its session, and keeps it however often it is repeated.
//! - A command that the client gives up is never repeated. The next command says so.
//! - When a session ends, the name of the command under way is lost: nobody can find out any more if it was
//!   applied.

use quorate_node::application::sessions::{self, Outstanding, Refusal, Seq, SessionId, TimeToLive};

use super::{Clients, Current, RequestId, Requester, Submission, Wake};
use crate::invariant::{Invariant, Violation};
use crate::registers::Command;

/// A client's command as it enters the log.
pub(crate) type Proposal = sessions::Command<Command>;

/// A node's answer to a request about a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionReply {
    /// The session is open.
    Opened(SessionId),
    /// The request was carried out.
    Done,
    /// The request was refused.
    Refused(Refusal),
}

/// A client's session.
#[derive(Debug)]
pub(super) struct Session {
    ttl: TimeToLive,
    /// None before the session is opened, and after it has ended.
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    id: SessionId,
    outstanding: Outstanding,
}

/// The name of a command: its session, and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    session: SessionId,
    seq: Seq,
}

impl Session {
    /// A session that is not open yet.
    pub(super) fn new(ttl: TimeToLive) -> Self {
        Self { ttl, open: None }
    }

    /// The proposal by which `command` is applied once. If the session is not open yet, the proposal opens it
    /// instead.
    pub(super) fn proposal(&mut self, name: &mut Option<Name>, command: Command) -> Proposal {
        let Some(open) = &mut self.open else {
            return Proposal::Open { ttl: self.ttl };
        };
        let session = open.id;
        let seq = name.map_or_else(|| open.begin(), |name| name.seq);
        *name = Some(Name { session, seq });
        Proposal::Apply {
            session,
            seq,
            acknowledged_below: open.outstanding.acknowledged_below(),
            command,
        }
    }

    fn opened(&mut self, id: SessionId) {
        self.open = Some(Open {
            id,
            outstanding: Outstanding::new(WINDOW),
        });
    }

    /// Marks a command as one that will not be repeated.
    pub(super) fn end(&mut self, name: Name) {
        if let Some(open) = &mut self.open {
            open.outstanding.end(name.seq);
        }
    }
}

impl Open {
    fn begin(&mut self) -> Seq {
        let seq = self.outstanding.begin();
        seq.expect("a client has one command under way, which is less than the window")
    }
}

impl Clients {
    /// A node has answered a request about sessions.
    pub(crate) fn told(&mut self, request: RequestId, word: SessionReply) -> Result<Option<Wake>, Violation> {
        let requester = self.close(request)?;
        let Some(client) = self.client_waiting(requester, request) else {
            // The client has stopped waiting. If a session was opened for it, that session expires by itself.
            return Ok(None);
        };
        let SessionReply::Refused(refusal) = word else {
            if let (SessionReply::Opened(id), Some(session)) = (word, &mut self.client(client).session) {
                session.opened(id);
            }
            return Ok(Some(self.try_again(client)));
        };
        self.refused_by_session(client, refusal).map(Some)
    }

    fn refused_by_session(&mut self, client: u64, refusal: Refusal) -> Result<Wake, Violation> {
        if matches!(refusal, Refusal::TooManySessions { .. }) {
            return Ok(self.try_again(client));
        }
        if matches!(refusal, Refusal::ResponseNotKept) {
            return Ok(self.abandon(client));
        }
        if matches!(refusal, Refusal::UnknownSession(_)) {
            return Ok(self.session_ended(client));
        }
        Err(Invariant::OnceOnly.violation(format!(
            "session deduplication rejected a command from client {client}, although the client had no \
             other command in flight: {refusal}"
        )))
    }

    fn session_ended(&mut self, client: u64) -> Wake {
        let client_state = self.client(client);
        if let Some(session) = &mut client_state.session {
            session.open = None;
        }
        match &mut client_state.current {
            Some(current) if !current.is_in_doubt => {
                current.name = None;
                self.try_again(client)
            }
            _ => self.abandon(client),
        }
    }

    /// True if this request repeats a command that may have been applied.
    pub(crate) fn repeats(&self, request: RequestId) -> bool {
        let requester = self.requests.get(&request).map(|request| request.requester);
        let current = requester.and_then(|requester| self.current_of(requester, request));
        current.is_some_and(|current| current.name.is_some() && current.is_in_doubt)
    }

    /// True if the client may ask for the same again, whatever became of its last attempt.
    pub(super) fn may_repeat(&self, client: u64) -> bool {
        let client_state = &self.clients[super::position_of(client)];
        let has_effects = |current: Current| current.plan.action != super::Action::Read;
        client_state.session.is_some() && client_state.current.is_some_and(has_effects)
    }

    /// Closes the session of a client that has nothing left to do. Nobody waits for the answer.
    pub(super) fn leave(&mut self, client: u64) -> Option<Submission> {
        let client_state = &mut self.clients[super::position_of(client)];
        let session = client_state.session.as_mut()?.open.take()?.id;
        let node = *client_state.rng.pick(&self.nodes);
        Some(Submission {
            request: self.request(node, Requester::Nobody),
            node,
            call: super::Call::Propose(Proposal::Close { session }),
            begins: None,
        })
    }
}

/// The largest distance between a command and the first that is not acknowledged.
const WINDOW: u64 = 8;
