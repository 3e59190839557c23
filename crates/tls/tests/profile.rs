//! Reading a server's TLS profile.

use std::time::Duration;

use quorate_tls::testing::{Authority, Leaf};
use quorate_tls::{Acceptor, Clients, Connector, Policy, ServerProfile, Trust, Version};
use tokio::net::{TcpListener, TcpStream};

#[tokio::test]
async fn a_profile_has_the_names_and_client_authorities_in_both_tls_versions() {
    let directory = tempfile::tempdir().unwrap();
    let leaf = Leaf::for_hosts(["ETCD.test", "127.0.0.1", "::1"]);
    let pair = Authority::new("servers").issue(directory.path(), "server", &leaf);
    let authority = Authority::new("clients");
    let trusted = authority.write(directory.path(), "ca");
    let client_pair = authority.issue(directory.path(), "client", &leaf);
    let connector = Connector::open(Some(client_pair), &Trust::Anyone, &[]).unwrap();
    let cases = [
        (Clients::Anyone, None),
        (Clients::CertifiedBy(trusted), Some(vec!["CN=clients".to_owned()])),
    ];

    for version in [Version::Tls12, Version::Tls13] {
        for (clients, authorities) in &cases {
            let mut policy = Policy::default();
            policy.protocol.max = version;
            let acceptor = Acceptor::open_with(pair.clone(), clients, policy, &[b"h2"]).unwrap();
            let (profile, is_accepted) = read(&acceptor, Some(&connector)).await;
            assert!(is_accepted);
            assert_eq!(profile.names, ["etcd.test", "127.0.0.1", "::1"]);
            assert_eq!(profile.issuer, "CN=servers");
            assert_eq!(profile.client_authorities, *authorities);
            assert_eq!(read(&acceptor, None).await, (profile, authorities.is_none()));
        }
    }
}

/// Returns the profile, and whether the handshake succeeded for the server.
async fn read(acceptor: &Acceptor, connector: Option<&Connector>) -> (ServerProfile, bool) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("the listener is bound");
    let client = TcpStream::connect(address).await.expect("the port is open");
    let (server, _) = listener.accept().await.expect("a client has connected");
    let accept = async { acceptor.accept(server, Duration::from_secs(60)).await.is_ok() };
    let (profile, is_accepted) = tokio::join!(ServerProfile::read("other.test", client, connector), accept);
    (profile.expect("the server presents its certificate"), is_accepted)
}
