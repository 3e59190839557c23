//! The credentials file, which contains everything that a client needs to connect to one cluster.
//!
//! The file contains a private key, so errors name line numbers and never quote the contents.
//! `docs/internals/formats/credentials.md` specifies the format.

mod directory;
mod source;
#[cfg(test)]
mod tests;

pub(crate) use source::Source;

use crate::cluster_file::ClusterFile;
use crate::list;
use anyhow::{Context, bail, ensure};
use quorate_tls::{ClusterSecret, PeerCertificate, PemCredentials, decode_text};
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The endpoints of a cluster, and a client certificate for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// The client URLs.
    pub endpoints: Vec<String>,
    /// The CA, the client certificate and its private key.
    pub pem: PemCredentials,
}

impl Credentials {
    /// Reads a credentials file, or the one in a directory. A cluster file yields an operator certificate.
    ///
    /// # Errors
    /// If the file is unreadable or invalid. The error names it.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let file = if path.is_dir() {
            path.join(FILE_NAME)
        } else {
            path.to_owned()
        };
        let read = read_bounded(&file).and_then(|bytes| {
            if ClusterSecret::is_in(&bytes) {
                Self::for_operator(&ClusterFile::parse(&bytes)?)
            } else {
                Self::parse(&bytes)
            }
        });
        read.with_context(|| format!("cannot read credentials from {}", file.display()))
    }

    /// Creates short-lived credentials of root, which need no registration in the cluster.
    ///
    /// # Errors
    /// If no key can be generated.
    pub fn for_operator(file: &ClusterFile) -> anyhow::Result<Self> {
        Ok(Self {
            endpoints: file.client_urls(),
            pem: file.secret.issue_operator()?,
        })
    }

    /// Parses a credentials file. The PEM data is decoded only when it is used.
    ///
    /// # Errors
    /// If the file is incomplete, or has another format.
    pub fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        let text = decode_text(bytes).context(NOT_CREDENTIALS)?;
        let lines = text.lines().map(str::trim).zip(1usize..);
        let mut lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        let mut setting = |name: &str| {
            let (key, value) = lines.next()?.0.split_once('=')?;
            (key.trim() == name).then(|| value.trim().to_owned())
        };

        let format = setting("credentials-format").context(NOT_CREDENTIALS)?;
        ensure!(
            format == "1",
            "the file has an unsupported format version; upgrade Quorate"
        );
        let endpoints = list::urls(setting("endpoints").as_slice());
        ensure!(
            !endpoints.is_empty() && endpoints.iter().all(|url| url.starts_with("https://")),
            "the second setting must be `endpoints = https://HOST:PORT,...`"
        );

        let pem = PemCredentials {
            authority: pem_block(&mut lines, "CERTIFICATE")?,
            certificate: pem_block(&mut lines, "CERTIFICATE")?,
            key: pem_block(&mut lines, "PRIVATE KEY")?,
        };
        if let Some((_, number)) = lines.next() {
            bail!("line {number}: unexpected text after the private key; remove it");
        }
        Ok(Self { endpoints, pem })
    }

    /// Returns the client certificate without verifying it, or `None` if it is malformed.
    pub fn certificate(&self) -> Option<PeerCertificate> {
        PeerCertificate::from_pem(&self.pem.certificate)
    }

    fn to_text(&self) -> String {
        let endpoints = self.endpoints.join(",");
        let PemCredentials {
            authority,
            certificate,
            key,
        } = &self.pem;
        format!(
            "# Quorate client credentials, for --credentials or {VARIABLE}. Keep this file private.\n\
             credentials-format = 1\n\
             endpoints = {endpoints}\n\n\
             # CA certificate\n{authority}\n\
             # Client certificate\n{certificate}\n\
             # Private key\n{key}"
        )
    }
}

/// Formats a certificate's expiry time, given in Unix seconds.
pub fn format_expiry(seconds: i64) -> String {
    let time = chrono::DateTime::from_timestamp(seconds, 0);
    time.map_or_else(|| seconds.to_string(), |time| time.to_string())
}

/// Returns this machine's time in Unix seconds, for comparison with expiry times.
pub fn unix_now() -> i64 {
    chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now()).timestamp()
}

fn pem_block<'a>(lines: &mut impl Iterator<Item = (&'a str, usize)>, label: &str) -> anyhow::Result<String> {
    let (first, number) = lines.next().context(TRUNCATED)?;
    ensure!(
        first == format!("-----BEGIN {label}-----"),
        "line {number}: expected a {} in PEM format; copy the file again",
        label.to_lowercase()
    );
    let end = format!("-----END {label}-----");
    let mut block = format!("{first}\n");
    for (line, _) in lines {
        block += line;
        block += "\n";
        if line == end {
            return Ok(block);
        }
    }
    bail!(TRUNCATED)
}

fn read_bounded(file: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut limited = File::open(file)?.take(MAX_FILE_BYTES);
    limited.read_to_end(&mut bytes)?;
    ensure!(limited.limit() > 0, NOT_CREDENTIALS);
    Ok(bytes)
}

/// The name of the credentials file in a credentials directory.
pub const FILE_NAME: &str = "credentials.conf";
/// The environment variable for `--credentials`.
pub const VARIABLE: &str = "QUORATE_CREDENTIALS";

const MAX_FILE_BYTES: u64 = 1 << 20;
const TRUNCATED: &str = "the file is truncated; copy it again";
const NOT_CREDENTIALS: &str = "not a credentials file; use the credentials.conf written by `quorate init` or `quorate credentials issue`";
