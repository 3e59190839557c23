//! The requests of each workload, and the checks of their answers.

use super::{EtcdWorkload, Operation, TXN_KEYS};
use crate::connection::{Connection, Method};
use crate::grpc::{decode, describe, encode};
use crate::load::{Session, Turn};
use crate::outcome::Answer;
use futures::future::LocalBoxFuture;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::response_op::Response;
use quorate_etcd_api::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Status;

pub(super) struct EtcdSession {
    pub(super) workload: Arc<EtcdWorkload>,
    pub(super) connection: Rc<Connection>,
}

impl Session for EtcdSession {
    fn request(&self, turn: Turn) -> LocalBoxFuture<'_, Result<Answer, String>> {
        Box::pin(async move { self.send(turn).await.map_err(|status| describe(&status)) })
    }

    fn timed_out(&self, sent: Instant) {
        self.connection.move_on(sent);
    }
}

impl EtcdSession {
    /// Lets this connection's member apply the fill, if there was one, before the clock starts.
    pub(super) async fn wait_for_fill(&self) {
        if self.workload.revision(0) > 0 {
            // If the member has a lasting problem, the run reports it.
            let _ = timeout(CATCH_UP, self.get(0)).await;
        }
    }

    async fn send(&self, turn: Turn) -> Result<Answer, Status> {
        let keys = &self.workload.keys;
        let index = match self.workload.is_random {
            true => fastrand::u64(..keys.count()),
            false => turn.index % keys.count(),
        };
        match self.workload.operation {
            Operation::Range { .. } => return self.get(index).await,
            Operation::List(lists) => return Box::pin(self.list(lists)).await,
            Operation::Mixed { reads } if fastrand::u8(..100) < reads => return self.get(index).await,
            Operation::Put | Operation::Mixed { .. } => _ = self.put(index, None).await?,
            Operation::Txn => _ = self.compare_and_put(keys.own_indexes(turn, TXN_KEYS)).await?,
            Operation::Lease => self.use_lease(keys.own_indexes(turn, 1).start).await?,
            Operation::Fill => self.fill(turn.index % self.workload.batches()).await?,
            Operation::Watch { .. } | Operation::NodeLeases { .. } => self.watched_write(turn).await?,
        }
        Ok(Answer::Done)
    }

    pub(super) async fn get(&self, index: u64) -> Result<Answer, Status> {
        let key = self.workload.keys.at(index);
        let known = self.workload.revision(index);
        let request = encode(&RangeRequest {
            key: key.clone(),
            serializable: matches!(self.workload.operation, Operation::Range { serializable: true }),
            ..RangeRequest::default()
        });
        check_read(
            &decode(self.connection.call(Method::Range, request).await?)?,
            &key,
            known,
        )
    }

    async fn put(&self, index: u64, lease: Option<i64>) -> Result<i64, Status> {
        let known = self.workload.revision(index);
        let request = encode(&PutRequest {
            lease: lease.unwrap_or(0),
            ..self.put_request(index)
        });
        let response: PutResponse = decode(self.connection.call(Method::Put, request).await?)?;
        let revision = revision_after(response.header, known)?;
        self.workload.remember(index, revision);
        Ok(revision)
    }

    /// Kubernetes' update: puts the keys if they have their known revisions, and else reads them.
    async fn compare_and_put(&self, indexes: Range<u64>) -> Result<i64, Status> {
        let mut request = TxnRequest::default();
        for index in indexes.clone() {
            let put = self.put_request(index);
            request.compare.push(Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: put.key.clone(),
                target_union: Some(TargetUnion::ModRevision(self.workload.revision(index))),
                ..Compare::default()
            });
            let get = RangeRequest {
                key: put.key.clone(),
                ..RangeRequest::default()
            };
            request.failure.push(operation(Request::RequestRange(get)));
            request.success.push(operation(Request::RequestPut(put)));
        }
        self.txn(&request, indexes).await
    }

    async fn fill(&self, batch: u64) -> Result<(), Status> {
        let size = self.workload.batch_size();
        let indexes = batch * size..((batch + 1) * size).min(self.workload.keys.count());
        let puts = indexes
            .clone()
            .map(|index| {
                if self.workload.is_random {
                    self.workload.keys.scatter(index)
                } else {
                    index
                }
            })
            .map(|index| operation(Request::RequestPut(self.put_request(index))));
        let request = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        self.txn(&request, indexes).await.map(drop)
    }

    /// Sends a transaction that has one operation for each of `indexes`, and returns its revision.
    async fn txn(&self, request: &TxnRequest, indexes: Range<u64>) -> Result<i64, Status> {
        let known = self.workload.revision(indexes.start);
        let response: TxnResponse = decode(self.connection.call(Method::Txn, encode(request)).await?)?;
        if !response.succeeded {
            for (index, read) in indexes.zip(response.responses) {
                if let Some(Response::ResponseRange(read)) = read.response
                    && let Some(found) = read.kvs.first()
                {
                    self.workload.remember(index, found.mod_revision);
                }
            }
            return Err(Status::aborted(
                "transaction comparison failed: a key has changed since its last acknowledged write",
            ));
        }
        if response.responses.len() != request.success.len() {
            return Err(Status::data_loss(
                "transaction response has the wrong number of results",
            ));
        }
        let revision = revision_after(response.header, known)?;
        for index in indexes {
            self.workload.remember(index, revision);
        }
        Ok(revision)
    }

    async fn watched_write(&self, turn: Turn) -> Result<(), Status> {
        let keys = &self.workload.keys;
        let watchers = self.workload.watchers.as_ref().expect("`prepare` has added them");
        watchers.write_sent();
        if let Operation::NodeLeases { .. } = self.workload.operation {
            watchers.write_acknowledged(self.compare_and_put(keys.own_indexes(turn, 1)).await?);
            return Ok(());
        }
        let revision = self.put(turn.index % keys.count(), None).await?;
        watchers.write_acknowledged(revision);
        Box::pin(watchers.wait_for(revision))
            .await
            .map_err(Status::data_loss)
    }

    async fn use_lease(&self, index: u64) -> Result<(), Status> {
        let grant = encode(&LeaseGrantRequest {
            ttl: LEASE_SECONDS,
            id: 0,
        });
        let LeaseGrantResponse { id, .. } = decode(self.connection.call(Method::LeaseGrant, grant).await?)?;
        let attached = self.put(index, Some(id)).await?;
        let renew = encode(&LeaseKeepAliveRequest { id });
        let renewed: LeaseKeepAliveResponse =
            decode(self.connection.call(Method::LeaseKeepAlive, renew).await?)?;
        if renewed.id != id || renewed.ttl <= 0 {
            return Err(Status::data_loss("keepalive failed for a newly granted lease"));
        }
        let revoke = encode(&LeaseRevokeRequest { id });
        let revoked: LeaseRevokeResponse = decode(self.connection.call(Method::LeaseRevoke, revoke).await?)?;
        // The deletion of the key makes a revision.
        revision_after(revoked.header, attached).map(drop)
    }

    fn put_request(&self, index: u64) -> PutRequest {
        PutRequest {
            key: self.workload.keys.at(index),
            value: (self.workload.value)(index, self.workload.value_size),
            ..PutRequest::default()
        }
    }
}

fn operation(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// Checks a read against the revision that its key was known to have before; 0 if none was known.
fn check_read(response: &RangeResponse, key: &[u8], known: i64) -> Result<Answer, Status> {
    match response.kvs.as_slice() {
        [] if known == 0 => Ok(Answer::Missing),
        [found] if found.key == key && found.mod_revision >= known => Ok(Answer::Done),
        _ => Err(Status::data_loss(
            "a read did not return the latest version of its key",
        )),
    }
}

fn revision_after(header: Option<ResponseHeader>, known: i64) -> Result<i64, Status> {
    let revision = header
        .map(|header| header.revision)
        .filter(|revision| *revision > known);
    revision.ok_or_else(|| Status::data_loss("a write did not increase the revision"))
}

const CATCH_UP: Duration = Duration::from_secs(10);
const LEASE_SECONDS: i64 = 60;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_etcd_api::mvccpb::KeyValue;

    #[test]
    fn a_lost_stale_or_foreign_key_is_a_failure() {
        let mut response = RangeResponse::default();
        assert_eq!(check_read(&response, b"a", 0).unwrap(), Answer::Missing);
        assert!(check_read(&response, b"a", 5).is_err());
        response.kvs.push(KeyValue {
            key: "a".into(),
            mod_revision: 5,
            ..KeyValue::default()
        });
        assert_eq!(check_read(&response, b"a", 5).unwrap(), Answer::Done);
        assert!(check_read(&response, b"a", 6).is_err());
        assert!(check_read(&response, b"b", 5).is_err());
    }
}
