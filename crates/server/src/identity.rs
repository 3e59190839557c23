//! Translates between etcd's flags and the [decision](quorate::unmanaged) about a member's start.
//!
//! As with etcd, the flags for the cluster, the token and the advertised peer URLs matter only at the first start.
//! After that, a member starts even if its address, name or token in the flags has changed.

use quorate::config::{ClusterId, Start};
use quorate::error::Conflict;
use quorate::members::{Configuration, MemberKind};
use quorate::unmanaged::{Configured, Decision, Hold, INQUIRY_TIMEOUT, Ids, Refusal, StartPlan, Unmanaged};
use quorate::{MemberContext, NodeId, PeerCredentials};

use crate::config::{ClusterState, Identity, MemberConfig, ServerConfig};
use crate::remedy::RepairSteps;
use crate::server::{StartError, StartOptions};
use crate::url::{Scheme, Url};

/// The ids of a member, and the way in which its replica starts.
pub(crate) struct StartIdentity {
    pub(crate) identity: Identity,
    pub(crate) start: Start,
    pub(crate) hold: Option<Hold>,
}

/// Determines the ids of an unmanaged member. `told` has those computed from the flags. Blocks while peers do not
/// answer.
pub(crate) fn start_identity(
    config: &ServerConfig,
    options: &StartOptions,
    told: Identity,
    credentials: PeerCredentials,
) -> Result<StartIdentity, StartError> {
    let others = config
        .initial_cluster
        .iter()
        .filter(|(name, _)| *name != config.name);
    let peers = others.flat_map(|(name, urls)| urls.iter().map(|url| (name.to_owned(), url.authority())));
    let unmanaged = Unmanaged {
        data_dir: config.data_dir.clone(),
        ids: Ids::Derived(configured(config, &told)),
        peers: peers.collect(),
        credentials,
        plaintext_peers: options.plaintext_peers(),
        archive: options.backup.clone(),
        peer_timeout: INQUIRY_TIMEOUT,
    };
    match unmanaged.decide() {
        Ok(Decision::Start(plan)) => Ok(planned_identity(plan, told, config)),
        Ok(Decision::Invited(invitation)) => Err(StartError::Invited(invitation)),
        Err(Refusal::Conflict(Conflict::DataLost(name))) => {
            let peer = unmanaged.peers.into_iter().find(|(peer, _)| *peer == name);
            Err(StartError::DataLost {
                directory: config.data_dir.display().to_string(),
                member: peer.map_or(name, |(_, address)| address),
                way_back: Box::new(RepairSteps::of(config)),
            })
        }
        Err(Refusal::Conflict(Conflict::Restore(conflict))) => Err(StartError::RestoreConflict(conflict)),
        Err(Refusal::Conflict(conflict)) => Err(StartError::Refused {
            directory: config.data_dir.display().to_string(),
            conflict,
        }),
        Err(Refusal::Join(error)) => Err(StartError::Join(error)),
        Err(Refusal::Start(error)) => Err(error.into()),
    }
}

fn configured(config: &ServerConfig, told: &Identity) -> Configured {
    let address = config.initial_advertise_peer_urls.first().map(Url::authority);
    Configured {
        cluster: ClusterId(told.cluster_id),
        node: NodeId(told.member_id),
        initial_members: told.members.keys().copied().map(NodeId).collect(),
        address: address.unwrap_or_default(),
        start: match config.initial_cluster_state {
            ClusterState::New => Start::Bootstrap,
            ClusterState::Existing => Start::Join,
        },
    }
}

/// Returns the identity in `plan`. The members in `told` apply only if the plan has none.
pub(crate) fn planned_identity(plan: StartPlan, told: Identity, config: &ServerConfig) -> StartIdentity {
    let mut identity = Identity {
        cluster_id: plan.cluster.0,
        member_id: plan.node.0,
        ..told
    };
    if let Some(members) = &plan.members {
        set_members(&mut identity, members, config.peer_scheme());
    }
    StartIdentity {
        identity,
        start: plan.start,
        hold: plan.hold,
    }
}

fn set_members(identity: &mut Identity, members: &Configuration, scheme: Scheme) {
    let nodes = || members.members().into_iter();
    let witnesses = nodes().filter(|node| members.kind(*node) == MemberKind::Witness);
    let reachable = nodes().filter_map(|node| {
        let context = MemberContext::of(&members.info(node));
        let peer_urls = peer_urls(&context, scheme);
        let member = MemberConfig {
            name: context.name,
            peer_urls,
        };
        (!member.peer_urls.is_empty()).then_some((node.0, member))
    });
    identity.members = reachable.collect();
    identity.witnesses = witnesses.map(|node| node.0).collect();
}

/// The URLs at which peers reach a member.
pub(crate) fn peer_urls(context: &MemberContext, scheme: Scheme) -> Vec<Url> {
    let urls = context.addresses.iter();
    urls.filter_map(|address| format!("{}{address}", scheme.prefix()).parse().ok())
        .collect()
}
