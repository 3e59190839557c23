//! Passes the requests of one connection to their handler, together with what is known about the client.

use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::Service;

use crate::auth::CertificateCheck;
use crate::budget::Account;
use crate::connection::security::ClientName;
use crate::gateway;
use crate::pages::web::ByTls;
use crate::routing::request_router::{CountedResponse, PAGE_BYTES, RequestRouter, is_grpc};

/// A handler of HTTP requests.
pub(crate) trait RequestHandler: Send + Sync + 'static {
    fn answer(self: Arc<Self>, request: Request<Incoming>) -> CountedResponse;
}

impl RequestHandler for RequestRouter {
    fn answer(self: Arc<Self>, request: Request<Incoming>) -> CountedResponse {
        RequestRouter::answer(&self, request)
    }
}

/// The request handler as seen by one connection. It adds the client's account and certificate to each request.
#[derive(Clone)]
pub(super) struct Calls {
    pub(super) handler: Arc<dyn RequestHandler>,
    pub(super) account: Arc<Account>,
    pub(super) client: Option<ClientName>,
    pub(super) secured: Option<ByTls>,
    /// `None` if the allowlist does not apply to this connection.
    pub(super) check: Option<Arc<CertificateCheck>>,
}

impl Service<Request<Incoming>> for Calls {
    type Response = Response<tonic::body::Body>;
    type Error = !;
    type Future = CountedResponse;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        match &self.check {
            Some(check) if !check.try_admit() => self.clone().answer_if_admitted(Arc::clone(check), request),
            Some(_) | None => self.answer(request),
        }
    }
}

impl Calls {
    fn answer(&self, mut request: Request<Incoming>) -> CountedResponse {
        request.extensions_mut().insert(Arc::clone(&self.account));
        if let Some(client) = &self.client {
            request.extensions_mut().insert(client.clone());
        }
        if let Some(secured) = self.secured {
            request.extensions_mut().insert(secured);
        }
        Arc::clone(&self.handler)
            .answer(request)
            .charged_to(&self.account)
    }

    #[cold]
    fn answer_if_admitted(self, check: Arc<CertificateCheck>, request: Request<Incoming>) -> CountedResponse {
        CountedResponse::uncounted(Box::pin(async move {
            let admitted = async {
                // The budget limits the number of requests that wait here.
                let _charge = self.account.admit_page(PAGE_BYTES)?;
                check.admit(self.account.address()).await
            };
            let Err(status) = admitted.await else {
                return self.answer(request).await;
            };
            tracing::debug!(
                peer = %self.account.address(),
                user = self.client.as_ref().map(ClientName::as_str),
                error = status.message(),
                "rejected client request"
            );
            if is_grpc(request.headers()) {
                Ok(status.into_http())
            } else {
                Ok(gateway::refused(&status))
            }
        }))
    }
}
