//! The message by which members publish themselves, in the log and in snapshots.
//!
//! A member with features publishes its last peer URL twice. That is part of the stored format.

use super::convert::numbered;
use super::messages::{MemberMessage, StateCheckMessage, StateHashMessage};
use crate::{
    Announcement, CheckReason, Command, DecodeError, Features, Member, MemberId, Revision, StateCheck,
    StateHash,
};

impl MemberMessage {
    /// Builds the message of a member. `features` is `None` if the member has announced none.
    pub(crate) fn of(member: &Member, features: Option<Features>) -> Self {
        let mut peer_urls = member.peer_urls.clone();
        if features.is_some() {
            peer_urls.push(peer_urls.last().cloned().unwrap_or_default());
        }
        Self {
            id: member.id.0,
            name: member.name.clone(),
            peer_urls,
            client_urls: member.client_urls.clone(),
            features: features.map(|features| features.0),
            state_check: None,
        }
    }

    /// Returns the member, and its features if it has announced any.
    pub(crate) fn into_parts(mut self) -> (Member, Option<Features>) {
        let features = self.features.map(Features);
        if features.is_some() {
            self.peer_urls.pop();
        }
        let member = Member {
            id: MemberId(self.id),
            name: self.name,
            peer_urls: self.peer_urls,
            client_urls: self.client_urls,
        };
        (member, features)
    }
}

impl From<&Announcement> for MemberMessage {
    fn from(announcement: &Announcement) -> Self {
        Self {
            state_check: announcement.state_check.map(StateCheckMessage::from),
            ..Self::of(&announcement.member, Some(announcement.features))
        }
    }
}

impl From<MemberMessage> for Command {
    fn from(message: MemberMessage) -> Self {
        let state_check = message.state_check.clone().and_then(StateCheckMessage::known);
        match message.into_parts() {
            (member, None) => Self::PublishMember(member),
            (member, Some(features)) => Self::Announce(Announcement {
                member,
                features,
                state_check,
            }),
        }
    }
}

impl From<StateCheck> for StateCheckMessage {
    fn from(state_check: StateCheck) -> Self {
        match state_check {
            StateCheck::Compare(occasion) => Self {
                compare: Some(occasion_to_wire(occasion)),
                hashed: None,
            },
            StateCheck::Hashed(StateHash {
                asked_at,
                revision,
                hash,
            }) => Self {
                compare: None,
                hashed: Some(StateHashMessage {
                    asked_at,
                    revision: revision.0,
                    hash,
                    method: METHOD,
                }),
            },
        }
    }
}

impl StateCheckMessage {
    /// Returns the state check, or `None` if this release does not know its kind. Ignoring it is safe: it
    /// changes nothing in the keyspace.
    fn known(self) -> Option<StateCheck> {
        if let Some(occasion) = self.compare {
            return occasion_from_wire(occasion).ok().map(StateCheck::Compare);
        }
        let hashed = self.hashed.filter(|hashed| hashed.method == METHOD)?;
        Some(StateCheck::Hashed(StateHash {
            asked_at: hashed.asked_at,
            revision: Revision(hashed.revision),
            hash: hashed.hash,
        }))
    }
}

numbered!(
    occasion_to_wire,
    occasion_from_wire,
    CheckReason,
    "occasion",
    1 = Periodic,
    2 = Start
);

/// The version of the hash. It grows whenever [`crate::Keyspace::begin_state_hash`] gives another hash for the
/// same state, because members would seem to differ otherwise.
const METHOD: u32 = 1;
