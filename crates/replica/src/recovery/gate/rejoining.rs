//! Starts the nodes of an unmanaged member. If a recovery has told it to rejoin, the process first asks the cluster to
//! add it with a new member ID. [`Applicant`] makes the decisions on both sides.
//!
//! The fence stays in place until the new node has stored its membership. A restart before then returns here, so the
//! member never bootstraps a cluster from its settings.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use quorate_connections::LogThrottle;
use quorate_node::managed::{Assignment, ROUND};
use quorate_node::recovery::wire::{Request, Response};
use quorate_node::recovery::{Applicant, Duty};
use quorate_node::succession::Invitation;
use quorate_node::timeouts::LOG_PERIOD;
use quorate_raft::{Configuration, MemberKind, NodeId};
use tokio::task::JoinSet;

use super::Gate;
use crate::config::Start;
use crate::managed::{UnmanagedLauncher, blocking, random_member_id};
use crate::recovery::{CALLBACK_TIMEOUT, Data, MemberReport, Rejoin};
use crate::tls::Security;
use crate::transport::recovery::{CallError, call};
use crate::{Config, PeerDialer, StartError};

impl Gate {
    /// Starts a node of an unmanaged member, as soon as no recovery prevents that.
    pub async fn run_unmanaged<L: UnmanagedLauncher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
    ) -> Result<L::Node, L::Error> {
        self.set_data_dir(data_dir);
        // Passing the gate would create the directory, but a first start that fails on a port must change nothing.
        if !data_dir.exists()
            && self.0.node.lock().is_none()
            && let Some(node) = launcher.decide_and_launch().await?
        {
            return Ok(node);
        }
        loop {
            if let Duty::Rejoin(rejoin) = self.pass(data_dir, launcher).await?.duty {
                let config = launcher.prepare().await?;
                let mut port = self.answer_on(&config)?;
                let assigned = self.rejoin(rejoin, &config).await;
                *self.0.applicant.lock() = None;
                *self.0.waiting.lock() = None;
                // Both hold the peer port, which the node needs.
                port.shutdown().await;
                drop(config);
                if let Some(assignment) = assigned? {
                    return launcher.launch(assignment.into_plan(Start::Join)).await;
                }
            } else if let Some(node) = launcher.decide_and_launch().await? {
                return Ok(node);
            }
        }
    }

    /// Makes the next node of this empty member join a recovered cluster.
    pub async fn accept(&self, invitation: Invitation) -> Result<(), StartError> {
        // A directory with a wrong path or without its identity must be reported, and not set aside.
        let data_dir = self.data_dir();
        blocking(move || crate::storage::inspect(&data_dir)).await?;
        Ok(self
            .with_state(|state| state.participant.on_invitation(invitation))
            .await??)
    }

    /// Returns `None` if the duty has changed.
    async fn rejoin(&self, rejoin: Rejoin, config: &Config) -> Result<Option<Assignment>, StartError> {
        let duty = Duty::Rejoin(rejoin.clone());
        self.note_idle(&duty).await?;
        // Unreadable data is no obstacle, because it is about to be set aside.
        let report = self.report().await.unwrap_or_default();
        if report.current().is_some_and(|data| rejoin.is_stored_in(data)) {
            self.with_state(|state| state.participant.on_joined()).await??;
            if self.duty() != duty {
                return Ok(None);
            }
        }

        let (applicant, address) = self.applicant(rejoin.clone(), &report).await?;
        *self.0.applicant.lock() = Some(applicant.clone());
        let message = format!(
            "member {:?} is waiting to rejoin cluster {}",
            self.0.name, rejoin.cluster
        );
        tracing::info!("{message}");
        *self.0.waiting.lock() = Some(message.into());

        let security = PeerDialer::of(config)?.security;
        let mut requests = JoinSet::new();
        for peer in rejoin.peers.into_iter().filter(|peer| *peer != address) {
            requests.spawn(apply_at(peer, address.clone(), applicant.node, security.clone()));
        }
        let members = loop {
            tokio::select! {
                Some(Ok(members)) = requests.join_next() => break members,
                result = self.idle_round(&duty) => result?,
            }
            if self.duty() != duty {
                return Ok(None);
            }
        };

        let accepted = self.with_state(move |state| {
            state.forget_data();
            // Another recovery may have selected the data, or another volume may have been mounted.
            let is_still_rejoining = state.participant.duty() == duty;
            is_still_rejoining.then(|| applicant.accept(members, &state.directory))
        });
        Ok(accepted.await?.transpose()?)
    }

    /// Returns the identity to apply with, and this member's peer address.
    async fn applicant(
        &self,
        rejoin: Rejoin,
        report: &MemberReport,
    ) -> Result<(Applicant, String), StartError> {
        let own = self.configured_peers().remove(&self.0.name);
        let own = own.ok_or_else(|| StartError::config("peers", "this member has no peer address"))?;
        let cluster = rejoin.cluster;
        let started_id = self
            .with_state(move |state| rejoin.started_id(&state.directory))
            .await?;
        let latest = report.current().or(report.data.values().next_back());
        let applicant = Applicant {
            name: self.0.name.clone(),
            cluster,
            node: started_id.map_or_else(random_member_id, Ok)?,
            is_learner: report.was_learner(),
            kind: if latest.is_some_and(Data::is_witness) {
                MemberKind::Witness
            } else {
                own.kind
            },
        };
        Ok((applicant, own.address))
    }
}

/// Asks the member at `peer` to add this process, until it reports a committed configuration that includes `node`.
async fn apply_at(
    peer: String,
    own_address: String,
    node: NodeId,
    security: Option<Arc<Security>>,
) -> Configuration {
    let request = Request::Join(own_address);
    let begun = Instant::now();
    let log_throttle = LogThrottle::once_in(LOG_PERIOD);
    loop {
        let error = match call(&peer, security.as_deref(), &request, CALLBACK_TIMEOUT).await {
            Ok(Response::Admitted(members)) if members.is_member(node) => return *members,
            Ok(_) => CallError::Unexpected,
            Err(error) => error,
        };
        // The first requests are always refused, because the change takes time.
        if begun.elapsed() > CALLBACK_TIMEOUT && log_throttle.is_due((), Instant::now()) {
            tracing::warn!(%error, "the member at {peer} has not added this member yet");
        }
        tokio::time::sleep(ROUND).await;
    }
}
