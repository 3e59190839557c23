//! `etcdserverpb.Watch`: one stream with many watchers.
//!
//! The watch hub decides which events a watcher gets; this module fetches and translates them. A response is
//! created only when the connection has room for it, so the events of a slow client stay in the hub, where
//! their size is limited.
//!
//! - A client may only watch keys that it may read. This is checked when a watcher is created, and again
//!   after every change of users or roles. A watcher that has lost the right is canceled.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_kv::{AuthStatus, Caller, Event, KeyRange, StreamId, UserName, WatchId, WatchOutput};
use tokio::sync::{Notify, watch};
use tonic::{Request, Response, Status, Streaming};

use crate::auth::{Session, session, user_of};
use crate::budget::{Charge, Share, account};
use crate::connection::security::ClientName;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::reply::{EventBatch, Reply};
use crate::services::StreamTermination;
use crate::services::stream_watchers::{StreamWatchers, watcher_bytes};
use crate::translate;
use crate::usage::{Client, WatchPosition};

/// The gRPC service.
pub(crate) struct Watch {
    pub(super) node: Arc<Node>,
}

impl Watch {
    /// Opens a stream, whose requests are not decoded yet.
    pub(crate) fn watch(
        &self,
        request: Request<Streaming<Bytes>>,
    ) -> Response<BoxStream<'static, Result<Reply, Status>>> {
        let ending = StreamTermination::of(&self.node, request.metadata());
        let watching = Watching::open(&self.node, request);
        let responses = futures::stream::unfold(watching, async |mut watching| {
            let response = watching.next().await;
            Some((response, watching))
        });
        Response::new(ending.end(responses).boxed())
    }
}

/// The stream of one client.
struct Watching {
    node: Arc<Node>,
    session: Session,
    /// `None` once the client has closed its side of the stream.
    requests: Option<Streaming<Bytes>>,
    stream: StreamId,
    /// Notified when the hub has output for this stream.
    woken: Arc<Notify>,
    fetched: VecDeque<Fetched>,
    /// The response that was returned last, and the time of that.
    sending: Option<(ResponseKind, Instant)>,
    /// Notifies of changes of users and roles.
    auth: watch::Receiver<AuthStatus>,
    watched: StreamWatchers,
    position: Arc<WatchPosition>,
    /// The memory of the watchers and of `fetched`.
    charge: Charge,
}

/// A response that waits. Events take far more memory once they are translated, so that comes last.
enum Fetched {
    Output(WatchOutput),
    Translated(Box<WatchResponse>),
}

/// The kinds of responses in etcd's metrics.
enum ResponseKind {
    Events(usize),
    Progress,
    Control,
}

/// The next step of a stream.
enum Next {
    Request(Result<WatchRequest, Status>),
    AuthChanged,
    Fetch,
}

impl Watching {
    fn open(node: &Arc<Node>, request: Request<Streaming<Bytes>>) -> Watching {
        let woken = Arc::new(Notify::new());
        let waker = Arc::clone(&woken);
        let mut hub = node.shared().watches.lock();
        let stream = hub.open_stream(Arc::new(move || waker.notify_one()));
        drop(hub);
        let session = session(&request);
        let caller = session.caller();
        let client = Client {
            address: account(request.extensions()).address(),
            user: user_of(&caller).map(UserName::as_str),
            certificate: request.extensions().get().map(ClientName::as_str),
        };
        Watching {
            node: Arc::clone(node),
            session,
            position: node.usage.watchers.open(stream, client),
            charge: account(request.extensions()).charge(Share::Streams, 0),
            requests: Some(request.into_inner()),
            sending: None,
            stream,
            woken,
            fetched: VecDeque::new(),
            auth: node.shared().watch_auth(),
            watched: StreamWatchers::default(),
        }
    }

    /// Waits for the next response, or for the error that ends the stream. Watchers stay alive after the
    /// client has closed its side, until the stream is dropped.
    async fn next(&mut self) -> Result<Reply, Status> {
        self.time_last_response();
        loop {
            if self.auth.has_changed().unwrap_or(false) {
                // First of all, because the change may forbid responses that are ready to be sent.
                self.auth.mark_unchanged();
                self.recheck().await?;
            }
            if let Some(reply) = self.next_fetched() {
                return Ok(reply);
            }
            self.position.sent_all();
            self.fetched.shrink_to(KEPT_RESPONSES);
            self.settle();
            // Each of these may be dropped while it waits, and then loses nothing.
            let next = tokio::select! {
                request = next_request(&mut self.requests) => Next::Request(request),
                Ok(()) = self.auth.changed() => Next::AuthChanged,
                () = self.woken.notified() => Next::Fetch,
            };
            match next {
                Next::Request(request) => self.take(request?).await?,
                Next::AuthChanged => self.recheck().await?,
                Next::Fetch => {}
            }
            self.fetch().await?;
        }
    }

    async fn fetch(&mut self) -> Result<(), Status> {
        let outputs = self.node.shared().watches.lock().take(self.stream);

        let outputs = match outputs.is_in_memory() {
            true => outputs.read(),
            false => self.node.read_files(move || outputs.read()).await?,
        };
        let outputs = outputs.map_err(translate::refused)?;
        self.fetched.reserve(outputs.len());
        for output in outputs {
            self.fetched.push_back(match self.watched.observe(&output) {
                None => Fetched::Output(output),
                Some(cancel_reason) => Fetched::Translated(Box::new(WatchResponse {
                    cancel_reason,
                    ..translate::watch_response(&self.node, output)
                })),
            });
        }
        self.settle();
        Ok(())
    }

    /// Brings the charge up to date.
    fn settle(&mut self) {
        let pointers: usize = self
            .fetched
            .iter()
            .map(|fetched| size_of_val(fetched.events()))
            .sum();
        self.charge
            .resize(self.watched.bytes() + self.fetched.capacity() * size_of::<Fetched>() + pointers);
    }

    /// Takes the next response that waits, or as many small ones as fill a batch.
    fn next_fetched(&mut self) -> Option<Reply> {
        if let Fetched::Output(WatchOutput::Events { id, events, .. }) = self.fetched.front()? {
            if let Some(first) = events.first() {
                self.position.sending(first.revision(), *id);
            }
            if let Some(batch) = self.next_batch() {
                return Some(Reply::batch(batch));
            }
        }
        let fetched = self.fetched.pop_front()?;
        Some(self.reply(fetched))
    }

    fn next_batch(&mut self) -> Option<EventBatch> {
        let mut batch = EventBatch::new(&self.node.header_now());
        let mut count = 0;
        while let Some(Fetched::Output(output)) = self.fetched.front_mut()
            && let Some(taken) = batch.take_from(output)
        {
            count += taken;
            self.fetched.pop_front();
        }
        if count == 0 {
            return None;
        }
        self.sending = Some((ResponseKind::Events(count), Instant::now()));
        self.node.metrics().events.inc_by(count as u64);
        Some(batch)
    }

    fn reply(&mut self, fetched: Fetched) -> Reply {
        let count = fetched.events().len();
        let sent = match &fetched {
            Fetched::Output(WatchOutput::Events { .. }) => ResponseKind::Events(count),
            Fetched::Output(WatchOutput::Progress { .. }) => ResponseKind::Progress,
            Fetched::Output(_) | Fetched::Translated(_) => ResponseKind::Control,
        };
        self.sending = Some((sent, Instant::now()));
        self.node.metrics().events.inc_by(count as u64);
        let mut output = match fetched {
            Fetched::Output(output) => output,
            Fetched::Translated(response) => return (*response).into(),
        };
        if let WatchOutput::Events { events, prev_kv, .. } = &mut output
            && count > FEW_EVENTS
        {
            let events = std::mem::take(events);
            let prev_kv = *prev_kv;
            return Reply::events(&translate::watch_response(&self.node, output), events, prev_kv);
        }
        translate::watch_response(&self.node, output).into()
    }

    fn time_last_response(&mut self) {
        let Some((sent, since)) = self.sending.take() else {
            return;
        };
        let (metrics, took) = (&self.node.metrics().watch_loop, since.elapsed());
        match sent {
            ResponseKind::Events(count) => metrics.observe_events(took, count),
            ResponseKind::Progress => metrics.progress.observe(took.as_secs_f64()),
            ResponseKind::Control => metrics.control.observe(took.as_secs_f64()),
        }
    }

    async fn take(&mut self, request: WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => return self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                let id = WatchId(cancel.watch_id);
                self.node.shared().watches.lock().cancel(self.stream, id);
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.node.shared().watches.lock().request_progress(self.stream);
            }
            // etcd also ignores requests of unknown types, which newer clients may send.
            None => {}
        }
        Ok(())
    }

    /// Creates a watcher if the client may read its keys. If users change during the check, [`Self::recheck`]
    /// checks the new watcher as well.
    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Status> {
        let spec = translate::watch(request);
        if let Err(status) = self.reserve(&spec.keys) {
            return self.refuse(&status).await;
        }
        let check = |caller| self.check_watch(caller, &spec.keys);
        match self.session.act_now(&self.node, check).await {
            Ok(caller) => {
                self.session.log_watcher(&caller, &spec.keys, Ok(()));
                self.watched.create(&caller, spec.keys.clone());
                self.node.shared().watches.lock().create(self.stream, spec);
            }
            Err(status) if translate::is_etcd_error(&status, EtcdError::Stopped) => return Err(status),
            Err(status) => {
                let caller = self.session.caller_now(&self.node).await;
                let caller = caller.unwrap_or_else(|_| self.session.caller());
                self.session.log_watcher(&caller, &spec.keys, Err(&status));
                self.refuse(&status).await?;
            }
        }
        Ok(())
    }

    /// Returns the caller if it may watch these keys.
    async fn check_watch(&self, caller: Caller, keys: &KeyRange) -> Result<Caller, Status> {
        let query = Query::MayWatch(caller.clone(), keys.clone());
        let may = answer!(self.node.read_local(query).await?, May);
        may.map(|()| caller).map_err(translate::refused)
    }

    /// Responds that a watcher was not created, after all output that is already waiting.
    async fn refuse(&mut self, status: &Status) -> Result<(), Status> {
        self.fetch().await?;
        let refusal = translate::watch_denied(&self.node, status);
        self.fetched.push_back(Fetched::Translated(Box::new(refusal)));
        Ok(())
    }

    /// Reserves the memory of a watcher, unless it is beyond one of the limits.
    fn reserve(&mut self, keys: &KeyRange) -> Result<(), Status> {
        let limits = &self.node.config().limits;
        if self.watched.count() >= limits.max_watchers_per_stream {
            return Err(Status::resource_exhausted(format!(
                "quorate: this stream has reached its limit of {} watchers (--max-watchers-per-stream)",
                limits.max_watchers_per_stream
            )));
        }
        if self.node.shared().watches.lock().watchers() >= limits.max_watchers {
            return Err(Status::resource_exhausted(format!(
                "quorate: this member has reached its limit of {} watchers (--max-watchers)",
                limits.max_watchers
            )));
        }
        self.charge.grow_or_refuse(watcher_bytes(keys))
    }

    /// Cancels the watchers of keys that the client may no longer read.
    async fn recheck(&mut self) -> Result<(), Status> {
        // The ids of watchers that were just created are known only after this.
        self.fetch().await?;
        // The replicator's permissions do not depend on any user.
        if self.session.caller() == Caller::Member {
            return Ok(());
        }
        for (user, keys) in self.watched.by_user() {
            let query = Query::Unwatchable(user.clone(), keys);
            let unwatchable = answer!(self.node.read_local(query).await?, Unwatchable);
            for (keys, error) in unwatchable {
                let reason = translate::go_error(&translate::refused(error));
                for id in self.watched.deny(user.as_ref(), &keys, &reason) {
                    self.node.shared().watches.lock().cancel(self.stream, id);
                    // These events happened while the client still had the right, but it must not receive
                    // them any more.
                    self.fetched.retain(|fetched| !fetched.is_later_response_to(id));
                }
            }
        }
        self.fetch().await
    }
}

impl Fetched {
    fn events(&self) -> &[Arc<Event>] {
        match self {
            Fetched::Output(WatchOutput::Events { events, .. }) => events,
            Fetched::Output(_) | Fetched::Translated(_) => &[],
        }
    }

    /// True if it has events or the progress of this watcher.
    fn is_later_response_to(&self, watcher: WatchId) -> bool {
        matches!(self, Fetched::Output(WatchOutput::Events { id, .. } | WatchOutput::Progress { id: Some(id), .. }) if *id == watcher)
    }
}

/// Waits for the client's next request. Never returns once the client has closed its side of the stream.
async fn next_request(requests: &mut Option<Streaming<Bytes>>) -> Result<WatchRequest, Status> {
    if let Some(open) = requests
        && let Some(request) = open.message().await?
    {
        crate::routing::rpc::lists::check_watch(&request)?;
        return WatchRequest::decode(request).map_err(|error| Status::internal(error.to_string()));
    }
    *requests = None;
    std::future::pending().await
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.node.shared().watches.lock().close_stream(self.stream);
        self.node.usage.watchers.close(self.stream);
    }
}

/// A response with more events is encoded in pieces.
const FEW_EVENTS: usize = 16;
/// The length of the queue that an idle stream keeps.
const KEPT_RESPONSES: usize = 4;
