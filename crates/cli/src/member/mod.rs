//! `quorate member`: lists the members of a cluster, and replaces a failed one.
//!
//! - It asks any endpoint that answers. A change is passed on to the leader, and goes on there if this
//!   command is stopped.
//! - A new member votes as soon as it has caught up. Until then nothing depends on it.
//! - A dead member is replaced by one change: it leaves once the new member can take its place.

mod cluster;
mod replace;
mod show;

use clap::{Args, Subcommand};
use cluster::{Cluster, NewMember};
pub(crate) use cluster::{certificate_flags, guessed_client_url};
use quorate_ctl::ClusterFlags;
use quorate_ctl::endpoint::TlsFlags;
use quorate_operations::terminal::{Output, output};
use quorate_server::Url;
use std::path::PathBuf;

/// The arguments of `quorate member`.
#[derive(Args)]
#[command(after_help = "\
Example:
  quorate member list

To add, move or remove a member, edit the cluster file (see `quorate docs deployment`).")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the cluster members
    #[command(after_help = "Example:\n  quorate member list --output json")]
    List {
        #[command(flatten)]
        common: Common,
    },
    /// Replace a failed member and wait until the replacement is a voting member
    #[command(after_help = "\
Examples:
  quorate member replace --dead c --name d --peer-url http://10.0.0.4:2380
  quorate member replace --dead c --name c --peer-url http://10.0.0.3:2380

The second example replaces a member whose data is lost or corrupt. The member
rejoins the cluster at its previous address with an empty data directory.")]
    Replace {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        new: New,
        /// Name or hexadecimal ID of the failed member to replace
        #[arg(long, value_name = "MEMBER")]
        dead: String,
        /// Replace the member even if it is still responding to requests
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args)]
struct Common {
    #[command(flatten)]
    cluster: ClusterFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    output: Output,
}

#[derive(Args)]
struct New {
    /// Name of the new member
    #[arg(long, value_name = "NAME", value_parser = quorate_ctl::member_name)]
    name: String,
    /// Peer URL that the other members will use to connect to the new member
    #[arg(long, value_name = "URL")]
    peer_url: Url,
    /// Client URL of the new member, used in the `quorate start` command that is printed [default: port 2379 on the
    /// host in --peer-url]
    #[arg(long, value_name = "URL")]
    client_url: Option<Url>,
    /// Data directory of the new member, used in the `quorate start` command that is printed
    /// [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl New {
    fn into_member(self, tls: &TlsFlags) -> NewMember {
        let mut member = NewMember::new(self.name, self.peer_url);
        member.client_urls = self.client_url.iter().map(Url::to_string).collect();
        member.data_dir = self.data_dir.unwrap_or(member.data_dir);
        // Who shows a certificate to the other members does so because they ask for it.
        member.asks_for_certificates = tls.has_certificate();
        member
    }
}

/// Lists the members, or replaces one.
///
/// # Errors
///
/// If no endpoint answers, or the change is refused.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    if let Action::Replace { common, .. } = &options.action {
        // The command would print flags for hand-made certificates, which such a cluster rejects.
        anyhow::ensure!(
            !common.cluster.has_credentials_file(),
            "the cluster file defines this cluster's members; edit its [members] section, copy it to every \
             machine, and start the new member with `quorate start --cluster-file`"
        );
    }
    match options.action {
        Action::List { common } => {
            let cluster = Cluster::at(common.cluster)?;
            let members = cluster.members().await?;
            output::print(&show::members(&members, &cluster.roles(), common.output))
        }
        Action::Replace {
            common,
            new,
            dead,
            force,
        } => {
            let new = new.into_member(&common.cluster.tls);
            let cluster = Cluster::at(common.cluster)?;
            let dead = match replace::find_begun(&cluster, &new).await? {
                Some(_) => cluster.find(&dead).await.ok(),
                None => Some(cluster.find(&dead).await?),
            };
            if let Some(dead) = &dead
                && !force
            {
                replace::check_dead(&cluster, dead).await?;
            }
            let replaced = replace::replace(&cluster, dead, new).await?;
            output::print(&show::replaced(&replaced, &cluster.roles(), common.output))
        }
    }
}
