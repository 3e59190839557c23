//! The listeners of a member: TCP ports and Unix sockets, bound before the data is opened.
//!
//! - Client URLs that differ only in `http://` and `https://` share a port. The first byte from a client
//!   shows whether it speaks TLS, and it is served if a URL with that scheme is configured.
//! - A Unix socket left behind by a dead process is replaced. A socket in use and any other kind of file are
//!   left alone.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tokio::sync::{Mutex, mpsc};

use crate::server::StartError;
use crate::url::{Scheme, Url};

/// A listener for clients, with its URLs.
pub(crate) struct Binding {
    pub(crate) listener: Listener,
    /// One URL, or the `http://` and the `https://` URL of the same port.
    pub(crate) urls: Vec<Url>,
}

/// A TCP port or a Unix socket.
pub(crate) enum Listener {
    Port(TcpListener),
    Socket {
        listener: UnixListener,
        _file: SocketFile,
    },
    /// Receives one end of each socket pair that a client in this process opens.
    InProcess(Mutex<mpsc::Receiver<UnixStream>>),
}

/// The file of a Unix socket. Dropping this removes the file.
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Fails only if the file is already gone or cannot be removed, and neither should disturb the
        // shutdown.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Binding {
    /// True if clients may connect with this scheme.
    pub(crate) fn serves(&self, scheme: Scheme) -> bool {
        self.urls.iter().any(|url| url.scheme() == scheme)
    }
}

impl Listener {
    /// Waits for the next connection. Returns it with the client's address.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Listener::Port(listener) => quorate_connections::accept(listener).await,
            Listener::Socket { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                Ok((as_tcp_stream(stream.into_std()?)?, HERE))
            }
            Listener::InProcess(connections) => match connections.lock().await.recv().await {
                Some(stream) => Ok((as_tcp_stream(stream)?, IN_PROCESS)),
                None => std::future::pending().await,
            },
        }
    }
}

/// A `TcpStream` only reads and writes its descriptor, which works for Unix sockets too. That saves a second type of
/// stream.
fn as_tcp_stream(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream).into())
}

/// No other client has this address, so none can use up its connection limit.
const IN_PROCESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// The address reported for clients of Unix sockets, which are always on this machine.
const HERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Listens on all URLs; `flag` is the setting that contains them. In the returned URLs, port 0 is replaced by
/// the port that the system chose.
pub(crate) fn bind_all(
    urls: &[Url],
    flag: &'static str,
    reuse_port: bool,
) -> Result<Vec<Binding>, StartError> {
    let mut bindings: Vec<(Option<SocketAddr>, Binding)> = Vec::new();
    for url in urls {
        let not_bound = |source| not_bound(url, flag, source);
        if let Some(path) = url.socket() {
            let listener = bind_socket(path).map_err(not_bound)?;
            let urls = vec![url.clone()];
            bindings.push((None, Binding { listener, urls }));
            continue;
        }
        let wanted = url.resolve().map_err(not_bound)?;
        // URLs with port 0 ask for a free port each, so they never share one.
        let shared = bindings
            .iter_mut()
            .find(|(address, _)| *address == Some(wanted) && wanted.port() != 0);
        if let Some((_, binding)) = shared {
            let url = Url::from_addr(wanted).with_scheme(url.scheme());
            if !binding.urls.contains(&url) {
                binding.urls.push(url);
            }
            continue;
        }
        let listener = take_port(wanted, urls, reuse_port).and_then(|socket| socket.listen(BACKLOG));
        let listener = listener.map_err(not_bound)?;
        let mut address = wanted;
        address.set_port(listener.local_addr().map_err(not_bound)?.port());
        let binding = Binding {
            listener: Listener::Port(listener),
            urls: vec![Url::from_addr(address).with_scheme(url.scheme())],
        };
        bindings.push((Some(address), binding));
    }
    Ok(bindings.into_iter().map(|(_, binding)| binding).collect())
}

/// The ports for peers, which are taken but refuse connections until [`PeerPorts::listen`].
///
/// New members ask each other a question before they can answer any. A connection that is accepted and not answered
/// would hold them up, a refused one does not.
pub(crate) struct PeerPorts(Vec<(Url, TcpSocket)>);

impl PeerPorts {
    /// Takes the ports of all URLs.
    pub(crate) fn bind(urls: &[Url], reuse_port: bool) -> Result<Self, StartError> {
        let bind = |url: &Url| {
            let socket = url
                .resolve()
                .and_then(|address| take_port(address, urls, reuse_port));
            let socket = socket.map_err(|source| not_bound(url, PEER_FLAG, source))?;
            Ok((url.clone(), socket))
        };
        urls.iter().map(bind).collect::<Result<_, _>>().map(Self)
    }

    /// Accepts connections from here on.
    pub(crate) fn listen(self) -> Result<Vec<std::net::TcpListener>, StartError> {
        let listen = |(url, socket): (Url, TcpSocket)| {
            let listener = socket.listen(BACKLOG).and_then(TcpListener::into_std);
            listener.map_err(|source| not_bound(&url, PEER_FLAG, source))
        };
        self.0.into_iter().map(listen).collect()
    }
}

/// Binds `address`, which is that of one of the `urls`.
fn take_port(address: SocketAddr, urls: &[Url], reuse_port: bool) -> io::Result<TcpSocket> {
    let ports = urls.iter().filter(|url| url.socket().is_none());
    let other: Vec<_> = ports.filter_map(|url| url.resolve().ok()).collect();
    let socket = quorate_connections::bind(address, &other, |socket| socket.set_reuse_port(reuse_port))?;
    Ok(TcpSocket::from_std_stream(socket.into()))
}

fn bind_socket(path: &Path) -> io::Result<Listener> {
    // Links are not followed: only a socket at this very path may be replaced.
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket
        && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    // Only after binding: dropping this removes the file, which until then may be another process's.
    let _file = SocketFile(path.to_owned());
    Ok(Listener::Socket { listener, _file })
}

fn not_bound(url: &Url, flag: &'static str, source: io::Error) -> StartError {
    let url = url.clone();
    StartError::Listen { url, flag, source }
}

const BACKLOG: u32 = 4096;
const PEER_FLAG: &str = "--listen-peer-urls";

#[cfg(test)]
mod tests {
    use super::*;

    fn bind(urls: &[&str]) -> Result<Vec<Binding>, String> {
        let urls: Vec<Url> = urls.iter().map(|url| url.parse().unwrap()).collect();
        bind_all(&urls, "--listen-client-urls", false).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn an_address_that_cannot_be_listened_on_says_why() {
        let text = bind(&["http://192.0.2.1:2379"]).err().unwrap();
        assert!(text.contains("does not belong to this machine"), "{text}");
        let text = bind(&["http://nowhere.invalid:2379"]).err().unwrap();
        assert!(text.contains("failed to resolve host"), "{text}");
    }

    #[tokio::test]
    async fn a_port_is_shared_by_its_urls() {
        // No other test takes ports of this address.
        let free = bind(&["http://127.0.0.3:0"]).unwrap();
        let plain = free[0].urls[0].to_string();
        drop(free);
        let secured = plain.replace("http://", "https://");
        let shared = bind(&[&plain, &secured, "http://127.0.0.1:0", "http://127.0.0.1:0"]).unwrap();
        assert_eq!(shared.len(), 3);
        assert!(shared[0].serves(Scheme::Http) && shared[0].serves(Scheme::Https));
        assert!(!shared[1].serves(Scheme::Https));
        assert!(bind(&[&plain]).is_err(), "another process's port is not");
    }

    #[tokio::test]
    async fn a_socket_in_use_is_left_alone_and_a_forgotten_one_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.sock");
        let url = format!("unix://{}", path.display());
        let bound = bind(&[&url]).unwrap();
        let text = bind(&[&url]).err().unwrap();
        assert!(
            text.contains("stop the process that is using the address"),
            "{text}"
        );
        drop(bound);
        assert!(!path.exists());
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        drop(bind(&[&url]).unwrap());
        std::fs::write(&path, "precious").unwrap();
        assert!(bind(&[&url]).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    }
}
