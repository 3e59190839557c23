//! The router of the client port: the path of a request selects a gRPC service, an HTTP page, the
//! dashboard or the JSON gateway.
//!
//! - Calls are admitted to the budget and counted here and nowhere else. The gateway calls the services through this router, so its
//!   calls are counted as well.
//! - Callers are authenticated and authorized before the service sees the call: see [`crate::routing::rpc::RequiredRight`].
//! - A call that requires a leader waits for a running election, and is refused if there is no leader after
//!   that.
//! - No call is served before the member is ready: the listener holds back gRPC clients, and calls through the
//!   gateway, or over a connection that began with a page, wait here.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use http::{Extensions, HeaderMap, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use quorate_etcd_api::EtcdError;
use quorate_kv::AuthSwitch;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_health::server::HealthService;

use crate::auth::{Ended, Record, Session, Who, is_audited};
use crate::budget::{Account, account};
use crate::dashboard::Dashboard;
use crate::gateway::{self, BodyLimits, Gateway, NotFromBrowser};
use crate::migration::access::{is_for_monitoring, still_loading};
use crate::node::Node;
use crate::pages::http::Pages;
use crate::pages::web::{allow_origin, turn_away};
use crate::reply::charged;
use crate::routing::call::{Call, UserSlot, status_of};
use crate::routing::deadline;
use crate::routing::headers::header;
use crate::routing::rpc::{Handler, Kind, Method, Methods, ServiceName};
use crate::services::{Lease, Services};

/// The services and pages of the client port.
pub(crate) struct RequestRouter {
    node: Arc<Node>,
    methods: Methods,
    services: Arc<Services>,
    gateway: Gateway,
    pages: Pages,
    dashboard: Dashboard,
}

impl RequestRouter {
    /// Creates the services of `node`.
    pub(crate) fn new(
        node: &Arc<Node>,
        methods: Methods,
        health: HealthService,
        pages: Pages,
        dashboard: Dashboard,
    ) -> RequestRouter {
        let limit = node.config().limits.max_message_bytes();
        let node = Arc::clone(node);
        RequestRouter {
            services: Arc::new(Services::new(&node, health)),
            // Base64 makes bytes longer by a third, and JSON adds field names.
            gateway: Gateway::new(BodyLimits {
                max_bytes: limit.saturating_mul(2),
                timeout: node.config().client_patience,
            }),
            pages,
            dashboard,
            methods,
            node,
        }
    }

    /// The service for leases.
    pub(crate) fn lease_service(&self) -> &Lease {
        &self.services.lease
    }

    /// Answers one request.
    pub(crate) fn answer(self: &Arc<Self>, request: Request<Incoming>) -> CountedResponse {
        let path = request.uri().path();
        if request.version() < Version::HTTP_2 {
            // gRPC requires HTTP/2. etcd answers gRPC paths over HTTP/1.1 like unknown pages.
            return CountedResponse::uncounted(self.answer_web(request));
        }
        CountedResponse::uncounted(match (self.methods.find(path), is_grpc(request.headers())) {
            (Some(method), true) => return self.answer_call(method, request.map(Body::new)),
            // A web page can send other types anywhere without asking first.
            (Some(_), false) => wrong_content_type(),
            (None, true) => unknown_method(path),
            (None, false) => self.answer_web(request),
        })
    }

    /// Answers a request that is not gRPC: a page or a call through the JSON gateway.
    fn answer_web(self: &Arc<Self>, mut request: Request<Incoming>) -> ResponseFuture {
        let web = &self.node.config().web;
        let origin = web.allowed_origin(request.headers());
        let answer: ResponseFuture = if self.dashboard.is_for(&request) {
            let router = Arc::clone(self);
            Box::pin(async move { Ok(router.dashboard.answer(&router, request).await) })
        } else if let Some(response) = turn_away(self.node.config(), &[], &request) {
            Box::pin(std::future::ready(Ok(response)))
        } else if web.gateway && self.gateway.is_for(request.uri().path()) {
            if self.node.config().cluster_secret().is_some() {
                NotFromBrowser::mark(&mut request);
            }
            self.answer_gateway(request)
        } else {
            self.pages.answer(request)
        };
        match origin {
            None => answer,
            Some(origin) => Box::pin(async move {
                let mut response = answer.await?;
                allow_origin(&mut response, origin);
                Ok(response)
            }),
        }
    }

    /// Answers a request to the gateway once the member is ready, because its state may be out of date before
    /// that.
    pub(crate) fn answer_gateway(self: &Arc<Self>, request: Request<Incoming>) -> ResponseFuture {
        if self.node.is_ready() {
            return self.gateway.answer(InProcess(Arc::clone(self)), request);
        }
        let router = Arc::clone(self);
        Box::pin(async move {
            match router.node.until_ready().await {
                Ok(()) => {
                    router
                        .gateway
                        .answer(InProcess(Arc::clone(&router)), request)
                        .await
                }
                Err(status) => Ok(gateway::refused(&status)),
            }
        })
    }

    fn answer_call(self: &Arc<Self>, method: &Arc<Method>, mut request: Request<Body>) -> CountedResponse {
        // Like Go's gRPC servers, this one compresses responses only for clients that compress their
        // requests. Others may merely be able to decompress.
        if header(request.headers(), "grpc-accept-encoding").is_some()
            && header(request.headers(), "grpc-encoding").is_none_or(|encoding| encoding != "gzip")
        {
            request.headers_mut().remove("grpc-accept-encoding");
        }
        let (account, (share, bytes)) = (account(request.extensions()), method.cost());
        let (admission, admitted) = match account.admit_call(share, bytes) {
            Ok(admission) => (admission, Ok(())),
            Err(status) => (account.charge(share, 0), Err(status)),
        };
        let call = Call::begin(method, &request, admission);
        if self.node.shared().auth_status().switch == AuthSwitch::On
            && let Some(slot) = call.user_slot()
        {
            request.extensions_mut().insert(slot);
        }
        let request = call.receive(request, self.max_message_bytes(method.service));
        let inner = match (
            method.kind,
            admitted.and_then(|()| deadline::timeout(request.headers())),
        ) {
            (_, Err(status)) => refusal(status),
            (Kind::Unary, Ok(Some(timeout))) => deadline::within(timeout, self.admit(method, request)),
            // A timeout does not apply to streams: their client ends them.
            (_, Ok(_)) => self.admit(method, request),
        };
        CountedResponse {
            inner,
            call: Some(call),
        }
    }

    /// Calls a method once the state of this member allows it, and if the rights of the caller do.
    fn admit(self: &Arc<Self>, method: &Arc<Method>, request: Request<Body>) -> ResponseFuture {
        if !self.node.is_ready() {
            let router = Arc::clone(self);
            let method = Arc::clone(method);
            return Box::pin(async move {
                match router.node.until_ready().await {
                    Ok(()) => router.admit(&method, request).await,
                    Err(status) => refusal(status).await,
                }
            });
        }
        if self.lacks_required_leader(request.headers()) {
            self.serve_once_led(Arc::clone(method), request)
        } else {
            self.serve(method, request)
        }
    }

    /// Waits for a leader and then serves the call. Elections are short, so the call is refused only if there
    /// has been no leader for a long time.
    fn serve_once_led(self: &Arc<Self>, method: Arc<Method>, request: Request<Body>) -> ResponseFuture {
        let router = Arc::clone(self);
        Box::pin(async move {
            if router.node.is_led().await {
                router.serve(&method, request).await
            } else {
                refusal(EtcdError::NoLeader.into()).await
            }
        })
    }

    fn serve(self: &Arc<Self>, method: &Method, request: Request<Body>) -> ResponseFuture {
        if needs_data(method.service) && self.node.is_witness() {
            refusal(Status::failed_precondition(
                "quorate: this member is a witness, which votes but stores no keys; send the request to \
                 another member",
            ))
        } else if self.node.must_await_first_load(request.extensions()) && !is_for_monitoring(method) {
            refusal(still_loading())
        } else if self
            .node
            .guards(method.demand, request.headers(), request.extensions())
            || is_audited(method.demand)
        {
            self.guarded(method, request)
        } else {
            self.call(method.service, method.handler, request)
        }
    }

    /// Authenticates the caller, checks that it may call the method, and writes the audit log.
    fn guarded(self: &Arc<Self>, method: &Method, mut request: Request<Body>) -> ResponseFuture {
        let router = Arc::clone(self);
        let service = method.service;
        let demand = method.demand;
        let handler = method.handler;
        Box::pin(async move {
            let evidence = router.node.evidence(request.headers(), request.extensions());
            // The record is written to the audit log when it is dropped, so calls that are refused or
            // cancelled appear too.
            let admitted = router.node.admit(demand, &evidence).await;
            if let (Some(slot), Ok(caller)) = (request.extensions_mut().remove::<UserSlot>(), &admitted) {
                slot.fill(caller);
            }
            let call = request.uri().path().to_owned();
            let who = Who::of(admitted.as_ref().ok(), request.extensions());
            let record = Arc::new(Record::new(call, who, demand));
            let caller = match admitted {
                Ok(caller) => caller,
                Err(status) => {
                    record.end(Ended::Refused(status.code()));
                    return Ok(status.into_http());
                }
            };
            let session = Session::new(caller, evidence, Arc::clone(&record));
            request.extensions_mut().insert(session);
            let response = router.call(service, handler, request).await?;
            let code = status_of(response.headers()).unwrap_or(Code::Ok);
            record.end(Ended::Served(code));
            Ok(response)
        })
    }

    fn max_message_bytes(&self, service: ServiceName) -> usize {
        let has_keys = matches!(
            service,
            ServiceName::Kv
                | ServiceName::Watch
                | ServiceName::Lock
                | ServiceName::Election
                | ServiceName::Follow
        );
        match has_keys {
            true => self.node.config().limits.max_message_bytes(),
            false => MAX_MESSAGE_BYTES,
        }
    }

    fn call(&self, service: ServiceName, handler: Handler, request: Request<Body>) -> ResponseFuture {
        // The revision of a past time, if the client asks for it.
        let metadata = match service == ServiceName::Maintenance {
            true => self.dashboard.recorder.answer_metadata(request.headers()),
            false => None,
        };
        let answer = handler.call(&self.services, self.max_message_bytes(service), request);
        let Some((name, value)) = metadata else {
            return answer;
        };
        Box::pin(async move {
            let mut response = answer.await?;
            response.headers_mut().insert(name, value);
            Ok(response)
        })
    }

    /// True if the client asked to fail rather than wait for a leader (`WithRequireLeader`) and none is
    /// known.
    fn lacks_required_leader(&self, headers: &HeaderMap) -> bool {
        header(headers, "hasleader").is_some_and(|value| value == "true") && !self.node.has_leader()
    }
}

/// The router as called from within this process, by the JSON gateway.
#[derive(Clone)]
pub(crate) struct InProcess(Arc<RequestRouter>);

impl InProcess {
    /// Calls the method at the path of the request.
    pub(crate) async fn call(&self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path();
        let Ok(response) = match self.0.methods.find(path) {
            Some(method) => self.0.answer_call(method, request).await,
            None => unknown_method(path).await,
        };
        response
    }

    /// Fails if [`Self::call`] would refuse this caller, whatever its request contains.
    pub(crate) async fn check_caller(
        &self,
        path: &str,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<(), Status> {
        let node = &self.0.node;
        match self.0.methods.find(path) {
            Some(method) if node.guards(method.demand, headers, extensions) => {
                let evidence = node.evidence(headers, extensions);
                node.admit(method.demand, &evidence).await.map(drop)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The member that answers.
    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.0.node
    }
}

/// The future that tonic's services return.
pub(crate) type ResponseFuture = BoxFuture<'static, Result<Response<Body>, !>>;

/// A response in preparation. The call is counted once the response is ready.
pub(crate) struct CountedResponse {
    inner: ResponseFuture,
    call: Option<Call>,
}

impl CountedResponse {
    pub(crate) fn uncounted(inner: ResponseFuture) -> CountedResponse {
        CountedResponse { inner, call: None }
    }

    /// Counts a request for a page and its response on an account. A call has done that itself.
    pub(crate) fn charged_to(self, account: &Arc<Account>) -> CountedResponse {
        if self.call.is_some() {
            return self;
        }
        let admission = account.admit_page(PAGE_BYTES);
        CountedResponse::uncounted(Box::pin(async move {
            match admission {
                Ok(admission) => Ok(self.inner.await?.map(|body| charged(body, admission))),
                Err(status) => Ok(gateway::refused(&status)),
            }
        }))
    }
}

impl Future for CountedResponse {
    type Output = Result<Response<Body>, !>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(response) = ready!(self.inner.as_mut().poll(context));
        Poll::Ready(Ok(match self.call.take() {
            Some(call) => call.respond(response),
            None => response,
        }))
    }
}

/// True if a service needs the keyspace, which a witness does not keep.
fn needs_data(service: ServiceName) -> bool {
    match service {
        ServiceName::Kv | ServiceName::Watch | ServiceName::Lease | ServiceName::Auth => true,
        ServiceName::Lock | ServiceName::Election | ServiceName::Follow => true,
        ServiceName::Cluster | ServiceName::Maintenance | ServiceName::Health => false,
        ServiceName::Reflection | ServiceName::ReflectionAlpha => false,
    }
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The answer of Go's gRPC servers to a request that is not gRPC.
fn wrong_content_type() -> ResponseFuture {
    let problem = "quorate: this gRPC endpoint requires Content-Type: application/grpc; for JSON requests, use the \
         endpoints under /v3/";
    let mut response = Status::invalid_argument(problem).into_http();
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    Box::pin(std::future::ready(Ok(response)))
}

fn unknown_method(path: &str) -> ResponseFuture {
    refusal(Status::unimplemented(format!("unknown method {path}")))
}

fn refusal(status: Status) -> ResponseFuture {
    Box::pin(std::future::ready(Ok(status.into_http())))
}

/// The limit on requests without values, which is the default of gRPC.
const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// The memory of a request for a page, besides its body and its response.
pub(crate) const PAGE_BYTES: usize = 16 << 10;
