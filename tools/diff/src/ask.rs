//! The requests behind each call, and their outcomes.

use anyhow::Result;
use futures::stream;
use quorate_etcd_api::etcdserverpb as pb;
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use tonic::{Response, Status};

use crate::call::{Call, Delete, Keys, LeaseRef, MemberRef, Op, Put, Range, Rev, Txn, Value};
use crate::outcome::Outcome;
use crate::subject::{State, Subject};

/// Sends a request by one of a subject's clients, and returns the outcome.
macro_rules! ask {
    ($subject:ident.$client:ident.$method:ident, $request:expr) => {{
        let request = $request;
        let response = $subject.$client.$method(request).await;
        $subject.outcome(response)
    }};
}

pub(crate) use ask;

impl Subject {
    /// Makes a call.
    pub(crate) async fn call(&mut self, call: &Call, state: State) -> Result<Outcome> {
        let env = self.env(state);
        Ok(match call {
            Call::Range(range) => ask!(self.kv.range, env.range(range)),
            Call::Put(put) => ask!(self.kv.put, env.put(put)),
            Call::Delete(delete) => ask!(self.kv.delete_range, env.delete(delete)),
            Call::Txn(txn) => ask!(self.kv.txn, env.txn(txn)),
            &Call::ConcurrentWrites { writers, keys } => {
                self.write_concurrently(writers, keys, state.current).await?
            }
            Call::Compact { revision, physical } => {
                let (revision, physical) = (env.revision(*revision), *physical);
                ask!(self.kv.compact, pb::CompactionRequest { revision, physical })
            }
            Call::Grant { id, ttl } => self.grant(*id, *ttl).await,
            Call::GrantBriefly { ttl } => self.grant_briefly(*ttl).await,
            Call::Revoke(lease) => {
                let id = env.lease(*lease);
                ask!(self.lease.lease_revoke, pb::LeaseRevokeRequest { id })
            }
            Call::KeepAlive(lease) => self.keep_alive(env.lease(*lease)).await,
            Call::TimeToLive { lease, keys } => {
                let (id, keys) = (env.lease(*lease), *keys);
                let request = pb::LeaseTimeToLiveRequest { id, keys };
                ask!(self.lease.lease_time_to_live, request)
            }
            Call::Leases => ask!(self.lease.lease_leases, pb::LeaseLeasesRequest {}),
            Call::Watch(watch) => {
                let request = env.watch(watch);
                self.create_watch(watch.stream, request).await?
            }
            Call::CancelWatch { stream, id } => self.cancel_watch(*stream, *id).await?,
            Call::Progress(stream) => self.progress(*stream).await?,
            &Call::MemberList { linearizable } => {
                ask!(self.cluster.member_list, pb::MemberListRequest { linearizable })
            }
            Call::MemberAdd { urls } => self.add_voter(urls).await,
            &Call::MemberRemove(id) => ask!(self.cluster.member_remove, pb::MemberRemoveRequest { id }),
            Call::MemberUpdate { member, urls } => {
                let id = env.member(*member);
                let peer_ur_ls = urls.clone();
                let request = pb::MemberUpdateRequest { id, peer_ur_ls };
                ask!(self.cluster.member_update, request)
            }
            Call::MemberPromote(member) => {
                let id = env.member(*member);
                ask!(self.cluster.member_promote, pb::MemberPromoteRequest { id })
            }
            Call::Status => ask!(self.maintenance.status, pb::StatusRequest {}),
            Call::HashKv(revision) => self.hash_twice(env.revision(*revision)).await,
            Call::Defragment => ask!(self.maintenance.defragment, pb::DefragmentRequest {}),
            Call::MoveLeader(target) => {
                let target_id = env.member(*target);
                ask!(self.maintenance.move_leader, pb::MoveLeaderRequest { target_id })
            }
            Call::Alarms { kind } => self.alarm(AlarmAction::Get, *kind, 0).await,
            Call::Alarmed { kind, member } => self.alarmed(*kind, *member, state).await?,
            Call::AuthStatus => ask!(self.auth.auth_status, pb::AuthStatusRequest {}),
            Call::AuthDisable => ask!(self.auth.auth_disable, pb::AuthDisableRequest {}),
            Call::Authenticate { name, password } => {
                let (name, password) = (name.clone(), password.clone());
                ask!(self.auth.authenticate, pb::AuthenticateRequest { name, password })
            }
            Call::Auth(call) => self.call_auth(call).await?,
        })
    }

    async fn add_voter(&mut self, urls: &[String]) -> Outcome {
        let request = pb::MemberAddRequest {
            peer_ur_ls: urls.to_vec(),
            is_learner: false,
        };
        ask!(self.cluster.member_add, request)
    }

    async fn grant(&mut self, id: i64, ttl: i64) -> Outcome {
        let response = self.lease.lease_grant(pb::LeaseGrantRequest { ttl, id }).await;
        if let (0, Ok(response)) = (id, &response) {
            self.ids.leases.push(response.get_ref().id);
        }
        self.outcome(response)
    }

    async fn grant_briefly(&mut self, ttl: i64) -> Outcome {
        let granted = self.grant(BRIEF_LEASE, ttl).await;
        let request = pb::LeaseTimeToLiveRequest {
            id: BRIEF_LEASE,
            keys: true,
        };
        let looked_at = ask!(self.lease.lease_time_to_live, request);
        let revoked = ask!(
            self.lease.lease_revoke,
            pb::LeaseRevokeRequest { id: BRIEF_LEASE }
        );
        Outcome::all(vec![granted, looked_at, revoked])
    }

    async fn keep_alive(&mut self, id: i64) -> Outcome {
        let request = pb::LeaseKeepAliveRequest { id };
        let answers = self.lease.lease_keep_alive(stream::iter([request])).await;
        let first = match answers {
            Ok(answers) => answers.into_inner().message().await,
            Err(status) => Err(status),
        };
        match first {
            Ok(Some(response)) => Outcome::answer(response, &self.ids),
            Ok(None) => Outcome::note("the stream ended without an answer"),
            Err(status) => Outcome::refusal(&status),
        }
    }

    /// Asks for the hash twice. The two servers may have different hashes, but each must repeat its own.
    async fn hash_twice(&mut self, revision: i64) -> Outcome {
        let request = pb::HashKvRequest { revision };
        let first = self.maintenance.hash_kv(request).await;
        let again = self.maintenance.hash_kv(request).await;
        let hash = |response: &Result<Response<pb::HashKvResponse>, Status>| {
            response.as_ref().ok().map(|response| response.get_ref().hash)
        };
        if hash(&first) != hash(&again) {
            let (first, again) = (hash(&first), hash(&again));
            return Outcome::note(format!("the hash was {first:?}, and then {again:?}"));
        }
        self.outcome(first)
    }

    async fn alarm(&mut self, action: AlarmAction, alarm: i32, member_id: u64) -> Outcome {
        let request = pb::AlarmRequest {
            action: action.into(),
            member_id,
            alarm,
        };
        ask!(self.maintenance.alarm, request)
    }

    async fn alarmed(&mut self, kind: i32, member: MemberRef, state: State) -> Result<Outcome> {
        let member = self.env(state).member(member);
        let mut parts = vec![
            self.alarm(AlarmAction::Activate, kind, member).await,
            self.alarm(AlarmAction::Get, 0, 0).await,
        ];
        for call in forbidden_or_allowed() {
            parts.push(Box::pin(self.call(&call, state)).await?);
        }
        let status = self.maintenance.status(pb::StatusRequest {}).await;
        // The texts name the member by its id, so only their number is compared.
        let errors = status.map(|status| status.into_inner().errors.len());
        parts.push(Outcome::note(format!("errors in the status: {:?}", errors.ok())));
        parts.push(self.alarm(AlarmAction::Deactivate, kind, member).await);
        let revoke = Call::Revoke(LeaseRef::Id(BRIEF_LEASE));
        parts.push(Box::pin(self.call(&revoke, state)).await?);
        Ok(Outcome::all(parts))
    }
}

/// The calls that are tried under an alarm: puts, transactions that put or only delete, a read, a deletion, a
/// compaction, and the life of a lease.
fn forbidden_or_allowed() -> Vec<Call> {
    let put = || Put::of("c", Value::Text("1".into()));
    let delete = || Delete {
        keys: Keys::single("c"),
        prev_kv: true,
    };
    let range = || Range::of(Keys::single("c"));
    vec![
        Call::Put(put()),
        Call::Txn(Txn::of(vec![Op::Put(put())])),
        Call::Txn(Txn {
            failure: vec![Op::Put(put())],
            ..Txn::default()
        }),
        Call::Txn(Txn::of(vec![Op::Delete(delete())])),
        Call::Txn(Txn::of(vec![Op::Range(range())])),
        Call::Txn(Txn::of(vec![Op::Txn(Txn::of(vec![Op::Delete(delete())]))])),
        Call::Range(range()),
        Call::Delete(delete()),
        Call::Compact {
            revision: Rev::Current(1000),
            physical: false,
        },
        Call::Grant {
            id: BRIEF_LEASE,
            ttl: 600,
        },
        Call::KeepAlive(LeaseRef::Id(BRIEF_LEASE)),
        Call::Revoke(LeaseRef::Id(BRIEF_LEASE)),
    ]
}

/// The id of a lease that exists only within one call.
const BRIEF_LEASE: i64 = 4242;
