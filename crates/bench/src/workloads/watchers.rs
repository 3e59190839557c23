//! The watchers of a workload: one stream on each connection, resumed at another endpoint when it breaks.

use super::tally::{Digest, Tally};
use crate::connection::{Connection, Method};
use crate::grpc::{Messages, broken, decode, describe, encode};
use crate::options::Load;
use anyhow::anyhow;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

pub(super) struct Watchers {
    request: WatchCreateRequest,
    value_size: usize,
    timeout: Duration,
    streams: Vec<Stream>,
    sent: AtomicU64,
    acknowledged: Mutex<Digest>,
}

struct Stream {
    watchers: u64,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    created: u64,
    /// The revisions that all watchers of the stream have.
    seen: Digest,
    failure: Option<String>,
}

impl Watchers {
    pub(super) fn new(load: &Load, count: u64, request: WatchCreateRequest, value_size: usize) -> Self {
        let streams = load.conns.get().min(count);
        let stream = |number: u64| Stream {
            watchers: (count - number).div_ceil(streams),
            state: watch::Sender::default(),
        };
        Self {
            request,
            value_size,
            timeout: load.timeout,
            streams: (0..streams).map(stream).collect(),
            sent: AtomicU64::new(0),
            acknowledged: Mutex::default(),
        }
    }

    /// Creates the watchers of connection `number`, if it has any.
    pub(super) async fn start(
        self: Arc<Self>,
        number: usize,
        connection: Rc<Connection>,
    ) -> anyhow::Result<()> {
        let Some(stream) = self.streams.get(number) else {
            return Ok(());
        };
        spawn_local(self.clone().follow(number, connection));
        let created = self.wait(stream, &|state| state.created >= stream.watchers).await;
        created.map_err(|reason| anyhow!("cannot create the watchers: {reason}"))
    }

    pub(super) fn write_sent(&self) {
        self.sent.fetch_add(1, Relaxed);
    }

    pub(super) fn write_acknowledged(&self, revision: i64) {
        self.acknowledged.lock().expect("no holder panics").add(revision);
    }

    /// Waits until each watcher has reached `revision`.
    pub(super) async fn wait_for(&self, revision: i64) -> Result<(), String> {
        for stream in &self.streams {
            self.wait(stream, &|state| state.seen.latest >= revision).await?;
        }
        Ok(())
    }

    /// Waits for the last event, checks that none was lost, and returns the number of all.
    pub(super) async fn finish(&self) -> Result<u64, String> {
        let acknowledged = *self.acknowledged.lock().expect("no holder panics");
        self.wait_for(acknowledged.latest).await?;
        let mut events = 0;
        for stream in &self.streams {
            let seen = stream.state.borrow().seen;
            seen.check(acknowledged, self.sent.load(Relaxed))?;
            events += seen.count * stream.watchers;
        }
        Ok(events)
    }

    async fn wait(&self, stream: &Stream, is_done: &dyn Fn(&State) -> bool) -> Result<(), String> {
        let mut state = stream.state.subscribe();
        while state.borrow().failure.is_none() && !is_done(&state.borrow()) {
            if timeout(self.timeout, state.changed()).await.is_err() {
                return Err("a watcher received no response within --timeout".to_owned());
            }
        }
        state.borrow().failure.clone().map_or(Ok(()), Err)
    }

    async fn follow(self: Arc<Self>, number: usize, connection: Rc<Connection>) {
        let stream = &self.streams[number];
        let mut tally = Tally::new(stream.watchers, self.request.start_revision);
        loop {
            let opened = Instant::now();
            let Err(status) = self.receive(stream, &connection, &mut tally).await;
            if status.code() != Code::Unavailable {
                return stream
                    .state
                    .send_modify(|state| state.failure = Some(describe(&status)));
            }
            connection.move_on(opened);
            sleep(RESUME_AFTER).await;
        }
    }

    /// Creates each watcher where it left off, and counts events until the stream fails.
    async fn receive(
        &self,
        stream: &Stream,
        connection: &Connection,
        tally: &mut Tally,
    ) -> Result<!, Status> {
        let (response, mut requests) = connection.begin(Method::Watch).await?;
        let mut creations = Vec::new();
        for (watch_id, &start_revision) in (1..).zip(&tally.next) {
            let create = WatchCreateRequest {
                watch_id,
                start_revision,
                ..self.request.clone()
            };
            let request_union = Some(RequestUnion::CreateRequest(create));
            creations.extend_from_slice(&encode(&WatchRequest { request_union }));
        }
        requests.send_data(creations.into(), false).map_err(broken)?;
        let mut messages = Messages::of(response).await?;
        while let Some(message) = messages.next().await? {
            let (response, before): (WatchResponse, _) = (decode(message)?, tally.complete);
            self.count(&response, tally)?;
            if response.created || tally.complete != before {
                stream.state.send_modify(|state| {
                    state.created += u64::from(response.created);
                    state.seen = tally.complete;
                });
            }
        }
        Err(Status::unavailable("the server closed the watch stream"))
    }

    fn count(&self, response: &WatchResponse, tally: &mut Tally) -> Result<(), Status> {
        if response.canceled {
            return Err(Status::cancelled(match response.compact_revision {
                0 => &response.cancel_reason,
                _ => "watch canceled because its next revision was compacted",
            }));
        }
        for event in &response.events {
            let Some(written) = event.kv.as_ref().filter(|kv| kv.value.len() == self.value_size) else {
                return Err(Status::data_loss("a watch event is missing the written value"));
            };
            let has_previous = event.prev_kv.as_ref().is_some_and(|previous| {
                previous.key == written.key && previous.version.checked_add(1) == Some(written.version)
            });
            if self.request.prev_kv && !has_previous {
                return Err(Status::data_loss(
                    "a watch event has a missing or incorrect previous key-value pair (prev_kv)",
                ));
            }
            tally
                .add(response.watch_id, written.mod_revision)
                .map_err(Status::data_loss)?;
        }
        Ok(())
    }
}

const RESUME_AFTER: Duration = Duration::from_millis(20);
