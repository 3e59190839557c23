//! etcd's JSON gateway, which offers every method of the API as `POST /v3/...` on the client port.
//!
//! - `quorate_etcd_json` has its paths, and translates between JSON and protobuf.
//! - A call goes through the [`RequestRouter`](crate::routing::request_router::RequestRouter) within this process, like one over gRPC. So
//!   it is counted, limited and authorized by the same code.
//! - Malformed requests are answered with an error in etcd's format, and the connection stays usable.
//!
//! Streams over WebSocket, which etcd's gateway also offers, are not supported.

mod answers;
mod body;
mod call;
mod error;

use std::sync::Arc;

use http::{HeaderName, Method, Request};
use hyper::body::Incoming;
use quorate_etcd_json::Routes;
use tokio::sync::Mutex;

pub(crate) use body::{BodyLimits, discard, read_whole};
use call::Call;
pub(crate) use error::unary as refused;

use crate::pages::web::has_browser_header;
use crate::routing::request_router::{InProcess, ResponseFuture};

/// The metadata key that marks calls from the gateway, as in etcd.
pub(crate) const GATEWAY_MARK: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// Marks a gateway request whose client certificate identifies its user.
#[derive(Clone, Copy)]
pub(crate) struct NotFromBrowser;

impl NotFromBrowser {
    /// Marks the request unless a browser has sent it. A browser presents its certificate on behalf of any page.
    pub(crate) fn mark<B>(request: &mut Request<B>) {
        if !has_browser_header(request.headers()) {
            request.extensions_mut().insert(NotFromBrowser);
        }
    }
}

/// The JSON gateway.
pub(crate) struct Gateway {
    routes: Routes,
    limits: BodyLimits,
    /// Held while a long line of a stream is assembled in memory.
    long_line: Arc<Mutex<()>>,
}

impl Gateway {
    /// Creates a gateway with these limits on request bodies.
    pub(crate) fn new(limits: BodyLimits) -> Gateway {
        Gateway {
            routes: Routes::new(),
            limits,
            long_line: Arc::default(),
        }
    }

    /// True if the path belongs to the gateway.
    pub(crate) fn is_for(&self, path: &str) -> bool {
        self.routes.is_for(path)
    }

    /// Answers one request by calling a method through `surface`.
    pub(crate) fn answer(&self, surface: InProcess, request: Request<Incoming>) -> ResponseFuture {
        let Some(route) = self.routes.find(request.uri().path()) else {
            let response = error::not_found(request.uri().path());
            return call::refuse(request, response, self.limits.timeout);
        };
        if request.method() != Method::POST {
            let response = error::not_allowed(request.method());
            return call::refuse(request, response, self.limits.timeout);
        }
        let call = Call {
            route: Arc::clone(route),
            surface,
            limits: self.limits,
            long_line: Arc::clone(&self.long_line),
        };
        Box::pin(async move { Ok(call.answer(request).await) })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_etcd_api::etcdserverpb::TxnRequest;
    use quorate_kv::{Command, Limits};

    use super::*;

    /// Runs on a thread whose stack is as large as that of the threads which serve requests.
    #[test]
    fn transactions_are_read_as_deep_as_json_is_and_refused_by_the_keyspace() {
        let routes = Routes::new();
        let shape = &routes.find("/v3/kv/txn").unwrap().request;
        let nested = |depth: usize| {
            let (begin, end) = (r#"{"success":[{"request_txn":"#, "}]}");
            format!("{}{{}}{}", begin.repeat(depth), end.repeat(depth))
        };
        let read = shape.read(nested(42).as_bytes()).unwrap();
        let request = TxnRequest::decode(read).unwrap();
        let txn = crate::translate::txn(request, usize::MAX).unwrap();
        let refused = Command::Txn(txn).check(&Limits::default());
        assert_eq!(refused, Err(quorate_kv::Error::TooManyOps));
        let error = shape.read(nested(43).as_bytes()).unwrap_err().to_string();
        assert!(error.contains("recursion limit"), "{error}");
    }
}
