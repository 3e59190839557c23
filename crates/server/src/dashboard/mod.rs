//! The dashboard: a page at `/dashboard/` on the client port, and the calls that it makes.
//!
//! - The page has no rights of its own. Each call carries the user's token to the services that gRPC uses.
//! - Without authentication, the page may edit only in [`DashboardMode::Edit`].
//! - A member fetches the reports of the others. If it fails the browser turns to another, so their pages may read
//!   the answers.
//! - `quorate ctl` and `quorate dashboard` make the same calls under `/ctl/`, as the user that they are to gRPC.
//! - Each call reads a bounded number of keys.

mod access;
mod api;
mod diagnosis;
mod keys;
mod local;
mod recorder;
mod reports;
mod revision_times;
mod status;
mod undo;

use std::sync::Arc;

use axum::response::{IntoResponse, Redirect};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::{Code, Status};

pub(crate) use access::FromCtl;
pub(crate) use recorder::Recorder;
pub(crate) use reports::answer_peer;

use crate::auth::Ended;
use crate::gateway;
use crate::node::Node;
use crate::pages::http::error;
use crate::pages::verdict::unless_login_outage;
use crate::pages::web::turn_away;
use crate::routing::request_router::RequestRouter;

/// The setting of the dashboard. It also needs the JSON gateway: see [`crate::Web::gateway`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DashboardMode {
    /// The dashboard is not served.
    Off,
    /// The dashboard is read-only while authentication is off. A user who has logged in has that user's rights.
    #[default]
    On,
    /// As `On`, and the dashboard may also edit while authentication is off.
    Edit,
}

/// The dashboard of one member.
pub(crate) struct Dashboard {
    node: Arc<Node>,
    mode: DashboardMode,
    pub(crate) recorder: Arc<Recorder>,
}

impl Dashboard {
    /// Creates the dashboard of `node`.
    pub(crate) fn new(node: &Arc<Node>, mode: DashboardMode, recorder: &Arc<Recorder>) -> Dashboard {
        let (node, recorder) = (Arc::clone(node), Arc::clone(recorder));
        let dashboard = Dashboard { node, mode, recorder };
        diagnosis::serve_queries(&dashboard.node);
        dashboard
    }

    /// True if the dashboard answers this request. It takes `/` from browsers only; other clients get etcd's 404.
    pub(crate) fn is_for<B>(&self, request: &Request<B>) -> bool {
        let accepted = request.headers().get(ACCEPT);
        let is_browser = accepted.is_some_and(|types| types.as_bytes().starts_with(b"text/html"));
        let path = request.uri().path();
        let is_on = self.mode != DashboardMode::Off && self.node.config().web.gateway;
        let is_page = path.starts_with(ROOT) || path == "/dashboard" || (path == "/" && is_browser);
        (is_on && is_page) || FromCtl::has_sent(request)
    }

    /// Answers one request.
    pub(crate) async fn answer(
        &self,
        router: &Arc<RequestRouter>,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        if FromCtl::has_sent(&request) {
            FromCtl::mark(&mut request);
            let uri = request.uri().clone();
            let answer = self.call(router, &uri.path()[CTL_ROOT.len()..], request).await;
            return FromCtl::confirm(answer.unwrap_or_else(|status| gateway::refused(&status)));
        }
        let members = access::member_origins(&self.node, request.uri().path(), request.headers()).await;
        let headers = access::response_headers(&members, request.headers());
        let mut response = match turn_away(self.node.config(), &members, &request) {
            Some(response) => response,
            None => self.route(router, request).await,
        };
        response.headers_mut().extend(headers);
        response
    }

    async fn route(&self, router: &Arc<RequestRouter>, request: Request<Incoming>) -> Response<Body> {
        let uri = request.uri().clone();
        let Some(path) = uri.path().strip_prefix(ROOT) else {
            return Redirect::temporary(ROOT).into_response().map(Body::new);
        };
        if let Some(name) = path.strip_prefix("api/") {
            let answer = self.call(router, name, request).await;
            return answer.unwrap_or_else(|status| gateway::refused(&status));
        }
        let is_get = [Method::GET, Method::HEAD].contains(request.method());
        let response = match quorate_dashboard::find(path) {
            Some((kind, text)) if is_get => ([(CONTENT_TYPE, kind)], text).into_response(),
            Some(_) => error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"),
            None => error(StatusCode::NOT_FOUND, "404 page not found"),
        };
        response.map(Body::new)
    }

    async fn call(
        &self,
        router: &Arc<RequestRouter>,
        name: &str,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        access::check_form(&request)?;
        let Some(method) = name.strip_prefix("v3/") else {
            let json = api::answer(self, router.lease_service(), name, request).await?;
            return Ok(axum::Json(json).into_response().map(Body::new));
        };
        access::check_method(self, name, request.extensions())?;
        if method == "watch" {
            // The method itself would only cancel the watcher, and the page would not learn that it must log in.
            let (parts, body) = request.into_parts();
            api::admit(self, parts.clone())
                .await?
                .1
                .end(Ended::Served(Code::Ok));
            request = Request::from_parts(parts, body);
        }
        *request.uri_mut() = format!("/{name}").parse().map_err(|_| api::unknown(name))?;
        let answer = router.answer_gateway(request);
        let Ok(response) = if method == "auth/authenticate" {
            unless_login_outage(&self.node, answer).await?
        } else {
            answer.await
        };
        Ok(response)
    }
}

const ROOT: &str = "/dashboard/";
/// It is outside [`ROOT`], so that a reverse proxy for the page does not lend its certificate to its visitors.
const CTL_ROOT: &str = "/ctl/";
