//! Session handles for proposing commands from within a cluster member.
//!
//! A handle keeps its session alive automatically. If the session expires anyway, because the process was
//! suspended or partitioned, the handle opens a new session. Dropping the last handle closes the session. If
//! the close request fails, the session expires after its TTL.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::driver::Failure;
use quorate_raft::Rejection;
use tokio::time::{self, Instant};

use super::Sessions;
use super::command::{Command, SessionId};
use super::retrying::{Attempt, GaveUp, Link, Miss, Retrying};
use super::table::TimeToLive;
use crate::blocking::in_runtime;
use crate::error::{OpenError, SessionError, Stopped};
use crate::machine::{Repeatable, TooNew};
use crate::replica::{Replica, is_retryable};
use crate::threads::NoResponse;

/// A session handle that retries commands automatically and ensures that each command is applied at most
/// once.
///
/// Handles are cheap to clone and remain usable for as long as the node runs. If the session expires while
/// the process is suspended, in-flight commands with an unknown outcome fail with [`SessionError::Ended`] or
/// [`SessionError::Unknown`]. All other commands continue in a new session.
#[derive(derive_more::Debug)]
#[debug("Session {{ id: {:?}, ttl: {:?}, .. }}", self.id(), self.session.ttl)]
pub struct Session<M: Repeatable> {
    session: Arc<Retrying<Member<M>>>,
}

impl<M: Repeatable> Replica<Sessions<M>> {
    /// Opens a session with a TTL of [`DEFAULT_TTL`].
    ///
    /// # Errors
    /// Returns an error if the session limit has been reached, a quorum cannot be reached before the request
    /// times out, or the node has stopped.
    pub async fn open_session(&self) -> Result<Session<M>, OpenError> {
        self.open_session_for(TimeToLive::new(DEFAULT_TTL)).await
    }

    /// Like [`Self::open_session`], but with an explicit TTL.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::open_session`].
    pub async fn open_session_for(&self, ttl: TimeToLive) -> Result<Session<M>, OpenError> {
        let deadline = Instant::now() + self.shared.request_timeout;
        match Retrying::open(Member(self.clone()), ttl, deadline).await {
            Ok(session) => Ok(Session { session }),
            Err(GaveUp::Refused(refusal)) => Err(OpenError::Refused(refusal)),
            Err(GaveUp::Link(MemberError::Rejected(rejection))) => Err(OpenError::Rejected(rejection)),
            Err(GaveUp::Link(MemberError::Stopped(stopped))) => Err(OpenError::Stopped(stopped)),
            Err(_) => Err(OpenError::TimedOut),
        }
    }
}

impl<M: Repeatable> Session<M> {
    /// Returns the current session ID. The ID changes when the handle replaces an expired session.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.session.id()
    }

    /// Proposes a command, retrying until the outcome is known or the request times out. The command is
    /// applied at most once.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub async fn propose(&self, command: M::Command) -> Result<M::Response, SessionError> {
        let deadline = Instant::now() + self.session.link.0.shared.request_timeout;
        self.propose_until(command, deadline).await
    }

    /// Like [`Self::propose`], but with an explicit deadline.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::propose`].
    pub async fn propose_until(
        &self,
        command: M::Command,
        deadline: Instant,
    ) -> Result<M::Response, SessionError> {
        let (command, begun) = (M::encode(command)?, Instant::now());
        let outcome = self.session.propose(command, deadline).await;
        if let Some(metrics) = &self.session.link.0.shared.metrics {
            metrics.proposed(begun, &outcome);
        }
        outcome.map_err(|gave_up| match gave_up {
            GaveUp::Link(MemberError::Rejected(rejection)) => SessionError::Rejected(rejection),
            GaveUp::Link(MemberError::Stopped(stopped)) => SessionError::Stopped(stopped),
            GaveUp::Link(MemberError::TooNew(reason)) => SessionError::TooNew(reason),
            GaveUp::Refused(refusal) => SessionError::Refused(refusal),
            GaveUp::Overloaded => SessionError::Rejected(Rejection::Overloaded),
            GaveUp::NotOpened => SessionError::Rejected(Rejection::NoLeader),
            GaveUp::ResponseLost => SessionError::ResponseLost,
            GaveUp::Ended => SessionError::Ended,
            GaveUp::Unknown => SessionError::Unknown,
        })
    }
}

/// The link through a node of this process.
struct Member<M: Repeatable>(Replica<Sessions<M>>);

enum MemberError {
    Rejected(Rejection),
    TooNew(TooNew),
    Stopped(Stopped),
}

impl<M: Repeatable> Link for Member<M> {
    type Response = M::Response;
    type Error = MemberError;

    fn attempt(
        &self,
        command: Command<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Attempt<Self>> + Send + use<M> {
        let proposed = self.0.begin_proposal(command.encode());
        // Weak, so that a renewal does not keep the node running.
        let node = Arc::downgrade(&self.0.shared);
        async move {
            let outcome = in_runtime(|| time::timeout(timeout, proposed)).await;
            let failure = match outcome.map_err(|_elapsed| Miss::TimedOut)? {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            let miss = |may_pass| if may_pass { Miss::Later } else { Miss::Never };
            Err(match failure {
                NoResponse::TooNew(reason) => miss(reason.may_pass_soon())(MemberError::TooNew(reason)),
                NoResponse::Failed(Failure::Rejected(why)) => {
                    miss(is_retryable(why))(MemberError::Rejected(why))
                }
                NoResponse::Failed(Failure::Unknown) => Miss::Unknown,
                NoResponse::Failed(Failure::Stopped) => match node.upgrade() {
                    Some(shared) => Miss::Broken(MemberError::Stopped(Replica { shared }.stopped().await)),
                    None => Miss::Unknown,
                },
            })
        }
    }

    fn send_and_forget(&self, command: Command<Bytes>) {
        drop(self.0.shared.inbox.propose(command.encode()));
    }

    async fn pause(&self, longest: Duration) {
        let mut status = self.0.watch_status();
        let leader = status.borrow_and_update().leader;
        // The result is ignored: however the wait ends, even by the node stopping, another attempt follows.
        let _ =
            in_runtime(|| time::timeout(longest, status.wait_for(|status| status.leader != leader))).await;
    }
}

impl<M: Repeatable> Clone for Session<M> {
    fn clone(&self) -> Self {
        Self {
            session: Arc::clone(&self.session),
        }
    }
}

/// The default session TTL (30 seconds). A session expires if it is not used or renewed within its TTL.
pub const DEFAULT_TTL: Duration = Duration::from_secs(30);
