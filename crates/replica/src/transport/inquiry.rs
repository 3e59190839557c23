//! Inquiries: a node that is to join a group asks a member for its own id.
//!
//! - Whoever adds a member names the address at which peers will reach it. By that address the new node finds its
//!   id and the cluster's id in the configuration.
//! - The answer is not binding: after it has joined, the node believes only the log.
//! - Other starting nodes ask too, and their [`Startup`](quorate_node::startup::Startup) evaluates the answers.

use std::io::{self, ErrorKind};
use std::time::Duration;

use quorate_node::codec::frame::{ClusterId, MAX_BODY_BYTES};
use quorate_node::codec::{Frame, Inquiry, Introduction, Refusal};
use quorate_node::startup::Introduced;
use quorate_node::timeouts::HANDSHAKE;
use quorate_raft::NodeId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::TransportContext;
use super::connection::{Connection, ConnectionError};
use super::off_loop::block_on;
use super::reach::Unreached;
use crate::PeerDialer;
use crate::config::Config;
use crate::storage::AtAddress;
use crate::tls::{Security, TlsError};

/// The reason why a node that is to join does not learn its id.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InquiryError {
    /// Members answered, but none of them expects the node.
    #[error(
        "the cluster has no member with peer address {address}; add the member first, using exactly the \
         peer address that it advertises"
    )]
    NotExpected {
        /// The address that the node gave.
        address: String,
    },
    /// No member answered.
    #[error("failed to contact any cluster member (last tried {member}): {source}")]
    Unreachable {
        /// The last member that was asked.
        member: String,
        /// The cause.
        source: io::Error,
    },
    /// The certificates for the connection cannot be used.
    #[error("invalid peer TLS configuration: {0}")]
    Tls(#[from] TlsError),
    /// The list of members is empty.
    #[error("no existing members to contact; specify at least one peer address")]
    Nobody,
}

impl PeerDialer {
    /// Asks `members`, one after another, for the id of the node at `address`. Blocks meanwhile.
    ///
    /// # Errors
    /// If no member knows the address.
    pub fn inquire(&self, members: &[String], address: &str) -> Result<Introduced, InquiryError> {
        let security = self.security.as_deref();
        let mut error = InquiryError::Nobody;
        for member in members {
            let asking = async { ask(member, address, security).await.map_err(into_io) };
            match block_on(asking).flatten().map(|answer| Introduced::of(&answer)) {
                Ok(Some(introduced)) => return Ok(introduced),
                Ok(None) => {
                    let address = address.to_owned();
                    error = InquiryError::NotExpected { address };
                }
                // An answer that the node is not expected says more than a missing answer, so it is kept.
                Err(_) if matches!(error, InquiryError::NotExpected { .. }) => {}
                Err(source) => {
                    let member = member.clone();
                    error = InquiryError::Unreachable { member, source };
                }
            }
        }
        Err(error)
    }
}

/// The members that have answered, each with its answer.
type Answers = Vec<(String, Introduction)>;

/// The id of the cluster according to the first of the other nodes in `config` that answers.
pub(crate) fn cluster_of_peers(config: &Config) -> Option<ClusterId> {
    let dialer = PeerDialer::of(config).ok()?;
    let others = config.peers.iter().filter(|(node, _)| **node != config.node);
    let others = Vec::from_iter(others.map(|(_, member)| member.clone()));
    let first = async {
        // Nobody waits for the slower ones.
        let mut asking = begin_asking(&others, "", &dialer, HANDSHAKE);
        loop {
            // A node that is joining too may not know the id yet.
            if let Ok((_, Ok(answer))) = asking.join_next().await?
                && !answer.members.is_unknown()
            {
                return Some(answer.cluster);
            }
        }
    };
    block_on(first).ok()?
}

/// Asks the process at the address of `peer` for the random id of its current run (see `memory`).
pub(super) async fn find_start(shared: &TransportContext, peer: NodeId, address: &str) -> AtAddress {
    let asking = async { ask_on(Connection::connect(shared, address).await?, "").await };
    match timeout(CALL_BACK, asking).await {
        Ok(Ok(answer)) if answer.cluster == shared.identity.cluster => match answer.start {
            Some((node, name)) if node == peer => AtAddress::Start(name),
            Some(_) | None => AtAddress::Nobody,
        },
        _ => AtAddress::Nobody,
    }
}

/// Asks all `members` at the same time. The answers are in their order.
pub(super) async fn ask_all(members: &[String], address: &str, dialer: &PeerDialer) -> Answers {
    let mut answers = begin_asking(members, address, dialer, INQUIRY_TIMEOUT)
        .join_all()
        .await;
    answers.sort_by_key(|(position, _)| *position);
    answers
        .into_iter()
        .filter_map(|(position, answer)| Some((members[position].clone(), answer.ok()?)))
        .collect()
}

/// Starts one task for each of `members`, which returns its position and its answer about `address`.
pub(crate) fn begin_asking(
    members: &[String],
    address: &str,
    dialer: &PeerDialer,
    limit: Duration,
) -> JoinSet<(usize, io::Result<Introduction>)> {
    let mut asking = JoinSet::new();
    for (position, member) in members.iter().cloned().enumerate() {
        let address = address.to_owned();
        let security = dialer.security.clone();
        asking.spawn(async move {
            let answer = timeout(limit, ask(&member, &address, security.as_deref())).await;
            let answer = answer.unwrap_or(Err(ConnectionError::TimedOut));
            (position, answer.map_err(into_io))
        });
    }
    asking
}

pub(super) async fn ask(
    member: &str,
    address: &str,
    security: Option<&Security>,
) -> Result<Introduction, ConnectionError> {
    ask_on(Connection::connect_once(member, security).await?, address).await
}

async fn ask_on(mut connection: Connection, address: &str) -> Result<Introduction, ConnectionError> {
    send(&mut connection, about(address)).await
}

/// Returns the inquiry for the member at `address`.
pub(super) fn about(address: &str) -> Inquiry {
    Inquiry {
        address: address.to_owned(),
        ..Inquiry::default()
    }
}

pub(super) async fn send(
    connection: &mut Connection,
    inquiry: Inquiry,
) -> Result<Introduction, ConnectionError> {
    let inquiry = Frame::Inquiry(inquiry);
    match timeout(HANDSHAKE, connection.ask(&inquiry, MAX_BODY_BYTES)).await?? {
        Frame::Introduction(introduction) => Ok(introduction),
        other => Err(ConnectionError::Unexpected(other.name())),
    }
}

/// The source of [`InquiryError::Unreachable`].
fn into_io(error: ConnectionError) -> io::Error {
    use ConnectionError::{AnswersHttp, Decode, UnexpectedHttp, UnexpectedTls};
    match error {
        ConnectionError::Io(error) | ConnectionError::Unreached(Unreached::Connect { error, .. }) => error,
        ConnectionError::Unreached(lookup) => io::Error::new(ErrorKind::NotFound, lookup),
        ConnectionError::Refused(Refusal { reason, .. }) | ConnectionError::Untrusted(reason) => {
            io::Error::other(reason)
        }
        ConnectionError::Closed => ErrorKind::UnexpectedEof.into(),
        ConnectionError::TimedOut => ErrorKind::TimedOut.into(),
        Decode(_) | AnswersHttp | UnexpectedHttp | UnexpectedTls => {
            io::Error::new(ErrorKind::InvalidData, error)
        }
        _ => io::Error::other(error),
    }
}

impl TransportContext {
    /// Answers an inquiry with the members, and with the id of the one that has the given address.
    pub(super) fn introduce(&self, inquiry: &Inquiry) -> Introduction {
        let roster = self.roster();
        self.admission().introduce(inquiry, &roster)
    }
}

/// Covers the connection, the TLS handshake and the answer.
pub const INQUIRY_TIMEOUT: Duration = HANDSHAKE.saturating_mul(3);
/// The time for asking a caller's address who is there. The caller waits for [`HANDSHAKE`] meanwhile.
pub(super) const CALL_BACK: Duration = HANDSHAKE.saturating_sub(Duration::from_secs(1));
