//! Takes over etcd's public addresses, and accepts their connections.
//!
//! A free port does not mean that etcd has moved: it may be restarting, and would then fail to start. The proxy therefore
//! takes a port for the first time only while etcd listens on its private one. After the migration, the same applies
//! at every start to the cluster that was kept, because the port may belong to that cluster by then.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::select_all;
use quorate_migration::directive::{ForcedRollback, Route};
use quorate_migration::{Phase, Side};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::connection::{self, Capacity};
use crate::enrollment::leads_to_etcd;
use crate::server::Server;
use crate::state::State;

/// Keeps descriptors free for control requests, so that a flood of paused clients cannot block the end of the pause.
struct Slots {
    general: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
}

/// Waits until an etcd that is the source shows which port it uses. It may have been moved back while the proxy was
/// stopped, and at boot the proxy starts first. The wait costs clients nothing, because their backend is down.
///
/// The wait is limited, because a forced cutover needs the confirmation of a proxy whose etcd is lost.
pub(crate) async fn let_etcd_start_first(server: &Arc<Server>) {
    let may_have_moved_back = |state: State| owns_addresses(&state) && leads_to_etcd(&state.directive);
    let is_in_use = |address: &SocketAddr| {
        quorate_connections::bind(*address, &server.config.listen, |_| Ok(()))
            .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    let waiting = async {
        while may_have_moved_back(server.state()) && server.dial(Side::Old).await.is_err() {
            server.warn(&format!(
                "not listening yet, because etcd is not running on {}; start it, or disable this proxy if etcd was moved back",
                server.config.etcd_url
            ));
            if server.config.listen.iter().any(is_in_use) {
                server.update(|state| state.has_taken_over = false).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    let _ = timeout(ETCD_START_TIMEOUT, waiting).await;
}

pub(crate) async fn wait_for_move(server: &Server) {
    if has_moved(server).await {
        return;
    }
    if has_ended(&server.state()) {
        tracing::warn!(
            "not listening, because the migration has ended and the cluster behind this proxy is unreachable; disable the proxy if that cluster serves the client addresses itself"
        );
    } else {
        tracing::info!(
            "waiting for etcd to move; restart it with --listen-client-urls {}, and keep its --advertise-client-urls unchanged",
            server.config.etcd_url
        );
    }
    while !has_moved(server).await {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Serves each address independently, so that one that is still in use does not cut off the clients of the others.
pub(crate) async fn serve(server: &Arc<Server>) -> ! {
    // Each connection needs two descriptors. An eighth remains for the process's own files and requests.
    let connections = (server.config.descriptor_limit / 2).min(Semaphore::MAX_PERMITS);
    let slots = &Slots {
        general: Arc::new(Semaphore::new(connections / 4 * 3)),
        reserved: Arc::new(Semaphore::new(connections / 8)),
    };
    let unbound = &AtomicUsize::new(server.config.listen.len());
    let listeners = server.config.listen.iter().copied().map(|address| {
        Box::pin(async move {
            let listener = take_over(server, address).await;
            if unbound.fetch_sub(1, Ordering::Relaxed) == 1 {
                server.update(|state| state.has_taken_over = true).await;
            }
            tracing::info!("listening on {address}");
            accept(server, &listener, slots).await
        })
    });
    select_all(listeners).await.0
}

async fn has_moved(server: &Server) -> bool {
    let state = server.state();
    let backend = match state.route() {
        Route::To(side) => side,
        Route::Paused | Route::Unregistered => Side::Old,
    };
    owns_addresses(&state) || server.dial(backend).await.is_ok()
}

/// Returns true if the proxy may listen while its backend is down.
fn owns_addresses(state: &State) -> bool {
    match state.route() {
        Route::Paused => state.has_taken_over || state.directive.source() == Side::New,
        Route::To(Side::New) => !has_ended(state),
        Route::To(Side::Old) | Route::Unregistered => state.has_taken_over && !has_ended(state),
    }
}

fn has_ended(state: &State) -> bool {
    state.directive.phase() == Phase::Ended || state.directive.forced_rollback() == ForcedRollback::Committed
}

async fn take_over(server: &Arc<Server>, address: SocketAddr) -> TcpListener {
    loop {
        match try_listen(server, address).await {
            Ok(Some(listener)) => return listener,
            Ok(None) => {}
            Err(error) => {
                server.warn(&format!("cannot listen on {address}: {error}; remove this address from etcd's --listen-client-urls, or correct --listen"));
                if error.kind() == io::ErrorKind::AddrInUse {
                    // etcd may have been moved back, and must keep the port across its next restart.
                    server.update(|state| state.has_taken_over = false).await;
                }
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn try_listen(server: &Server, address: SocketAddr) -> io::Result<Option<TcpListener>> {
    let bind = || quorate_connections::bind(address, &server.config.listen, |_| Ok(()));
    if !owns_addresses(&server.state()) {
        // An etcd that has both ports opens and closes them one after the other. The public port must therefore be
        // free both before and after a period in which the private one is open.
        drop(bind()?);
        for _ in 0..2 {
            if !has_moved(server).await {
                return Ok(None);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
    let socket = bind()?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into()).map(Some)
}

async fn accept(server: &Arc<Server>, listener: &TcpListener, slots: &Slots) -> ! {
    let mut connections = JoinSet::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                // Without free descriptors, the connection stays in the backlog, and an immediate retry would spin.
                server.warn(&format!("cannot accept a connection: {error}"));
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}

        let (slot, capacity) = match Arc::clone(&slots.general).try_acquire_owned() {
            Ok(slot) => (Ok(slot), Capacity::Available),
            Err(_) => {
                server.warn("refusing new clients, because too many are connected; raise the open file limit (ulimit -n)");
                (
                    Arc::clone(&slots.reserved).acquire_owned().await,
                    Capacity::ControlOnly,
                )
            }
        };
        let server = Arc::clone(server);
        connections.spawn(async move {
            connection::serve(&server, stream, capacity).await;
            drop(slot);
        });
    }
}

const ETCD_START_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// All clients reconnect at once after a fence. The kernel lowers this to its own limit.
const BACKLOG: i32 = 65_535;
