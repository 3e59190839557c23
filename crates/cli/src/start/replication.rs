//! The flags that make a new cluster the replica of another one. etcd has none of them.

use crate::snapshot::Downloads;
use anyhow::{Context, ensure};
use clap::Args;
use quorate_ctl::connector::{self, Settings};
use quorate_ctl::list::{List, list};
use quorate_replicator::Cluster;
use quorate_server::{ClientTls, Clients, Scheme, ServerConfig, Url};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

#[derive(Args, Clone, Default)]
#[command(next_help_heading = "Live migration")]
#[group(id = "ReplicationFlags")]
pub(super) struct Flags {
    /// Client URLs of a running etcd cluster. A new, empty cluster becomes its read-only replica until `quorate migrate
    /// cutover`. A cluster that has its own data ignores this flag. Set it on all members
    #[arg(long, value_name = "URLS", value_parser = list::<String>, default_value = "", hide_default_value = true,
        hide_env_values = true)]
    replicate_from: List<String>,
    /// Path to the CA bundle for verifying the cluster in --replicate-from [default: --trusted-ca-file, or else the
    /// system's CAs]
    #[arg(long, value_name = "FILE")]
    replicate_cacert: Option<PathBuf>,
    /// Path to the client certificate for the cluster in --replicate-from [default: --cert-file, if it permits client
    /// authentication]
    #[arg(long, value_name = "FILE")]
    replicate_cert: Option<PathBuf>,
    /// Path to the private key of --replicate-cert
    #[arg(long, value_name = "FILE", hide_env_values = true)]
    replicate_key: Option<PathBuf>,
    /// Name of a user with the root role, if the cluster in --replicate-from has authentication enabled
    #[arg(long, value_name = "NAME", hide_env_values = true)]
    replicate_user: Option<String>,
    /// Path to a file whose first line is the password of --replicate-user
    #[arg(long, value_name = "FILE", hide_env_values = true)]
    replicate_password_file: Option<PathBuf>,
}

/// The cluster in `--replicate-from`, and the credentials for it.
#[derive(Clone)]
pub(super) struct OldCluster {
    urls: Vec<Url>,
    flags: Flags,
    own_tls: Option<ClientTls>,
    /// Where its snapshots are stored.
    pub(super) downloads: Downloads,
}

impl Flags {
    pub(super) fn is_set(&self) -> bool {
        !self.replicate_from.is_empty()
    }

    /// Returns the cluster to replicate from, if there is one. No file is read.
    pub(super) fn old_cluster(self, member: &ServerConfig) -> anyhow::Result<Option<OldCluster>> {
        if !self.is_set() {
            let has_credentials = self.replicate_cacert.is_some()
                || self.replicate_cert.is_some()
                || self.replicate_user.is_some();
            if has_credentials {
                tracing::warn!("ignoring the other --replicate-* flags because --replicate-from is not set");
            }
            return Ok(None);
        }
        ensure!(
            self.replicate_cert.is_some() == self.replicate_key.is_some(),
            "--replicate-cert and --replicate-key must be set together"
        );
        ensure!(
            self.replicate_user.is_some() == self.replicate_password_file.is_some(),
            "--replicate-user and --replicate-password-file must be set together; give only the name in \
             --replicate-user, and put the password in the file"
        );
        // The URLs are parsed only here, because a usage error would quote them.
        ensure!(
            !self.replicate_from.iter().any(|url| url.contains('@')),
            "--replicate-from must not contain credentials; use --replicate-user and --replicate-password-file"
        );
        let urls: Result<_, _> = self.replicate_from.iter().map(|url| url.parse::<Url>()).collect();
        Ok(Some(OldCluster {
            urls: urls.context("--replicate-from")?,
            flags: self,
            own_tls: member.client_tls.clone(),
            downloads: Downloads::in_directory(member.data_dir.clone()),
        }))
    }
}

impl OldCluster {
    /// Finds the mistakes that show without a connection. The replicator also compares the cluster IDs.
    pub(super) fn check(&self, member: &ServerConfig) -> anyhow::Result<()> {
        for url in &self.urls {
            let mut own_urls = member
                .listen_client_urls
                .iter()
                .chain(&member.advertise_client_urls);
            ensure!(
                own_urls.all(|own| own.authority() != url.authority()),
                "--replicate-from {url} is this member's own client URL; list etcd's client URLs and give this \
                 member other ports, or remove the flag if the migration has finished"
            );
        }
        if self.may_expose_data() {
            tracing::warn!(
                "--replicate-cert is set, but this member does not require client certificates; unless etcd has \
                 authentication enabled, any client can read the replicated data here; set --cert-file, --key-file, \
                 --trusted-ca-file and --client-cert-auth as for etcd"
            );
        }
        self.client().map(drop)
    }

    /// Users are replicated, but a requirement for client certificates is a setting of each member.
    fn may_expose_data(&self) -> bool {
        let requires_certificates = matches!(
            self.own_tls,
            Some(ClientTls::Certificate {
                clients: Clients::CertifiedBy(_),
                ..
            })
        );
        self.flags.replicate_cert.is_some() && !requires_certificates
    }

    /// Reads the current credentials, and returns a client that connects when it is first used.
    pub(super) fn client(&self) -> anyhow::Result<Cluster> {
        connector::old_cluster(&self.settings()?)
            .context("invalid --replicate-from, --replicate-cacert, --replicate-cert or --replicate-key")
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let flags = self.flags.clone();
        // The error leaves out the path, which may be a password that was passed by mistake.
        let password = flags.replicate_password_file.as_deref().map(read_password);
        let password = password
            .transpose()
            .context("cannot read --replicate-password-file")?;
        let mut settings = Settings {
            endpoints: self.urls.iter().map(Url::to_string).collect(),
            cacert: flags.replicate_cacert,
            cert: flags.replicate_cert,
            key: flags.replicate_key,
            login: flags.replicate_user.zip(password),
        };

        // The same clients use both clusters, so the member's own files normally suit the old one too.
        let uses_tls = self.urls.iter().any(|url| url.scheme() == Scheme::Https);
        if uses_tls && let Some(ClientTls::Certificate { pair, clients, .. }) = &self.own_tls {
            if let Clients::CertifiedBy(authority) = clients {
                settings.cacert.get_or_insert_with(|| authority.clone());
            }
            if settings.cert.is_none() && pair.is_for_clients().context("--cert-file")? {
                settings.cert = Some(pair.cert_file.clone());
                settings.key = Some(pair.key_file.clone());
            }
        }
        Ok(settings)
    }
}

fn read_password(path: &Path) -> anyhow::Result<String> {
    // The file is read each time that the replicator starts, which a pipe does not allow.
    ensure!(path.metadata()?.is_file(), "it is not a regular file");
    let mut text = String::new();
    File::open(path)?
        .take(MAX_PASSWORD_FILE_BYTES)
        .read_to_string(&mut text)?;
    let line = text
        .trim_start_matches('\u{feff}')
        .lines()
        .next()
        .unwrap_or_default();
    ensure!(!line.is_empty(), "its first line is empty");
    Ok(line.to_owned())
}

const MAX_PASSWORD_FILE_BYTES: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_server::{CommonNames, TlsPolicy};
    use quorate_tls::testing::{Authority, Leaf};

    fn flags(url: &str) -> Flags {
        Flags {
            replicate_from: list(url).unwrap(),
            ..Flags::default()
        }
    }

    #[test]
    fn own_url_and_incomplete_credentials_are_rejected() {
        let member = ServerConfig::new("a", "unused");
        let check = |flags: Flags| flags.old_cluster(&member)?.unwrap().check(&member);
        check(flags("http://localhost:2479")).unwrap();
        let error = check(flags("http://localhost:2379")).unwrap_err().to_string();
        assert!(error.contains("own client URL"), "{error}");

        let in_url = check(flags("http://root:hunter2@localhost:2479")).unwrap_err();
        assert!(!format!("{in_url:#}").contains("hunter2"));
        let mut login = flags("http://localhost:2479");
        login.replicate_user = Some("root:hunter2".to_owned());
        assert!(!format!("{:#}", check(login.clone()).unwrap_err()).contains("hunter2"));
        login.replicate_password_file = Some("hunter2".into());
        assert!(!format!("{:#}", check(login).unwrap_err()).contains("hunter2"));
    }

    #[test]
    fn tls_files_default_to_those_of_the_client_port() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new("ca");
        let pair = authority.issue(directory.path(), "server", &Leaf::for_hosts(["localhost"]));
        let mut member = ServerConfig::new("a", "unused");
        member.client_tls = Some(ClientTls::Certificate {
            pair: pair.clone(),
            clients: Clients::CertifiedBy("own.pem".into()),
            terms: TlsPolicy::default(),
            names: CommonNames::Unused,
        });
        let files = |flags: Flags| {
            let settings = flags.old_cluster(&member).unwrap().unwrap().settings().unwrap();
            (settings.cacert, settings.cert)
        };
        assert_eq!(files(flags("http://localhost:1")), (None, None));
        let mut secure = flags("https://localhost:1");
        assert_eq!(
            files(secure.clone()),
            (Some("own.pem".into()), Some(pair.cert_file))
        );
        secure.replicate_cacert = Some("etcd.pem".into());
        assert_eq!(files(secure).0, Some("etcd.pem".into()));
    }

    #[test]
    fn password_is_the_first_line_without_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(read_password(file.path()).is_err());
        std::fs::write(&file, "\u{feff} a b \r\nrest").unwrap();
        assert_eq!(read_password(file.path()).unwrap(), " a b ");
    }
}
