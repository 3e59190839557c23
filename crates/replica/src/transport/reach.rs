//! The first steps of a connection: looking up the name of a host, and trying its addresses.
//!
//! - Each step has its own time, and its own error.
//! - A host has one lookup at a time, on a thread of its own. A lookup that is slow is not given up: its answer
//!   serves the next attempt.
//! - The addresses are remembered. An attempt waits only a moment for newer ones, so a name server that is slow or
//!   down delays nothing but the first connection.
//! - While the first lookup is slow, the address from which the peer has connected to this node is tried.
//! - Addresses are tried side by side, each a moment after the one before (RFC 8305). The last good one is first.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{self, sleep};

use super::links::LinkStep;
use super::roster::host_of;

/// The reason why no TCP connection was made.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreached {
    #[error("DNS lookup for {host} failed: {error}")]
    Lookup { host: String, error: String },
    #[error("DNS lookup for {host} has not completed yet; check the name servers in /etc/resolv.conf")]
    SlowLookup { host: String },
    #[error("failed to connect to {address}: {error}")]
    Connect { address: SocketAddr, error: io::Error },
}

impl Unreached {
    pub(super) fn step(&self) -> LinkStep {
        match self {
            Self::Lookup { .. } | Self::SlowLookup { .. } => LinkStep::Lookup,
            Self::Connect { error, .. } if error.kind() == io::ErrorKind::ConnectionRefused => {
                LinkStep::Refused
            }
            Self::Connect { .. } => LinkStep::Connect,
        }
    }
}

/// The addresses of the hosts that were dialed.
pub(super) struct Hosts {
    hosts: Mutex<BTreeMap<String, watch::Sender<Host>>>,
    look_up: Lookup,
}

/// Turns `host:port` into addresses. It may block.
type Lookup = Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

#[derive(Default)]
struct Host {
    /// The answer of the last lookup that had one, in the order in which they are tried.
    addresses: Vec<SocketAddr>,
    /// The reason why the last lookup failed, if it did.
    error: Option<String>,
    is_lookup_running: bool,
    /// True once a slow lookup has been logged.
    was_slow: bool,
    /// The address from which the peer on this host has last connected, with the port on which it listens.
    caller: Option<SocketAddr>,
}

impl Default for Hosts {
    fn default() -> Self {
        Self {
            hosts: Mutex::default(),
            look_up: Arc::new(|address| Ok(address.to_socket_addrs()?.collect())),
        }
    }
}

impl Hosts {
    /// Connects to `address`, which is `host:port`. Each address of the host has `timeout` to answer.
    pub(super) async fn connect(&self, address: &str, timeout: Duration) -> Result<TcpStream, Unreached> {
        if let Ok(address) = address.parse() {
            return connect_to(address, timeout).await;
        }
        let host = self.host(address);
        let mut found = self.addresses(&host, address).await;
        let (caller, mut changes) = (host.borrow().caller, host.subscribe());
        if let (Err(Unreached::SlowLookup { .. }), Some(caller)) = (&found, caller) {
            // A proxy may stand between the two, so a failure here says nothing about the peer.
            tokio::select! {
                connected = connect_to(caller, timeout) => if connected.is_ok() {
                    return connected;
                },
                () = async { drop(changes.wait_for(|host| !host.is_lookup_running).await) } => {}
            }
            found = host.borrow().known(address);
        }
        let addresses = found?;
        let connected = connect_to_any(&addresses, timeout).await;
        if let Ok(Ok(good)) = connected.as_ref().map(TcpStream::peer_addr) {
            host.send_modify(|host| host.addresses.sort_by_key(|address| *address != good));
        }
        connected
    }

    /// Notes that the peer which listens at `address` has connected from `ip`.
    pub(super) fn note_caller(&self, address: &str, ip: IpAddr) {
        let caller = quorate_node::address::split_address(address)
            .map(|(_, port)| SocketAddr::new(ip.to_canonical(), port));
        self.host(address).send_modify(|host| host.caller = caller);
    }

    /// True if a lookup of `address` has started and has not finished.
    pub(super) fn is_resolving(&self, address: &str) -> bool {
        self.host(address).borrow().is_lookup_running
    }

    fn host(&self, address: &str) -> watch::Sender<Host> {
        self.hosts.lock().entry(address.to_owned()).or_default().clone()
    }

    /// The addresses of a host, at least one.
    async fn addresses(
        &self,
        host: &watch::Sender<Host>,
        address: &str,
    ) -> Result<Vec<SocketAddr>, Unreached> {
        if host.send_if_modified(|host| !std::mem::replace(&mut host.is_lookup_running, true)) {
            self.begin_lookup(host, address);
        }
        let (mut changes, is_answered) = (host.subscribe(), |host: &Host| !host.is_lookup_running);
        if host.borrow().addresses.is_empty() {
            let is_of_use = |host: &Host| is_answered(host) || host.caller.is_some();
            let is_slow = time::timeout(SLOW, changes.wait_for(is_of_use)).await.is_err();
            if is_slow && host.send_if_modified(|host| !std::mem::replace(&mut host.was_slow, true)) {
                let host = host_of(address).to_owned();
                tracing::warn!("{}", Unreached::SlowLookup { host });
            }
            drop(time::timeout(FOR_FIRST, changes.wait_for(is_of_use)).await);
            drop(time::timeout(HEAD_START, changes.wait_for(is_answered)).await);
        } else {
            drop(time::timeout(FOR_NEWER, changes.wait_for(is_answered)).await);
        }
        host.borrow().known(address)
    }

    fn begin_lookup(&self, host: &watch::Sender<Host>, address: &str) {
        let (look_up, answered, address) = (Arc::clone(&self.look_up), host.clone(), address.to_owned());
        let lookup = move || {
            let found = look_up(&address);
            answered.send_modify(|host| host.take(found));
        };
        // Not a thread of the runtime, which waits for those when the node stops.
        if let Err(error) = std::thread::Builder::new()
            .name("lookup".to_owned())
            .spawn(lookup)
        {
            host.send_modify(|host| host.take(Err(error)));
        }
    }
}

impl Host {
    /// The addresses that are known for `address`, or the reason why there are none.
    fn known(&self, address: &str) -> Result<Vec<SocketAddr>, Unreached> {
        if !self.addresses.is_empty() {
            return Ok(self.addresses.clone());
        }
        let host = host_of(address).to_owned();
        if self.is_lookup_running {
            return Err(Unreached::SlowLookup { host });
        }
        let error = self.error.as_deref().unwrap_or("no addresses found").to_owned();
        Err(Unreached::Lookup { host, error })
    }

    fn take(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.is_lookup_running = false;
        self.error = found.as_ref().err().map(ToString::to_string);
        if let Ok(mut found) = found {
            found.sort_by_key(|address| Some(address) != self.addresses.first());
            found.truncate(MAX_ADDRESSES);
            self.addresses = found;
        }
    }
}

/// Connects to the first of `addresses` that answers. If none does, the error is that of the first.
async fn connect_to_any(addresses: &[SocketAddr], timeout: Duration) -> Result<TcpStream, Unreached> {
    let (mut waiting, mut attempts) = (addresses.iter().copied().enumerate(), JoinSet::new());
    let mut errors = BTreeMap::new();
    loop {
        if let Some((position, address)) = waiting.next() {
            attempts.spawn(async move { (position, connect_to(address, timeout).await) });
        }
        let ended = tokio::select! {
            ended = attempts.join_next() => ended,
            () = sleep(HEAD_START), if waiting.len() > 0 => continue,
        };
        match ended {
            Some(Ok((_, Ok(stream)))) => return Ok(stream),
            Some(Ok((position, Err(error)))) => drop(errors.insert(position, error)),
            Some(Err(_cancelled)) => {}
            None => break,
        }
    }
    Err(errors.into_values().next().unwrap_or(Unreached::Connect {
        address: addresses[0],
        error: io::ErrorKind::Interrupted.into(),
    }))
}

pub(super) async fn connect_to(address: SocketAddr, timeout: Duration) -> Result<TcpStream, Unreached> {
    let connected = time::timeout(timeout, TcpStream::connect(address)).await;
    let silent = |_elapsed| {
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("timed out after {timeout:?}"),
        ))
    };
    connected
        .unwrap_or_else(silent)
        .map_err(|error| Unreached::Connect { address, error })
}

/// The time that an attempt waits for a lookup if no address is known. Each name server that is down costs 5 s.
const FOR_FIRST: Duration = Duration::from_secs(20);
/// The same if addresses are known.
const FOR_NEWER: Duration = Duration::from_millis(20);
/// The time after which the wait for a first lookup is logged.
const SLOW: Duration = Duration::from_secs(1);
/// The time that an address has before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);
/// The number of addresses of a host that are tried, which bounds the sockets of an attempt.
const MAX_ADDRESSES: usize = 8;

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::mpsc;

    use socket2::{Domain, Socket, Type};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Hosts whose lookups wait for the answers that the test sends.
    fn hosts() -> (Hosts, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (answer, answers) = mpsc::channel();
        let answers = Mutex::new(answers);
        let hosts = Hosts {
            hosts: Mutex::default(),
            look_up: Arc::new(move |_| answers.lock().recv().map_err(io::Error::other)?),
        };
        (hosts, answer)
    }

    fn listening() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    /// A socket that has a port and does not listen.
    fn refusing() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket
            .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, address)
    }

    async fn reached(hosts: &Hosts, timeout: Duration) -> Result<SocketAddr, Unreached> {
        let connected = time::timeout(Duration::from_secs(15), hosts.connect("peer:1", timeout)).await;
        connected.unwrap().map(|stream| stream.peer_addr().unwrap())
    }

    #[tokio::test]
    async fn a_slow_lookup_takes_no_time_from_connecting_and_is_waited_for_once() {
        let ((hosts, answer), (_listener, address)) = (hosts(), listening());
        let timeout = Duration::from_millis(500);
        let (first, ()) = tokio::join!(reached(&hosts, timeout), async {
            sleep(timeout * 2).await;
            answer.send(Ok(vec![address])).unwrap();
        });
        assert_eq!(first.unwrap(), address);
        assert_eq!(reached(&hosts, HOUR).await.unwrap(), address, "the lookup hangs");
        answer.send(Err(io::Error::other("down"))).unwrap();
        assert_eq!(reached(&hosts, HOUR).await.unwrap(), address, "the lookup fails");
    }

    #[tokio::test]
    async fn a_peer_that_has_called_is_reached_before_its_name_is_known() {
        let ((hosts, _no_answer), (_listener, address)) = (hosts(), listening());
        let name = format!("peer:{}", address.port());
        let (connected, ()) = tokio::join!(hosts.connect(&name, HOUR), async {
            hosts.note_caller(&name, address.ip());
        });
        assert_eq!(connected.unwrap().peer_addr().unwrap(), address);

        let (_socket, proxy) = refusing();
        let name = format!("peer:{}", proxy.port());
        hosts.note_caller(&name, proxy.ip());
        let error = hosts.connect(&name, HOUR).await.unwrap_err();
        assert_eq!(
            error.step(),
            LinkStep::Lookup,
            "the peer is not known to be down: {error}"
        );
    }

    #[tokio::test]
    async fn a_silent_address_holds_up_no_other_and_the_good_one_is_remembered() {
        let ((hosts, answer), (_listener, good)) = (hosts(), listening());
        // A listener whose queue is full drops further packets.
        let (full, silent) = refusing();
        full.listen(0).unwrap();
        let _queued = std::net::TcpStream::connect(silent).unwrap();
        let (_socket, closed) = refusing();
        answer.send(Ok(vec![silent, closed, good])).unwrap();
        assert_eq!(reached(&hosts, HOUR).await.unwrap(), good);
        assert_eq!(
            hosts.hosts.lock()["peer:1"].borrow().addresses,
            [good, silent, closed]
        );
    }

    #[tokio::test]
    async fn the_error_names_the_step_and_a_host_that_has_moved_is_found() {
        let ((hosts, answer), (_listener, good), (_socket, closed)) = (hosts(), listening(), refusing());
        answer.send(Err(io::Error::other("unknown"))).unwrap();
        let error = reached(&hosts, HOUR).await.unwrap_err();
        assert_eq!(error.to_string(), "DNS lookup for peer failed: unknown");
        answer.send(Ok(vec![closed])).unwrap();
        assert_eq!(reached(&hosts, HOUR).await.unwrap_err().step(), LinkStep::Refused);
        answer.send(Ok(vec![good])).unwrap();
        let found = async { while reached(&hosts, HOUR).await.is_err() {} };
        time::timeout(Duration::from_secs(15), found).await.unwrap();
    }
}
