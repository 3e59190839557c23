//! The calls of clients, from the request to the line in the console.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use quorate_kv::Revision;
use quorate_node::apply::Respond;
use quorate_node::driver::Failure;
use quorate_raft::{EntryId, NodeId};

use crate::Millis;

/// The answer to a call.
pub(crate) enum Reply {
    Written {
        id: EntryId,
        revision: Revision,
        text: String,
    },
    Read {
        revision: Revision,
        text: String,
    },
    Done,
    Refused(String),
    Unknown,
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Rejected(rejection) => Self::Refused(rejection.to_string()),
            Failure::Unknown | Failure::Stopped => Self::Unknown,
        }
    }
}

impl Reply {
    /// The state of the call in one word, and the answer in full.
    pub(crate) fn describe(&self) -> (&'static str, String) {
        match self {
            Self::Written { text, .. } | Self::Read { text, .. } => ("ok", text.clone()),
            Self::Done => ("ok", "OK".to_owned()),
            Self::Refused(reason) => ("refused", format!("rejected: {reason}")),
            Self::Unknown => (
                "unknown",
                "no response; the request may or may not take effect".to_owned(),
            ),
        }
    }
}

/// The source of a command. The console leaves out the calls of the load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Person,
    Load,
}

/// A call that waits for its answer.
pub(crate) struct Call {
    pub(crate) number: u64,
    pub(crate) node: NodeId,
    pub(crate) text: String,
    pub(crate) origin: Origin,
    /// The newest revision that a client had seen when a linearizable read began.
    pub(crate) floor: Option<Revision>,
    /// The server that this call is to make a member.
    pub(crate) newcomer: Option<NodeId>,
}

type Replies = Rc<RefCell<Vec<(Call, Reply)>>>;

/// A call, with the means to answer it.
pub(crate) struct Caller {
    pub(crate) call: Call,
    replies: Replies,
}

impl Respond<Reply> for Caller {
    fn respond(self, reply: Reply) {
        self.replies.borrow_mut().push((self.call, reply));
    }
}

/// A line of the console.
#[derive(Clone)]
pub(crate) struct Line {
    pub(crate) number: u64,
    pub(crate) node: NodeId,
    pub(crate) request: String,
    pub(crate) state: &'static str,
    pub(crate) answer: String,
    /// The time of the request, and then that of the answer.
    pub(crate) time: Millis,
}

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) console: VecDeque<Line>,
    /// The latest calls for the picture, those of the load included.
    pub(crate) latest: VecDeque<Line>,
    pub(crate) now: Millis,
    replies: Replies,
    last_number: u64,
}

impl Clients {
    pub(crate) fn begin(&mut self, node: NodeId, text: &str, origin: Origin) -> Caller {
        let line = self.line(node, text, "waiting", "waiting…".to_owned());
        if origin == Origin::Person {
            keep(&mut self.console, line.clone(), KEPT_LINES);
        }
        keep(&mut self.latest, line, KEPT_CALLS);
        let call = Call {
            number: self.last_number,
            node,
            text: text.to_owned(),
            origin,
            floor: None,
            newcomer: None,
        };
        Caller {
            call,
            replies: Rc::clone(&self.replies),
        }
    }

    pub(crate) fn print(&mut self, node: NodeId, request: &str, state: &'static str, answer: String) {
        let line = self.line(node, request, state, answer);
        keep(&mut self.console, line, KEPT_LINES);
    }

    /// Takes the calls that were answered, and shows their answers.
    pub(crate) fn take_replies(&mut self) -> Vec<(Call, Reply)> {
        let replies = self.replies.take();
        for (call, reply) in &replies {
            self.answer(reply, |line| line.number == call.number);
        }
        replies
    }

    /// Ends the calls that wait at a node whose process has ended.
    pub(crate) fn disconnect(&mut self, node: NodeId) {
        self.answer(&Reply::Unknown, |line| {
            line.node == node && line.state == "waiting"
        });
    }

    fn answer(&mut self, reply: &Reply, is_meant: impl Fn(&Line) -> bool) {
        for line in self
            .console
            .iter_mut()
            .chain(&mut self.latest)
            .filter(|line| is_meant(line))
        {
            (line.state, line.answer) = reply.describe();
            line.time = self.now;
        }
    }

    fn line(&mut self, node: NodeId, request: &str, state: &'static str, answer: String) -> Line {
        self.last_number += 1;
        Line {
            number: self.last_number,
            node,
            request: request.to_owned(),
            state,
            answer,
            time: self.now,
        }
    }
}

fn keep(lines: &mut VecDeque<Line>, line: Line, most: usize) {
    if lines.len() == most {
        lines.pop_front();
    }
    lines.push_back(line);
}

const KEPT_LINES: usize = 40;
const KEPT_CALLS: usize = 6;
