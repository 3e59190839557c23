//! Repair instructions for a member whose data cannot be used, as commands that can be copied.
//!
//! The remedy is always `quorate recover`, which finds out whether other members or a backup have the data. It never
//! uses a corrupt directory, so the only member of a cluster is also told how to salvage what is still readable. Next
//! to healthy members that would lose writes, so it is advised only if it is certain that there are none.

use quorate::{Stopped, shell_word};
use std::fmt;
use std::path::{Path, PathBuf};

use quorate::machine::ApplyError;
use quorate::raft::EntryId;
use quorate::storage::{OsDisk, Remedy};
use quorate::succession::Claim;
use quorate_backup::{Entries, Losses, OfflineState, Remains};

use crate::config::ServerConfig;
use crate::node::Node;
use crate::server::StartError;
use crate::threads::blocking;

/// The repair instructions for one member. `Display` prints them.
#[derive(Clone, Debug)]
pub struct RepairSteps {
    data_dir: String,
    /// The file for what can be saved of the data, if no other member has a copy.
    salvage_file: Option<String>,
}

impl StartError {
    /// Adds repair instructions if the error is about damaged data. Reads what is left of the data directory.
    pub(crate) async fn with_remedy(self, config: &ServerConfig) -> StartError {
        let StartError::Replica(error) = self else {
            return self;
        };
        let Some(damage) = error.damage() else {
            return StartError::Replica(error);
        };
        if let Remedy::DeleteFile { name, cost } = damage.remedy {
            return StartError::SpareFile {
                problem: damage.problem,
                file: shell_path(&config.data_dir.join(name)),
                cost,
            };
        }
        let config = config.clone();
        let way_back = blocking(move || RepairSteps::of(&config)).await;
        StartError::Damaged {
            problem: damage.problem,
            way_back: Box::new(way_back),
        }
    }
}

/// A committed command that could not be applied because the keyspace's storage failed.
#[derive(Debug)]
pub(crate) struct StorageFailure {
    pub(crate) entry: EntryId,
    pub(crate) error: quorate_kv::Error,
}

impl StorageFailure {
    /// The error that the state machine returns to the replica.
    pub(crate) fn with_general_advice(&self) -> ApplyError {
        let ApplyError(problem) = self.without_advice();
        ApplyError(format!(
            "{problem}; restart this member while the other members are running, or replace this member"
        ))
    }

    fn without_advice(&self) -> ApplyError {
        ApplyError(format!("entry {}: {}", self.entry, self.error))
    }

    /// Describes this failure without the general advice, if it is the `cause` for which the replica stopped.
    ///
    /// The replica may have recovered from this failure and stopped for another reason. Advice to replace the member
    /// would then hide the actual problem.
    fn problem_if_cause(&self, cause: Option<&ApplyError>, data_dir: &Path) -> Option<String> {
        if cause != Some(&self.with_general_advice()) {
            return None;
        }
        Some(format!("{}: {}", data_dir.display(), self.without_advice()))
    }
}

/// The reason why a member has stopped, with repair instructions if a command needs a value that is lost.
pub(crate) async fn with_repair_steps(stopped: Stopped, node: &Node) -> Stopped {
    let failure = node.shared().storage_failure.get();
    let cause = node.replica().apply_error();
    let Some(problem) = failure.and_then(|failure| failure.problem_if_cause(cause, &node.config().data_dir))
    else {
        return stopped;
    };
    if node.raft().configuration.members().len() > 1 {
        let data_dir = shell_path(&node.config().data_dir);
        let name = shell_word(&node.config().name);
        let message = format!(
            "{problem}. Restart this member while the other members are running. If this member fails again \
             although the cluster has a leader, run `quorate recover --data-dir {data_dir} --replace {name}`"
        );
        return Stopped::Failed(message.into());
    }
    let config = node.config().clone();
    match tokio::task::spawn_blocking(move || RepairSteps::of(&config)).await {
        Ok(steps) => Stopped::Failed(format!("{problem}. {steps}").into()),
        Err(_cancelled) => stopped,
    }
}

impl RepairSteps {
    /// The instructions for a member whose data directory is damaged, or has become empty.
    pub(crate) fn of(config: &ServerConfig) -> RepairSteps {
        let remains = Remains::read(&config.data_dir);
        let has_listed_peers = config
            .initial_cluster
            .iter()
            .any(|(name, _)| *name != config.name);
        let was_claimed = || OsDisk::open(&config.data_dir).is_ok_and(|disk| Claim::is_recorded_in(&disk));
        let is_alone =
            remains.is_complete && remains.members.len() == 1 && !has_listed_peers && !was_claimed();
        let has_readable_keys = || {
            OfflineState::load(&config.data_dir, Entries::All, Losses::Accepted)
                .is_ok_and(|left| left.revision() > EMPTY_REVISION)
        };
        RepairSteps {
            data_dir: shell_path(&config.data_dir),
            salvage_file: (is_alone && has_readable_keys())
                .then(|| shell_path(&unused_name(&config.data_dir, "partial.db"))),
        }
    }
}

impl fmt::Display for RepairSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data_dir = &self.data_dir;
        let recover = format!("quorate recover --data-dir {data_dir}");
        match &self.salvage_file {
            None => write!(
                f,
                "Start any other members. To get the data from them or from a backup, run `{recover}`, then \
                 start the member with its usual flags"
            ),
            Some(file) => write!(
                f,
                "If there is a backup, restore it with `{recover}`. Otherwise, to recover the data that is still \
                 readable, run `quorate snapshot save {file} --partial --data-dir {data_dir} && {recover} \
                 --source {file} --keep {file}`, then start the member with its usual flags"
            ),
        }
    }
}

/// A path beside the data directory that ends as given, and that an earlier repair has not taken.
fn unused_name(data_dir: &Path, ending: &str) -> PathBuf {
    let named = |number: u32| {
        let mut name = without_ending(data_dir).into_os_string();
        name.push(match number {
            1 => format!(".{ending}"),
            _ => format!(".{number}.{ending}"),
        });
        PathBuf::from(name)
    };
    (1..1000)
        .map(named)
        .find(|path| !path.exists())
        .unwrap_or_else(|| named(1))
}

/// The absolute path without a slash or a dot at its end.
fn without_ending(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.components().collect()
}

/// An absolute path, quoted for a shell if necessary.
pub(crate) fn shell_path(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    shell_word(&path.display().to_string())
}

/// More revisions than a member makes between a backup and an accident; etcd's manual advises as many.
pub const REVISION_BUMP: u64 = 1_000_000_000;
/// The revision of a keyspace that was never written.
const EMPTY_REVISION: i64 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_whatever_is_in_it() {
        assert_eq!(shell_path(Path::new("/var/lib/quorate")), "/var/lib/quorate");
        assert_eq!(shell_path(Path::new("/my data")), "'/my data'");
        assert_eq!(shell_path(Path::new("/it's; rm")), r#""/it's; rm""#);
    }

    #[test]
    fn salvage_is_not_advised_while_there_may_be_other_members() {
        let text = RepairSteps::of(&ServerConfig::new("b", "/missing")).to_string();
        assert!(text.contains("`quorate recover --data-dir /missing`"), "{text}");
        assert!(!text.contains("--partial"), "{text}");
    }

    #[test]
    fn advice_is_replaced_only_if_the_storage_failure_stopped_the_replica() {
        let failure = StorageFailure {
            entry: EntryId::ZERO,
            error: quorate_kv::Error::StorageFailed("a; b".to_owned()),
        };
        let data_dir = Path::new("/data");
        let own = failure.with_general_advice();
        let expected = format!("/data: {}", failure.without_advice());
        assert_eq!(failure.problem_if_cause(Some(&own), data_dir), Some(expected));

        let other = ApplyError("unknown command; upgrade".to_owned());
        assert_eq!(failure.problem_if_cause(Some(&other), data_dir), None);
        assert_eq!(failure.problem_if_cause(None, data_dir), None);
    }
}
