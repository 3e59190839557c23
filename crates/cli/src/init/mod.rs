//! `quorate init`: creates the cluster file and the administrator's credentials for a new cluster.
//!
//! - All input is validated before anything is written, and no existing file is overwritten.
//! - The cluster file appears atomically. If the command is interrupted before that, it can simply be repeated.
//! - It contacts no machine and resolves no name, so it can run anywhere.

mod next_steps;
#[cfg(test)]
mod tests;

use crate::start::{DEFAULT_RETENTION, check_contents};
use anyhow::{Context, bail, ensure};
use clap::Args;
use quorate_ctl::credentials::Credentials;
use quorate_operations::cluster_file::creation::NewCluster;
use quorate_operations::cluster_file::{
    self, ClusterFile, ExternalTls, Settings, TlsMode, parse_client_host,
};
use quorate_operations::terminal::output;
use quorate_tls::ClusterSecret;
use std::fs::{self, DirBuilder, File};
use std::num::NonZeroU16;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  quorate init a=10.0.0.1 b=10.0.0.2 c=10.0.0.3 --backup-url s3://bucket/prefix
  quorate init a=db1.example.com b=db2.example.com c=db3.example.com witness
  quorate init a=127.0.0.1:2380 b=127.0.0.1:2382 c=127.0.0.1:2384
  quorate init a=10.0.0.1 b=10.0.0.2 c=10.0.0.3 --client-tls mutual --peer-tls mutual";

/// The arguments of `quorate init`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: NewCluster,
    /// Amount of key history that automatic compaction retains, as a number of hours or a duration such as 30m. 0
    /// disables automatic compaction
    #[arg(long, value_name = "RETENTION", default_value = DEFAULT_RETENTION)]
    auto_compaction_retention: String,
    /// Additional host name or IP address that clients connect to, such as that of a load balancer. Can be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_client_host)]
    client_host: Vec<String>,
    /// Use your own CA, or no TLS: the members take their certificates from their TLS flags, and must protect the client
    /// port in this way. No credentials are issued
    #[arg(
        long,
        value_name = "MODE",
        requires = "peer_tls",
        conflicts_with = "client_host"
    )]
    client_tls: Option<TlsMode>,
    /// With --client-tls: how the members must protect the peer port
    #[arg(long, value_name = "MODE", requires = "client_tls")]
    peer_tls: Option<TlsMode>,
    /// With --client-tls: the client port of all members, if it is not the peer port minus one
    #[arg(long, value_name = "PORT", requires = "client_tls")]
    client_port: Option<NonZeroU16>,
    /// Directory in which to create cluster.conf and admin/
    #[arg(long, value_name = "DIR", default_value = ".")]
    output_dir: PathBuf,
}

/// Creates the files, and prints the next steps.
///
/// # Errors
/// Fails if the arguments are invalid, or if the files exist or cannot be written.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let file = create(options)?;
    output::print(&next_steps::text(&file, &options.output_dir))
}

fn create(options: &Options) -> anyhow::Result<ClusterFile> {
    let secret = ClusterSecret::generate()?;
    let external_tls = options.external_tls();
    let issue_admin = || secret.issue_client("root", Duration::from_secs(ADMIN_VALID_DAYS * 24 * 3600));
    let (pem, record) = external_tls.is_none().then(issue_admin).transpose()?.unzip();
    let settings = Settings {
        auto_compaction_retention: Some(options.auto_compaction_retention.clone())
            .filter(|text| !text.is_empty()),
        client_hosts: options.client_host.clone(),
        admin_certificate: record,
        ..Settings::default()
    };

    let file = options
        .cluster
        .to_file(settings, secret)?
        .with_external_tls(external_tls);
    check_contents(&file)?;
    let text = file.to_text();

    let admin = pem.map(|pem| Credentials {
        endpoints: file.client_urls(),
        pem,
    });
    let directory = &options.output_dir;
    check_vacant(directory, admin.as_ref())?;
    write(directory, &text, admin.as_ref())
        .with_context(|| format!("cannot create the cluster's files in {directory:?}"))?;
    Ok(file)
}

impl Options {
    fn external_tls(&self) -> Option<ExternalTls> {
        let mut tls = ExternalTls::new(self.client_tls?, self.peer_tls?);
        tls.client_port = self.client_port;
        Some(tls)
    }
}

fn check_vacant(directory: &Path, credentials: Option<&Credentials>) -> anyhow::Result<()> {
    let file = directory.join(cluster_file::FILE_NAME);
    let admin = directory.join(ADMIN_DIRECTORY);
    let exists = |path: &Path| path.symlink_metadata().is_ok();
    if exists(&file) {
        let lacks_credentials = credentials.is_some() && !exists(&admin);
        let hint = if lacks_credentials {
            MISSING_CREDENTIALS
        } else {
            ""
        };
        bail!(
            "{} already exists, and a cluster secret is never overwritten; edit the file to change the members, \
             or pass another --output-dir to create a different cluster{hint}",
            file.display()
        );
    }
    ensure!(
        credentials.is_none() || !exists(&admin),
        "{} already exists; move it away, or pass another --output-dir",
        admin.display()
    );
    Ok(())
}

/// The credentials get their name last, so `admin/` never belongs to a secret that was not saved. Of two concurrent
/// commands, only one can create the cluster file.
fn write(directory: &Path, text: &str, admin: Option<&Credentials>) -> anyhow::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let staging = tempfile::tempdir_in(directory)?;
    let staged = staging.path().join(ADMIN_DIRECTORY);
    if let Some(admin) = admin {
        admin.write_directory(&staged)?;
    }

    quorate_tls::create_private_file(&directory.join(cluster_file::FILE_NAME), text)?;
    if admin.is_some() {
        fs::rename(staged, directory.join(ADMIN_DIRECTORY))?;
    }
    Ok(File::open(directory)?.sync_all()?)
}

const ADMIN_DIRECTORY: &str = "admin";
const ADMIN_VALID_DAYS: u64 = 365;
const MISSING_CREDENTIALS: &str = ". If `quorate init` was interrupted, start the members with this file, and then \
    run `quorate credentials issue root --output-dir admin`";
