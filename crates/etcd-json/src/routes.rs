//! The paths of the gateway and the methods behind them.
//!
//! Paths are derived from the names of methods, so a new method gets one automatically: see `derived`.
//! Paths in which etcd deviates from that rule are listed in `NAMED`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use http::uri::PathAndQuery;
use percent_encoding::percent_decode_str;
use prost_reflect::{DescriptorPool, MethodDescriptor, ServiceDescriptor};
use quorate_etcd_api::DESCRIPTOR_SET;

use crate::json::MessageType;

/// All methods of the gateway by their path after `/v3/`.
pub struct Routes(HashMap<String, Arc<Route>>);

/// A method that the gateway can call.
pub struct Route {
    /// The path of the gRPC method, for example `/etcdserverpb.KV/Put`.
    pub grpc_path: PathAndQuery,
    /// The streaming behaviour of the method.
    pub streams: Streams,
    /// The type of its requests.
    pub request: MessageType,
    /// The type of its responses.
    pub response: MessageType,
}

/// The streaming behaviour of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streams {
    /// One request and one response.
    Neither,
    /// One request and many responses.
    Responses,
    /// Many requests and many responses.
    Both,
}

impl Routes {
    /// Creates the routes for all methods of the API.
    pub fn new() -> Routes {
        let pool = DescriptorPool::decode(DESCRIPTOR_SET).expect("the descriptor set is checked in");
        let mut routes = HashMap::new();
        for service in pool.services() {
            for method in service.methods() {
                let route = Arc::new(Route::new(&method));
                for path in paths(&service, &method) {
                    routes.insert(path, Arc::clone(&route));
                }
            }
        }
        Routes(routes)
    }

    /// True if the path belongs to the gateway, whether or not it names a method.
    pub fn is_for(&self, path: &str) -> bool {
        relative(path).is_some()
    }

    /// The method at a path; `None` if the path is unknown.
    pub fn find(&self, path: &str) -> Option<&Arc<Route>> {
        self.0.get(&*relative(path)?)
    }
}

impl Default for Routes {
    fn default() -> Routes {
        Routes::new()
    }
}

impl Route {
    fn new(method: &MethodDescriptor) -> Route {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        Route {
            grpc_path: path
                .parse()
                .expect("names of services and methods are fit for a path"),
            streams: match (method.is_client_streaming(), method.is_server_streaming()) {
                (false, false) => Streams::Neither,
                (false, true) => Streams::Responses,
                (true, _) => Streams::Both,
            },
            request: MessageType::of(method.input()),
            response: MessageType::of(method.output()),
        }
    }
}

/// The part of a path after the API version; `None` if the path does not belong to the gateway. `v3beta` is
/// the name that the API had before it was stable. Characters may be percent-encoded, as in `/v3/kv%2Frange`.
fn relative(path: &str) -> Option<Cow<'_, str>> {
    let path = percent_decode_str(path).decode_utf8().ok()?;
    let start = VERSIONS.iter().find(|version| path.starts_with(**version))?.len();
    Some(match path {
        Cow::Borrowed(path) => Cow::Borrowed(&path[start..]),
        Cow::Owned(path) => Cow::Owned(path[start..].to_owned()),
    })
}

const VERSIONS: [&str; 2] = ["/v3/", "/v3beta/"];

fn paths(service: &ServiceDescriptor, method: &MethodDescriptor) -> Vec<String> {
    let named = NAMED.iter().find(|(name, _)| *name == method.full_name());
    match named {
        Some((_, paths)) => paths.iter().map(|&path| path.to_owned()).collect(),
        None => vec![derived(service.name(), method.name())],
    }
}

/// The path derived from the names of the service and the method, in lower case: `maintenance/hashkv`. The
/// name of the service is not repeated (`LeaseGrant` becomes `lease/grant`), and the subject of a method is a
/// part of its own (`MemberAdd` becomes `cluster/member/add`).
fn derived(service: &str, method: &str) -> String {
    let (subject, verb) = match method.char_indices().skip(1).find(|(_, c)| c.is_uppercase()) {
        Some((at, _)) => method.split_at(at),
        None => ("", method),
    };
    let path = if subject == service {
        format!("{service}/{verb}")
    } else if SUBJECTS.contains(&subject) {
        format!("{service}/{subject}/{verb}")
    } else {
        format!("{service}/{subject}{verb}")
    };
    path.to_lowercase()
}

const SUBJECTS: [&str; 3] = ["Member", "User", "Role"];

/// Methods for which etcd's paths deviate from the rule. `RangeStream` has no path in etcd.
const NAMED: &[(&str, &[&str])] = &[
    ("etcdserverpb.KV.Compact", &["kv/compaction"]),
    ("etcdserverpb.KV.RangeStream", &[]),
    ("etcdserverpb.Watch.Watch", &["watch"]),
    (
        "etcdserverpb.Lease.LeaseRevoke",
        &["lease/revoke", "kv/lease/revoke"],
    ),
    (
        "etcdserverpb.Lease.LeaseTimeToLive",
        &["lease/timetolive", "kv/lease/timetolive"],
    ),
    (
        "etcdserverpb.Lease.LeaseLeases",
        &["lease/leases", "kv/lease/leases"],
    ),
    (
        "etcdserverpb.Maintenance.MoveLeader",
        &["maintenance/transfer-leadership"],
    ),
    ("etcdserverpb.Auth.UserChangePassword", &["auth/user/changepw"]),
    ("etcdserverpb.Auth.UserGrantRole", &["auth/user/grant"]),
    ("etcdserverpb.Auth.UserRevokeRole", &["auth/user/revoke"]),
    ("etcdserverpb.Auth.RoleGrantPermission", &["auth/role/grant"]),
    ("etcdserverpb.Auth.RoleRevokePermission", &["auth/role/revoke"]),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// The paths in etcd's documentation, by service.
    const DOCUMENTED: &[(&str, &[&str])] = &[
        (
            "etcdserverpb.KV",
            &["kv/compaction", "kv/deleterange", "kv/put", "kv/range", "kv/txn"],
        ),
        ("etcdserverpb.Watch", &["watch"]),
        (
            "etcdserverpb.Lease",
            &[
                "kv/lease/leases",
                "kv/lease/revoke",
                "kv/lease/timetolive",
                "lease/grant",
                "lease/keepalive",
                "lease/leases",
                "lease/revoke",
                "lease/timetolive",
            ],
        ),
        (
            "etcdserverpb.Cluster",
            &[
                "cluster/member/add",
                "cluster/member/list",
                "cluster/member/promote",
                "cluster/member/remove",
                "cluster/member/update",
            ],
        ),
        (
            "etcdserverpb.Maintenance",
            &[
                "maintenance/alarm",
                "maintenance/defragment",
                "maintenance/downgrade",
                "maintenance/hash",
                "maintenance/hashkv",
                "maintenance/snapshot",
                "maintenance/status",
                "maintenance/transfer-leadership",
            ],
        ),
        (
            "etcdserverpb.Auth",
            &[
                "auth/authenticate",
                "auth/disable",
                "auth/enable",
                "auth/role/add",
                "auth/role/delete",
                "auth/role/get",
                "auth/role/grant",
                "auth/role/list",
                "auth/role/revoke",
                "auth/status",
                "auth/user/add",
                "auth/user/changepw",
                "auth/user/delete",
                "auth/user/get",
                "auth/user/grant",
                "auth/user/list",
                "auth/user/revoke",
            ],
        ),
        ("v3lockpb.Lock", &["lock/lock", "lock/unlock"]),
        (
            "v3electionpb.Election",
            &[
                "election/campaign",
                "election/leader",
                "election/observe",
                "election/proclaim",
                "election/resign",
            ],
        ),
    ];

    #[test]
    fn each_service_has_the_paths_that_etcd_documents_and_no_others() {
        let Routes(routes) = Routes::new();
        let mut count = 0;
        for (service, documented) in DOCUMENTED {
            let prefix = format!("/{service}/");
            let of_service = routes
                .iter()
                .filter(|(_, route)| route.grpc_path.path().starts_with(&prefix));
            let mut found: Vec<&str> = of_service.map(|(path, _)| path.as_str()).collect();
            found.sort_unstable();
            assert_eq!(found, *documented, "{service}");
            count += found.len();
        }
        assert_eq!(count, routes.len());
    }

    #[test]
    fn a_path_leads_to_its_method() {
        let routes = Routes::new();
        let cases = [
            ("/v3/kv/range", "/etcdserverpb.KV/Range", Streams::Neither),
            ("/v3/kv/compaction", "/etcdserverpb.KV/Compact", Streams::Neither),
            ("/v3beta/kv/put", "/etcdserverpb.KV/Put", Streams::Neither),
            ("/v3/kv%2Frange", "/etcdserverpb.KV/Range", Streams::Neither),
            ("/%763/kv/r%61nge", "/etcdserverpb.KV/Range", Streams::Neither),
            ("/v3/watch", "/etcdserverpb.Watch/Watch", Streams::Both),
            (
                "/v3/lease/keepalive",
                "/etcdserverpb.Lease/LeaseKeepAlive",
                Streams::Both,
            ),
            (
                "/v3/kv/lease/leases",
                "/etcdserverpb.Lease/LeaseLeases",
                Streams::Neither,
            ),
            (
                "/v3/maintenance/snapshot",
                "/etcdserverpb.Maintenance/Snapshot",
                Streams::Responses,
            ),
            (
                "/v3/auth/user/grant",
                "/etcdserverpb.Auth/UserGrantRole",
                Streams::Neither,
            ),
            (
                "/v3/auth/role/grant",
                "/etcdserverpb.Auth/RoleGrantPermission",
                Streams::Neither,
            ),
            ("/v3/lock/lock", "/v3lockpb.Lock/Lock", Streams::Neither),
            (
                "/v3/election/observe",
                "/v3electionpb.Election/Observe",
                Streams::Responses,
            ),
        ];
        for (path, grpc_path, streams) in cases {
            let route = routes.find(path).unwrap_or_else(|| panic!("{path} is missing"));
            assert_eq!(
                (route.grpc_path.path(), route.streams),
                (grpc_path, streams),
                "{path}"
            );
        }
        for path in [
            "/v3",
            "/v3/",
            "/v3/kv",
            "/v3/kv/put/",
            "/v2/keys",
            "/v3/kv/rangestream",
            "kv/put",
            "/v3/kv%2Fput%",
            "/v3/kv%252Fput",
            "/v3/kv/put%ff",
        ] {
            assert!(routes.find(path).is_none(), "{path}");
        }
    }

    #[test]
    fn a_new_method_gets_a_path_by_itself() {
        assert_eq!(derived("KV", "IncrementBy"), "kv/incrementby");
        assert_eq!(derived("Lease", "LeaseSplit"), "lease/split");
        assert_eq!(derived("Auth", "RoleRename"), "auth/role/rename");
        assert_eq!(derived("Tracing", "Tracing"), "tracing/tracing");
    }
}
