//! A member's answer to one request of a client.
//!
//! - The bytes of a client never reach the log. A command is decoded whole, and proposed like one of the member's own.
//! - A client cannot propose the commands by which a leader moves the sessions' time or sets their limits.
//! - A query that cannot start in time is withdrawn, and the client tries another member. A query that has started
//!   stays on this member until its deadline, so that a slow query occupies only one member.

use std::panic::catch_unwind;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::application::encoding;
use quorate_raft::Rejection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::wire::{Answer, Call, Request};
use crate::error::{ProposeError, ReadError};
use crate::machine::Repeatable;
use crate::replica::{Consistency, Replica, is_retryable};
use crate::sessions::{Command, Refusal, Reply, Sessions};
use crate::threads::StartClaim;

pub(super) async fn answer<M>(node: &Replica<Sessions<M>>, request: Request) -> Answer
where
    M: Repeatable<
            Command: Serialize + DeserializeOwned,
            Query: Serialize + DeserializeOwned,
            Answer: Serialize,
        >,
{
    // A little less than the client waits, so that it learns the reason.
    let timeout = Duration::from_millis(request.timeout_millis.into()) * 9 / 10;
    let deadline = Instant::now() + timeout.min(node.shared.request_timeout);
    match (request.call, node.pause()) {
        (Call::Overview, _) => encoded(&node.overview()),
        (Call::Cancel, _) => unreachable!("the connection handles cancellations"),
        (_, Some(pause)) => Answer::Later(format!("the member {}", pause.describe())),
        (Call::Propose(command), None) => match typed::<M>(command) {
            Ok(command) => unless_paused(node, propose(node, command, deadline)).await,
            Err(error) => Answer::Never(error.to_string()),
        },
        (Call::Query(call), None) => match decode("query", &call.body) {
            Ok(query) => {
                let millis = call.deadline_millis.unwrap_or(request.timeout_millis);
                let finish_by = Instant::now() + Duration::from_millis(millis.into());
                ask(node, query, call.consistency, deadline, finish_by).await
            }
            Err(error) => Answer::Never(error.to_string()),
        },
    }
}

/// Gives a command up when the member begins a pause, so that the client repeats it on another member.
async fn unless_paused<M: Repeatable>(
    node: &Replica<Sessions<M>>,
    answer: impl Future<Output = Answer>,
) -> Answer {
    let mut answer = std::pin::pin!(answer);
    loop {
        match tokio::time::timeout(LOOK_EVERY, &mut answer).await {
            Ok(answer) => return answer,
            Err(_elapsed) if node.pause().is_some() => return Answer::Unknown,
            Err(_elapsed) => {}
        }
    }
}

/// The answer that replaces one which is too large for the port's memory budget.
pub(super) fn too_large(is_query: bool, bytes: usize) -> Answer {
    match is_query {
        true => Answer::Never(format!(
            "response size of {bytes} bytes exceeds `ClientPort::max_buffered_bytes`"
        )),
        false => Answer::Reply(Reply::Refused(Refusal::ResponseNotKept)),
    }
}

/// A request that the client must not retry.
#[derive(Debug, thiserror::Error)]
enum InvalidRequest {
    #[error("operation not permitted: clients can only open, use, renew and close sessions")]
    NotPermitted,
    #[error(
        "the member failed to decode the {what} (check that the client and member use the same types): {reason}"
    )]
    Undecodable { what: &'static str, reason: String },
}

fn typed<M: Repeatable<Command: Serialize + DeserializeOwned>>(
    command: Command<Bytes>,
) -> Result<Command<M::Command>, InvalidRequest> {
    Ok(match command {
        Command::Open { ttl } => Command::Open { ttl },
        Command::Close { session } => Command::Close { session },
        Command::KeepAlive {
            session,
            acknowledged_below,
        } => Command::KeepAlive {
            session,
            acknowledged_below,
        },
        Command::Apply {
            session,
            seq,
            acknowledged_below,
            command,
        } => Command::Apply {
            session,
            seq,
            acknowledged_below,
            command: decode("command", &command)?,
        },
        Command::Plain(_) | Command::Advance { .. } | Command::Configure(_) => {
            return Err(InvalidRequest::NotPermitted);
        }
    })
}

fn decode<T: Serialize + DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, InvalidRequest> {
    let decoded = catch_unwind(|| encoding::decode_untrusted(bytes).map_err(|error| error.to_string()));
    let decoded = decoded.unwrap_or_else(|_told| Err("the `Deserialize` implementation panicked".to_owned()));
    decoded.map_err(|reason| InvalidRequest::Undecodable { what, reason })
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "after all other errors a command is never applied"
)]
async fn propose<M: Repeatable>(
    node: &Replica<Sessions<M>>,
    command: Command<M::Command>,
    deadline: Instant,
) -> Answer {
    match node.propose_until(command, deadline).await {
        Ok(Reply::Applied(response)) => Answer::Reply(match M::encode_response(&response) {
            Ok(response) => Reply::Applied(response),
            Err(_) => Reply::Refused(Refusal::ResponseNotKept),
        }),
        Ok(Reply::Opened(session)) => Answer::Reply(Reply::Opened(session)),
        Ok(Reply::Done) => Answer::Reply(Reply::Done),
        Ok(Reply::Refused(refusal)) => Answer::Reply(Reply::Refused(refusal)),
        Err(ProposeError::Unknown | ProposeError::Stopped(_)) => Answer::Unknown,
        Err(ProposeError::Rejected(rejection)) => rejected(rejection),
        Err(error) if error.is_retryable() => Answer::Later(error.to_string()),
        Err(error) => Answer::Never(error.to_string()),
    }
}

async fn ask<M: Repeatable<Answer: Serialize>>(
    node: &Replica<Sessions<M>>,
    query: M::Query,
    consistency: Consistency,
    start_by: Instant,
    finish_by: Instant,
) -> Answer {
    let claim = StartClaim::default();
    let withdrawn = async {
        let reason = reason_to_withdraw(node, start_by).await;
        claim.try_take().then_some(reason)
    };
    let outcome = tokio::select! {
        biased;
        outcome = node.ask(query, consistency, Some(finish_by), Some(claim.clone())) => outcome,
        Some(reason) = withdrawn => return Answer::Later(reason),
    };
    match outcome {
        Ok(answer) => encoded(&answer),
        Err(ReadError::Rejected(rejection)) => rejected(rejection),
        Err(error @ (ReadError::TimedOut | ReadError::Interrupted | ReadError::Stopped(_))) => {
            Answer::Later(error.to_string())
        }
        Err(error @ ReadError::Panicked) => Answer::Never(error.to_string()),
    }
}

/// Waits until a query that has not started should move to another member.
async fn reason_to_withdraw<M: Repeatable>(node: &Replica<Sessions<M>>, start_by: Instant) -> String {
    while Instant::now() < start_by {
        tokio::time::sleep_until(start_by.min(Instant::now() + LOOK_EVERY)).await;
        if let Some(pause) = node.pause() {
            return format!("the member {}", pause.describe());
        }
    }
    if node.shared.status.borrow().leader.is_none() {
        Rejection::NoLeader.to_string()
    } else {
        "the read timed out before it started; the member is busy or cannot reach a quorum".to_owned()
    }
}

fn encoded(answer: &impl Serialize) -> Answer {
    match super::encode(answer) {
        Ok(answer) => Answer::Reply(Reply::Applied(answer)),
        Err(error) => Answer::Never(format!("failed to encode the response: {error}")),
    }
}

fn rejected(rejection: Rejection) -> Answer {
    match is_retryable(rejection) || matches!(rejection, Rejection::Witness | Rejection::Removed) {
        true => Answer::Later(rejection.to_string()),
        false => Answer::Never(rejection.to_string()),
    }
}

const LOOK_EVERY: Duration = Duration::from_millis(10);
