//! A client's choice of a member.
//!
//! - All requests share one connection, until it breaks or its member fails to serve one of them.
//! - Then the other addresses are tried in turn, and that one last. An address that does not answer delays the next
//!   only for a moment, and the first member that is ready is taken.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::codec::frame::ClusterId;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::ClientError;
use super::connection::Connection;
use super::wire::{Answer, Call};
use crate::cluster_id;
use crate::replica::Consistency;
use crate::sessions::Command;
use crate::sessions::retrying::{Attempt, Link, Miss};
use crate::tls::ClientSecurity;

/// The members that a client knows.
pub(super) struct Members {
    cluster: ClusterId,
    security: Option<Arc<ClientSecurity>>,
    /// In the order in which they are tried.
    addresses: Mutex<Vec<String>>,
    present: Mutex<Option<Arc<Connection>>>,
    /// Held by the one request that connects.
    connecting: tokio::sync::Mutex<()>,
}

impl Members {
    pub(super) fn new(addresses: Vec<String>, cluster: ClusterId, security: Option<ClientSecurity>) -> Self {
        let members = Self {
            cluster,
            security: security.map(Arc::new),
            addresses: Mutex::default(),
            present: Mutex::default(),
            connecting: tokio::sync::Mutex::new(()),
        };
        members.set_addresses(addresses);
        members
    }

    pub(super) fn set_addresses(&self, mut addresses: Vec<String>) {
        // Clients with the same list spread over the members.
        let first = getrandom::u32().unwrap_or(0) as usize % addresses.len().max(1);
        addresses.rotate_left(first);
        self.present
            .lock()
            .take_if(|present| !addresses.contains(&present.address));
        *self.addresses.lock() = addresses;
    }

    /// The address of the member in use.
    pub(super) fn present_address(&self) -> Option<String> {
        self.present().map(|present| present.address.clone())
    }

    /// Makes one attempt at a query. It outlasts `timeout` only while the member is alive and executes the query.
    pub(super) async fn query(
        &self,
        consistency: Consistency,
        query: Bytes,
        timeout: Duration,
        deadline: Instant,
    ) -> Attempt<Arc<Self>> {
        let (connection, timeout) = self.connection_for(query.len() as u64, timeout).await?;
        let mut answer = connection.query(consistency, query, timeout, deadline).await;
        // A query changes nothing, so its outcome is never unknown.
        if answer == Answer::Unknown {
            answer = Answer::Later("no response from the member".to_owned());
        }
        self.conclude(&connection, answer)
    }

    /// Makes one attempt at a command.
    async fn propose(&self, command: Command<Bytes>, timeout: Duration) -> Attempt<Arc<Self>> {
        let (connection, timeout) = self.connection_for(size_of_command(&command), timeout).await?;
        let answer = connection.call(Call::Propose(command), timeout).await;
        self.conclude(&connection, answer)
    }

    /// Returns a connection that accepts a request of this size, and the rest of the timeout.
    async fn connection_for(
        &self,
        bytes: u64,
        timeout: Duration,
    ) -> Result<(Arc<Connection>, Duration), Miss<ClientError>> {
        let begun = Instant::now();
        let connection = match self.present() {
            Some(connection) => connection,
            None => Box::pin(self.connect(timeout)).await.map_err(Miss::Later)?,
        };
        // A command that is sent without the time for its answer would have an unknown outcome.
        let Some(timeout) = timeout
            .checked_sub(begun.elapsed())
            .filter(|left| *left >= timeout / 2)
        else {
            return Err(unavailable(
                &connection,
                "the request was not sent because too little time remained before its deadline after \
                 connecting",
            ));
        };
        let most = connection.welcome.max_request_bytes;
        if bytes > most {
            let why =
                format!("request size of {bytes} bytes exceeds `ClientPort::max_request_bytes` ({most})");
            return Err(Miss::Never(ClientError::Refused(why)));
        }
        Ok((connection, timeout))
    }

    /// Converts an answer, and leaves a member that has failed to serve the request.
    fn conclude(&self, connection: &Arc<Connection>, answer: Answer) -> Attempt<Arc<Self>> {
        let miss = match answer {
            Answer::Reply(reply) => return Ok(reply),
            Answer::Never(why) => return Err(Miss::Never(ClientError::Refused(why))),
            Answer::Later(why) => unavailable(connection, &why),
            // A member gives up shortly before its client would, so this can be a timeout too.
            Answer::Unknown | Answer::Welcome(_) | Answer::Heartbeat => Miss::TimedOut,
        };
        self.leave(connection);
        Err(miss)
    }

    fn present(&self) -> Option<Arc<Connection>> {
        self.present.lock().clone().filter(|present| present.is_open())
    }

    /// Stops using this connection for new requests. Requests that are in flight on it continue.
    fn leave(&self, connection: &Arc<Connection>) {
        if self
            .present
            .lock()
            .take_if(|present| Arc::ptr_eq(present, connection))
            .is_some()
        {
            // This moves the address to the end. The sort is stable, so the others keep their order.
            self.addresses
                .lock()
                .sort_by_key(|address| *address == connection.address);
        }
    }

    async fn connect(&self, timeout: Duration) -> Result<Arc<Connection>, ClientError> {
        let deadline = Instant::now() + timeout;
        let connecting = timeout_at(deadline, self.connecting.lock()).await;
        let _connecting = connecting
            .map_err(|_elapsed| ClientError::Unavailable("timed out connecting to the cluster".to_owned()))?;
        if let Some(connection) = self.present() {
            return Ok(connection);
        }
        let addresses = self.addresses.lock().clone();
        let mut failures = vec!["no response from the member".to_owned(); addresses.len()];
        let (mut untried, mut attempts) = (addresses.iter().cloned().enumerate(), JoinSet::new());
        while Instant::now() < deadline {
            if let Some((number, address)) = untried.next() {
                let security = self.security.clone();
                attempts
                    .spawn(async move { (number, Connection::open(&address, security.as_deref()).await) });
            }
            match timeout_at(deadline.min(Instant::now() + HEAD_START), attempts.join_next()).await {
                Ok(None) => break,
                Ok(Some(Ok((number, Err(error))))) => failures[number] = error.to_string(),
                Ok(Some(Ok((number, Ok(connection))))) => {
                    let (found, own) = (ClusterId(connection.welcome.cluster), self.cluster);
                    if cluster_id::belongs_to(found, own) || connection.welcome.alias == Some(own.0) {
                        return Ok(Arc::clone(self.present.lock().insert(Arc::new(connection))));
                    }
                    failures[number] = format!(
                        "cluster ID mismatch: the member belongs to cluster {found}, expected {own}; set \
                         the same cluster name or ID in `ClientConfig` and the member's `Config`"
                    );
                }
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
        // The addresses that were not tried in time come first in the next round.
        let tried = addresses.len() - untried.len();
        if let Some(known) = self.addresses.lock().get_mut(..addresses.len()) {
            known.rotate_left(tried);
        }
        let failures = addresses.iter().zip(failures).take(tried);
        let failures = Vec::from_iter(failures.map(|(address, why)| format!("{address}: {why}")));
        Err(ClientError::Unavailable(failures.join("; ")))
    }
}

fn unavailable(connection: &Connection, why: &str) -> Miss<ClientError> {
    Miss::Later(ClientError::Unavailable(format!("{}: {why}", connection.address)))
}

fn size_of_command(command: &Command<Bytes>) -> u64 {
    if let Command::Apply { command, .. } = command {
        command.len() as u64
    } else {
        0
    }
}

impl Link for Arc<Members> {
    type Response = Bytes;
    type Error = ClientError;

    fn attempt(
        &self,
        command: Command<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Attempt<Self>> + Send + use<> {
        let members = Arc::clone(self);
        async move { members.propose(command, timeout).await }
    }

    fn send_and_forget(&self, command: Command<Bytes>) {
        if let Some(connection) = self.present() {
            connection.send_and_forget(Call::Propose(command));
        }
    }

    /// Numbers requests from a random start. A client can outlive its cluster, and a new cluster reuses session ids.
    /// The requests of two clients with the same session id must not be confused.
    fn count_from(&self) -> u64 {
        getrandom::u64().unwrap_or(0) >> 2
    }

    async fn pause(&self, longest: Duration) {
        tokio::time::sleep(longest).await;
    }
}

/// The time for which an address is tried alone.
const HEAD_START: Duration = Duration::from_millis(200);
