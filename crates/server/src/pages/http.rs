//! The HTTP pages of etcd: health, version and metrics.
//!
//! As in etcd, all pages but `/metrics` accept `GET` only. `/debug/vars` and `/debug/pprof` are missing on
//! purpose: they describe the memory of a Go process, and `/debug/vars` would reveal the command line.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request as PageRequest, State};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use http::header::{ACCEPT, ALLOW, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::body::Incoming;
use serde_json::json;
use tonic::body::Body;
use tonic::codegen::Service;

use crate::connection::calls::RequestHandler;
use crate::metrics::Format;
use crate::node::Node;
use crate::pages::probes;
use crate::routing::request_router::{CountedResponse, ResponseFuture};
use crate::{CLUSTER_VERSION, ETCD_VERSION};

/// The HTTP pages.
#[derive(Clone)]
pub(crate) struct Pages(Router);

impl Pages {
    /// Creates the pages of `node`.
    pub(crate) fn new(node: &Arc<Node>) -> Pages {
        // `route_layer` applies to the routes before it only, so `/metrics` is added after it.
        let for_get = probes::routes().route("/version", any(version));
        Pages(
            for_get
                .route_layer(from_fn(only_get))
                .route("/metrics", any(metrics_page))
                .fallback(not_found)
                .with_state(Arc::clone(node)),
        )
    }

    /// Handles one request.
    pub(crate) fn answer(&self, request: Request<Incoming>) -> ResponseFuture {
        let answer = self.0.clone().call(request);
        Box::pin(async move {
            let Ok(response) = answer.await;
            Ok(response.map(Body::new))
        })
    }
}

/// Lets pages be served alone, on the ports of `--listen-metrics-urls`.
impl RequestHandler for Pages {
    fn answer(self: Arc<Self>, request: Request<Incoming>) -> CountedResponse {
        CountedResponse::uncounted(Pages::answer(&self, request))
    }
}

/// A response in plain text.
pub(crate) fn plain(status: StatusCode, text: String) -> Response {
    (status, [(CONTENT_TYPE, PLAIN)], text).into_response()
}

/// An error response in the form that Go's HTTP library writes.
pub(crate) fn error(status: StatusCode, text: &str) -> Response {
    let headers = [(CONTENT_TYPE, PLAIN), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (status, headers, format!("{text}\n")).into_response()
}

async fn only_get(request: PageRequest, next: Next) -> Response {
    if request.method() == Method::GET {
        return next.run(request).await;
    }
    let refusal = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    ([(ALLOW, "GET")], refusal).into_response()
}

async fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

async fn version(State(node): State<Arc<Node>>) -> Response {
    let cluster = if node.has_leader() {
        CLUSTER_VERSION
    } else {
        "not_decided"
    };
    let body = json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": cluster,
        "storage": CLUSTER_VERSION,
        "quorate": env!("CARGO_PKG_VERSION"),
    });
    axum::Json(body).into_response()
}

async fn metrics_page(State(node): State<Arc<Node>>, headers: HeaderMap) -> Response {
    // Several headers with the same name count as one list (RFC 9110, section 5.3).
    let accept = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let format = Format::accepted(&accept.collect::<Vec<_>>().join(","));
    // A busy member, for example one that installs a snapshot, still returns its other metrics.
    let figures = tokio::time::timeout(FIGURES_TIMEOUT, node.keyspace_stats()).await;
    node.metrics().health.show(&node);
    let figures = figures.ok().and_then(Result::ok);
    let page = node.metrics().page(&node, figures.as_ref(), format);
    ([(CONTENT_TYPE, format.content_type())], page).into_response()
}

const PLAIN: &str = "text/plain; charset=utf-8";
const FIGURES_TIMEOUT: Duration = Duration::from_secs(1);
