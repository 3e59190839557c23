//! Two servers that receive the same calls in step.

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_etcd_api::etcdserverpb as pb;
use tokio::time::{Duration, Instant};

use crate::call::{AuthCall, Call, Keys, MemberRef, Range, RoleCall, Stream};
use crate::generate;
use crate::grouping;
use crate::known::{
    COMPACT_BY_OTHERS, EMPTY_PASSWORD, KNOWN, MEMBER_URLS, NO_RIGHT, PERMISSION_RANGE,
    PROGRESS_OF_THE_FUTURE, SORT_TARGET_PANIC, TXN_WITHOUT_RIGHTS, WATCH_AT_COMPACTED, WATCH_BEFORE_ALL,
};
use crate::outcome::Outcome;
use crate::subject::{State, Subject};
use crate::watches::WatchStream;

/// Two servers that have received the same calls.
pub(crate) struct Pair {
    etcd: Subject,
    quorate: Subject,
    state: State,
    watches: Watches,
    /// The streams on which a watcher may still be reading old revisions.
    catching_up: [bool; 2],
    /// The later revisions at which watchers start, by stream.
    starts: [Vec<i64>; 2],
}

/// The use of watchers in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Watches {
    /// Watchers are created and compared, and nobody has to log in.
    Compared,
    /// There are no watchers.
    Not,
}

/// A call that two servers answered differently.
#[derive(Clone, Debug)]
pub(crate) struct Divergence {
    /// The position of the call in its sequence.
    pub(crate) index: usize,
    pub(crate) etcd: String,
    pub(crate) quorate: String,
}

/// The result of a sequence.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// The number of calls with equal outcomes.
    pub(crate) equal: usize,
    /// The name of the known difference for each call that has one.
    pub(crate) known: Vec<&'static str>,
    /// The first call whose outcomes differ in any other way.
    pub(crate) divergence: Option<Divergence>,
}

impl Pair {
    /// Connects to two empty servers.
    pub(crate) async fn connect(etcd: &str, quorate: &str, watches: Watches) -> Result<Pair> {
        let (etcd, quorate) = tokio::try_join!(Subject::connect(etcd), Subject::connect(quorate))?;
        let mut pair = Pair {
            etcd,
            quorate,
            state: State {
                current: 1,
                compacted: -1,
            },
            watches,
            catching_up: [false; 2],
            starts: Default::default(),
        };
        if watches == Watches::Compared {
            for stream in Stream::ALL {
                pair.watch_barrier(stream, BARRIER, 0).await?;
            }
        }
        Ok(pair)
    }

    /// The version that etcd reports.
    pub(crate) fn etcd_version(&self) -> &str {
        &self.etcd.version
    }

    /// Makes calls until two outcomes differ. At the end it compares the remaining data, and the events of the
    /// watchers.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> Report {
        let mut report = Report::default();
        let mut closing = match self.watches {
            Watches::Compared => Vec::new(),
            Watches::Not => generate::auth::ending(),
        };
        closing.extend([Call::Range(everything()), Call::Leases]);
        for (index, call) in calls.iter().chain(&closing).enumerate() {
            match self.make(call).await {
                Ok(CallResult::Equal) => report.equal += 1,
                Ok(CallResult::Known(name)) => report.known.push(name),
                Ok(CallResult::Different { etcd, quorate }) => {
                    report.divergence = Some(Divergence { index, etcd, quorate });
                    return report;
                }
                Err(error) => {
                    report.divergence = Some(failed(index, &error));
                    return report;
                }
            }
        }
        let index = calls.len();
        match self.settle().await {
            Ok(None) => {}
            Ok(Some((etcd, quorate))) => report.divergence = Some(Divergence { index, etcd, quorate }),
            Err(error) => report.divergence = Some(failed(index, &error)),
        }
        report
    }

    async fn make(&mut self, call: &Call) -> Result<CallResult> {
        // A compaction or a cancellation can take events from watchers that have not received them yet. How many
        // depends on timing, so the watchers catch up first.
        if matches!(
            call,
            Call::Compact { .. } | Call::CancelWatch { .. } | Call::Progress(_)
        ) && let Some((etcd, quorate)) = self.settle().await?
        {
            return Ok(CallResult::Different { etcd, quorate });
        }
        if let Some(name) = self.not_comparable(call) {
            return Ok(CallResult::Known(name));
        }
        // If Quorate refuses the call for lack of rights, etcd must not receive it: it might carry it out.
        let (etcd, quorate) = if let Some(name) = asked_of_anybody(call) {
            let quorate = self.quorate.call(call, self.state).await.context("quorate")?;
            if LACKS_A_RIGHT.iter().any(|text| quorate.is_refused_with(text)) {
                return Ok(CallResult::Known(name));
            }
            (self.etcd.call(call, self.state).await.context("etcd")?, quorate)
        } else {
            self.call_both(call).await?
        };
        self.follow(call, &etcd);
        if etcd.text == quorate.text {
            return self.leave_compacted(call).await;
        }
        let known = KNOWN
            .iter()
            .find(|known| known.covers(call, &etcd, &quorate, &self.etcd.version));
        Ok(match known {
            Some(known) => CallResult::Known(known.name),
            None => CallResult::Different {
                etcd: etcd.text,
                quorate: quorate.text,
            },
        })
    }

    /// Waits until a watcher that starts too early is canceled. Then it reopens the stream, since the servers
    /// disagree on whether the watcher's id is free again.
    async fn leave_compacted(&mut self, call: &Call) -> Result<CallResult> {
        let Call::Watch(watch) = call else {
            return Ok(CallResult::Equal);
        };
        let start = self.etcd.env(self.state).revision(watch.start);
        if start == 0 || start >= self.state.compacted {
            return Ok(CallResult::Equal);
        }
        if let Some((etcd, quorate)) = self.settle().await? {
            return Ok(CallResult::Different { etcd, quorate });
        }
        let index = watch.stream as usize;
        self.etcd.reopen(index).await?;
        self.quorate.reopen(index).await?;
        self.starts[index].clear();
        self.watch_barrier(watch.stream, BARRIER, 0).await?;
        Ok(CallResult::Equal)
    }

    /// The known difference for which a call is not made, because the servers would hold different data after it.
    #[allow(clippy::wildcard_enum_match_arm, reason = "all other calls are made")]
    fn not_comparable(&self, call: &Call) -> Option<&'static str> {
        let State { current, compacted } = self.state;
        match call {
            Call::Progress(stream) => {
                let waits = self.starts[*stream as usize].iter().any(|start| *start > current);
                waits.then_some(PROGRESS_OF_THE_FUTURE)
            }
            Call::Watch(watch) => match self.etcd.env(self.state).revision(watch.start) {
                ..0 => Some(WATCH_BEFORE_ALL),
                start => (compacted > 0 && start == compacted).then_some(WATCH_AT_COMPACTED),
            },
            Call::Auth(AuthCall::Role(RoleCall::Grant { keys: None, .. })) => {
                self.etcd.version.starts_with("3.4.").then_some(NO_RIGHT)
            }
            Call::Auth(call) => not_comparable(call),
            Call::Range(range) if !(0..=4).contains(&range.sort_target) => Some(SORT_TARGET_PANIC),
            Call::MemberUpdate { member, .. } if *member == MemberRef::Itself => Some(MEMBER_URLS),
            _ => None,
        }
    }

    /// Records the revisions that both servers have reached.
    fn follow(&mut self, call: &Call, outcome: &Outcome) {
        let before = self.state;
        if let Some(revision) = outcome.revision {
            self.state.current = self.state.current.max(revision);
        }
        if let (Call::Compact { revision, .. }, Some(_)) = (call, outcome.revision) {
            self.state.compacted = self.etcd.env(before).revision(*revision);
        }
        if let Call::ConcurrentWrites { .. } = call {
            // A burst can make etcd's watchers fall behind on a stream that has many of them.
            self.catching_up = [true; 2];
        }
        if let Call::Watch(watch) = call {
            let start = self.etcd.env(before).revision(watch.start);
            let stream = watch.stream as usize;
            if start != 0 && start <= before.current {
                self.catching_up[stream] = true;
            } else if start != 0 {
                self.starts[stream].push(start);
            }
        }
    }

    /// Waits until all watchers have received everything, and compares their events. Returns both sides if they
    /// differ.
    async fn settle(&mut self) -> Result<Option<(String, String)>> {
        if self.watches == Watches::Not {
            return Ok(None);
        }
        for stream in Stream::ALL {
            if std::mem::take(&mut self.catching_up[stream as usize]) {
                self.pass_through_the_past(stream).await?;
            }
        }
        let revision = self.put_barrier().await?;
        for stream in Stream::ALL {
            self.reach(stream, BARRIER, revision).await?;
        }
        let deadline = Instant::now() + SETTLING;
        loop {
            let told = |subject: &mut Subject| -> Result<Vec<_>> {
                let streams = subject.streams.iter_mut();
                streams.map(|it| it.changes(&subject.ids, BARRIER)).collect()
            };
            let (etcd, quorate) = both((told(&mut self.etcd), told(&mut self.quorate)))?;
            if etcd == quorate {
                break;
            }
            if Instant::now() > deadline {
                return Ok(Some((format!("{etcd:#?}"), format!("{quorate:#?}"))));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for (etcd, quorate) in self.etcd.streams.iter().zip(&self.quorate.streams) {
            if let Some(difference) = grouping::difference(etcd.groups(), quorate.groups()) {
                return Ok(Some(difference));
            }
        }
        for subject in [&mut self.etcd, &mut self.quorate] {
            subject.streams.iter_mut().for_each(WatchStream::clear);
        }
        Ok(None)
    }

    /// Waits until watchers that start in the past have caught up. A server serves the watchers of a stream in
    /// turn, so all have been served once one that was created later has been.
    async fn pass_through_the_past(&mut self, stream: Stream) -> Result<()> {
        let revision = self.put_barrier().await?;
        self.watch_barrier(stream, LATE_BARRIER, revision).await?;
        self.reach(stream, LATE_BARRIER, revision).await?;
        let cancel = Call::CancelWatch {
            stream,
            id: LATE_BARRIER,
        };
        self.call_both(&cancel).await.map(drop)
    }

    async fn call_both(&mut self, call: &Call) -> Result<(Outcome, Outcome)> {
        let etcd = self.etcd.call(call, self.state);
        both(tokio::join!(etcd, self.quorate.call(call, self.state)))
    }

    async fn watch_barrier(&mut self, stream: Stream, id: i64, start: i64) -> Result<()> {
        let request = pb::WatchCreateRequest {
            key: Bytes::from_static(BARRIER_KEY),
            start_revision: start,
            watch_id: id,
            ..Default::default()
        };
        let etcd = self.etcd.create_watch(stream, request.clone());
        both(tokio::join!(etcd, self.quorate.create_watch(stream, request))).map(drop)
    }

    async fn put_barrier(&mut self) -> Result<i64> {
        let request = pb::PutRequest {
            key: Bytes::from_static(BARRIER_KEY),
            ..Default::default()
        };
        let put = tokio::join!(self.etcd.kv.put(request.clone()), self.quorate.kv.put(request));
        let (etcd, quorate) = (put.0.context("etcd")?, put.1.context("quorate")?);
        let revision =
            |response: &pb::PutResponse| response.header.as_ref().map_or(0, |header| header.revision);
        let (etcd, quorate) = (revision(etcd.get_ref()), revision(quorate.get_ref()));
        anyhow::ensure!(
            etcd == quorate,
            "the same put made revision {etcd} in etcd and {quorate} in Quorate"
        );
        self.state.current = etcd;
        Ok(etcd)
    }

    async fn reach(&mut self, stream: Stream, watcher: i64, revision: i64) -> Result<()> {
        for (name, subject) in [("etcd", &mut self.etcd), ("quorate", &mut self.quorate)] {
            let watched = &mut subject.streams[stream as usize];
            let reached = watched.reach(&subject.ids, watcher, revision).await;
            reached.with_context(|| format!("{name}: watcher {watcher} of the {stream:?} stream"))?;
        }
        Ok(())
    }
}

/// The results of both servers. An error names its server.
fn both<T>((etcd, quorate): (Result<T>, Result<T>)) -> Result<(T, T)> {
    Ok((etcd.context("etcd")?, quorate.context("quorate")?))
}

/// Does the same for a call about users and roles.
fn not_comparable(call: &AuthCall) -> Option<&'static str> {
    if let AuthCall::UserAdd {
        password,
        no_password: false,
        ..
    }
    | AuthCall::UserChangePassword { password, .. } = call
        && password.is_empty()
    {
        return Some(EMPTY_PASSWORD);
    }
    if let AuthCall::Role(RoleCall::Grant { keys: Some(keys), .. } | RoleCall::Revoke { keys, .. }) = call {
        let Keys { key, range_end } = keys;
        let ends = range_end.is_empty() || &range_end[..] == b"\0" || range_end > key;
        return (key.is_empty() || !ends).then_some(PERMISSION_RANGE);
    }
    None
}

/// The known difference by which etcd may carry out a call for a user without the right to it.
fn asked_of_anybody(call: &Call) -> Option<&'static str> {
    if let Call::Compact { .. } = call {
        return Some(COMPACT_BY_OTHERS);
    }
    let unseen = matches!(call, Call::Txn(txn) if txn.is_empty() || txn.has_another());
    unseen.then_some(TXN_WITHOUT_RIGHTS)
}

/// The errors for a caller without the right to a call.
const LACKS_A_RIGHT: [&str; 2] = ["etcdserver: user name is empty", "etcdserver: permission denied"];

/// The result of one call.
enum CallResult {
    Equal,
    Known(&'static str),
    Different { etcd: String, quorate: String },
}

fn failed(index: usize, error: &anyhow::Error) -> Divergence {
    Divergence {
        index,
        etcd: String::new(),
        quorate: format!("{error:#}"),
    }
}

fn everything() -> Range {
    Range::of(Keys {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
    })
}

/// A key that only barriers write.
const BARRIER_KEY: &[u8] = b"\xfebarrier";

/// A watcher of the barrier key on each stream, from the start.
const BARRIER: i64 = 1_000_000;

/// A watcher of the barrier key that starts in the past.
const LATE_BARRIER: i64 = 1_000_001;

/// The time that the servers have to send their watchers the same events.
const SETTLING: Duration = Duration::from_secs(3);
