//! Carries the requests of a [`Search`] for a snapshot: for a node that cannot start from its own, or whose machine
//! cannot go on.
//!
//! A node that has not started admits no peer and sends no message of Raft meanwhile. It answers inquiries, because
//! the members that it asks call it back.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_node::admission::Admission;
use quorate_node::codec::{Fetch, Frame};
use quorate_node::founding::Founding;
use quorate_node::timeouts::SLOW_PEER;
use quorate_node::transfer::{Answer, Goal, Next, Outcome, Receiver, Search};
use quorate_raft::{EntryId, Envelope, Index, NodeId, SnapshotSent};
use quorate_wal::Disk;
use tokio::sync::mpsc;

use super::connection::ConnectionError;
use super::off_loop::block_on;
use super::{Deliver, PeerListener, Transport, TransportContext, TransportParts, bulk};
use crate::config::Config;
use crate::error::{StartError, Stopped};
use crate::storage::SnapshotRepair;

/// Asks the other members until one has sent a snapshot, or the timeout ends. Blocks meanwhile.
pub(crate) fn fetch(
    config: &Config,
    listener: &PeerListener,
    disk: &Arc<dyn Disk>,
    repair: &SnapshotRepair,
) -> Result<(), StartError> {
    let directory = config.data_dir.display().to_string();
    let mut admission = Admission::open(disk, &directory, repair.identity, &repair.progress)?;
    admission.founding = Founding::open(disk.as_ref())?;
    let parts = TransportParts {
        identity: repair.identity,
        members: Arc::clone(&repair.members),
        snapshots: repair.snapshots.clone(),
        admission,
        disk: Arc::clone(disk),
        receiver: Receiver::new(repair.identity.node, repair.snapshots.clone())
            .with_progress(repair.progress.clone()),
        progress: repair.progress.clone(),
    };
    let listeners: io::Result<_> = listener.listeners.iter().map(TcpListener::try_clone).collect();
    let listener = PeerListener {
        listeners: listeners.map_err(StartError::System)?,
        security: listener.security.clone(),
    };
    let failure = Arc::new(Failure::default());
    // It offers no snapshots, so it needs no number to tell them apart.
    let (mut transport, _) = Transport::new(config, 0, listener, parts, failure.clone())?;
    transport.shared.is_repairing.store(true, Ordering::Relaxed);
    let fetched = block_on(async {
        transport.accept()?;
        search(&transport.shared, repair.least, &failure).await
    });
    fetched.flatten().map_err(StartError::System)
}

async fn search(shared: &TransportContext, least: Index, failure: &Failure) -> io::Result<()> {
    let timeout = shared.timeout * TIMEOUT;
    let began = Instant::now();
    let mut search = Search::new(Goal::Start { timeout });
    let mut errors = BTreeMap::new();
    check_own_start(shared).await?;
    loop {
        match search.next(began.elapsed(), shared.roster().kinds()) {
            Next::Ask(peer) => {
                if let Err(error) = ask(shared, &mut search, peer, least).await {
                    if let Some(reason) = error.says_outdated() {
                        shared.retire(&shared.describe(peer), reason);
                    }
                    if let Some(why) = failure.0.lock().take() {
                        return Err(io::Error::other(why));
                    }
                    errors.insert(peer, error);
                }
            }
            Next::Wait(pause) => {
                tokio::time::sleep(pause).await;
                check_own_start(shared).await?;
            }
            Next::End(Outcome::Found) => return Ok(()),
            Next::End(Outcome::NotFound | Outcome::Alone) => break,
        }
    }
    for (peer, error) in errors {
        tracing::warn!(peer = %shared.describe(peer), %error, "failed to fetch snapshot from peer");
    }
    // The next start keeps the records that have arrived.
    let abandoned = shared.receiver.with(|receiver| receiver.abandon()).await;
    abandoned.map_err(io::Error::other)?.map_err(io::Error::other)
}

/// Lets every member check whether this node's log has lost its end, before a fetched snapshot hides that. Only a
/// leader remembers the entries that this node has acknowledged, and another member may be the first to answer.
async fn check_own_start(shared: &TransportContext) -> io::Result<()> {
    for peer in shared.roster().contacts().keys() {
        if let Err(error) = bulk::dial(shared, *peer).await
            && let Some(reason) = error.says_outdated()
        {
            shared.retire(&shared.describe(*peer), reason);
            return Err(io::Error::other(error));
        }
    }
    Ok(())
}

/// Asks one member, and tells the search its answer.
async fn ask(
    shared: &TransportContext,
    search: &mut Search,
    peer: NodeId,
    least: Index,
) -> Result<(), ConnectionError> {
    let received = receive(shared, peer, least).await;
    search.on_answer(match received {
        Ok(()) => Answer::Sent,
        Err(_) => Answer::Silent,
    });
    received
}

async fn receive(shared: &TransportContext, peer: NodeId, least: Index) -> Result<(), ConnectionError> {
    let mut connection = bulk::dial(shared, peer).await?;
    connection.write(&Frame::Fetch(Fetch::Snapshot { least })).await?;
    let offer = connection.read_patiently(SLOW_PEER).await?;
    bulk::take(shared, &mut connection, shared.stream(peer, Some(least)), offer).await?;
    // The snapshot is durable, whether or not its sender hears of that.
    let _ = connection.write(&Frame::SnapshotDone).await;
    Ok(())
}

/// Fetches snapshots for the machine of a running node, for as long as that runs.
pub(super) fn serve(shared: Arc<TransportContext>) -> impl Future<Output = ()> {
    let (requests, mut requested) = mpsc::unbounded_channel();
    shared.snapshots.set_fetcher(Box::new(move |least| {
        let (answer, answered) = std::sync::mpsc::channel();
        // Both fail if the transport has ended.
        requests.send((least, answer)).is_ok() && answered.recv().unwrap_or(false)
    }));
    async move {
        while let Some((least, answer)) = requested.recv().await {
            // The machine waits for this answer, unless the node is ending.
            let _ = answer.send(rescue(&shared, least).await);
        }
    }
}

/// Searches for a snapshot once. Returns false if none can ever come.
async fn rescue(shared: &TransportContext, least: Index) -> bool {
    let (began, mut search) = (Instant::now(), Search::new(Goal::Rescue));
    // A member whose state differs has logged that itself.
    let is_damaged = shared
        .snapshots
        .records()
        .is_some_and(|it| it.store().misses() > 0);
    let is_due = |peer, what: String| shared.complaints.is_due((peer, what), Instant::now());
    loop {
        let peer = match search.next(began.elapsed(), shared.roster().kinds()) {
            Next::Ask(peer) => peer,
            Next::Wait(pause) => {
                tokio::time::sleep(pause).await;
                continue;
            }
            Next::End(outcome) => return outcome != Outcome::Alone,
        };
        if is_damaged && is_due(None, format!("rescue {least}")) {
            tracing::warn!(
                "cannot apply log entry {least} because a local record is corrupt and no peer has \
                 supplied a copy; pausing the state machine until a snapshot is fetched from a peer"
            );
        }
        match ask(shared, &mut search, peer, least).await {
            Ok(()) if !is_damaged => {
                tracing::info!(peer = %shared.describe(peer), "fetched snapshot from peer")
            }
            Ok(()) => {
                tracing::warn!(
                    peer = %shared.describe(peer),
                    "repaired corrupt record with a snapshot from a peer; check the local disk"
                );
            }
            Err(error) if is_due(Some(peer), format!("rescue: {error}")) => {
                tracing::info!(
                    peer = %shared.describe(peer),
                    %error,
                    "failed to fetch snapshot from peer; will retry"
                );
            }
            Err(_) => {}
        }
    }
}

/// Stands in for the node, which does not run yet. It only keeps the reason to give up.
#[derive(Default)]
struct Failure(Mutex<Option<String>>);

impl Deliver for Failure {
    fn receive(&self, envelopes: &mut Vec<Envelope>) -> usize {
        envelopes.drain(..).count()
    }
    fn snapshot_sent(&self, _: SnapshotSent) {}
    fn snapshot_damaged(&self, _: EntryId) {}
    fn snapshot_wanted(&self) {}
    fn peer_gone(&self, _: NodeId) {}
    fn peer_busy(&self, _: NodeId) {}
    fn leave(&self, why: Stopped) {
        self.fail(&why);
    }
    fn fail(&self, why: &dyn Display) {
        self.0.lock().get_or_insert_with(|| why.to_string());
    }
}

/// The time for which a starting node asks for a snapshot, in multiples of the transport's timeout: ten election
/// timeouts. A transfer that has begun may take longer.
const TIMEOUT: u32 = 5;
