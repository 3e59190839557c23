//! Inquiries: a node that is to join a group asks a member for its own id.
//!
//! - Whoever adds a member names the address at which peers will reach it. By that address the new node finds its
//!   id and the cluster's id in the configuration.
//! - The answer is not binding: after it has joined, the node believes only the log.
//! - A node that is to begin a new cluster asks too. If a member remembers it, it has lost its data, and must not
//!   begin another cluster in place of the existing one. If a running group expects it, it is a new member of that.

use std::io::{self, Read, Write};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::BytesMut;
use quorate_raft::{Configuration, MemberKind, NodeId};

use super::connection::ConnectionError;
use super::roster::host_of;
use super::{TransportContext, reach};
use crate::PeerCredentials;
use crate::codec::frame::{self, ClusterId, MAX_BODY_BYTES};
use crate::codec::{DecodeError, Frame, Inquiry, Introduction, MemberContext, Refusal};
use crate::config::Config;
use crate::tls::{PeerTls, Security, TlsError};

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
    /// The member at this address was in contact with the node before, so the node has lost its data.
    Remembered(String),
}

/// The reason why a node that is to join does not learn its id.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InquiryError {
    /// Members answered, but none of them expects the node.
    #[error(
        "no member of the cluster expects a node at {address}: add it first, by the very address that it advertises"
    )]
    NotExpected {
        /// The address that the node gave.
        address: String,
    },
    /// No member answered.
    #[error("none of the members answers; the last one tried was {member}: {source}")]
    Unreachable {
        /// The last member that was asked.
        member: String,
        /// The cause.
        source: io::Error,
    },
    /// The certificates for the connection cannot be used.
    #[error("TLS between peers: {0}")]
    Tls(#[from] TlsError),
    /// The list of members is empty.
    #[error("there is no member to ask: name at least one")]
    Nobody,
}

/// Asks `members`, one after another, for the id of the node at `address`. Blocks meanwhile.
///
/// # Errors
/// If none of them knows it.
pub fn inquire(members: &[String], address: &str) -> Result<Introduced, InquiryError> {
    inquire_of(members, address, None)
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
    let answers = ask_all(members, address, tls)?;
    let mut remembering = answers.into_iter().filter(|(_, answer)| answer.was_here);
    Ok(remembering.next().map(|(member, _)| member))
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
    Ok(recognition(ask_all(members, address, tls)?))
}

pub(super) fn recognition(answers: Vec<(String, Introduction)>) -> Recognition {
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
    let mut remembering = answers.into_iter().filter(|(_, answer)| answer.was_here);
    match remembering.next() {
        Some((member, _)) => Recognition::Remembered(member),
        None => Recognition::Unknown,
    }
}

/// The answers of those members that answer.
fn ask_all(
    members: &[String],
    address: &str,
    tls: Option<&PeerTls>,
) -> Result<Vec<(String, Introduction)>, InquiryError> {
    let security = PeerCredentials::from(tls.cloned()).open()?;
    Ok(ask_each(members, address, security.as_ref()))
}

/// As [`ask_all`], with certificates that are loaded.
pub(super) fn ask_each(
    members: &[String],
    address: &str,
    security: Option<&Security>,
) -> Vec<(String, Introduction)> {
    std::thread::scope(|scope| {
        let asking = members
            .iter()
            .map(|member| (member, scope.spawn(move || ask(member, address, security))));
        let asking: Vec<_> = asking.collect();
        let answers = asking.into_iter().filter_map(|(member, asked)| {
            let answer = asked.join().ok()?.ok()?;
            Some((member.clone(), answer))
        });
        answers.collect()
    })
}

/// The id of the cluster according to the first of the other nodes in `config` that answers.
pub(crate) fn cluster_of_peers(config: &Config) -> Option<ClusterId> {
    let security = Arc::new(PeerCredentials::of(config).open().ok()?);
    let (answers, first) = mpsc::channel();
    for (_, member) in config.peers.iter().filter(|(node, _)| **node != config.node) {
        let (member, security, answers) = (member.clone(), Arc::clone(&security), answers.clone());
        // Nobody waits for the slower ones, which end at their own time limits.
        let _ = std::thread::Builder::new().spawn(move || {
            // A node that is joining too may not know the id yet.
            if let Ok(answer) = ask(&member, "", Option::as_ref(&security))
                && !answer.members.is_unknown()
            {
                let _ = answers.send(answer.cluster);
            }
        });
    }
    drop(answers);
    first.recv_timeout(TIMEOUT).ok()
}

/// As [`inquire`], with TLS if `security` is given.
pub(crate) fn inquire_of(
    members: &[String],
    address: &str,
    security: Option<&Security>,
) -> Result<Introduced, InquiryError> {
    let mut error = InquiryError::Nobody;
    for member in members {
        let expected = match ask(member, address, security) {
            Ok(introduction) => introduced(introduction),
            // An answer that the node is not expected says more than a missing answer, so it is kept.
            Err(_) if matches!(error, InquiryError::NotExpected { .. }) => None,
            Err(source) => {
                let member = member.clone();
                error = InquiryError::Unreachable { member, source };
                continue;
            }
        };
        match expected {
            Some(introduced) => return Ok(introduced),
            None => {
                let address = address.to_owned();
                error = InquiryError::NotExpected { address };
            }
        }
    }
    Err(error)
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

fn ask(member: &str, address: &str, security: Option<&Security>) -> io::Result<Introduction> {
    let stream = reach::connect_blocking(member, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    match security {
        None => ask_on(stream, address),
        Some(security) => ask_on(security.connect_blocking(host_of(member), stream)?, address),
    }
}

fn ask_on(mut stream: impl Read + Write, address: &str) -> io::Result<Introduction> {
    let mut bytes = BytesMut::new();
    let inquiry = Inquiry {
        version: frame::VERSION,
        oldest_version: frame::OLDEST_VERSION,
        address: address.to_owned(),
    };
    frame::encode(&Frame::Inquiry(inquiry), &mut bytes);
    stream.write_all(&bytes)?;
    stream.flush()?;
    bytes.clear();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match frame::decode(&mut bytes, MAX_BODY_BYTES).map_err(unreadable)? {
            Some(Frame::Introduction(introduction)) => return Ok(introduction),
            Some(Frame::Refusal(Refusal { reason, .. })) => return Err(io::Error::other(reason)),
            Some(other) => return Err(io::Error::other(format!("unexpected {} frame", other.name()))),
            None => {}
        }
        match stream.read(&mut chunk)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => bytes.extend_from_slice(&chunk[..length]),
        }
    }
}

fn unreadable(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, ConnectionError::from(error))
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
        Introduction {
            cluster: self.identity.cluster,
            node,
            members: members.as_ref().clone(),
            was_here: node.is_some_and(|node| self.admission().known.has_seen(node)),
            start: self
                .start_checks
                .own_start()
                .map(|start| (self.identity.node, start.name())),
        }
    }
}

const TIMEOUT: Duration = Duration::from_secs(5);
const CHUNK_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer of a member that has node 4 at the address as a learner, if `id` is 4, and else as a voter.
    fn answer(id: u64, was_here: bool) -> (String, Introduction) {
        let answer = Introduction {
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
                Recognition::Unknown | Recognition::Remembered(_) => false,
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
