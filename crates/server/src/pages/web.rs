//! Access from browsers: the host names under which the member answers, and the origins that may read its
//! answers.
//!
//! - This applies to HTTP pages and the gateway. A web page cannot speak gRPC.
//! - An attacker's page can reach the member by binding its own host name to the member's address (DNS
//!   rebinding, CVE-2018-5702). A list of accepted host names prevents that; with TLS, the certificate does.

use std::collections::BTreeSet;

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN,
    VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use tonic::body::Body;

/// Access to HTTP pages and the gateway: etcd's `--host-whitelist`, `--cors` and `--enable-grpc-gateway`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Web {
    /// The host names accepted in requests without TLS. All are accepted if the set is empty or contains `*`.
    pub hosts: BTreeSet<String>,
    /// The origins whose pages may read answers. `*` means every origin.
    pub origins: BTreeSet<String>,
    /// True if the JSON gateway is served.
    pub gateway: bool,
}

impl Default for Web {
    fn default() -> Web {
        Web {
            hosts: BTreeSet::new(),
            origins: BTreeSet::new(),
            gateway: true,
        }
    }
}

/// Marks requests that arrived over TLS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ByTls;

impl Web {
    /// The answer to a request that needs no further handling: one with a host name or from a page that is not accepted, or
    /// the preflight request of a browser. `None` for all others.
    pub(crate) fn turn_away<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        if request.extensions().get::<ByTls>().is_none() && !self.knows(host(request)) {
            let text = format!(
                "quorate: host name {:?} is not allowed; connect using an allowed host name, or add this \
                 name to --host-whitelist\n",
                host(request).unwrap_or_default()
            );
            return Some(with_status(StatusCode::MISDIRECTED_REQUEST, text));
        }
        if request.method() == Method::POST
            && request.extensions().get::<ByTls>().is_none()
            && !self.may_post(request.headers())
        {
            let text =
                "quorate: cross-origin requests from this origin are not allowed; add the origin to --cors\n";
            return Some(with_status(StatusCode::FORBIDDEN, text));
        }
        // Browsers read the answer to a preflight request from the CORS headers, or from their absence.
        let asks = request.method() == Method::OPTIONS;
        asks.then(|| Response::new(Body::empty()))
    }

    /// The value for the CORS header of a response, by the headers of its request; `None` if the origin may
    /// not read it.
    pub(crate) fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if self.origins.contains(ANY) {
            return Some(HeaderValue::from_static(ANY));
        }
        let origin = headers.get(ORIGIN)?;
        let is_known = origin.to_str().is_ok_and(|origin| self.origins.contains(origin));
        is_known.then(|| origin.clone())
    }

    /// False for a page that is neither on an accepted host nor of an allowed origin. A browser sends the POST of
    /// such a page without asking first, and only hides the answer.
    fn may_post(&self, headers: &HeaderMap) -> bool {
        let Some(origin) = headers.get(ORIGIN) else {
            return true;
        };
        let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        self.knows(authority.and_then(|(_, authority)| host_of(authority)))
            || self.allowed_origin(headers).is_some()
    }

    fn knows(&self, host: Option<&str>) -> bool {
        let all = self.hosts.is_empty() || self.hosts.contains(ANY);
        all || host.is_some_and(|host| self.hosts.contains(host))
    }
}

/// Adds the CORS headers that let pages of this origin read the response.
pub(crate) fn allow_origin<B>(response: &mut Response<B>, origin: HeaderValue) {
    let headers = response.headers_mut();
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    let asked = HeaderValue::from_static("accept, content-type, authorization");
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, asked);
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    // Caches must not give the answer for one origin to another.
    headers.insert(VARY, HeaderValue::from_static("origin"));
}

/// The host name to which a request was sent, without the port.
fn host<B>(request: &Request<B>) -> Option<&str> {
    let named = request.uri().authority().map(http::uri::Authority::as_str);
    let named = named.or_else(|| request.headers().get(HOST)?.to_str().ok())?;
    host_of(named)
}

fn host_of(named: &str) -> Option<&str> {
    // A user name in front of the host must not pass for the host.
    let named = named.rsplit_once('@').map_or(named, |(_, host)| host);
    match named.strip_prefix('[') {
        Some(address) => address.split_once(']').map(|(address, _)| address),
        None => named.split(':').next(),
    }
}

fn with_status(status: StatusCode, text: impl Into<axum::body::Body>) -> Response<Body> {
    let mut response = Response::new(Body::new(text.into()));
    *response.status_mut() = status;
    response
}

const ANY: &str = "*";

#[cfg(test)]
mod tests {
    use super::*;

    fn web(hosts: &[&str], origins: &[&str]) -> Web {
        let set = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        Web {
            hosts: set(hosts),
            origins: set(origins),
            ..Web::default()
        }
    }

    fn request(host: &str) -> Request<()> {
        Request::get("/health").header(HOST, host).body(()).unwrap()
    }

    fn status(web: &Web, request: &Request<()>) -> Option<StatusCode> {
        web.turn_away(request).map(|response| response.status())
    }

    #[test]
    fn only_listed_names_are_answered_in_clear() {
        let listed = web(&["a.example", "::1"], &[]);
        for (name, known) in [
            ("a.example", true),
            ("a.example:2379", true),
            ("[::1]:2379", true),
            ("b.example", false),
            ("a.example.b", false),
            ("", false),
        ] {
            let expected = (!known).then_some(StatusCode::MISDIRECTED_REQUEST);
            assert_eq!(status(&listed, &request(name)), expected, "{name}");
            assert_eq!(status(&web(&[], &[]), &request(name)), None);
            assert_eq!(status(&web(&["*"], &[]), &request(name)), None);
        }
        let mut secured = request("b.example");
        secured.extensions_mut().insert(ByTls);
        assert_eq!(status(&listed, &secured), None);
        let bare = Request::get("/health").body(()).unwrap();
        assert_eq!(status(&listed, &bare), Some(StatusCode::MISDIRECTED_REQUEST));
    }

    #[test]
    fn with_a_list_of_names_a_foreign_page_cannot_post() {
        let post = |web: &Web, origin| {
            let request = Request::post("/v3/kv/put").header(HOST, "localhost:2379");
            status(web, &request.header(ORIGIN, origin).body(()).unwrap())
        };
        let listed = web(&["localhost"], &["http://a.example"]);
        for origin in ["http://b.example", "http://localhost.example", "null"] {
            assert_eq!(post(&listed, origin), Some(StatusCode::FORBIDDEN), "{origin}");
            assert_eq!(post(&web(&[], &[]), origin), None);
        }
        assert_eq!(
            post(&listed, "http://a.example").or(post(&listed, "http://localhost:22379")),
            None
        );
    }

    #[test]
    fn pages_of_listed_origins_may_read() {
        let origin = |web: &Web, origin: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(ORIGIN, HeaderValue::from_static(origin));
            web.allowed_origin(&headers)
        };
        let listed = web(&[], &["http://a.example"]);
        assert_eq!(origin(&listed, "http://a.example").unwrap(), "http://a.example");
        assert_eq!(origin(&listed, "http://b.example"), None);
        assert_eq!(origin(&web(&[], &["*"]), "http://b.example").unwrap(), "*");
        assert_eq!(origin(&web(&[], &[]), "http://a.example"), None);
        let asking = Request::options("/v3/kv/put").body(()).unwrap();
        assert_eq!(status(&listed, &asking), Some(StatusCode::OK));
        assert_eq!(status(&web(&[], &[]), &asking), Some(StatusCode::OK));
        let foreign = web(&["a.example"], &["*"]);
        assert_eq!(status(&foreign, &asking), Some(StatusCode::MISDIRECTED_REQUEST));
    }
}
