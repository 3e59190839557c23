//! Asking the other members for copies of damaged records.
//!
//! The members are asked one after the other. Those that cannot be reached are tried again for a while: after a
//! power failure all members start at about the same time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_raft::NodeId;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::connection::{Connection, ConnectionError};
use super::{TransportContext, listed};
use crate::codec::{Fetch, StreamKind};
use crate::segments::Wanted;
use crate::threads::Fetcher;

/// Records that a thread waits for.
pub(super) struct Request {
    wanted: Wanted,
    answer: std::sync::mpsc::Sender<Wanted>,
}

/// The blocking end. It returns at once if the transport has ended.
pub(super) fn fetcher(requests: mpsc::UnboundedSender<Request>) -> Fetcher {
    Box::new(move |wanted| {
        let (answer, answered) = std::sync::mpsc::channel();
        if requests
            .send(Request {
                wanted: wanted.clone(),
                answer,
            })
            .is_ok()
            && let Ok(found) = answered.recv_timeout(PATIENCE + FOR_ONE)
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
            let _ = timeout(PATIENCE, search(&shared, &connections, &mut wanted)).await;
            let _ = answer.send(wanted);
        });
    }
}

async fn search(shared: &TransportContext, connections: &Semaphore, wanted: &mut Wanted) {
    let (began, mut pause) = (Instant::now(), FIRST_PAUSE);
    loop {
        let (roster, mut all_answered) = (shared.roster(), true);
        for (peer, contact) in roster.contacts() {
            let _permit = connections.acquire().await;
            match timeout(FOR_ONE, ask(shared, *peer, &contact.address, wanted)).await {
                Ok(Ok(copies)) if wanted.add(&copies) => return,
                Ok(Ok(_)) => {}
                Ok(Err(_)) | Err(_) => all_answered = false,
            }
        }
        if roster.contacts().is_empty() || all_answered && began.elapsed() >= FOR_LAGGING {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(FOR_LAGGING);
    }
}

async fn ask(
    shared: &TransportContext,
    peer: NodeId,
    address: &str,
    wanted: &Wanted,
) -> Result<Vec<Bytes>, ConnectionError> {
    let mut connection = Connection::dial(shared, peer, address, StreamKind::Bulk).await?;
    match connection.has_lists() {
        true => listed::ask(&mut connection, Fetch::Copies(wanted.missing())).await,
        false => Ok(Vec::new()),
    }
}

/// The time for all members together, and for one.
const PATIENCE: Duration = Duration::from_secs(10);
const FOR_ONE: Duration = Duration::from_secs(3);
/// The time in which a member that lacks a record may still apply it.
const FOR_LAGGING: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_CONNECTIONS: usize = 4;
