//! The name and the addresses of a member, which a configuration carries for people and for the transport.
//!
//! - They travel in [`MemberInfo::context`]. So every member can reach every other one, and a restart needs no
//!   settings but the data directory.
//! - They come from other processes: unreadable bytes count as an empty context, never as an error.

use bytes::Bytes;
use prost::Message as _;
use quorate_raft::MemberInfo;

/// A member's name and peer addresses, as recorded in the cluster configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberContext {
    /// The member name used in log messages. Empty if the member has no name yet.
    pub name: String,
    /// The peer addresses, as `host:port`. Other members connect to the first address.
    pub addresses: Vec<String>,
}

/// Fields may be added with new tags; none changes its meaning or type. Tags from 100 on are left to the application.
/// Tag 3 is the mark of a [standby](crate::managed::is_standby).
#[derive(Clone, PartialEq, prost::Message)]
struct WireContext {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    addresses: Vec<String>,
}

impl MemberContext {
    /// Creates a context with the given member name and a single peer address.
    #[must_use]
    pub fn at(name: impl Into<String>, address: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            addresses: vec![address.into()],
        }
    }

    /// Decodes the context stored in `info`. Returns an empty context if it is missing or cannot be decoded.
    #[must_use]
    pub fn of(info: &MemberInfo) -> Self {
        let wire = WireContext::decode(info.context.clone()).unwrap_or_default();
        Self {
            name: wire.name,
            addresses: wire.addresses,
        }
    }

    /// Encodes the context for storage in [`MemberInfo::context`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let wire = WireContext {
            name: self.name.clone(),
            addresses: self.addresses.clone(),
        };
        wire.encode_to_vec().into()
    }

    /// Returns a [`MemberInfo`] with this context and default values for all other fields.
    #[must_use]
    pub fn into_info(self) -> MemberInfo {
        MemberInfo {
            context: self.encode(),
            ..MemberInfo::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_comes_back_and_an_unreadable_one_is_empty() {
        let context = MemberContext {
            name: "a".to_owned(),
            addresses: vec!["h:1".to_owned(), "h:2".to_owned()],
        };
        let info = context.clone().into_info();
        assert_eq!(MemberContext::of(&info), context);
        let golden: &[u8] = &[10, 1, b'a', 18, 3, b'h', b':', b'1', 18, 3, b'h', b':', b'2'];
        assert_eq!(info.context, golden);
        for context in [&[][..], &[0xff, 0xff], b"some other program's"] {
            let info = MemberInfo {
                context: Bytes::copy_from_slice(context),
                ..MemberInfo::default()
            };
            assert_eq!(MemberContext::of(&info), MemberContext::default());
        }
    }
}
