//! Chooses a member of a cluster, and logs in.
//!
//! A login checks a password hash, which is slow by design. All connections to a cluster therefore share one token, so
//! that opening a connection does not prolong the pause of a cutover.

use super::{Cluster, READ, probe};
use crate::{Address, Error, Result, Service, Token, staggered};
use futures::StreamExt;
use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::RangeResponse;
use quorate_migration::Side;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;
use tonic::transport::Channel;

/// An authenticated connection to one member.
pub struct Connection {
    /// The channel for gRPC clients.
    pub service: Service,
    /// The cluster's ID. A connection of [`Cluster::member`] does not read it, and has 0.
    pub id: u64,
    pub(super) is_etcd: bool,
    pub(super) address: Address,
    token: Token,
    /// The value of [`Cluster::route_changes`] before the address was chosen.
    route_changes: u64,
    is_broken: Cell<bool>,
}

/// What a member must prove before it is used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// It belongs to the expected cluster, has a quorum, and accepts the credentials as root.
    Serving,
    /// It responds.
    Responding,
}

impl Cluster {
    /// Returns the connection in use, or opens one.
    ///
    /// # Errors
    /// If no member is usable within the request timeout, or the credentials are rejected.
    pub async fn connection(&self) -> Result<Rc<Connection>> {
        let mut current = self.connection.lock().await;
        loop {
            if let Some(connection) = current.as_ref().filter(|it| self.is_usable(it)) {
                return Ok(Rc::clone(connection));
            }
            if let Some((at, error)) = &*self.rejection.borrow()
                && at.elapsed() < LOGIN_PAUSE
            {
                return Err(error.clone());
            }
            let connected = Box::pin(self.connect()).await;
            if let Err(error @ Error::Login { .. }) = &connected {
                self.rejection.replace(Some((Instant::now(), error.clone())));
            }
            *current = Some(Rc::new(connected?));
        }
    }

    /// Returns false if the connection has failed, or its route may no longer be used.
    pub(crate) fn is_usable(&self, connection: &Connection) -> bool {
        !connection.is_broken.get() && connection.route_changes == self.route_changes.get()
    }

    /// Classifies a failed request, and arranges for the next one to use another member or a new token if that helps.
    pub fn failed(&self, connection: &Connection, status: &Status) -> Error {
        let error = Error::of_status(self.side, status);
        if let Error::Login { .. } = error {
            self.discard_token(connection);
            self.needs_login.set(true);
            connection.is_broken.set(true);
        } else if let Error::Unreachable { .. } = error
            && !connection.is_broken.replace(true)
        {
            self.first_member.update(|index| index + 1);
        }
        error
    }

    /// Keeps later connections from reusing this connection's token.
    pub(super) fn discard_token(&self, connection: &Connection) {
        self.token
            .borrow_mut()
            .take_if(|token| *token == connection.token);
    }

    /// Tries the members until one is usable. The deadline does not interrupt a login, whose requests have their own
    /// timeouts. Otherwise a slow server would be asked to check the same password forever.
    async fn connect(&self) -> Result<Connection> {
        let deadline = Instant::now() + self.connector.request_timeout();
        let mut last_failure = "no member responded".to_owned();
        loop {
            let route_changes = self.route_changes.get();
            let addresses = self.addresses();
            let rotated = addresses.iter().enumerate().cycle().skip(self.first_member.get());
            let reach =
                async |(index, address): (usize, &Address)| (index, self.connector.connect(address).await);
            let mut attempts = staggered(rotated.take(addresses.len()).map(reach));
            while Instant::now() < deadline
                && let Ok(Some((index, channel))) = timeout_at(deadline, attempts.next()).await
            {
                let admitted = match channel {
                    Ok(channel) => {
                        // If this member hangs, the next call starts with another one.
                        self.first_member.set(index + 1);
                        self.log_in(&addresses[index], channel).await
                    }
                    Err(reason) => Err(self.unreachable(reason)),
                };
                if let Err(Error::Unreachable { reason, .. }) = admitted {
                    last_failure = format!("{}: {reason}", addresses[index].url);
                    continue;
                }
                self.first_member.set(index);
                return Ok(Connection {
                    route_changes,
                    ..admitted?
                });
            }
            if self.admission == Admission::Responding || Instant::now() >= deadline {
                return Err(self.unreachable(last_failure));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn log_in(&self, address: &Address, channel: Channel) -> Result<Connection> {
        let anonymous = (!self.needs_login.get()).then(Token::default);
        let known = self.token.borrow().clone().or(anonymous);
        if let Some(token) = known {
            match self.admit(address, channel.clone(), token).await {
                Err(Error::Login { .. }) => {}
                outcome => return outcome,
            }
        }
        let reason = match self.authenticate(address, channel).await {
            Err(Error::Login { reason, .. }) => reason,
            outcome => return outcome,
        };
        let (password, certificate) = self.connector.login_flags();
        let remedy = if reason.contains(EtcdError::AuthFailed.message()) {
            format!("check the user name and password in {password}, and use a user with the root role")
        } else {
            format!("use {password} or {certificate} to authenticate as a user with the root role")
        };
        Err(Error::Login {
            side: self.side,
            reason: format!("{reason}; {remedy}"),
        })
    }

    async fn authenticate(&self, address: &Address, channel: Channel) -> Result<Connection> {
        let login = self.connector.log_in(channel.clone());
        let token = timeout(self.connector.request_timeout(), login).await;
        let token = token.map_err(|_| self.unreachable("the login timed out".to_owned()))?;
        let token = token.map_err(|status| Error::of_status(self.side, &status))?;
        let connection = self.admit(address, channel, token.clone()).await?;
        self.token.replace(Some(token));
        Ok(connection)
    }

    async fn admit(&self, address: &Address, channel: Channel, token: Token) -> Result<Connection> {
        let mut connection = Connection {
            service: Service::new(channel, token.clone()),
            id: 0,
            is_etcd: false,
            address: address.clone(),
            token,
            route_changes: self.route_changes.get(),
            is_broken: Cell::new(false),
        };
        if self.admission == Admission::Responding {
            connection.is_etcd = self.side == Side::Old && self.detect_etcd(&connection).await?;
            return Ok(connection);
        }
        connection.is_etcd = self.detect_etcd(&connection).await?;
        let response = self
            .send(&connection, "KV/Range", probe(0).encode_to_vec())
            .await?;
        let response: RangeResponse = self.decode(response)?;
        connection.id = response.header.unwrap_or_default().cluster_id;
        self.expect_id(connection.id)?;
        if connection.is_etcd {
            // Only root may list roles. Quorate has already checked that role for reading the pairing.
            self.send(&connection, "Auth/RoleList", Vec::new()).await?;
        }
        Ok(connection)
    }

    async fn detect_etcd(&self, connection: &Connection) -> Result<bool> {
        match self.send(connection, READ, Vec::new()).await {
            Ok(_) => Ok(false),
            Err(error) if error.is_unknown_service() && self.side == Side::Old => Ok(true),
            Err(error) if error.is_unimplemented() => Err(Error::Configuration(format!(
                "{self} is not Quorate; check that --endpoints refers to Quorate and not to etcd"
            ))),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn unreachable(&self, reason: String) -> Error {
        Error::Unreachable {
            side: self.side,
            reason,
        }
    }
}

/// Keeps retries with a wrong password from occupying a core of the server.
const LOGIN_PAUSE: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
