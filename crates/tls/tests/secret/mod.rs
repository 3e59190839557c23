//! Tests of the cluster secret and the certificates issued from it.

mod format;
mod handshakes;
mod issuing;
mod private_files;
mod reloading;

use std::fmt::{Debug, Display};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tls::{Acceptor, ClusterSecret, Connector, HandshakeError, PemCredentials, Policy, Stream};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

const TIMEOUT: Duration = Duration::from_secs(60);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const HOST: &str = "db.example";

/// The TLS ends of one member, with its own copy of the secret.
struct Member {
    file: PathBuf,
    peer_port: Acceptor,
    client_port: Acceptor,
    dialer: Connector,
    _directory: TempDir,
}

impl Member {
    fn new(secret: &ClusterSecret) -> Self {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("cluster.conf");
        fs::write(&file, secret.to_text()).unwrap();
        let hosts = [HOST.to_owned(), "[2001:db8::1]".to_owned()];
        Self {
            peer_port: Acceptor::for_peers(&file, Policy::default(), &[]).unwrap(),
            client_port: Acceptor::for_clients(&file, &hosts, Policy::default(), &[]).unwrap(),
            dialer: Connector::for_peers(&file, Policy::default(), &[]).unwrap(),
            file,
            _directory: directory,
        }
    }

    fn load(&self, text: &str) {
        fs::write(&self.file, text).unwrap();
        self.peer_port.refresh();
        self.client_port.refresh();
        self.dialer.refresh();
    }
}

/// A new secret and the stages of its first two rotations.
fn stages() -> [ClusterSecret; 5] {
    let first = ClusterSecret::generate().unwrap();
    let second = first.rotate().unwrap();
    let third = second.retire().rotate().unwrap();
    [
        first,
        second.clone(),
        second.retire(),
        third.clone(),
        third.retire(),
    ]
}

fn credentials(secret: &ClusterSecret) -> PemCredentials {
    secret.issue_client("app", YEAR).unwrap().0
}

fn client(credentials: &PemCredentials) -> Connector {
    Connector::from_pem(Path::new("credentials.conf"), credentials, &[]).unwrap()
}

async fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (dialed, listener.accept().await.unwrap().0)
}

/// Returns the accepted stream, or the error of the end that rejected the other.
async fn handshake(connector: &Connector, host: &str, acceptor: &Acceptor) -> Result<Stream, HandshakeError> {
    let (dialed, accepted) = socket_pair().await;
    let (dialed, accepted) = tokio::join!(
        connector.connect(host, dialed, TIMEOUT),
        acceptor.accept(accepted, TIMEOUT)
    );
    dialed.and(accepted)
}

#[track_caller]
fn assert_fails(result: Result<impl Debug, impl Display>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}
