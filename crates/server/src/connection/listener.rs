//! Client connections: gRPC over HTTP/2 and plain HTTP/1.1 on the same port.
//!
//! - Each connection has one task, for its calls too. A failing connection is logged and does not affect others.
//! - The number of connections from one address is limited, and that of all by the [`Budget`].
//! - The number of simultaneous TLS handshakes is limited, and each has a deadline. An address waits for its
//!   own share of them, so a slow address cannot keep others from being accepted.
//! - A client must begin its first request within a deadline: see [`crate::connection::first_bytes`].
//! - gRPC clients wait until the member is ready. Pages are served before that.
//! - At shutdown, connections may finish the requests they have begun, and are then closed.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate::timeouts::ACCEPT_PAUSE;
use quorate_connections::ConnectionPermit;
use quorate_tls::{CertificateWatch, Stream};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::auth::CertificateCheck;
use crate::bool_channel::raised;
use crate::budget::{Account, Budget, Connected};
use crate::config::KeepAlive;
use crate::connection::authority::AuthorityFilter;
use crate::connection::binding::Listener;
use crate::connection::calls::{Calls, RequestHandler};
use crate::connection::connection_limits::ClientConnections;
use crate::connection::cork::Cork;
use crate::connection::first_bytes::FirstBytes;
use crate::connection::http2_task::CallExecutor;
use crate::connection::metered::Metered;
use crate::connection::security::{ClientName, ClientTlsAcceptor};
use crate::migration::proxies::ProxyAddresses;
use crate::node::Node;
use crate::pages::web::ByTls;
use crate::routing::read_filter::FilteredStream;
use crate::security_report::ClientTracker;

/// The settings for connections to one listener.
#[derive(Clone)]
pub(crate) struct ListenerSettings {
    /// The TLS settings; `None` if the listener does not serve TLS.
    pub(crate) tls: Option<Arc<ClientTlsAcceptor>>,
    /// True if the listener also serves clients without TLS.
    pub(crate) is_plain_served: bool,
    /// The member whose allowlist applies to TLS connections; `None` without a cluster secret.
    pub(crate) allowlist: Option<Arc<Node>>,
    pub(crate) clients: Arc<ClientTracker>,
    /// The connection counts, shared by all listeners.
    pub(crate) connections: Arc<ClientConnections>,
    pub(crate) proxies: ProxyAddresses,
    pub(crate) budget: Arc<Budget>,
    pub(crate) max_concurrent_streams: u32,
    pub(crate) keep_alive: KeepAlive,
    /// The time within which a client must begin its first request, and send the header of each one over
    /// HTTP/1.1.
    pub(crate) timeout: Duration,
    /// HTTP/2 clients wait until this turns true, unless they begin with a request for a page.
    pub(crate) ready: watch::Receiver<bool>,
}

/// Serves the connections that arrive at `listener` until `stop` turns true.
pub(crate) async fn serve(
    listener: Listener,
    settings: ListenerSettings,
    handler: Arc<dyn RequestHandler>,
    mut stop: watch::Receiver<bool>,
) {
    let common = Arc::new(Common {
        settings,
        handler,
        stop: stop.clone(),
    });
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    let ListenerSettings { connections: by_address, proxies, budget, .. } = &common.settings;
                    if let Some(entered) = by_address.enter(proxies.client_of(peer).ip())
                        && let Some(connected) = budget.connect(peer)
                    {
                        let id = connected.id();
                        budget.attach(id, connections.spawn(Arc::clone(&common).receive(stream, entered, connected)));
                    }
                    // A connection that had to give way is closed before the next one is accepted.
                    tokio::task::yield_now().await;
                }
                // Most likely the process has run out of file descriptors, and trying again at once would
                // only spin.
                Err(error) => {
                    tracing::warn!(%error, "failed to accept client connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            // Connections that have ended are taken out, or the set would grow for ever.
            Some(_) = connections.join_next() => {}
            () = raised(&mut stop) => break,
        }
    }
    // New clients are refused from here on and turn to another member, while the others finish.
    drop(listener);
    let finish = async { while connections.join_next().await.is_some() {} };
    // Connections still open after the grace period are closed when the set is dropped.
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, finish).await;
}

/// The state shared by all connections of a listener.
struct Common {
    settings: ListenerSettings,
    handler: Arc<dyn RequestHandler>,
    stop: watch::Receiver<bool>,
}

type ClientStream = FilteredStream<Metered, FilteredStream<AuthorityFilter, Stream>>;

impl Common {
    /// Serves a connection until it ends.
    async fn receive(self: Arc<Common>, stream: TcpStream, entered: ConnectionPermit, connected: Connected) {
        let (account, peer) = (connected.account(), connected.account().address());
        prepare(&stream, peer, self.settings.budget.stream_window());
        // A port that serves TLS only need not look at the first byte: whoever speaks plain text fails the
        // handshake.
        let tls = match &self.settings.tls {
            Some(tls) if !self.settings.is_plain_served || self.speaks_tls(&stream).await => tls,
            _ => return self.converse(Stream::Plain(stream), account, None).await,
        };
        let Some((stream, certificate)) = shake_hands(&self.settings, tls, stream, peer, &entered).await
        else {
            return;
        };
        let allowlist = self.settings.allowlist.as_ref();
        let check = allowlist.and_then(|node| CertificateCheck::of(node, &stream));
        tokio::select! {
            // A revocation takes effect before the connection reads another request.
            biased;
            reason = self.invalidated(certificate, check.as_deref()) => {
                tracing::warn!(%peer, "closed client connection: {reason}");
            }
            () = self.converse(stream, account, check.clone()) => {}
        }
    }

    /// Waits until the client's certificate is no longer valid, and returns the reason. Waits forever if it has none.
    async fn invalidated(
        &self,
        certificate: Option<CertificateWatch>,
        check: Option<&CertificateCheck>,
    ) -> &'static str {
        let Some(mut certificate) = certificate else {
            return std::future::pending().await;
        };
        if self.settings.allowlist.is_none() {
            certificate.revoked().await;
            return REVOKED;
        }
        tokio::select! {
            _ = certificate.lost() => RETIRED,
            Some(()) = OptionFuture::from(check.map(CertificateCheck::revoked)) => REVOKED,
        }
    }

    /// True if the client's first byte begins a TLS handshake; no HTTP request begins with that byte. False
    /// for a client that sends nothing in time, whose connection [`FirstBytes`] then closes.
    async fn speaks_tls(&self, stream: &TcpStream) -> bool {
        matches!(
            quorate_tls::starts_with_tls(stream, self.settings.timeout).await,
            Ok(true)
        )
    }

    async fn converse(
        &self,
        mut stream: Stream,
        account: &Arc<Account>,
        check: Option<Arc<CertificateCheck>>,
    ) {
        let (peer, mut stop) = (account.address(), self.stop.clone());
        let begun = tokio::select! {
            begun = self.begin(&mut stream) => begun,
            () = raised(&mut stop) => return,
        };
        let (is_http2, read) = match begun {
            Ok(beginning) => (beginning.is_http2(), beginning.into_bytes()),
            Err(error) => {
                return tracing::debug!(%peer, %error, "client connection closed before its first request");
            }
        };
        let _tracked = self.settings.clients.track(&stream, peer, check.as_deref());
        let calls = Calls {
            handler: Arc::clone(&self.handler),
            account: Arc::clone(account),
            client: ClientName::of(&stream),
            secured: matches!(stream, Stream::Tls(_)).then_some(ByTls),
            check,
        };
        let stream = FilteredStream::new(AuthorityFilter::after(&read), stream);
        let metered = Metered::new(account, (!is_http2).then_some(self.settings.timeout));
        let stream = FilteredStream::new(metered, stream);
        let outcome = match is_http2 {
            true => self.serve_http2(stream, calls).await,
            // Boxed, so that its state takes no memory in the connections of gRPC.
            false => Box::pin(self.serve_http1(stream, calls)).await,
        };
        if let Err(error) = outcome {
            tracing::debug!(%peer, %error, "client connection failed");
        }
    }

    async fn serve_http1(&self, stream: ClientStream, calls: Calls) -> io::Result<()> {
        let connection = http1::Builder::new()
            .header_read_timeout(None)
            // Otherwise the library copies responses into a buffer of its own, which no account knows of.
            .writev(true)
            .serve_connection(TokioIo::new(stream), calls);
        self.finish_at_stop(pin!(connection), http1::Connection::graceful_shutdown)
            .await
    }

    async fn serve_http2(&self, stream: ClientStream, calls: Calls) -> io::Result<()> {
        let (cork, executor) = (Cork::new(stream), CallExecutor::default());
        let builder = http2_builder(&self.settings, executor.clone());
        let connection = pin!(builder.serve_connection(TokioIo::new(cork.clone()), calls));
        let connection = self.finish_at_stop(connection, http2::Connection::graceful_shutdown);
        executor.run(connection, &cork).await?
    }

    /// Runs a connection. At the stop it may finish its requests, and [`serve`] limits the time for that.
    async fn finish_at_stop<C>(&self, mut connection: Pin<&mut C>, finish: fn(Pin<&mut C>)) -> io::Result<()>
    where
        C: Future<Output = hyper::Result<()>>,
    {
        let mut stop = self.stop.clone();
        let outcome = tokio::select! {
            biased;
            outcome = connection.as_mut() => outcome,
            () = raised(&mut stop) => {
                finish(connection.as_mut());
                connection.await
            }
        };
        outcome.map_err(io::Error::other)
    }

    /// Reads until the version of HTTP is known. An HTTP/2 client then waits until the member is ready, or
    /// until it has requested a page.
    async fn begin(&self, stream: &mut Stream) -> io::Result<FirstBytes> {
        let mut beginning = FirstBytes::read(stream, self.settings.timeout).await?;
        let mut ready = self.settings.ready.clone();
        // Until the member is ready, its state may be outdated. A gRPC client that gets no answer to its
        // preface treats the server as not started, and tries another one.
        if beginning.is_http2() && !*ready.borrow() {
            tokio::select! {
                opened = ready.wait_for(|ready| *ready) => if opened.is_err() {
                    return Err(io::Error::other("member stopped before it was ready to serve requests"));
                },
                held = beginning.hold(stream) => held?,
            }
        }
        Ok(beginning)
    }
}

/// Performs the TLS handshake once there is room for it, and records a failure.
async fn shake_hands(
    settings: &ListenerSettings,
    tls: &ClientTlsAcceptor,
    stream: TcpStream,
    peer: SocketAddr,
    entered: &ConnectionPermit,
) -> Option<(Stream, Option<CertificateWatch>)> {
    // Held for the handshake only, so that open connections do not use up the share of their address.
    let _permit = entered.handshake().await;
    match tls.enter(stream).await {
        Ok(shaken) => Some(shaken),
        Err(refusal) => {
            let ListenerSettings {
                clients, allowlist, ..
            } = settings;
            let known = refusal
                .chain
                .as_ref()
                .and_then(|chain| clients.track_refusal(chain, peer, tls.acceptor(), allowlist.as_deref()));
            clients.refusals.handshake(peer, &refusal, known);
            None
        }
    }
}

/// Sets the TCP options of a connection. `window` is the bytes that the budget charges for a request that waits.
fn prepare(stream: &TcpStream, peer: SocketAddr, window: usize) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%peer, %error, "failed to set socket option TCP_NODELAY");
    }
    // The system would take megabytes for each client that does not read, and a cgroup counts them.
    #[cfg(target_os = "linux")]
    if let Err(error) = SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES) {
        tracing::debug!(%peer, %error, "failed to set socket option TCP_NOTSENT_LOWAT");
    }
    // The same holds for each client that sends quickly. Linux doubles the size that it is given.
    if window <= SMALL_WINDOW
        && let Err(error) = SockRef::from(stream).set_recv_buffer_size((window / 2).max(LEAST_RECEIVE_BUFFER))
    {
        tracing::debug!(%peer, %error, "failed to set socket option SO_RCVBUF");
    }
    // HTTP/1.1 has no pings, so only TCP can notice that a client which listens to a stream has gone.
    let probes = TcpKeepalive::new()
        .with_time(PROBE_TIME)
        .with_interval(PROBE_TIME);
    if let Err(error) = SockRef::from(stream).set_tcp_keepalive(&probes) {
        tracing::debug!(%peer, %error, "failed to set socket option SO_KEEPALIVE");
    }
}

fn http2_builder(settings: &ListenerSettings, executor: CallExecutor) -> http2::Builder<CallExecutor> {
    let mut builder = http2::Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        // Go's gRPC servers send no date either.
        .auto_date_header(false)
        .initial_stream_window_size(u32::try_from(settings.budget.stream_window()).ok())
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BUFFER)
        .max_concurrent_streams(settings.max_concurrent_streams)
        .max_pending_accept_reset_streams(MAX_EARLY_RESETS)
        .max_header_list_size(MAX_METADATA)
        .keep_alive_interval(settings.keep_alive.interval)
        .keep_alive_timeout(settings.keep_alive.timeout);
    builder
}

const REVOKED: &str = "the client certificate was revoked";
const RETIRED: &str = "the client certificate was issued from a retired cluster secret";

const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
const PROBE_TIME: Duration = Duration::from_secs(30);

/// So large that requests which wait for memory never block those that have it. Each is bounded by its own window.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// The bytes of a response in the HTTP library from which no further piece is made.
const SEND_BUFFER: usize = 64 << 10;
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 64 << 10;
/// The window of a member with 512 MiB. A larger member lets the system size its buffers, which distant clients need.
const SMALL_WINDOW: usize = 256 << 10;
/// A new connection has been promised this much already.
const LEAST_RECEIVE_BUFFER: usize = 64 << 10;

/// The limit on requests that a client cancels before the server has looked at them; exceeding it closes the
/// connection (CVE-2023-44487). It is generous because a stall of this process makes every request that times out
/// meanwhile count.
const MAX_EARLY_RESETS: usize = 2000;
/// The limit on the metadata of a request in bytes. Tokens can be long.
const MAX_METADATA: u32 = 1 << 20;

#[cfg(test)]
mod tests {
    use http::{Request, Response, StatusCode};
    use hyper::body::Incoming;
    use parking_lot::Mutex;
    use prometheus_client::metrics::counter::Counter;
    use quorate_connections::SharedLimit;
    use quorate_tls::testing::{Authority, Leaf};
    use quorate_tls::{Acceptor, Clients, Connector, Trust};
    use tempfile::TempDir;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpSocket;

    use super::*;
    use crate::routing::request_router::CountedResponse;

    /// Records the names of clients.
    #[derive(Default)]
    struct Names(Mutex<Vec<Option<ClientName>>>);

    impl RequestHandler for Names {
        fn answer(self: Arc<Self>, request: Request<Incoming>) -> CountedResponse {
            let name = request.extensions().get().cloned();
            self.0.lock().push(name);
            let answer = Response::builder().status(StatusCode::OK);
            let answer = answer.body(tonic::body::Body::empty()).unwrap();
            CountedResponse::uncounted(Box::pin(std::future::ready(Ok(answer))))
        }
    }

    /// A running listener, its request handler and the certificates that clients need.
    struct World {
        authority: Authority,
        directory: TempDir,
        names: Arc<Names>,
        address: SocketAddr,
        _stop: watch::Sender<bool>,
    }

    async fn world(handshakes: usize, timeout: Duration) -> World {
        let (authority, directory) = (Authority::new("ca"), tempfile::tempdir().unwrap());
        let pair = authority.issue(directory.path(), "server", &Leaf::for_hosts(["127.0.0.1"]));
        let clients = Clients::CertifiedBy(authority.write(directory.path(), "ca"));
        let acceptor = Acceptor::open(pair, &clients, &[b"h2", b"http/1.1"]).unwrap();
        let tls = Arc::new(ClientTlsAcceptor::new(acceptor, timeout));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let names = Arc::new(Names::default());
        let (_stop, stopping) = watch::channel(false);
        let handshakes = SharedLimit {
            total: handshakes,
            per_address: 2,
        };
        let settings = ListenerSettings {
            tls: Some(tls),
            is_plain_served: false,
            allowlist: None,
            clients: Arc::default(),
            connections: Arc::new(ClientConnections::new(3, handshakes, Counter::default())),
            proxies: ProxyAddresses::default(),
            budget: Budget::for_tests(1024),
            max_concurrent_streams: 10,
            keep_alive: KeepAlive::default(),
            timeout: HANDSHAKE,
            ready: watch::channel(true).1,
        };
        tokio::spawn(serve(Listener::Port(listener), settings, names.clone(), stopping));
        World {
            authority,
            directory,
            names,
            address,
            _stop,
        }
    }

    impl World {
        async fn get(&self, leaf: &Leaf) -> String {
            let pair = self.authority.issue(self.directory.path(), "client", leaf);
            let trust = Trust::CertifiedBy(self.authority.write(self.directory.path(), "ca"));
            let connector = Connector::open(Some(pair), &trust, &[]).unwrap();
            let stream = TcpStream::connect(self.address).await.unwrap();
            let timeout = Duration::from_secs(60);
            let mut stream = connector.connect("127.0.0.1", stream, timeout).await.unwrap();
            let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
            stream.write_all(request).await.unwrap();
            stream.flush().await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            answer
        }

        fn last_name(&self) -> Option<String> {
            let names = self.names.0.lock();
            let last = names.last().unwrap().as_ref();
            last.map(|name| name.as_str().to_owned())
        }
    }

    #[tokio::test]
    async fn a_request_carries_the_name_in_its_clients_certificate() {
        let world = world(10, HANDSHAKE).await;
        assert!(world.get(&Leaf::named("alice")).await.starts_with("HTTP/1.1 200"));
        assert_eq!(world.last_name().as_deref(), Some("alice"));
        for nobody in [Leaf::default(), Leaf::named("alice").and_named("root")] {
            world.get(&nobody).await;
            assert_eq!(world.last_name(), None);
        }
        assert_eq!(world.names.0.lock().len(), 3);
    }

    /// Opens connections from another address than that of [`World::get`], and sends nothing on them.
    async fn stall(world: &World, count: usize) -> Vec<TcpStream> {
        let mut stalled = Vec::new();
        for _ in 0..count {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
            stalled.push(socket.connect(world.address).await.unwrap());
        }
        stalled
    }

    #[tokio::test]
    async fn an_address_that_stalls_keeps_no_other_waiting() {
        let world = world(3, HANDSHAKE).await;
        let stalled = stall(&world, 3).await;
        let alice = Leaf::named("alice");
        let answer = tokio::time::timeout(HANDSHAKE / 2, world.get(&alice)).await;
        let answer = answer.expect("it waits for another address");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        drop(stalled);
    }

    #[tokio::test]
    async fn handshakes_at_one_time_are_bounded() {
        let world = world(2, HANDSHAKE).await;
        let stalled = stall(&world, 2).await;
        let alice = Leaf::named("alice");
        let mut answer = std::pin::pin!(world.get(&alice));
        let early = tokio::time::timeout(Duration::from_millis(500), &mut answer).await;
        assert!(early.is_err(), "it has to wait for those who stall");
        drop(stalled);
        assert!(answer.await.starts_with("HTTP/1.1 200"));
    }

    #[tokio::test]
    async fn a_handshake_that_stalls_is_cut() {
        let world = world(2, Duration::from_millis(10)).await;
        let mut stalled = stall(&world, 1).await;
        let end = tokio::time::timeout(HANDSHAKE, stalled[0].read_to_end(&mut Vec::new())).await;
        assert!(end.is_ok(), "the connection is still open");
    }

    const HANDSHAKE: Duration = Duration::from_secs(60);
}
