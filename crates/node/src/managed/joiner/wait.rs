//! The reasons why a joiner waits.

use super::*;

/// The reason why a joiner waits. `Display` says what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Its own list does not have its name, but these.
    NotListed(Vec<String>),
    /// It is the only listed member, and another process answers at its address.
    Displaced,
    /// No listed member has data, and a node of this cluster expects a member at its address.
    Expected(ClusterId),
    /// The cluster has a leader, which has not added it yet.
    ForLeader,
    /// The leader is of this cluster, and the old data of another.
    Foreign(ClusterId),
    /// These members run, and have no leader.
    ForMajority(Vec<String>),
    /// No member runs, and these have not answered.
    ForAnswers(Vec<String>),
    /// No member runs, and these have data of an earlier cluster.
    Lost(Vec<String>),
    /// No member has any data, and the settings of these say that there is a cluster.
    Declared(Vec<String>),
    /// No member has any data, and the backup cannot be read, for this reason.
    ForBackup(String),
    /// No member has any data, and the settings do not allow a restore of the backup.
    ForPermission,
    /// No member has any data, and the named one is to restore the backup.
    ForRestore(String),
    /// These have another list of members.
    OtherList(Vec<String>),
    /// All are without data, and not all have agreed yet.
    ForAgreement,
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotListed(listed) => write!(
                f,
                "this member is not in the members file, which lists only {}; start the member with a \
                 listed name, or add it to the file",
                join_quoted(listed, ", ")
            ),
            Self::Displaced => f.write_str(DISPLACED),
            Self::Expected(cluster) => write!(
                f,
                "refusing to bootstrap a new cluster: no member in the members file has data, but existing \
                 cluster {cluster} expects a member at this peer address; add that cluster's members to \
                 the members file, or stop that cluster"
            ),
            Self::ForLeader => f.write_str(NOT_ADDED),
            Self::Foreign(cluster) => write!(
                f,
                "the peers in the members file form cluster {cluster}, but the local data belongs to a \
                 different cluster. {}",
                Cause::OtherCluster.advice()
            ),
            Self::ForMajority(running) => write!(
                f,
                "the cluster has no leader, so this member cannot be added. Start the members that are \
                 down. If their data is lost, follow the recovery instructions logged by member {}",
                join_quoted(running, " or ")
            ),
            Self::ForAnswers(silent) => write!(
                f,
                "no response from {}; start the missing members with the same members file and \
                 certificates. If they are running and restoring a backup, wait for the restore. A new \
                 cluster is bootstrapped only after every member confirms that it has no data",
                join_quoted(silent, ", ")
            ),
            Self::Lost(with_past) => write!(
                f,
                "no member has usable data; refusing to bootstrap an empty cluster because corrupt or \
                 outdated data exists on {}. Restore a backup",
                join_quoted(with_past, ", ")
            ),
            Self::Declared(declared) => write!(
                f,
                "no member has data; refusing to bootstrap an empty cluster because \
                 `--initial-cluster-state existing`, `Config::join` or the backup location on {} indicates \
                 that a cluster may already exist. If you expected existing data, check the data directory \
                 path and mount, or restore a backup. Otherwise, remove that setting to start an empty \
                 cluster",
                join_quoted(declared, ", ")
            ),
            Self::ForBackup(reason) => write!(
                f,
                "no member has data; refusing to bootstrap an empty cluster while the backup location is \
                 unreadable: {reason}"
            ),
            Self::ForPermission => f.write_str(BACKUP_EXISTS),
            Self::ForRestore(first) => write!(
                f,
                "no member has data, so member {first:?} is restoring the backup"
            ),
            Self::OtherList(differing) => write!(
                f,
                "the members file differs on {}; use the same file on all members",
                join_quoted(differing, ", ")
            ),
            Self::ForAgreement => write!(
                f,
                "the initial members are exchanging member IDs to bootstrap the cluster"
            ),
        }
    }
}

pub(super) fn join_quoted(names: &[String], separator: &str) -> String {
    let quoted = Vec::from_iter(names.iter().map(|name| format!("{name:?}")));
    quoted.join(separator)
}

const DISPLACED: &str = "another process with the same member name is running at this member's peer \
    address; stop one of the two processes";

const NOT_ADDED: &str = "the leader has not added this member yet. If this persists, check that the \
    leader's members file lists this member, that the leader can reach it, and \
    that no other process is using its peer address";

const BACKUP_EXISTS: &str = "no member has data; refusing to bootstrap an empty cluster because a backup \
    exists. To restore the backup, set `--backup-auto-restore` or \
    `ArchiveConfig::auto_restore`. To start an empty cluster, configure a \
    different backup location";
