//! The interface through which the replicator opens connections. TLS and credentials belong to its implementation.

use futures::future::{BoxFuture, LocalBoxFuture};
use futures::stream::FuturesUnordered;
use quorate_migration::Proxy;
use quorate_proxy::control::{self, Key, Tunnel};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::sleep;
use tonic::codegen::http::Response;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Connects to the members of one cluster. Errors of type `String` are messages for the operator.
pub trait Connector {
    /// Opens a channel, and waits for a limited time until the member responds on it.
    fn connect<'a>(&'a self, address: &'a Address) -> LocalBoxFuture<'a, Result<Channel, String>>;

    /// Logs in with the operator's credentials.
    fn log_in(&self, channel: Channel) -> LocalBoxFuture<'_, Result<Token, Status>>;

    /// Returns the response to an HTTP GET request.
    fn page<'a>(
        &'a self,
        address: &'a Address,
        path: &'a str,
    ) -> LocalBoxFuture<'a, Result<Response<String>, String>>;

    /// Opens a TCP connection to an endpoint without a TLS handshake, within a limited time.
    fn open_tcp(&self, url: &str) -> BoxFuture<'static, io::Result<TcpStream>>;

    /// Returns the timeout of one request.
    fn request_timeout(&self) -> Duration;

    /// Returns the flags that set a password and a certificate, for error messages.
    fn login_flags(&self) -> (&'static str, &'static str);

    /// Returns the TLS settings, which include any client certificate.
    fn tls(&self) -> Option<&quorate_tls::Connector> {
        None
    }
}

/// A route to one member.
#[derive(Clone)]
pub struct Address {
    /// The member's client URL. With `dial`, it determines only the scheme and the TLS server name.
    pub url: String,
    /// Replaces the TCP connection to the URL's host.
    pub dial: Option<Dial>,
}

/// Opens a TCP connection.
pub type Dial = Arc<dyn Fn() -> BoxFuture<'static, io::Result<TcpStream>> + Send + Sync>;

impl Address {
    /// Returns the route that clients take.
    #[must_use]
    pub fn direct(url: &str) -> Address {
        Address {
            url: url.to_owned(),
            dial: None,
        }
    }

    /// Returns a route whose connections `dial` opens.
    pub fn dialed<F>(url: &str, dial: impl Fn() -> F + Send + Sync + 'static) -> Address
    where
        F: Future<Output = io::Result<TcpStream>> + Send + 'static,
    {
        Address {
            url: url.to_owned(),
            dial: Some(Arc::new(move || Box::pin(dial()))),
        }
    }

    /// Returns a route through a proxy, which does not depend on where that proxy sends its clients.
    #[must_use]
    pub fn tunnel(proxy: &Proxy, key: &Key, tunnel: Tunnel) -> Address {
        let address = proxy.address.clone();
        let key = key.clone();
        Address::dialed(proxy.client_urls.first().unwrap_or(&proxy.address), move || {
            let address = address.clone();
            let key = key.clone();
            async move {
                let stream = control::tunnel(&address, &key, tunnel).await;
                stream.map_err(|error| io::Error::other(format!("proxy at {address}: {error}")))
            }
        })
    }
}

/// The result of a login. It is empty if there is no password, or authentication is disabled.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Token(pub Option<AsciiMetadataValue>);

/// A channel that adds a token to each request.
pub type Service = InterceptedService<Channel, Token>;

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// Starts each attempt shortly after the previous one, and yields the results in the order of their completion.
pub fn staggered<A: Future>(
    attempts: impl Iterator<Item = A>,
) -> FuturesUnordered<impl Future<Output = A::Output>> {
    let delays = std::iter::successors(Some(Duration::ZERO), |delay| Some(*delay + HEAD_START));
    let delayed = delays.zip(attempts).map(|(delay, attempt)| async move {
        sleep(delay).await;
        attempt.await
    });
    delayed.collect()
}

const HEAD_START: Duration = Duration::from_millis(50);
