//! Submits a query to the node, and retries it until it starts or its deadline passes.

use quorate_node::apply::Reading;
use quorate_node::driver::{DriverInput, Failure};
use quorate_raft::Rejection;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::blocking::in_runtime;
use crate::error::ReadError;
use crate::host::Host;
use crate::machine::Machine;
use crate::replica::{Consistency, Replica, Retry, is_retryable};
use crate::threads::{Answered, ApplyWork, Asker, NoAnswer, Read, StartClaim};

impl<M: Machine> Replica<M> {
    /// Runs a query. Only a local read may have no deadline. A caller that takes `claim` must drop the future.
    pub(crate) async fn ask(
        &self,
        mut query: M::Query,
        consistency: Consistency,
        deadline: Option<Instant>,
        claim: Option<StartClaim>,
    ) -> Result<M::Answer, ReadError> {
        match deadline {
            Some(deadline) => self.wait_for_schema_until(deadline).await?,
            None => self.wait_for_schema().await?,
        }
        if consistency == Consistency::Local {
            match deadline {
                Some(deadline) => in_runtime(|| timeout_at(deadline, self.wait_while_held()))
                    .await
                    .map_err(|_elapsed| ReadError::TimedOut)?,
                None => self.wait_while_held().await,
            }
        }
        let expiry = deadline.map(Instant::into_std);
        let has_expired = || expiry.is_some_and(|expiry| expiry <= std::time::Instant::now());
        let mut retry = None;
        loop {
            let receiver = self.begin_query(query, consistency, expiry, claim.clone());
            let received = match deadline {
                Some(deadline) => in_runtime(|| timeout_at(deadline, receiver)).await,
                None => Ok(receiver.await),
            };
            let (returned, failure) = match received.map_err(|_elapsed| ReadError::TimedOut)? {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(NoAnswer::Refused { query, failure })) => (query, failure),
                Ok(Err(NoAnswer::Panicked)) => return Err(ReadError::Panicked),
                Ok(Err(NoAnswer::Interrupted)) => return Err(ReadError::Interrupted),
                Ok(Err(NoAnswer::Overloaded)) => return Err(ReadError::Rejected(Rejection::Overloaded)),
                // The node can notice the deadline before the timer does.
                Err(_dropped) if has_expired() => return Err(ReadError::TimedOut),
                Err(_dropped) => return Err(self.stopped().await.into()),
            };
            let deadline = deadline.expect("only the core refuses reads, and local reads bypass it");
            let retry = retry.get_or_insert_with(|| Retry::new(self, deadline));
            self.wait_to_read_again(failure, retry).await?;
            query = returned;
        }
    }

    /// Keeps an application's local reads from seeing a state that the backup or a peer may contradict. The server
    /// needs local reads for its own diagnosis, and makes its clients wait instead.
    pub(crate) async fn wait_while_held(&self) {
        if self.is_held() && self.shared.host == Host::Library {
            // An error means that the node has stopped, which the read reports.
            let _ = self.shared.is_held.clone().wait_for(|is_held| !is_held).await;
        }
    }

    /// Submits a query once. A node that has stopped drops the query, which closes the channel.
    pub(crate) fn begin_query(
        &self,
        query: M::Query,
        consistency: Consistency,
        deadline: Option<std::time::Instant>,
        claim: Option<StartClaim>,
    ) -> oneshot::Receiver<Answered<M>> {
        let (responder, receiver) = Asker::new(deadline, claim);
        let reading = Reading { query, responder };
        let consistency = match consistency {
            Consistency::Linearizable => quorate_raft::Consistency::Linearizable,
            Consistency::Lease => quorate_raft::Consistency::Lease,
            Consistency::Local => {
                if deadline.is_some() {
                    // Callers that time out keep retrying while the apply thread is stuck.
                    self.shared
                        .apply
                        .prune(|work| matches!(work, ApplyWork::Local(read) if read.responder.has_left()));
                }
                let _ = self.shared.apply.push(ApplyWork::Local(reading));
                return receiver;
            }
        };
        let reader = Read::Query(reading);
        self.shared
            .inbox
            .submit(DriverInput::Read { reader, consistency });
        receiver
    }

    /// Waits until a read that has failed is due again. Returns its error if it is not to be repeated.
    pub(crate) async fn wait_to_read_again(
        &self,
        failure: Failure,
        retry: &mut Retry,
    ) -> Result<(), ReadError> {
        let error = match failure {
            Failure::Stopped => return Err(self.stopped().await.into()),
            Failure::Rejected(why) if !is_retryable(why) => return Err(ReadError::Rejected(why)),
            Failure::Rejected(why) => ReadError::Rejected(why),
            // A query changes nothing, so it may be repeated whatever became of it.
            Failure::Unknown => ReadError::TimedOut,
        };
        if retry.wait().await { Ok(()) } else { Err(error) }
    }
}
