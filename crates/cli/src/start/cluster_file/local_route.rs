//! Lets a command reach the client port of the member on its own machine, for example behind NAT.

use super::addresses::is_local;
use super::https;
use quorate_ctl::credentials::Credentials;
use quorate_operations::cluster_file::{ClusterFile, ListedMember, marker};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

/// Substitutes loopback for the endpoint of a member that runs from the cluster file at `path`, if its advertised
/// address does not lead back to this machine. Any other kind of file changes nothing.
pub(crate) fn with_local_routes(path: &Path, mut credentials: Credentials) -> Credentials {
    let members = ClusterFile::read(path)
        .map(|file| file.members())
        .unwrap_or_default();
    for member in members
        .iter()
        .filter(|member| marker::path(path, &member.name).exists())
    {
        let endpoint = credentials
            .endpoints
            .iter_mut()
            .find(|url| **url == member.client_url());
        if let Some(endpoint) = endpoint
            && needs_loopback(member)
        {
            *endpoint = https(&Ipv4Addr::LOCALHOST.to_string(), member.client_port()).to_string();
        }
    }
    credentials
}

fn needs_loopback(member: &ListedMember) -> bool {
    let connect = |address: SocketAddr| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
    let has_route = |address: SocketAddr| match connect(address) {
        Ok(_) => true,
        // The member is stopped, so whatever answers on loopback is another process.
        Err(error) => error.kind() == ErrorKind::ConnectionRefused && is_local(address.ip()),
    };
    let port = member.client_port();
    let mut advertised = (member.host.as_str(), port)
        .to_socket_addrs()
        .into_iter()
        .flatten();
    !advertised.any(has_route) && connect((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
