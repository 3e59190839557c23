//! `quorate dashboard`: serves the dashboard's page on loopback, and makes its calls as `quorate ctl` would.
//!
//! - `guard` lets only the user in who has started it. No certificate, password or token reaches the browser.
//! - `relay` passes the calls to one endpoint at a time, which fetches the reports of the other members.
//! - `commands` writes the flags with which the commands on the page reach the same cluster.

mod commands;
mod guard;
mod relay;

use quorate_operations::terminal::output;

use crate::connection::Client;
use crate::failure::Failure;
use crate::flags::Global;
use crate::reports;
use anyhow::{anyhow, ensure};
use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use guard::Guard;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use relay::Relay;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::body::Body;

/// The arguments of `quorate dashboard`.
#[derive(Args)]
#[command(
    after_help = "Examples:\n  quorate dashboard\n  quorate dashboard --endpoints 10.0.0.1:2379 --cacert ca.crt --cert admin.crt --key admin.key\n\nThis command reads the same environment variables as `quorate ctl`, such as ETCDCTL_ENDPOINTS for --endpoints.",
    mut_args = hide_if_idle
)]
pub struct Options {
    /// Loopback address to serve the dashboard on; port 0 selects a free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Disable all dashboard actions that modify the cluster
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    global: Global,
}

/// Hides those flags of `quorate ctl` that have no effect here.
fn hide_if_idle(arg: clap::Arg) -> clap::Arg {
    let idle = ["write_out", "hex", "max_request_bytes", "max_recv_bytes"];
    let is_idle = idle.contains(&arg.get_id().as_str());
    arg.hide(is_idle)
}

/// Serves the page until the process is ended.
///
/// # Errors
///
/// If the address cannot be used, or no endpoint answers at the start.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let Options {
        listen,
        read_only,
        mut global,
    } = options;
    ensure!(
        listen.ip().is_loopback(),
        "{listen} is not a loopback address; the dashboard accesses the cluster with your credentials, so \
         listen on 127.0.0.1 and use an SSH tunnel (`ssh -L`) for remote access"
    );
    let listener = TcpListener::bind(listen).await;
    let listener = listener.map_err(|error| {
        anyhow!("cannot listen on {listen}: {error}; choose another address with --listen")
    })?;
    let client = connect(&mut global)
        .await
        .map_err(|failure| anyhow!("{failure}"))?;
    let guard = Guard::new()?;
    output::print(&format!(
        "The dashboard is at http://{}{}\nKeep this URL secret: it grants access to the cluster with your permissions. Press Ctrl-C to stop.\n",
        listener.local_addr()?,
        guard.root()
    ))?;
    let relay = Relay::new(client, read_only, commands::of_process(&global));
    serve(&listener, &guard, &relay).await
}

async fn connect(flags: &mut Global) -> Result<Client, Failure> {
    flags.discover().await?;
    let client = Client::new(flags)?.keeping_token();
    match reports::fetch(&client, None, "hello", json!({})).await {
        Ok(_) => Ok(client),
        Err(failure) if failure.message() == crate::failure::DEADLINE => Err(Failure::error(format!(
            "no Quorate member responded at {}; check that the cluster is running and that --endpoints is \
             correct",
            client.endpoints().join(", ")
        ))),
        Err(failure) => Err(failure),
    }
}

async fn serve(listener: &TcpListener, guard: &Guard, relay: &Relay) -> ! {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let service = service_fn(|request| async { Ok::<_, !>(confine(answer(guard, relay, request).await)) });
                    let mut builder = http1::Builder::new();
                    builder.timer(TokioTimer::new()).header_read_timeout(IDLE).max_buf_size(MAX_HEAD_BYTES);
                    connections.push(builder.serve_connection(TokioIo::new(stream), service));
                }
                // The process is out of files until idle connections time out.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            },
            Some(_) = connections.next() => {}
        }
    }
}

async fn answer(guard: &Guard, relay: &Relay, request: Request<Incoming>) -> Response<Body> {
    let Some(path) = guard.admit(&request).map(str::to_owned) else {
        return text(
            StatusCode::FORBIDDEN,
            PLAIN,
            "Access denied. Open the full URL printed by `quorate dashboard`.\n",
        );
    };
    if let Some(name) = path.strip_prefix("api/") {
        return relay.answer(name, request).await;
    }
    match (request.method(), quorate_dashboard::find(&path)) {
        (&Method::GET | &Method::HEAD, Some((kind, file))) => text(StatusCode::OK, kind, file),
        (_, Some(_)) => text(
            StatusCode::METHOD_NOT_ALLOWED,
            PLAIN,
            "Method not allowed. Use GET.\n",
        ),
        (_, None) => text(StatusCode::NOT_FOUND, PLAIN, "File not found.\n"),
    }
}

fn text(status: StatusCode, kind: &'static str, body: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Adds the headers that confine the page in the browser.
fn confine(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, quorate_dashboard::POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
        // The address is the secret.
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

const PLAIN: &str = "text/plain; charset=utf-8";
const IDLE: Duration = Duration::from_secs(30);
const MAX_HEAD_BYTES: usize = 64 << 10;
