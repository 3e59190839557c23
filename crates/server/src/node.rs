//! The member as services see it: proposals and reads through the replica, and response headers.
//!
//! - The replica retries a rejected proposal until its deadline, but never one whose outcome is unknown. Each
//!   proposal carries a unique mark, by which its outcome can be found even after its leader has died.
//! - A response header has the revision at which the request was served.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate::members::MemberKind;
use quorate::raft::{RoleKind, Status as RaftStatus};
use quorate::{MemberContext, NodeId, Replica};
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::ResponseHeader;
use quorate_kv::{Alarm, Caller, Command, DeferredReads, Member, Proposal, Reader, Response, Revision};
use quorate_tls::{CertificateRecord, SecretStage};
use tokio::sync::watch;
use tonic::Status;

use crate::auth::{LoginLimiter, Passwords, Tokens};
use crate::background::space::Space;
use crate::bool_channel::raised;
use crate::config::{Identity, ServerConfig};
use crate::corruption::Announcements;
use crate::keyspace::deletions::deleted_ranges;
use crate::keyspace::machine::{Answer, KeyspaceStats, KvMachine, Query, Shared};
use crate::metrics::Metrics;
use crate::security_report::SecurityState;
use crate::threads::{Turn, Turns, Work};
use crate::translate;
use crate::usage::Usage;

/// A member: its replica and the state that services share.
pub(crate) struct Node {
    /// True if a list manages the members.
    pub(crate) is_managed: bool,
    /// True if it has joined a cluster with an empty directory at this start.
    pub(crate) has_joined: bool,
    config: ServerConfig,
    identity: Identity,
    /// See [`crate::StartOptions::allow_plaintext`].
    pub(crate) allows_plaintext: bool,
    /// See [`crate::StartOptions::admin_certificate`].
    pub(crate) admin_certificate: Option<CertificateRecord>,
    /// See [`crate::StartOptions::external_tls_secret`].
    pub(crate) external_tls_secret: Option<SecretStage>,
    pub(crate) security_report: SecurityState,
    /// The limits on transactions.
    pub(crate) limits: quorate_kv::Limits,
    pub(crate) space: Space,
    turns: Turns,
    /// The mark for the next proposal. Counting starts at a random number, so that no two members or runs of a
    /// member use the same marks.
    next_mark: AtomicU64,
    replica: Replica<KvMachine>,
    raft: watch::Receiver<Arc<RaftStatus>>,
    shared: Arc<Shared>,
    metrics: Arc<Metrics>,
    pub(crate) usage: Usage,
    pub(crate) tokens: Tokens,
    pub(crate) passwords: Passwords,
    pub(crate) attempts: LoginLimiter,
    /// True once this member is ready: see [`crate::background::readiness`].
    ready: watch::Receiver<bool>,
    /// True once there has been no leader for so long that streams which require one must end.
    leaderless: watch::Receiver<bool>,
    stop: watch::Receiver<bool>,
}

/// The parts from which a [`Node`] is built.
pub(crate) struct Parts {
    pub(crate) is_managed: bool,
    pub(crate) has_joined: bool,
    pub(crate) config: ServerConfig,
    pub(crate) identity: Identity,
    pub(crate) allows_plaintext: bool,
    pub(crate) admin_certificate: Option<CertificateRecord>,
    pub(crate) external_tls_secret: Option<SecretStage>,
    pub(crate) replica: Replica<KvMachine>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) usage: Usage,
    pub(crate) tokens: Tokens,
    pub(crate) ready: watch::Receiver<bool>,
    pub(crate) leaderless: watch::Receiver<bool>,
    pub(crate) stop: watch::Receiver<bool>,
}

impl Node {
    /// Builds the member from its parts.
    pub(crate) fn new(parts: Parts) -> Node {
        Node {
            limits: quorate_kv::Limits {
                max_txn_ops: parts.config.limits.max_txn_ops,
            },
            space: Space::of(&parts.config.limits),
            turns: Turns::new(parts.shared.memory.readers()),
            // The standard library seeds its hashers randomly, and that cannot fail.
            next_mark: AtomicU64::new(RandomState::new().hash_one(0)),
            raft: parts.replica.watch_status(),
            passwords: Passwords::new(
                parts.config.auth.bcrypt_cost,
                parts.config.auth.min_password_bytes,
            ),
            attempts: LoginLimiter::new(parts.config.auth.max_failed_logins),
            is_managed: parts.is_managed,
            has_joined: parts.has_joined,
            tokens: parts.tokens,
            ready: parts.ready,
            config: parts.config,
            identity: parts.identity,
            allows_plaintext: parts.allows_plaintext,
            admin_certificate: parts.admin_certificate,
            external_tls_secret: parts.external_tls_secret,
            security_report: SecurityState::default(),
            replica: parts.replica,
            shared: parts.shared,
            metrics: parts.metrics,
            usage: parts.usage,
            leaderless: parts.leaderless,
            stop: parts.stop,
        }
    }

    /// Replicates and applies a command on behalf of `caller`, if `caller` has the rights for it. Returns the
    /// response header and the result.
    pub(crate) async fn propose(
        &self,
        caller: Caller,
        command: Command,
    ) -> Result<(ResponseHeader, Response), Status> {
        let (header, response, _) = self.propose_deferring(caller, command).await?;
        Ok((header, response))
    }

    /// As [`Self::propose`], and also returns the reads that the response to a write of keys lacks.
    pub(crate) async fn propose_deferring(
        &self,
        caller: Caller,
        command: Command,
    ) -> Result<(ResponseHeader, Response, Option<DeferredReads>), Status> {
        command.check(&self.limits).map_err(translate::refused)?;
        if !self.shared.memory.fits_any_deletion(self.shared.bytes()) && !deleted_ranges(&command).is_empty()
        {
            // Boxed, so that the future of every put does not grow by this rare case.
            Box::pin(self.check_deletions(&caller, &command)).await?;
        }
        let ahead = command
            .needs_values()
            .then(|| (caller.clone(), Box::new(command.clone())));
        let may_grow = command.may_grow();
        let is_throttled = self.is_throttled(&caller, &command);
        // The mark makes the entry unique. So this member can find out whether the entry was committed, even
        // if the leader that received it has died.
        let mark = self.next_mark.fetch_add(1, Ordering::Relaxed);
        let bytes = Proposal { caller, command }.encode_with_nonce(mark);
        // The mark is not part of the request, so it does not count against the client's limit.
        if bytes.len() - Proposal::NONCE_BYTES > self.config.limits.max_request_bytes {
            return Err(EtcdError::RequestTooLarge.into());
        }
        if is_throttled {
            Box::pin(self.throttle(bytes.len())).await?;
        }
        self.space.log.check_available()?;
        // Commands that cannot grow the keyspace are always accepted: deletions and compactions free space.
        if may_grow && !self.space.admits(bytes.len(), &self.shared) {
            return Err(EtcdError::NoSpace.into());
        }
        if let Some((caller, command)) = ahead {
            Box::pin(self.read_ahead(caller, command)).await?;
        }
        let pending = Pending::begin(&self.metrics);
        let outcome = self.replica.propose(bytes).await;
        let outcome = outcome.map_err(|error| translate::propose_failed(&error))?;
        // Also if the keyspace refuses the command: the metric is about the cluster and not about requests.
        pending.succeeded();
        let response = outcome.result.map_err(translate::refused)?;
        Ok((self.header(outcome.revision), response, outcome.deferred))
    }

    /// Brings the values that a command needs into memory. If one is lost, the command is refused here: once it is
    /// committed, no member could apply it or anything after it.
    async fn read_ahead(&self, caller: Caller, command: Box<Command>) -> Result<(), Status> {
        let query = Query::ReadAhead(caller, command);
        // An outdated state may lack the very value that is lost.
        let read = async {
            if self.is_catching_up() {
                self.read(query).await
            } else {
                self.read_local(query).await
            }
        };
        let answer = tokio::time::timeout(self.config.request_timeout(), read).await;
        answer!(answer.map_err(|_elapsed| EtcdError::Timeout)??, ReadAhead).map_err(translate::refused)
    }

    /// Reads the state linearizably: the answer reflects every write acknowledged before this call.
    pub(crate) async fn read(&self, query: Query) -> Result<Answer, Status> {
        self.space.log.check_available()?;
        let begun = Instant::now();
        let answer = self.replica.read(query).await;
        if begun.elapsed() > SLOW_READ {
            self.metrics.slow_read_indexes.inc();
        }
        let answer = answer.map_err(|error| {
            self.metrics.read_indexes_failed.inc();
            translate::read_failed(&error)
        });
        self.complete(answer?).await
    }

    /// Reads this member's own state, which may be out of date.
    pub(crate) async fn read_local(&self, query: Query) -> Result<Answer, Status> {
        let answer = self.replica.read_local(query).await;
        self.complete(answer.map_err(|_stopped| EtcdError::Stopped)?)
            .await
    }

    async fn complete(&self, answer: Answer) -> Result<Answer, Status> {
        let Answer::Later(read) = answer else {
            return Ok(answer);
        };
        Box::pin(self.read_files(read)).await
    }

    /// Does work that may wait for a disk, on one of a few threads.
    pub(crate) async fn read_files<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        self.turns.read(read).await
    }

    /// Waits for a thread for work of this kind.
    pub(crate) async fn turn(&self, work: Work) -> Turn {
        self.turns.take(work).await
    }

    /// A reader of this member's present state.
    pub(crate) async fn reader(&self) -> Result<Reader, Status> {
        let answer = self.replica.read_local(Query::Reader).await;
        Ok(answer!(answer.map_err(|_stopped| EtcdError::Stopped)?, Reader))
    }

    /// The active alarms in this member's own state.
    pub(crate) async fn alarms(&self) -> Result<Vec<Alarm>, Status> {
        Ok(answer!(self.read_local(Query::Alarms).await?, Alarms))
    }

    /// The members that have published their entries, in this member's own state.
    pub(crate) async fn published_members(&self) -> Result<Vec<Member>, Status> {
        Ok(answer!(self.read_local(Query::Members).await?, Members))
    }

    /// The figures of this member's own keyspace.
    pub(crate) async fn keyspace_stats(&self) -> Result<KeyspaceStats, Status> {
        Ok(answer!(
            self.read_local(Query::KeyspaceStats).await?,
            KeyspaceStats
        ))
    }

    /// The header of an answer at this revision.
    pub(crate) fn header(&self, revision: Revision) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            revision: revision.0,
            raft_term: self.raft.borrow().term.0,
        }
    }

    /// The header of an answer that does not read the keyspace, at the revision last applied here.
    pub(crate) fn header_now(&self) -> ResponseHeader {
        self.header(self.shared.revision())
    }

    /// The header of an answer about members, whose revision is always 0.
    pub(crate) fn header_of_members(&self) -> ResponseHeader {
        self.header(Revision(0))
    }

    /// Waits until a majority has confirmed that this member can serve current data.
    pub(crate) async fn confirm_current(&self) -> Result<(), Status> {
        self.read(Query::Nothing).await.map(drop)
    }

    /// True once the state of this member, users included, is known to be at least as new as its start.
    pub(crate) fn is_current(&self) -> bool {
        self.announced().is_current()
    }

    /// True if the state of this member may be outdated and there is a leader to bring it up to date. Without a
    /// leader, the member goes by what its disk knows.
    pub(crate) fn is_catching_up(&self) -> bool {
        !self.is_current() && self.has_leader()
    }

    /// True once this member serves clients. That is when its state is current, or when it has found no leader for
    /// a long time: see [`crate::background::readiness`].
    pub(crate) fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    /// Waits until [`Self::is_ready`].
    ///
    /// # Errors
    /// If the server stops first.
    pub(crate) async fn until_ready(&self) -> Result<(), Status> {
        let (mut ready, mut stop) = (self.ready.clone(), self.stop());
        tokio::select! {
            ready = ready.wait_for(|ready| *ready) => ready.map(drop).map_err(|_closed| EtcdError::Stopped.into()),
            () = raised(&mut stop) => Err(EtcdError::Stopped.into()),
        }
    }

    /// The consensus core's state as of the last tick, or the last change of leader.
    pub(crate) fn raft(&self) -> Arc<RaftStatus> {
        Arc::clone(&self.raft.borrow())
    }

    /// The consensus core's state at this moment.
    pub(crate) async fn raft_now(&self) -> Result<RaftStatus, Status> {
        let status = self.replica.status().await;
        status.map_err(|_stopped| EtcdError::Stopped.into())
    }

    /// A channel with the same state as [`Self::raft`], which notifies of changes.
    pub(crate) fn watch_raft(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.raft.clone()
    }

    /// True if a leader is known.
    pub(crate) fn has_leader(&self) -> bool {
        self.raft.borrow().leader.is_some()
    }

    /// Waits for a running election to end, and returns true if a leader is known. Returns false after a long
    /// time without a leader.
    pub(crate) async fn is_led(&self) -> bool {
        let (mut raft, mut leaderless) = (self.watch_raft(), self.leaderless());
        tokio::select! {
            // A known leader counts even if `leaderless`, which follows it, has not been reset yet.
            biased;
            led = raft.wait_for(|status| status.leader.is_some()) => led.is_ok(),
            () = raised(&mut leaderless) => false,
        }
    }

    /// True if this member is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.borrow().role == RoleKind::Leader
    }

    /// True if this member is a witness: it votes and keeps no data.
    pub(crate) fn is_witness(&self) -> bool {
        let raft = self.raft.borrow();
        raft.configuration.kind(raft.id) == MemberKind::Witness
    }

    /// True if this member is a learner: it receives the log and does not vote.
    pub(crate) fn is_learner(&self) -> bool {
        let raft = self.raft.borrow();
        raft.configuration.is_member(raft.id) && !raft.configuration.is_voter(raft.id)
    }

    /// The configuration of the member.
    pub(crate) fn config(&self) -> &ServerConfig {
        &self.config
    }

    /// The ids, names and addresses of the member and its peers.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The name of a member for the log, or its id if the name is not known.
    pub(crate) fn name_of(&self, member: NodeId) -> String {
        // A member that was never started has published no name, but may have been added with one.
        let added = || MemberContext::of(&self.raft().configuration.info(member)).name;
        let name = self.announced().names.get(member.0).unwrap_or_else(added);
        match name.as_str() {
            "" => format!("{:016x}", member.0),
            _ => name,
        }
    }

    /// A member as the subject or object of a message. The name is quoted, because a name like `a` reads as a word.
    pub(crate) fn label_of(&self, member: NodeId) -> String {
        format!("member \"{}\"", self.name_of(member))
    }

    /// The size in bytes to which the keyspace can grow on this member.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.space.capacity(&self.shared)
    }

    /// The replica.
    pub(crate) fn replica(&self) -> &Replica<KvMachine> {
        &self.replica
    }

    /// The state shared with the apply thread.
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// The announcements of the members, such as their versions and state hashes.
    pub(crate) fn announced(&self) -> &Announcements {
        &self.shared.announced
    }

    /// The metrics of this member.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// A channel that is true while there has been no leader for a long time.
    pub(crate) fn leaderless(&self) -> watch::Receiver<bool> {
        self.leaderless.clone()
    }

    /// A channel that turns true when the server is to stop.
    pub(crate) fn stop(&self) -> watch::Receiver<bool> {
        self.stop.clone()
    }
}

/// Counts a proposal as pending until it is dropped, and then as failed unless [`Self::succeeded`] was
/// called. A proposal whose client stopped waiting therefore counts as failed.
struct Pending<'a> {
    metrics: &'a Metrics,
    has_succeeded: bool,
}

impl Pending<'_> {
    fn begin(metrics: &Metrics) -> Pending<'_> {
        metrics.proposals_pending.inc();
        Pending {
            metrics,
            has_succeeded: false,
        }
    }

    fn succeeded(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.metrics.proposals_pending.dec();
        if !self.has_succeeded {
            self.metrics.proposals_failed.inc();
        }
    }
}

/// etcd retries a read index after this time and counts it as slow.
const SLOW_READ: Duration = Duration::from_millis(500);

/// Unwraps the variant of the answer that belongs to the query.
macro_rules! answer {
    ($answer:expr, $variant:ident) => {
        match $answer {
            crate::keyspace::machine::Answer::$variant(answer) => answer,
            _ => unreachable!("the machine answers each query by the variant of its name"),
        }
    };
}
pub(crate) use answer;
