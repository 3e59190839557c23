//! Times and long durations, as people and their tools write them.

use super::duration;
use chrono::DateTime;
use std::time::{Duration, SystemTime};

/// A time in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// This time.
    At(SystemTime),
    /// This long ago.
    Ago(Duration),
}

impl Moment {
    /// Reads a time with its zone, as RFC 3339, PostgreSQL, `date` and Go print it, or the duration since that time.
    ///
    /// # Errors
    ///
    /// If it is neither, or in the future.
    pub fn parse(text: &str) -> Result<Moment, &'static str> {
        let zoned = text
            .strip_suffix(" UTC")
            .filter(|rest| rest.contains('+'))
            .unwrap_or(text);
        let mut forms = ["%+", "%FT%T%.f%#z", "%F %T%.f%#z", "%FT%R%#z", "%F %R%#z"].into_iter();
        match forms
            .find_map(|form| DateTime::parse_from_str(zoned, form).ok())
            .map(SystemTime::from)
        {
            Some(time) if time > SystemTime::now() + Duration::from_secs(60) => {
                Err("the timestamp is in the future; check its time zone")
            }
            Some(time) => Ok(Moment::At(time)),
            None => with_days(text).map(Moment::Ago).ok_or(
                "expected a timestamp with a time zone, such as 2026-01-31T12:00:00Z or \
                 2026-01-31T13:00:00+01:00, or a duration before now, such as 15m",
            ),
        }
    }

    /// The time, by this machine's clock.
    pub fn time(self) -> SystemTime {
        match self {
            Moment::At(time) => time,
            Moment::Ago(ago) => SystemTime::now()
                .checked_sub(ago)
                .unwrap_or(SystemTime::UNIX_EPOCH),
        }
    }
}

/// Reads a duration that may begin with days, as in `15m` or `1d12h`.
pub fn with_days(text: &str) -> Option<Duration> {
    let parse = |text: &str| duration::parse(text).ok();
    match text.split_once('d') {
        None => parse(text),
        Some((days, "")) => Some(parse(&format!("{days}h"))? * 24),
        Some((days, rest)) => Some(parse(&format!("{days}h"))? * 24 + parse(rest)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_tools_print_it_and_needs_its_zone() {
        let noon = Moment::At(SystemTime::UNIX_EPOCH + Duration::from_secs(12 * 3600));
        for rest in [
            "T12:00:00Z",
            "T12:00Z",
            " 12:00:00+00",
            "T13:00:00+0100",
            " 12:00:00 UTC",
            " 12:00:00.000 +0000 UTC",
        ] {
            assert_eq!(Moment::parse(&format!("1970-01-01{rest}")), Ok(noon), "{rest}");
        }
        assert_eq!(Moment::parse("1d"), Ok(Moment::Ago(Duration::from_secs(86_400))));
        for text in ["1970-01-01T12:00:00", "9999-01-01T12:00:00Z", "yesterday", "15"] {
            assert!(Moment::parse(text).is_err(), "{text}");
        }
    }
}
