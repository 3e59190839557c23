//! The ids of a member at its start: read from its directory, computed from the flags of a first start, or
//! requested from the cluster that it joins.
//!
//! | directory | `--initial-cluster-state` | source of the ids |
//! |---|---|---|
//! | never used | new | the flags: this is one of the first members; or the cluster, if it has added this member |
//! | never used | existing | the cluster, which has already added a member with this peer URL |
//! | never used | `--members-file` | drawn at random: see `managed` |
//! | used | either | the directory |
//!
//! A member that was added later asks the cluster again at each start until it has stored a configuration that includes
//! it. Before that, its directory records neither its peers' ids nor whether it is a witness.
//!
//! Otherwise the flags for the cluster, the token and the advertised peer URLs matter only at the first start, as
//! with etcd. After that a member starts even if its address, name or token in the flags has changed.

use std::path::Path;
use std::sync::Arc;

use quorate::managed::Assignment;
use quorate::storage::{OfflineDirectory, OsDisk, Snapshots};
use quorate::succession::FirstStart;
use quorate::{Introduced, MemberContext, MemberKind, NodeId, Payload, PeerDialer, Recognition, Start};

use crate::config::{ClusterState, Identity, MemberConfig, ServerConfig};
use crate::remedy::RepairSteps;
use crate::server::StartError;
use crate::url::{Scheme, Url};

/// The ids of a member, and the way in which its replica starts.
pub(crate) struct StartIdentity {
    pub(crate) identity: Identity,
    pub(crate) start: Start,
}

/// Determines the ids of the member. `told` has those computed from the flags. Blocks while peers do not
/// answer.
pub(crate) fn start_identity(
    config: &ServerConfig,
    told: Identity,
    dialer: &PeerDialer,
) -> Result<StartIdentity, StartError> {
    let owner = quorate::storage::owner(&config.data_dir).map_err(quorate::StartError::from)?;
    if owner.is_some() {
        check_restored_data(config, dialer)?;
    }
    if let Some(owner) = owner
        && let Some(introduced) = resume_join(config, &told, owner, dialer)
    {
        return Ok(joining(introduced, config));
    }

    match (owner, config.initial_cluster_state) {
        // The directory decides, because the flags may have changed since the first start.
        (Some(owner), ClusterState::New | ClusterState::Existing) => Ok(StartIdentity {
            // A directory that has lost its first snapshot takes the members from the flags. If these name one of
            // several first members alone, that one would lead a second cluster under the same id.
            start: if told.members.keys().eq([&owner.node.0]) && told.cluster_id != owner.cluster.0 {
                Start::Join
            } else {
                Start::Bootstrap
            },
            identity: Identity {
                cluster_id: owner.cluster.0,
                member_id: owner.node.0,
                ..told
            },
        }),
        (None, ClusterState::New) => match expected_by_cluster(config, dialer)? {
            // It may have been started with the flags of the member that it replaces.
            Some(introduced) => {
                tracing::info!(
                    "this member was already added to a running cluster; joining that cluster instead of \
                     bootstrapping a new one"
                );
                Ok(joining(introduced, config))
            }
            None => Ok(StartIdentity {
                identity: told,
                start: Start::Bootstrap,
            }),
        },
        (None, ClusterState::Existing) => {
            // Asked first, because only this question reveals that the member has lost its data.
            let introduced = match expected_by_cluster(config, dialer)? {
                Some(introduced) => introduced,
                None => dialer
                    .inquire(&others(config), &own_address(config))
                    .map_err(StartError::Join)?,
            };
            Ok(joining(introduced, config))
        }
    }
}

/// Refuses the first start of restored data while a member in `--initial-cluster` runs another cluster.
fn check_restored_data(config: &ServerConfig, dialer: &PeerDialer) -> Result<(), StartError> {
    let disk = OsDisk::open(&config.data_dir).map_err(quorate::StartError::System)?;
    let Some(first_start) = FirstStart::of(&disk).map_err(quorate::StartError::from)? else {
        return Ok(());
    };
    let mut peers = Vec::new();
    for (name, urls) in config
        .initial_cluster
        .iter()
        .filter(|(name, _)| *name != config.name)
    {
        peers.extend(urls.iter().map(|url| (name, url.authority())));
    }
    dialer
        .check_first_start(first_start, &peers)
        .map_err(StartError::RestoreConflict)
}

/// Repeats the inquiry of a member that stopped before it stored a configuration that includes it.
///
/// Each peer is asked at most once, and a failure never prevents the start. The transport then looks up the leader's
/// address when the leader connects.
fn resume_join(
    config: &ServerConfig,
    told: &Identity,
    owner: quorate::storage::Identity,
    dialer: &PeerDialer,
) -> Option<Introduced> {
    let peers = others(config);
    // An initial member must take its configuration from the flags, because it may be needed for the first election.
    let is_initial_member = told.members.contains_key(&owner.node.0);
    if peers.is_empty() || is_initial_member || has_stored_membership(&config.data_dir, owner.node) {
        return None;
    }

    let address = config.initial_advertise_peer_urls.first()?.authority();
    let introduced = dialer.inquire(&peers, &address).ok()?;
    // The address may have been assigned to another member since, or the flags may name another cluster.
    let is_same_member = introduced.cluster == owner.cluster && introduced.node == owner.node;
    is_same_member.then_some(introduced)
}

/// True if a stored configuration includes `node`. Such a member starts without waiting for peers. Errors are ignored
/// here, because opening the storage reports them.
fn has_stored_membership(data_dir: &Path, node: NodeId) -> bool {
    let Ok(disk) = OsDisk::open(data_dir) else {
        return false;
    };
    // Checked first to avoid reading the WAL.
    let snapshot = Snapshots::of(Arc::new(disk)).newest().ok().flatten();
    if snapshot.is_some_and(|snapshot| snapshot.configuration.is_member(node)) {
        return true;
    }

    let Ok(directory) = OfflineDirectory::open(data_dir) else {
        return false;
    };
    let mut entries = directory.remaining_entries();
    entries.any(|entry| matches!(&entry.payload, Payload::Configuration(members) if members.is_member(node)))
}

/// The identity that a running cluster has for this member, if it has added it and waits for its first start.
///
/// Refuses a member that has lost its data. A majority of such members could otherwise form a new, empty cluster
/// in place of the existing one.
fn expected_by_cluster(config: &ServerConfig, dialer: &PeerDialer) -> Result<Option<Introduced>, StartError> {
    let asked = others(config);
    let own = own_address(config);
    match dialer.recognize(&asked, &own) {
        Recognition::Unknown => Ok(None),
        Recognition::Expected(introduced) => Ok(Some(*introduced)),
        Recognition::Invited(invitation) => Err(StartError::Invited(invitation)),
        Recognition::Remembered(member) => Err(StartError::DataLost {
            directory: config.data_dir.display().to_string(),
            member,
            way_back: Box::new(RepairSteps::of(config)),
        }),
    }
}

/// The peer addresses of the other members, from the flags.
fn others(config: &ServerConfig) -> Vec<String> {
    let others = config
        .initial_cluster
        .iter()
        .filter(|(name, _)| *name != config.name);
    others
        .flat_map(|(_, urls)| urls.iter().map(Url::authority))
        .collect()
}

fn own_address(config: &ServerConfig) -> String {
    // The check of the configuration has made sure that there is at least one URL.
    config.initial_advertise_peer_urls[0].authority()
}

/// The start of a member that joins the cluster which introduced it.
fn joining(introduced: Introduced, config: &ServerConfig) -> StartIdentity {
    let assignment = Assignment {
        cluster: introduced.cluster,
        node: introduced.node,
        members: introduced.members,
    };
    assigned_identity(&assignment, Start::Join, config)
}

/// The identity of a member with an empty directory, from the member ID and configuration assigned to it.
pub(crate) fn assigned_identity(
    assignment: &Assignment,
    start: Start,
    config: &ServerConfig,
) -> StartIdentity {
    let nodes = || assignment.members.members().into_iter();
    let witnesses = nodes().filter(|node| assignment.members.kind(*node) == MemberKind::Witness);
    let members = nodes().filter_map(|node| {
        let context = MemberContext::of(&assignment.members.info(node));
        let peer_urls = peer_urls(&context, config.peer_scheme());
        let member = MemberConfig {
            name: context.name,
            peer_urls,
        };
        (!member.peer_urls.is_empty()).then_some((node.0, member))
    });
    StartIdentity {
        identity: Identity {
            cluster_id: assignment.cluster.0,
            member_id: assignment.node.0,
            members: members.collect(),
            witnesses: witnesses.map(|node| node.0).collect(),
        },
        start,
    }
}

/// The URLs at which peers reach a member.
pub(crate) fn peer_urls(context: &MemberContext, scheme: Scheme) -> Vec<Url> {
    let urls = context.addresses.iter();
    urls.filter_map(|address| format!("{}{address}", scheme.prefix()).parse().ok())
        .collect()
}
