//! The wire types of etcd v3, generated and checked in, and the table of its errors.
//!
//! The .proto files in `proto/` define the API, and `cargo run -p xtask -- codegen` generates `src/generated/`
//! from them. Nothing below the server uses these types: consensus, log and keyspace would work the same with
//! another API.
//!
//! - Fields of type `bytes` are [`bytes::Bytes`], so a decoded request shares the buffer in which it arrived.
//! - [`EtcdError`] has every error that an etcd client knows.
//!
//! The JSON mapping of the gateway and all decisions are left to the server.

mod error;
mod unary;

pub use error::EtcdError;
#[doc(hidden)]
pub use unary::Untyped;

/// The encoded `FileDescriptorSet` of all packages. It is used for reflection, for the JSON gateway, and by tests
/// that go through all methods.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptor.bin");

/// The request metadata with which `MemberList` returns the members' own client URLs during a live migration, instead
/// of those of the proxies.
#[doc(hidden)]
pub const OWN_MEMBER_URLS: &str = "quorate-member-urls";

/// The request metadata with which `Snapshot` returns a member's own state without asking a quorum.
#[doc(hidden)]
pub const ALLOW_STALE: &str = "quorate-allow-stale";

/// The response metadata of a snapshot that includes every write that was acknowledged before the request.
#[doc(hidden)]
pub const LINEARIZABLE: &str = "quorate-linearizable";

/// Returns a request that has the metadata [`OWN_MEMBER_URLS`].
#[doc(hidden)]
pub fn own_member_urls<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let value = tonic::metadata::MetadataValue::from_static("own");
    request.metadata_mut().insert(OWN_MEMBER_URLS, value);
    request
}

/// Declares a module for a generated package. Our lints are off in it, because generated code has its own style.
macro_rules! package {
    ($(#[$doc:meta])* $name:ident, $file:literal) => {
        $(#[$doc])*
        #[allow(missing_docs, unreachable_pub, clippy::all, clippy::too_many_lines)]
        #[allow(clippy::wildcard_enum_match_arm, clippy::cast_possible_truncation)]
        #[allow(rustdoc::all)]
        pub mod $name {
            include!(concat!("generated/", $file));
        }
    };
}

package! {
    /// The client API: key-value, watch, lease, cluster, maintenance and auth.
    etcdserverpb, "etcdserverpb.rs"
}
package! {
    /// Key-values and events as clients see them.
    mvccpb, "mvccpb.rs"
}
package! {
    /// Users, roles and permissions.
    authpb, "authpb.rs"
}
package! {
    /// The lock service.
    v3lockpb, "v3lockpb.rs"
}
package! {
    /// The election service.
    v3electionpb, "v3electionpb.rs"
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    #[test]
    fn a_decoded_value_shares_the_buffer_it_came_in() {
        let put = etcdserverpb::PutRequest {
            key: "key".into(),
            value: "value".into(),
            ..Default::default()
        };
        let buffer = bytes::Bytes::from(put.encode_to_vec());
        let decoded = etcdserverpb::PutRequest::decode(buffer.clone()).unwrap();
        assert_eq!(decoded, put);
        assert!(buffer.as_ptr_range().contains(&decoded.value.as_ptr()));
    }

    #[test]
    fn field_numbers_are_those_of_the_wire() {
        let response = etcdserverpb::WatchResponse {
            events: vec![mvccpb::Event::default()],
            ..Default::default()
        };
        assert_eq!(response.encode_to_vec(), [11 << 3 | 2, 0]);
        let compare = etcdserverpb::Compare {
            range_end: "x".into(),
            ..Default::default()
        };
        assert_eq!(compare.encode_to_vec(), [0x82, 0x04, 1, b'x']);
    }

    #[test]
    fn the_descriptor_set_names_every_service() {
        let set = String::from_utf8_lossy(DESCRIPTOR_SET);
        for service in ["KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"] {
            assert!(set.contains(service), "{service} is missing");
        }
    }
}
