//! Listening sockets. As in Go, and so in etcd, `0.0.0.0` stands for all addresses, also those of IPv6.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

/// Binds a socket that does not block, after `prepare` has set its options. `0.0.0.0` is left to IPv4 alone if the
/// machine has no IPv6, or if one of the caller's `other` addresses needs that port of IPv6.
///
/// # Errors
/// If the address cannot be used.
pub fn bind(
    address: SocketAddr,
    other: &[SocketAddr],
    prepare: impl Fn(&Socket) -> io::Result<()>,
) -> io::Result<Socket> {
    let bind_to = |own: SocketAddr| {
        let socket = Socket::new(Domain::for_address(own), Type::STREAM, None)?;
        if own != address {
            socket.set_only_v6(false)?;
        }
        socket.set_nonblocking(true)?;
        // Allows a restart while old connections to the port are still closing.
        socket.set_reuse_address(true)?;
        prepare(&socket)?;
        socket.bind(&own.into()).map(|()| socket)
    };
    let has_ipv6_listener = other.iter().any(|it| it.is_ipv6() && it.port() == address.port());
    if address.ip() == Ipv4Addr::UNSPECIFIED && !has_ipv6_listener {
        bind_to((Ipv6Addr::UNSPECIFIED, address.port()).into()).or_else(|_| bind_to(address))
    } else {
        bind_to(address)
    }
}

/// Waits for a connection. A caller by IPv4 has an address of IPv4, also on a socket of IPv6.
///
/// # Errors
/// As [`tokio::net::TcpListener::accept`].
pub async fn accept(listener: &tokio::net::TcpListener) -> io::Result<(tokio::net::TcpStream, SocketAddr)> {
    let (stream, mut caller) = listener.accept().await?;
    caller.set_ip(caller.ip().to_canonical());
    Ok((stream, caller))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_addresses_are_those_of_both_families() {
        let socket = bind("0.0.0.0:0".parse().unwrap(), &[], |_| Ok(())).unwrap();
        socket.listen(8).unwrap();
        let listener = tokio::net::TcpListener::from_std(socket.into()).unwrap();
        let port = listener.local_addr().unwrap().port();
        let is_local = |host: &&str| std::net::TcpListener::bind((*host, 0)).is_ok();
        for host in ["127.0.0.1", "::1"].into_iter().filter(is_local) {
            let caller = std::net::TcpStream::connect((host, port)).unwrap();
            assert_eq!(accept(&listener).await.unwrap().1, caller.local_addr().unwrap());
        }
    }
}
