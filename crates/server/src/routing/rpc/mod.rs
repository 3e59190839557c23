//! The gRPC methods of the client port, with the metrics that etcd keeps for each.
//!
//! - `METHODS` lists all of them. A path that is not in it is an unknown method.
//! - Each method declares the rights that its caller needs. An entry cannot omit that (CVE-2026-33413).
//! - The counters of each method are created at the start, so that counting a call needs no lookup except for
//!   the client's version.

mod counts;
mod handler;
pub(crate) mod lists;
mod plain;
mod table;

pub(crate) use counts::code_label;
pub(crate) use handler::Handler;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::HeaderMap;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tonic::Code;

use self::counts::{CODE_LABELS, CODES, ClientLabels, ClientVersion, Common, MethodLabels};
use self::table::METHODS;
use crate::budget::Share;
use crate::routing::call::MessageCount;
use crate::routing::first_key::RequestForm;
use crate::usage::Traffic;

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
    Follow,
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
    /// None to open the stream. The service checks each request on it, and answers a refusal on the stream.
    PerRequest,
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
    pub(crate) name: &'static str,
    pub(crate) form: RequestForm,
    path: String,
    started: Counter,
    /// The counter of the first caller's version, which most later callers have too.
    first_clients: OnceLock<(ClientLabels, Counter)>,
    handled: [Counter; CODES],
    duration: Histogram,
    /// For failed requests and for successful ones. As in etcd, each appears with its first request.
    request_duration: [OnceLock<Histogram>; 2],
    messages_received: Counter,
    messages_sent: Counter,
    common: Arc<Common>,
    pub(crate) traffic: Arc<Traffic>,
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
        let create = || (labels.clone(), self.common.clients.get_or_create_owned(&labels));
        match self.first_clients.get_or_init(create) {
            (first, counter) if *first == labels => counter.inc(),
            _ => self.common.clients.get_or_create(&labels).inc(),
        };
    }

    /// Counts a call that ended with `code` after the time `took`.
    pub(crate) fn count_handled(&self, code: Code, took: Duration) {
        self.handled[code as usize].inc();
        // etcd's alert on slow calls would take a contended lock for a slow server.
        if !self.waits_for_others() {
            self.duration.observe(took.as_secs_f64());
        }
        if self.kind == Kind::Unary
            && matches!(
                self.service,
                ServiceName::Kv | ServiceName::Lease | ServiceName::Auth
            )
        {
            let (index, success) = if code == Code::Ok {
                (1, "true")
            } else {
                (0, "false")
            };
            let create = || self.common.families.request_duration(self.name, success);
            self.request_duration[index]
                .get_or_init(create)
                .observe(took.as_secs_f64());
        }
        match self.form {
            RequestForm::Range => self.traffic.reads.observe(took),
            RequestForm::Put | RequestForm::Delete | RequestForm::Txn => self.traffic.writes.observe(took),
            RequestForm::Named | RequestForm::Keyless => {}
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

    /// True if a call of this duration should be logged as slow.
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        took > self.common.warn_after && !self.waits_for_others()
    }

    /// The share of the budget in which a call is counted, and its bytes besides those of a large request.
    pub(crate) fn cost(&self) -> (Share, usize) {
        match (self.kind, self.name) {
            // A thread, and a batch of values.
            (_, "Snapshot") => (Share::Streams, 10 << 20),
            _ if self.waits_for_others() => (Share::Streams, 16 << 10),
            // Logins queue for the processor, and must not crowd out other calls meanwhile.
            (Kind::ServerStream | Kind::BidiStream, _) | (_, "Authenticate") => (Share::Streams, 8 << 10),
            (Kind::Unary, _) => (Share::Calls, 5 << 10),
        }
    }

    /// True if a call lasts until another client lets go.
    pub(crate) fn waits_for_others(&self) -> bool {
        matches!(self.name, "Lock" | "Campaign")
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
    /// The recent calls of all methods.
    pub(crate) traffic: Arc<Traffic>,
}

impl Methods {
    /// Creates the table and registers the metrics. Calls that take longer than `warn_after` are logged.
    pub(crate) fn new(registry: &mut Registry, warn_after: Duration) -> Methods {
        let common = Arc::new(Common::new(registry, warn_after));
        let families = &common.families;
        let traffic = Arc::new(Traffic::new([common.received.clone(), common.sent.clone()]));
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
                    name: grpc_method,
                    form: RequestForm::of(&path),
                    path: path.clone(),
                    started: families.started.get_or_create_owned(&labels),
                    first_clients: OnceLock::new(),
                    handled: CODE_LABELS.map(|code| families.handled(&labels, code)),
                    duration: families.duration.get_or_create_owned(&labels),
                    request_duration: Default::default(),
                    messages_received: families.messages_received.get_or_create_owned(&labels),
                    messages_sent: families.messages_sent.get_or_create_owned(&labels),
                    common: Arc::clone(&common),
                    traffic: Arc::clone(&traffic),
                };
                by_path.insert(path, Arc::new(method));
            }
        }
        Methods { by_path, traffic }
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
            count + 8,
            "four for migrations, two of the health service and one of each version of reflection are added"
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
