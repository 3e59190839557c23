//! The work of the clients: all that a client can ask of a member, except changes of the members.
//!
//! Writers count in keys of their own. Each write returns the value before it: if that is not the number
//! before, a write was lost or carried out twice.

use super::super::client::{Consistency, answer, put_request, revision, watch_request};
use super::{CallGuard, Shared};
use anyhow::{Context, ensure};
use quorate_etcd_api::authpb::UserAddOptions;
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use quorate_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use quorate_etcd_api::etcdserverpb::{
    AuthUserAddRequest, AuthUserDeleteRequest, CompactionRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseRevokeRequest, MemberListRequest, PutRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Streaming};

/// Starts one client of each kind whose node is `home`, and several writers.
pub(super) fn spawn(shared: &Arc<Shared>, home: usize, tasks: &mut JoinSet<()>) {
    for number in 0..WRITERS {
        tasks.spawn(write(Arc::clone(shared), home, format!("living/{home}/{number}")));
    }
    tasks.spawn(read(Arc::clone(shared), home));
    tasks.spawn(compare_and_put(Arc::clone(shared), home));
    tasks.spawn(lease(Arc::clone(shared), home));
    tasks.spawn(watch(Arc::clone(shared), home));
    tasks.spawn(administer(Arc::clone(shared), home));
    tasks.spawn(ask_for_health(Arc::clone(shared), home));
}

async fn write(shared: Arc<Shared>, home: usize, key: String) {
    let mut count = 0_u64;
    while shared.runs() {
        let visit = shared.visit(home);
        if visit.call("put", count_up(&visit, &key, count)).await.is_some() {
            shared.acknowledged();
        }
        count += 1;
        drop(visit);
        tokio::time::sleep(PACE).await;
    }
}

/// Puts the number after `count`, which must be there.
async fn count_up(visit: &CallGuard<'_>, key: &str, count: u64) -> anyhow::Result<i64> {
    let request = PutRequest {
        prev_kv: true,
        ..put_request(key, (count + 1).to_string())
    };
    let mut client = KvClient::new(visit.client().channel());
    let response = answer(DEADLINE, client.put(request)).await?;
    let found = response
        .prev_kv
        .map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
    let expected = (count > 0).then(|| count.to_string());
    ensure!(
        found == expected,
        "{key} held {found:?}, and {expected:?} was put last"
    );
    revision(response.header.as_ref())
}

async fn read(shared: Arc<Shared>, home: usize) {
    let key = format!("living/{home}/0");
    while shared.runs() {
        let visit = shared.visit(home);
        let get = visit.client().get(&key, Consistency::Linearizable);
        visit.call("linearizable range", get).await;
        let get = visit.client().get(&key, Consistency::Serializable);
        visit.call("serializable range", get).await;
        drop(visit);
        tokio::time::sleep(PACE).await;
    }
}

async fn compare_and_put(shared: Arc<Shared>, home: usize) {
    let (guard, other) = (format!("txn/{home}/guard"), format!("txn/{home}/other"));
    let visit = shared.visit(home);
    let create = visit.client().put_if_missing(&guard, "");
    visit.call("txn", create).await;
    drop(visit);
    let mut count = 0_u64;
    while shared.runs() {
        count += 1;
        let visit = shared.visit(home);
        let value = format!("{count:020}");
        let both = async {
            let (has_put, _) = visit.client().put_both_if_greater(&guard, &other, &value).await?;
            ensure!(has_put, "transaction {count} was carried out twice");
            Ok(())
        };
        visit.call("txn", both).await;
        drop(visit);
        tokio::time::sleep(PACE).await;
    }
}

/// Grants a lease, renews it a few times on one stream, and revokes it.
async fn lease(shared: Arc<Shared>, home: usize) {
    while shared.runs() {
        let visit = shared.visit(home);
        let mut client = LeaseClient::new(visit.client().channel());
        let request = LeaseGrantRequest { ttl: 60, id: 0 };
        let granted = answer(DEADLINE, client.lease_grant(request));
        let Some(LeaseGrantResponse { id, .. }) = visit.call("lease grant", granted).await else {
            continue;
        };
        let (requests, receiver) = mpsc::channel(1);
        let opening = client.lease_keep_alive(led(ReceiverStream::new(receiver)));
        if let Some(mut answers) = visit.call("keep-alive stream", answer(DEADLINE, opening)).await {
            for _ in 0..TURNS {
                if visit.is_over() {
                    break;
                }
                let renewed = async {
                    requests.send(LeaseKeepAliveRequest { id }).await?;
                    ensure!(next(&mut answers).await?.ttl > 0, "the lease is gone");
                    Ok(())
                };
                if visit.call("keep-alive", renewed).await.is_none() {
                    break;
                }
                tokio::time::sleep(PACE).await;
            }
        }
        // The stream ends before its lease does.
        drop(requests);
        let revoked = answer(DEADLINE, client.lease_revoke(LeaseRevokeRequest { id }));
        visit.call("lease revoke", revoked).await;
    }
}

/// Watches a key on one stream that requires a leader, while it writes to it: no event may be missing.
async fn watch(shared: Arc<Shared>, home: usize) {
    let key = format!("watched/{home}");
    let mut count = 0_u64;
    while shared.runs() {
        let visit = shared.visit(home);
        let opened = visit.call("watch stream", open_watch(&visit, &key)).await;
        let Some((_requests, mut events)) = opened else {
            continue;
        };
        for _ in 0..TURNS {
            if visit.is_over() {
                break;
            }
            let seen = async {
                let revision = count_up(&visit, &key, count).await?;
                // A stream begins where its member is, which may be behind what was written elsewhere.
                while next_event(&mut events).await? < revision {}
                Ok(())
            };
            let is_seen = visit.call("put and its event", seen).await.is_some();
            count += 1;
            if !is_seen {
                break;
            }
            tokio::time::sleep(PACE).await;
        }
    }
}

async fn next<T>(stream: &mut Streaming<T>) -> anyhow::Result<T> {
    let message = timeout(DEADLINE, stream.message()).await??;
    message.context("the stream has ended")
}

/// The revision of the last of the next events.
async fn next_event(events: &mut Streaming<WatchResponse>) -> anyhow::Result<i64> {
    let response = next(events).await?;
    let event = response.events.last();
    let kv = event.and_then(|event| event.kv.as_ref());
    Ok(kv
        .with_context(|| format!("no event: {response:?}"))?
        .mod_revision)
}

async fn open_watch(
    visit: &CallGuard<'_>,
    key: &str,
) -> anyhow::Result<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)> {
    let (requests, receiver) = mpsc::channel(1);
    let create = WatchCreateRequest {
        key: key.to_owned().into(),
        ..WatchCreateRequest::default()
    };
    requests.send(watch_request(create)).await?;
    let stream = ReceiverStream::new(receiver);
    let mut client = WatchClient::new(visit.client().channel());
    let mut events = answer(DEADLINE, client.watch(led(stream))).await?;
    let created = next(&mut events).await?;
    ensure!(created.created && !created.canceled, "not created: {created:?}");
    Ok((requests, events))
}

/// A request that requires a leader, as those of most clients do.
fn led<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// Lists members, and adds and deletes a user. Only the client at node 0 compacts the history too.
async fn administer(shared: Arc<Shared>, home: usize) {
    let name = format!("user{home}");
    while shared.runs() {
        let visit = shared.visit(home);
        let mut cluster = ClusterClient::new(visit.client().channel());
        let list = async {
            let request = led(MemberListRequest { linearizable: true });
            let members = answer(DEADLINE, cluster.member_list(request)).await?.members;
            ensure!(members.len() > 1, "members are missing: {members:?}");
            Ok(())
        };
        visit.call("member list", list).await;
        let mut auth = AuthClient::new(visit.client().channel());
        let add = AuthUserAddRequest {
            name: name.clone(),
            // Hashing a password would take as long as an election.
            options: Some(UserAddOptions { no_password: true }),
            ..AuthUserAddRequest::default()
        };
        let added = answer(DEADLINE, auth.user_add(add));
        visit.call("user add", added).await;
        let delete = AuthUserDeleteRequest { name: name.clone() };
        let deleted = answer(DEADLINE, auth.user_delete(delete));
        visit.call("user delete", deleted).await;
        if home == 0 {
            visit.call("compaction", compact(&visit)).await;
        }
        drop(visit);
        tokio::time::sleep(10 * PACE).await;
    }
}

async fn compact(visit: &CallGuard<'_>) -> anyhow::Result<()> {
    let request = CompactionRequest {
        revision: visit.client().revision(Consistency::Linearizable).await?,
        physical: false,
    };
    let mut client = KvClient::new(visit.client().channel());
    answer(DEADLINE, client.compact(request)).await.map(drop)
}

async fn ask_for_health(shared: Arc<Shared>, home: usize) {
    while shared.runs() {
        let visit = shared.visit(home);
        let asked = async {
            let mut stream = TcpStream::connect(visit.client().address()).await?;
            let request = b"GET /health HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n";
            stream.write_all(request).await?;
            let mut answer = String::new();
            timeout(DEADLINE, stream.read_to_string(&mut answer)).await??;
            ensure!(answer.starts_with("HTTP/1.1 200"), "unhealthy: {answer}");
            Ok(())
        };
        visit.call("/health", asked).await;
        drop(visit);
        tokio::time::sleep(PACE).await;
    }
}

const WRITERS: usize = 3;
/// Calls on one stream, before another is opened.
const TURNS: usize = 50;
/// The pause between two calls of one client.
const PACE: Duration = Duration::from_millis(10);
/// The time that a client waits for an answer. A member gives up sooner.
const DEADLINE: Duration = Duration::from_secs(20);
