//! The configuration file of a node: etcd's `--config-file`, in YAML or JSON.
//!
//! - A key is a flag's name, or stands in one of etcd's [blocks](BLOCKS). Each setting becomes a flag, so
//!   that values are checked in one place.
//! - An error names the file, the line and the key. For an unknown key it also names the most similar known
//!   one.
//! - As in etcd, the case of a key does not matter, and a duration may be a number of nanoseconds.
//! - An empty value counts as unset, whatever its key. Keys that begin with `x-` are ignored: they hold YAML anchors.
//! - A setting that is text keeps the characters of the file, even if YAML reads them as a number or a date.

use super::config_blocks::{BLOCKS, Block};
use super::config_value::{self, Pair, Value};
use clap::Arg;
use std::any::TypeId;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

/// A setting in a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The key, with the block that it is in: `client-transport-security.cert-file`.
    pub(crate) key: String,
    /// The line in the file, from 1.
    pub(crate) line: u64,
    /// The flag that it stands for, without dashes.
    pub(crate) flag: String,
    /// The value for the flag.
    pub(crate) value: String,
}

impl Setting {
    /// The setting as a word of a command line, such as `--name=a`.
    pub(crate) fn word(&self) -> String {
        format!("--{}={}", self.flag, self.value)
    }
}

/// Reads the settings in a file. `flags` are all flags of `quorate start`.
///
/// # Errors
///
/// If the file cannot be read, is not YAML, or has an unknown key: one line that names the location.
pub(crate) fn read(file: &Path, flags: &[Arg]) -> Result<Vec<Setting>, String> {
    let named = |problem: &dyn fmt::Display| format!("{}: {problem}", file.display());
    let bytes = read_bytes(file).map_err(|error| named(&error))?;
    if quorate_tls::ClusterSecret::is_in(&bytes) {
        return Err(named(
            &"this file contains a cluster secret; pass it to --cluster-file instead of --config-file",
        ));
    }
    let pairs = match config_value::read(&bytes).map_err(|problem| named(&problem))? {
        Value::Nothing => Vec::new(),
        Value::Block(pairs) => pairs,
        Value::Text(_) | Value::Plain { .. } | Value::List(_) => {
            return Err(named(
                &"the configuration file must consist of `key: value` pairs",
            ));
        }
    };
    let mut settings = Vec::new();
    let is_setting = |pair: &Pair| !pair.value.is_empty() && !pair.key.starts_with("x-");
    for pair in pairs.into_iter().filter(is_setting) {
        match BLOCKS.iter().find(|block| pair.is_for(block.key)) {
            Some(block) => read_block(block, pair, flags, &mut settings),
            None => read_setting(pair, "", flags, &mut settings),
        }
        .map_err(|problem| named(&problem))?;
    }
    Ok(settings)
}

fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = File::open(file)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if length as u64 > MAX_BYTES {
        Err(io::Error::other(format!(
            "the configuration file exceeds the limit of {MAX_BYTES} bytes"
        )))
    } else {
        Ok(bytes)
    }
}

fn read_block(block: &Block, pair: Pair, flags: &[Arg], into: &mut Vec<Setting>) -> Result<(), String> {
    let inner = match pair.value {
        Value::Nothing => return Ok(()),
        Value::Block(inner) => inner,
        Value::Text(_) | Value::Plain { .. } | Value::List(_) => {
            return Err(format!(
                "line {}: {} must be a block of nested settings, each on its own indented line",
                pair.line, pair.key
            ));
        }
    };
    let is_set = |key: &str| {
        inner
            .iter()
            .any(|pair| pair.is_for(key) && !pair.value.is_empty())
    };
    // etcd 2 called it `ca-file`, and many files have both. Alone, it promises a check that nobody would make.
    let is_misleading = is_set("ca-file") && !is_set("trusted-ca-file");
    for mut pair in inner {
        if pair.value.is_empty() || (pair.is_for("ca-file") && !is_misleading) {
            continue;
        }
        if pair.is_for("ca-file") {
            return Err(format!(
                "line {}: {}.ca-file is an etcd 2 setting that etcd 3 ignores; rename it to \
                 trusted-ca-file or remove it",
                pair.line, block.key
            ));
        }
        let Some((_, flag)) = block.keys.iter().find(|(key, _)| pair.is_for(key)) else {
            let known = block.keys.iter().map(|(key, _)| *key);
            return Err(unknown(&pair, block.key, known));
        };
        let key = std::mem::replace(&mut pair.key, (*flag).to_owned());
        read_setting(pair, &format!("{}.{key}", block.key), flags, into)?;
    }
    Ok(())
}

/// Reads a setting whose key is a flag's name. `shown` is its name in the file, if that is another.
fn read_setting(pair: Pair, shown: &str, flags: &[Arg], into: &mut Vec<Setting>) -> Result<(), String> {
    let is_it = |flag: &&Arg| super::names(flag).into_iter().any(|name| pair.is_for(name));
    let Some(flag) = flags.iter().find(is_it) else {
        let blocks = BLOCKS.iter().map(|block| block.key);
        let known = flags.iter().filter_map(Arg::get_long).chain(blocks);
        return Err(unknown(&pair, "", known));
    };
    let value = value_for(flag, pair.value).ok_or_else(|| {
        format!(
            "line {}: {} must be a value or a list of values",
            pair.line, pair.key
        )
    })?;
    if !value.is_empty() {
        into.push(Setting {
            flag: flag.get_long().unwrap_or(&pair.key).to_owned(),
            key: if shown.is_empty() {
                pair.key
            } else {
                shown.to_owned()
            },
            line: pair.line,
            value,
        });
    }
    Ok(())
}

/// The value of a flag for a value in the file, or `None` for a block, which no flag takes.
fn value_for(flag: &Arg, value: Value) -> Option<String> {
    let kind = flag.get_value_parser().type_id();
    match value {
        Value::Nothing => Some(String::new()),
        Value::Text(text) => Some(text),
        Value::Plain { meant, .. } if kind == TypeId::of::<Duration>() => Some(match meant.parse::<i64>() {
            Ok(nanos) => format!("{nanos}ns"),
            Err(_) => meant,
        }),
        Value::Plain { meant, .. } if !takes_text(flag) => Some(meant),
        Value::Plain { written, .. } => Some(written),
        Value::List(values) => {
            let texts: Option<Vec<String>> = values.into_iter().map(|value| value_for(flag, value)).collect();
            Some(texts?.join(","))
        }
        Value::Block(_) => None,
    }
}

/// True unless the flag takes a number, a duration or a boolean.
pub(crate) fn takes_text(flag: &Arg) -> bool {
    let kind = flag.get_value_parser().type_id();
    let stands_alone = flag.get_num_args().is_some_and(|range| range.min_values() == 0);
    !stands_alone && kind != TypeId::of::<Duration>() && NUMBERS.iter().all(|number| kind != number())
}

/// The types of flags that take numbers or booleans as YAML reads them.
const NUMBERS: [fn() -> TypeId; 7] = [
    TypeId::of::<NonZeroU64>,
    TypeId::of::<u8>,
    TypeId::of::<u32>,
    TypeId::of::<u64>,
    TypeId::of::<i64>,
    TypeId::of::<usize>,
    TypeId::of::<bool>,
];

fn unknown<'a>(pair: &Pair, block: &str, known: impl Iterator<Item = &'a str>) -> String {
    let in_block = match block {
        "" => String::new(),
        block => format!(" in {block}"),
    };
    let nearest = known.min_by_key(|name| strsim::levenshtein(name, &pair.key));
    format!(
        "line {}: unknown setting {:?}{in_block}; did you mean {:?}?",
        pair.line,
        pair.key,
        nearest.unwrap_or_default()
    )
}

const MAX_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn flags() -> Vec<Arg> {
        let name = Arg::new("name").long("name").alias("old-name");
        let wait = Arg::new("wait")
            .long("wait")
            .value_parser(|text: &str| text.parse::<u64>().map(Duration::from_nanos));
        let urls = Arg::new("urls").long("listen-client-urls");
        let tls = ["cert-file", "peer-cert-file", "client-crl-file"].map(|name| Arg::new(name).long(name));
        [name, wait, urls].into_iter().chain(tls).collect()
    }

    fn read_str(text: &str) -> Result<Vec<Setting>, String> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("q.yml");
        std::fs::write(&file, text).unwrap();
        read(&file, &flags())
    }

    fn words(text: &str) -> Vec<String> {
        let settings = read_str(text).unwrap();
        settings.iter().map(Setting::word).collect()
    }

    #[test]
    fn settings_are_flags_in_yaml_and_in_json() {
        let yaml = "# a comment\nname: 'a'\nwait: 5\nlisten-client-urls: [http://a:1, http://b:2]\n\
                    client-transport-security:\n  cert-file: c\n  crl-file: r\n  key-file:\n\
                    peer-transport-security:\n  cert-file: p\n";
        let expected = [
            "--name=a",
            "--wait=5ns",
            "--listen-client-urls=http://a:1,http://b:2",
            "--cert-file=c",
            "--client-crl-file=r",
            "--peer-cert-file=p",
        ];
        assert_eq!(words(&yaml.replace("  key-file:\n", "")), expected);
        let json = r#"{"name": "a", "wait": 5, "client-transport-security": {"cert-file": "c"}}"#;
        assert_eq!(words(json), ["--name=a", "--wait=5ns", "--cert-file=c"]);
        assert_eq!(words("old-name: a"), ["--name=a"]);
    }

    #[test]
    fn what_is_empty_is_no_setting() {
        for text in [
            "",
            "# nothing\n",
            "name:\n",
            "name: ''\nclient-transport-security:\n",
        ] {
            assert_eq!(words(text), [""; 0], "{text:?}");
        }
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line() {
        for (text, parts) in [
            ("name: a\n\nnmae: b\n", ["line 3", "\"nmae\"", "\"name\""]),
            (
                "client-transport-security:\n  cret-file: c\n",
                ["line 2", "\"cret-file\"", "in client-transport-security"],
            ),
            ("name:\n  a: b\n", ["line 1", "name", "must be a value"]),
            (
                "client-transport-security: 5\n",
                ["line 1", "client-transport-security", "block"],
            ),
            ("- a\n", ["q.yml", "key: value", ""]),
            ("name: a\nname: b\n", ["q.yml", "name", "duplicate"]),
            ("name: [a\n", ["q.yml", "", ""]),
        ] {
            let error = read_str(text).expect_err(text);
            assert_eq!(error.lines().count(), 1, "{error}");
            for part in parts {
                assert!(error.contains(part), "{part:?} is missing in {error:?}");
            }
        }
        let error = read(Path::new("/no/such.yml"), &flags()).unwrap_err();
        assert!(error.contains("/no/such.yml"), "{error}");
    }
}
