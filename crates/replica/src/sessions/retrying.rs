//! The client's end of a session, on a member or outside of the cluster: it repeats each command until its outcome is
//! known.
//!
//! - Many requests may be under way at once. They are applied in any order.
//! - A request that is given up, at its deadline or because its future was dropped, counts as acknowledged: it is
//!   refused once a later one was applied.
//! - A session that has expired is replaced by a new one. A request moves on to the new one only if it is certain
//!   that the old one did not apply it.
//!
//! Left out: the way to the cluster, which is a [`Link`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::command::{Command, Reply, Seq, SessionId};
use super::outstanding::Outstanding;
use super::table::{Refusal, TimeToLive};
use crate::blocking::in_runtime;
use crate::replica::{FIRST_PAUSE, LONGEST_PAUSE};

/// The way by which the commands of a session reach the log.
pub(crate) trait Link: Send + Sync + 'static {
    /// The machine's response.
    type Response: Send;
    /// A reason of the link's own for which a command has no reply.
    type Error: Send;

    /// Proposes a command once. The future must not keep the link alive.
    fn attempt(
        &self,
        command: Command<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Attempt<Self>> + Send + use<Self>;

    /// Proposes a command, if that needs no waiting, and ignores its outcome.
    fn send_and_forget(&self, command: Command<Bytes>);

    /// The number from which the requests of a new session are counted.
    fn count_from(&self) -> u64 {
        0
    }

    /// Waits between two attempts, for `longest` at most.
    fn pause(&self, longest: Duration) -> impl Future<Output = ()> + Send;
}

/// The outcome of one attempt.
pub(crate) type Attempt<L> = Result<Reply<<L as Link>::Response>, Miss<<L as Link>::Error>>;

/// The reason why an attempt has no reply.
pub(crate) enum Miss<E> {
    /// It applied nothing, and another attempt may succeed.
    Later(E),
    /// It applied nothing, and another attempt is of no use.
    Never(E),
    /// It may be applied.
    Unknown,
    /// Its timeout has run out. It may be applied.
    TimedOut,
    /// It may be applied, and there can be no further attempt.
    Broken(E),
}

/// The reason why a request has no response.
pub(crate) enum GaveUp<E> {
    /// The link's error. The command is not applied, unless the link is broken.
    Link(E),
    /// The command is not applied.
    Refused(Refusal),
    /// The command is not applied, because earlier requests of the session took all the time.
    Overloaded,
    /// The command is not applied, because no session was opened in time.
    NotOpened,
    /// The command was applied, but its response was not kept or is too large.
    ResponseLost,
    /// The command may have been applied before its session expired.
    Ended,
    /// The command may be applied.
    Unknown,
}

/// A session, and those that replace it. Dropping it closes the present one.
pub(crate) struct Retrying<L: Link> {
    pub(crate) link: L,
    pub(crate) ttl: TimeToLive,
    present: Mutex<Arc<Open>>,
    /// Held by the one request that opens the next session.
    opening: tokio::sync::Mutex<()>,
}

/// One session in the log.
struct Open {
    id: SessionId,
    /// The value of `Link::count_from`, which is added to the numbers in `outstanding` when they are sent.
    offset: u64,
    outstanding: Mutex<Outstanding>,
    /// Notified whenever a request ends, to wake those that wait for room in the window.
    ended: Notify,
    has_expired: AtomicBool,
}

impl<L: Link> Retrying<L> {
    /// Opens a session, and keeps it alive.
    pub(crate) async fn open(
        link: L,
        ttl: TimeToLive,
        deadline: Instant,
    ) -> Result<Arc<Self>, GaveUp<L::Error>> {
        let present = Mutex::new(Open::new(&link, ttl, deadline).await?);
        let session = Arc::new(Self {
            link,
            ttl,
            present,
            opening: tokio::sync::Mutex::new(()),
        });
        // Weak, because this task must not keep the session open by itself.
        in_runtime(|| {
            tokio::spawn(keep_alive(
                Arc::downgrade(&session),
                ttl.duration() / SIGNS_OF_LIFE,
            ))
        });
        Ok(session)
    }

    /// The id of the present session.
    pub(crate) fn id(&self) -> SessionId {
        self.present.lock().id
    }

    /// Proposes a command of the machine, and repeats it until its outcome is known.
    pub(crate) async fn propose(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<L::Response, GaveUp<L::Error>> {
        loop {
            let open = self.living(deadline).await?;
            match self.propose_in(&open, &command, deadline).await {
                Err(GaveUp::Refused(refusal)) if ends_session(refusal) && Instant::now() < deadline => {}
                outcome => return outcome,
            }
        }
    }

    /// The present session, or a new one if that has expired.
    async fn living(&self, deadline: Instant) -> Result<Arc<Open>, GaveUp<L::Error>> {
        let present = || Some(Arc::clone(&self.present.lock())).filter(|open| !open.has_expired());
        if let Some(open) = present() {
            return Ok(open);
        }
        let opening = in_runtime(|| timeout_at(deadline, self.opening.lock())).await;
        let _opening = opening.map_err(|_elapsed| GaveUp::NotOpened)?;
        if let Some(open) = present() {
            return Ok(open);
        }
        // Boxed, so that the future of every proposal stays small.
        let open = Box::pin(Open::new(&self.link, self.ttl, deadline)).await?;
        let old = std::mem::replace(&mut *self.present.lock(), Arc::clone(&open));
        tracing::info!("{} expired; continuing with {}", old.id, open.id);
        Ok(open)
    }

    async fn propose_in(
        &self,
        open: &Open,
        command: &Bytes,
        deadline: Instant,
    ) -> Result<L::Response, GaveUp<L::Error>> {
        let request = open.begin(deadline).await.ok_or(GaveUp::Overloaded)?;
        let mut attempts = Attempts::new(&self.link, deadline);
        loop {
            // Made anew for each attempt, because more requests may have been acknowledged meanwhile.
            let command = || Command::Apply {
                session: open.id,
                seq: Seq(open.offset + request.seq.0),
                acknowledged_below: open.acknowledged_below(),
                command: command.clone(),
            };
            let refusal = match attempts.until_reply(command).await? {
                Reply::Applied(response) => return Ok(response),
                Reply::Refused(refusal) => refusal,
                Reply::Opened(_) | Reply::Done => return Err(GaveUp::Unknown),
            };
            open.note(refusal);
            // The window moves on when earlier requests end.
            if matches!(refusal, Refusal::BeyondWindow { .. }) && attempts.wait().await {
                continue;
            }
            return Err(match (refusal, attempts.is_unknown) {
                (Refusal::ResponseNotKept, _) => GaveUp::ResponseLost,
                // An earlier attempt may have been applied before the session ended.
                (_, true) if ends_session(refusal) => GaveUp::Ended,
                (_, true) => GaveUp::Unknown,
                (_, false) => GaveUp::Refused(refusal),
            });
        }
    }
}

impl<L: Link> Drop for Retrying<L> {
    fn drop(&mut self) {
        // If closing fails, the session expires.
        let session = self.id();
        self.link.send_and_forget(Command::Close { session });
    }
}

impl Open {
    async fn new<L: Link>(
        link: &L,
        ttl: TimeToLive,
        deadline: Instant,
    ) -> Result<Arc<Self>, GaveUp<L::Error>> {
        // An earlier attempt may have opened a session too. Nobody knows its id, so it expires.
        let mut attempts = Attempts::new(link, deadline);
        match attempts.until_reply(|| Command::Open { ttl }).await {
            Ok(Reply::Opened(id)) => Ok(Arc::new(Self {
                id,
                offset: link.count_from(),
                outstanding: Mutex::new(Outstanding::new(WINDOW)),
                ended: Notify::new(),
                has_expired: AtomicBool::new(false),
            })),
            Ok(Reply::Refused(refusal)) => Err(GaveUp::Refused(refusal)),
            Ok(Reply::Applied(_) | Reply::Done) | Err(GaveUp::Unknown) => Err(GaveUp::NotOpened),
            Err(other) => Err(other),
        }
    }

    /// Begins a request once there is room in the window. `None` if the deadline comes first.
    async fn begin(&self, deadline: Instant) -> Option<ActiveRequest<'_>> {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            // Registered before the look at the window: otherwise a request could end in between without a
            // wake-up.
            ended.as_mut().enable();
            if let Some(seq) = self.outstanding.lock().begin() {
                return Some(ActiveRequest { open: self, seq });
            }
            in_runtime(|| timeout_at(deadline, ended)).await.ok()?;
        }
    }

    fn acknowledged_below(&self) -> Seq {
        Seq(self.offset + self.outstanding.lock().acknowledged_below().0)
    }

    fn note(&self, refusal: Refusal) {
        if ends_session(refusal) {
            self.has_expired.store(true, Ordering::Relaxed);
        }
    }

    fn has_expired(&self) -> bool {
        self.has_expired.load(Ordering::Relaxed)
    }
}

/// True if the session can no longer be used. A client never acknowledges a request that it still waits for. So if such
/// a request is refused as acknowledged, the session id belongs to another client.
fn ends_session(refusal: Refusal) -> bool {
    matches!(refusal, Refusal::UnknownSession(_) | Refusal::Acknowledged { .. })
}

/// A request that is under way. Dropping it acknowledges its response, or gives it up.
struct ActiveRequest<'a> {
    open: &'a Open,
    seq: Seq,
}

impl Drop for ActiveRequest<'_> {
    fn drop(&mut self) {
        self.open.outstanding.lock().end(self.seq);
        self.open.ended.notify_waiters();
    }
}

/// Repeated attempts at one request.
pub(crate) struct Attempts<'a, L> {
    link: &'a L,
    deadline: Instant,
    timeout: Duration,
    pause: Duration,
    /// True if an earlier attempt may be applied. A later refusal then does not prove that the command was not.
    is_unknown: bool,
}

impl<'a, L: Link> Attempts<'a, L> {
    pub(crate) fn new(link: &'a L, deadline: Instant) -> Self {
        Self {
            link,
            deadline,
            timeout: FIRST_TIMEOUT,
            pause: FIRST_PAUSE,
            is_unknown: false,
        }
    }

    /// Proposes a command until it has a reply.
    async fn until_reply(
        &mut self,
        command: impl Fn() -> Command<Bytes>,
    ) -> Result<Reply<L::Response>, GaveUp<L::Error>> {
        let link = self.link;
        self.repeat(|timeout| link.attempt(command(), timeout)).await
    }

    /// Makes attempts until one has a reply. Each is given its timeout.
    pub(crate) async fn repeat<F: Future<Output = Attempt<L>>>(
        &mut self,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<Reply<L::Response>, GaveUp<L::Error>> {
        loop {
            let begun = Instant::now();
            let left = self.deadline.saturating_duration_since(begun);
            let (error, may_pass) = match attempt(self.timeout.min(left)).await {
                Ok(reply) => return Ok(reply),
                Err(Miss::Broken(error)) => return Err(GaveUp::Link(error)),
                Err(Miss::Later(error)) => {
                    // An attempt that needed most of its time, to connect or for a slow query, gets more.
                    if begun.elapsed() >= self.timeout / 2 {
                        self.timeout = self.timeout.saturating_mul(2);
                    }
                    (Some(error), true)
                }
                Err(Miss::Never(error)) => (Some(error), false),
                Err(Miss::Unknown) => (None, true),
                Err(Miss::TimedOut) => {
                    // Wait longer each time: repetitions make a slow cluster slower.
                    self.timeout = self.timeout.saturating_mul(2);
                    (None, true)
                }
            };
            self.is_unknown |= error.is_none();
            if !may_pass || !self.wait().await {
                let certain = error.filter(|_| !self.is_unknown);
                return Err(certain.map_or(GaveUp::Unknown, GaveUp::Link));
            }
        }
    }

    /// Waits until another attempt is due. False if the deadline comes first.
    async fn wait(&mut self) -> bool {
        // The attempt needs time too: one without any would end with an unknown outcome.
        if Instant::now() + self.pause * 2 >= self.deadline {
            return false;
        }
        Box::pin(self.link.pause(self.pause)).await;
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        true
    }
}

/// Renews the present session as long as there is a handle.
async fn keep_alive<L: Link>(session: Weak<Retrying<L>>, every: Duration) {
    loop {
        tokio::time::sleep(every).await;
        let Some(session) = session.upgrade() else { return };
        let open = Arc::clone(&session.present.lock());
        // The next request opens another.
        if open.has_expired() {
            continue;
        }
        let sign = Command::KeepAlive {
            session: open.id,
            acknowledged_below: open.acknowledged_below(),
        };
        let reply = session.link.attempt(sign, every);
        // The session must not be kept open by this task while it waits for the answer.
        drop(session);
        if let Ok(Reply::Refused(refusal)) = reply.await {
            open.note(refusal);
        }
    }
}

/// The number of requests that may be under way, counted from the oldest.
pub(crate) const WINDOW: u64 = 128;
/// The time after which the first attempt is repeated.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of renewals within one time to live.
const SIGNS_OF_LIFE: u32 = 3;

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Gives prepared outcomes, and notes the session of each command of the machine.
    #[derive(Default)]
    struct Script {
        outcomes: Mutex<VecDeque<Attempt<Self>>>,
        used: Mutex<Vec<u64>>,
    }

    impl Link for Script {
        type Response = u8;
        type Error = ();

        fn attempt(
            &self,
            command: Command<Bytes>,
            _: Duration,
        ) -> impl Future<Output = Attempt<Self>> + Send + use<> {
            if let Command::Apply { session, .. } = command {
                self.used.lock().push(session.0);
            }
            std::future::ready(self.outcomes.lock().pop_front().unwrap())
        }

        fn send_and_forget(&self, _: Command<Bytes>) {}

        async fn pause(&self, _: Duration) {}
    }

    #[tokio::test]
    async fn only_a_command_that_was_surely_not_applied_moves_on_to_the_next_session() {
        let opened = |id| Ok(Reply::Opened(SessionId(id)));
        let expired = |id| Ok(Reply::Refused(Refusal::UnknownSession(SessionId(id))));
        let script = Script::default();
        script.outcomes.lock().extend([
            opened(1),
            Err(Miss::Later(())),
            expired(1),
            opened(2),
            Ok(Reply::Applied(10)),
            Err(Miss::TimedOut),
            expired(2),
            opened(3),
            Ok(Reply::Applied(30)),
        ]);
        let hour = Duration::from_secs(3600);
        let deadline = Instant::now() + hour;
        let session = Retrying::open(script, TimeToLive::new(hour), deadline)
            .await
            .ok()
            .unwrap();
        let propose = || session.propose(Bytes::new(), deadline);
        assert!(matches!(propose().await, Ok(10)));
        assert!(matches!(propose().await, Err(GaveUp::Ended)));
        assert!(matches!(propose().await, Ok(30)));
        assert_eq!(*session.link.used.lock(), [1, 1, 2, 2, 2, 3]);
    }
}
