//! Serves one connection, which is either a client or a control request.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_migration::Side;
use tokio::io::{AsyncWriteExt, BufReader, copy, copy_buf, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::control::wire::{PREAMBLE, REJECTION, Request, Response, Session};
use crate::control::{Error, INSPECTION_TIMEOUT, Key, Report, TIMEOUT};
use crate::gate::Pass;
use crate::server::Server;
use crate::socket;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capacity {
    Available,
    ControlOnly,
}

pub(crate) async fn serve(server: &Arc<Server>, stream: TcpStream, capacity: Capacity) {
    if socket::configure(&stream).is_err() {
        return;
    }
    let mut first = [0];
    match timeout(TIMEOUT, stream.peek(&mut first)).await {
        Ok(Ok(0) | Err(_)) => {}
        Ok(Ok(_)) if PREAMBLE.starts_with(&first) => {
            if let Err(error) = serve_control(server, stream).await {
                tracing::debug!(%error, "a control request failed");
            }
        }
        // A silent connection may belong to a client's pool, so the backend decides how long it stays open.
        Ok(Ok(_)) | Err(_) if capacity == Capacity::Available => serve_client(server, stream).await,
        Ok(Ok(_)) | Err(_) => {}
    }
}

async fn serve_client(server: &Server, client: TcpStream) {
    while let Ok(Some((side, mut pass))) = timeout(MAX_PAUSE, server.gate.admit_client()).await {
        match pass.run(server.dial(side)).await {
            Some(Ok(backend)) => return forward(server, client, backend, side, pass).await,
            Some(Err(error)) => return server.warn(&error.to_string()),
            // Nothing was forwarded yet, so the client can take the next route.
            None => {}
        }
    }
}

async fn serve_control(server: &Arc<Server>, mut caller: TcpStream) -> Result<(), Error> {
    let key = server.state().key;
    let (session, request) = bounded(authenticate(&mut caller, &key)).await??;
    let response = match request {
        Request::Report(()) => report(server, &key)?,
        Request::Push(directive) => {
            bounded(server.adopt(&key, directive)).await?;
            report(server, &key)?
        }
        Request::Inspect(()) => {
            let inspection = timeout(INSPECTION_TIMEOUT, server.inspect()).await;
            Response::Inspection(inspection.map_err(|_| Error::TimedOut)?)
        }
        Request::ReadOld(()) => return serve_unfenced(&session, caller, server.dial(Side::Old).await).await,
        Request::ProbeNew(index) => {
            return serve_unfenced(&session, caller, server.dial_new(index as usize).await).await;
        }
        Request::WriteOld(epoch) => match server.gate.admit_writer(epoch) {
            Some(pass) if server.state().key == key => {
                return serve_writer(server, &session, caller, pass).await;
            }
            Some(_) | None => Response::WriterRefused(()),
        },
    };
    bounded(session.send_response(&mut caller, response)).await?
}

async fn authenticate(caller: &mut TcpStream, key: &Key) -> Result<(Session, Request), Error> {
    let session = Session::accept(caller, key).await?;
    let request = session.receive_request(caller).await;
    if matches!(request, Err(Error::WrongKey)) {
        caller.write_all(REJECTION).await?;
    }
    Ok((session, request?))
}

fn report(server: &Server, key: &Key) -> Result<Response, Error> {
    let state = server.state();
    // The proxy may have been paired again since the handshake.
    if state.key != *key {
        return Err(Error::WrongKey);
    }
    Ok(Response::Report(Report {
        name: state.identity.name,
        address: state.identity.address,
        directive: state.directive,
        renewer: server.renewer().into(),
        has_serving_endpoint: server.has_serving_endpoint(),
    }))
}

async fn serve_writer(
    server: &Server,
    session: &Session,
    mut caller: TcpStream,
    mut pass: Pass,
) -> Result<(), Error> {
    let opening = async { confirm_tunnel(session, &mut caller, server.dial(Side::Old).await).await };
    let backend = pass.run(opening).await.ok_or(Error::WriterRefused)??;
    forward(server, caller, backend, Side::Old, pass).await;
    Ok(())
}

async fn serve_unfenced(
    session: &Session,
    mut caller: TcpStream,
    backend: io::Result<TcpStream>,
) -> Result<(), Error> {
    let mut backend = confirm_tunnel(session, &mut caller, backend).await?;
    relay(&mut caller, &mut backend).await;
    Ok(())
}

async fn confirm_tunnel(
    session: &Session,
    caller: &mut TcpStream,
    backend: io::Result<TcpStream>,
) -> Result<TcpStream, Error> {
    let response = match &backend {
        Ok(_) => Response::Connected(()),
        Err(error) => Response::Failed(error.to_string()),
    };
    bounded(session.send_response(caller, response)).await??;
    Ok(backend?)
}

/// Keeps a silent caller or a hanging disk from accumulating connections.
async fn bounded<T>(work: impl Future<Output = T>) -> Result<T, Error> {
    timeout(TIMEOUT, work).await.map_err(|_| Error::TimedOut)
}

/// Relays until the connection ends or is fenced. Holding the pass until the end delays the fence's confirmation.
async fn forward(server: &Server, mut client: TcpStream, mut backend: TcpStream, side: Side, mut pass: Pass) {
    match pass.run(relay(&mut client, &mut backend)).await {
        Some(()) => drop(client),
        None => socket::reset(client),
    }
    // Quorate fences itself through its log. etcd cannot, but once it has closed its side, it reads no further request.
    if side == Side::Old {
        let _ = backend.shutdown().await;
        if timeout(CLOSE_TIMEOUT, copy(&mut backend, &mut sink()))
            .await
            .is_err()
        {
            server.warn(
                "etcd did not close a connection in time, and may still apply its unacknowledged requests",
            );
        }
    }
    socket::reset(backend);
}

/// Copies in both directions until the backend has closed its side, or the client no longer receives.
async fn relay(client: &mut TcpStream, backend: &mut TcpStream) {
    let (from_client, mut to_client) = client.split();
    let (from_backend, mut to_backend) = backend.split();
    let requests = async {
        let _ = copy_buf(
            &mut BufReader::with_capacity(BUFFER_BYTES, from_client),
            &mut to_backend,
        )
        .await;
        // A client that has closed only its sending side still expects the responses.
        let _ = to_backend.shutdown().await;
        pending().await
    };
    let mut responses = BufReader::with_capacity(BUFFER_BYTES, from_backend);
    tokio::select! {
        () = requests => {}
        _ = copy_buf(&mut responses, &mut to_client) => {}
    }
}

/// A paused connection is closed after this time, because its client has most likely timed out and opened another one.
const MAX_PAUSE: Duration = Duration::from_secs(60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 32 << 10;
