//! Flags and variables of etcd's that `quorate start` does not support.
//!
//! - A flag that means nothing here is accepted, with a note in the log. If a node without it would do harm,
//!   it is refused (`unserved.rs`), unless its value turns it off.
//! - An unknown variable only causes a warning. Kubernetes, for one, gives a process variables that begin
//!   like etcd's for a service of that name.

use super::unserved::GROUPS;
use clap::{Arg, ArgAction, ArgMatches};

/// A flag of etcd's that is not supported.
pub(crate) struct UnsupportedFlag {
    /// Its name without dashes.
    pub(crate) name: &'static str,
    takes: FlagKind,
    pub(crate) handling: Handling,
    /// The reason, as the rest of a sentence.
    pub(crate) why: &'static str,
}

/// The kind of a flag: only a switch can stand without a value.
#[derive(Clone, Copy)]
enum FlagKind {
    Switch,
    Value,
}

/// All flags of etcd's that are not supported, sorted by name.
pub(crate) fn unserved() -> Vec<UnsupportedFlag> {
    let mut flags = Vec::new();
    for group in GROUPS {
        let switches = group.switches.iter().map(|name| (*name, FlagKind::Switch));
        let values = group.values.iter().map(|name| (*name, FlagKind::Value));
        flags.extend(switches.chain(values).map(|(name, takes)| UnsupportedFlag {
            name,
            takes,
            handling: group.handling,
            why: group.why,
        }));
    }
    flags.sort_by_key(|flag| flag.name);
    flags
}

/// The effect of a flag that is not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handling {
    /// It is accepted, and the log says that it has no effect.
    Noted,
    /// The node does not start with it, unless its value is one of [`OFF_VALUES`].
    Refused,
}

impl UnsupportedFlag {
    /// The flag for the parser. The help does not show it.
    pub(crate) fn arg(&self) -> Arg {
        let arg = Arg::new(self.name)
            .long(self.name)
            .hide(true)
            .action(ArgAction::Set);
        match self.takes {
            FlagKind::Value => arg.num_args(1).allow_hyphen_values(true),
            FlagKind::Switch => arg
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true"),
        }
    }
}

/// The flags among `matches` that have no effect.
///
/// # Errors
///
/// If one of the flags is refused.
pub(crate) fn ineffective(matches: &ArgMatches) -> Result<Vec<UnsupportedFlag>, String> {
    let mut ineffective = Vec::new();
    for flag in unserved() {
        let Some(value) = matches.get_one::<String>(flag.name) else {
            continue;
        };
        let (name, why) = (flag.name, flag.why);
        match flag.handling {
            Handling::Noted => ineffective.push(flag),
            Handling::Refused if OFF_VALUES.contains(&value.as_str()) => {}
            Handling::Refused => {
                return Err(format!("unsupported etcd flag --{name}: {why}"));
            }
        }
    }
    Ok(ineffective)
}

/// A note for the log about flags that have no effect, in one line with the reasons. `None` without flags.
pub(crate) fn note(mut flags: Vec<UnsupportedFlag>) -> Option<String> {
    if let [flag] = flags.as_slice() {
        return Some(format!("--{} has no effect: {}", flag.name, flag.why));
    }
    flags.sort_by_key(|flag| (flag.why, flag.name));
    let groups = flags.chunk_by(|a, b| a.why == b.why).map(|group| {
        let names: Vec<String> = group.iter().map(|flag| format!("--{}", flag.name)).collect();
        format!("{} ({})", names.join(", "), group[0].why)
    });
    let groups: Vec<String> = groups.collect();
    (!groups.is_empty()).then(|| format!("these flags have no effect: {}", groups.join("; ")))
}

/// The variables among `set` that look like settings of a node but belong to none of its `flags`,
/// sorted. An empty variable counts as unset.
pub(crate) fn unread_variables<'a>(
    set: impl IntoIterator<Item = (String, String)>,
    flags: impl IntoIterator<Item = &'a str>,
) -> Vec<String> {
    let read: Vec<String> = flags.into_iter().map(suffix).collect();
    let is_unread = |name: &str| {
        let rest = VARIABLES
            .iter()
            .find_map(|prefix| name.strip_prefix(prefix)?.strip_prefix('_'));
        rest.is_some_and(|rest| !read.iter().any(|suffix| suffix == rest))
    };
    let mut unread: Vec<String> = set
        .into_iter()
        .filter(|(name, value)| !value.is_empty() && is_unread(name))
        .map(|(name, _)| name)
        .collect();
    unread.sort();
    unread
}

/// Returns the variable of which the unread variable `name` is a misspelling.
///
/// Other `QUORATE_` variables are harmless, and Kubernetes injects some. `ETCD_` variables remain as etcd treats them.
pub(crate) fn misspelled_variable<'a>(
    name: &str,
    flags: impl IntoIterator<Item = &'a str>,
) -> Option<String> {
    let given = name.strip_prefix("QUORATE_")?;
    let distances = flags
        .into_iter()
        .map(suffix)
        .map(|known| (strsim::osa_distance(given, &known), known));
    let (distance, nearest) = distances.min()?;
    (distance <= 1 + given.len() / 10).then(|| format!("QUORATE_{nearest}"))
}

/// The end of a flag's variable: `DATA_DIR` for `data-dir`.
pub(crate) fn suffix(flag: &str) -> String {
    flag.to_uppercase().replace('-', "_")
}

/// The prefixes of the flags' variables, by precedence.
pub(crate) const VARIABLES: [&str; 2] = ["QUORATE", "ETCD"];

/// Values that turn a flag off.
const OFF_VALUES: [&str; 8] = ["", "off", "false", "False", "FALSE", "f", "F", "0"];

#[cfg(test)]
mod tests {
    use super::*;

    fn note_of(words: &str) -> Result<Option<String>, String> {
        let command = clap::Command::new("start").args(unserved().iter().map(UnsupportedFlag::arg));
        let words = ["start"].into_iter().chain(words.split_whitespace());
        ineffective(&command.try_get_matches_from(words).unwrap()).map(note)
    }

    #[test]
    fn no_name_is_there_twice() {
        assert!(unserved().is_sorted_by(|a, b| a.name < b.name));
    }

    #[test]
    fn flags_without_a_meaning_are_noted_in_one_line_with_the_reasons() {
        let note = note_of("--max-wals 5").unwrap().unwrap();
        assert!(note.starts_with("--max-wals has no effect: "), "{note}");
        let note = note_of("--enable-v2=false --pre-vote --v2-deprecation=x").unwrap();
        let expected = "these flags have no effect: --enable-v2, --v2-deprecation (Quorate does not support the etcd v2 API); \
                        --pre-vote (Raft pre-vote is always enabled)";
        assert_eq!(note.as_deref(), Some(expected));
        assert_eq!(note_of(""), Ok(None));
    }

    #[test]
    fn a_flag_that_asks_for_what_is_not_given_is_refused() {
        for words in [
            "--discovery-srv=d",
            "--force-new-cluster=true",
            "--discovery http://a",
            "--proxy readonly",
        ] {
            let error = note_of(words).expect_err(words);
            assert!(error.contains("unsupported etcd flag"), "{error}");
        }
        for words in [
            "--force-new-cluster=false",
            "--force-new-cluster=0",
            "--proxy off",
        ] {
            assert_eq!(note_of(words), Ok(None), "{words}");
        }
    }

    #[test]
    fn only_near_misses_count_as_misspelled() {
        let flags = crate::start::flag_names();
        let meant = |name| misspelled_variable(name, flags.iter().map(String::as_str));
        assert_eq!(meant("QUORATE_DATADIR").unwrap(), "QUORATE_DATA_DIR");
        assert_eq!(
            meant("QUORATE_BACKUP_KEYFILE").unwrap(),
            "QUORATE_BACKUP_KEY_FILE"
        );
        for name in [
            "QUORATE_PORT",
            "QUORATE_SERVICE_HOST",
            "QUORATE_PROXY_DATA_DIR",
            "QUORATE_HOME",
            "ETCD_DATADIR",
        ] {
            assert_eq!(meant(name), None, "{name}");
        }
    }

    #[test]
    fn a_variable_that_nobody_reads_is_found() {
        let set = [
            ("ETCD_QUOTA_BACKEND_BYTES", "1"),
            ("QUORATE_NMAE", "a"),
            ("ETCD_DATA_DIR", "d"),
            ("QUORATE_DATA_DIR", "d"),
            ("ETCD_EMPTY", ""),
            ("ETCDCTL_API", "3"),
        ];
        let set = set.map(|(name, value)| (name.to_string(), value.to_string()));
        let unread = unread_variables(set, ["data-dir", "name"]);
        assert_eq!(unread, ["ETCD_QUOTA_BACKEND_BYTES", "QUORATE_NMAE"]);
    }
}
