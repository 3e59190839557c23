//! URLs as etcd's flags accept them: a scheme, a host and a port, or the path of a Unix socket.

use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::str::FromStr;

use thiserror::Error;

/// The address on which a member listens or at which it is reached: `http://host:port` or
/// `https://host:port`. For clients on the same machine it may be a Unix socket: `unix://path`, or with TLS
/// `unixs://path`.
///
/// The host is never empty, and the port is always given. Port 0 means "any free port" and is only valid for
/// listening.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    scheme: Scheme,
    endpoint: Endpoint,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Endpoint {
    Port { host: String, port: u16 },
    Socket(String),
}

/// The scheme of a URL, which says whether its connections use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// Without TLS.
    Http,
    /// With TLS.
    Https,
}

/// The reason why a text is not a valid [`Url`].
#[derive(Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum UrlError {
    /// The text does not begin with a supported scheme.
    #[error("URL {0:?} must start with http:// or https:// (client URLs may also use unix:// or unixs://)")]
    Scheme(String),
    /// The text has no port, or the port is not a number.
    #[error("URL {0:?} must end with a port, as in http://127.0.0.1:2379")]
    Port(String),
    /// The port is larger than 65,535.
    #[error("URL {0:?} has an invalid port; the maximum is 65535")]
    LargePort(String),
    /// The host is missing or malformed, or something follows the port.
    #[error("URL {0:?} must have the form http://host:port or https://host:port")]
    Form(String),
    /// The path of the socket is missing or malformed.
    #[error("URL {0:?} must include a socket path, as in unix:///run/quorate.sock")]
    Socket(String),
    /// A Unix socket was given for peers, which other machines cannot reach.
    #[error("cannot use Unix socket {0} as a peer URL; use an http:// or https:// URL")]
    NotForPeers(Url),
}

impl Url {
    /// The `http://` URL of a host, which is a name or an address without brackets, and a port.
    pub fn new(host: impl Into<String>, port: u16) -> Url {
        let host = host.into();
        Url {
            scheme: Scheme::Http,
            endpoint: Endpoint::Port { host, port },
        }
    }

    /// The same URL with another scheme.
    #[must_use]
    pub fn with_scheme(self, scheme: Scheme) -> Url {
        Url { scheme, ..self }
    }

    /// The scheme, which says whether connections use TLS.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The host, without brackets. For a Unix socket, `localhost`.
    pub fn host(&self) -> &str {
        match &self.endpoint {
            Endpoint::Port { host, .. } => host,
            Endpoint::Socket(_) => "localhost",
        }
    }

    /// The `http://` URL of a socket address.
    pub fn from_addr(addr: SocketAddr) -> Url {
        Url::new(addr.ip().to_string(), addr.port())
    }

    /// `host:port`, with brackets around an IPv6 address. For a Unix socket, its path.
    pub fn authority(&self) -> String {
        match &self.endpoint {
            Endpoint::Port { host, port } if host.contains(':') => format!("[{host}]:{port}"),
            Endpoint::Port { host, port } => format!("{host}:{port}"),
            Endpoint::Socket(path) => path.clone(),
        }
    }

    /// The port. For a Unix socket, 0.
    pub fn port(&self) -> u16 {
        match &self.endpoint {
            Endpoint::Port { port, .. } => *port,
            Endpoint::Socket(_) => 0,
        }
    }

    /// The path of the Unix socket; `None` for a host and port.
    pub fn socket(&self) -> Option<&Path> {
        match &self.endpoint {
            Endpoint::Port { .. } => None,
            Endpoint::Socket(path) => Some(Path::new(path)),
        }
    }

    /// The first address of the host. IPv4 addresses come first, because etcd listens on the IPv4 address of
    /// `localhost`.
    pub fn resolve(&self) -> std::io::Result<SocketAddr> {
        let Endpoint::Port { host, port } = &self.endpoint else {
            return Err(std::io::Error::other("a Unix socket URL has no IP address"));
        };
        let mut addrs: Vec<SocketAddr> = (host.as_str(), *port)
            .to_socket_addrs()
            .map_err(|error| std::io::Error::other(format!("failed to resolve host {host:?}: {error}")))?
            .collect();
        addrs.sort_by_key(SocketAddr::is_ipv6);
        addrs.first().copied().ok_or_else(|| {
            std::io::Error::new(std::io::ErrorKind::NotFound, "no IP address found for the host")
        })
    }
}

impl FromStr for Url {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Url, UrlError> {
        let socket = |(scheme, prefix): (Scheme, &str)| Some((scheme, text.strip_prefix(prefix)?));
        if let Some((scheme, path)) = SOCKETS.into_iter().find_map(socket) {
            let endpoint = Endpoint::Socket(path.to_owned());
            let is_path = !path.is_empty() && !path.contains(|c: char| c.is_control() || "?#".contains(c));
            if !is_path {
                return Err(UrlError::Socket(text.to_owned()));
            }
            return Ok(Url { scheme, endpoint });
        }
        let (scheme, authority) = [Scheme::Http, Scheme::Https]
            .into_iter()
            .find_map(|scheme| Some((scheme, scheme.strip_from(text)?)))
            .ok_or_else(|| UrlError::Scheme(text.to_owned()))?;
        let authority = authority.strip_suffix('/').unwrap_or(authority);
        let (host, port) = authority
            .rsplit_once(':')
            .ok_or_else(|| UrlError::Port(text.to_owned()))?;
        let port = parse_port(port, text)?;
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_in_no_host = |c: char| c.is_whitespace() || c.is_control() || "/@?#[]".contains(c);
        let needs_brackets = host.contains(':') && bracketed.is_none();
        let host = bracketed.unwrap_or(host);
        if host.is_empty() || host.contains(is_in_no_host) || needs_brackets {
            return Err(UrlError::Form(text.to_owned()));
        }
        Ok(Url::new(host, port).with_scheme(scheme))
    }
}

impl Scheme {
    /// The text with which URLs of this scheme begin.
    #[doc(hidden)]
    pub fn prefix(self) -> &'static str {
        match self {
            Scheme::Http => "http://",
            Scheme::Https => "https://",
        }
    }

    /// The rest of a URL after this scheme, which is matched regardless of case; `None` if the URL has
    /// another scheme.
    fn strip_from(self, url: &str) -> Option<&str> {
        let (prefix, rest) = url.split_at_checked(self.prefix().len())?;
        prefix.eq_ignore_ascii_case(self.prefix()).then_some(rest)
    }
}

fn parse_port(port: &str, url: &str) -> Result<u16, UrlError> {
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    port.parse().map_err(|_| match is_number {
        true => UrlError::LargePort(url.to_owned()),
        false => UrlError::Port(url.to_owned()),
    })
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let socket = SOCKETS.iter().find(|(scheme, _)| *scheme == self.scheme);
        let prefix = match (&self.endpoint, socket) {
            (Endpoint::Socket(_), Some((_, prefix))) => prefix,
            _ => self.scheme.prefix(),
        };
        write!(f, "{prefix}{}", self.authority())
    }
}

/// The prefixes of Unix socket URLs.
const SOCKETS: [(Scheme, &str); 2] = [(Scheme::Http, "unix://"), (Scheme::Https, "unixs://")];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_prints_as_it_was_read() {
        for text in [
            "http://127.0.0.1:2379",
            "http://[::1]:2380",
            "http://node-1:80",
            "https://node-1:443",
            "unix:///run/a.sock",
            "unixs://localhost:m1",
        ] {
            assert_eq!(text.parse::<Url>().unwrap().to_string(), text);
        }
        assert_eq!("http://a:1/".parse::<Url>().unwrap().to_string(), "http://a:1");
        assert_eq!("HTTPS://a:1".parse::<Url>().unwrap().to_string(), "https://a:1");
    }

    #[test]
    fn what_is_no_url_says_how_one_looks() {
        let error = |text: &str| text.parse::<Url>().unwrap_err();
        assert!(matches!(error("unix:a"), UrlError::Scheme(_)));
        assert!(matches!(error("unix://"), UrlError::Socket(_)));
        assert!(matches!(error("a:1"), UrlError::Scheme(_)));
        assert!(matches!(error("http://a"), UrlError::Port(_)));
        assert!(matches!(error("http://a:70000"), UrlError::LargePort(_)));
        assert!(matches!(error("http://:1"), UrlError::Form(_)));
        for text in [
            "http://a/b:1",
            "http://a b:1",
            "http://[::1:1",
            "http://::1:1",
            "http://a:1:1",
            "http://[]:1",
            "http://[[::1]]:1",
            "http://a]:1",
        ] {
            assert!(matches!(error(text), UrlError::Form(_)), "{text}");
        }
    }
}
