//! An application's `init` command. The cluster file appears atomically, and an existing one is never overwritten.

use crate::cluster_file::creation::{NewCluster, backup_note};
use crate::cluster_file::{FILE_NAME, Settings};
use crate::terminal::output::{self, shell_word};
use anyhow::{Context, ensure};
use quorate_tls::ClusterSecret;
use std::path::Path;

pub(super) fn run(program: &str, cluster: &NewCluster, path: &Path) -> anyhow::Result<()> {
    let file = cluster.to_file(Settings::default(), ClusterSecret::generate()?)?;
    let shown = shell_word(&path.to_string_lossy());
    ensure!(
        path.symlink_metadata().is_err(),
        "{shown} already exists, and a cluster secret is never overwritten; edit the file to change the members, or \
         pass another --cluster-file to create a different cluster"
    );
    quorate_tls::create_private_file(path, &file.to_text())
        .with_context(|| format!("cannot create {shown}"))?;

    let file_flag = if path == Path::new(FILE_NAME) {
        String::new()
    } else {
        format!(" --cluster-file {shown}")
    };
    let command =
        |verb: &str, name: &str| format!("     {program} {verb} --name {}{file_flag}", shell_word(name));
    let members = file.members();
    let start = Vec::from_iter(members.iter().map(|member| command("start", &member.name))).join("\n");
    let status = command("status", &file.wanted().first_full_member().name);
    let backup = backup_note(file.settings.backup_url.as_deref());
    output::print(&format!(
        "\
Created {shown}, which contains the members and the cluster secret.

Next steps:
1. Copy {shown} to each machine, and start its member:
{start}
2. Check the cluster on a member's machine:
{status}

{backup}

Keep a copy of {shown} offline for disaster recovery. Encrypted backups cannot be
restored without it, and anyone who has it has full access to the cluster.
"
    ))
}
