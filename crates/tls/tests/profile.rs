//! Reading a server's TLS profile without a client certificate.

use std::time::Duration;

use quorate_tls::testing::{Authority, Leaf};
use quorate_tls::{Acceptor, Clients, Policy, ServerProfile, Version};
use tokio::net::{TcpListener, TcpStream};

#[tokio::test]
async fn a_profile_has_the_names_and_client_authorities_in_both_tls_versions() {
    let directory = tempfile::tempdir().unwrap();
    let leaf = Leaf::for_hosts(["ETCD.test", "127.0.0.1", "::1"]);
    let pair = Authority::new("servers").issue(directory.path(), "server", &leaf);
    let trusted = Authority::new("clients").write(directory.path(), "ca");
    let cases = [
        (Clients::Anyone, None),
        (Clients::CertifiedBy(trusted), Some(vec!["CN=clients".to_owned()])),
    ];

    for version in [Version::Tls12, Version::Tls13] {
        for (clients, authorities) in &cases {
            let mut policy = Policy::default();
            policy.protocol.max = version;
            let acceptor = Acceptor::open_with(pair.clone(), clients, policy, &[b"h2"]).unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (server, _) = listener.accept().await.unwrap();
            let (profile, _) = tokio::join!(
                ServerProfile::read("other.test", client),
                acceptor.accept(server, Duration::from_secs(60))
            );

            let profile = profile.unwrap();
            assert_eq!(profile.names, ["etcd.test", "127.0.0.1", "::1"]);
            assert_eq!(profile.issuer, "CN=servers");
            assert_eq!(profile.client_authorities, *authorities);
        }
    }
}
