//! The endpoints that our own clients connect to, by HTTP/2 with or without TLS.
//!
//! - The flags are etcdctl's, and its variables. An endpoint without a scheme is `https://` if one of them is
//!   given.
//! - With TLS, the flags either name the authority of the servers' certificates, or turn its check off. Without
//!   them the system's authorities are trusted.
//! - Endpoints are tried in their order. One that does not answer at once does not hold up those after it.

use crate::credentials::Source;
use crate::web::{self, RequiresTls};
use crate::{authorities, list};
use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use futures::TryFutureExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::uri::PathAndQuery;
use http::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_etcd_api::Untyped;
use quorate_replicator::Dial;
use quorate_tls::{Connector, HandshakeError, KeyPairFiles, Stream, Trust};
use std::error::Error as _;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::service_fn;

/// The TLS flags of commands that are clients.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsFlags {
    /// Credentials file that provides the endpoints, CA and client certificate; a cluster file authenticates as root
    #[arg(long, value_name = "FILE", env = crate::credentials::VARIABLE)]
    pub(crate) credentials: Option<Source>,
    /// CA bundle for verifying server certificates, in PEM format [default: the system CA bundle]
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    pub(crate) cacert: Option<PathBuf>,
    /// TLS client certificate, in PEM format
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key for the TLS client certificate, in PEM format
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY")]
    pub(crate) key: Option<PathBuf>,
    /// Skip verification of server certificates (insecure)
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")]
    pub(crate) insecure_skip_tls_verify: bool,
}

/// One endpoint, not connected yet.
#[derive(Clone)]
pub struct Target {
    endpoint: Endpoint,
    /// `None` if the endpoint is reached without TLS.
    connector: Option<Arc<Connector>>,
    /// As in [`Tls::name`].
    name: Option<String>,
    /// The path of a `unix://` endpoint.
    socket: Option<PathBuf>,
    /// True if the client has a password or a token.
    pub(crate) logs_in: bool,
}

/// A connection of any kind: TCP, TLS or a Unix socket.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// The TLS settings for endpoints.
#[derive(Clone, Default)]
pub struct Tls {
    /// `None` if no flag is about TLS. Then no endpoint may be `https://`.
    pub connector: Option<Arc<Connector>>,
    /// True if endpoints without a scheme use TLS.
    pub is_default: bool,
    /// The name that the servers' certificates must be for, if it is not the host that is dialled.
    pub name: Option<String>,
}

/// The endpoints of a command line, each set up by `change`.
///
/// # Errors
///
/// If one of them is not an endpoint, or the certificates cannot be used.
pub fn targets(
    texts: &[String],
    flags: &TlsFlags,
    change: impl Fn(Endpoint) -> Endpoint,
) -> anyhow::Result<Vec<Target>> {
    let is_needed = flags.is_default() || texts.iter().any(|text| text.starts_with("https://"));
    let tls = if is_needed {
        flags.settings()?
    } else {
        Tls::default()
    };
    texts.iter().map(|text| target(text, &tls, &change)).collect()
}

/// An endpoint, set up by `change`.
///
/// # Errors
///
/// If it is not an endpoint, or uses TLS and no authority is named.
pub fn target(text: &str, tls: &Tls, change: impl Fn(Endpoint) -> Endpoint) -> anyhow::Result<Target> {
    let scheme = match tls.is_default {
        true => "https",
        false => "http",
    };
    let text = &with_host(&without_user(text));
    let address = match text.contains("://") {
        true => text.to_owned(),
        false => format!("{scheme}://{text}"),
    };
    let endpoint = Endpoint::from_shared(address.clone())
        .with_context(|| format!("invalid endpoint {address}; expected host:port or http://host:port"))?;
    let connector = match endpoint.uri().scheme_str() {
        Some("https") => Some(tls.connector.clone().with_context(|| {
            format!(
                "{address} uses TLS, but no CA bundle was found; pass one with --cacert, or use http:// \
                 if the server does not use TLS"
            )
        })?),
        _ => None,
    };
    Ok(Target {
        endpoint: change(endpoint),
        connector,
        name: tls.name.clone(),
        socket: address.strip_prefix("unix://").map(PathBuf::from),
        logs_in: false,
    })
}

/// An endpoint with this machine's address if it has a port and no host, such as `:2379`.
fn with_host(text: &str) -> String {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |offset| offset + 3));
    let is_port = |port: &str| port.trim_end_matches('/').parse::<u16>().is_ok();
    match rest.strip_prefix(':').is_some_and(is_port) {
        true => format!("{scheme}127.0.0.1{rest}"),
        false => text.to_owned(),
    }
}

/// An endpoint without the user and password that a URL can have. They are not used for a login, and messages
/// that name the endpoint must not show them.
pub fn without_user(text: &str) -> String {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |offset| offset + 3));
    let host = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
    format!("{scheme}{host}")
}

impl TlsFlags {
    /// Returns the TLS settings for gRPC.
    pub(crate) fn settings(&self) -> anyhow::Result<Tls> {
        Ok(Tls {
            connector: self.connector(b"h2")?,
            is_default: self.is_default(),
            name: None,
        })
    }

    fn is_default(&self) -> bool {
        self.has_files() || self.insecure_skip_tls_verify
    }

    /// The credentials file. An empty path counts as none, so that `--credentials=` overrides the variable.
    pub(crate) fn source(&self) -> Option<&Source> {
        self.credentials
            .as_ref()
            .filter(|source| !source.path().as_os_str().is_empty())
    }

    /// The endpoints in `given`, or else the defaults. An invalid credentials file has no endpoints, and
    /// [`Self::connector`] reports its error.
    pub(crate) fn endpoints(&self, given: &[String]) -> Vec<String> {
        match (given, self.source()) {
            ([], Some(source)) => source
                .read()
                .map(|read| read.endpoints.clone())
                .unwrap_or_default(),
            ([], None) => vec![DEFAULT_ENDPOINT.to_owned()],
            _ => list::urls(given),
        }
    }

    pub(crate) fn has_files(&self) -> bool {
        self.source().is_some() || self.has_pem_files()
    }

    fn has_pem_files(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some() || self.key.is_some()
    }

    /// True if the client shows a certificate.
    pub fn has_certificate(&self) -> bool {
        self.cert.is_some() || self.source().is_some()
    }

    /// A connector that offers `protocol`, or `None` if neither the flags nor the system name authorities to trust.
    pub(crate) fn connector(&self, protocol: &[u8]) -> anyhow::Result<Option<Arc<Connector>>> {
        if let Some(source) = self.source() {
            // Preferring either would let a forgotten variable decide who the user is.
            ensure!(
                !self.has_pem_files() && !self.insecure_skip_tls_verify,
                "--credentials (QUORATE_CREDENTIALS) cannot be combined with --cacert, --cert, --key or \
                 --insecure-skip-tls-verify, or with their ETCDCTL_ variables; unset one or the other"
            );
            return source.connector(protocol).map(Some);
        }
        let pair = match (self.cert.clone(), self.key.clone()) {
            (Some(cert_file), Some(key_file)) => Some(KeyPairFiles { cert_file, key_file }),
            (None, None) => None,
            (Some(_), None) => bail!("--cert requires --key, the private key for the client certificate"),
            (None, Some(_)) => bail!("--key requires --cert, the client certificate for the private key"),
        };
        let authorities = self.cacert.clone().or_else(authorities::of_system);
        let trust = match (self.insecure_skip_tls_verify, authorities) {
            (true, _) => Trust::Anyone,
            (false, Some(file)) => Trust::CertifiedBy(file),
            (false, None) => return Ok(None),
        };
        Ok(Some(Arc::new(Connector::open(pair, &trust, &[protocol])?)))
    }
}

impl Target {
    /// The endpoint's URL without a slash at its end.
    pub fn address(&self) -> String {
        self.endpoint.uri().to_string().trim_end_matches('/').to_owned()
    }

    /// The reason why an endpoint that answers cannot be used: it needs TLS, has none, or is for members
    /// only. `None` if it does not answer, or nothing is wrong.
    pub async fn diagnose(&self) -> Option<String> {
        let address = self.address();
        let plain = time::timeout(PROBE, fetch(&address, None, "/"));
        let (plain, refusal) = tokio::join!(plain, self.tls_refusal());
        plain.ok().and_then(|answer| self.explain(&answer)).or(refusal)
    }

    /// The reason why an endpoint cannot be used that answers like this without TLS, if it has to do with that.
    fn explain(&self, answer: &anyhow::Result<Response<String>>) -> Option<String> {
        let address = self.address();
        let speaks_tls = match answer {
            // Go's servers explain the mistake in plaintext.
            Ok(response) => response.body().contains("HTTPS server"),
            Err(error) => error.is::<RequiresTls>(),
        };
        if self.connector.is_some() {
            let is_plain = answer.is_ok() && !speaks_tls;
            let address = address.replacen("https://", "http://", 1);
            return is_plain.then(|| format!("the server does not use TLS; connect to {address} instead"));
        }
        if speaks_tls {
            let address = address.replacen("http://", "https://", 1);
            return Some(format!(
                "the server requires TLS; connect to {address} and pass the CA bundle with --cacert, or use \
                 --credentials"
            ));
        }
        let is_for_members = answer.as_ref().ok()?.status() == StatusCode::MISDIRECTED_REQUEST;
        is_for_members.then(|| {
            "this is a peer port; connect to the client port instead (set by --listen-client-urls, \
             usually 2379)"
                .to_owned()
        })
    }

    /// The reason why either end refuses the other's certificate, if one does.
    async fn tls_refusal(&self) -> Option<String> {
        let connector = self.connector.clone()?;
        let asked = async {
            let uri = self.endpoint.uri().clone();
            let mut stream = dial(connector, self.name.clone(), uri).await?.into_inner();
            // In TLS 1.3, a server refuses a client's certificate only after the handshake.
            stream.read_u8().await
        };
        let error = time::timeout(PROBE, asked).await.ok()?.err()?;
        let found = HandshakeError::found_in(&error);
        let error = match &found {
            Some(error) => error,
            None => error.get_ref()?.downcast_ref::<HandshakeError>()?,
        };
        let is_of_certificate = |alert: &str| alert.contains("Certificate") || alert == "UnknownCA";
        if let HandshakeError::Refused(alert) = error
            && is_of_certificate(alert)
        {
            return Some(format!(
                "the server rejected the TLS handshake ({alert}); use --cert and --key to present a \
                 client certificate that the server trusts, or pass current --credentials"
            ));
        }
        Some(if error.is_of_unknown_authority() {
            format!(
                "{error}; pass the CA bundle that verifies the server certificate with --cacert, or this \
                 cluster's current --credentials"
            )
        } else {
            error.to_string()
        })
    }

    /// Connects, and waits until the server answers.
    ///
    /// # Errors
    ///
    /// If it does not within `timeout`, or cannot be used: the reason, for the user.
    #[inline(never)]
    pub fn connect_served(&self, timeout: Duration) -> BoxFuture<'_, anyhow::Result<Channel>> {
        // Boxed, so that tonic's client is compiled once, and not again in each crate that awaits this.
        Box::pin(self.connect_and_wait(timeout))
    }

    async fn connect_and_wait(&self, timeout: Duration) -> anyhow::Result<Channel> {
        let address = self.address();
        let reason = match self.connect().await {
            Ok(channel) => match time::timeout(timeout, self.wait_until_served(&channel)).await {
                Ok(Ok(())) => return Ok(channel),
                Ok(Err(status)) => reason(&status),
                Err(_) => bail!(
                    "{address} accepted the connection but is not serving requests yet; check the \
                     member's log for the cause"
                ),
            },
            Err(error) => cause(&error),
        };
        Err(match self.diagnose().await {
            Some(reason) => anyhow!("{address}: {reason}"),
            None => anyhow!(
                "cannot reach {address}: {reason}; check that the member is running and that --endpoints \
                 is correct"
            ),
        })
    }

    /// Like [`wait_until_served`], for a channel to this endpoint.
    ///
    /// A client that has yet to log in sends a health check, which needs no permissions. The server would refuse an
    /// anonymous status request, and record that in its audit log.
    ///
    /// # Errors
    ///
    /// If the connection breaks, or cannot be made.
    pub async fn wait_until_served(&self, channel: &Channel) -> Result<(), Status> {
        if self.logs_in {
            probe(channel, "/grpc.health.v1.Health/Check").await
        } else {
            wait_until_served(channel).await
        }
    }

    /// Connects.
    ///
    /// # Errors
    ///
    /// If no server answers there, or not as expected.
    pub async fn connect(&self) -> Result<Channel, Error> {
        match self.connector.clone() {
            None => self.endpoint.connect().await,
            Some(connector) => {
                let name = self.name.clone();
                let dial = service_fn(move |uri| dial(Arc::clone(&connector), name.clone(), uri));
                self.endpoint.connect_with_connector(dial).await
            }
        }
    }

    /// Connects, for a caller that speaks HTTP/2 itself.
    ///
    /// # Errors
    ///
    /// If no server listens there, or the TLS handshake fails.
    pub async fn open_socket(&self) -> io::Result<Box<dyn Socket>> {
        let uri = self.endpoint.uri();
        Ok(match (&self.socket, self.connector.clone()) {
            (Some(path), _) => Box::new(UnixStream::connect(path).await?),
            (None, Some(tls)) => Box::new(dial(tls, self.name.clone(), uri.clone()).await?.into_inner()),
            (None, None) => Box::new(dial_tcp(uri, HTTP_PORT).await?.1),
        })
    }

    /// Connects without a handshake, for a caller that passes on the bytes of another.
    pub(crate) async fn open_tcp(&self) -> io::Result<TcpStream> {
        let port = self.connector.as_ref().map_or(HTTP_PORT, |_| HTTPS_PORT);
        Ok(dial_tcp(self.endpoint.uri(), port).await?.1)
    }

    /// Opens a connection, over the TCP connection of `dial` if there is one.
    async fn open_through(self, dial: Option<Dial>) -> io::Result<Box<dyn Socket + Send>> {
        let stream = match dial {
            Some(dial) => dial().await?,
            None => self.open_tcp().await?,
        };
        let Some(connector) = &self.connector else {
            return Ok(Box::new(stream));
        };
        let name = self.name.as_deref().unwrap_or(host(self.endpoint.uri()));
        let stream = connector.connect(name, stream, HANDSHAKE).await;
        Ok(Box::new(stream.map_err(io::Error::other)?))
    }

    /// Like [`Self::connect`], over the TCP connections of `dial` if there is one.
    pub(crate) async fn connect_through(&self, dial: Option<Dial>) -> Result<Channel, Error> {
        if dial.is_none() {
            return self.connect().await;
        }
        let target = self.clone();
        let open = service_fn(move |_| target.clone().open_through(dial.clone()).map_ok(TokioIo::new));
        self.endpoint.connect_with_connector(open).await
    }

    /// Like [`page`], over the TCP connection of `dial` if there is one.
    pub(crate) async fn page_through(
        &self,
        dial: Option<Dial>,
        path: &str,
    ) -> anyhow::Result<Response<String>> {
        let authority = self.endpoint.uri().authority().map_or("", |it| it.as_str());
        match self.socket.as_ref().filter(|_| dial.is_none()) {
            Some(socket) => web::get(UnixStream::connect(socket).await?, "localhost", path).await,
            None => web::get(self.clone().open_through(dial).await?, authority, path).await,
        }
    }

    /// A channel that connects when it is used.
    pub fn connect_lazy(&self) -> Channel {
        match self.connector.clone() {
            None => self.endpoint.connect_lazy(),
            Some(connector) => {
                let name = self.name.clone();
                let dial = service_fn(move |uri| dial(Arc::clone(&connector), name.clone(), uri));
                self.endpoint.connect_with_connector_lazy(dial)
            }
        }
    }
}

/// Waits until the server answers anything at all, even a refusal. A member that is not ready accepts
/// connections, but answers nothing on them.
///
/// # Errors
///
/// If the connection breaks, or cannot be made.
pub async fn wait_until_served(channel: &Channel) -> Result<(), Status> {
    // This request also waits for the member's storage, so a member with a stalled disk is passed over.
    probe(channel, "/etcdserverpb.Maintenance/Status").await
}

/// Calls a method with an empty request, and accepts any answer.
async fn probe(channel: &Channel, method: &'static str) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready()
        .await
        .map_err(|error| Status::from_error(error.into()))?;
    let request = tonic::Request::new(Vec::new());
    match grpc
        .unary(request, PathAndQuery::from_static(method), Untyped)
        .await
    {
        Err(status) if status.source().is_some() => Err(status),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Makes attempts, each a moment after the one before it, and returns their results as they come.
pub fn staggered<A: Future>(
    attempts: impl Iterator<Item = A>,
) -> FuturesUnordered<impl Future<Output = A::Output>> {
    quorate_replicator::staggered(attempts)
}

/// The reason of a failed request: the message of the server, or the cause of a broken connection.
pub fn reason(status: &Status) -> String {
    match status.source() {
        Some(error) => cause(error),
        None => status.message().to_owned(),
    }
}

/// The innermost cause of an error, which is the system's message.
pub fn cause(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(next) = last.source() {
        last = next;
    }
    last.to_string()
}

/// The host of `uri`, without the brackets of an IPv6 address.
fn host(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// The host of `uri`, and a connection to it.
async fn dial_tcp(uri: &Uri, default_port: u16) -> io::Result<(&str, TcpStream)> {
    let host = host(uri);
    let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(default_port))).await?;
    stream.set_nodelay(true)?;
    Ok((host, stream))
}

async fn dial(connector: Arc<Connector>, name: Option<String>, uri: Uri) -> io::Result<TokioIo<Stream>> {
    let (host, stream) = dial_tcp(&uri, HTTPS_PORT).await?;
    let connected = connector
        .connect(name.as_deref().unwrap_or(host), stream, HANDSHAKE)
        .await;
    connected.map(TokioIo::new).map_err(io::Error::other)
}

/// Gets a page of an endpoint by HTTP/1, with its head. TLS is used if there is a connector.
///
/// # Errors
///
/// If no server answers there.
pub async fn page(endpoint: &str, connector: Option<Arc<Connector>>, path: &str) -> anyhow::Result<String> {
    Ok(web::with_head(&fetch(endpoint, connector, path).await?))
}

async fn fetch(
    endpoint: &str,
    connector: Option<Arc<Connector>>,
    path: &str,
) -> anyhow::Result<Response<String>> {
    let endpoint = &*with_host(endpoint);
    let authority = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let authority = authority.trim_end_matches('/');
    match connector {
        Some(connector) => {
            let uri = format!("https://{authority}").parse()?;
            web::get(dial(connector, None, uri).await?.into_inner(), authority, path).await
        }
        None => web::get(TcpStream::connect(authority).await?, authority, path).await,
    }
}

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const PROBE: Duration = Duration::from_secs(1);
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
const HANDSHAKE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str, flags: &TlsFlags) -> Result<String, String> {
        let targets = targets(&[text.to_owned()], flags, |endpoint| endpoint);
        targets
            .map(|targets| targets[0].address())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn what_speaks_tls_is_told_by_the_scheme_or_the_flags() {
        let plain = TlsFlags::default();
        let tls = TlsFlags {
            insecure_skip_tls_verify: true,
            ..TlsFlags::default()
        };
        assert_eq!(address("a:1", &plain).unwrap(), "http://a:1");
        assert_eq!(address(":1", &plain).unwrap(), "http://127.0.0.1:1");
        assert_eq!(address("https://:1/", &tls).unwrap(), "https://127.0.0.1:1");
        assert_eq!(address("a:1", &tls).unwrap(), "https://a:1");
        assert_eq!(address("http://a:1", &tls).unwrap(), "http://a:1");
        let unknown = target("https://a:1", &Tls::default(), |endpoint| endpoint);
        assert!(unknown.err().unwrap().to_string().contains("--cacert"));
        let missing = TlsFlags {
            cacert: Some("no/such.pem".into()),
            ..TlsFlags::default()
        };
        assert!(address("a:1", &missing).unwrap_err().contains("no/such.pem"));
    }
}
