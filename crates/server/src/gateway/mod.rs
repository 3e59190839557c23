//! etcd's JSON gateway, which offers every method of the API as `POST /v3/...` on the client port.
//!
//! - Its routes are generated from the API's descriptors at the start, so new methods are included
//!   automatically. A test compares the paths with those that etcd documents.
//! - A call goes through the [`RequestRouter`](crate::routing::request_router::RequestRouter) within this process, like one over gRPC. So
//!   it is counted, limited and authorized in the same place.
//! - Malformed requests are answered with an error in etcd's format, and the connection stays usable.
//!
//! Streams over WebSocket, which etcd's gateway also offers, are not supported.

mod body;
mod call;
mod documents;
mod error;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod json;
mod raw;
#[cfg(test)]
mod round_trip;
mod routes;

use std::sync::Arc;

use http::{HeaderName, Method, Request};
use hyper::body::Incoming;

pub(crate) use body::{BodyLimits, read_whole};
use call::Call;
pub(crate) use error::unary as refused;
use routes::Routes;

use crate::routing::request_router::{InProcess, ResponseFuture};

/// The metadata key that marks calls from the gateway, as in etcd.
pub(crate) const GATEWAY_MARK: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The JSON gateway.
pub(crate) struct Gateway {
    routes: Routes,
    limits: BodyLimits,
}

impl Gateway {
    /// Creates a gateway with these limits on request bodies.
    pub(crate) fn new(limits: BodyLimits) -> Gateway {
        Gateway {
            routes: Routes::new(),
            limits,
        }
    }

    /// True if the path belongs to the gateway.
    pub(crate) fn is_for(&self, path: &str) -> bool {
        routes::relative(path).is_some()
    }

    /// Answers one request by calling a method through `surface`.
    pub(crate) fn answer(&self, surface: InProcess, request: Request<Incoming>) -> ResponseFuture {
        let Some(route) = self.routes.find(request.uri().path()) else {
            let response = error::not_found(request.uri().path());
            return call::refuse(request, response, self.limits.patience);
        };
        if request.method() != Method::POST {
            let response = error::not_allowed(request.method());
            return call::refuse(request, response, self.limits.patience);
        }
        let call = Call {
            route: Arc::clone(route),
            surface,
            limits: self.limits,
        };
        Box::pin(async move { Ok(call.answer(request).await) })
    }
}
