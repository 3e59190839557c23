//! Answers recovery requests on the peer port.
//!
//! Anyone who can connect as a peer may read a report. Everything that changes a member needs evidence that the
//! receiver fetches itself, from its own data directory or from an address that it already knows:
//!
//! - An instruction or a command needs a *voucher*, which is a file in a member's data directory.
//! - A request to join needs a process at that address which an instruction has told to rejoin this cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::codec::{DecodeError, Frame};
use quorate_node::recovery::inspect::InspectError;
use quorate_node::recovery::wire::{Request, Response, Token};
use quorate_node::recovery::{Duty, InstructionError, NotAdmitted, Readmission};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::node::Access;
use super::{Gate, Role};
use crate::recovery::voucher::{self, INSTRUCTION};
use crate::recovery::{Activity, CALL_TIMEOUT, Instruction, MemberReport};
use crate::storage::StorageError;
use crate::tls::Security;
use crate::transport::recovery::{CallError, call};

/// The reason why a request is refused.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("invalid request: {0}")]
    Invalid(#[from] DecodeError),
    #[error("the request is not authorized: the member's data directory has no voucher for it")]
    NoVoucher,
    #[error("{0} is not the peer address of any member that this member knows")]
    UnknownAddress(String),
    #[error(
        "{0} is not a member of its cluster; run the recovery on its machine, or first add that address to its \
         members file or as a learner"
    )]
    NotMember(String),
    #[error("the member is starting, stopping or reading its data")]
    Busy,
    #[error("failed to verify the request with the member at {0}: {1}")]
    Callback(String, CallError),
    #[error("the instruction is meant for another member")]
    Misaddressed,
    #[error("the member is starting, or is waiting to join a cluster")]
    NoNode,
    #[error("the member is not waiting to rejoin a cluster")]
    NoApplicant,
    #[error("the member does not support this request")]
    Unsupported,
    #[error("the member's disk is not responding")]
    DiskHangs,
    #[error("the request was interrupted")]
    Interrupted,
    #[error("{0}")]
    Application(String),
    #[error(transparent)]
    NotAdmitted(#[from] NotAdmitted),
    #[error(transparent)]
    Instruction(#[from] InstructionError),
    #[error(transparent)]
    Inspect(#[from] InspectError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Gate {
    /// Answers an encoded [`Request`]. The caller limits the time and the number of concurrent requests.
    pub(crate) async fn answer(&self, request: Bytes, security: Option<Arc<Security>>) -> Frame {
        let runtime = self
            .running_node()
            .map_or_else(Handle::current, |node| node.runtime.clone());
        let gate = self.clone();
        // The set aborts the task if the caller gives up.
        let mut task = JoinSet::new();
        task.spawn_on(
            async move { gate.handle(&request, security.as_deref()).await },
            &runtime,
        );
        let result = task
            .join_next()
            .await
            .and_then(Result::ok)
            .unwrap_or(Err(Refused::Interrupted));
        Frame::Response(
            result
                .unwrap_or_else(|error| Response::Refused(error.to_string()))
                .encode(),
        )
    }

    async fn handle(&self, request: &[u8], security: Option<&Security>) -> Result<Response, Refused> {
        match Request::decode(request)? {
            Request::Report => Ok(Response::Report(Box::new(self.prompt_report().await?))),
            Request::Instruct { name, address, token } => {
                let order = self.fetch_order(&name, address, token, security).await?;
                self.follow(&name, order).await?;
                Ok(Response::Done(Bytes::new()))
            }
            Request::Redeem(token) => self.redeem_order(token).await,
            Request::Query(topic, payload) => self.call_handler(Access::PeerPort, topic, payload).await,
            Request::Command(topic, token) => {
                let payload = self.redeem(topic.clone(), token).await?;
                self.call_handler(Access::DataDirectory, topic, payload).await
            }
            Request::Join(address) => self.readmit(address, security).await,
            Request::Applicant => {
                let is_rejoining = matches!(self.duty(), Duty::Rejoin(_));
                let applicant = self.0.applicant.lock().clone().filter(|_| is_rejoining);
                applicant.map(Response::Applicant).ok_or(Refused::NoApplicant)
            }
        }
    }

    /// Answers before the caller's timeout. A longer read continues, and its result is cached for the next request.
    async fn prompt_report(&self) -> Result<MemberReport, Refused> {
        match timeout(CALL_TIMEOUT / 2, self.report()).await {
            Ok(report) => Ok(report?),
            // A member that stayed busy forever would prevent every recovery.
            Err(_elapsed) if self.0.locked_at.lock().elapsed() > LONGEST_READ => Err(Refused::DiskHangs),
            Err(_elapsed) => Ok(self.report_without_data(Activity::Busy)),
        }
    }

    async fn redeem(&self, topic: String, token: Token) -> Result<Bytes, Refused> {
        let data_dir = self.data_dir();
        let contents = self
            .with_state(move |_| voucher::redeem(&data_dir, &topic, token))
            .await?;
        contents.ok_or(Refused::NoVoucher)
    }

    async fn redeem_order(&self, token: Token) -> Result<Response, Refused> {
        Ok(Response::decode(
            &self.redeem(INSTRUCTION.to_owned(), token).await?,
        )?)
    }

    async fn fetch_order(
        &self,
        sender: &str,
        claimed: String,
        token: Token,
        security: Option<&Security>,
    ) -> Result<Response, Refused> {
        if sender == self.0.name {
            return self.redeem_order(token).await;
        }
        let report = self.prompt_report().await?;
        // Such a report lists the initial members, which may have been removed.
        if !report.is_managed && report.activity == Activity::Busy {
            return Err(Refused::Busy);
        }
        let address = report
            .address_of_sender(&self.configured_peers(), sender, &claimed)
            .map(str::to_owned);
        let address = address.ok_or(Refused::NotMember(claimed))?;
        let order = call(&address, security, &Request::Redeem(token), CALL_TIMEOUT).await;
        order.map_err(|error| Refused::Callback(address, error))
    }

    async fn follow(&self, sender: &str, order: Response) -> Result<(), Refused> {
        let Response::Order(recipient, instruction, attachment) = order else {
            return Err(Refused::NoVoucher);
        };
        if recipient != self.0.name {
            return Err(Refused::Misaddressed);
        }
        if let Instruction::Switchover(cluster, site) = instruction {
            let node = self.running_node().filter(|node| node.cluster == cluster);
            *node.ok_or(Refused::NoNode)?.switchover.lock() = Some(site);
            return Ok(());
        }

        let sender = sender.to_owned();
        let followed = self.with_state(move |state| {
            let before = state.participant.duty();
            state.participant.on_order(instruction, &attachment.request)?;
            if state.participant.duty() != before {
                state.build_context = attachment.build_context;
                state.was_instructed = true;
                state.idle_under = None;
                if before == Duty::Run {
                    tracing::info!("an operator has started a recovery on the machine of member {sender:?}");
                }
            }
            Ok(())
        });
        followed.await?
    }

    async fn call_handler(&self, access: Access, topic: String, payload: Bytes) -> Result<Response, Refused> {
        let node = self.running_node().ok_or(Refused::NoNode)?;
        let handler = node
            .handlers
            .lock()
            .get(&(access, topic))
            .cloned()
            .ok_or(Refused::Unsupported)?;
        handler(payload)
            .await
            .map(Response::Done)
            .map_err(Refused::Application)
    }

    async fn readmit(&self, address: String, security: Option<&Security>) -> Result<Response, Refused> {
        let node = self.running_node().ok_or(Refused::NoNode)?;
        let Role::Unmanaged(configured) = &self.0.role else {
            return Err(Refused::Unsupported);
        };
        if !self.prompt_report().await?.knows_address(configured, &address) {
            return Err(Refused::UnknownAddress(address));
        }

        // Read before the callback. A delayed answer from an earlier run of the applicant then cannot replace a later ID,
        // because the proposal applies only to this configuration.
        let status = node.status();
        let applicant = match call(&address, security, &Request::Applicant, CALL_TIMEOUT).await {
            Ok(Response::Applicant(applicant)) => applicant,
            Ok(_) => return Err(Refused::Callback(address, CallError::Unexpected)),
            Err(error) => return Err(Refused::Callback(address, error)),
        };
        match applicant.decide(&address, node.cluster, &status)? {
            Readmission::Admitted => Ok(Response::Admitted(Box::new(
                status.configuration.as_ref().clone(),
            ))),
            Readmission::Propose(target) => {
                tracing::info!(%address, "adding member {:?}, which is rejoining after a recovery", applicant.name);
                node.control
                    .upgrade()
                    .ok_or(Refused::NoNode)?
                    .propose_members(target, &status);
                Err(NotAdmitted::ChangeInProgress.into())
            }
        }
    }
}

const LONGEST_READ: Duration = Duration::from_secs(120);
