//! Lets the replicator of `follow` read password hashes through [`Program::password_hashes`].
//!
//! A `Program` need not be `'static`, so a [`SnapshotStore`] cannot call it directly, and sends it requests instead.

use crate::Program;
use futures::future::LocalBoxFuture;
use quorate_etcd_api::etcdserverpb::SnapshotResponse;
use quorate_replicator::SnapshotStore;
use std::io;
use std::rc::Rc;
use tokio::select;
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;

/// Runs `work` with a store for snapshots.
pub(super) async fn with_snapshots<P: Program, T>(work: impl AsyncFnOnce(Rc<dyn SnapshotStore>) -> T) -> T {
    let (sender, mut requests) = mpsc::channel(1);
    let store: Rc<dyn SnapshotStore> = Rc::new(Requests(sender));
    let serve = async {
        while let Some(Request { stream, mut reply }) = requests.recv().await {
            select! {
                hashes = P::password_hashes(stream) => drop(reply.send(hashes)),
                () = reply.closed() => {}
            }
        }
    };
    select! {
        outcome = work(Rc::clone(&store)) => outcome,
        () = serve => unreachable!("the store keeps the channel open"),
    }
}

struct Requests(mpsc::Sender<Request>);

struct Request {
    stream: Streaming<SnapshotResponse>,
    reply: oneshot::Sender<anyhow::Result<Vec<(String, String)>>>,
}

impl SnapshotStore for Requests {
    fn password_hashes(
        &self,
        stream: Streaming<SnapshotResponse>,
    ) -> LocalBoxFuture<'_, io::Result<Vec<(String, String)>>> {
        Box::pin(async {
            let (reply, response) = oneshot::channel();
            // If this fails, `reply` is dropped, and the next line reports that.
            let _ = self.0.send(Request { stream, reply }).await;
            let hashes = response.await.map_err(io::Error::other)?;
            hashes.map_err(|error| io::Error::other(format!("{error:#}")))
        })
    }
}
