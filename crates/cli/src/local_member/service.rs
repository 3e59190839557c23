//! The environment that the packaged systemd unit gives to a member.

use crate::start::etcd_flags::VARIABLES;
use anyhow::Context;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

/// The variables in the unit's environment file.
pub(crate) struct ServiceEnvironment(BTreeMap<String, String>);

impl ServiceEnvironment {
    /// Returns `None` if the package is not installed, or this user may not read the file.
    pub(crate) fn read() -> Option<Self> {
        Some(Self::parse(&fs::read_to_string(FILE).ok()?))
    }

    pub(crate) fn parse(text: &str) -> Self {
        let mut variables =
            BTreeMap::from([("ETCD_DATA_DIR".to_owned(), super::PACKAGE_DATA_DIR.to_owned())]);
        let lines = text
            .lines()
            .filter(|line| !line.trim_start().starts_with(['#', ';']));
        let joined = Vec::from_iter(lines).join("\n").replace("\\\n", "");
        for (name, value) in joined.lines().filter_map(|line| line.split_once('=')) {
            variables.insert(name.trim().to_owned(), unquoted(value.trim()));
        }
        Self(variables)
    }

    /// Returns the value of a setting of `quorate start`, such as `NAME`, under either prefix.
    pub(crate) fn setting(&self, suffix: &str) -> Option<&str> {
        let values = VARIABLES.map(|prefix| self.0.get(&format!("{prefix}_{suffix}")));
        values
            .into_iter()
            .flatten()
            .map(String::as_str)
            .find(|value| !value.is_empty())
    }

    /// Returns the data directory, provided that the service has no configuration file.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.setting("DATA_DIR").unwrap_or(super::PACKAGE_DATA_DIR).into()
    }

    pub(crate) fn get(&self, name: &str) -> Option<OsString> {
        self.0.get(name).map(OsString::from)
    }

    /// Restarts this command with the service's object store variables, if it lacks any of them. The object store
    /// client reads the process environment, which cannot be changed safely once threads are running.
    pub(crate) fn adopt_object_store_variables(&self) -> anyhow::Result<()> {
        let is_for_store = |name: &str| STORE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let missing = Vec::from_iter(
            self.0
                .iter()
                .filter(|(name, _)| is_for_store(name) && env::var_os(name).is_none()),
        );
        if missing.is_empty() {
            return Ok(());
        }
        let error = match env::current_exe() {
            Ok(program) => Command::new(program)
                .args(env::args_os().skip(1))
                .envs(missing)
                .exec(),
            Err(error) => error,
        };
        Err(error).with_context(|| {
            format!("cannot apply the object store variables in {FILE}; export them instead")
        })
    }
}

fn unquoted(value: &str) -> String {
    let within = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    let Some(escaped) = within('"') else {
        return within('\'').unwrap_or(value).to_owned();
    };
    let mut text = String::new();
    let mut characters = escaped.chars().peekable();
    while let Some(character) = characters.next() {
        let literal = characters.next_if(|next| character == '\\' && ESCAPED.contains(next));
        text.push(literal.unwrap_or(character));
    }
    text
}

/// The characters that need a backslash within double quotes.
pub(crate) const ESCAPED: [char; 4] = ['"', '\\', '$', '`'];
pub(crate) const FILE: &str = "/etc/default/quorate";
const STORE_PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_quotes_and_continuations_are_parsed() {
        let service = ServiceEnvironment::parse("# A=1\nB = \"x y\"\r\nC=a=1,\\\nb=2\n");
        assert_eq!(service.0.len(), 3);
        assert_eq!(service.get("B").unwrap(), "x y");
        assert_eq!(service.get("C").unwrap(), "a=1,b=2");
        assert_eq!(service.get("ETCD_DATA_DIR").unwrap(), "/var/lib/quorate");
    }
}
