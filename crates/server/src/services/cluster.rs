//! `etcdserverpb.Cluster`: the list of members, and membership changes.
//!
//! - MemberAdd returns when the change has begun, because etcd's clients then start the new member. Removals
//!   and promotions return when the change is complete, because clients rely on that.
//! - A learner may promote itself before its client asks for that. The first MemberPromote then succeeds all the
//!   same: see [`promotion_mark`].
//! - A change is refused if too few voters are active: see [`quorum_check`](super::quorum_check).
//! - In a managed cluster only the members file makes a voter. A learner is therefore not promoted automatically, and
//!   the replica refuses changes that contradict the file.
//! - As in etcd, the limit on learners counts every member that does not vote yet, even if it will be
//!   promoted automatically. Standbys do not count.
//! - Information for which etcd's requests have no field is sent as metadata: the name of a new member,
//!   whether it is a witness, and the member that it replaces.

mod promotion_mark;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate::managed::is_standby;
use quorate::members::{Configuration, ConfigurationError, MemberInfo, MemberKind};
use quorate::raft::RoleKind;
use quorate::{MemberContext, NodeId, ReconfigureError, Target};
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::cluster_server::Cluster as ClusterRpc;
use quorate_etcd_api::etcdserverpb::*;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

use crate::auth::{About, session};
use crate::config::LearnerPromotion;
use crate::identity::peer_urls;
use crate::migration::proxies;
use crate::node::Node;
use crate::services::RpcResult;
use crate::services::member_metadata::{NewMemberMetadata, name_roles, name_unstarted};
use crate::services::quorum_check::QuorumCheck;
use crate::translate;
use crate::url::{Scheme, Url};

/// The gRPC service.
pub(crate) struct Cluster {
    pub(super) node: Arc<Node>,
}

impl Cluster {
    /// The members as known to this member.
    async fn listed(&self) -> Result<Vec<Member>, Status> {
        let published = self.node.published_members().await?.into_iter();
        let published: BTreeMap<u64, quorate_kv::Member> =
            published.map(|member| (member.id.0, member)).collect();
        let members = self.members().await?;
        let is_published = |node: NodeId| published.get(&node.0);
        let scheme = self.node.config().peer_scheme();
        let nodes = members.members().into_iter();
        let mut list: Vec<Member> = nodes
            .map(|node| listed(node, &members, is_published(node), scheme))
            .collect();
        self.introduce_itself(&mut list);
        if self.node.is_witness() {
            // A witness does not store published entries, so the names come from the log's configuration.
            for member in &mut list {
                member.name = MemberContext::of(&members.info(NodeId(member.id))).name;
            }
        }
        Ok(list)
    }

    /// Fills in this member's own entry from its settings if it is not published yet. An entry without a name
    /// would mean that the member has not been started.
    fn introduce_itself(&self, list: &mut [Member]) {
        let (id, config) = (self.node.identity().member_id, self.node.config());
        let unpublished = |member: &&mut Member| member.id == id && member.name.is_empty();
        if let Some(own) = list.iter_mut().find(unpublished) {
            own.name.clone_from(&config.name);
            own.client_ur_ls = self.node.published_urls(&config.advertise_client_urls);
        }
    }

    async fn members(&self) -> Result<Arc<Configuration>, Status> {
        Ok(self.node.raft_now().await?.configuration)
    }

    /// Finds the active voters; `None` if the check is turned off.
    async fn census(&self) -> Result<Option<QuorumCheck>, Status> {
        match self.node.config().strict_reconfig_check {
            true => QuorumCheck::take(&self.node).await.map(Some),
            false => Ok(None),
        }
    }

    /// Removes a voter unless too few of the others are active.
    async fn remove_voter(&self, node: NodeId) -> Result<(), Status> {
        let census = self.census().await?;
        let remove = |members: &Configuration| -> Result<Target, Refused> {
            // Checked in here, because this is called again if the members change meanwhile.
            if !members.is_member(node) {
                return Err(ReconfigureError::NotAMember(node).into());
            }
            if let Some(census) = &census {
                census.check_removal(members, node)?;
            }
            Ok(Target::of(members).without(node)?)
        };
        self.finish(async {
            let begun = self.node.replica().change_members(remove).await?;
            Ok::<(), Refused>(begun.done().await?)
        })
        .await
    }

    /// Waits until `change` is complete, for at most the request timeout.
    async fn finish<E: Into<Refused>>(
        &self,
        change: impl Future<Output = Result<(), E>>,
    ) -> Result<(), Status> {
        let timeout = self.node.config().request_timeout();
        match tokio::time::timeout(timeout, change).await {
            Ok(outcome) => outcome.map_err(|refused| refused.into().into()),
            // The change itself continues.
            Err(_elapsed) => Err(EtcdError::Timeout.into()),
        }
    }

    /// Cancels the promotion of a learner that has not caught up in time.
    ///
    /// # Errors
    /// If the learner is not ready, unless it has been promoted in the meantime.
    async fn call_off_promotion(&self, node: NodeId) -> Result<(), Status> {
        let stay = |members: &Configuration| -> Result<Target, Refused> {
            let target = Target::of(members);
            // If it is not waiting any more, it has been promoted or removed meanwhile.
            match members.newcomers().contains(&node) {
                true => Ok(target.with_learner(node, members.info(node))?),
                false => Ok(target),
            }
        };
        self.node.replica().change_members(stay).await?;
        match self.members().await?.is_voter(node) {
            true => Ok(()),
            false => Err(EtcdError::LearnerNotReady.into()),
        }
    }

    async fn promote(&self, node: NodeId) -> Result<(), Status> {
        let members = self.members().await?;
        if !members.is_member(node) {
            return Err(EtcdError::MemberNotFound.into());
        }
        if members.is_voter(node) {
            return self.clear_promotion_mark(node).await;
        }
        // A managed cluster refuses to promote an unlisted learner however far it has caught up, and says why.
        if !self.node.is_managed || members.newcomers().contains(&node) {
            self.check_ready(node).await?;
        }
        let promoted = tokio::time::timeout(PROMOTION, self.node.replica().promote(node)).await;
        match promoted {
            Ok(outcome) => outcome.map_err(|error| translate::reconfigure_failed(&error))?,
            // The member is listed, so its promotion continues.
            Err(_elapsed) if self.node.is_managed => return Err(EtcdError::LearnerNotReady.into()),
            Err(_elapsed) => self.call_off_promotion(node).await?,
        }
        // Only now, because a client that gives up earlier asks again.
        let _ = self.clear_promotion_mark(node).await;
        Ok(())
    }

    /// Records that a client has been told of the promotion of this voter.
    ///
    /// # Errors
    /// If it was not added as a learner, or a client has been told before.
    async fn clear_promotion_mark(&self, node: NodeId) -> Result<(), Status> {
        let clear = |members: &Configuration| -> Result<Target, Refused> {
            let target = Target::of(members);
            let info = target.info().get(&node);
            let marked = info.filter(|info| target.voters().contains(&node) && promotion_mark::is_set(info));
            let cleared = promotion_mark::cleared(marked.ok_or(EtcdError::MemberNotLearner)?);
            Ok(target.with_voter(node, cleared)?)
        };
        match tokio::time::timeout(PROMOTION / 2, self.node.replica().change_members(clear)).await {
            Ok(Err(Refused::Etcd(error))) => Err(error.into()),
            // The member votes in any case. A failure might have cleared the mark, and the client would never succeed.
            Ok(Ok(_) | Err(Refused::Change(_))) | Err(_) => Ok(()),
        }
    }

    /// Refuses a learner that has less than nine tenths of the log. Only the leader can tell; other members
    /// accept every learner.
    async fn check_ready(&self, node: NodeId) -> Result<(), Status> {
        let status = self.node.raft_now().await?;
        if status.role != RoleKind::Leader {
            return Ok(());
        }
        let reached = status.progress.get(&node).map_or(0, |peer| peer.match_index.0);
        let is_ready = reached.saturating_mul(10) >= status.last.index.0.saturating_mul(9);
        match is_ready {
            true => Ok(()),
            false => Err(EtcdError::LearnerNotReady.into()),
        }
    }
}

#[tonic::async_trait]
impl ClusterRpc for Cluster {
    async fn member_list(&self, request: Request<MemberListRequest>) -> RpcResult<MemberListResponse> {
        // A witness keeps no state, so it returns what it knows.
        if request.get_ref().linearizable && !self.node.is_witness() {
            self.node.confirm_current().await?;
        }
        let mut members = self.listed().await?;
        self.node.adapt_client_urls(&mut members, request.extensions());
        proxies::advertise(&self.node, &request, &mut members).await?;
        let mut metadata = MetadataMap::new();
        let configuration = self.members().await?;
        name_unstarted(&members, &configuration, &mut metadata);
        name_roles(&configuration, &mut metadata);
        let list = MemberListResponse {
            header: Some(self.node.header_of_members()),
            members,
        };
        Ok(Response::from_parts(metadata, list, Extensions::default()))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> RpcResult<MemberAddResponse> {
        let session = session(&request);
        let extras = NewMemberMetadata::of(request.metadata())?;
        let request = request.into_inner();
        session.note(&About(request.peer_ur_ls.join(" ")));
        let addresses = addresses(&request.peer_ur_ls, self.node.config().peer_scheme())?;
        let new = NodeId(new_id()?);
        let context = MemberContext {
            name: extras.name,
            addresses,
        };
        let mut info = MemberInfo {
            kind: extras.kind,
            ..context.clone().into_info()
        };
        if request.is_learner {
            info = promotion_mark::set(info);
        }
        let census = match extras.replaces {
            // The new member must catch up before it votes, and it replaces another member, so the number
            // of active voters does not fall.
            Some(_) => None,
            None => self.census().await?,
        };
        let max_learners = self.node.config().limits.max_learners;
        let is_promoted_by_hand = self.node.config().learner_promotion == LearnerPromotion::ByHand;
        let stays_learner = request.is_learner && (is_promoted_by_hand || self.node.is_managed);
        // Evaluated on the members that the change replaces, so no concurrent change can invalidate the
        // checks.
        let add = |members: &Configuration| -> Result<Target, Refused> {
            match &census {
                Some(census) if request.is_learner => census.check_learner(members)?,
                Some(census) => census.check_voter(members)?,
                None => {}
            }
            let target = Target::of(members);
            check_addresses(&target, &context.addresses, None)?;
            let learners = members
                .learners()
                .iter()
                .filter(|node| !is_standby(members, **node));
            if request.is_learner && learners.count() >= max_learners {
                return Err(Refused::Etcd(EtcdError::TooManyLearners));
            }
            let target = match stays_learner {
                true => target.with_learner(new, info.clone())?,
                false => target.with_voter(new, info.clone())?,
            };
            match extras.replaces {
                Some(dead) if !members.is_member(dead) => Err(ReconfigureError::NotAMember(dead).into()),
                Some(dead) => Ok(target.without(dead)?),
                None => Ok(target),
            }
        };
        self.node.replica().change_members(add).await?;
        let mut members = self.listed().await?;
        // The response repeats the request: a new voter is a learner only until it has caught up, and must
        // not be promoted by the client.
        let added = members.iter_mut().filter(|member| member.id == new.0);
        added.for_each(|member| member.is_learner = request.is_learner);
        let mut response = Response::new(MemberAddResponse {
            header: Some(self.node.header_of_members()),
            member: members.iter().find(|member| member.id == new.0).cloned(),
            members,
        });
        name_roles(&self.node.raft().configuration, response.metadata_mut());
        Ok(response)
    }

    async fn member_remove(&self, request: Request<MemberRemoveRequest>) -> RpcResult<MemberRemoveResponse> {
        let node = NodeId(request.get_ref().id);
        session(&request).note(&about(node));
        // A learner has no vote, so its removal endangers no majority.
        match self.members().await?.is_voter(node) {
            true => self.remove_voter(node).await?,
            false => self.finish(self.node.replica().remove(node)).await?,
        }
        Ok(Response::new(MemberRemoveResponse {
            header: Some(self.node.header_of_members()),
            members: self.listed().await?,
        }))
    }

    async fn member_update(&self, request: Request<MemberUpdateRequest>) -> RpcResult<MemberUpdateResponse> {
        let session = session(&request);
        let request = request.into_inner();
        let node = NodeId(request.id);
        session.note(&about(node));
        // etcd reports an unknown member before invalid URLs.
        if !self.members().await?.is_member(node) {
            return Err(EtcdError::MemberNotFound.into());
        }
        let addresses = addresses(&request.peer_ur_ls, self.node.config().peer_scheme())?;
        let update = |members: &Configuration| -> Result<Target, Refused> {
            if !members.is_member(node) {
                return Err(ReconfigureError::NotAMember(node).into());
            }
            let target = Target::of(members);
            check_addresses(&target, &addresses, Some(node))?;
            let info = members.info(node);
            let context = MemberContext {
                addresses: addresses.clone(),
                ..MemberContext::of(&info)
            };
            let is_marked = promotion_mark::is_set(&info);
            let context = context.encode();
            let mut info = MemberInfo { context, ..info };
            if is_marked {
                info = promotion_mark::set(info);
            }
            match target.learners().contains(&node) {
                true => Ok(target.with_learner(node, info)?),
                false => Ok(target.with_voter(node, info)?),
            }
        };
        self.node.replica().change_members(update).await?;
        Ok(Response::new(MemberUpdateResponse {
            header: Some(self.node.header_of_members()),
            members: self.listed().await?,
        }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> RpcResult<MemberPromoteResponse> {
        let node = NodeId(request.get_ref().id);
        session(&request).note(&about(node));
        let promoted = self.promote(node).await;
        self.node.metrics().count_promotion(&promoted);
        promoted?;
        Ok(Response::new(MemberPromoteResponse {
            header: Some(self.node.header_of_members()),
            members: self.listed().await?,
        }))
    }
}

/// The description of a member for the audit log.
fn about(node: NodeId) -> About {
    About(format!("member {:016x}", node.0))
}

/// The reason why a membership change was refused.
enum Refused {
    Etcd(EtcdError),
    Change(ReconfigureError),
}

impl From<EtcdError> for Refused {
    fn from(error: EtcdError) -> Refused {
        Refused::Etcd(error)
    }
}

impl From<ReconfigureError> for Refused {
    fn from(error: ReconfigureError) -> Refused {
        Refused::Change(error)
    }
}

impl From<ConfigurationError> for Refused {
    fn from(error: ConfigurationError) -> Refused {
        Refused::Change(error.into())
    }
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Status {
        match refused {
            Refused::Etcd(error) => error.into(),
            Refused::Change(error) => translate::reconfigure_failed(&error),
        }
    }
}

/// A member as clients see it. etcd shows a member without a name as "unstarted", so the name stays empty
/// until the member has published itself. A witness never does, so its name is the one given when it was
/// added.
fn listed(
    node: NodeId,
    members: &Configuration,
    published: Option<&quorate_kv::Member>,
    scheme: Scheme,
) -> Member {
    let info = members.info(node);
    let context = MemberContext::of(&info);
    let urls = peer_urls(&context, scheme);
    Member {
        id: node.0,
        name: match (published, info.kind) {
            (Some(member), _) => member.name.clone(),
            (None, MemberKind::Witness) => context.name,
            (None, MemberKind::Full) => String::new(),
        },
        peer_ur_ls: match (urls.is_empty(), published) {
            (true, Some(member)) => member.peer_urls.clone(),
            (true, None) | (false, _) => urls.iter().map(ToString::to_string).collect(),
        },
        client_ur_ls: published.map_or_else(Vec::new, |member| member.client_urls.clone()),
        is_learner: !members.is_voter(node),
    }
}

/// The addresses in peer URLs, which must all have the scheme of this cluster.
fn addresses(urls: &[String], scheme: Scheme) -> Result<Vec<String>, Status> {
    let urls: Result<BTreeSet<Url>, _> = urls.iter().map(|url| url.trim().parse()).collect();
    match urls {
        Ok(urls) if urls.iter().any(|url| url.scheme() != scheme) => Err(Status::invalid_argument(format!(
            "quorate: peer URLs in this cluster must have the form {}HOST:PORT",
            scheme.prefix()
        ))),
        Ok(urls) if !urls.is_empty() && urls.iter().all(|url| url.socket().is_none()) => {
            Ok(urls.iter().map(Url::authority).collect())
        }
        Ok(_) | Err(_) => Err(EtcdError::MemberBadURLs.into()),
    }
}

/// Refuses addresses that belong to another member than `own`.
fn check_addresses(target: &Target, addresses: &[String], own: Option<NodeId>) -> Result<(), Refused> {
    let taken = target
        .info()
        .iter()
        .filter(|(node, _)| Some(**node) != own)
        .flat_map(|(_, info)| MemberContext::of(info).addresses);
    match taken.into_iter().any(|address| addresses.contains(&address)) {
        true => Err(Refused::Etcd(EtcdError::PeerURLExist)),
        false => Ok(()),
    }
}

/// A random id for a new member. Ids of removed members must not be used again.
fn new_id() -> Result<u64, Status> {
    let drawn = getrandom::u64().map_err(|error| {
        Status::internal(format!("quorate: failed to generate a random member ID: {error}"))
    })?;
    // 0 means "none" in messages.
    Ok(drawn.max(1))
}

/// The time in which a learner that has almost caught up must become a voter. It is shorter than etcdctl's
/// timeout.
const PROMOTION: Duration = Duration::from_secs(2);
