//! The cluster as an undo uses it.

use crate::connection::{Client, Idempotency, kv, lease};
use crate::failure::{Failure, code};
use quorate_etcd_api::etcdserverpb::{
    LeaseTimeToLiveRequest, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_undo::{Scan, Store};
use tonic::{Code, Response, Status, Streaming};

/// A cluster that is reached by gRPC.
pub(super) struct Remote<'a>(pub(super) &'a Client);

impl Store for Remote<'_> {
    type Scan = RemoteScan;

    async fn scan(&self, request: RangeRequest) -> Result<RemoteScan, Status> {
        let client = self.0.at(self.0.endpoints()).map_err(status)?;
        let open = async |service| match kv(service).range_stream(request.clone()).await {
            Err(status) if status.code() == Code::Unimplemented => {
                let first = RangeRequest {
                    limit: PAGE_KEYS,
                    ..request.clone()
                };
                Ok(Response::new(Source::Pages(Some(first))))
            }
            opened => Ok(opened?.map(|stream| Source::Stream(Box::new(stream)))),
        };
        let source = client.ask(Idempotency::Idempotent, open).await.map_err(status)?;
        Ok(RemoteScan { client, source })
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.0.range(request).await.map_err(status)
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let send = async |service| kv(service).txn(request.clone()).await;
        self.0.ask(Idempotency::NotIdempotent, send).await.map_err(status)
    }

    async fn is_lease_alive(&self, id: i64) -> Result<bool, Status> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let ask = async |service| lease(service).lease_time_to_live(request).await;
        let answer = self.0.ask(Idempotency::Idempotent, ask).await;
        Ok(answer.map_err(status)?.ttl >= 0)
    }
}

/// A read of a range at one revision.
pub(super) struct RemoteScan {
    /// A connection of its own: a stream that waits to be read would use up the window of a shared one.
    client: Client,
    source: Source,
}

enum Source {
    Stream(Box<Streaming<RangeStreamResponse>>),
    /// The next request to a server without `RangeStream`. This is slower, because each answer counts the rest.
    Pages(Option<RangeRequest>),
}

impl Scan for RemoteScan {
    async fn next_part(&mut self) -> Result<Option<Vec<KeyValue>>, Status> {
        match &mut self.source {
            Source::Stream(stream) => {
                let part = tokio::time::timeout(self.client.command_timeout(), stream.message()).await;
                let part = part.map_err(|_| status(Failure::deadline()))?;
                let part = part.map_err(|error| status(error.into()))?;
                Ok(part.map(|part| part.range_response.unwrap_or_default().kvs))
            }
            Source::Pages(next) => {
                let Some(request) = next.take() else {
                    return Ok(None);
                };
                let page = Remote(&self.client).range(request.clone()).await?;
                *next = page.kvs.last().filter(|_| page.more).map(|last| RangeRequest {
                    key: [&last.key[..], b"\0"].concat().into(),
                    ..request
                });
                Ok(Some(page.kvs))
            }
        }
    }
}

/// A failure as the undo passes it on. [`failure`] turns it back, with the exit code of a refused login.
pub(super) fn status(failure: Failure) -> Status {
    match failure {
        Failure::Said {
            code: code::BAD_CONNECTION,
            message,
            ..
        } => Status::unauthenticated(message),
        Failure::Said { .. } | Failure::Silent(_) | Failure::StdoutClosed => {
            Status::unknown(failure.message())
        }
    }
}

/// An error of the undo as the failure of the command.
pub(super) fn failure(status: Status) -> Failure {
    if status.code() == Code::Unauthenticated {
        Failure::with(code::BAD_CONNECTION, status.message())
    } else {
        Failure::error(status.message())
    }
}

const PAGE_KEYS: i64 = 500;
