//! The gRPC methods of the client port, with the metrics that etcd keeps for each.
//!
//! - `METHODS` lists all of them. A path that is not in it is an unknown method.
//! - Each method declares the rights that its caller needs. An entry cannot omit that (CVE-2026-33413).
//! - The counters of each method are created at the start, so that counting a call needs no lookup except for
//!   the client's version.

mod counts;
mod handler;
mod plain;
mod table;

pub(crate) use counts::code_label;
pub(crate) use handler::Handler;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::HeaderMap;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tonic::Code;

use self::counts::{CODE_LABELS, CODES, ClientLabels, ClientVersion, Common, Families, MethodLabels};
use self::table::METHODS;
use crate::dashboard::CallLatencies;
use crate::routing::call::MessageCount;

/// The services of the client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceName {
    Kv,
    Watch,
    Lease,
    Cluster,
    Maintenance,
    Auth,
    Lock,
    Election,
    Health,
    Reflection,
    ReflectionAlpha,
}

/// The streaming behaviour of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Unary,
    ServerStream,
    BidiStream,
}

impl Kind {
    fn label(self) -> &'static str {
        match self {
            Kind::Unary => "unary",
            Kind::ServerStream => "server_stream",
            Kind::BidiStream => "bidi_stream",
        }
    }
}

/// The rights that the caller of a method needs while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequiredRight {
    /// None.
    Nothing,
    /// The caller must be logged in.
    Login,
    /// The caller must be logged in. The keyspace then checks the caller's rights to the keys of the request.
    Decided,
    /// The caller must have the role root.
    Root,
    /// The caller must have the role root in a state that is at least as new as the start of this member.
    CurrentRoot,
}

/// A method with its metrics.
pub(crate) struct Method {
    pub(crate) service: ServiceName,
    pub(crate) kind: Kind,
    pub(crate) handler: Handler,
    pub(crate) demand: RequiredRight,
    path: String,
    started: Counter,
    handled: [Counter; CODES],
    duration: Histogram,
    messages_received: Counter,
    messages_sent: Counter,
    common: Arc<Common>,
    latencies: Arc<CallLatencies>,
}

impl Method {
    /// Counts the start of a call whose request has these headers.
    pub(crate) fn count_started(&self, headers: &HeaderMap) {
        self.started.inc();
        let labels = ClientLabels {
            r#type: match self.kind {
                Kind::Unary => "unary",
                Kind::ServerStream | Kind::BidiStream => "stream",
            },
            client_api_version: ClientVersion::of(headers),
        };
        self.common.clients.get_or_create(&labels).inc();
    }

    /// Counts a call that ended with `code` after the time `took`.
    pub(crate) fn count_handled(&self, code: Code, took: Duration) {
        self.handled[code as usize].inc();
        self.duration.observe(took.as_secs_f64());
        match self.path.strip_prefix("/etcdserverpb.KV/") {
            Some("Range" | "RangeStream") => self.latencies.reads.observe(took),
            Some("Put" | "DeleteRange" | "Txn") => self.latencies.writes.observe(took),
            _ => {}
        }
    }

    /// Counts messages read from a request.
    pub(crate) fn count_received(&self, passed: MessageCount) {
        self.messages_received.inc_by(passed.messages);
        self.common.received.inc_by(passed.bytes);
    }

    /// Counts messages written to a response.
    pub(crate) fn count_sent(&self, passed: MessageCount) {
        self.messages_sent.inc_by(passed.messages);
        self.common.sent.inc_by(passed.bytes);
    }

    /// True if a call of this duration should be logged as slow. Never for locks and elections, whose calls
    /// wait by design.
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        let waits = matches!(self.service, ServiceName::Lock | ServiceName::Election);
        !waits && took > self.common.warn_after
    }

    /// True if a slow call may be logged now. The number of such log lines is limited.
    pub(crate) fn may_warn(&self, now: Instant) -> bool {
        self.common.warned.is_due((), now)
    }

    /// The duration from which a call is slow.
    pub(crate) fn warn_after(&self) -> Duration {
        self.common.warn_after
    }

    /// The path of the method, for example `/etcdserverpb.KV/Put`.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }
}

/// All methods by path, for example `/etcdserverpb.KV/Put`.
pub(crate) struct Methods {
    by_path: HashMap<String, Arc<Method>>,
    /// The durations of recent calls, for the dashboard.
    pub(crate) latencies: Arc<CallLatencies>,
}

impl Methods {
    /// Creates the table and registers the metrics. Calls that take longer than `warn_after` are logged.
    pub(crate) fn new(registry: &mut Registry, warn_after: Duration) -> Methods {
        let families = Families::new(registry);
        let common = Arc::new(Common::new(registry, warn_after));
        let latencies = Arc::default();
        let mut by_path = HashMap::new();
        for &(service, grpc_service, methods) in METHODS {
            for &(grpc_method, handler, demand) in methods {
                let kind = handler.kind();
                let labels = MethodLabels {
                    grpc_type: kind.label(),
                    grpc_service,
                    grpc_method,
                };
                let path = format!("/{grpc_service}/{grpc_method}");
                let method = Method {
                    service,
                    kind,
                    handler,
                    demand,
                    path: path.clone(),
                    started: families.started.get_or_create_owned(&labels),
                    handled: CODE_LABELS.map(|code| families.handled(&labels, code)),
                    duration: families.duration.get_or_create_owned(&labels),
                    messages_received: families.messages_received.get_or_create_owned(&labels),
                    messages_sent: families.messages_sent.get_or_create_owned(&labels),
                    common: Arc::clone(&common),
                    latencies: Arc::clone(&latencies),
                };
                by_path.insert(path, Arc::new(method));
            }
        }
        Methods { by_path, latencies }
    }

    /// The method at `path`; `None` if it is unknown.
    pub(crate) fn find(&self, path: &str) -> Option<&Arc<Method>> {
        self.by_path.get(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    fn kind(method: &prost_types::MethodDescriptorProto) -> Kind {
        match (method.client_streaming(), method.server_streaming()) {
            (false, false) => Kind::Unary,
            (false, true) => Kind::ServerStream,
            (true, _) => Kind::BidiStream,
        }
    }

    #[test]
    fn every_method_of_the_api_is_listed_with_its_kind() {
        let methods = Methods::new(&mut Registry::default(), Duration::MAX);
        let set = prost_types::FileDescriptorSet::decode(quorate_etcd_api::DESCRIPTOR_SET).unwrap();
        let mut count = 0;
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let found = methods.find(&path).unwrap_or_else(|| panic!("{path} is missing"));
                    assert_eq!(found.kind, kind(method), "{path}");
                    count += 1;
                }
            }
        }
        assert_eq!(
            methods.by_path.len(),
            count + 4,
            "two of the health service and one of each version of reflection are added"
        );
    }

    #[test]
    fn calls_are_counted_by_method_and_code() {
        let mut registry = Registry::default();
        let methods = Methods::new(&mut registry, Duration::MAX);
        let put = methods.find("/etcdserverpb.KV/Put").unwrap();
        put.count_started(&HeaderMap::new());
        put.count_handled(Code::NotFound, Duration::from_millis(20));
        put.count_handled(Code::NotFound, Duration::from_secs(3));
        let mut page = String::new();
        prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
        let labels = r#"grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put""#;
        assert!(
            page.contains(&format!("grpc_server_started_total{{{labels}}} 1")),
            "{page}"
        );
        let line = format!(r#"grpc_server_handled_total{{{labels},grpc_code="NotFound"}} 2"#);
        assert!(page.contains(&line), "{page}");
        let line = format!(r#"grpc_server_handling_seconds_bucket{{le="0.025",{labels}}} 1"#);
        assert!(page.contains(&line), "{page}");
    }
}
