//! `quorate recover`: finds the local member, and runs the shared [`recover`] command with the server's data formats.

pub(crate) mod access;
mod restorer;

use crate::local_member::{self, LocalMember};
use access::Access;
use anyhow::{Context, bail};
use clap::Args;
use quorate::recovery::{self, Activity, Data, ExecuteOptions, Plan, Probe, Survey};
use quorate_operations::recover::{self, DataKind, Program, Restorer, Sources};
use quorate_server::offline::Entries;
use quorate_server::{AccessRule, Backup, BackupError, HashCheck, Losses, OfflineState, cluster_builder};
use restorer::KeyspaceRestorer;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The arguments of `quorate recover`.
#[derive(Args, Clone)]
#[command(after_help = HELP)]
pub(crate) struct Options {
    #[command(flatten)]
    local: local_member::Flags,
    #[command(flatten)]
    shared: recover::Options,
    /// Also return users, passwords, roles and client certificates to their state in the restored data. Credentials
    /// that were revoked since then work again
    #[arg(long)]
    restore_credentials: bool,
}

/// Runs the command, and reports its result.
pub(crate) async fn run(options: Options) -> ExitCode {
    let mut shared = options.shared.clone();
    shared.invocation = options.local.invocation();
    shared.restore_credentials = options.restore_credentials;
    let server = options.local.find().map(|member| Server {
        member,
        options,
        access: None,
    });
    recover::run(shared, server).await
}

struct Server {
    member: LocalMember,
    options: Options,
    /// `None` if the plan continues with the members' newest data.
    access: Option<Access>,
}

impl Program for Server {
    fn local_member(&self) -> recovery::LocalMember {
        self.member.recovery_client()
    }

    fn description(&self) -> String {
        format!(
            "{}, selected by {}",
            self.member,
            self.options.local.selected_by()
        )
    }

    fn data_kind(&self) -> DataKind {
        if self.member.settings.is_migrating() {
            DataKind::MigratingKeyspace
        } else {
            DataKind::Keyspace
        }
    }

    fn describe_file(&self, path: &Path) -> anyhow::Result<Data> {
        let file = match Backup::open(path, HashCheck::Required) {
            Err(BackupError::NoHash { .. }) => {
                bail!("it is truncated, or is not a snapshot file")
            }
            opened => opened?,
        };
        Ok(crate::snapshot::describe(&file, &file.status()?))
    }

    fn revision_in(&self, directory: &Path, _: &Data) -> Option<u64> {
        let state = OfflineState::load(directory, Entries::All, Losses::Refused);
        state.ok().map(|state| state.revision().unsigned_abs())
    }

    fn restorer(&self, into: &Path, floor: u64) -> anyhow::Result<impl Restorer> {
        Ok(KeyspaceRestorer {
            member: self.member.config.clone().new_cluster_in(into)?,
            floor,
            access: self
                .access
                .as_ref()
                .map_or_else(AccessRule::restored, Access::rule),
        })
    }

    fn execute_options(&self, survey: &Survey) -> anyhow::Result<ExecuteOptions> {
        let config = &self.member.config;
        let own = survey.reports.get(&survey.local);
        if own.is_some_and(|own| own.activity == Activity::Stopped) {
            // This process answers on the member's peer port.
            config
                .create_peer_certificate()
                .context("cannot create the peer certificate")?;
        }
        let mut options = ExecuteOptions::default();
        options.build_context = self
            .access
            .as_ref()
            .map(Access::build_context)
            .unwrap_or_default();
        options.builder = Some(cluster_builder(config.clone()));
        Ok(options)
    }

    fn probe(&self) -> Option<Probe> {
        Some(client_port_probe(self.member.clone()))
    }

    async fn read_credentials(&mut self, plan: &Plan, survey: &Survey, sources: &Sources) {
        self.access = Access::collect(plan, survey, sources, &self.member, &self.options).await;
    }

    async fn refresh_credentials(&mut self, survey: &Survey, sources: &Sources) -> bool {
        match &mut self.access {
            Some(access) => access.refresh(survey, sources).await,
            None => false,
        }
    }

    fn credential_notes(&self) -> Vec<String> {
        self.access.as_ref().map(Access::notes).unwrap_or_default()
    }
}

fn client_port_probe(member: LocalMember) -> Probe {
    Box::new(move |mut survey| {
        let member = member.clone();
        Box::pin(async move {
            let deadline = Instant::now() + CLIENT_PORT_TIMEOUT;
            member.check_client_ports(&mut survey, deadline.into()).await;
            survey
        })
    })
}

/// Equal to the survey's timeout for a peer port.
const CLIENT_PORT_TIMEOUT: Duration = Duration::from_millis(1500);
const HELP: &str = "\
Run this command on the machine of any member, as root or as the member's user.
It compares the members' data and the continuous backup, prints a plan, and asks
for confirmation. It keeps the old data, and can be rerun after an interruption.

First start all the members that you can. Start those with empty disks with
--initial-cluster-state existing, so that they cannot form an empty cluster.

Without flags, it recovers from a lost member, quorum loss, the loss of all
data, or members restored from volume snapshots. On a standby whose primary site
is lost, it fails over.

Examples:
  quorate recover                              continue with the newest data
  quorate recover --dry-run                    only print the plan
  quorate recover --source backup.db           also consider a snapshot file
  quorate recover --source /mnt/old/quorate    also consider a data directory
  quorate recover --source s3://bucket/prefix  use another backup location
  quorate recover --keep backup.db             return to a snapshot file
  quorate recover --time 15m                   undo the last 15 minutes
  quorate recover --revision 1042              return to a revision
  quorate recover --keep a                     after split brain, keep a's side
  quorate recover --replace b                  replace the data of member b
  quorate recover --switchover d               move to the site of standby d

On Kubernetes:
  kubectl exec -it quorate-0 -- quorate recover
  kubectl exec -i quorate-0 -- quorate recover --source - --yes < backup.db

Exit codes:
  0  the recovery is complete, or --dry-run has printed a plan
  1  an error occurred, and nothing was changed
  2  the command line is invalid
  3  no recovery is needed
  4  a choice or a confirmation is needed, and nothing was changed
  5  the recovery was started but not completed; run the command that it prints";
