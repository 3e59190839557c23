//! A cluster's history as a sequence of whole revisions.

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
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, Streaming};

/// A watch of all keys. It buffers one message, or one revision if that is larger.
pub(super) struct Events<'a> {
    cluster: &'a Cluster,
    connection: Rc<Connection>,
    /// `None` after a message that was too large.
    stream: Option<Streaming<WatchResponse>>,
    framing: Framing,
    received: VecDeque<KeyValue>,
    /// True if the last received revision may continue in the next message.
    is_fragment: bool,
    next_revision: i64,
}

#[derive(Clone, Copy, PartialEq)]
enum Framing {
    Whole,
    Fragments,
}

impl<'a> Events<'a> {
    /// Watches from the revision `first` on.
    pub(super) async fn watch(cluster: &'a Cluster, first: i64) -> Result<Events<'a>> {
        // The time that etcd needs to build a fragment is quadratic in the number of its events.
        let framing = if cluster.is_etcd().await? {
            Framing::Whole
        } else {
            Framing::Fragments
        };
        Events::open(cluster, first, framing).await
    }

    async fn open(cluster: &'a Cluster, first: i64, framing: Framing) -> Result<Events<'a>> {
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: first,
            fragment: framing == Framing::Fragments,
            ..WatchCreateRequest::default()
        }));
        // The request stream ends here. Otherwise the watch would outlive this value.
        let requests = stream::iter([WatchRequest { request_union }]);
        let connection = cluster.connection().await?;
        let mut client =
            WatchClient::new(connection.service.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let response = cluster.wait(&connection, client.watch(requests)).await?;
        Ok(Events {
            cluster,
            connection,
            stream: Some(response.into_inner()),
            framing,
            received: VecDeque::new(),
            is_fragment: false,
            next_revision: first,
        })
    }

    /// Returns false once the connection has failed, or its route is outdated.
    pub(super) fn is_usable(&self) -> bool {
        self.cluster.is_usable(&self.connection)
    }

    /// Returns the changes of the next revision, in order. There is at least one, and a deletion has the version 0.
    /// Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Result<Vec<KeyValue>> {
        while !self.has_whole_revision() {
            self.receive().await?;
        }
        let revision = self.next_revision;
        let count = self
            .received
            .iter()
            .take_while(|change| change.mod_revision == revision)
            .count();
        if count == 0 {
            return Err(Error::HistoryCompacted(format!(
                "revision {revision} is missing from the event history of {}; {RESTORE}",
                self.cluster
            )));
        }
        self.next_revision += 1;
        let changes = self.received.drain(..count).collect();
        if self.received.is_empty() {
            // Releases the buffer, which a large revision may have grown.
            self.received = VecDeque::new();
        }
        Ok(changes)
    }

    fn has_whole_revision(&self) -> bool {
        self.received
            .back()
            .is_some_and(|last| !self.is_fragment || last.mod_revision != self.next_revision)
    }

    async fn receive(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let Some(stream) = &mut self.stream else {
            // etcd sends up to 1,000 revisions at once. If their values are this large, fragments are cheap.
            *self = Events::open(cluster, self.next_revision, Framing::Fragments).await?;
            return Ok(());
        };
        let deadline = Instant::now() + SILENCE_TIMEOUT;
        let received = loop {
            match timeout(CONNECTION_CHECK_INTERVAL, stream.message()).await {
                Ok(received) => break received,
                // Another request may find out much sooner that the member is unreachable.
                Err(_) if Instant::now() < deadline && cluster.is_usable(&self.connection) => {}
                Err(_) => break Ok(None),
            }
        };
        let status = match received {
            Ok(Some(message)) => return self.accept(message),
            Ok(None) => Status::unavailable("the watch stream was closed or timed out"),
            Err(status) => status,
        };
        if status.code() == Code::OutOfRange && self.framing == Framing::Whole {
            self.stream = None;
            return Ok(());
        }
        Err(cluster.failed(&self.connection, &status))
    }

    fn accept(&mut self, message: WatchResponse) -> Result<()> {
        let is_compacted = message.compact_revision > 0;
        if message.canceled || is_compacted {
            let reason = if is_compacted {
                "the revision has been compacted"
            } else {
                &message.cancel_reason
            };
            return Err(Error::Failed(format!(
                "cannot watch {} from revision {}: {reason}",
                self.cluster, self.next_revision
            )));
        }
        self.is_fragment = message.fragment;
        self.received
            .extend(message.events.into_iter().filter_map(|event| event.kv));
        Ok(())
    }
}

/// etcd reads all history that a watcher lacks before it sends any.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Enough for a revision that deletes a million keys of 200 bytes.
const MAX_MESSAGE_BYTES: usize = 256 << 20;
