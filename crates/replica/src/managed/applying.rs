//! The wait of a process without usable data: it runs an [`Applicant`] until that has a place.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::{Applicant, Former, Place, ROUND, Step, Wait};
use quorate_raft::NodeId;

use super::aside::Directory;
use super::restoring::{Restoring, follow_backup};
use super::{Fate, Managed, blocking};
use crate::config::{Config, Start};
use crate::error::StartError;
use crate::storage::predecessor::Predecessor;
use crate::threads::random;
use crate::transport::{self, Questioner, Waiting};

/// The end of a wait.
#[doc(hidden)]
pub enum Entrance {
    /// Try the directory again: other members may have come that can repair it, or data has appeared in it.
    Retry,
    /// Start in the directory, which is empty now.
    Place(Place, Start),
    /// Make a cluster of one member from old data, and then call [`Managed::end_recovery`].
    Recover(Recovering),
    /// Make a cluster of one member from the continuous backup, and then call [`Managed::end_restore`].
    Restore(Restoring),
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
    /// The cluster of the old data, whose continuous backup the new one may continue.
    pub predecessor: Option<Predecessor>,
}

impl Managed {
    /// Listens on the peer port of `config`, and waits until this process has a place.
    #[doc(hidden)]
    pub async fn apply(&self, config: &Config) -> Result<Entrance, StartError> {
        let directory = Directory(config.data_dir.clone());
        let is_survivor = *self.shared.fate.lock() == Some(Fate::Survivor);
        let entrance = match is_survivor {
            true => prepare_recovery(directory.clone()).await.map(Entrance::Recover),
            false => self.wait(config, &directory).await,
        };
        *self.shared.waiting.lock() = is_survivor.then(|| RECOVERS.into());
        *self.shared.fate.lock() = None;
        *self.shared.is_placed.lock() = matches!(entrance, Ok(Entrance::Place(..)));
        if let Ok(Entrance::Place(place, Start::Join)) = &entrance {
            let id = format!("{:016x}", place.node.0);
            tracing::info!(%id, "the cluster has given this member a new id; it votes once it has caught up");
            let examined = *self.shared.examined.lock();
            let is_examined = move |it: &Directory| examined.is_some() && !it.has_other_data(examined);
            blocking(move || match is_examined(&directory) {
                true => directory.set_aside(),
                false => Ok(()),
            })
            .await?;
        }
        entrance
    }

    /// Ends a recovery. The directory that was `restored` becomes this member's data. Without one, its work is deleted.
    #[doc(hidden)]
    pub async fn end_recovery(&self, data_dir: &Path, restored: Option<PathBuf>) -> Result<(), StartError> {
        let (directory, examined) = (Directory(data_dir.to_owned()), *self.shared.examined.lock());
        let ended = blocking(move || match restored {
            Some(_) if directory.has_other_data(examined) => {
                tracing::warn!("the result is not used, because other data has appeared in the directory");
                directory.scratch().map(drop)
            }
            Some(restored) => directory.adopt(&restored),
            None => directory.scratch().map(drop),
        });
        let ended = ended.await;
        *self.shared.waiting.lock() = None;
        Ok(ended?)
    }

    async fn wait(&self, config: &Config, directory: &Directory) -> Result<Entrance, StartError> {
        let (shared, begun) = (&self.shared, Instant::now());
        let found = directory.former();
        let data = if found == Former::Nothing {
            "no data"
        } else {
            "damaged or outdated data"
        };
        tracing::info!(
            "{} has {data}, and asks the listed members for a place",
            shared.name
        );
        let is_declared = found == Former::Nothing && config.start == Start::Join;
        let former = if is_declared { Former::Declared } else { found };
        let backup = follow_backup(config, shared)?;
        // 0 means "none" in etcd's messages.
        let draw = || {
            let mut applicant = Applicant::new(&shared.name, NodeId(random()?.max(1)), former);
            applicant.set_backup(backup.borrow().clone());
            Ok::<_, StartError>(applicant)
        };
        let (mut applicant, questioner) = (draw()?, Questioner::new(config.tls.clone()));
        let port = Arc::new(Waiting {
            standing: applicant.standing(&shared.list.get()).into(),
            caller: None.into(),
        });
        let mut answering =
            transport::answer(transport::listen(config)?, &port).map_err(StartError::System)?;
        let said = LogThrottle::once_in(Duration::from_secs(60));
        let entrance = loop {
            let wanted = shared.list.refreshed().await;
            applicant.set_backup(backup.borrow().clone());
            let answers = questioner.ask(applicant.questions(&wanted)).await;
            if let Some(cluster) = port.caller.lock().take() {
                applicant.note_call(cluster);
            }
            if self.has_data_appeared(directory, found).await {
                break Entrance::Retry;
            }
            match applicant.decide(&wanted, &answers) {
                Step::Wait(wait) if self.is_retry_due(&wait, begun) => break Entrance::Retry,
                Step::Wait(wait) => {
                    let text = format!("{} has {data}, and waits: {wait}", shared.name);
                    if begun.elapsed() >= QUIET && said.is_due(text.clone(), Instant::now()) {
                        tracing::warn!("{text}");
                    }
                    *shared.waiting.lock() = Some(Arc::from(text));
                }
                Step::Restore => {
                    let directory = directory.clone();
                    let scratch = blocking(move || directory.scratch()).await?;
                    break Entrance::Restore(Restoring::new(scratch.join("data"), questioner));
                }
                Step::Withdraw => applicant = draw()?,
                Step::Begin(place) => break Entrance::Place(place, Start::Bootstrap),
                Step::Join(place) => break Entrance::Place(place, Start::Join),
            }
            *port.standing.lock() = applicant.standing(&wanted);
            tokio::time::sleep(ROUND).await;
        };
        // The node needs the port next.
        answering.shutdown().await;
        let is_stale = self.has_data_appeared(directory, found).await;
        Ok(if is_stale { Entrance::Retry } else { entrance })
    }

    /// True if the path leads to data that was not examined, as after a late mount. The wait began with `former`.
    async fn has_data_appeared(&self, directory: &Directory, former: Former) -> bool {
        let (directory, examined) = (directory.clone(), *self.shared.examined.lock());
        blocking(move || {
            directory.has_other_data(examined) || ![former, Former::Nothing].contains(&directory.former())
        })
        .await
    }

    fn is_retry_due(&self, wait: &Wait, begun: Instant) -> bool {
        *self.shared.fate.lock() == Some(Fate::Damaged)
            && *wait != Wait::ForLeader
            && begun.elapsed() >= RETRY
    }
}

async fn prepare_recovery(directory: Directory) -> Result<Recovering, StartError> {
    blocking(move || {
        let predecessor = match directory.former() {
            Former::Cluster(cluster) => Some(Predecessor { cluster, end: None }),
            Former::Nothing | Former::Declared | Former::Unknown => None,
        };
        let (scratch, from) = (directory.scratch()?, directory.0);
        let (backup, into) = (scratch.join("backup"), scratch.join("data"));
        tracing::warn!(from = %from.display(), "{RECOVERS}");
        Ok(Recovering {
            from,
            backup,
            into,
            predecessor,
        })
    })
    .await
}

const RECOVERS: &str = "this member is the survivor, and makes a new cluster of its data";
/// The time for which a wait is not worth a line in the log.
const QUIET: Duration = Duration::from_secs(3);
/// The interval at which a damaged directory is opened again while no leader can replace it.
const RETRY: Duration = Duration::from_secs(60);
