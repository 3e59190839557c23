//! The methods that the page may call, and the headers that confine it in a browser.

use std::time::Duration;

use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Response, Version, header};
use quorate_dashboard::{EDITS, POLICY, READS};
use quorate_kv::AuthSwitch;
use tonic::Status;

use super::{CTL_ROOT, Dashboard, DashboardMode, ROOT, api, status};
use crate::node::Node;

impl Dashboard {
    /// True if authentication is on.
    pub(super) fn needs_login(&self) -> bool {
        self.node.shared().auth_status().switch == AuthSwitch::On
    }

    /// True if the page may send edits. The services still check the rights of its user.
    pub(super) fn may_edit(&self) -> bool {
        self.mode == DashboardMode::Edit || self.needs_login()
    }
}

/// Marks a call of `quorate ctl` or `quorate dashboard`. It may do what its sender may do by gRPC: its certificate
/// identifies it, and the settings for browsers do not apply.
#[derive(Clone, Copy)]
pub(crate) struct FromCtl;

impl FromCtl {
    /// True for such a call. A foreign page cannot send the header, because no preflight allows it. Nor can a page
    /// that has bound its own name to this address: browsers speak HTTP/2 only with TLS, which checks the name.
    pub(super) fn has_sent<B>(request: &Request<B>) -> bool {
        let headers = request.headers();
        let is_call = request.uri().path().starts_with(CTL_ROOT);
        // Every browser sends the origin with a POST.
        is_call
            && request.version() == Version::HTTP_2
            && headers.contains_key(FROM_CTL)
            && !headers.contains_key(header::ORIGIN)
    }

    /// Marks the call, and moves gRPC's token to the header that the gateway reads.
    pub(super) fn mark<B>(request: &mut Request<B>) {
        request.extensions_mut().insert(FromCtl);
        if let Some(token) = request.headers_mut().remove("token") {
            request
                .headers_mut()
                .entry(header::AUTHORIZATION)
                .or_insert(token);
        }
    }

    /// Tells the caller that this member knows such calls.
    pub(super) fn confirm<B>(mut response: Response<B>) -> Response<B> {
        response
            .headers_mut()
            .insert(FROM_CTL, HeaderValue::from_static("1"));
        response
    }
}

/// Refuses requests that a page of another site could send without the browser asking for consent.
pub(super) fn check_form<B>(request: &Request<B>) -> Result<(), Status> {
    let kind = request.headers().get(header::CONTENT_TYPE);
    match request.method() == Method::POST && kind.is_some_and(|kind| kind == "application/json") {
        true => Ok(()),
        false => Err(Status::invalid_argument(
            "quorate: request must use the POST method with Content-Type: application/json",
        )),
    }
}

/// Checks that the page may call a method, given by its path in the gateway, such as `v3/kv/range`.
pub(super) fn check_method(
    dashboard: &Dashboard,
    method: &str,
    extensions: &Extensions,
) -> Result<(), Status> {
    if READS.contains(&method) {
        Ok(())
    } else if !EDITS.contains(&method) {
        Err(api::unknown(method))
    } else {
        check_edit(dashboard, extensions)
    }
}

/// Checks that the sender of a request with these extensions may send edits.
pub(super) fn check_edit(dashboard: &Dashboard, extensions: &Extensions) -> Result<(), Status> {
    if dashboard.may_edit() || extensions.get::<FromCtl>().is_some() {
        Ok(())
    } else {
        Err(Status::permission_denied(
            "quorate: the dashboard is read-only; to allow edits, enable authentication or start the \
             member with --dashboard-edits",
        ))
    }
}

/// The headers for the response to a request with these headers. `members` is the result of [`member_origins`].
pub(super) fn response_headers(members: &[String], request: &HeaderMap) -> HeaderMap {
    let origin = request.get(header::ORIGIN);
    let fixed = HeaderValue::from_static;
    let policy = HeaderValue::try_from(format!("{POLICY} {}", members.join(" ")));
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_SECURITY_POLICY, policy.unwrap_or(fixed(POLICY)));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, fixed("nosniff"));
    headers.insert(header::CACHE_CONTROL, fixed("no-store"));
    if let Some(origin) = origin.filter(|origin| members.iter().any(|member| *origin == member)) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            fixed("authorization, content-type"),
        );
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, fixed("600"));
    }
    headers
}

/// The origins of the members' pages, if a request with this path and these headers needs them.
pub(super) async fn member_origins(node: &Node, path: &str, request: &HeaderMap) -> Vec<String> {
    if path != ROOT && !request.contains_key(header::ORIGIN) {
        return Vec::new();
    }
    // A busy member, for example one that installs a snapshot, still serves the page.
    let members = tokio::time::timeout(Duration::from_secs(1), status::published(node)).await;
    let members = members.ok().and_then(Result::ok).unwrap_or_default();
    let urls = members.iter().flat_map(|member| &member.client_urls);
    urls.flat_map(|url| origins(url)).collect()
}

/// The origins under which a browser reaches a client URL. A URL that could alter the policy has none.
fn origins(url: &str) -> Vec<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    match url.split_once("://") {
        Some((scheme @ ("http" | "https"), authority)) if authority.bytes().all(is_plain) => {
            let default_port = if scheme == "http" { ":80" } else { ":443" };
            let origin = url.strip_suffix(default_port).unwrap_or(url).to_ascii_lowercase();
            let mut origins = vec![
                origin.replace("//localhost:", "//127.0.0.1:"),
                origin.replace("//127.0.0.1:", "//localhost:"),
            ];
            origins.dedup();
            origins
        }
        _ => Vec::new(),
    }
}

const FROM_CTL: &str = "quorate-ctl";

#[cfg(test)]
mod tests {
    use super::origins;

    #[test]
    fn only_plain_web_addresses_are_origins() {
        assert_eq!(origins("https://A.example:443"), ["https://a.example"]);
        assert_eq!(
            origins("http://127.0.0.1:1"),
            ["http://127.0.0.1:1", "http://localhost:1"]
        );
        for url in ["unix://a:1", "http://a; script-src b", "http://*:1", ""] {
            assert!(origins(url).is_empty(), "{url}");
        }
    }
}
