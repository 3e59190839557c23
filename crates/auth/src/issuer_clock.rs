//! The age of a token, by the clock of the member that issued it.
//!
//! The wall clocks of members may differ by any amount. So a token names its issuer, and a time in it is compared with
//! the issuer's clock, whose distance from their own all members measure.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_kv::UnixSeconds;

/// The time on the wall clock of this member.
pub fn own_time() -> UnixSeconds {
    time_ahead(0)
}

/// The time on a wall clock that is so many milliseconds ahead of this member's.
pub fn time_ahead(millis: i64) -> UnixSeconds {
    let own = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let own = u64::try_from(own.as_millis()).unwrap_or(u64::MAX);
    UnixSeconds(own.saturating_add_signed(millis) / 1000)
}

/// True if a login that the log has brought was made within `ttl`. `issuer_time` is the time at its member, if known.
pub fn is_recent_login(issued: UnixSeconds, issuer_time: Option<UnixSeconds>, ttl: Duration) -> bool {
    let now = issuer_time.unwrap_or_else(own_time);
    Duration::from_secs(now.0.saturating_sub(issued.0)) <= ttl && !is_in_future(issued, now)
}

/// True if a token seems to be issued well after `now`. Then a clock was set back or is not known, and the token could
/// live for any time.
pub(crate) fn is_in_future(issued: UnixSeconds, now: UnixSeconds) -> bool {
    issued.0.saturating_sub(now.0) > TOLERANCE_SECS
}

/// More than the error of a measured clock, and than the usual corrections of a clock.
const TOLERANCE_SECS: u64 = 60;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_as_old_as_the_clock_of_its_member_says() {
        let ttl = Duration::from_secs(300);
        for issued in [own_time().0 - 86_400, own_time().0 + 86_400] {
            let is_recent = |now| is_recent_login(UnixSeconds(issued), now, ttl);
            assert!(is_recent(Some(UnixSeconds(issued + 299))));
            assert!(!is_recent(Some(UnixSeconds(issued + 301))));
            assert!(
                !is_recent(Some(UnixSeconds(issued - 3600))),
                "its clock was set back"
            );
            assert!(
                !is_recent(None),
                "a member that was frozen applies old logins too"
            );
        }
        assert!(is_recent_login(own_time(), None, ttl));
    }
}
