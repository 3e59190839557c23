//! This program, as the commands of `quorate ctl` see it: they know etcd's API only, and nothing of a snapshot's contents.

use crate::{args, called, snapshot};
use quorate::backup::Freshness;
use quorate_ctl::{Program, StatusOutput};
use quorate_etcd_api::etcdserverpb::SnapshotResponse;
use quorate_etcd_api::mvccpb::KeyValue;
use std::path::{Path, PathBuf};
use tonic::Streaming;

/// The `quorate` program.
pub(crate) enum Quorate {}

impl Program for Quorate {
    type Restore = snapshot::RestoreOptions;

    fn definition() -> clap::Command {
        args::definition()
    }

    /// Called as `etcdctl` it names etcd's version, which scripts look for.
    fn name_and_version() -> (&'static str, &'static str) {
        match called::is_etcdctl() {
            true => ("etcdctl", quorate_server::ETCD_VERSION),
            false => ("quorate", env!("CARGO_PKG_VERSION")),
        }
    }

    async fn save(stream: Streaming<SnapshotResponse>, to: &Path, member: &str) -> anyhow::Result<bool> {
        Ok(snapshot::download(stream, to, member, Freshness::Current)
            .await?
            .is_some())
    }

    async fn restore(options: Self::Restore) -> anyhow::Result<()> {
        snapshot::restore(options).await
    }

    async fn print_status(file: PathBuf, output: StatusOutput) -> anyhow::Result<()> {
        snapshot::print_status(file, output).await
    }

    async fn read_backup(query: quorate_ctl::BackupQuery) -> anyhow::Result<(i64, Vec<KeyValue>)> {
        crate::backup::read_keys(query).await
    }
}
