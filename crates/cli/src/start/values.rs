//! Parsers for values of flags that have a form of their own.

use crate::args::{positive, whole};
use anyhow::Context;
use quorate_server::AutoCompaction;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;

/// Parses a number. As in etcd, 0 means the default.
pub(super) fn or_default(default: u64) -> impl Fn(&str) -> Result<NonZeroU64, String> + Clone {
    move |text| match whole(text) {
        Some(0) => Ok(NonZeroU64::new(default).unwrap_or(NonZeroU64::MIN)),
        _ => positive(text),
    }
}

/// Parses a number of bytes, which may have a unit: `512Mi`, `1.5G`, `8GB`, `8.589934592e+09`.
///
/// Units are read as by GNU's tools: `K`, `Ki` and `KiB` are 1024 bytes, `KB` is 1000.
pub(super) fn bytes<T: FromStr>(text: &str) -> Result<T, String> {
    let exact = text.parse().ok();
    let size = exact.or_else(|| whole(text)?.to_string().parse().ok());
    let size = size.or_else(|| scaled(text)?.to_string().parse().ok());
    size.ok_or_else(|| {
        "must be a size in bytes with an optional unit, such as 2147483648, 2GiB or 512M".to_owned()
    })
}

/// The whole bytes in a number with a unit, or with a fraction.
fn scaled(text: &str) -> Option<f64> {
    let text = text.trim().to_ascii_lowercase();
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = &text[number.len()..];
    let number: f64 = number.trim_end().parse().ok()?;
    if matches!(unit, "" | "b") {
        return (number.fract() == 0.0).then_some(number);
    }
    let mut prefixes = (1..).zip(['k', 'm', 'g', 't']);
    let (power, rest) = prefixes.find_map(|(power, prefix)| Some((power, unit.strip_prefix(prefix)?)))?;
    let base: f64 = match rest {
        "" | "i" | "ib" => 1024.0,
        "b" => 1000.0,
        _ => return None,
    };
    Some((number * base.powi(power)).round())
}

/// Parses a number of streams. As in etcd, 0 means no limit.
pub(super) fn streams(text: &str) -> Result<u32, String> {
    match whole(text).and_then(|number| u32::try_from(number).ok()) {
        Some(0) => Ok(u32::MAX),
        Some(number) => Ok(number),
        None => Err(format!("must be an integer between 0 and {}", u32::MAX)),
    }
}

/// Parses a duration as Go writes it: `1h30m`, `1.5s`, `300ms`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    quorate_operations::terminal::duration::parse(text).map_err(|_| NO_DURATION.to_owned())
}

/// Parses a duration for which, as in etcd, a negative one means the same as 0.
pub(super) fn duration_or_off(text: &str) -> Result<Duration, String> {
    quorate_operations::terminal::duration::parse_or_off(text).map_err(|_| NO_DURATION.to_owned())
}

const NO_DURATION: &str = "must be a duration such as 300ms, 10s or 1h30m";

/// The compaction that `--auto-compaction-mode` and `--auto-compaction-retention` ask for, or `None` to keep
/// all.
///
/// # Errors
///
/// If the retention is not a number. With the mode `periodic` it may be a duration too.
pub(super) fn auto_compaction(mode: &str, retention: &str) -> anyhow::Result<Option<AutoCompaction>> {
    let number = retention.parse::<u64>().ok();
    if number == Some(0) || retention.is_empty() {
        return Ok(None);
    }
    if mode == "revision" {
        let kept = number.with_context(|| {
            format!(
                "--auto-compaction-retention {retention:?} must be a number of revisions when \
                 --auto-compaction-mode is revision"
            )
        })?;
        return Ok(Some(AutoCompaction::Revisions(kept)));
    }
    let kept = match number {
        Some(hours) => quorate_operations::terminal::duration::parse(&format!("{hours}h")).ok(),
        None => quorate_operations::terminal::moment::with_days(retention),
    };
    let kept = kept.with_context(|| {
        format!(
            "--auto-compaction-retention {retention:?} must be a number of hours or a duration such as 30m or 7d"
        )
    })?;
    Ok((!kept.is_zero()).then_some(AutoCompaction::Periodic(kept)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_may_have_a_unit() {
        for (text, size) in [
            ("1G", 1 << 30),
            ("512m", 512 << 20),
            ("1.5Gi", 3 << 29),
            ("2 TiB", 2 << 40),
            ("8GB", 8_000_000_000),
            ("8.589934592e+09", 8 << 30),
            ("100B", 100),
            ("-1", -1),
            ("9223372036854775807", i64::MAX),
        ] {
            assert_eq!(bytes::<i64>(text), Ok(size), "{text}");
        }
        for text in [
            "",
            "G",
            "1.5",
            "1,5G",
            "1X",
            "1Gbit",
            "inf",
            "1e999",
            "9999999999T",
            "-1G",
            "0M",
        ] {
            assert!(bytes::<NonZeroU64>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn retention_depends_on_the_mode() {
        let kept = |mode, retention| auto_compaction(mode, retention).unwrap();
        let periodic = |seconds| Some(AutoCompaction::Periodic(Duration::from_secs(seconds)));
        assert_eq!(kept("periodic", "0"), None);
        assert_eq!(kept("periodic", "1"), periodic(3600));
        assert_eq!(kept("periodic", "30m"), periodic(1800));
        assert_eq!(kept("periodic", "7d"), periodic(7 * 24 * 3600));
        assert_eq!(kept("revision", "1000"), Some(AutoCompaction::Revisions(1000)));
        for (mode, retention) in [("revision", "1h"), ("periodic", "soon"), ("periodic", "-1")] {
            let error = auto_compaction(mode, retention).unwrap_err().to_string();
            assert!(error.contains("--auto-compaction-retention"), "{error}");
        }
    }
}
