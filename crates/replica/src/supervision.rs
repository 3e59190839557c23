//! The state of a machine's [supervisor](quorate_node::application::supervisor) that a node's threads and handles
//! share.
//!
//! The supervisor stands between the log and the user's state. It adds versions, time, timers and published changes,
//! and compares the members' states. A version is "in effect" once the log has recorded it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::application::supervisor::Notices;
use quorate_node::contract::{Pause, Program};
use quorate_node::driver::Failure;
use quorate_node::health::{Span, TICK};
use quorate_node::timeouts::MAX_SKEW;
use quorate_raft::{NodeId, Rejection};
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};

use crate::blocking::in_runtime;
use crate::clock::ClusterTime;
use crate::error::{ProposeError, ReadError, Stopped};
use crate::health::{Cause, Effect, Finding};
use crate::machine::Machine;
use crate::replica::Replica;
use crate::threads::NoResponse;

pub(crate) struct Supervision {
    pub(crate) notices: Arc<Notices>,
    /// What each peer has said about the machine that it runs, in its health report.
    /// The supervisor decides from this when a new version can take effect.
    pub(crate) programs: Mutex<BTreeMap<NodeId, Program>>,
    /// The version in effect and the last change, for those who wait for one of them.
    pub(crate) progress: watch::Sender<(Option<u32>, u64)>,
    pub(crate) time: ClusterTime,
    /// The time by which a test has set this node's clock ahead.
    #[cfg(test)]
    pub(crate) clock_step: Mutex<Duration>,
}

impl Supervision {
    pub(crate) fn new(notices: Arc<Notices>) -> Arc<Self> {
        Arc::new(Self {
            progress: watch::Sender::new((notices.version(), notices.last_change())),
            notices,
            programs: Mutex::default(),
            time: ClusterTime::default(),
            #[cfg(test)]
            clock_step: Mutex::default(),
        })
    }

    /// Wakes those who wait, if a batch of entries has changed the version or published something.
    pub(crate) fn announce(&self) {
        let now = (self.notices.version(), self.notices.last_change());
        // A retry can begin and fail between two calls, so a failure always counts as news.
        let has_failed = self.notices.migration_failure().is_some();
        self.progress
            .send_if_modified(|shown| std::mem::replace(shown, now) != now || has_failed);
    }

    pub(crate) fn findings(&self, node: NodeId) -> impl Iterator<Item = Finding> {
        let troubles = self
            .notices
            .troubles()
            .into_iter()
            .chain(self.notices.not_compared())
            .chain(self.notices.slow_trial());
        let troubles =
            troubles.map(move |detail| Finding::new(node, Cause::StateMachine, Effect::Warning, detail));
        troubles.chain(self.time_behind_log().map(|time| {
            let detail = format!(
                "has a timestamp in its Raft log that is {} ahead of the members' clocks, so timers may \
                 have fired early. Correct all clocks, then call `Replica::rewind_time` on one member",
                Span(self.notices.log_time().saturating_sub(time))
            );
            Finding::new(None, Cause::ClockSkew, Effect::Warning, detail)
        }))
    }

    /// The cluster's time, if the log's time is far ahead of it.
    fn time_behind_log(&self) -> Option<Duration> {
        let time = self.time.now()?;
        (time + MOST_AHEAD < self.notices.log_time()).then_some(time)
    }
}

impl<M: Machine> Replica<M> {
    /// Returns the active state machine version as of this node's applied index. The active version advances
    /// to the state machine's `VERSION` after all members have been upgraded to that version.
    ///
    /// Returns `None` for a low-level [`Machine`], and for a short time after a cluster is bootstrapped.
    #[must_use]
    pub fn version(&self) -> Option<u32> {
        self.shared.supervision.as_ref()?.notices.version()
    }

    /// Waits until the active state machine version is at least `version`.
    ///
    /// # Errors
    /// Returns an error if the node stops before that version becomes active.
    ///
    /// Returns [`Stopped::MigrationFailed`] if the migration fails on any member. Keep the node running in that case:
    /// it still serves the previous version, and a corrected migration needs all members.
    pub async fn wait_for_version(&self, version: u32) -> Result<(), Stopped> {
        let mut failure = None;
        let is_decided = |(active, _): &(Option<u32>, u64)| {
            if *active >= Some(version) {
                return true;
            }
            failure = self.notices().and_then(Notices::migration_failure);
            failure.is_some()
        };
        self.wait_for_progress(is_decided).await?;
        failure.map_or(Ok(()), |error| Err(Stopped::MigrationFailed(error.into())))
    }

    /// Retries a failed migration, and waits until this build's `VERSION` is active. Call this method on any one member
    /// after fixing the data that made `try_migrate` fail. The attempt starts when all members run the new version.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::wait_for_version`].
    pub async fn retry_migration(&self) -> Result<(), Stopped> {
        let Some(notices) = self.notices() else {
            return Ok(());
        };
        notices.retry_migration();
        self.wait_for_version(notices.program().version).await
    }

    /// Waits for the first migration of a new store. If it fails, a query gets its error instead of waiting forever.
    pub(crate) async fn wait_for_schema(&self) -> Result<(), Stopped> {
        if self.notices().is_some_and(Notices::awaits_schema) {
            Box::pin(self.wait_for_version(1)).await?;
        }
        Ok(())
    }

    /// Like [`Self::wait_for_schema`], with a deadline.
    pub(crate) async fn wait_for_schema_until(
        &self,
        deadline: tokio::time::Instant,
    ) -> Result<(), ReadError> {
        if self.notices().is_some_and(Notices::awaits_schema) {
            let waited = in_runtime(|| timeout_at(deadline, self.wait_for_schema())).await;
            waited.map_err(|_elapsed| ReadError::TimedOut)??;
        }
        Ok(())
    }

    fn notices(&self) -> Option<&Notices> {
        Some(&self.shared.supervision.as_ref()?.notices)
    }

    /// Moves the replicated time ([`Context::now`](crate::Context::now)) back to match the system clocks of a
    /// majority of the members. Use this method after correcting clocks that were set too far ahead.
    ///
    /// Returns `false` and does nothing unless this node's health status reports that the replicated time is
    /// ahead. Pending timers keep their remaining durations, and timestamps stored in your state are not
    /// modified. Call this method only if all clocks are correct.
    ///
    /// # Errors
    /// Returns [`ProposeError::TooNew`] if a member is unreachable, and
    /// [`ProposeError::Unknown`] if the request times out. It is safe to retry.
    pub async fn rewind_time(&self) -> Result<bool, ProposeError> {
        let supervision = self.shared.supervision.as_ref();
        let Some(supervision) = supervision.filter(|it| it.time_behind_log().is_some()) else {
            return Ok(false);
        };
        // A leader that has not heard of a corrected clock yet would move the time ahead again.
        in_runtime(|| sleep(4 * TICK)).await;
        let deadline = Instant::now() + self.shared.request_timeout;
        while let Some(time) = supervision.time_behind_log() {
            if Instant::now() >= deadline {
                return Err(self.failure().map_or(ProposeError::Unknown, Into::into));
            }
            drop(self.shared.inbox.propose(supervision.notices.rewind(time)?));
            in_runtime(|| sleep(TICK)).await;
        }
        Ok(true)
    }

    /// The long work for which this node applies no commands at present.
    /// The client port turns proposals and queries away meanwhile, so that clients try another member.
    pub(crate) fn pause(&self) -> Option<Pause> {
        self.shared.supervision.as_ref()?.notices.pause()
    }

    pub(crate) async fn wait_for_progress(
        &self,
        is_reached: impl FnMut(&(Option<u32>, u64)) -> bool,
    ) -> Result<(), Stopped> {
        let Some(supervision) = &self.shared.supervision else {
            return Err(self.closed().await);
        };
        let mut progress = supervision.progress.subscribe();
        tokio::select! {
            biased;
            // The sender lives as long as this handle.
            _ = progress.wait_for(is_reached) => Ok(()),
            reason = self.closed() => Err(reason),
        }
    }

    /// Gives an encoded command its time, and the program that proposes it.
    pub(crate) fn stamp(&self, command: Bytes) -> Result<Bytes, NoResponse> {
        let Some(supervision) = &self.shared.supervision else {
            return Ok(command);
        };
        match supervision.time.now() {
            Some(time) => supervision
                .notices
                .stamp::<M>(command, time)
                .map_err(NoResponse::TooNew),
            None if self.failure().is_some() => Err(NoResponse::Failed(Failure::Stopped)),
            // The node has not heard a majority since its start. Callers try again, as they do during an election.
            None => Err(NoResponse::Failed(Failure::Rejected(Rejection::NoLeader))),
        }
    }
}

/// Well above the difference between the times of two members whose clocks are in order.
const MOST_AHEAD: Duration = MAX_SKEW.saturating_mul(5);

#[cfg(all(test, feature = "archive"))]
mod tests {
    use std::net::TcpListener;
    use std::time::SystemTime;

    use super::*;
    use crate::archive::ArchiveConfig;
    use crate::{Config, Context, StateMachine};

    /// Answers each command with its time.
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Clock(u64);

    impl StateMachine for Clock {
        type Command = ();
        type Response = SystemTime;
        type Query = ();
        type Answer = ();

        fn apply_with(&mut self, (): (), context: &mut Context<'_, Self>) -> SystemTime {
            context.now()
        }

        fn query(&self, (): ()) {}
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_clock_of_three_moves_no_time_and_no_backup_and_two_are_undone() {
        let month = Duration::from_secs(30 * 86_400);
        let begun = SystemTime::now();
        let [data, folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let archive = ArchiveConfig::new(folder.path().to_str().unwrap()).unwrap();
        let ports = [1, 2, 3].map(|node| (node, Arc::new(TcpListener::bind("127.0.0.1:0").unwrap())));
        let mut nodes = ports.clone().map(|(node, port)| {
            let peers = ports
                .iter()
                .map(|(node, port)| (*node, port.local_addr().unwrap().to_string()));
            let mut config = Config::new(node).peers(peers).archive(archive.clone());
            config.listener = Some(port);
            config.data_dir = data.path().join(node.to_string());
            config.start::<Clock>().unwrap()
        });
        nodes[0].propose(()).await.unwrap();
        let leader = nodes[0].status().await.unwrap().leader;
        nodes.sort_by_key(|node| Some(node.node()) != leader);
        let span = || tokio::task::block_in_place(|| archive.open().unwrap().list().ok()?.spans.pop());
        let step = |node: usize, by| *nodes[node].shared.supervision.as_ref().unwrap().clock_step.lock() = by;
        let pause = || tokio::time::sleep(Duration::from_millis(20));
        let story = async {
            // The leader's clock is ahead for more than one shipment.
            for (round, node) in nodes.iter().cycle().take(200).enumerate() {
                step(0, month * u32::from(round >= 15));
                let time = node.propose(()).await.unwrap();
                for time in span().map(|span| span.last.time).into_iter().chain([time]) {
                    let right = begun..SystemTime::now() + MOST_AHEAD;
                    assert!(right.contains(&time), "{time:?}");
                }
                pause().await;
            }
            assert_eq!(span().unwrap().bases, 1, "no copy is a day old");
            step(1, month);
            let has_followed = || span().is_some_and(|span| span.bases > 1 && span.last.time > begun + month);
            while nodes[2].propose(()).await.unwrap() < begun + month || !has_followed() {}
            for node in 0..2 {
                step(node, Duration::ZERO);
            }
            let is_it = |finding: &Finding| finding.to_string().contains("log that is 30 days ahead");
            while !nodes.iter().all(|node| node.health().findings.iter().any(is_it)) {
                pause().await;
            }
            assert_eq!(nodes[1].rewind_time().await, Ok(true));
            assert!(nodes[2].propose(()).await.unwrap() < SystemTime::now() + MOST_AHEAD);
        };
        tokio::time::timeout(Duration::from_secs(60), story)
            .await
            .unwrap();
    }
}
