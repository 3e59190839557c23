//! The handle of a session on a member of the cluster.
//!
//! The handle renews its session. If the session expires all the same, because the process was paused or cut off, the
//! handle goes on with a new one. Dropping the last handle closes the session if the node can, otherwise it expires.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::Rejection;
use tokio::time::{self, Instant};

use super::Sessions;
use super::command::{Command, SessionId};
use super::retrying::{Attempt, GaveUp, Link, Miss, Retrying};
use super::table::TimeToLive;
use crate::blocking::in_runtime;
use crate::driver::Failure;
use crate::error::{OpenError, SessionError, Stopped};
use crate::machine::{Repeatable, TooNew};
use crate::replica::{Replica, is_retryable};
use crate::threads::NoResponse;

/// A member's handle for commands that are repeated until their outcome is known, and applied once.
///
/// It is cheap to clone, and works as long as its node runs. If its session expires during a pause of the process,
/// each command whose outcome was open then fails with [`SessionError::Ended`] or [`SessionError::Unknown`]. All
/// others go on in a new session.
#[derive(derive_more::Debug)]
#[debug("Session {{ id: {:?}, ttl: {:?}, .. }}", self.id(), self.session.ttl)]
pub struct Session<M: Repeatable> {
    session: Arc<Retrying<Member<M>>>,
}

impl<M: Repeatable> Replica<Sessions<M>> {
    /// Opens a session that expires after [`DEFAULT_TTL`] without contact.
    ///
    /// # Errors
    /// If there are too many sessions, no majority was reached in time, or the node stopped.
    pub async fn open_session(&self) -> Result<Session<M>, OpenError> {
        self.open_session_for(TimeToLive::new(DEFAULT_TTL)).await
    }

    /// As [`Self::open_session`], with the caller's own time to live.
    ///
    /// # Errors
    /// As [`Self::open_session`].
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
    /// The id of the present session in the log. It changes when an expired session is replaced.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.session.id()
    }

    /// Proposes a command, and repeats it until its outcome is known. It is applied at most once.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub async fn propose(&self, command: M::Command) -> Result<M::Response, SessionError> {
        let deadline = Instant::now() + self.session.link.0.shared.request_timeout;
        self.propose_until(command, deadline).await
    }

    /// As [`Self::propose`], with the caller's own deadline.
    ///
    /// # Errors
    /// As [`Self::propose`].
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

/// The time after which a session without contact expires, unless its client chooses another: 30 seconds.
pub const DEFAULT_TTL: Duration = Duration::from_secs(30);
