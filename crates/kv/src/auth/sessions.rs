//! The table of valid tokens, which each member keeps for itself.
//!
//! - Every login reaches all members through the log. Using a token extends it only on the member where it is
//!   used.
//! - A member may apply a login long after it was made, for example when it replays its log. So the first use of a
//!   token asks the caller whether the login is recent. The table itself compares no wall clocks.
//! - Nothing replicated depends on this table. A member may lose it at any time; clients then log in again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::command::TokenEvent;
use super::types::{TokenDigest, UnixSeconds, UserName};

/// The tokens that one member accepts.
#[derive(Debug)]
pub struct TokenTable {
    ttl: Duration,
    capacity: usize,
    open: BTreeMap<TokenDigest, TokenEntry>,
    by_deadline: BTreeSet<(Duration, TokenDigest)>,
}

#[derive(Debug)]
struct TokenEntry {
    user: UserName,
    deadline: Duration,
    /// The time of the login by the clock of its member. `None` after the first use.
    unused: Option<UnixSeconds>,
}

/// The time of an event, by two clocks of this member.
#[derive(Clone, Copy, Debug)]
pub struct EventTime {
    /// The steady clock: the time since any fixed origin.
    pub steady: Duration,
    /// The wall clock, in seconds since 1970.
    pub wall: UnixSeconds,
}

impl TokenTable {
    /// Creates an empty table. Each token expires `ttl` after its last use.
    #[must_use]
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            capacity: MAX_SESSIONS,
            open: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
        }
    }

    /// Keeps only as many tokens as fit into `bytes`.
    #[must_use]
    pub fn with_max_bytes(self, bytes: usize) -> Self {
        let capacity = (bytes / TOKEN_BYTES).clamp(1, MAX_SESSIONS);
        Self { capacity, ..self }
    }

    /// As [`Self::apply`], for a program whose members share one wall clock: it drops a login that is too old by that.
    pub fn observe(&mut self, event: &TokenEvent, now: EventTime) {
        if let TokenEvent::Opened { issued, .. } = event
            && Duration::from_secs(now.wall.0.saturating_sub(issued.0)) >= self.ttl
        {
            return;
        }
        self.apply(event, now.steady);
    }

    /// Applies an event that the keyspace has reported. `now` is the time since any fixed origin.
    pub fn apply(&mut self, event: &TokenEvent, now: Duration) {
        self.forget_overdue(now);
        match event {
            TokenEvent::Opened { digest, user, issued } => {
                self.insert(*digest, user.clone(), Some(*issued), now);
            }
            TokenEvent::UserClosed { user } => self.close(user),
            TokenEvent::AllClosed => self.clear(),
        }
    }

    /// Returns the user of a valid token, and extends the token by another `ttl`.
    pub fn find(&mut self, digest: TokenDigest, now: Duration) -> Option<UserName> {
        self.find_recent(digest, now, |_| true)
    }

    /// As [`Self::find`], but the first use of a token succeeds only if `is_recent` says so of its login.
    pub fn find_recent(
        &mut self,
        digest: TokenDigest,
        now: Duration,
        is_recent: impl FnOnce(UnixSeconds) -> bool,
    ) -> Option<UserName> {
        self.forget_overdue(now);
        let entry = self.open.get(&digest)?;
        if entry.unused.is_some_and(|issued| !is_recent(issued)) {
            return None;
        }
        let user = entry.user.clone();
        self.insert(digest, user.clone(), None, now);
        Some(user)
    }

    /// Forgets all tokens.
    pub fn clear(&mut self) {
        self.open.clear();
        self.by_deadline.clear();
    }

    fn insert(&mut self, digest: TokenDigest, user: UserName, unused: Option<UnixSeconds>, now: Duration) {
        // The old deadline has to go, or the token would still end then.
        self.remove(digest);
        let deadline = now.saturating_add(self.ttl);
        self.open.insert(
            digest,
            TokenEntry {
                user,
                deadline,
                unused,
            },
        );
        self.by_deadline.insert((deadline, digest));
        if self.open.len() > self.capacity
            && let Some(&(_, next)) = self.by_deadline.first()
        {
            self.remove(next);
        }
    }

    fn remove(&mut self, digest: TokenDigest) {
        if let Some(session) = self.open.remove(&digest) {
            self.by_deadline.remove(&(session.deadline, digest));
        }
    }

    fn close(&mut self, user: &UserName) {
        let theirs = self.open.iter().filter(|(_, session)| session.user == *user);
        let theirs: Vec<TokenDigest> = theirs.map(|(digest, _)| *digest).collect();
        theirs.into_iter().for_each(|digest| self.remove(digest));
    }

    fn forget_overdue(&mut self, now: Duration) {
        while let Some(&(deadline, digest)) = self.by_deadline.first()
            && deadline <= now
        {
            self.remove(digest);
        }
    }
}

/// The most tokens kept, some 100 MB. Beyond it, the token that was unused for longest is dropped.
const MAX_SESSIONS: usize = 500_000;
/// The memory of one token.
const TOKEN_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn at(secs: u64) -> EventTime {
        EventTime {
            steady: Duration::from_secs(secs),
            wall: UnixSeconds(1_000_000 + secs),
        }
    }

    fn opened(token: u8, user: &str, issued: u64) -> TokenEvent {
        TokenEvent::Opened {
            digest: digest(token),
            user: name(user),
            issued: at(issued).wall,
        }
    }

    fn digest(token: u8) -> TokenDigest {
        TokenDigest([token; 32])
    }

    fn name(user: &str) -> UserName {
        UserName::parse(user).unwrap()
    }

    fn find(sessions: &mut TokenTable, token: u8, secs: u64) -> Option<String> {
        let user = sessions.find(digest(token), Duration::from_secs(secs));
        user.map(|user| user.to_string())
    }

    #[test]
    fn a_token_lives_on_while_it_is_used() {
        let mut sessions = TokenTable::new(TTL);
        sessions.observe(&opened(1, "alice", 0), at(0));
        assert_eq!(find(&mut sessions, 1, 299).as_deref(), Some("alice"));
        assert_eq!(find(&mut sessions, 1, 598).as_deref(), Some("alice"));
        assert_eq!(find(&mut sessions, 1, 898), None, "300 s after its last use");
        assert_eq!(find(&mut sessions, 2, 898), None, "never opened");
    }

    #[test]
    fn a_log_that_is_applied_again_revives_no_token() {
        let mut sessions = TokenTable::new(TTL);
        sessions.observe(&opened(1, "alice", 0), at(300));
        sessions.observe(&opened(2, "alice", 1), at(300));
        assert_eq!(find(&mut sessions, 1, 300), None);
        assert!(find(&mut sessions, 2, 300).is_some());
    }

    #[test]
    fn only_the_first_use_asks_for_the_age_of_the_login() {
        let (mut sessions, now) = (TokenTable::new(TTL), Duration::ZERO);
        sessions.apply(&opened(1, "alice", 7), now);
        assert_eq!(sessions.find_recent(digest(1), now, |_| false), None);
        let is_as_applied = |issued| issued == at(7).wall;
        assert!(sessions.find_recent(digest(1), now, is_as_applied).is_some());
        assert!(sessions.find_recent(digest(1), now, |_| false).is_some());
    }

    #[test]
    fn a_user_who_changes_loses_its_tokens_and_nobody_else_does() {
        let mut sessions = TokenTable::new(TTL);
        sessions.observe(&opened(1, "alice", 0), at(0));
        sessions.observe(&opened(2, "bob", 0), at(0));
        sessions.observe(&TokenEvent::UserClosed { user: name("alice") }, at(1));
        assert_eq!(find(&mut sessions, 1, 1), None);
        assert!(find(&mut sessions, 2, 1).is_some());
        sessions.observe(&TokenEvent::AllClosed, at(2));
        assert_eq!(find(&mut sessions, 2, 2), None);
    }

    #[test]
    fn the_token_that_was_unused_for_longest_gives_way() {
        let mut sessions = TokenTable::new(TTL).with_max_bytes(2 * TOKEN_BYTES);
        for number in 1..=3 {
            sessions.apply(&opened(number, "alice", 0), at(number.into()).steady);
        }
        let kept = [1, 2, 3].map(|number| sessions.find(digest(number), at(4).steady).is_some());
        assert_eq!(kept, [false, true, true]);
    }
}
