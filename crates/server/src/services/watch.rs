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

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::watch_server::Watch as WatchRpc;
use quorate_etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_kv::{AuthStatus, Caller, KeyRange, StreamId, WatchId};
use tokio::sync::{Notify, watch};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use crate::auth::{AuthAnswer, AuthQuestion, Session, session};
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::services::stream_watchers::StreamWatchers;
use crate::services::{StreamTermination, unexpected};
use crate::translate;

/// The gRPC service.
pub(crate) struct Watch {
    node: Arc<Node>,
}

impl Watch {
    /// Creates the service of `node`.
    pub(crate) fn new(node: &Arc<Node>) -> Watch {
        let node = Arc::clone(node);
        Watch { node }
    }
}

#[tonic::async_trait]
impl WatchRpc for Watch {
    type WatchStream = BoxStream<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let ending = StreamTermination::of(&self.node, request.metadata());
        let session = session(&request);
        let watching = Watching::open(&self.node, session, request.into_inner());
        let responses = futures::stream::unfold(watching, async |mut watching| {
            let response = watching.next().await;
            Some((response, watching))
        });
        Ok(Response::new(Box::pin(ending.end(responses))))
    }
}

/// The stream of one client.
struct Watching {
    node: Arc<Node>,
    session: Session,
    /// `None` once the client has closed its side of the stream.
    requests: Option<Streaming<WatchRequest>>,
    stream: StreamId,
    /// Notified when the hub has output for this stream.
    woken: Arc<Notify>,
    fetched: VecDeque<WatchResponse>,
    /// Notifies of changes of users and roles.
    auth: watch::Receiver<AuthStatus>,
    watched: StreamWatchers,
}

/// The next step of a stream.
enum Next {
    Request(Result<WatchRequest, Status>),
    AuthChanged,
    Fetch,
}

impl Watching {
    fn open(node: &Arc<Node>, session: Session, requests: Streaming<WatchRequest>) -> Watching {
        let woken = Arc::new(Notify::new());
        let waker = Arc::clone(&woken);
        let mut hub = node.shared().watches.lock();
        let stream = hub.open_stream(Arc::new(move || waker.notify_one()));
        drop(hub);
        Watching {
            node: Arc::clone(node),
            session,
            requests: Some(requests),
            stream,
            woken,
            fetched: VecDeque::new(),
            auth: node.shared().watch_auth(),
            watched: StreamWatchers::default(),
        }
    }

    /// Waits for the next response, or for the error that ends the stream. Watchers stay alive after the
    /// client has closed its side, until the stream is dropped.
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if self.auth.has_changed().unwrap_or(false) {
                // First of all, because the change may forbid responses that are ready to be sent.
                self.auth.mark_unchanged();
                self.recheck().await?;
            }
            if let Some(response) = self.fetched.pop_front() {
                return Ok(response);
            }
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
        for output in outputs.map_err(|error| translate::refused(&error))? {
            let reason = self.watched.observe(&output);
            let mut response = translate::watch_response(&self.node, output);
            self.node.metrics().events.inc_by(response.events.len() as u64);
            if let Some(reason) = reason {
                response.cancel_reason = reason;
            }
            self.fetched.push_back(response);
        }
        Ok(())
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
        if let Err(status) = self.room() {
            self.refuse(&status).await?;
            return Ok(());
        }
        let check = |caller| self.check_watch(caller, &spec.keys);
        match self.session.act_now(&self.node, check).await {
            Ok(caller) => {
                self.session.log_watcher(&caller, &spec.keys, Ok(()));
                self.watched.create(&caller, spec.keys.clone());
                self.node.shared().watches.lock().create(self.stream, spec);
            }
            Err(status) if status.message() == EtcdError::Stopped.message() => return Err(status),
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
        let question = AuthQuestion::MayWatch(caller.clone(), keys.clone());
        let AuthAnswer::May(may) = self.ask(question).await? else {
            return Err(unexpected());
        };
        may.map(|()| caller).map_err(|error| translate::refused(&error))
    }

    /// Responds that a watcher was not created, after all output that is already waiting.
    async fn refuse(&mut self, status: &Status) -> Result<(), Status> {
        self.fetch().await?;
        let refusal = translate::watch_denied(&self.node, status);
        self.fetched.push_back(refusal);
        Ok(())
    }

    /// Refuses a watcher beyond one of the limits.
    fn room(&self) -> Result<(), Status> {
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
        Ok(())
    }

    /// Cancels the watchers of keys that the client may no longer read.
    async fn recheck(&mut self) -> Result<(), Status> {
        // The ids of watchers that were just created are known only after this.
        self.fetch().await?;
        for (user, keys) in self.watched.by_user() {
            let question = AuthQuestion::Unwatchable(user.clone(), keys);
            let AuthAnswer::Unwatchable(unwatchable) = self.ask(question).await? else {
                return Err(unexpected());
            };
            for (keys, error) in unwatchable {
                let reason = translate::go_error(&translate::refused(&error));
                for id in self.watched.deny(user.as_ref(), &keys, &reason) {
                    self.node.shared().watches.lock().cancel(self.stream, id);
                    // These events happened while the client still had the right, but it must not receive
                    // them any more.
                    self.fetched
                        .retain(|response| response.watch_id != id.0 || response.created);
                }
            }
        }
        self.fetch().await?;
        Ok(())
    }

    async fn ask(&self, question: AuthQuestion) -> Result<AuthAnswer, Status> {
        Ok(answer!(self.node.read_local(Query::Auth(question)).await?, Auth))
    }
}

/// Waits for the client's next request. Never returns once the client has closed its side of the stream.
async fn next_request(requests: &mut Option<Streaming<WatchRequest>>) -> Result<WatchRequest, Status> {
    if let Some(open) = requests
        && let Some(request) = open.message().await?
    {
        return Ok(request);
    }
    *requests = None;
    std::future::pending().await
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.node.shared().watches.lock().close_stream(self.stream);
    }
}
