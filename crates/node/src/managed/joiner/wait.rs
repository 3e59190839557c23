//! The reasons why a process without usable data cannot join or bootstrap a cluster yet, and their log messages.
//!
//! A *listed* member is an entry of the members file. To *bootstrap* is to create a new cluster, either empty or from
//! a backup. Bootstrapping next to an existing cluster would hide its data or cause split brain, so the process waits
//! until it can rule that out.
//!
//! This file makes no decision. No timeout overrides a reason while its cause persists, so the message for a cause
//! that needs an operator must say what is wrong.

use std::fmt;

use crate::codec::frame::ClusterId;
use crate::health::RUN_RECOVERY;

/// The reason why a process without usable data waits. `Display` formats the message for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The members file lists only these names, so this process would not be a member of the cluster.
    NotListed(Vec<String>),
    /// Another process answers at the address of the only listed member. Both would bootstrap a cluster.
    Displaced,
    /// No listed member has data, but a node of this cluster keeps connecting. The members file probably omits it.
    Expected(ClusterId),
    /// The cluster has a leader, which has not added this process yet. While this is the reason, the process does not
    /// periodically retry its old data, which would discard the member ID that the leader is about to add.
    ForLeader,
    /// The peers form this cluster, but the local data belongs to another. Joining would set that data aside.
    Foreign(ClusterId),
    /// These members run a Raft node, so a cluster exists, but none reports a leader that could add this process.
    ForQuorum(Vec<String>),
    /// These members did not answer. One of them may have the last copy of the data.
    ForAnswers(Vec<String>),
    /// These members have corrupt or outdated data, and no member runs a Raft node. Bootstrapping would hide the loss.
    Lost(Vec<String>),
    /// No member has data, but these members are configured to join a cluster, or see a backup that this process does
    /// not. That cluster's volumes may not be mounted.
    Declared(Vec<String>),
    /// No member has data, and the backup location is unreadable for this reason. It may contain a backup.
    ForBackup(String),
    /// No member has data, and a backup exists. A restore can lose recent writes, and has not been enabled.
    ForPermission,
    /// No member has data, and this cluster was running when an automatic restore claimed its backup.
    OwnerRunning(ClusterId),
    /// The named member restores the backup. A second restore would create a second cluster.
    ForRestore(String),
    /// These members have a different members file, and would start with a different Raft configuration.
    OtherList(Vec<String>),
    /// No member has data, and the members have not all agreed on each other's IDs yet. A sole listed member also
    /// reports this while it waits briefly for a connection from an existing cluster.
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
                 cluster {cluster} expects a member at this peer address; give its members the same \
                 members file, add them to this one, or stop that cluster"
            ),
            Self::ForLeader => f.write_str(NOT_ADDED),
            Self::Foreign(cluster) => write!(
                f,
                "the peers in the members file form cluster {cluster}, but the local data belongs to a \
                 different cluster. Check the peer addresses and the mounted volumes. To choose which \
                 cluster to keep, {RUN_RECOVERY}"
            ),
            Self::ForQuorum(running) => write!(
                f,
                "the cluster has no leader, so this member cannot be added. Start the members that are \
                 down (running: {}). If that is not possible, {RUN_RECOVERY}",
                join_quoted(running, ", ")
            ),
            Self::ForAnswers(unreachable) => write!(
                f,
                "no response from {}; start the missing members with the same members file and \
                 certificates. If they are running and restoring a backup, wait for the restore. A new \
                 cluster is bootstrapped only after every member confirms that it has no data",
                join_quoted(unreachable, ", ")
            ),
            Self::Lost(with_data) => write!(
                f,
                "no member has usable data; refusing to bootstrap an empty cluster because corrupt or \
                 outdated data exists on {}. To continue with the newest data, {RUN_RECOVERY}",
                join_quoted(with_data, ", ")
            ),
            Self::Declared(declared) => write!(
                f,
                "no member has data; refusing to bootstrap an empty cluster because an existing cluster is \
                 expected by {}. If you expected existing data, check the data directory path and mount, or \
                 {RUN_RECOVERY}. To start an empty cluster instead, remove whichever of these applies: the \
                 `.state` file beside a cluster file, `--allow-plaintext` with a cluster file, \
                 `--initial-cluster-state existing`, `Config::join`, or a backup location that is in use or \
                 unreadable",
                join_quoted(declared, ", ")
            ),
            Self::ForBackup(reason) => write!(
                f,
                "no member has data; refusing to bootstrap an empty cluster while the backup location is \
                 unreadable: {reason}"
            ),
            Self::OwnerRunning(owner) => write!(
                f,
                "no member has data; refusing to restore the backup, because cluster {owner} was still writing to it. \
                 If these members replace that cluster, stop it and {RUN_RECOVERY}. To make a copy of it, give these \
                 members their own backup location, and pass the original one to `quorate recover --source`"
            ),
            Self::ForPermission => write_restore_disabled(f),
            Self::ForRestore(name) => write!(f, "no member has data, so member {name:?} {RESTORING}"),
            Self::OtherList(differing) => write!(
                f,
                "the members file differs on {}; use the same file on all members",
                join_quoted(differing, ", ")
            ),
            Self::ForAgreement => f.write_str(AGREEING),
        }
    }
}

fn write_restore_disabled(f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(
        f,
        "no member has data; refusing to bootstrap an empty cluster because a backup exists. To restore it, \
         {RUN_RECOVERY}, or set `--backup-auto-restore` or `ArchiveConfig::auto_restore`. To start an empty \
         cluster, configure a different backup location"
    )
}

/// Quotes each name, because a member named `a` would otherwise read as an article.
fn join_quoted(names: &[String], separator: &str) -> String {
    let quoted = Vec::from_iter(names.iter().map(|name| format!("{name:?}")));
    quoted.join(separator)
}

const AGREEING: &str = "the initial members are exchanging member IDs to bootstrap the cluster";

const RESTORING: &str = "is restoring the backup";

const DISPLACED: &str = "another process with the same member name is running at this member's peer \
    address; stop one of the two processes";

const NOT_ADDED: &str = "the leader has not added this member yet. If this persists, check that the \
    leader's members file lists this member, that the leader can reach it, and \
    that no other process is using its peer address";
