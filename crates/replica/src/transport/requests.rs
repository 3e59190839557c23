//! Requests that the program on one member sends to the program on another, such as for its statistics.
//!
//! - The transport does not interpret them. They use connections of their own, so they delay no heartbeat.
//! - At most [`MAX_PENDING`] requests to one peer are under way. Further ones are refused, and none waits.
//! - A request ends, with its connection, when its caller stops waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::codec::frame::MAX_BODY_BYTES;
use quorate_node::codec::{Frame, Refusal};
use quorate_node::storage::ancestry::Ancestry;
use quorate_node::timeouts::SLOW_PEER;
use quorate_raft::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use super::connection::{Connection, ConnectionError};
use super::roster::Roster;
use super::{LinkState, Links, TransportContext, bulk};
use crate::machine::Machine;
use crate::recovery::Gate;
use crate::replica::Replica;
use crate::tls::Security;
use crate::{Config, PeerDialer};

impl<M: Machine> Replica<M> {
    /// Sends a request to the program on another member, and returns its response. The caller sets the time limit.
    /// The error is a phrase that says why there is no response.
    ///
    /// This is for `quorate-server`, and may change in any release.
    #[doc(hidden)]
    pub async fn request_of_peer(&self, peer: NodeId, body: Bytes) -> Result<Bytes, String> {
        let response = self.send_request(peer, body).await;
        response.map_err(|error| error.to_string())
    }

    async fn send_request(&self, peer: NodeId, body: Bytes) -> Result<Bytes, RequestError> {
        let requests = self
            .shared
            .requests
            .as_ref()
            .ok_or(RequestError::InMemoryNetwork)?;
        let (respond, response) = oneshot::channel();
        let request = Outgoing { peer, body, respond };
        let sent = requests.outgoing.try_send(request);
        sent.map_err(|_| RequestError::QueueFull)?;
        response.await.map_err(|_| RequestError::Stopping)?
    }

    /// Sets the function that gets the requests of other members, with the means to respond. It runs on the loop's
    /// thread, and must not block. Only the first call has an effect.
    ///
    /// This is for `quorate-server`, and may change in any release.
    #[doc(hidden)]
    pub fn on_peer_request(&self, handler: impl Fn(Bytes, oneshot::Sender<Bytes>) + Send + Sync + 'static) {
        if let Some(requests) = &self.shared.requests {
            requests.handler.get_or_init(|| Box::new(handler));
        }
    }
}

/// The reason why a request to a peer has no response.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("peer requests are not supported on an in-memory network")]
    InMemoryNetwork,
    #[error("the peer request queue is full or closed")]
    QueueFull,
    #[error("this member is stopping")]
    Stopping,
    #[error("too many pending requests to the peer")]
    TooManyPending,
    #[error("the peer is not a member of the cluster")]
    NotAMember,
    /// The connection for Raft messages is down, with this error message.
    #[error("{0}")]
    LinkDown(String),
    #[error(transparent)]
    Connection(#[from] ConnectionError),
}

/// The ends that the program and the transport share.
pub(crate) struct Requests {
    outgoing: mpsc::Sender<Outgoing>,
    handler: OnceLock<Handler>,
    /// Set if the member is managed.
    listed: OnceLock<Listed>,
    /// Set if the process takes part in recoveries.
    pub(crate) gate: Option<Gate>,
    pub(crate) dialer: PeerDialer,
    pub(super) links: Arc<Links>,
    roster: watch::Sender<Arc<Roster>>,
}

/// What the transport of a managed member may ask. Both run on the loop's thread.
pub(crate) struct Listed {
    /// Encodes the member's process status, given the ancestry of its cluster.
    pub(crate) process_status: Box<dyn Fn(&Ancestry) -> Bytes + Send + Sync>,
    /// Returns the addresses in its list of members. This node also asks there who the members are, because all those
    /// in its log may have lost their data.
    pub(crate) addresses: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

type Handler = Box<dyn Fn(Bytes, oneshot::Sender<Bytes>) + Send + Sync>;

/// A request of this node.
pub(super) struct Outgoing {
    peer: NodeId,
    body: Bytes,
    respond: oneshot::Sender<Result<Bytes, RequestError>>,
}

/// The connections to one peer.
struct Pool {
    permits: Arc<Semaphore>,
    /// The unused ones, each with the time of its last response.
    idle: Mutex<Vec<(Connection, Instant)>>,
}

impl Requests {
    pub(super) fn new(
        roster: &watch::Sender<Arc<Roster>>,
        config: &Config,
        links: &Arc<Links>,
        security: Option<Arc<Security>>,
    ) -> (Arc<Self>, mpsc::Receiver<Outgoing>) {
        let (outgoing, receiver) = mpsc::channel(MAX_QUEUED);
        let (handler, listed) = (OnceLock::new(), OnceLock::new());
        (
            Arc::new(Self {
                outgoing,
                handler,
                listed,
                gate: config.gate.clone(),
                dialer: PeerDialer { security },
                links: Arc::clone(links),
                roster: roster.clone(),
            }),
            receiver,
        )
    }

    /// Lets the transport of a managed member answer questions for its process status, and read its list of members.
    pub(crate) fn set_listed(&self, listed: Listed) {
        self.listed.get_or_init(|| listed);
    }

    /// Dials these members at these addresses, whatever the log says.
    pub(crate) fn set_moved(&self, moved: &BTreeMap<NodeId, String>) {
        self.roster
            .send_modify(|roster| *roster = Arc::new(roster.with_moved(moved)));
    }

    /// The addresses in the list of members, if there is one.
    pub(super) fn listed_addresses(&self) -> Vec<String> {
        self.listed
            .get()
            .map_or_else(Vec::new, |listed| (listed.addresses)())
    }

    /// The frame that answers the question for this member's process status.
    pub(super) fn process_status(&self, ancestry: &Ancestry) -> Frame {
        match self.listed.get() {
            Some(listed) => Frame::Response((listed.process_status)(ancestry)),
            None => Frame::Refusal(Refusal::because(
                "the member is still starting or was started without a members file",
            )),
        }
    }

    /// The frame that answers a peer's request.
    pub(super) async fn respond(&self, body: Bytes) -> Frame {
        let (respond, response) = oneshot::channel();
        match self.handler.get() {
            Some(handler) => handler(body, respond),
            None => drop(respond),
        }
        match timeout(SLOW_PEER, response).await {
            Ok(Ok(response)) => Frame::Response(response),
            _ => Frame::Refusal(Refusal::because(
                "the member is not currently handling peer requests",
            )),
        }
    }
}

/// Sends this node's requests for as long as it runs.
pub(super) async fn send(shared: Arc<TransportContext>, mut requests: mpsc::Receiver<Outgoing>) {
    let mut pools: BTreeMap<NodeId, Arc<Pool>> = BTreeMap::new();
    loop {
        let request = match pools.is_empty() {
            true => Ok(requests.recv().await),
            false => timeout(KEPT_IDLE, requests.recv()).await,
        };
        pools.retain(|_, pool| {
            let mut idle = pool.idle.lock();
            idle.retain(|(_, since)| since.elapsed() < KEPT_IDLE);
            !idle.is_empty() || Arc::strong_count(pool) > 1
        });
        let request = match request {
            Ok(Some(request)) => request,
            Ok(None) => return,
            Err(_elapsed) => continue,
        };
        let pool = pools.entry(request.peer).or_insert_with(|| {
            let (permits, idle) = (Arc::new(Semaphore::new(MAX_PENDING)), Mutex::default());
            Arc::new(Pool { permits, idle })
        });
        let Ok(permit) = Arc::clone(&pool.permits).try_acquire_owned() else {
            let _ = request.respond.send(Err(RequestError::TooManyPending));
            continue;
        };
        tokio::spawn(carry(Arc::clone(&shared), Arc::clone(pool), request, permit));
    }
}

async fn carry(
    shared: Arc<TransportContext>,
    pool: Arc<Pool>,
    request: Outgoing,
    _permit: OwnedSemaphorePermit,
) {
    let mut respond = request.respond;
    tokio::select! {
        response = exchange(&shared, &pool, request.peer, request.body) => drop(respond.send(response)),
        () = respond.closed() => {}
    }
}

async fn exchange(
    shared: &TransportContext,
    pool: &Pool,
    peer: NodeId,
    body: Bytes,
) -> Result<Bytes, RequestError> {
    match shared.links.all().remove(&peer).map(|link| link.state) {
        None => return Err(RequestError::NotAMember),
        // Connections to a frozen process would pile up in its queue, and all arrive when it goes on.
        Some(LinkState::Down { error, .. }) => return Err(RequestError::LinkDown(error)),
        Some(LinkState::Connecting | LinkState::Connected) => {}
    }
    let request = Frame::Request(body);
    let idle = pool.idle.lock().pop();
    // The peer may have restarted since, so a failure here is not final.
    if let Some((connection, _)) = idle
        && let Ok(response) = exchange_on(connection, pool, &request).await
    {
        return Ok(response);
    }
    let connection = bulk::dial(shared, peer).await?;
    Ok(exchange_on(connection, pool, &request).await?)
}

async fn exchange_on(
    mut connection: Connection,
    pool: &Pool,
    request: &Frame,
) -> Result<Bytes, ConnectionError> {
    match connection.ask(request, MAX_BODY_BYTES).await? {
        Frame::Response(response) => {
            pool.idle.lock().push((connection, Instant::now()));
            Ok(response)
        }
        other => Err(ConnectionError::Unexpected(other.name())),
    }
}

const MAX_PENDING: usize = 8;
const MAX_QUEUED: usize = 256;
/// An unused connection is closed after once or twice this time, before [`SLOW_PEER`] makes the peer complain.
const KEPT_IDLE: Duration = Duration::from_secs(SLOW_PEER.as_secs() / 3);
