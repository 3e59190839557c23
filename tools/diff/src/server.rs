//! A server of one member, started from a binary with etcd's flags and ended with this process.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use quorate_harness::process::Process;
use tempfile::TempDir;

/// The kind of a server, which decides its flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Etcd,
    Quorate,
}

/// A running server with a directory of its own. Dropping it ends the server and removes the directory.
pub(crate) struct Server {
    process: Process,
    _dir: TempDir,
    /// The address at which the server serves clients.
    pub(crate) address: SocketAddr,
}

impl Server {
    /// Starts `binary` on free ports of the loopback address.
    pub(crate) fn start(kind: Kind, binary: &Path) -> Result<Server> {
        // A wrong path is reported at once, and not after the wait for a connection.
        quorate_harness::run(Command::new(binary).arg("--version"))?;
        let dir = tempfile::tempdir()?;
        let (address, peers) = free_addresses()?;
        let clients = format!("http://{address}");
        let peers = format!("http://{peers}");
        let mut words = vec![binary.display().to_string()];
        if kind == Kind::Quorate {
            // etcd does not slow down callers whose logins have failed, so Quorate must not either.
            words.extend(["start", "--max-failed-logins=1000000"].map(String::from));
        }
        // The timeouts are short, so that a server is there at once; one member alone never elects again.
        let flags = format!(
            "--name=a --listen-client-urls={clients} --advertise-client-urls={clients} --listen-peer-urls={peers} \
             --initial-advertise-peer-urls={peers} --initial-cluster=a={peers} --heartbeat-interval=20 \
             --election-timeout=200 --bcrypt-cost=4 --log-level=error"
        );
        words.extend(flags.split(' ').map(String::from));
        words.push(format!("--data-dir={}/data", dir.path().display()));
        Ok(Server {
            process: Process::spawn(&words, &dir.path().join("log"))?,
            _dir: dir,
            address,
        })
    }

    /// The URL at which the server serves clients.
    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Fails if the server has ended by itself.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        self.process.check_running()
    }
}

/// Two free ports of the loopback address.
fn free_addresses() -> Result<(SocketAddr, SocketAddr)> {
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let (first, second) = (listen()?, listen()?);
    Ok((first.local_addr()?, second.local_addr()?))
}
