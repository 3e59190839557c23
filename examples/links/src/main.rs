//! Short links, kept on three machines.
//!
//! ```text
//! links 1 127.0.0.1:8001 data-1     links 2 127.0.0.1:8002 data-2     links 3 127.0.0.1:8003 data-3
//!
//! curl -X PUT 127.0.0.1:8001/raft -d https://raft.github.io     any process takes it
//! curl -i 127.0.0.1:8002/raft                                   any process answers it
//! curl -i 127.0.0.1:8003/health                                 200 while a majority is there
//! ```
//!
//! Any one of the three may be stopped or killed, and started again.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Redirect;
use axum::routing::get;
use quorate::{Config, ReplicaOf, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// The replicated state: each name with its address.
#[derive(Default, Serialize, Deserialize)]
struct Links(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
struct Link {
    name: String,
    url: String,
}

impl StateMachine for Links {
    type Command = Link;
    /// True if the link is there; false if the name had another address already. The same link may be put twice, so a
    /// client that had no answer can try again.
    type Response = bool;
    type Query = String;
    type Answer = Option<String>;

    fn apply(&mut self, link: Link) -> bool {
        *self.0.entry(link.name).or_insert_with(|| link.url.clone()) == link.url
    }

    fn query(&self, name: String) -> Option<String> {
        self.0.get(&name).cloned()
    }
}

type Node = State<ReplicaOf<Links>>;

async fn put(State(node): Node, Path(name): Path<String>, url: String) -> (StatusCode, String) {
    match node.propose(Link { name, url }).await {
        Ok(true) => (StatusCode::CREATED, String::new()),
        Ok(false) => (StatusCode::CONFLICT, "this name is taken\n".to_owned()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

async fn follow(State(node): Node, Path(name): Path<String>) -> Result<Redirect, (StatusCode, String)> {
    match node.read(name).await {
        Ok(Some(url)) => Ok(Redirect::temporary(&url)),
        Ok(None) => Err((StatusCode::NOT_FOUND, "no such link\n".to_owned())),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))),
    }
}

/// Healthy means that a read is answered, which takes a majority, and that nothing keeps writes from going on.
async fn health(State(node): Node) -> (StatusCode, String) {
    let read = tokio::time::timeout(Duration::from_secs(1), node.read(String::new())).await;
    let verdict = node.health();
    match read {
        _ if !verdict.serves() => (StatusCode::SERVICE_UNAVAILABLE, format!("{verdict}\n")),
        Ok(Ok(_)) => (StatusCode::OK, "ok\n".to_owned()),
        Ok(Err(error)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "no majority answers\n".to_owned()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [id, address, data_dir] = &words[..] else {
        return Err("usage: links ID ADDRESS DATA_DIR, where ID is 1, 2 or 3".into());
    };
    let peers = [(1, "127.0.0.1:7101"), (2, "127.0.0.1:7102"), (3, "127.0.0.1:7103")];
    let node = Config::new(id.parse()?).peers(peers).data_dir(data_dir).start::<Links>()?;

    let app = Router::new()
        .route("/health", get(health))
        .route("/{name}", get(follow).put(put))
        .with_state(node.clone());
    let listener = TcpListener::bind(address).await?;
    let stopping = node.clone();
    let stop = async move {
        tokio::select! {
            () = quorate::termination() => {}
            reason = stopping.closed() => eprintln!("the node has stopped: {reason}"),
        }
    };
    // Requests that are under way are answered first; then another node leads at once, instead of after a timeout.
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;
    node.shutdown().await;
    Ok(())
}
