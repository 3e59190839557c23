//! Inquiries: a node that is to join a group asks a member for its own id.
//!
//! - Whoever adds a member names the address at which peers will reach it. By that address the new node finds its
//!   id and the cluster's id in the configuration.
//! - The answer is not binding: after it has joined, the node believes only the log.
//! - A node that is to begin a new cluster asks too. If a member remembers it, it has lost its data, and must not
//!   begin another cluster in place of the existing one. If a running group expects it, it is a new member of that.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::succession::{FirstStart, Invitation, PeerData, Provenance, RestoreConflict};
use quorate_node::timeouts::HANDSHAKE;
use quorate_raft::{Configuration, MemberKind, NodeId};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::TransportContext;
use super::connection::{Connection, ConnectionError};
use super::off_loop::block_on;
use super::reach::Unreached;
use crate::codec::frame::{self, ClusterId, MAX_BODY_BYTES};
use crate::codec::{Frame, Inquiry, Introduction, MemberContext, Refusal};
use crate::config::{Config, Host};
use crate::storage::{AtAddress, OsDisk};
use crate::tls::{PeerTls, Security, TlsError};
use crate::{PeerCredentials, PeerDialer, StartError};

/// The identity of a node that is to join, and the group that it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduced {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of the node.
    pub node: NodeId,
    /// The kind of member that the node will be. A witness keeps no data.
    pub kind: MemberKind,
    /// The present members.
    pub members: Configuration,
}

/// The knowledge that running members have of a node whose data directory is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recognition {
    /// None of those that answer knows the node as more than one of the first members of a new group.
    Unknown,
    /// A running group has added the node, and waits for its first start.
    Expected(Box<Introduced>),
    /// The member at this address was in contact with the node before, so the node has lost its data. The server then
    /// refuses to start.
    Remembered(String),
    /// A recovered cluster adds the node when it asks.
    Invited(Invitation),
}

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

/// Asks `members`, one after another, for the id of the node at `address`. Blocks meanwhile.
///
/// # Errors
/// If none of them knows it.
pub fn inquire(members: &[String], address: &str) -> Result<Introduced, InquiryError> {
    PeerCredentials::default().inquire(members, address)
}

/// Returns a member that remembers contact with a node at `address`, if there is one among `members`. If that
/// node's directory is empty, it has lost its data. All members are asked at the same time; those that do not
/// answer are ignored.
///
/// # Errors
/// If the certificates for the connections cannot be used.
pub fn find_previous_contact(
    members: &[String],
    address: &str,
    tls: Option<&PeerTls>,
) -> Result<Option<String>, InquiryError> {
    let answers = PeerCredentials::from(tls.cloned())
        .dialer()?
        .answers(members, address);
    Ok(first_to_remember(answers))
}

/// Asks all `members` at the same time what they know of the node at `address`, whose data directory is empty.
/// Those that do not answer are ignored.
///
/// # Errors
/// If the certificates for the connections cannot be used.
pub fn recognize(
    members: &[String],
    address: &str,
    tls: Option<&PeerTls>,
) -> Result<Recognition, InquiryError> {
    PeerCredentials::from(tls.cloned()).recognize(members, address)
}

impl PeerCredentials {
    /// As [`crate::inquire`].
    ///
    /// # Errors
    /// If no member knows the address, or the certificates cannot be used.
    pub fn inquire(&self, members: &[String], address: &str) -> Result<Introduced, InquiryError> {
        self.dialer()?.inquire(members, address)
    }

    /// As [`crate::recognize`].
    ///
    /// # Errors
    /// If the certificates cannot be used.
    pub fn recognize(&self, members: &[String], address: &str) -> Result<Recognition, InquiryError> {
        Ok(self.dialer()?.recognize(members, address))
    }
}

impl PeerDialer {
    /// As [`crate::inquire`].
    ///
    /// # Errors
    /// If no member knows the address.
    pub fn inquire(&self, members: &[String], address: &str) -> Result<Introduced, InquiryError> {
        let security = self.security.as_deref();
        let mut error = InquiryError::Nobody;
        for member in members {
            let asking = async { ask(member, address, security).await.map_err(into_io) };
            match block_on(asking).flatten().map(introduced) {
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

    /// As [`crate::recognize`].
    #[must_use]
    pub fn recognize(&self, members: &[String], address: &str) -> Recognition {
        let answers = self.answers(members, address);
        let introductions = Vec::from_iter(answers.iter().map(|(_, answer)| answer));
        match Invitation::find(address, &introductions) {
            Some(invitation) => Recognition::Invited(invitation),
            None => recognition(answers),
        }
    }

    /// Asks `peers`, which are pairs of a name and an address, whether restored data may be started. Blocks meanwhile.
    ///
    /// This is for `quorate-server`, and may change in any release.
    #[doc(hidden)]
    pub fn check_first_start(
        &self,
        mut first_start: FirstStart,
        peers: &[(&str, String)],
    ) -> Result<(), RestoreConflict> {
        let addresses = Vec::from_iter(peers.iter().map(|(_, address)| address.clone()));
        let answers = self.answers(&addresses, "");
        let data_at = |address: &String| {
            let Some((_, answer)) = answers.iter().find(|(member, _)| member == address) else {
                return PeerData::Unreachable;
            };
            if Provenance::of(answer).is_some_and(|data| data.is_active) {
                PeerData::Serving(answer.cluster)
            } else {
                PeerData::Leaderless(answer.cluster)
            }
        };
        first_start.check(&Vec::from_iter(
            peers.iter().map(|(name, address)| (*name, data_at(address))),
        ))
    }

    fn answers(&self, members: &[String], address: &str) -> Answers {
        let asking = ask_all(members, address, self.security.clone());
        // Without a runtime, no member can be reached.
        block_on(asking).unwrap_or_default()
    }
}

/// The members that have answered, each with its answer.
type Answers = Vec<(String, Introduction)>;

fn recognition(answers: Answers) -> Recognition {
    // A member that lags behind may still have the former node at this address, under another id.
    let is_remembered = |node| {
        let mut remembering = answers.iter().filter(|(_, answer)| answer.was_here);
        remembering.any(|(_, answer)| answer.node == node)
    };
    // The first members of a new group vote from the start. Members that were added learn first.
    let is_expected = |answer: &Introduction| {
        answer.node.is_some_and(|node| !answer.members.is_voter(node)) && !is_remembered(answer.node)
    };
    let expecting = answers.iter().find(|(_, answer)| is_expected(answer));
    if let Some(introduced) = expecting.and_then(|(_, answer)| introduced(answer.clone())) {
        return Recognition::Expected(Box::new(introduced));
    }
    first_to_remember(answers).map_or(Recognition::Unknown, Recognition::Remembered)
}

fn first_to_remember(answers: Answers) -> Option<String> {
    let remembering = answers.into_iter().find(|(_, answer)| answer.was_here);
    remembering.map(|(member, _)| member)
}

/// The id of the cluster according to the first of the other nodes in `config` that answers. A library's node that
/// joins with an empty directory adopts it.
pub(crate) fn cluster_of_peers(config: &Config) -> Option<ClusterId> {
    let security = PeerDialer::of(config).ok()?.security;
    let others = config.peers.iter().filter(|(node, _)| **node != config.node);
    let others = Vec::from_iter(others.map(|(_, member)| member.clone()));
    let first = async {
        // Nobody waits for the slower ones.
        let mut asking = begin_asking(&others, "", security);
        loop {
            // A node that is joining too may not know the id yet.
            if let Ok(Some((_, answer))) = asking.join_next().await?
                && !answer.members.is_unknown()
            {
                return Some(answer.cluster);
            }
        }
    };
    block_on(async { timeout(HANDSHAKE, first).await.ok()? }).ok()?
}

/// Refuses the first start of a library's restored node while one of its peers runs another cluster. Managed members
/// and the server make this check earlier.
pub(crate) fn check_restored_node(config: &Config) -> Result<(), StartError> {
    if config.is_managed || config.host == Host::Server || !config.data_dir.is_dir() {
        return Ok(());
    }
    // The start itself reports what is wrong with the directory.
    let Ok(disk) = OsDisk::open(&config.data_dir) else {
        return Ok(());
    };
    let Some(first_start) = FirstStart::of(&disk)? else {
        return Ok(());
    };
    let others = config.peers.iter().filter(|(node, _)| **node != config.node);
    let peers = Vec::from_iter(others.map(|(_, address)| (address.as_str(), address.clone())));
    match PeerDialer::of(config)?.check_first_start(first_start, &peers) {
        Ok(()) => Ok(()),
        Err(RestoreConflict::Running(address, cluster)) => Err(StartError::OtherCluster { address, cluster }),
        Err(conflict) => Err(StartError::config("data_dir", conflict)),
    }
}

/// Asks the process at the address of `peer` for the random id of its current run (see `memory`).
pub(super) async fn find_start(shared: &TransportContext, peer: NodeId, address: &str) -> AtAddress {
    let asking = async { ask_on(Connection::connect(shared, address).await?, "").await };
    match timeout(CALL_BACK, asking).await {
        Ok(Ok(answer)) if answer.cluster == shared.identity.cluster => match answer.start {
            Some((node, name)) if node == peer => AtAddress::Start(name),
            Some(_) => AtAddress::Nobody,
            None => AtAddress::Unknown,
        },
        _ => AtAddress::Nobody,
    }
}

fn introduced(introduction: Introduction) -> Option<Introduced> {
    let node = introduction.node?;
    Some(Introduced {
        cluster: introduction.cluster,
        node,
        kind: introduction.members.kind(node),
        members: introduction.members,
    })
}

/// Asks all `members` at the same time. The answers are in their order.
pub(super) async fn ask_all(members: &[String], address: &str, security: Option<Arc<Security>>) -> Answers {
    let answers = begin_asking(members, address, security).join_all().await;
    let mut answers: Answers = answers.into_iter().flatten().collect();
    answers.sort_by_key(|(member, _)| members.iter().position(|it| it == member));
    answers
}

fn begin_asking(
    members: &[String],
    address: &str,
    security: Option<Arc<Security>>,
) -> JoinSet<Option<(String, Introduction)>> {
    let mut asking = JoinSet::new();
    for member in members {
        let member = member.clone();
        let address = address.to_owned();
        let security = security.clone();
        asking.spawn(async move {
            let answer = ask(&member, &address, security.as_deref()).await.ok()?;
            Some((member, answer))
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
        version: frame::VERSION,
        oldest_version: frame::OLDEST_VERSION,
        address: address.to_owned(),
        rival: None,
        claimants: Vec::new(),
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
        let members = roster.configuration();
        let is_there = |node: &NodeId| {
            let context = MemberContext::of(&members.info(*node));
            context.addresses.contains(&inquiry.address)
        };
        let node = members.members().into_iter().find(is_there);
        let mut admission = self.admission();
        if let Some(rival) = inquiry.rival {
            admission.relatives.on_reported_by(ClusterId(rival));
        }
        Introduction {
            cluster: self.identity.cluster,
            node,
            members: members.as_ref().clone(),
            was_here: match node {
                Some(node) => admission.known.has_seen(node),
                None => admission.may_have_removed(&inquiry.address, &roster),
            },
            provenance: Some(admission.relatives.provenance().encode()),
            start: self
                .start_checks
                .own_start()
                .map(|start| (self.identity.node, start.name())),
        }
    }
}

/// The time for asking a caller's address who is there. The caller waits for [`HANDSHAKE`] meanwhile.
const CALL_BACK: Duration = HANDSHAKE.saturating_sub(Duration::from_secs(1));

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer of a member that has node 4 at the address as a learner, if `id` is 4, and else as a voter.
    fn answer(id: u64, was_here: bool) -> (String, Introduction) {
        let answer = Introduction {
            provenance: None,
            cluster: ClusterId(7),
            node: Some(NodeId(id)),
            members: Configuration::new([1, 2, 3].map(NodeId), [NodeId(4)]).unwrap(),
            was_here,
            start: None,
        };
        (format!("{id}"), answer)
    }

    #[test]
    fn a_node_is_expected_if_it_was_added_and_never_there() {
        let expected = |answers: &[(u64, bool)]| {
            let answers = answers.iter().map(|(id, was_here)| answer(*id, *was_here));
            match recognition(answers.collect()) {
                Recognition::Expected(introduced) => introduced.node == NodeId(4),
                Recognition::Unknown | Recognition::Remembered(_) | Recognition::Invited(_) => false,
            }
        };
        assert!(expected(&[(4, false)]));
        assert!(expected(&[(3, true), (4, false)]), "the first one lags behind");
        assert!(
            !expected(&[(4, false), (4, true)]),
            "it was there, and lost its data"
        );
        assert!(!expected(&[(3, false)]), "a first member of a new group");
        assert_eq!(recognition(Vec::new()), Recognition::Unknown);
        let remembered = recognition(vec![answer(3, false), answer(3, true)]);
        assert_eq!(remembered, Recognition::Remembered("3".to_owned()));
    }
}
