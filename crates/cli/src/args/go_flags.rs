//! Rewrites the command line of `quorate start` from the forms that Go's programs accept to those that clap does.
//!
//! - One dash is enough: `-name a`.
//! - A value may begin with a dash, unless it is the name of a flag: then the real value was forgotten.
//! - An empty text counts as unset: templates write `--cert-file=$CERT` also where there is no certificate. An empty
//!   number, duration or boolean remains a mistake, as in etcd.

use crate::start::{self, config_file};
use clap::Arg;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// The words with that meaning for clap. `start` is the definition of `quorate start`; other commands stay as they are.
pub(super) fn rewrite(words: &[OsString], start: impl FnOnce() -> clap::Command) -> Vec<OsString> {
    if words.get(1).is_none_or(|command| command != "start") {
        return words.to_vec();
    }
    let start = start();
    let mut rewritten = words[..2].to_vec();
    let mut rest = words[2..].iter().peekable();
    while let Some(word) = rest.next() {
        let Some((flag, name, mut value)) = flag_of(word, &start) else {
            rewritten.push(word.clone());
            continue;
        };
        let is_switch = flag.get_num_args().is_some_and(|range| range.min_values() == 0);
        if value.is_none() && !is_switch {
            let is_value =
                |next: &&OsString| flag_of(next, &start).is_none() && !next.as_bytes().starts_with(b"--");
            value = rest.next_if(is_value).map(OsString::as_os_str);
        }
        let mut word = OsString::from(format!("--{name}"));
        if let Some(value) = value {
            word.push("=");
            word.push(value);
        }
        // Where the parser takes an empty text, it has a meaning: an empty list, for one.
        let is_refused = || {
            start
                .clone()
                .try_get_matches_from([OsStr::new("start"), &word])
                .is_err()
        };
        if !(value.is_some_and(OsStr::is_empty) && config_file::takes_text(flag) && is_refused()) {
            rewritten.push(word);
        }
    }
    rewritten
}

/// The flag that a word names, with that name, and the value after `=`.
fn flag_of<'a>(word: &'a OsStr, start: &'a clap::Command) -> Option<(&'a Arg, &'a str, Option<&'a OsStr>)> {
    let word = word.as_bytes().strip_prefix(b"-")?;
    let mut parts = word
        .strip_prefix(b"-")
        .unwrap_or(word)
        .splitn(2, |byte| *byte == b'=');
    let name = str::from_utf8(parts.next()?).ok()?;
    let flag = start
        .get_arguments()
        .find(|flag| start::names(flag).contains(&name))?;
    Some((flag, name, parts.next().map(OsStr::from_bytes)))
}
