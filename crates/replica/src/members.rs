//! Membership changes in a running cluster.
//!
//! - You can request a membership change on any node. Followers forward the request to the leader.
//! - A change starts when its target membership is committed. It then proceeds automatically, even across
//!   leader failovers. New members first catch up as learners, and the cluster then switches to the new
//!   voting members through joint consensus (Raft thesis §4.3).
//! - While new members are catching up, a later change can supersede the pending change, for example to
//!   cancel the addition of a member.
//! - A node in a [managed](crate::managed) cluster rejects changes that conflict with its declared member
//!   list.
//!
//! To monitor the progress of a change, call [`Status::reconfiguration`] on the status from
//! [`Replica::watch_status`].

use std::sync::Arc;

pub use quorate_node::codec::MemberContext;
use quorate_node::driver::{DriverInput, Failure};
pub use quorate_raft::{
    ChangeStage, Configuration, ConfigurationError, MemberInfo, MemberKind, Precondition, Priority,
    Reconfiguration, Target,
};
use quorate_raft::{NodeId, Rejection, Status};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::blocking::in_runtime;
use crate::error::ReconfigureError;
use crate::machine::Machine;
use crate::replica::{Replica, Retry, is_retryable};
use crate::threads::Operator;

type Ended = oneshot::Receiver<Result<(), Failure>>;

/// A handle to a membership change that has started. Dropping the handle does not cancel the change.
#[derive(Debug)]
pub struct Reconfiguring<M: Machine> {
    replica: Replica<M>,
    state: State,
}

#[derive(Debug)]
enum State {
    Done,
    /// A change to `target` is under way: this one, or somebody else's with the same target.
    UnderWay {
        target: Box<Target>,
        ended: Ended,
    },
}

impl<M: Machine> Reconfiguring<M> {
    /// Waits for the membership change to complete.
    ///
    /// # Errors
    /// Returns an error if another membership change supersedes this change, or if the node stops.
    pub async fn done(self) -> Result<(), ReconfigureError> {
        let (target, ended) = match self.state {
            State::Done => return Ok(()),
            State::UnderWay { target, ended } => (target, ended),
        };
        match self.replica.operation(ended.await).await {
            Err(ReconfigureError::Rejected(rejection)) if was_not_begun(rejection) => {
                self.replica.others_change(&target).await
            }
            outcome => outcome,
        }
    }
}

impl<M: Machine> Replica<M> {
    /// Changes the membership to `target` and waits for the change to complete. There is no timeout for new
    /// members to catch up.
    ///
    /// # Errors
    /// See [`ReconfigureError`].
    pub async fn reconfigure(
        &self,
        target: Target,
        precondition: Precondition,
    ) -> Result<(), ReconfigureError> {
        let begun = self.begin_reconfigure(target, precondition).await?;
        begun.done().await
    }

    /// Starts changing the membership to `target`, without waiting for the change to complete. You can start
    /// the new members after this method returns.
    ///
    /// # Errors
    /// See [`ReconfigureError`].
    pub async fn begin_reconfigure(
        &self,
        target: Target,
        precondition: Precondition,
    ) -> Result<Reconfiguring<M>, ReconfigureError> {
        let mut retry = Retry::new(self, Instant::now() + self.shared.request_timeout);
        loop {
            match self.attempt(target.clone(), precondition.clone()).await {
                Err(ReconfigureError::Rejected(rejection))
                    if is_retryable(rejection) && retry.wait().await => {}
                outcome => return outcome,
            }
        }
    }

    /// Starts a membership change, calling `change` to compute the target from the current membership. If the
    /// membership changes concurrently, `change` is called again with the updated membership.
    ///
    /// # Errors
    /// Returns a [`ReconfigureError`], or any error that `change` returns.
    pub async fn change_members<E: From<ReconfigureError>>(
        &self,
        change: impl Fn(&Configuration) -> Result<Target, E>,
    ) -> Result<Reconfiguring<M>, E> {
        let mut retry = Retry::new(self, Instant::now() + self.shared.request_timeout);
        loop {
            let members = self.status().await.map_err(ReconfigureError::from)?.configuration;
            let target = change(&members)?;
            let precondition = Precondition::Current(Box::new(members.as_ref().clone()));
            match self.attempt(target, precondition).await {
                // Another change was faster, or this node has not heard of it yet: look at the members again.
                Err(ReconfigureError::Rejected(rejection))
                    if was_not_begun(rejection) && retry.wait().await => {}
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Adds `node` to the cluster if necessary and makes it a voting member after it has caught up with the
    /// leader.
    ///
    /// This method waits for the promotion without a timeout. If the new node is never started, call
    /// [`Self::remove`] to cancel the change.
    ///
    /// # Errors
    /// See [`ReconfigureError`].
    pub async fn add_voter(&self, node: NodeId, info: MemberInfo) -> Result<(), ReconfigureError> {
        let add = |members: &Configuration| {
            Ok::<_, ReconfigureError>(Target::of(members).with_voter(node, info.clone())?)
        };
        self.change_members(add).await?.done().await
    }

    /// Adds `node` as a learner (a non-voting member). The learner is not promoted automatically.
    ///
    /// # Errors
    /// See [`ReconfigureError`].
    pub async fn add_learner(&self, node: NodeId, info: MemberInfo) -> Result<(), ReconfigureError> {
        let add = |members: &Configuration| {
            Ok::<_, ReconfigureError>(Target::of(members).with_learner(node, info.clone())?)
        };
        self.change_members(add).await?.done().await
    }

    /// Promotes a learner to a voting member after it has caught up with the leader.
    ///
    /// # Errors
    /// See [`ReconfigureError`].
    pub async fn promote(&self, node: NodeId) -> Result<(), ReconfigureError> {
        let promote = |members: &Configuration| -> Result<Target, ReconfigureError> {
            let info = info_of(members, node)?;
            Ok(Target::of(members).with_voter(node, info)?)
        };
        self.change_members(promote).await?.done().await
    }

    /// Permanently removes a member. The removed member's ID must not be reused.
    ///
    /// Removing a replacement member that is still catching up cancels the replacement, so the members that
    /// it would have replaced remain in the cluster.
    ///
    /// # Errors
    /// See [`ReconfigureError`].
    pub async fn remove(&self, node: NodeId) -> Result<(), ReconfigureError> {
        let remove = |members: &Configuration| -> Result<Target, ReconfigureError> {
            info_of(members, node)?;
            let target = match members.newcomers().contains(&node) && !members.is_joint() {
                true => with_leaving(members)?,
                false => Target::of(members),
            };
            Ok(target.without(node)?)
        };
        self.change_members(remove).await?.done().await
    }

    /// Atomically replaces the member `dead` with the node `new` after the new node has caught up with the
    /// leader. Like [`Self::add_voter`], this method waits without a timeout.
    ///
    /// # Errors
    /// See [`ReconfigureError`].
    pub async fn replace(&self, dead: NodeId, new: NodeId, info: MemberInfo) -> Result<(), ReconfigureError> {
        let replace = |members: &Configuration| -> Result<Target, ReconfigureError> {
            info_of(members, dead)?;
            Ok(Target::of(members).with_voter(new, info.clone())?.without(dead)?)
        };
        self.change_members(replace).await?.done().await
    }

    /// Sends one request, and waits until the change is refused, has begun or is complete.
    async fn attempt(
        &self,
        target: Target,
        precondition: Precondition,
    ) -> Result<Reconfiguring<M>, ReconfigureError> {
        self.check_against_list(&target, &precondition)?;
        let (sender, mut ended) = oneshot::channel();
        let mut status = self.watch_status();
        let deadline = Instant::now() + self.shared.request_timeout;
        self.shared.inbox.submit(DriverInput::Reconfigure {
            target: target.clone(),
            precondition,
            operator: Operator(sender),
        });
        tokio::select! {
            // If both are ready, the outcome says more than the status.
            biased;
            outcome = &mut ended => {
                self.operation(outcome).await?;
                Ok(Reconfiguring { replica: self.clone(), state: State::Done })
            }
            () = begun(&mut status, &target) => {
                let target = Box::new(target);
                Ok(Reconfiguring { replica: self.clone(), state: State::UnderWay { target, ended } })
            }
            () = in_runtime(|| sleep_until(deadline)) => Err(ReconfigureError::Unknown),
        }
    }

    /// Refuses a change that a managed cluster would undo.
    fn check_against_list(
        &self,
        target: &Target,
        precondition: &Precondition,
    ) -> Result<(), ReconfigureError> {
        let Some(list) = self.shared.list.get() else {
            return Ok(());
        };
        let current = Arc::clone(&self.shared.status.borrow().configuration);
        let members: &Configuration = match precondition {
            Precondition::Current(members) => members,
            Precondition::Any => &current,
        };
        list.get()
            .check_change(members, target)
            .map_err(ReconfigureError::Managed)
    }

    /// Waits for the end of a change to `target` that somebody else began.
    async fn others_change(&self, target: &Target) -> Result<(), ReconfigureError> {
        let mut status = self.watch_status();
        let has_ended = |status: &Arc<Status>| {
            // An uncommitted configuration may still be replaced.
            let is_committed = status.configuration_index <= status.commit_index;
            is_committed && status.configuration.pending() != Some(target)
        };
        let ended = status.wait_for(has_ended).await;
        match ended.map(|status| status.configuration.is_at(target)) {
            Ok(true) => Ok(()),
            // The change may have been completed, and then followed by another.
            Ok(false) => Err(ReconfigureError::Unknown),
            Err(_stopped) => Err(self.stopped().await.into()),
        }
    }

    async fn operation(
        &self,
        outcome: Result<Result<(), Failure>, oneshot::error::RecvError>,
    ) -> Result<(), ReconfigureError> {
        Err(match outcome {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(Failure::Rejected(rejection))) => ReconfigureError::Rejected(rejection),
            Ok(Err(Failure::Unknown)) => ReconfigureError::Unknown,
            Ok(Err(Failure::Stopped)) | Err(_) => self.stopped().await.into(),
        })
    }
}

/// True if the change was not begun by this request. Somebody else may still have begun the same change.
fn was_not_begun(rejection: Rejection) -> bool {
    is_retryable(rejection) || rejection == Rejection::PreconditionFailed
}

/// Waits until a committed configuration shows that the change to `target` has begun or is complete. Waits forever if
/// the node stops first.
async fn begun(status: &mut watch::Receiver<Arc<Status>>, target: &Target) {
    let is_begun = |status: &Arc<Status>| {
        let members = &status.configuration;
        let is_wanted = members.pending() == Some(target) || members.is_at(target);
        is_wanted && status.configuration_index <= status.commit_index
    };
    if status.wait_for(is_begun).await.is_err() {
        std::future::pending().await
    }
}

fn info_of(members: &Configuration, node: NodeId) -> Result<MemberInfo, ReconfigureError> {
    match members.is_member(node) {
        true => Ok(members.info(node)),
        false => Err(ReconfigureError::NotAMember(node)),
    }
}

/// The target of `members`, plus the voters that are to leave.
fn with_leaving(members: &Configuration) -> Result<Target, ConfigurationError> {
    let target = Target::of(members);
    let is_named = |node: &NodeId| target.voters().contains(node) || target.learners().contains(node);
    let leaving: Vec<NodeId> = members
        .voters()
        .iter()
        .copied()
        .filter(|node| !is_named(node))
        .collect();
    leaving
        .into_iter()
        .try_fold(target, |target, node| target.with_voter(node, members.info(node)))
}
