//! Notifications for systemd (`sd_notify(3)`): that a node serves, that it still works, that it stops.
//!
//! - `NOTIFY_SOCKET` names the socket. Without it nothing is sent.
//! - If a notification cannot be sent, that is logged and the node goes on.

use anyhow::Context;
use quorate_server::Server;
use std::cell::Cell;
use std::env;
use std::ffi::OsString;
use std::future::pending;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram as StdDatagram};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixDatagram;

/// The connection to systemd, or to another supervisor of this process.
pub(crate) struct SystemdNotifier {
    socket: Option<UnixDatagram>,
    /// The longest time between two signs of life, if the supervisor wants any. It ends the process after
    /// that.
    timeout: Option<Duration>,
    /// True once the process has been ready. From then on the supervisor expects signs of life.
    was_ready: Cell<bool>,
}

impl SystemdNotifier {
    /// The supervisor that the environment names.
    pub(crate) fn from_environment() -> Self {
        let socket = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty());
        let socket = socket.and_then(|name| {
            let connected = connect(&name);
            let warn = |error| tracing::warn!("failed to open the systemd notification socket: {error:#}");
            connected.map_err(warn).ok()
        });
        let variable = |name| env::var(name).ok();
        let timeout = timeout(
            variable("WATCHDOG_USEC"),
            variable("WATCHDOG_PID"),
            std::process::id(),
        );
        let was_ready = Cell::new(false);
        Self {
            socket,
            timeout,
            was_ready,
        }
    }

    /// Sends one or more assignments, one on each line.
    pub(crate) async fn tell(&self, state: &str) {
        let Some(socket) = &self.socket else { return };
        let sent = tokio::time::timeout(NOTIFY_TIMEOUT, socket.send(state.as_bytes())).await;
        match sent {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "failed to send systemd notification {state:?}"),
            Err(_elapsed) => tracing::warn!("timed out sending systemd notification {state:?}"),
        }
    }

    /// Sends the assignment that `state` returns whenever it differs from the one that was `told` last.
    pub(crate) async fn follow(&self, mut told: String, state: impl Fn() -> String) -> ! {
        if self.socket.is_none() {
            pending::<!>().await;
        }
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let present = state();
            if present != told {
                self.tell(&present).await;
                told = present;
            }
        }
    }

    /// Shows why the process waits, and sends signs of life if it has served before: a managed member may wait for long.
    pub(crate) async fn keep_alive(&self, reason: impl Fn() -> Option<Arc<str>>) -> ! {
        if self.socket.is_none() {
            pending::<!>().await;
        }
        loop {
            if let Some(reason) = reason() {
                self.tell(&format!("STATUS={reason}")).await;
            }
            if self.timeout.is_some() && self.was_ready.get() {
                self.tell("WATCHDOG=1").await;
            }
            tokio::time::sleep(
                self.timeout
                    .map_or(LOOK_EVERY, |timeout| LOOK_EVERY.min(timeout / 3)),
            )
            .await;
        }
    }

    /// Sends signs of life if they are wanted. Each waits until the server's loop has turned once more, so
    /// that a node that hangs sends none.
    pub(crate) async fn send_watchdog_pings(&self, server: &Server) -> ! {
        self.was_ready.set(true);
        let (Some(_), Some(timeout)) = (&self.socket, self.timeout) else {
            pending::<!>().await;
        };
        loop {
            server.turn().await;
            self.tell("WATCHDOG=1").await;
            tokio::time::sleep(timeout / 3).await;
        }
    }
}

fn connect(name: &OsString) -> anyhow::Result<UnixDatagram> {
    let address = address(name.as_bytes()).with_context(|| format!("NOTIFY_SOCKET={}", name.display()))?;
    let socket = StdDatagram::unbound()?;
    socket
        .connect_addr(&address)
        .with_context(|| format!("cannot connect to {}", name.display()))?;
    socket.set_nonblocking(true)?;
    Ok(UnixDatagram::from_std(socket)?)
}

/// The address of a socket: a path, or after an `@` a name in Linux's abstract namespace.
fn address(name: &[u8]) -> std::io::Result<SocketAddr> {
    match name.strip_prefix(b"@") {
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name)),
        Some(name) => abstract_address(name),
    }
}

#[cfg(target_os = "linux")]
fn abstract_address(name: &[u8]) -> std::io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(name)
}

#[cfg(not(target_os = "linux"))]
fn abstract_address(_: &[u8]) -> std::io::Result<SocketAddr> {
    Err(std::io::ErrorKind::Unsupported.into())
}

/// The longest time between two signs of life of the process `own`, or `None` if none are wanted of it.
fn timeout(micros: Option<String>, of: Option<String>, own: u32) -> Option<Duration> {
    let is_ours = of.is_none_or(|of| of.parse() == Ok(own));
    let micros = micros?.parse().ok().filter(|micros| *micros > 0 && is_ours)?;
    Some(Duration::from_micros(micros))
}

const LOOK_EVERY: Duration = Duration::from_secs(1);
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_process_that_is_watched_shows_that_it_lives() {
        let timeout = |micros: &str, of: Option<&str>| {
            timeout(Some(micros.to_owned()), of.map(str::to_owned), 7).map(|timeout| timeout.as_secs())
        };
        assert_eq!(timeout("3000000", None), Some(3));
        assert_eq!(timeout("3000000", Some("7")), Some(3));
        assert_eq!(timeout("3000000", Some("8")), None);
        assert_eq!(timeout("0", None), None);
        assert_eq!(timeout("soon", None), None);
    }

    #[test]
    fn a_socket_has_a_path_or_a_name_of_its_own() {
        assert!(address(b"/run/systemd/notify").unwrap().as_pathname().is_some());
        assert!(address(b"/run/with\0inside").is_err());
        #[cfg(target_os = "linux")]
        assert!(address(b"@quorate").unwrap().as_pathname().is_none());
    }
}
