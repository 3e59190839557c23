//! The gRPC services of the client port. Each method checks its request, passes it to the node, and
//! translates the answer.

mod all;
mod auth;
mod backup_batches;
mod certificate_records;
mod cluster;
mod election;
mod follow;
mod key_watcher;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member_metadata;
mod queue;
mod quorum_check;
mod range_stream;
mod snapshot;
mod stream_watchers;
mod watch;

pub(crate) use all::Services;
pub(crate) use auth::Auth;
pub(crate) use cluster::Cluster;
pub(crate) use election::Election;
pub(crate) use follow::Follow;
pub(crate) use kv::Kv;
pub(crate) use lease::Lease;
pub(crate) use lock::Lock;
pub(crate) use maintenance::Maintenance;
pub(crate) use queue::Queues;
pub(crate) use range_stream::RangePart;
pub(crate) use watch::Watch;

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use quorate_etcd_api::EtcdError;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::bool_channel::raised;
use crate::node::Node;

/// The outcome of a method.
type RpcResult<T> = Result<tonic::Response<T>, Status>;

/// The error for a command that returned the answer of another command, which would be a bug.
pub(crate) fn unexpected() -> Status {
    Status::internal("quorate: internal error: response type does not match the request")
}

/// The reason for which the server ends a stream: it stops, its full disk has left it behind, or there has been no
/// leader for a long time and the client asked not to wait for one.
struct StreamTermination(Pin<Box<dyn Future<Output = Status> + Send>>);

impl StreamTermination {
    /// The ending for a stream whose request has this metadata.
    fn of(node: &Arc<Node>, metadata: &MetadataMap) -> StreamTermination {
        let requires_leader = metadata.get("hasleader").is_some_and(|value| value == "true");
        let (mut stop, mut leaderless) = (node.stop(), node.leaderless());
        let left_behind = node.space.log.until_unavailable();
        StreamTermination(Box::pin(async move {
            let no_leader = async {
                match requires_leader {
                    true => leaderless.wait_for(|leaderless| *leaderless).await.map(drop),
                    false => std::future::pending().await,
                }
            };
            tokio::select! {
                // The stop comes first: clients reconnect after `Stopped`, but give up after `NoLeader`.
                biased;
                () = raised(&mut stop) => EtcdError::Stopped.into(),
                status = left_behind => status,
                told = no_leader => match told {
                    Ok(()) => EtcdError::NoLeader.into(),
                    Err(_closed) => EtcdError::Stopped.into(),
                },
            }
        }))
    }

    /// Ends a stream with an error as soon as there is a reason to.
    fn end<T>(self, stream: impl Stream<Item = Result<T, Status>>) -> impl Stream<Item = Result<T, Status>> {
        let state = (Box::pin(stream), Some(self.0));
        futures::stream::unfold(state, async |(mut stream, ending)| {
            let mut ending = ending?;
            tokio::select! {
                biased;
                status = &mut ending => Some((Err(status), (stream, None))),
                item = stream.next() => item.map(|item| (item, (stream, Some(ending)))),
            }
        })
    }
}
