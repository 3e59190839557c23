//! Edits the text of the service's environment file.
//!
//! - Unrelated lines stay as they are, and a replaced line stays as a comment.
//! - Applying the same settings again changes nothing.

use crate::local_member::service::{ESCAPED, ServiceEnvironment};
use crate::start::etcd_flags::VARIABLES;
use quorate_operations::terminal::output::shell_word;

/// An environment file. Its text may contain object storage credentials.
pub(super) struct Environment {
    pub(super) text: String,
    /// The variables that have been commented out.
    pub(super) replaced: Vec<String>,
    /// The recorded settings of the cluster file that differ from the previous installation.
    pub(super) changed: Vec<&'static str>,
}

impl Environment {
    pub(super) fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            replaced: Vec::new(),
            changed: Vec::new(),
        }
    }

    /// Disables the settings that a cluster file replaces. Addresses are kept, because clients depend on them.
    pub(super) fn adopt_cluster_file(&mut self, path: &str) {
        for setting in MEMBERSHIP {
            self.unset(setting);
        }
        self.set("CLUSTER_FILE", path);
    }

    /// Changes the scheme of the member's URLs.
    pub(super) fn use_https(&mut self) {
        for setting in URLS {
            if let Some(urls) = self.get(setting) {
                self.set(setting, &urls.replace("http://", "https://"));
            }
        }
    }

    /// Sets a variable, whose name is given without a prefix.
    pub(super) fn set(&mut self, setting: &str, value: &str) {
        if self.get(setting).as_deref() == Some(value) {
            return;
        }
        self.unset(setting);
        self.append(&format!("QUORATE_{setting}={}", quoted(value)));
    }

    /// Records a setting of the cluster file in a comment. The installed file cannot tell what the member was started
    /// with, because the operator may have edited it in place.
    pub(super) fn record(&mut self, setting: &'static str, value: &str) {
        let prefix = format!("# Recorded by quorate install: {setting} ");
        let line = format!("{prefix}{value:?}");
        match self.text.lines().find(|found| found.starts_with(&prefix)) {
            Some(previous) if previous == line => {}
            Some(previous) => {
                self.text = self.text.replace(previous, &line);
                self.changed.push(setting);
            }
            None => self.append(&line),
        }
    }

    fn append(&mut self, line: &str) {
        // An unfinished last line would swallow the new one.
        while !self.text.is_empty() && (!self.text.ends_with('\n') || self.text.ends_with("\\\n")) {
            self.text.push('\n');
        }
        self.text += line;
        self.text.push('\n');
    }

    /// Comments out a variable under both prefixes, including its continuation lines.
    pub(super) fn unset(&mut self, setting: &str) {
        let names = VARIABLES.map(|prefix| format!("{prefix}_{setting}"));
        let mut text = String::new();
        let mut is_continued = false;
        for line in self.text.split_inclusive('\n') {
            let name = line.split('=').next().unwrap_or_default().trim().to_owned();
            let is_assignment = names.contains(&name);
            if is_assignment {
                self.replaced.push(name);
            }
            if is_assignment || is_continued {
                text += "# ";
                is_continued = line.trim_end().ends_with('\\');
            }
            text += line;
        }
        self.text = text;
    }

    fn get(&self, setting: &str) -> Option<String> {
        ServiceEnvironment::parse(&self.text)
            .setting(setting)
            .map(str::to_owned)
    }
}

/// Quotes a value so that systemd and a shell read the same text. Only double quotes allow escapes in both.
fn quoted(value: &str) -> String {
    if shell_word(value) == value {
        return value.to_owned();
    }
    let mut text = String::from('"');
    for character in value.chars() {
        if ESCAPED.contains(&character) {
            text.push('\\');
        }
        text.push(character);
    }
    text + "\""
}

const MEMBERSHIP: [&str; 4] = [
    "MEMBERS_FILE",
    "INITIAL_CLUSTER",
    "INITIAL_WITNESSES",
    "INITIAL_ADVERTISE_PEER_URLS",
];
const URLS: [&str; 4] = [
    "LISTEN_PEER_URLS",
    "LISTEN_CLIENT_URLS",
    "LISTEN_CLIENT_HTTP_URLS",
    "ADVERTISE_CLIENT_URLS",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_reads_the_values_that_were_set() {
        for name in ["o'neil", "a\"b", "$HOME", "a\\b\\", "`true`", "a&b"] {
            let mut environment = Environment::new("");
            environment.set("NAME", name);
            assert_eq!(environment.get("NAME").as_deref(), Some(name));

            let script = environment.text + "printf %s \"$QUORATE_NAME\"";
            let output = std::process::Command::new("sh").args(["-c", &script]).output();
            assert_eq!(output.unwrap().stdout, name.as_bytes());
        }
    }

    #[test]
    fn plaintext_settings_are_converted_once() {
        let mut environment = Environment::new(
            "ETCD_INITIAL_CLUSTER=a=http://a:2380,\\\nb=http://b:2380\nETCD_INITIAL_CLUSTER_STATE=existing\n\
             ETCD_LISTEN_CLIENT_URLS=\"http://0.0.0.0:2379\"\r\nAWS_ENDPOINT_URL=http://s3",
        );
        for _ in 0..2 {
            environment.use_https();
            environment.adopt_cluster_file("/c");
            assert_eq!(
                environment.text,
                "# ETCD_INITIAL_CLUSTER=a=http://a:2380,\\\n# b=http://b:2380\nETCD_INITIAL_CLUSTER_STATE=existing\n\
                 # ETCD_LISTEN_CLIENT_URLS=\"http://0.0.0.0:2379\"\r\nAWS_ENDPOINT_URL=http://s3\n\
                 QUORATE_LISTEN_CLIENT_URLS=https://0.0.0.0:2379\nQUORATE_CLUSTER_FILE=/c\n"
            );
            assert_eq!(
                environment.replaced,
                ["ETCD_LISTEN_CLIENT_URLS", "ETCD_INITIAL_CLUSTER"]
            );
        }
    }

    #[test]
    fn dangling_continuation_does_not_swallow_a_setting() {
        let mut environment = Environment::new("A=1\\");
        environment.set("NAME", "a");
        assert_eq!(environment.get("NAME").as_deref(), Some("a"));
    }
}
