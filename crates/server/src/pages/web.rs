//! Access from browsers: the host names under which the member answers, and the origins that may read its
//! answers.
//!
//! - This applies to HTTP pages and the gateway. A web page cannot speak gRPC.
//! - A browser sends the POST of a foreign page without asking first, and only hides the response. Such a request is
//!   therefore refused by its `Origin`, with or without TLS.
//! - A page can also avoid being foreign, by binding its own host name to the member's address (DNS rebinding,
//!   CVE-2018-5702). With TLS, the certificate prevents that. Without TLS, a browser must use a name that the author of
//!   a page cannot bind.
//! - Other clients can use any host name, unless the operator has listed the accepted ones.

use std::collections::BTreeSet;
use std::net::IpAddr;

use http::header::{
    ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    HOST, ORIGIN, USER_AGENT, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use tonic::body::Body;

use crate::config::ServerConfig;

/// Access to HTTP pages and the gateway: etcd's `--host-whitelist`, `--cors` and `--enable-grpc-gateway`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Web {
    /// The host names accepted in requests without TLS. `*` means every name. If the set is empty, only browsers are
    /// restricted.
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

/// Returns the response to a request that needs no further handling: one with a host name or from a page that is not
/// accepted, or the preflight request of a browser. `member_origins` may use this member like its own pages.
pub(crate) fn turn_away<B>(
    config: &ServerConfig,
    member_origins: &[String],
    request: &Request<B>,
) -> Option<Response<Body>> {
    let web = &config.web;
    if request.extensions().get::<ByTls>().is_none() && !accepts_host(config, request) {
        let text = format!(
            "quorate: host name {:?} is not allowed; connect using an IP address or an advertised host name, or add \
             this name to --host-whitelist\n",
            host(request).unwrap_or_default()
        );
        return Some(with_status(StatusCode::MISDIRECTED_REQUEST, text));
    }
    if !request.method().is_safe() && !web.accepts_origin(member_origins, request) {
        let text =
            "quorate: cross-origin requests from this origin are not allowed; add the origin to --cors\n";
        return Some(with_status(StatusCode::FORBIDDEN, text));
    }
    // Browsers read the answer to a preflight request from the CORS headers, or from their absence.
    let asks = request.method() == Method::OPTIONS;
    asks.then(|| Response::new(Body::empty()))
}

/// True if the request has a header that browsers add to a POST. A page cannot remove it.
pub(crate) fn has_browser_header(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.contains_key(SEC_FETCH_SITE)
}

fn accepts_host<B>(config: &ServerConfig, request: &Request<B>) -> bool {
    let web = &config.web;
    let host = host(request).unwrap_or_default();
    let is_host = |name: &str| name.eq_ignore_ascii_case(host);
    if !web.hosts.is_empty() {
        return web.hosts.iter().any(|name| name == ANY || is_host(name));
    }

    // Without TLS, a GET has neither of those headers. PowerShell also calls itself Mozilla, but names no language.
    let headers = request.headers();
    let agent = headers.get(USER_AGENT).map(HeaderValue::as_bytes);
    let is_browser = has_browser_header(headers)
        || (agent.is_some_and(|agent| agent.starts_with(b"Mozilla/"))
            && headers.contains_key(ACCEPT_LANGUAGE));
    if !is_browser {
        return true;
    }

    // Public DNS resolves neither an address nor a name without a dot, such as `localhost`.
    let is_local = host.parse::<IpAddr>().is_ok() || !host.contains('.');
    let mut own_urls = config
        .advertise_client_urls
        .iter()
        .chain(&config.initial_advertise_peer_urls);
    let mut allowed_hosts = web
        .origins
        .iter()
        .filter_map(|origin| host_of(origin.split_once("://")?.1));
    is_local || own_urls.any(|url| is_host(url.host())) || allowed_hosts.any(is_host)
}

impl Web {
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

    /// False for a request from a foreign page.
    fn accepts_origin<B>(&self, member_origins: &[String], request: &Request<B>) -> bool {
        let headers = request.headers();
        let site = headers.get(SEC_FETCH_SITE);
        // This also holds behind a reverse proxy that replaces the host name.
        if site.is_some_and(|site| site == "same-origin") || self.allowed_origin(headers).is_some() {
            return true;
        }
        let Some(origin) = headers.get(ORIGIN) else {
            return site.is_none();
        };
        let origin = origin.to_str().unwrap_or_default();
        let is_own = origin
            .split_once("://")
            .zip(authority(request))
            .is_some_and(|((_, page), member)| page.eq_ignore_ascii_case(member));
        is_own || member_origins.iter().any(|member| member == origin)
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
    host_of(authority(request)?)
}

fn authority<B>(request: &Request<B>) -> Option<&str> {
    let named = request.uri().authority().map(http::uri::Authority::as_str);
    named.or_else(|| request.headers().get(HOST)?.to_str().ok())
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
const SEC_FETCH_SITE: &str = "sec-fetch-site";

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
        let config = ServerConfig {
            web: web.clone(),
            advertise_client_urls: vec!["http://member.example:2379".parse().unwrap()],
            ..ServerConfig::new("a", "data")
        };
        let members = ["http://peer.example:2379".to_owned()];
        turn_away(&config, &members, request).map(|response| response.status())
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
    fn foreign_page_cannot_post() {
        let allowing = web(&[], &["http://a.example"]);
        for (origin, is_accepted) in [
            ("http://localhost:2379", true),
            ("http://a.example", true),
            ("http://peer.example:2379", true),
            ("http://b.example", false),
            ("http://localhost:8080", false),
            ("null", false),
        ] {
            let request = Request::post("/v3/kv/put").header(HOST, "localhost:2379");
            let mut request = request.header(ORIGIN, origin).body(()).unwrap();
            let expected = (!is_accepted).then_some(StatusCode::FORBIDDEN);
            assert_eq!(status(&allowing, &request), expected, "{origin}");
            request.extensions_mut().insert(ByTls);
            assert_eq!(status(&allowing, &request), expected, "{origin} with TLS");
        }
    }

    #[test]
    fn browser_cannot_use_a_name_that_a_page_could_bind() {
        let allowing = web(&[], &["https://proxy.example"]);
        for (name, is_accepted) in [
            ("10.0.0.1:2379", true),
            ("[::1]:2379", true),
            ("localhost", true),
            ("Member.example:2379", true),
            ("proxy.example", true),
            ("rebound.example:2379", false),
            ("localhost.example", false),
        ] {
            let expected = (!is_accepted).then_some(StatusCode::MISDIRECTED_REQUEST);
            let post = Request::post("/v3/kv/range").header(HOST, name);
            let post = post.header(ORIGIN, format!("http://{name}")).body(()).unwrap();
            assert_eq!(status(&allowing, &post), expected, "{name}");

            let mut get = request(name);
            get.headers_mut()
                .insert(USER_AGENT, HeaderValue::from_static("Mozilla/5.0"));
            assert_eq!(status(&allowing, &get), None, "PowerShell at {name}");
            get.headers_mut()
                .insert(ACCEPT_LANGUAGE, HeaderValue::from_static("en"));
            assert_eq!(status(&allowing, &get), expected, "{name}");
        }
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
