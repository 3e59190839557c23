//! The connection to one of the two clusters.
//!
//! - Each new connection is checked: it must lead to the same cluster, with the rights of root.
//! - Every call has a timeout. Only a call whose login was refused is repeated, because that has had no effect.

use super::problem::{Problem, Result, fatal, transient};
use super::users::{FOLLOWER, Users};
use crate::args::Keys;
use crate::connection::{Client, Credentials, Service};
use crate::failure::{self, Failure};
use crate::flags::Global;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use prost::Message;
use quorate_etcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_etcd_api::{EtcdError, Untyped};
use quorate_kv::follow::{FollowEntry, Pairing, Side};
use quorate_kv::{Command, Revision};
use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Request, Status};

/// One cluster, with what is known of it.
pub(super) struct Cluster {
    pub(super) side: Side,
    pub(super) flags: Global,
    /// The operator's login. The old cluster has a second one: see [`FOLLOWER`].
    pub(super) logins: Vec<Client>,
    connection: Mutex<Option<Rc<Connection>>>,
    id: Cell<Option<u64>>,
    /// A revision before which none can be read.
    oldest: Cell<i64>,
    /// The users as they were last read with their passwords.
    pub(super) known_users: RefCell<Option<Users>>,
}

pub(super) struct Connection {
    pub(super) service: Service,
    pub(super) id: u64,
    is_etcd: bool,
    login: usize,
    is_broken: Cell<bool>,
}

impl Cluster {
    pub(super) fn new(side: Side, flags: Global, login: Option<Credentials>) -> Result<Cluster, Failure> {
        let mut logins = vec![Client::with_login(&flags, flags.tls()?, login)?];
        if side == Side::Old {
            let own = Credentials::of_user(FOLLOWER, FOLLOWER, "")?;
            logins.push(Client::with_login(&flags, flags.tls()?, own)?);
        }
        Ok(Cluster {
            side,
            flags,
            logins,
            connection: Mutex::default(),
            id: Cell::default(),
            oldest: Cell::new(1),
            known_users: RefCell::default(),
        })
    }

    /// Refuses every cluster with another id from now on.
    pub(super) fn expect_id(&self, id: u64) -> Result<()> {
        match self.id.get().filter(|known| *known != id) {
            Some(known) => Err(fatal!(
                "cluster ID mismatch: {self} is not the cluster that this migration was started with (IDs \
                 {known:x} and {id:x}); check --old and --endpoints"
            )),
            None => {
                self.id.set(Some(id));
                Ok(())
            }
        }
    }

    pub(super) async fn is_etcd(&self) -> Result<bool> {
        Ok(self.connection().await?.is_etcd)
    }

    /// The newest revision, read linearizably.
    pub(super) async fn revision(&self) -> Result<i64> {
        let header = self.range(probe(0)).await?.header.unwrap_or_default();
        // A channel reconnects by itself, and another cluster may have the address by then.
        self.expect_id(header.cluster_id).map(|()| header.revision)
    }

    /// The oldest revision that can be read. No cheap call tells it, so it is searched.
    pub(super) async fn oldest_revision(&self) -> Result<i64> {
        let is_compacted = async |revision| match self.range(probe(revision)).await {
            Err(problem) if problem.is(EtcdError::Compacted) => Ok(true),
            outcome => outcome.map(|_| false),
        };
        let known = self.oldest.get();
        if is_compacted(known).await? {
            self.oldest
                .set(last_where(known, self.revision().await?, is_compacted).await? + 1);
        }
        Ok(self.oldest.get())
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        self.call("KV/Range", &request).await
    }

    /// The pairing that a Quorate stores.
    pub(super) async fn pairing(&self) -> Result<Pairing> {
        self.call(READ, &()).await
    }

    /// Replaces the pairing, if the stored one has this epoch.
    pub(super) async fn store(&self, epoch: u64, pairing: Pairing) -> Result<()> {
        let entry = FollowEntry {
            epoch,
            pairing: Some(pairing),
            ..FollowEntry::default()
        };
        self.call(PROPOSE, &entry.encode()).await
    }

    /// Applies commands to the target in order, and returns its revision. Only a Quorate checks `epoch` and `after`.
    pub(super) async fn apply(&self, epoch: u64, after: Option<Revision>, all: &[Command]) -> Result<i64> {
        let mut revision = 0;
        if self.is_etcd().await? {
            for command in all {
                revision = super::etcd::apply(self, command.clone()).await?;
            }
            return Ok(revision);
        }
        for chunk in all.chunks(MAX_COMMANDS) {
            let entry = FollowEntry {
                epoch,
                after,
                pairing: None,
                commands: chunk.to_vec(),
            };
            revision = self.call(PROPOSE, &entry.encode()).await?;
        }
        Ok(revision)
    }

    /// Calls a method, which is a whole path or has the form `KV/Range`.
    pub(super) async fn call<A: Message + Default>(&self, method: &str, request: &impl Message) -> Result<A> {
        self.decode(self.call_encoded(method, request.encode_to_vec()).await?)
    }

    /// The future is boxed, so that those of its many callers stay small.
    pub(super) fn call_encoded<'a>(
        &'a self,
        method: &'a str,
        request: Vec<u8>,
    ) -> LocalBoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let connection = self.connection().await?;
            match self.send(&connection, method, request.clone()).await {
                Err(problem) if problem.is_of_login() => {
                    connection.is_broken.set(true);
                    self.send(&*self.connection().await?, method, request).await
                }
                outcome => outcome,
            }
        })
    }

    /// Makes one attempt at a call.
    pub(super) async fn send(
        &self,
        connection: &Connection,
        method: &str,
        request: Vec<u8>,
    ) -> Result<Bytes> {
        let package = if method.starts_with('/') {
            ""
        } else {
            "/etcdserverpb."
        };
        let path = format!("{package}{method}")
            .try_into()
            .expect("methods are valid paths");
        let mut grpc =
            tonic::client::Grpc::new(connection.service.clone()).max_decoding_message_size(usize::MAX);
        let call = async {
            grpc.ready()
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(Request::new(request), path, Untyped).await
        };
        Ok(self.wait(connection, call).await?.into_inner())
    }

    /// Waits for an answer. If the member fails or hangs, the next call goes to another one.
    pub(super) async fn wait<T>(
        &self,
        connection: &Connection,
        answer: impl Future<Output = Result<T, Status>>,
    ) -> Result<T> {
        let answer = timeout(self.flags.command_timeout, answer).await;
        let answer = answer.unwrap_or_else(|_| {
            Err(Status::unavailable(
                "request timed out (--command-timeout exceeded)",
            ))
        });
        answer.map_err(|status| self.failed(connection, &status))
    }

    pub(super) fn failed(&self, connection: &Connection, status: &Status) -> Problem {
        if failure::is_unavailable(status) && !connection.is_broken.replace(true) {
            self.logins[connection.login].leave(status);
        }
        transient!("request to {self} failed: {}", failure::text(status)).caused_by(status.clone())
    }

    /// The connection in use, or a new one.
    pub(super) async fn connection(&self) -> Result<Rc<Connection>> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|connection| !connection.is_broken.get()) {
            return Ok(Rc::clone(connection));
        }
        let mut refusals = Vec::new();
        for login in 0..self.logins.len() {
            match Box::pin(self.connect(login)).await {
                Err(problem) if problem.is_of_login() => refusals.push(problem),
                outcome => return Ok(Rc::clone(current.insert(Rc::new(outcome?)))),
            }
        }
        let first = refusals.swap_remove(0);
        Err(
            transient!("{first}; use --user or --cert to authenticate as a user with the root role")
                .caused_by(first.status),
        )
    }

    async fn connect(&self, login: usize) -> Result<Connection> {
        let client = &self.logins[login];
        client.forget_token();
        let Ok(service) = timeout(self.flags.command_timeout, client.service()).await else {
            let reason = client.explanation().await.or(client.last_error());
            return Err(transient!(
                "cannot connect to {self}: {}",
                reason.as_deref().unwrap_or("no member responded")
            ));
        };
        let mut connection = Connection {
            service: service.map_err(|failure| {
                transient!("cannot connect to {self}: {failure}").caused_by(failure.status().cloned())
            })?,
            id: 0,
            is_etcd: false,
            login,
            is_broken: Cell::new(false),
        };
        match self.send(&connection, READ, Vec::new()).await {
            Ok(_) => {}
            // Earlier releases of Quorate say "unknown method".
            Err(problem) if problem.is_unknown_service() && self.side == Side::Old => {
                connection.is_etcd = true;
                self.send(&connection, "Auth/RoleList", Vec::new()).await?;
            }
            Err(problem) if problem.is_unimplemented() => {
                return Err(fatal!(
                    "{self} is not Quorate 0.2.1 or later; if it runs etcd, pass its endpoints with \
                     --old, and if it runs an earlier Quorate release, upgrade it first"
                ));
            }
            Err(problem) => return Err(problem),
        }
        let answer = self
            .send(&connection, "KV/Range", probe(0).encode_to_vec())
            .await?;
        let answer: RangeResponse = self.decode(answer)?;
        connection.id = answer.header.unwrap_or_default().cluster_id;
        self.expect_id(connection.id).map(|()| connection)
    }

    pub(super) fn decode<A: Message + Default>(&self, answer: Bytes) -> Result<A> {
        A::decode(answer).map_err(|error| transient!("cannot decode the response from {self}: {error}"))
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} cluster", self.side)
    }
}

/// Finds by bisection the last number before `end` for which a condition holds. It must hold for `first`.
pub(super) async fn last_where(
    mut first: i64,
    mut end: i64,
    holds: impl AsyncFn(i64) -> Result<bool>,
) -> Result<i64> {
    while end - first > 1 {
        let middle = first.midpoint(end);
        match holds(middle).await? {
            true => first = middle,
            false => end = middle,
        }
    }
    Ok(first)
}

/// The cheapest read at a revision.
fn probe(revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        count_only: true,
        ..Keys::one("\0").request()
    }
}

const PROPOSE: &str = "/quoratepb.Follow/Propose";
const READ: &str = "/quoratepb.Follow/Read";
/// The most commands in one entry.
pub(super) const MAX_COMMANDS: usize = 1000;
