//! The flags of `quorate start` about comparing the members' data. Some of them are feature gates in etcd.

use super::values::duration;
use clap::Args;
use quorate_ctl::definition::boolean;
use quorate_server::CorruptionChecks;
use std::str::FromStr;
use std::time::Duration;

#[derive(Args)]
#[command(next_help_heading = "Corruption checks")]
pub(super) struct Corruption {
    /// Interval between corruption checks, in which the leader compares the data of all members. A CORRUPT alarm is
    /// raised for a member whose data differs from the majority. 0 disables this check [default: 5m with a cluster file,
    /// and otherwise 0]
    #[arg(
        long,
        alias = "experimental-corrupt-check-time",
        value_name = "DURATION",
        value_parser = duration
    )]
    corrupt_check_time: Option<Duration>,
    /// Check for corruption before serving clients, and exit if this member's data differs from the majority of
    /// members. Equivalent to --feature-gates=InitialCorruptCheck=true
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    experimental_initial_corrupt_check: bool,
    /// Run a corruption check at the interval set by --compact-hash-check-time. Applies only if
    /// --corrupt-check-time is unset or 0. Equivalent to --feature-gates=CompactHashCheck=true
    #[arg(long, alias = "compact-hash-check-enabled", value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set)]
    experimental_compact_hash_check_enabled: bool,
    /// Interval between the corruption checks enabled by --experimental-compact-hash-check-enabled
    #[arg(
        long,
        alias = "experimental-compact-hash-check-time",
        value_name = "DURATION",
        default_value = "1m",
        value_parser = duration
    )]
    compact_hash_check_time: Duration,
    /// Comma-separated etcd feature gates, each as NAME=true or NAME=false. The supported gates are
    /// InitialCorruptCheck, CompactHashCheck and AllAlpha, which sets both. Other gates are ignored
    #[arg(long, value_name = "GATES", default_value = "")]
    feature_gates: FeatureGates,
}

impl Corruption {
    /// Enables the periodic check, unless a flag has decided.
    pub(super) fn check_by_default(&mut self) {
        if self.checks().every.is_none() {
            self.corrupt_check_time.get_or_insert(DEFAULT_INTERVAL);
        }
    }

    /// The times at which members compare their data.
    pub(super) fn checks(&self) -> CorruptionChecks {
        let by_compaction =
            self.experimental_compact_hash_check_enabled || self.feature_gates.is_on("CompactHashCheck");
        let every = match self.corrupt_check_time {
            None | Some(Duration::ZERO) if by_compaction => Some(self.compact_hash_check_time),
            given => given,
        };
        CorruptionChecks {
            every: every.filter(|every| !every.is_zero()),
            at_start: self.experimental_initial_corrupt_check
                || self.feature_gates.is_on("InitialCorruptCheck"),
        }
    }

    /// Notes for the log about feature gates without effect.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let gates = self.feature_gates.0.iter().map(|(name, _)| name);
        let unserved =
            gates.filter(|name| !SERVED.contains(&name.as_str()) && !ALWAYS_ON.contains(&name.as_str()));
        unserved.map(|name| {
            let served = SERVED.join(", ");
            format!("--feature-gates: {name} has no effect; supported feature gates: {served}")
        })
    }
}

/// Feature gates by their names; true if the gate is on.
#[derive(Clone, Debug)]
struct FeatureGates(Vec<(String, bool)>);

impl FeatureGates {
    /// True if a gate is on. Its own setting wins over `AllAlpha`.
    fn is_on(&self, name: &str) -> bool {
        let said_of = |name: &str| {
            self.0
                .iter()
                .rfind(|(gate, _)| gate == name)
                .map(|(_, is_on)| *is_on)
        };
        said_of(name).or_else(|| said_of(ALL)).unwrap_or(false)
    }
}

impl FromStr for FeatureGates {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let gates = text.split(',').map(str::trim).filter(|gate| !gate.is_empty());
        let gates = gates.map(|gate| {
            let (name, value) = gate.split_once('=').unwrap_or((gate, ""));
            let is_on =
                boolean(value.trim()).map_err(|_| format!("{gate:?} must be NAME=true or NAME=false"))?;
            Ok((name.trim().to_owned(), is_on))
        });
        gates.collect::<Result<_, _>>().map(FeatureGates)
    }
}

const DEFAULT_INTERVAL: Duration = Duration::from_mins(5);
const ALL: &str = "AllAlpha";
const SERVED: [&str; 3] = ["InitialCorruptCheck", "CompactHashCheck", ALL];
/// Gates for what Quorate always does.
const ALWAYS_ON: [&str; 2] = ["LeaseCheckpoint", "LeaseCheckpointPersist"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::start::tests::parse;

    fn flags(line: &str) -> Result<Corruption, clap::Error> {
        parse(line).map(|options| options.corruption)
    }

    fn checks(line: &str) -> (Option<u64>, bool) {
        let CorruptionChecks { every, at_start } = flags(line).unwrap().checks();
        (every.map(|every| every.as_secs()), at_start)
    }

    #[test]
    fn every_way_that_etcd_has_to_ask_for_it_takes_effect() {
        assert_eq!(checks(""), (None, false));
        assert_eq!(checks("--corrupt-check-time 1h"), (Some(3600), false));
        assert_eq!(checks("--experimental-corrupt-check-time 9s"), (Some(9), false));
        assert_eq!(checks("--experimental-initial-corrupt-check"), (None, true));
        assert_eq!(checks("--feature-gates=InitialCorruptCheck=true"), (None, true));
        assert_eq!(
            checks("--experimental-compact-hash-check-enabled=true"),
            (Some(60), false)
        );
        let by_compaction = "--feature-gates CompactHashCheck=true --compact-hash-check-time 5s";
        assert_eq!(checks(by_compaction), (Some(5), false));
        assert_eq!(
            checks(&format!("{by_compaction} --corrupt-check-time 1h")),
            (Some(3600), false)
        );
        assert_eq!(
            checks("--feature-gates=AllAlpha=true,InitialCorruptCheck=false"),
            (Some(60), false)
        );
    }

    #[test]
    fn default_interval_yields_to_any_flag() {
        for (line, seconds) in [
            ("", Some(300)),
            ("--corrupt-check-time 0s", None),
            ("--corrupt-check-time 1h", Some(3600)),
            ("--feature-gates CompactHashCheck=true", Some(60)),
        ] {
            let mut flags = flags(line).unwrap();
            flags.check_by_default();
            assert_eq!(
                flags.checks().every.map(|every| every.as_secs()),
                seconds,
                "{line}"
            );
        }
    }

    #[test]
    fn a_gate_without_effect_is_noted_and_one_that_is_none_refused() {
        let gates = "--feature-gates=SetMemberLocalAddr=true,InitialCorruptCheck=true";
        let notes: Vec<String> = flags(gates).unwrap().notes().collect();
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].contains("SetMemberLocalAddr has no effect"), "{notes:?}");
        let error = flags("--feature-gates=InitialCorruptCheck")
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains("must be NAME=true"), "{error}");
    }
}
