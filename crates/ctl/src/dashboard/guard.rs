//! Keeps other users of this machine, and other pages in the browser, away from the dashboard.
//!
//! - All paths begin with a random secret, which only the command's output shows. It is no cookie, because a browser
//!   sends cookies to all ports of a host, also to those of other users.
//! - A request must be for a loopback name, and come from no page but ours. Any port will do, as tunnels change it.

use http::Request;
use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use sha2::{Digest, Sha256};
use std::net::IpAddr;

/// The secret of one run.
pub(super) struct Guard {
    secret: String,
}

impl Guard {
    pub(super) fn new() -> anyhow::Result<Guard> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| {
            anyhow::anyhow!("cannot generate a random secret for the dashboard URL: {error}")
        })?;
        let secret = format!("{:032x}", u128::from_le_bytes(random));
        Ok(Guard { secret })
    }

    /// The path of the page.
    pub(super) fn root(&self) -> String {
        format!("/{}/", self.secret)
    }

    /// The path after the secret, or `None` if the request is refused.
    pub(super) fn admit<'a, B>(&self, request: &'a Request<B>) -> Option<&'a str> {
        let host = request.headers().get(HOST)?.to_str().ok()?;
        let is_ours = request
            .headers()
            .get(ORIGIN)
            .is_none_or(|origin| *origin == format!("http://{host}"));
        let (secret, path) = request.uri().path().strip_prefix('/')?.split_once('/')?;
        // The time that it takes to compare hashes tells nothing about the secret.
        let knows_secret = Sha256::digest(secret) == Sha256::digest(&self.secret);
        (knows_secret && is_ours && is_loopback(host)).then_some(path)
    }
}

fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let address = authority.host().trim_matches(['[', ']']).parse::<IpAddr>();
        authority.host() == "localhost" || address.is_ok_and(|address| address.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_needs_the_secret_a_loopback_name_and_our_origin() {
        let guard = Guard::new().unwrap();
        let admits = |path: &str, host: &str, origin: Option<&str>| {
            let mut request = Request::get(path).header(HOST, host);
            if let Some(origin) = origin {
                request = request.header(ORIGIN, origin);
            }
            guard.admit(&request.body(()).unwrap()) == Some("app.js")
        };
        let path = format!("{}app.js", guard.root());
        for host in ["127.0.0.1:1", "localhost:9", "[::1]:1"] {
            assert!(admits(&path, host, None) && admits(&path, host, Some(&format!("http://{host}"))));
        }
        for host in [
            "a.example:1",
            "localhost.example",
            "127.0.0.1.example",
            "10.0.0.1:1",
            "",
        ] {
            assert!(!admits(&path, host, None), "{host}");
        }
        for origin in ["http://a.example", "http://127.0.0.1:2", "null"] {
            assert!(!admits(&path, "127.0.0.1:1", Some(origin)), "{origin}");
        }
        let of_another_run = format!("{}app.js", Guard::new().unwrap().root());
        for path in ["/app.js", "//app.js", "/dashboard/app.js", &of_another_run] {
            assert!(!admits(path, "127.0.0.1:1", None), "{path}");
        }
    }
}
