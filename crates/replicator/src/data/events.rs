//! The history of a cluster as whole revisions, each one after the one before it.

use crate::cluster::{Cluster, Connection};
use crate::error::{Error, RESTORE, Result};
use futures::stream;
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_etcd_api::mvccpb::KeyValue;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// A watch of all keys. It holds one message of the server, or one revision if that is larger.
pub(crate) struct Events<'a> {
    cluster: &'a Cluster,
    connection: Rc<Connection>,
    stream: Streaming<WatchResponse>,
    received: VecDeque<KeyValue>,
    /// True if the last received revision may go on in the next message.
    is_fragment: bool,
    pub(crate) next: i64,
}

impl<'a> Events<'a> {
    pub(crate) async fn from(cluster: &'a Cluster, first: i64) -> Result<Events<'a>> {
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: first,
            fragment: true,
            ..WatchCreateRequest::default()
        }));
        // The requests end here. Otherwise the watch would live on after it is dropped.
        let requests = stream::iter([WatchRequest { request_union }]);
        let connection = cluster.connection().await?;
        let mut client = WatchClient::new(connection.service.clone()).max_decoding_message_size(usize::MAX);
        Ok(Events {
            stream: cluster
                .wait(&connection, client.watch(requests))
                .await?
                .into_inner(),
            cluster,
            connection,
            received: VecDeque::new(),
            is_fragment: false,
            next: first,
        })
    }

    /// The changes of the next revision, in order. A deletion has the version 0. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Vec<KeyValue>> {
        let (cluster, next) = (self.cluster, self.next);
        while self
            .received
            .back()
            .is_none_or(|last| self.is_fragment && last.mod_revision == next)
        {
            let message = timeout(SILENCE_TIMEOUT, self.stream.message()).await;
            let message = message.ok().and_then(Result::transpose);
            let message = message
                .unwrap_or_else(|| Err(Status::unavailable("the watch stream was closed or timed out")));
            let message = message.map_err(|status| cluster.failed(&self.connection, &status))?;
            if message.canceled || message.compact_revision > 0 {
                let reason = if message.compact_revision > 0 {
                    "the revision has been compacted"
                } else {
                    &message.cancel_reason
                };
                let error = Error::Failed(format!("cannot watch {cluster} from revision {next}: {reason}"));
                return Err(error);
            }
            self.is_fragment = message.fragment;
            self.received
                .extend(message.events.into_iter().filter_map(|event| event.kv));
        }
        let count = self
            .received
            .iter()
            .take_while(|change| change.mod_revision == next)
            .count();
        if count == 0 {
            return Err(Error::HistoryCompacted(format!(
                "revision {next} is missing from the event history of {cluster}; {RESTORE}"
            )));
        }
        self.next += 1;
        Ok(self.received.drain(..count).collect())
    }
}

/// etcd reads all history that a watcher lacks before it sends any.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
