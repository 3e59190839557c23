//! A refused client is identified only if it has the private key, and never completes its handshake.

use std::sync::Arc;
use std::time::Duration;

use quorate_tls::testing::{Authority, Leaf};
use quorate_tls::{Acceptor, Clients};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

#[tokio::test]
async fn refused_client_is_identified_only_with_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let trusted = Authority::new("trusted");
    let ca_file = trusted.write(directory.path(), "ca");
    let server = trusted.issue(directory.path(), "server", &Leaf::for_hosts(["127.0.0.1"]));
    let client = Authority::new("other").issue(directory.path(), "client", &Leaf::named("alice"));
    let acceptor = Acceptor::open(server.clone(), &Clients::CertifiedBy(ca_file.clone()), &[]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    #[allow(deprecated, reason = "the code under test uses ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca_file).unwrap())
        .unwrap();

    for version in rustls::ALL_VERSIONS {
        for (key_file, expected) in [(&client.key_file, Some("alice")), (&server.key_file, None)] {
            let chain = vec![CertificateDer::from_pem_file(&client.cert_file).unwrap()];
            let key = provider
                .key_provider
                .load_private_key(PrivateKeyDer::from_pem_file(key_file).unwrap());
            let presented = SingleCertAndKey::from(CertifiedKey::new(chain, key.unwrap()));
            let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_client_cert_resolver(Arc::new(presented));
            let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (accepted, _) = listener.accept().await.unwrap();
            let dial = async {
                let connector = TlsConnector::from(Arc::new(config));
                connector
                    .connect("127.0.0.1".try_into().unwrap(), dialed)
                    .await?
                    .read_u8()
                    .await
            };

            let (accepted, read) = tokio::join!(
                acceptor.accept_or_identify(accepted, Duration::from_secs(60)),
                dial
            );
            let refusal = accepted.err().unwrap();
            assert!(refusal.error.is_of_unknown_authority(), "{refusal:?}");
            assert!(read.unwrap_err().to_string().contains("UnknownCA"));
            let name = refusal.chain.and_then(|chain| chain.certificate().common_name());
            assert_eq!(name.as_deref(), expected);
        }
    }
}
