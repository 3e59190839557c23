//! The watch streams of one server: the requests on them, and the responses.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::{WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::grouping::Group;
use crate::outcome::Ids;
use crate::subject::TIMEOUT;

/// A watch stream, and the events that came on it.
///
/// It also checks two promises that every server makes. All events of a revision are in one response, unless that
/// is marked as a fragment. The revision in a header is never lower than that of an event before it.
pub(crate) struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: mpsc::UnboundedReceiver<Result<WatchResponse, Status>>,
    /// The events that came since the last [`WatchStream::clear`], by watcher.
    events: BTreeMap<i64, Vec<String>>,
    /// The responses in which those events came.
    groups: Vec<Group>,
    /// The newest revision of an event of each watcher.
    reached: BTreeMap<i64, i64>,
    /// The revision with which the last response to each watcher ended, unless the response was a fragment.
    closed: BTreeMap<i64, i64>,
    /// The watchers that were created and not canceled, each with the revision at its creation.
    living: BTreeMap<i64, i64>,
}

/// A response that answers a request rather than a change.
#[derive(Debug)]
pub(crate) enum Answer {
    Created(WatchResponse),
    Canceled(i64),
    Progress(WatchResponse),
}

impl WatchStream {
    /// Opens a stream.
    pub(crate) async fn open(channel: Channel) -> Result<WatchStream> {
        let (requests, receiver) = mpsc::channel(16);
        let (sender, responses) = mpsc::unbounded_channel();
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        // Real servers answer with headers only after the first request.
        tokio::spawn(async move {
            let outgoing = tokio_stream::wrappers::ReceiverStream::new(receiver);
            match client.watch(outgoing).await {
                Ok(stream) => forward(stream.into_inner(), &sender).await,
                // If the receiver is gone, nobody needs the error.
                Err(status) => drop(sender.send(Err(status))),
            }
        });
        Ok(WatchStream {
            requests,
            responses,
            events: BTreeMap::new(),
            groups: Vec::new(),
            reached: BTreeMap::new(),
            closed: BTreeMap::new(),
            living: BTreeMap::new(),
        })
    }

    /// Sends a request.
    pub(crate) async fn send(&self, request: RequestUnion) -> Result<()> {
        let request = WatchRequest {
            request_union: Some(request),
        };
        self.requests
            .send(request)
            .await
            .context("the watch stream has ended")
    }

    /// Waits for the answer that `wanted` accepts. Events that come before it are kept.
    pub(crate) async fn answer(&mut self, ids: &Ids, wanted: impl Fn(&Answer) -> bool) -> Result<Answer> {
        loop {
            match self.receive(ids).await? {
                Some(answer) if wanted(&answer) => return Ok(answer),
                Some(_) | None => {}
            }
        }
    }

    /// Waits until a watcher has received an event of this revision.
    pub(crate) async fn reach(&mut self, ids: &Ids, watcher: i64, revision: i64) -> Result<()> {
        while self
            .reached
            .get(&watcher)
            .is_none_or(|reached| *reached < revision)
        {
            self.receive(ids).await?;
        }
        Ok(())
    }

    /// The events of all watchers but `without`, by watcher, including those that have arrived by now.
    pub(crate) fn changes(&mut self, ids: &Ids, without: i64) -> Result<BTreeMap<i64, Vec<String>>> {
        while let Ok(response) = self.responses.try_recv() {
            let response = response.map_err(|status| anyhow::anyhow!("the watch stream ended: {status}"))?;
            self.note(response, ids)?;
        }
        let mut changes = self.events.clone();
        changes.remove(&without);
        Ok(changes)
    }

    /// The responses with events that were read since the last [`WatchStream::clear`].
    pub(crate) fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// True if a watcher was created and not canceled, according to the responses so far.
    pub(crate) fn is_watching(&self, watcher: i64) -> bool {
        self.living.contains_key(&watcher)
    }

    /// Drops the events that came so far.
    pub(crate) fn clear(&mut self) {
        self.events.clear();
        self.groups.clear();
    }

    async fn receive(&mut self, ids: &Ids) -> Result<Option<Answer>> {
        let Ok(response) = tokio::time::timeout(TIMEOUT, self.responses.recv()).await else {
            bail!("no watch response came for {TIMEOUT:?}");
        };
        let response = response.context("the watch stream has ended")?;
        let response = response.map_err(|status| anyhow::anyhow!("the watch stream ended: {status}"))?;
        self.note(response, ids)
    }

    fn group_of(&self, response: &WatchResponse) -> Option<Group> {
        let first = response.events.first()?.kv.as_ref()?.mod_revision;
        let created_at = self.living.get(&response.watch_id);
        Some(Group {
            watcher: response.watch_id,
            first,
            last: response.events.last()?.kv.as_ref()?.mod_revision,
            header: response.header.as_ref()?.revision,
            is_live: created_at.is_some_and(|created_at| first > *created_at),
        })
    }

    fn note(&mut self, mut response: WatchResponse, ids: &Ids) -> Result<Option<Answer>> {
        let id = response.watch_id;
        self.groups.extend(self.group_of(&response));
        for event in std::mem::take(&mut response.events).iter_mut() {
            ids.event(event);
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if self.closed.get(&id) == Some(&revision) {
                bail!("watcher {id}: revision {revision} continues after a response that was no fragment");
            }
            self.reached.insert(id, revision);
            self.events
                .entry(id)
                .or_default()
                .push(shortened(&format!("{event:?}")));
        }
        let reached = self.reached.get(&id).copied().unwrap_or(0);
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        if header < reached && !response.created {
            bail!("watcher {id}: a header says revision {header} after an event of {reached}");
        }
        match response.fragment {
            true => self.closed.remove(&id),
            false => self.closed.insert(id, reached),
        };
        if response.created {
            if !response.canceled {
                self.living.insert(id, header);
            }
            return Ok(Some(Answer::Created(response)));
        }
        if response.canceled {
            let what = format!(
                "canceled {} {:?}",
                response.compact_revision, response.cancel_reason
            );
            self.events.entry(id).or_default().push(what);
            self.reached.remove(&id);
            self.closed.remove(&id);
            self.living.remove(&id);
            return Ok(Some(Answer::Canceled(id)));
        }
        Ok((id == ALL_WATCHERS).then_some(Answer::Progress(response)))
    }
}

async fn forward(
    mut stream: Streaming<WatchResponse>,
    to: &mpsc::UnboundedSender<Result<WatchResponse, Status>>,
) {
    while let Some(response) = stream.message().await.transpose() {
        let is_end = response.is_err();
        if to.send(response).is_err() || is_end {
            return;
        }
    }
}

/// The text, cut short if a long value makes it hard to read.
fn shortened(text: &str) -> String {
    match text.char_indices().nth(600) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], text.len()),
        None => text.to_owned(),
    }
}

/// The id of responses that are for all watchers of a stream.
const ALL_WATCHERS: i64 = -1;
