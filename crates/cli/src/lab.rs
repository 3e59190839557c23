//! `quorate lab`: serves the laboratory's page, or writes it into a folder. The cluster runs in the browser.

use anyhow::{Context, ensure};
use clap::Args;
use http_body_util::Full;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_lab::page;
use quorate_operations::terminal::output;
use std::fs;
use std::future::ready;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpListener;

/// The arguments of `quorate lab`.
#[derive(Args)]
#[command(after_help = "Examples:\n  quorate lab\n  quorate lab --export site/lab")]
pub(crate) struct Options {
    /// Address to serve the page on; port 0 selects a free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:2378")]
    listen: SocketAddr,
    /// Export the laboratory to this directory as a static website, then exit
    #[arg(long, value_name = "DIR", conflicts_with = "listen")]
    export: Option<PathBuf>,
}

/// Runs the command.
///
/// # Errors
///
/// If the address or the folder cannot be used.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    match options.export {
        Some(folder) => export(&folder),
        None => serve(options.listen).await,
    }
}

fn export(folder: &Path) -> anyhow::Result<()> {
    let shown = folder.display();
    let is_earlier_export = folder.join("lab.wasm.gz").exists();
    for file in page::FILES {
        ensure!(
            is_earlier_export || !folder.join(file.name).exists(),
            "exporting to {shown} would overwrite the unrelated file {}; choose an empty or new directory",
            file.name
        );
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create directory {shown}"))?;
    for file in page::FILES {
        let path = folder.join(file.name);
        fs::write(&path, file.bytes).with_context(|| format!("cannot write {}", path.display()))?;
    }
    output::print(&format!(
        "Exported the laboratory to {shown}. Serve this directory with any static web server.\n"
    ))
}

async fn serve(address: SocketAddr) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.map_err(|error| {
        anyhow::anyhow!("cannot listen on {address}: {error}; choose another address with --listen")
    })?;
    output::print(&format!(
        "Serving the laboratory at http://{}/\nPress Ctrl-C to stop.\n",
        listener.local_addr()?
    ))?;
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // The process is out of files until idle connections time out.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let service = service_fn(|request| ready(respond(request.method(), request.uri().path())));
        tokio::spawn(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service),
        );
    }
}

fn respond(method: &Method, path: &str) -> hyper::http::Result<Response<Full<&'static [u8]>>> {
    let name = path
        .strip_prefix('/')
        .filter(|name| !name.is_empty())
        .unwrap_or("index.html");
    let (status, media_type, body) = match (method, page::file(name)) {
        (&Method::GET | &Method::HEAD, Some(file)) => (StatusCode::OK, file.media_type, file.bytes),
        (_, Some(_)) => (
            StatusCode::METHOD_NOT_ALLOWED,
            "text/plain",
            &b"Method not allowed. Use GET.\n"[..],
        ),
        (_, None) => (
            StatusCode::NOT_FOUND,
            "text/plain",
            &b"File not found. The laboratory is at /.\n"[..],
        ),
    };
    Response::builder()
        .status(status)
        .header(ALLOW, "GET, HEAD")
        .header(CACHE_CONTROL, "no-cache")
        .header(CONTENT_TYPE, media_type)
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .body(Full::new(body))
}
