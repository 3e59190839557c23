//! The question for the status of a process, which comes before any handshake, and its answer.
//!
//! Whoever may connect as a peer may ask. An answer counts only because the asker has dialed that address itself, and
//! with TLS has checked the certificate for its host.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::managed::{Answers, HeldData, ProcessStatus, STATUS_REQUEST};
use quorate_node::recovery::wire::{self, Request, Response};
use quorate_node::timeouts::{LOG_PERIOD, QUESTION_TIMEOUT};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::PeerListener;
use super::connection::{Connection, ConnectionError};
use super::recovery::call;
use crate::PeerDialer;
use crate::local::LocalProcess;
use crate::recovery::Gate;
use crate::startup::Severity;
use crate::tls::Security;
use quorate_connections::LogThrottle;
use quorate_node::codec::frame::{ClusterId, MAX_HANDSHAKE_BYTES};
use quorate_node::codec::{Frame, Refusal};

/// Asks other processes for their status.
#[derive(Clone)]
pub(crate) struct Questioner {
    dialer: PeerDialer,
    local: Option<LocalProcess>,
    complaints: Arc<LogThrottle<(Severity, String)>>,
    started: Instant,
}

impl Questioner {
    pub(crate) fn new(dialer: PeerDialer, local: Option<LocalProcess>) -> Self {
        let complaints = Arc::new(LogThrottle::once_in(LOG_PERIOD));
        Self {
            dialer,
            local,
            complaints,
            started: Instant::now(),
        }
    }

    /// Asks all addresses at the same time, and waits for at most [`QUESTION_TIMEOUT`].
    pub(crate) async fn ask(&self, addresses: Vec<String>) -> Answers {
        if let Some(process) = &self.local {
            return process.ask(addresses);
        }
        let mut answers = Answers::default();
        let mut asking = JoinSet::new();
        for address in addresses {
            let security = self.dialer.security.clone();
            asking.spawn(async move {
                let answer = timeout(QUESTION_TIMEOUT, ask_process(&address, security.as_deref())).await;
                (address, answer.unwrap_or(Err(ConnectionError::TimedOut)))
            });
        }
        for (address, answer) in asking.join_all().await {
            match answer {
                Ok(Answer::Status(process_status)) => drop(answers.0.insert(address, process_status)),
                Ok(Answer::Held(data)) => answers.insert_held(address, data),
                // A process that is not there is the usual case, and the caller says what follows from it.
                Err(ConnectionError::Unreached(_) | ConnectionError::TimedOut | ConnectionError::Closed) => {}
                // A starting member refuses the question until its reconciler is running.
                Err(error) if error.is_peer_absent() || matches!(error, ConnectionError::Refused(_)) => {
                    self.complain(Severity::after(self.started.elapsed()), &address, &error);
                }
                Err(error) => self.complain(Severity::Warning, &address, &error),
            }
        }
        answers
    }

    fn complain(&self, severity: Severity, whom: &str, error: &dyn std::fmt::Display) {
        if self
            .complaints
            .is_due((severity, whom.to_owned()), Instant::now())
        {
            match severity {
                Severity::Info => tracing::info!(%error, "waiting for member status from {whom}"),
                Severity::Warning => tracing::warn!(%error, "failed to get member status from {whom}"),
            }
        }
    }
}

enum Answer {
    Status(ProcessStatus),
    Held(HeldData),
}

/// A process that waits with usable data closes the connection instead of answering, but still provides a report.
async fn ask_process(address: &str, security: Option<&Security>) -> Result<Answer, ConnectionError> {
    match ask_one(address, security).await {
        Err(ConnectionError::Closed) => {}
        result => return result.map(Answer::Status),
    }
    let Ok(Response::Report(report)) = call(address, security, &Request::Report, QUESTION_TIMEOUT).await
    else {
        return Err(ConnectionError::Closed);
    };
    // An unmanaged node never answers a status request, and would look busy forever.
    let data = report.held_data().filter(|_| report.is_managed);
    data.map(Answer::Held).ok_or(ConnectionError::Closed)
}

async fn ask_one(address: &str, security: Option<&Security>) -> Result<ProcessStatus, ConnectionError> {
    let mut connection = Connection::connect_once(address, security).await?;
    let question = Frame::Request(Bytes::from_static(STATUS_REQUEST));
    match connection.ask(&question, MAX_ANSWER_BYTES).await? {
        Frame::Response(body) => Ok(ProcessStatus::decode(&body)?),
        other => Err(ConnectionError::Unexpected(other.name())),
    }
}

/// What a process without a node shares with the tasks that answer on its peer port.
pub(crate) struct Waiting {
    /// `None` while it has usable data, and gives no answer.
    pub(crate) process_status: Mutex<Option<ProcessStatus>>,
    /// The cluster of a node that has dialed this process as a member. While such calls come, the process begins no new
    /// cluster.
    pub(crate) caller: Mutex<Option<ClusterId>>,
    /// The address of the last node that has sent an inquiry.
    pub(crate) last_inquirer: Mutex<Option<String>>,
    /// The cluster of the local data, if a recovery has replaced it. Its members are told so when they connect.
    pub(crate) replaced: Mutex<Option<ClusterId>>,
    gate: Gate,
}

impl Waiting {
    pub(crate) fn new(gate: Gate) -> Self {
        Self {
            process_status: None.into(),
            caller: None.into(),
            last_inquirer: None.into(),
            replaced: None.into(),
            gate,
        }
    }
}

/// Answers on the peer port of a process that runs no node, until the returned tasks are dropped.
pub(crate) fn answer(port: PeerListener, waiting: &Arc<Waiting>) -> std::io::Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();
    for listener in port.listeners {
        let listener = TcpListener::from_std(listener)?;
        tasks.spawn(accept(listener, port.security.clone(), Arc::clone(waiting)));
    }
    if let Some(security) = port.security {
        tasks.spawn(async move { security.keep_fresh().await });
    }
    Ok(tasks)
}

async fn accept(listener: TcpListener, security: Option<Arc<Security>>, waiting: Arc<Waiting>) {
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        if open.len() >= MAX_CONNECTIONS {
            open.join_next().await;
        }
        let Ok((socket, _)) = listener.accept().await else {
            // For example too many open files, which passes.
            tokio::time::sleep(QUESTION_TIMEOUT).await;
            continue;
        };
        let security = security.clone();
        let waiting = Arc::clone(&waiting);
        // The asker reports what goes wrong.
        open.spawn(
            async move { drop(timeout(QUESTION_TIMEOUT, answer_one(socket, security, &waiting)).await) },
        );
    }
}

async fn answer_one(
    socket: TcpStream,
    security: Option<Arc<Security>>,
    waiting: &Arc<Waiting>,
) -> Result<(), ConnectionError> {
    let mut connection = Connection::incoming(socket, security.as_deref()).await?;
    connection.check_stranger(security.as_deref())?;
    let frame = connection.read(MAX_HANDSHAKE_BYTES).await?;
    let process_status = waiting.process_status.lock().clone();
    let answer = match frame {
        Frame::Request(body) if body == STATUS_REQUEST => {
            Frame::Response(process_status.ok_or(ConnectionError::Closed)?.encode())
        }
        Frame::Request(body) if body.starts_with(wire::PREFIX) => waiting.gate.answer(body, security).await,
        Frame::Hello(hello) if Some(hello.cluster) == *waiting.replaced.lock() => Frame::Refusal(Refusal {
            replaced: true,
            ..Refusal::because("a recovery has replaced the cluster")
        }),
        _ if process_status.is_none() => Frame::Refusal(Refusal::because(
            "the member is waiting to start; check its logs for the reason",
        )),
        other => {
            if let Frame::Hello(hello) = other {
                *waiting.caller.lock() = Some(hello.cluster);
            } else if let Frame::Inquiry(inquiry) = other
                && !inquiry.sender.is_empty()
            {
                *waiting.last_inquirer.lock() = Some(inquiry.sender);
            }
            Frame::Refusal(Refusal::because(
                "the member has no usable data and is waiting for a new member ID",
            ))
        }
    };
    connection.write(&answer).await
}

/// More than the largest configuration takes.
const MAX_ANSWER_BYTES: usize = 1 << 20;
const MAX_CONNECTIONS: usize = 128;
