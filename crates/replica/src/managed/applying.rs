//! The wait of a process without usable data: it runs an [`Applicant`] until that has a place.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::{Applicant, Former, Place, ROUND, Step, Wait};
use quorate_raft::NodeId;
use tokio::sync::watch;

use super::aside::Directory;
use super::{Fate, Managed, blocking};
use crate::config::{Config, Start};
use crate::error::StartError;
use crate::threads::random;
use crate::transport::{self, Asker};

/// The end of a wait.
#[doc(hidden)]
#[derive(Debug)]
pub enum Entrance {
    /// Try the directory again: other members may have come that can repair it.
    Retry,
    /// Start in the directory, which is empty now.
    Place(Place, Start),
    /// Make a cluster of one member from old data, and pass it to [`Managed::adopt`].
    Recover(Recovering),
}

/// The paths of a recovery.
#[doc(hidden)]
#[derive(Debug)]
pub struct Recovering {
    /// The directory with the old data.
    pub from: PathBuf,
    /// A path for a backup of it.
    pub backup: PathBuf,
    /// The path for the new data directory.
    pub into: PathBuf,
}

impl Managed {
    /// Listens on the peer port of `config`, and waits until this process has a place.
    #[doc(hidden)]
    pub async fn apply(&self, config: &Config) -> Result<Entrance, StartError> {
        let directory = Directory(config.data_dir.clone());
        let step = self.wait(config, &directory).await;
        *self.shared.waiting.lock() = None;
        let step = step?;
        let entered = blocking(move || {
            Ok(match step {
                Step::Begin(place) => Entrance::Place(place, Start::Bootstrap),
                Step::Join(place) => {
                    directory.set_aside()?;
                    Entrance::Place(place, Start::Join)
                }
                Step::Recover => {
                    directory.set_aside()?;
                    let (from, scratch) = (directory.newest().unwrap_or_default(), directory.scratch()?);
                    let (backup, into) = (scratch.join("backup"), scratch.join("data"));
                    tracing::warn!(from = %from.display(), "begins a new cluster from its data, as the survivor");
                    Entrance::Recover(Recovering { from, backup, into })
                }
                Step::Wait(_) | Step::Withdraw => Entrance::Retry,
            })
        });
        let entrance: Result<_, StartError> = entered.await;
        *self.shared.fate.lock() = None;
        *self.shared.is_placed.lock() = matches!(entrance, Ok(Entrance::Place(..)));
        entrance
    }

    /// Makes the result of a recovery the data of this member.
    #[doc(hidden)]
    pub async fn adopt(&self, data_dir: PathBuf, recovering: Recovering) -> Result<(), StartError> {
        Ok(blocking(move || Directory(data_dir).adopt(&recovering.into)).await?)
    }

    async fn wait(&self, config: &Config, directory: &Directory) -> Result<Step, StartError> {
        let (shared, begun) = (&self.shared, Instant::now());
        let former = match directory.former() {
            Former::Nothing if config.start == Start::Join => Former::Unknown,
            former @ (Former::Nothing | Former::Unknown | Former::Cluster(_)) => former,
        };
        // 0 means "none" in etcd's messages.
        let draw = || random().map(|id| Applicant::new(&shared.name, NodeId(id.max(1)), former));
        let (mut applicant, asker) = (draw()?, Asker::new(config.tls.clone()));
        let standing = watch::Sender::new(applicant.standing(&shared.list.get()));
        let mut answering = transport::answer(transport::listen(config)?, &standing.subscribe())
            .map_err(StartError::System)?;
        let said = LogThrottle::once_in(Duration::from_secs(60));
        let step = loop {
            let wanted = shared.list.refreshed().await;
            let answers = asker.ask(applicant.questions(&wanted)).await;
            match applicant.decide(&wanted, &answers) {
                Step::Wait(wait) if self.is_retry_due(&wait, begun) => break Step::Wait(wait),
                Step::Wait(wait) => {
                    let text = format!("{} has no usable data, and waits: {wait}", shared.name);
                    if begun.elapsed() >= QUIET && said.is_due(text.clone(), Instant::now()) {
                        tracing::warn!("{text}");
                    }
                    *shared.waiting.lock() = Some(Arc::from(text));
                }
                Step::Withdraw => applicant = draw()?,
                step @ (Step::Begin(_) | Step::Join(_) | Step::Recover) => break step,
            }
            standing.send_replace(applicant.standing(&wanted));
            tokio::time::sleep(ROUND).await;
        };
        // The node needs the port next.
        answering.shutdown().await;
        Ok(step)
    }

    fn is_retry_due(&self, wait: &Wait, begun: Instant) -> bool {
        *self.shared.fate.lock() == Some(Fate::Damaged)
            && *wait != Wait::ForLeader
            && begun.elapsed() >= RETRY
    }
}

/// The time for which a wait is not worth a line in the log.
const QUIET: Duration = Duration::from_secs(3);
/// The interval at which a damaged directory is opened again while no leader can replace it.
const RETRY: Duration = Duration::from_secs(60);
