//! A proxy between listeners that the test controls.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_migration::directive::{Directive, ForcedRollback};
use quorate_migration::{Pairing, Phase, Proxy, ProxySecret, Side, Takeover};
use quorate_proxy::control::{self, Key};
use quorate_proxy::state::{State, StateFile};
use quorate_proxy::{Backend, Config, Server};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) struct Machine {
    pub(crate) identity: Proxy,
    pub(crate) config: Config,
    pub(crate) directory: TempDir,
    pub(crate) etcd: TcpListener,
    pub(crate) quorate: [TcpListener; 2],
    reservations: Vec<TcpSocket>,
    tasks: JoinSet<!>,
}

impl Machine {
    pub(crate) async fn new(name: &str) -> Machine {
        let listen = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let etcd = listen().await;
        let quorate = [listen().await, listen().await];
        let mut reservations = Vec::new();
        let public = reserve(&mut reservations);
        let config = Config {
            listen: vec![public],
            etcd: etcd.local_addr().unwrap(),
            etcd_url: backend(etcd.local_addr().unwrap()).url,
            new_endpoints: quorate
                .iter()
                .map(|it| backend(it.local_addr().unwrap()))
                .collect(),
            descriptor_limit: 1024,
        };
        Machine {
            identity: identity(name, &public.to_string()),
            config,
            directory: TempDir::new().unwrap(),
            etcd,
            quorate,
            reservations,
            tasks: JoinSet::new(),
        }
    }

    pub(crate) fn closed_port(&mut self) -> SocketAddr {
        reserve(&mut self.reservations)
    }

    pub(crate) fn directive(&self, epoch: u64, phase: Phase, source: Side) -> Directive {
        directive(&[&self.identity], epoch, phase, source)
    }

    pub(crate) fn spawn(&mut self, state: State) -> Arc<Server> {
        let (file, _) = StateFile::open(self.directory.path()).unwrap();
        file.store(&state).unwrap();
        let server = Server::new(self.config.clone(), file, state);
        self.tasks.spawn(Arc::clone(&server).run());
        server
    }

    pub(crate) async fn start(&mut self, directive: Directive) -> Arc<Server> {
        let server = self.spawn(state(&self.identity, directive));
        eventually(async || self.report().await.is_some()).await;
        server
    }

    pub(crate) async fn report(&self) -> Option<Directive> {
        let report = control::exchange(&self.identity.address, &key(7), None).await;
        report.ok().map(|report| report.directive)
    }

    pub(crate) async fn push(&self, directive: &Directive) -> Directive {
        let report = control::exchange(&self.identity.address, &key(7), Some(directive)).await;
        report.unwrap().directive
    }

    /// Connects, and sends one byte that identifies the client.
    pub(crate) async fn client(&self, byte: u8) -> TcpStream {
        let mut stream = TcpStream::connect(&self.identity.address).await.unwrap();
        stream.write_u8(byte).await.unwrap();
        stream
    }
}

/// On Linux, a socket that does not listen keeps other tests from getting its port, but allows an explicit bind.
fn reserve(reservations: &mut Vec<TcpSocket>) -> SocketAddr {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    if cfg!(target_os = "linux") {
        reservations.push(socket);
    }
    address
}

pub(crate) fn backend(address: SocketAddr) -> Backend {
    Backend {
        url: format!("http://{address}"),
        address: address.to_string(),
    }
}

pub(crate) fn identity(name: &str, address: &str) -> Proxy {
    Proxy {
        name: name.to_owned(),
        address: address.to_owned(),
        client_urls: vec![format!("http://{address}")],
    }
}

pub(crate) fn key(byte: u8) -> Key {
    let takeover = Takeover {
        secret: ProxySecret { key: vec![byte; 32] },
        ..Takeover::default()
    };
    Key::of(&Pairing {
        new_id: 9,
        takeover: Some(Box::new(takeover)),
        ..Pairing::default()
    })
    .unwrap()
}

pub(crate) fn directive(proxies: &[&Proxy], epoch: u64, phase: Phase, source: Side) -> Directive {
    Directive {
        generation: 1,
        epoch,
        phase: phase.into(),
        source: source.into(),
        proxies: proxies.iter().copied().cloned().collect(),
        ..Directive::default()
    }
}

pub(crate) fn forced(directive: &Directive, step: ForcedRollback) -> Directive {
    Directive {
        forced_rollback: step.into(),
        ..directive.clone()
    }
}

pub(crate) fn state(identity: &Proxy, directive: Directive) -> State {
    State {
        key: key(7),
        identity: identity.clone(),
        directive,
        has_taken_over: true,
    }
}

/// Asserts that the backend's next connection starts with this byte. It skips the empty probe of a starting proxy.
pub(crate) async fn expect_client(backend: &TcpListener, byte: u8) -> TcpStream {
    loop {
        let (mut stream, _) = timeout(DEADLINE, backend.accept()).await.unwrap().unwrap();
        if stream.peek(&mut [0]).await.unwrap() > 0 {
            assert_eq!(stream.read_u8().await.unwrap(), byte);
            return stream;
        }
    }
}

pub(crate) async fn expect_closed(stream: &mut TcpStream) {
    timeout(DEADLINE, stream.read_u8()).await.unwrap().unwrap_err();
}

pub(crate) async fn eventually(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, polling).await.unwrap();
}

const DEADLINE: Duration = Duration::from_secs(30);
