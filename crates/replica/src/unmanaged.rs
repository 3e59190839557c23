//! Runs the [`Startup`] of an unmanaged member with real peers and a real backup. The library and the server share it.
//!
//! The peers and the backup are asked at the same time, and the start continues as soon as the evidence suffices. It
//! never waits for a conflict to end, because an application may start all of its nodes on one thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::startup::{BackupEvidence, Conflict, PeerAnswer, Round, Start, Startup};
pub use quorate_node::startup::{Configured, Decision, Hold, Ids, StartPlan};
use quorate_node::succession::RestoreConflict;
use quorate_node::timeouts::HANDSHAKE;
use quorate_wal::{Disk, OsDisk};
use tokio::sync::oneshot;

use crate::archive::ArchiveConfig;
use crate::config::{Config, Plaintext};
pub use crate::transport::inquiry::INQUIRY_TIMEOUT;
use quorate_node::codec::Introduction;

use crate::transport::{InquiryError, block_on, inquiry};
use crate::{PeerCredentials, PeerDialer, StartError, cluster_id, storage};

/// The settings from which an unmanaged member decides how to start.
pub struct Unmanaged {
    /// The data directory, which may not exist yet.
    pub data_dir: PathBuf,
    /// The member's IDs according to its settings.
    pub ids: Ids,
    /// The name and the address of each other member in the settings.
    pub peers: Vec<(String, String)>,
    /// The peer TLS settings.
    pub credentials: PeerCredentials,
    /// As [`Config::plaintext_peers`].
    pub plaintext_peers: Plaintext,
    /// The continuous backup.
    pub archive: Option<ArchiveConfig>,
    /// How long to wait for each peer.
    pub peer_timeout: Duration,
}

/// The reason why an unmanaged member does not start.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The evidence contradicts the data directory.
    #[error(transparent)]
    Conflict(Conflict),
    /// The member is configured to join a cluster, and no peer has told it its ID.
    #[error(transparent)]
    Join(InquiryError),
    /// The directory or the certificates cannot be used.
    #[error(transparent)]
    Start(#[from] StartError),
}

impl Unmanaged {
    /// Decides whether the data directory may start, and as which member. Blocks, and changes nothing.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn decide(&self) -> Result<Decision, Refusal> {
        storage::examine(&self.data_dir).map_err(StartError::from)?;
        // Opening a missing directory would create it.
        if !self.data_dir.is_dir() {
            return self.decide_on(None);
        }
        let disk = OsDisk::open(&self.data_dir).map_err(|error| {
            StartError::from(storage::failed(&self.data_dir.display().to_string(), error))
        })?;
        self.decide_on(Some(&(Arc::new(disk) as _)))
    }

    fn decide_on(&self, disk: Option<&Arc<dyn Disk>>) -> Result<Decision, Refusal> {
        let mut startup = Startup::inspect(self.ids.clone(), disk)
            .map_err(|error| StartError::from(error.within(&self.data_dir.display().to_string())))?
            .expect("an unmanaged member has IDs in its settings");
        let backup = self.begin_backup_check(&mut startup)?;
        // The usual restart without a backup needs no network.
        if let Some(decision) = startup.decide(&Round::default()).map_err(Refusal::Conflict)? {
            return Ok(decision);
        }
        let dialer = PeerDialer::open(&self.credentials, self.plaintext_peers).map_err(StartError::from)?;
        block_on(self.gather_evidence(startup, &dialer, backup)).map_err(StartError::System)?
    }

    fn begin_backup_check(
        &self,
        startup: &mut Startup,
    ) -> Result<Option<oneshot::Receiver<BackupEvidence>>, StartError> {
        let Some(read_backup) = self.archive.clone().map(ArchiveConfig::into_reader) else {
            return Ok(None);
        };
        let Some(question) = startup.begin_backup_check() else {
            return Ok(None);
        };
        let (sender, receiver) = oneshot::channel();
        // The thread only reads, and is detached so that a peer with a leader ends the wait for it.
        std::thread::Builder::new()
            .name("backup".to_owned())
            .spawn(move || sender.send(question.ask(&read_backup)))
            .map_err(StartError::System)?;
        Ok(Some(receiver))
    }

    async fn gather_evidence(
        &self,
        mut startup: Startup,
        dialer: &PeerDialer,
        mut backup: Option<oneshot::Receiver<BackupEvidence>>,
    ) -> Result<Decision, Refusal> {
        let addresses = Vec::from_iter(self.peers.iter().map(|(_, address)| address.clone()));
        loop {
            let own_address = startup.address_to_ask_about().to_owned();
            let mut asking = inquiry::begin_asking(&addresses, &own_address, dialer, self.peer_timeout);
            let mut answers = vec![None; addresses.len()];
            let mut failure = InquiryError::Nobody;
            loop {
                let round = Round {
                    peers: self.peer_answers(&answers),
                    is_complete: asking.is_empty(),
                };
                match startup.decide(&round) {
                    Ok(Some(decision)) => return Ok(decision),
                    Ok(None) => {}
                    Err(Conflict::NotAdded) if answers.iter().any(Option::is_some) => {
                        let address = own_address;
                        return Err(Refusal::Join(InquiryError::NotExpected { address }));
                    }
                    Err(Conflict::NotAdded) => return Err(Refusal::Join(failure)),
                    Err(conflict) => return Err(Refusal::Conflict(conflict)),
                }

                tokio::select! {
                    Some(finished) = asking.join_next() => {
                        match finished.expect("the task is not aborted and does not panic") {
                            (peer, Ok(answer)) => answers[peer] = Some(answer),
                            (peer, Err(source)) => {
                                let member = addresses[peer].clone();
                                failure = InquiryError::Unreachable { member, source };
                            }
                        }
                    }
                    Some(evidence) = async { Some(backup.as_mut()?.await) } => {
                        backup = None;
                        startup.on_backup(evidence.unwrap_or_default());
                    }
                    else => break,
                }
            }
        }
    }

    fn peer_answers<'a>(&'a self, answers: &'a [Option<Introduction>]) -> Vec<PeerAnswer<'a>> {
        self.peers
            .iter()
            .zip(answers)
            .map(|((name, _), answer)| PeerAnswer::of_inquiry(name, answer.as_ref()))
            .collect()
    }
}

impl Config {
    /// Decides how an application's unmanaged node starts, on `disk` or else in its data directory.
    pub(crate) fn decide_start(&mut self, disk: Option<&Arc<dyn Disk>>) -> Result<(), StartError> {
        let is_first_start = match disk {
            Some(disk) => storage::identity::owner(disk.as_ref()).is_none(),
            None => !storage::is_used(&self.data_dir),
        };
        let is_bootstrap = is_first_start && self.start == Start::Bootstrap;
        // An application that binds the sockets of all its nodes first, and then starts one after another, has peers
        // that accept a connection without answering. A running node also waits only this long for objections to its
        // data.
        let peer_timeout = if is_bootstrap && self.listener.is_some() {
            self.election_timeout().min(HANDSHAKE)
        } else {
            HANDSHAKE
        };
        let unmanaged = self.as_unmanaged(peer_timeout);
        let decision = match disk {
            Some(_) => unmanaged.decide_on(disk),
            None => unmanaged.decide(),
        };
        let Decision::Start(plan) = decision.map_err(|refusal| self.explain(refusal))? else {
            unreachable!("only a member with derived IDs is invited");
        };
        assert_eq!(plan.node, self.node, "the application chooses the member ID");
        self.cluster = plan.cluster;
        self.startup_hold = plan.hold;

        if is_bootstrap && self.cluster == cluster_id::DEFAULT && self.peers.len() > 1 {
            tracing::info!(
                "bootstrapping with the default cluster ID 1; set a unique `Config::cluster_name` on new \
                 clusters so that a misconfigured peer address cannot connect members of different \
                 clusters"
            );
        }
        Ok(())
    }

    fn as_unmanaged(&self, peer_timeout: Duration) -> Unmanaged {
        let others = self.peers.iter().filter(|(node, _)| **node != self.node);
        Unmanaged {
            data_dir: self.data_dir.clone(),
            ids: Ids::Chosen(Configured {
                cluster: self.cluster,
                node: self.node,
                initial_members: self.peers.keys().copied().collect(),
                address: self.peers.get(&self.node).cloned().unwrap_or_default(),
                start: self.start,
            }),
            peers: others
                .map(|(_, address)| (address.clone(), address.clone()))
                .collect(),
            credentials: PeerCredentials::of(self),
            plaintext_peers: self.plaintext_peers,
            archive: self.archive.clone(),
            peer_timeout,
        }
    }

    fn explain(&self, refusal: Refusal) -> StartError {
        match refusal {
            Refusal::Conflict(Conflict::Restore(RestoreConflict::Running(address, cluster))) => {
                StartError::OtherCluster { address, cluster }
            }
            Refusal::Conflict(conflict) => StartError::Refused {
                directory: self.data_dir.clone(),
                conflict,
            },
            Refusal::Join(error) => StartError::config("peers", error),
            Refusal::Start(StartError::Storage(error)) => self.host.reword(error).into(),
            Refusal::Start(error) => error,
        }
    }
}
