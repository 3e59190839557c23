//! `etcdserverpb.Maintenance`: status, alarms, hashes, transfer of leadership and backups.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::NodeId;
use quorate::backup::Freshness;
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction as Action;
use quorate_etcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_etcd_api::etcdserverpb::maintenance_server::Maintenance as MaintenanceRpc;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::{ALLOW_STALE, EtcdError, LINEARIZABLE};
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Caller, Command, MemberId, Response as Applied, Revision};
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::auth::{About, session};
use crate::background::announcement::minor;
use crate::corruption::finish_hash;
use crate::keyspace::machine::Query;
use crate::migration::access::still_loading;
use crate::node::{Node, answer};
use crate::pages::verdict::with_troubles;
use crate::services::{RpcResult, StreamTermination, snapshot, unexpected};
use crate::translate;
use crate::{CLUSTER_VERSION, ETCD_VERSION};

/// The gRPC service.
pub(crate) struct Maintenance {
    pub(super) node: Arc<Node>,
}

impl Maintenance {
    async fn change_alarm(
        &self,
        caller: Caller,
        action: AlarmAction,
        request: &AlarmRequest,
    ) -> Result<AlarmResponse, Status> {
        let kind = match request.alarm() {
            AlarmType::Nospace => AlarmKind::NoSpace,
            AlarmType::Corrupt => AlarmKind::Corrupt,
            AlarmType::None => return self.change_no_alarm(&caller, action).await,
        };
        let member = MemberId(request.member_id);
        let alarm = Alarm { member, kind };
        let command = Command::Alarm { action, alarm };
        let (header, Applied::Alarm(changed)) = self.node.propose(caller, command).await? else {
            return Err(unexpected());
        };
        Ok(AlarmResponse {
            header: Some(header),
            alarms: translate::alarms(changed),
        })
    }

    /// Handles a request that names no kind of alarm. There is nothing to deactivate, so that succeeds;
    /// activation is refused.
    async fn change_no_alarm(&self, caller: &Caller, action: AlarmAction) -> Result<AlarmResponse, Status> {
        self.node.check_root(caller).await?;
        match action {
            AlarmAction::Activate => Err(Status::invalid_argument(
                "quorate: an alarm type is required to activate an alarm",
            )),
            AlarmAction::Deactivate => {
                self.node.confirm_current().await?;
                Ok(AlarmResponse {
                    header: Some(self.node.header_now()),
                    alarms: Vec::new(),
                })
            }
        }
    }

    /// Lists the alarms linearizably: a client that lists alarms in order to deactivate them must see every
    /// earlier one, whichever member it asks.
    async fn list_alarms(&self, request: &AlarmRequest) -> Result<AlarmResponse, Status> {
        let alarms = answer!(self.node.read(Query::Alarms).await?, Alarms);
        let mut alarms = translate::alarms(alarms);
        if request.alarm() != AlarmType::None {
            alarms.retain(|alarm| alarm.alarm == request.alarm);
        }
        Ok(AlarmResponse {
            header: Some(self.node.header_now()),
            alarms,
        })
    }

    /// Hashes the keyspace at a revision, in steps between which commands are applied.
    async fn hash_at(&self, at: Option<Revision>) -> Result<HashKvResponse, Status> {
        self.catch_up().await;
        let begun = Instant::now();
        loop {
            let hashing = answer!(self.node.read_local(Query::BeginHash(at)).await?, BeginHash);
            let hashing = hashing.map_err(translate::refused)?;
            // If a snapshot has replaced the keyspace meanwhile, the hash starts again with the new one.
            if let Some((revision, hash)) = finish_hash(&self.node, hashing).await? {
                self.node.metrics().applied.time_hash(begun.elapsed());
                return Ok(HashKvResponse {
                    header: Some(self.node.header(revision)),
                    hash: hash.hash,
                    compact_revision: hash.compacted.0,
                    hash_revision: hash.revision.0,
                });
            }
        }
    }

    /// Waits until this member has applied everything acknowledged so far, so that clients which hash one
    /// member after another compare the same state. Without a majority, nobody knows what is current, and the
    /// hash uses the local state.
    async fn catch_up(&self) {
        if self.node.has_leader() {
            let current = tokio::time::timeout(CATCH_UP, self.node.confirm_current()).await;
            tracing::debug!(
                is_current = matches!(current, Ok(Ok(()))),
                "finished waiting for committed entries to be applied before hashing"
            );
        }
    }
}

/// An alarm in the format of Go's protobuf library, which omits a member id of 0.
fn alarm_text(alarm: &AlarmMember) -> String {
    let name = alarm.alarm().as_str_name();
    match alarm.member_id {
        0 => format!("alarm:{name} "),
        member => format!("memberID:{member} alarm:{name} "),
    }
}

#[tonic::async_trait]
impl MaintenanceRpc for Maintenance {
    type SnapshotStream = BoxStream<SnapshotResponse>;

    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        let figures = self.node.keyspace_stats().await?;
        let raft = self.node.raft_now().await?;
        let mut errors = Vec::new();
        if raft.leader.is_none() {
            errors.push(EtcdError::NoLeader.message().to_owned());
        }
        let alarms = self.node.alarms().await?;
        errors.extend(translate::alarms(alarms).iter().map(alarm_text));
        Ok(Response::new(StatusResponse {
            header: Some(self.node.header(figures.revision)),
            version: ETCD_VERSION.to_owned(),
            db_size: figures.total_bytes,
            // Space is reclaimed continuously, so there is no fragmentation.
            db_size_in_use: figures.total_bytes,
            leader: raft.leader.map_or(0, |NodeId(id)| id),
            raft_index: raft.commit_index.0,
            raft_term: raft.term.0,
            raft_applied_index: raft.applied_index.0,
            errors,
            is_learner: !raft.configuration.is_voter(raft.id),
            storage_version: CLUSTER_VERSION.to_owned(),
            db_size_quota: translate::int64(self.node.quota_bytes()),
            // There is no older data format, so downgrades do not exist.
            downgrade_info: Some(DowngradeInfo::default()),
        }))
    }

    async fn alarm(&self, request: Request<AlarmRequest>) -> RpcResult<AlarmResponse> {
        let is_change = request.get_ref().action() != Action::Get;
        if is_change && self.node.must_await_first_load(request.extensions()) {
            return Err(still_loading());
        }
        let session = session(&request);
        let request = request.into_inner();
        session.note(&About(format!("{:?} {:?}", request.action(), request.alarm())));
        let action = match request.action() {
            Action::Get => {
                let alarms = Response::new(self.list_alarms(&request).await?);
                return Ok(with_troubles(&self.node, alarms));
            }
            Action::Activate => AlarmAction::Activate,
            Action::Deactivate => AlarmAction::Deactivate,
        };
        let change = |caller| self.change_alarm(caller, action, &request);
        session.act(&self.node, change).await.map(Response::new)
    }

    async fn hash(&self, _: Request<HashRequest>) -> RpcResult<HashResponse> {
        let HashKvResponse { header, hash, .. } = self.hash_at(None).await?;
        Ok(Response::new(HashResponse { header, hash }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> RpcResult<HashKvResponse> {
        let revision = request.into_inner().revision;
        let at = (revision > 0).then_some(Revision(revision));
        self.hash_at(at).await.map(Response::new)
    }

    /// Succeeds at once, because space is reclaimed while serving.
    async fn defragment(&self, _: Request<DefragmentRequest>) -> RpcResult<DefragmentResponse> {
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> RpcResult<MoveLeaderResponse> {
        if !self.node.is_leader() {
            return Err(EtcdError::NotLeader.into());
        }
        let target = request.get_ref().target_id;
        session(&request).note(&About(format!("to member {target:016x}")));
        if !self.node.raft().configuration.is_voter(NodeId(target)) {
            return Err(EtcdError::BadLeaderTransferee.into());
        }
        let moved = self.node.replica().transfer_leadership(NodeId(target)).await;
        moved.map_err(|error| translate::transfer_failed(&error))?;
        Ok(Response::new(MoveLeaderResponse { header: None }))
    }

    async fn snapshot(&self, request: Request<SnapshotRequest>) -> RpcResult<Self::SnapshotStream> {
        let ending = StreamTermination::of(&self.node, request.metadata());
        let freshness = if request.metadata().contains_key(ALLOW_STALE) {
            Freshness::MaybeStale
        } else {
            Freshness::Current
        };
        let pieces = snapshot::begin(&self.node, freshness).await?;
        let mut response = Response::<Self::SnapshotStream>::new(Box::pin(ending.end(pieces)));
        if freshness == Freshness::Current {
            let value = MetadataValue::from_static("1");
            response.metadata_mut().insert(LINEARIZABLE, value);
        }
        Ok(response)
    }

    /// Refuses every version, because there is no older data format. No downgrade is ever in progress; as in
    /// current versions of etcd, cancelling one succeeds anyway.
    async fn downgrade(&self, request: Request<DowngradeRequest>) -> RpcResult<DowngradeResponse> {
        let request = request.into_inner();
        match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
                Err(match translate::is_version(&request.version) {
                    true => EtcdError::InvalidDowngradeTargetVersion.into(),
                    false => EtcdError::WrongDowngradeVersionFormat.into(),
                })
            }
            Ok(DowngradeAction::Cancel) => {
                self.node.confirm_current().await?;
                Ok(Response::new(DowngradeResponse {
                    header: Some(self.node.header_now()),
                    version: minor(CLUSTER_VERSION).to_owned(),
                }))
            }
            // etcd's table of errors has no entry for this case, only the text.
            Err(_unknown) => Err(Status::unknown("etcdserver: unknown method")),
        }
    }
}

/// The time that a hash waits for this member to be up to date.
const CATCH_UP: Duration = Duration::from_secs(2);
