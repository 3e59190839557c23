//! The contents of `SETTINGS`. A fuzz target includes this file, so it must not use the rest of the crate.

use std::collections::BTreeMap;

/// The recorded flags of `quorate start`, by their names without dashes.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Settings(pub(super) BTreeMap<String, String>);

impl Settings {
    /// Returns the settings as arguments of `quorate start`.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(flag, value)| format!("--{flag}={value}"))
    }

    pub(super) fn format(&self) -> String {
        format!("{:#}\n", serde_json::json!(self))
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let Self(mut values) = serde_json::from_slice(bytes).ok()?;
        values.retain(|flag, _| VALUE_FLAGS.contains(&flag.as_str()) || PATH_FLAGS.contains(&flag.as_str()));
        let is_printable = values.values().all(|value| !value.contains(char::is_control));
        (is_printable && values.contains_key("name")).then_some(Self(values))
    }
}

impl FromIterator<(&'static str, String)> for Settings {
    fn from_iter<I: IntoIterator<Item = (&'static str, String)>>(values: I) -> Self {
        let one_line = |value: String| value.replace(char::is_control, " ");
        Self(
            values
                .into_iter()
                .map(|(flag, value)| (flag.to_owned(), one_line(value)))
                .collect(),
        )
    }
}

pub(super) const BACKUP_URL: &str = "backup-url";
pub(super) const CLUSTER_FILE: &str = "cluster-file";
pub(super) const REPLICATE_FROM: &str = "replicate-from";

pub(super) const VALUE_FLAGS: [&str; 21] = [
    "name",
    "listen-peer-urls",
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-witnesses",
    "allow-plaintext",
    "auto-tls",
    "client-cert-auth",
    "peer-auto-tls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "tls-min-version",
    "tls-max-version",
    "cipher-suites",
    "bcrypt-cost",
    "min-password-bytes",
    REPLICATE_FROM,
];

pub(super) const PATH_FLAGS: [&str; 13] = [
    CLUSTER_FILE,
    "members-file",
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    BACKUP_URL,
    "backup-key-file",
];
