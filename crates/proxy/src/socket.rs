//! The options that all of the proxy's TCP connections share, and the matching of addresses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;

/// Opens a TCP connection with `TCP_NODELAY` and keepalive.
///
/// # Errors
/// If the connection is refused or times out.
pub async fn connect(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    // A connection to an unused local port succeeds if the kernel picks the same port as its source.
    if stream.local_addr()? == stream.peer_addr()? {
        reset(stream);
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    configure(&stream)?;
    Ok(stream)
}

/// Returns true if a socket that listens on `listener` accepts the connections to `address`.
#[must_use]
pub fn covers(listener: SocketAddr, address: SocketAddr) -> bool {
    listener == address || (listener.ip().is_unspecified() && listener.port() == address.port())
}

pub(crate) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Closes a connection, and discards the data that the kernel has not sent yet.
pub(crate) fn reset(stream: TcpStream) {
    // This fails only if the connection is already broken.
    let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
}

/// Allows one retransmission of a lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
