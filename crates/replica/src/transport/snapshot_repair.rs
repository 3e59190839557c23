//! Fetching a snapshot for a node that cannot start from its own. [`SnapshotRepair`] decides; here are the connections.
//!
//! The node accepts no connection and sends no message of Raft meanwhile. Any member with data can answer, so the
//! repair needs no leader.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_raft::{EntryId, Envelope, Index, MemberKind, Message, NodeId, SnapshotSent};
use quorate_wal::Disk;

use super::bulk::{self, ANSWER, blocking, refusal};
use super::connection::{Connection, ConnectionError};
use super::{Deliver, Memory, PeerListener, Transport, TransportContext, listed};
use crate::codec::frame::SnapshotOffer;
use crate::codec::{Fetch, Frame, Refusal, StreamKind};
use crate::config::{Config, FIRST_GROUP};
use crate::error::StartError;
use crate::storage::{KnownPeers, PeerStarts, SnapshotRepair};

/// Asks the other members until one has sent a snapshot, or patience ends. Blocks meanwhile.
pub(crate) fn fetch(
    config: &Config,
    listener: &PeerListener,
    disk: &Arc<dyn Disk>,
    repair: &SnapshotRepair,
) -> Result<(), StartError> {
    let directory = config.data_dir.display().to_string();
    let memory = Memory {
        known: KnownPeers::open(Arc::clone(disk), &directory)?,
        starts: PeerStarts::open(Arc::clone(disk), &directory)?,
        progress: repair.progress.clone(),
    };
    let listener = PeerListener {
        listeners: vec![listener.listeners[0].try_clone().map_err(StartError::System)?],
        security: listener.security.clone(),
    };
    let (storage, members) = ((repair.snapshots.clone(), memory), Arc::clone(&repair.members));
    let failure = Arc::new(Failure::default());
    // It offers no snapshots, so it needs no number to tell them apart.
    let (transport, _) = Transport::new(
        config,
        repair.identity,
        0,
        listener,
        storage,
        members,
        failure.clone(),
    )?;
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(search(&transport.shared, repair.least, &failure))
    };
    // The caller may be in a runtime, where no other one can be run.
    let fetched = std::thread::scope(|scope| scope.spawn(run).join());
    fetched
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        .map_err(StartError::System)
}

async fn search(shared: &TransportContext, least: Index, failure: &Failure) -> io::Result<()> {
    let (roster, deadline) = (shared.roster(), Instant::now() + shared.patience * PATIENCE);
    let mut peers = roster.contacts().clone();
    peers.retain(|peer, _| roster.configuration().kind(*peer) == MemberKind::Full);
    loop {
        let is_last = peers.is_empty() || Instant::now() >= deadline;
        check_own_start(shared).await?;
        for (peer, contact) in &peers {
            let Err(error) = ask(shared, *peer, &contact.address, least).await else {
                return Ok(());
            };
            if let Some(reason) = error.says_outdated() {
                shared.retire(&shared.describe(*peer), reason);
            }
            if let Some(why) = failure.0.lock().take() {
                return Err(io::Error::other(why));
            }
            if is_last {
                tracing::warn!(peer = %shared.describe(*peer), %error, "a member has sent no snapshot");
            }
        }
        if is_last {
            // The next start keeps the records that have arrived.
            return listed::give_up(shared, Duration::ZERO)
                .await
                .map_err(io::Error::other);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Shows the log's end to every member before a snapshot can hide it. Only a leader remembers the entries that this
/// node has acknowledged, and another member may be the first to answer.
async fn check_own_start(shared: &TransportContext) -> io::Result<()> {
    for (peer, contact) in shared.roster().contacts() {
        if let Err(error) = Connection::dial(shared, *peer, &contact.address, StreamKind::Bulk).await
            && let Some(reason) = error.says_outdated()
        {
            shared.retire(&shared.describe(*peer), reason);
            return Err(io::Error::other(error));
        }
    }
    Ok(())
}

async fn ask(
    shared: &TransportContext,
    peer: NodeId,
    address: &str,
    least: Index,
) -> Result<(), ConnectionError> {
    let mut connection = Connection::dial(shared, peer, address, StreamKind::Bulk).await?;
    if !connection.has_lists() {
        return Err(refusal("its release sends no snapshot on request"));
    }
    connection.write(&Frame::Fetch(Fetch::Snapshot { least })).await?;
    let (offer, is_listed) = match connection.read_soon(ANSWER).await? {
        Frame::SnapshotOffer(offer) => (offer, false),
        Frame::ListOffer(offer) => (offer, true),
        Frame::Refusal(refusal) => return Err(refusal.into()),
        other => return Err(ConnectionError::Unexpected(other.name())),
    };
    shared.check_address(&offer.announcement, peer)?;
    let meta = match &offer.announcement.message {
        Message::InstallSnapshot(meta) if meta.id.index >= least => meta.clone(),
        _ => {
            return Err(ConnectionError::Unexpected(
                "announcement of an unwanted snapshot",
            ));
        }
    };
    match is_listed {
        true => listed::take(shared, &mut connection, peer, &offer, meta).await?,
        false => bulk::take(shared, &mut connection, peer, &offer, meta).await?,
    }
    // The snapshot is durable, whether or not its sender hears of that.
    let _ = connection.write(&Frame::SnapshotDone).await;
    Ok(())
}

/// Answers [`Fetch::Snapshot`] with the newest snapshot. If that is too old, one is made for the next request.
pub(super) async fn answer(
    shared: &TransportContext,
    mut connection: Connection,
    to: NodeId,
    least: Index,
) -> Result<(), ConnectionError> {
    let (members, from) = (Arc::clone(shared.roster().configuration()), shared.identity.node);
    let refuse = |reason: &str| Frame::Refusal(Refusal::because(reason));
    if !members.is_member(to) || !members.is_member(from) || members.kind(from) != MemberKind::Full {
        return connection
            .write(&refuse(
                "only a member with data sends snapshots, and only to members",
            ))
            .await;
    }
    let snapshots = shared.snapshots.clone();
    let open = move || {
        let meta = snapshots
            .newest()
            .ok()?
            .filter(|meta| meta.id.index >= least.max(Index(1)))?;
        Some((Arc::new(snapshots.send(meta.id).ok()?), meta))
    };
    let Some((outgoing, meta)) = blocking(open).await? else {
        shared.deliver.snapshot_wanted();
        return connection
            .write(&refuse(&format!(
                "it has no snapshot that reaches entry {least} yet"
            )))
            .await;
    };
    let (id, has_data) = (meta.id, members.kind(to) == MemberKind::Full);
    let offer = SnapshotOffer {
        announcement: Envelope {
            group: FIRST_GROUP,
            from,
            to,
            term: id.term,
            message: Message::InstallSnapshot(meta),
        },
        chunks: if has_data { outgoing.chunks() } else { 0 },
        life: shared.life,
    };
    let sent = match has_data && outgoing.is_listed() {
        true => listed::send(connection, &offer, &outgoing).await,
        false => bulk::send_whole(connection, &offer, &outgoing, None).await,
    };
    if let Err(ConnectionError::SnapshotDamaged(_)) = sent {
        shared.deliver.snapshot_damaged(id);
    }
    sent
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
    fn removed(&self, why: &str) {
        self.fail(&why);
    }
    fn fail(&self, why: &dyn Display) {
        self.0.lock().get_or_insert_with(|| why.to_string());
    }
}

/// The time in which transfers are begun, in multiples of the transport's patience: ten election timeouts.
const PATIENCE: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);
