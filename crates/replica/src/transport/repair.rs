//! Carries the requests of a [`Search`] for copies of damaged records.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_node::codec::{Fetch, Frame};
use quorate_node::transfer::{Answer, Goal, Next, Search};
use quorate_node::tuning::{COPY_SILENCE, COPY_TIMEOUT};
use quorate_raft::NodeId;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::connection::ConnectionError;
use super::{TransportContext, bulk};
use crate::machine::segments::Wanted;
use crate::threads::Fetcher;

/// Records that a thread waits for.
pub(super) struct Request {
    wanted: Wanted,
    answer: std::sync::mpsc::Sender<Wanted>,
}

/// Returns the blocking function that fetches records. That function returns at once if the transport has ended.
pub(super) fn fetcher(requests: mpsc::UnboundedSender<Request>) -> Fetcher {
    Box::new(move |wanted| {
        let (answer, answered) = std::sync::mpsc::channel();
        if requests
            .send(Request {
                wanted: wanted.clone(),
                answer,
            })
            .is_ok()
            && let Ok(found) = answered.recv_timeout(COPY_TIMEOUT + COPY_SILENCE)
        {
            *wanted = found;
        }
    })
}

pub(super) async fn serve(shared: Arc<TransportContext>, mut requests: mpsc::UnboundedReceiver<Request>) {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Some(Request { mut wanted, answer }) = requests.recv().await {
        let (shared, connections) = (Arc::clone(&shared), Arc::clone(&connections));
        tokio::spawn(async move {
            // The copies that came in time are returned in any case, unless the caller has given up.
            let _ = timeout(COPY_TIMEOUT, search(&shared, &connections, &mut wanted)).await;
            let _ = answer.send(wanted);
        });
    }
}

async fn search(shared: &TransportContext, connections: &Semaphore, wanted: &mut Wanted) {
    let (began, mut search) = (Instant::now(), Search::new(Goal::Copies));
    loop {
        match search.next(began.elapsed(), shared.roster().kinds()) {
            Next::Ask(peer) => {
                let _permit = connections.acquire().await;
                search.on_answer(match ask(shared, peer, wanted).await {
                    Ok(copies) if wanted.add(&copies) => Answer::Sent,
                    Ok(_) => Answer::Lacks,
                    Err(_) => Answer::Silent,
                });
            }
            Next::Wait(pause) => tokio::time::sleep(pause).await,
            Next::End(_) => return,
        }
    }
}

async fn ask(
    shared: &TransportContext,
    peer: NodeId,
    wanted: &Wanted,
) -> Result<Vec<Bytes>, ConnectionError> {
    let mut connection = timeout(COPY_SILENCE, bulk::dial(shared, peer)).await??;
    connection
        .write(&Frame::Fetch(Fetch::Copies(wanted.missing())))
        .await?;
    match connection.read_patiently(COPY_SILENCE).await? {
        Frame::Fetched(copies) => Ok(copies),
        other => Err(ConnectionError::Unexpected(other.name())),
    }
}

const MAX_CONNECTIONS: usize = 4;
