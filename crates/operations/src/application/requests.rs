//! Carries the requests of the commands to the running node, through its peer port.
//!
//! A [`Job`] can outlast a request, so the command starts it with one request and polls for its result with others.
//! Only a user who can write to the data directory can start one.

use crate::terminal::output::size;
use anyhow::{Context, anyhow};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate::backup::Backup;
use quorate::health::Cause;
use quorate::health::view::{Replication, Verdict, View};
use quorate::members::MemberKind;
use quorate::recovery::LocalMember;
use quorate::{Machine, MemberContext, NodeId, Replica};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// An operation that needs the running node.
#[derive(Serialize, Deserialize)]
pub(super) enum Job {
    SaveSnapshot(PathBuf),
    RetryMigration,
    RewindTime,
}

/// The message for the operator, or the error message.
type JobResult = Result<String, String>;

/// A request, and the channel for its response.
struct Request {
    topic: &'static str,
    payload: Bytes,
    reply: oneshot::Sender<Result<Bytes, String>>,
}

/// Runs a job on the local member's node, and returns the message for the operator.
pub(super) async fn run(member: &LocalMember, address: &str, job: Job) -> anyhow::Result<String> {
    let started = member.command(START_JOB, serde_json::to_vec(&job)?.into()).await;
    let id = started.with_context(|| format!("member {:?} must be running for this command", member.name))?;
    loop {
        let answer = member.query(address, JOB_RESULT, id.clone()).await;
        let answer =
            answer.context("lost contact with the member, so the outcome is unknown; retry the command")?;
        if let Some(result) = serde_json::from_slice::<Option<JobResult>>(&answer)? {
            return result.map_err(|error| anyhow!(error));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Answers the requests for `node`.
pub(super) async fn answer<M: Machine>(node: &Replica<M>) -> ! {
    let mut requests = register(node);
    let mut reports = FuturesUnordered::new();
    let mut jobs = FuturesUnordered::new();
    let mut results = Results::default();
    loop {
        let request = tokio::select! {
            Some(request) = requests.recv(), if reports.len() < MAX_PENDING => request,
            Some(()) = reports.next() => continue,
            Some((id, result)) = jobs.next() => {
                results.finish(id, result);
                continue;
            }
            // The node has stopped.
            else => std::future::pending().await,
        };
        let response = match request.topic {
            START_JOB => results.start(&request.payload).map(|(id, job)| {
                jobs.push(async move { (id, job.run(node).await) });
                id.to_string().into()
            }),
            JOB_RESULT => results.get(&request.payload),
            _ => {
                reports.push(async move { drop(request.reply.send(encode(&view(node).await))) });
                continue;
            }
        };
        // The command may have timed out.
        let _ = request.reply.send(response);
    }
}

/// The node owns its handlers, so they reach it through a channel instead of owning it.
fn register<M: Machine>(node: &Replica<M>) -> mpsc::Receiver<Request> {
    let (sender, receiver) = mpsc::channel(MAX_PENDING);
    let handler = |topic: &'static str| {
        let sender = sender.clone();
        move |payload: Bytes| {
            let (reply, response) = oneshot::channel();
            let sent = sender.try_send(Request {
                topic,
                payload,
                reply,
            });
            async move {
                sent.map_err(|_| "the member is busy or stopping".to_owned())?;
                response.await.map_err(|_| "the member is stopping".to_owned())?
            }
        }
    };
    node.on_query(View::TOPIC, handler(View::TOPIC));
    node.on_query(JOB_RESULT, handler(JOB_RESULT));
    node.on_command(START_JOB, handler(START_JOB));
    let status = node.watch_status();
    node.report_revision(move || status.borrow().applied_index.0);
    receiver
}

impl Job {
    async fn run<M: Machine>(self, node: &Replica<M>) -> JobResult {
        match self {
            Self::SaveSnapshot(file) => match node.backup(&file).await {
                Ok(backup) => Ok(saved(&file, &backup)),
                Err(error) => Err(error.to_string()),
            },
            Self::RetryMigration => match node.retry_migration().await {
                Ok(()) => Ok("The cluster runs this build's state machine version.".to_owned()),
                Err(error) => Err(error.to_string()),
            },
            Self::RewindTime => match node.rewind_time().await {
                Ok(true) => Ok("Moved the cluster time back to the members' clocks.".to_owned()),
                Ok(false) => Ok("The cluster time is not ahead, so nothing was changed.".to_owned()),
                Err(error) => Err(error.to_string()),
            },
        }
    }
}

/// Returns the message about a saved snapshot file.
pub(super) fn saved(file: &Path, backup: &Backup) -> String {
    format!(
        "Saved snapshot {} at revision {} ({}).",
        file.display(),
        backup.last.index.0,
        size(backup.bytes)
    )
}

/// The state of the running jobs and of the latest finished ones, by random ID.
#[derive(Default)]
struct Results {
    states: BTreeMap<u64, Option<JobResult>>,
    /// The oldest comes first.
    finished: VecDeque<u64>,
}

impl Results {
    fn start(&mut self, payload: &[u8]) -> Result<(u64, Job), String> {
        let job =
            serde_json::from_slice(payload).map_err(|_| "the member runs another release".to_owned())?;
        if self.states.len() - self.finished.len() >= MAX_PENDING {
            return Err("too many operations are still running on the member".to_owned());
        }
        let id = RandomState::new().hash_one(());
        self.states.insert(id, None);
        Ok((id, job))
    }

    fn finish(&mut self, id: u64, result: JobResult) {
        self.states.insert(id, Some(result));
        self.finished.push_back(id);
        if self.finished.len() > MAX_PENDING
            && let Some(oldest) = self.finished.pop_front()
        {
            self.states.remove(&oldest);
        }
    }

    fn get(&self, payload: &[u8]) -> Result<Bytes, String> {
        let id = serde_json::from_slice::<u64>(payload).ok();
        let state = id.and_then(|id| self.states.get(&id));
        encode(state.ok_or("the member has restarted its node")?)
    }
}

/// Returns the member's view of the cluster, for `status`.
async fn view<M: Machine>(node: &Replica<M>) -> View {
    let has_quorum = confirm_quorum(node).await;
    let raft = node.watch_status().borrow().clone();
    let name = |id: NodeId| match MemberContext::of(&raft.configuration.info(id)).name {
        name if name.is_empty() => format!("{:016x}", id.0),
        name => name,
    };
    let certificates = node.certificate_expiry().into_iter();
    View {
        verdict: Verdict {
            cluster_id: Some(node.cluster().to_string()),
            ..Verdict::new(&node.health(), &raft, name, advice)
        },
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        has_quorum,
        replication: Replication::of_members(&raft),
        certificates: certificates
            .map(|(what, expires)| (what.to_owned(), expires))
            .collect(),
        ..View::default()
    }
}

/// The health status takes seconds to notice a failure, whereas a linearizable read tests the quorum right now.
async fn confirm_quorum<M: Machine>(node: &Replica<M>) -> bool {
    let raft = node.watch_status().borrow().clone();
    if raft.leader.is_none() || raft.configuration.kind(raft.id) == MemberKind::Witness {
        return raft.leader.is_some();
    }
    matches!(
        tokio::time::timeout(READ_TIMEOUT, node.read_index()).await,
        Ok(Ok(_))
    )
}

/// The application has the server's `recover` command, but none of its alarms.
fn advice(cause: Cause) -> &'static str {
    if cause != Cause::Alarm && cause.server_advice().contains("`quorate recover") {
        cause.server_advice()
    } else {
        cause.advice()
    }
}

fn encode(value: &impl Serialize) -> Result<Bytes, String> {
    serde_json::to_vec(value)
        .map(Bytes::from)
        .map_err(|error| error.to_string())
}

const START_JOB: &str = "start-job";
const JOB_RESULT: &str = "job-result";
/// Limits the queued requests, the running jobs and the remembered results.
const MAX_PENDING: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
