//! The credentials file, which contains everything that a client needs to connect to one cluster.
//!
//! The file contains a private key, so errors name line numbers and never quote the contents.
//! `docs/internals/formats/credentials.md` specifies the format.

mod directory;
mod renewal;
mod source;
#[cfg(test)]
mod tests;

pub(crate) use source::Source;

use crate::list;
use anyhow::{Context, bail, ensure};
use quorate_operations::cluster_file::{ClusterFile, SettingError, syntax};
use quorate_tls::{ClusterSecret, PeerCertificate, PemCredentials};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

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
        let file = file_at(path);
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
    /// If no key can be generated, or if the cluster does not use certificates from its secret.
    pub fn for_operator(file: &ClusterFile) -> anyhow::Result<Self> {
        anyhow::ensure!(
            file.external_tls().is_none(),
            "this cluster file sets client-tls, so its secret issues no certificates and grants no access; connect \
             with --endpoints and your own certificates, and manage users with `quorate ctl user`"
        );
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
        let text = quorate_tls::decode_text(bytes);
        let lines = Vec::from_iter(text.lines().map(syntax::without_comment));
        let settings = lines.iter().take_while(|line| !line.starts_with("-----")).count();
        let endpoints = parse_settings(&lines[..settings])?;

        let lines = lines.into_iter().zip(1usize..).skip(settings);
        let mut lines = lines.filter(|(line, _)| !line.is_empty());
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

/// Checks the lines above the certificates, and returns the endpoints.
fn parse_settings(lines: &[&str]) -> anyhow::Result<Vec<String>> {
    ensure!(lines.iter().any(|line| line.starts_with(FORMAT)), NOT_CREDENTIALS);
    let mut endpoints = None;
    for (number, line) in syntax::setting_lines(lines) {
        let mut read = || match syntax::split(&line)? {
            (FORMAT, value) => Ok(syntax::check_version(value)?),
            (ENDPOINTS, _) if endpoints.is_some() => bail!(SettingError::Duplicate(ENDPOINTS.to_owned())),
            (ENDPOINTS, value) => parse_endpoints(value).map(|urls| endpoints = Some(urls)),
            _ => bail!("unknown setting; expected {FORMAT} or {ENDPOINTS}"),
        };
        read().with_context(|| format!("line {number}"))?;
    }
    endpoints
        .context("the line `endpoints = https://HOST:PORT,...` is missing; add it above the certificates")
}

fn parse_endpoints(value: &str) -> anyhow::Result<Vec<String>> {
    let urls = list::urls(&Vec::from_iter(syntax::items(value).map(str::to_owned)));
    ensure!(
        !urls.is_empty() && urls.iter().all(|url| url.starts_with("https://")),
        "expected `endpoints = https://HOST:PORT,...`"
    );
    Ok(urls)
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

fn file_at(path: &Path) -> PathBuf {
    if path.is_dir() {
        path.join(FILE_NAME)
    } else {
        path.to_owned()
    }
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

const FORMAT: &str = "credentials-format";
const ENDPOINTS: &str = "endpoints";
const MAX_FILE_BYTES: u64 = 1 << 20;
const TRUNCATED: &str = "the file is truncated; copy it again";
const NOT_CREDENTIALS: &str = "not a credentials file; use the credentials.conf written by `quorate init` or `quorate credentials issue`";
