//! Protection against guessed passwords: limits on the rate and the number of simultaneous logins.
//!
//! - After too many wrong passwords for a user from one address, logins of that user from there are checked
//!   one at a time, one every [`PACE`], and connections take turns. A wrong password is then reported only
//!   after a [`DELAY`]. So an attacker cannot lock out others behind the same address: the right password
//!   waits for a moment and is never refused.
//! - Repeating the same wrong password counts once, so that a client with an outdated password slows nobody
//!   down.
//! - Failures are counted by address and user together. So nobody can slow down a user at another address, or
//!   another user at the same one. Unknown users are treated like existing ones, and so are not revealed.
//! - At most [`AT_ONCE`] logins of an address are checked at once, and as many of one connection. So a
//!   connection with many logins delays others only briefly.
//! - The others wait. Their number is bounded for each connection, for each address and in all, and a login with a long
//!   name or password counts several times. An address without waiting logins is never refused.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::timeouts::LOG_PERIOD;
use quorate_connections::{LogThrottle, network_of};
use quorate_etcd_api::EtcdError;
use tokio::sync::{Mutex as FairMutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::ProvenPasswords;

/// The pending logins and recent failures of all clients.
pub(crate) struct LoginLimiter {
    /// The number of wrong passwords without consequences, because people and scripts make mistakes.
    free: u32,
    addresses: Mutex<HashMap<IpAddr, Address>>,
    /// The pending logins of all addresses. It changes only while `addresses` is locked.
    waiting: AtomicUsize,
    failures: Mutex<HashMap<Pair, Failures>>,
    /// Randomly keyed, so that an attacker cannot choose names whose hashes collide.
    hasher: RandomState,
    told: LogThrottle,
    told_of_refusals: LogThrottle,
}

/// An address and the hash of a user name. The name itself is not stored, because it may be long.
type Pair = (IpAddr, u64);

/// The pending logins from one address.
struct Address {
    waiting: usize,
    turns: Arc<Semaphore>,
    /// The connections by the port of the client.
    connections: HashMap<u16, Connection>,
}

/// The pending logins on one connection.
struct Connection {
    waiting: usize,
    turns: Arc<Semaphore>,
    /// Has one permit, so that a connection has at most one login in the line of a user.
    lined_up: Arc<Semaphore>,
    proven: Arc<ProvenPasswords>,
}

/// The wrong passwords for one user from one address.
struct Failures {
    /// The time at which all of them are forgiven.
    forgiven: Instant,
    /// The hashes of the latest wrong passwords.
    passwords: VecDeque<u64>,
    /// The time at which the next delayed login may be checked. The waiting login holds the lock, which is
    /// granted in order of arrival.
    next: Arc<FairMutex<Instant>>,
}

impl LoginLimiter {
    /// Creates the records. `free` wrong passwords have no consequences.
    pub(crate) fn new(free: u32) -> LoginLimiter {
        LoginLimiter {
            free,
            addresses: Mutex::default(),
            waiting: AtomicUsize::new(0),
            failures: Mutex::default(),
            hasher: RandomState::new(),
            told: LogThrottle::once_a_second(),
            told_of_refusals: LogThrottle::once_in(LOG_PERIOD),
        }
    }

    /// Waits until the password of a login may be checked.
    ///
    /// # Errors
    /// If too many logins are already waiting.
    pub(crate) async fn turn<'a>(
        &'a self,
        client: SocketAddr,
        user: &str,
        password: &str,
    ) -> Result<PasswordCheck<'a>, Status> {
        // An IPv6 network counts as one address, because whoever has one address in it has all.
        let weight = 1 + (user.len() + password.len()) / BYTES_OF_LOGIN;
        let Some(pending) = self.enter(network_of(client.ip()), client.port(), weight) else {
            if self.told_of_refusals.is_due((), Instant::now().into_std()) {
                tracing::warn!(%client, "rejecting authentication requests because too many are queued; \
                     configure clients to reuse their auth tokens");
            }
            return Err(EtcdError::RequestTooManyRequests.into());
        };
        let pair = (pending.address, self.hasher.hash_one(user));
        let mut permits = pending.permits().await;
        // Looked up only at this point, because logins that were checked before this one may have failed.
        let line = self.line(pair, user);
        if let Some(next) = &line {
            // A login that waits in the line must not keep others from its address waiting.
            drop(permits);
            pending.wait_in(next).await;
            permits = pending.permits().await;
        }
        Ok(PasswordCheck {
            pending,
            pair,
            password: self.hasher.hash_one(password),
            permits,
            has_waited: line.is_some(),
        })
    }

    /// Counts a login `weight` times; `None` if there is no room for it.
    fn enter(&self, address: IpAddr, port: u16, weight: usize) -> Option<PendingLogin<'_>> {
        let mut addresses = self.addresses.lock();
        let known = addresses.entry(address).or_insert_with(|| Address {
            waiting: 0,
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            connections: HashMap::new(),
        });
        let connection = known.connections.entry(port).or_insert_with(|| Connection {
            waiting: 0,
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            lined_up: Arc::new(Semaphore::new(1)),
            proven: Arc::default(),
        });
        // If there is no room, an address entry is in use anyway, and an unused connection entry is removed
        // here.
        let is_full = connection.waiting + weight > MAX_WAITING_OF_CONNECTION
            || known.waiting + weight > MAX_WAITING_OF_ADDRESS
            || self.waiting.load(Ordering::Relaxed) + weight > MAX_WAITING;
        if is_full && known.waiting > 0 {
            if connection.waiting == 0 {
                known.connections.remove(&port);
            }
            return None;
        }
        known.waiting += weight;
        connection.waiting += weight;
        self.waiting.fetch_add(weight, Ordering::Relaxed);
        Some(PendingLogin {
            attempts: self,
            address,
            port,
            weight,
            // All clients of a Unix socket have port 0, and must not share what one of them has proved.
            proven: match port {
                0 => Arc::default(),
                _ => Arc::clone(&connection.proven),
            },
            turns: [Arc::clone(&connection.turns), Arc::clone(&known.turns)],
            lined_up: Arc::clone(&connection.lined_up),
        })
    }

    fn leave(&self, address: IpAddr, port: u16, weight: usize) {
        let mut addresses = self.addresses.lock();
        self.waiting.fetch_sub(weight, Ordering::Relaxed);
        let Some(known) = addresses.get_mut(&address) else {
            // Cannot happen: an entry stays as long as a login from its address is pending.
            return;
        };
        known.waiting -= weight;
        if let Some(connection) = known.connections.get_mut(&port) {
            connection.waiting -= weight;
            if connection.waiting == 0 {
                known.connections.remove(&port);
            }
        }
        if known.waiting == 0 {
            addresses.remove(&address);
        }
    }

    /// The line in which a login must wait; `None` if it need not wait.
    fn line(&self, pair: Pair, user: &str) -> Option<Arc<FairMutex<Instant>>> {
        let now = Instant::now();
        let next = {
            let failures = self.failures.lock();
            let known = failures.get(&pair)?;
            let left = known.forgiven.saturating_duration_since(now);
            // Each failure counts for one `PAUSE`, so the time that is left tells how many still count.
            let is_free = left <= PAUSE.saturating_mul(self.free.saturating_sub(1));
            (!is_free).then(|| Arc::clone(&known.next))?
        };
        if self.told.is_due((), now.into_std()) {
            let (address, _) = pair;
            let user: String = user.escape_debug().take(MAX_SHOWN).collect();
            tracing::warn!(%address, user, "rate limiting authentication requests for this user and \
                 address after too many failed attempts (--max-failed-logins)");
        }
        Some(next)
    }

    fn fail(&self, pair: Pair, password: u64) {
        let now = Instant::now();
        let mut failures = self.failures.lock();
        if failures.len() >= MAX_PAIRS {
            failures.retain(|_, known| known.forgiven > now);
        }
        if failures.len() >= MAX_PAIRS {
            // Every entry cost somebody the time of a password hash, so filling the table again takes hours.
            failures.clear();
        }
        let known = failures.entry(pair).or_insert_with(|| Failures {
            forgiven: now,
            passwords: VecDeque::new(),
            next: Arc::new(FairMutex::new(now)),
        });
        if known.passwords.contains(&password) {
            return;
        }
        if known.passwords.len() == MAX_REMEMBERED {
            known.passwords.pop_front();
        }
        known.passwords.push_back(password);
        // Limited, so that after any number of failures one `PAUSE` without another makes the next login
        // free.
        let most = PAUSE.saturating_mul(self.free.max(1));
        known.forgiven = (known.forgiven.max(now) + PAUSE).min(now + most);
    }
}

/// A pending login, counted for its connection and its address until it is dropped.
struct PendingLogin<'a> {
    attempts: &'a LoginLimiter,
    address: IpAddr,
    port: u16,
    weight: usize,
    proven: Arc<ProvenPasswords>,
    /// The permits of the connection, and those of the address.
    turns: [Arc<Semaphore>; 2],
    lined_up: Arc<Semaphore>,
}

impl PendingLogin<'_> {
    /// Waits until the password may be checked.
    async fn permits(&self) -> [Option<OwnedSemaphorePermit>; 2] {
        let [connection, address] = &self.turns;
        // The semaphores are never closed, so a permit is always granted in the end.
        let connection = Arc::clone(connection).acquire_owned().await.ok();
        [connection, Arc::clone(address).acquire_owned().await.ok()]
    }

    /// Waits in the line for a user whose password was guessed too often.
    async fn wait_in(&self, next: &FairMutex<Instant>) {
        let _lined_up = self.lined_up.acquire().await;
        let mut next = next.lock().await;
        sleep_until(*next).await;
        *next = Instant::now() + PACE;
    }
}

impl Drop for PendingLogin<'_> {
    fn drop(&mut self) {
        self.attempts.leave(self.address, self.port, self.weight);
    }
}

/// A login whose password is being checked, until this is dropped.
pub(crate) struct PasswordCheck<'a> {
    pending: PendingLogin<'a>,
    pair: Pair,
    /// The hash of the password that was sent.
    password: u64,
    permits: [Option<OwnedSemaphorePermit>; 2],
    /// True if the login had to wait because of earlier failures.
    has_waited: bool,
}

impl PasswordCheck<'_> {
    /// The passwords that logins on the same connection have proved while this one was waiting.
    pub(crate) fn proven(&self) -> &ProvenPasswords {
        &self.pending.proven
    }

    /// Records a wrong password. Returns when the failure may be reported.
    pub(crate) async fn failed(self) {
        self.pending.attempts.fail(self.pair, self.password);
        // The delay is for this login only, and must not hold up others from its address.
        drop(self.permits);
        if self.has_waited {
            sleep(DELAY).await;
        }
    }

    /// Records the right password, which forgives all earlier failures.
    pub(crate) fn succeeded(self) {
        self.pending.attempts.failures.lock().remove(&self.pair);
    }
}

/// The time after which one wrong password is forgiven.
const PAUSE: Duration = Duration::from_secs(10);
/// The time between two delayed logins. It is short because etcd's clients give up after 2 seconds, and other
/// logins may be ahead.
const PACE: Duration = Duration::from_millis(200);
/// The delay before a wrong password is reported after too many failures.
const DELAY: Duration = Duration::from_secs(1);
const AT_ONCE: usize = 4;
const MAX_WAITING: usize = 8192;
const MAX_WAITING_OF_ADDRESS: usize = MAX_WAITING / 2;
const MAX_WAITING_OF_CONNECTION: usize = MAX_WAITING / 4;
/// The bytes of name and password for which a login counts once more.
const BYTES_OF_LOGIN: usize = 1024;
const MAX_PAIRS: usize = 100_000;
const MAX_REMEMBERED: usize = 16;
const MAX_SHOWN: usize = 64;

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::task::unconstrained;

    use super::*;

    const FREE: u32 = 10;

    fn from(last: u8, port: u16) -> SocketAddr {
        ([10, 0, 0, last], port).into()
    }

    /// True if a login is checked without waiting.
    fn may(attempts: &LoginLimiter, from: SocketAddr, user: &str) -> bool {
        attempts.turn(from, user, "right").now_or_never().is_some()
    }

    async fn fail(attempts: &LoginLimiter, from: SocketAddr, user: &str, password: &str) {
        attempts.turn(from, user, password).await.unwrap().failed().await;
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_guesses_must_wait_and_nobody_else() {
        let attempts = LoginLimiter::new(FREE);
        let (here, beside, elsewhere) = (from(1, 1), from(1, 2), from(2, 1));
        for guess in 0..FREE {
            assert!(may(&attempts, here, "alice"));
            fail(&attempts, here, "alice", &guess.to_string()).await;
        }
        assert!(may(&attempts, here, "bob"), "another user");
        assert!(may(&attempts, elsewhere, "alice"), "another address");

        // From here on each guess is delayed, and simultaneous guesses are checked one after the other.
        let started = Instant::now();
        for guess in 0..100 {
            fail(&attempts, here, "alice", &format!("more {guess}")).await;
        }
        assert!(started.elapsed() >= DELAY * 100, "{:?}", started.elapsed());
        let started = Instant::now();
        let many: Vec<String> = (0..100).map(|guess| format!("of many {guess}")).collect();
        futures::future::join_all(many.iter().map(|guess| fail(&attempts, here, "alice", guess))).await;
        assert!(started.elapsed() >= PACE * 99, "{:?}", started.elapsed());

        // Many guesses wait, but the right password on another connection is checked after at most one of
        // them.
        drop(attempts.turn(here, "alice", "first").await);
        let mut guesses: Vec<_> = (0..50)
            .map(|guess| Box::pin(attempts.turn(here, "alice", if guess % 2 == 0 { "a" } else { "b" })))
            .collect();
        guesses.iter_mut().for_each(|guess| {
            assert!(guess.now_or_never().is_none());
        });
        let started = Instant::now();
        let right = attempts.turn(beside, "alice", "right");
        let others = futures::future::join_all(guesses.into_iter().map(|guess| async {
            guess.await.unwrap().failed().await;
        }));
        tokio::select! {
            biased;
            turn = right => turn.unwrap().succeeded(),
            _ = others => panic!("guesses go first"),
        }
        assert!(started.elapsed() <= PACE * 3, "{:?}", started.elapsed());
        assert!(may(&attempts, here, "alice"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_same_wrong_password_is_one_guess() {
        let attempts = LoginLimiter::new(FREE);
        let (started, here) = (Instant::now(), from(1, 1));
        for _ in 0..100 * FREE {
            fail(&attempts, here, "alice", "old").await;
        }
        assert!(may(&attempts, from(1, 2), "alice"));
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_passwords_are_forgiven() {
        let (attempts, here) = (LoginLimiter::new(FREE), from(1, 1));
        for guess in 0..100 {
            fail(&attempts, here, "alice", &guess.to_string()).await;
        }
        tokio::time::advance(PAUSE * FREE).await;
        for guess in 100..100 + FREE {
            assert!(may(&attempts, here, "alice"));
            fail(&attempts, here, "alice", &guess.to_string()).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_that_succeeds_makes_up_for_those_that_failed() {
        let (attempts, here) = (LoginLimiter::new(FREE), from(1, 1));
        for guess in 0..3 * FREE {
            assert!(may(&attempts, here, "alice"));
            fail(&attempts, here, "alice", &guess.to_string()).await;
            attempts.turn(here, "alice", "right").await.unwrap().succeeded();
        }
        assert!(attempts.failures.lock().is_empty());
    }

    #[tokio::test]
    async fn an_address_waits_for_its_own_logins_only() {
        let attempts = LoginLimiter::new(FREE);
        let (here, elsewhere) = (from(1, 1), from(2, 1));
        let turn = |from| attempts.turn(from, "alice", "right");
        let mut held = Vec::new();
        for _ in 0..AT_ONCE {
            held.push(turn(here).await.unwrap());
        }
        let mut waiting = Box::pin(turn(here));
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        assert!(turn(elsewhere).await.is_ok());
        held.pop();
        assert!(waiting.await.is_ok());
        held.clear();
        assert!(attempts.addresses.lock().is_empty());
    }

    #[tokio::test]
    async fn waiting_logins_are_bounded_in_all_and_by_their_size() {
        let attempts = LoginLimiter::new(FREE);
        let long = "x".repeat(MAX_WAITING_OF_CONNECTION * BYTES_OF_LOGIN / 2 - 1);
        let turn = async |last, port, user: &str| attempts.turn(from(last, port), user, "").await;
        let mut held = Vec::new();
        for last in 0..4 {
            held.push(turn(last, 1, &long).await.unwrap());
            held.push(turn(last, 1, &long).await.unwrap());
            assert!(turn(last, 1, "alice").await.is_err(), "the connection is full");
        }
        assert!(turn(0, 2, "alice").await.is_err(), "the member is full");
        assert!(turn(9, 1, "alice").await.is_ok(), "an address without logins");
        held.pop();
        assert!(turn(0, 2, "alice").await.is_ok());
    }

    #[tokio::test]
    async fn a_connection_with_many_logins_leaves_room_for_others() {
        let attempts = LoginLimiter::new(FREE);
        let (here, beside) = (from(1, 1), from(1, 2));
        let mut many: Vec<_> = (0..MAX_WAITING)
            .map(|_| Box::pin(attempts.turn(here, "alice", "wrong")))
            .collect();
        let mut turns: Vec<_> = many
            .iter_mut()
            .filter_map(|login| unconstrained(login).now_or_never())
            .collect();
        assert_eq!(turns.iter().filter(|turn| turn.is_ok()).count(), AT_ONCE);
        let refused = turns.iter().filter(|turn| turn.is_err()).count();
        assert_eq!(refused, MAX_WAITING - MAX_WAITING_OF_CONNECTION);

        let mut other = Box::pin(attempts.turn(beside, "alice", "right"));
        assert!(futures::poll!(other.as_mut()).is_pending());
        turns.clear();
        assert!(other.await.is_ok());
    }
}
