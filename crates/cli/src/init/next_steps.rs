//! The instructions that `quorate init` prints.

use super::{ADMIN_DIRECTORY, ADMIN_VALID_DAYS};
use crate::credentials::export_command;
use quorate_operations::cluster_file::creation::backup_note;
use quorate_operations::cluster_file::{ClusterFile, FILE_NAME, ListedMember, is_loopback_host};
use quorate_operations::terminal::output::shell_word;
use std::path::Path;

pub(super) fn text(file: &ClusterFile, directory: &Path) -> String {
    let directory = directory.strip_prefix(".").unwrap_or(directory);
    let word = |path: &Path| shell_word(&path.to_string_lossy());
    let path = word(&directory.join(FILE_NAME));
    if file.external_tls().is_some() {
        return with_external_tls(file, &path);
    }
    let admin = directory.join(ADMIN_DIRECTORY);
    let export = export_command(&admin);
    let admin = word(&admin);
    let members = file.members();
    let table = table(&members);
    let start = start_step(&members, &path);
    let backup = backup_note(file.settings.backup_url.as_deref());
    let file_flag = if path == FILE_NAME {
        String::new()
    } else {
        format!(" --cluster-file {path}")
    };
    format!(
        "\
Created {path}, which contains the cluster secret and these members:
{table}
Created {admin}/, which contains the administrator's credentials (valid for {ADMIN_VALID_DAYS} days).

Next steps:
1. {start}
2. Check the cluster:
     {export}
     quorate status
3. Issue credentials for each application:
     quorate credentials issue myapp --prefix /myapp/{file_flag}

{backup}

Keep a copy of {path} offline for disaster recovery. Encrypted backups cannot be
restored without it, and anyone who has it has full access to the cluster.
"
    )
}

fn with_external_tls(file: &ClusterFile, path: &str) -> String {
    let members = Vec::from_iter(file.members().iter().map(|member| format!("  {member}"))).join("\n");
    let backup = backup_note(file.settings.backup_url.as_deref());
    format!(
        "\
Created {path}, which contains the backup key and these members:
{members}

Next steps:
1. Copy {path} to each machine. On one machine at a time, start or restart the member with it and its TLS settings:
     sudo quorate install {FILE_NAME}           # as a service, with the Debian package
     quorate start --cluster-file {FILE_NAME} --cert-file ...   # or directly
2. Check the cluster with `sudo quorate status` on one of the machines.

{backup}

Keep a copy of {path} offline for disaster recovery. Encrypted backups cannot be
restored without it.
"
    )
}

fn table(members: &[ListedMember]) -> String {
    let width = members
        .iter()
        .map(|member| member.to_string().len())
        .max()
        .unwrap_or(0);
    let row = |member: &ListedMember| {
        if member.is_witness {
            return format!("  {:width$}  serves no clients", member.to_string());
        }
        format!(
            "  {:width$}  client URL {}",
            member.to_string(),
            member.client_url()
        )
    };
    Vec::from_iter(members.iter().map(row)).join("\n")
}

fn start_step(members: &[ListedMember], path: &str) -> String {
    let by_name = |heading: &str, path: &str| {
        let mut text = heading.to_owned();
        for member in members {
            text += &format!(
                "\n     quorate start --cluster-file {path} --name {}",
                shell_word(&member.name)
            );
        }
        text
    };
    if members.iter().all(|member| is_loopback_host(&member.host)) {
        return by_name("Start each member in its own terminal:", path);
    }

    let heading = format!("Copy {path} to each machine, and start its member:");
    let shares_host = |member: &ListedMember| {
        members
            .iter()
            .any(|other| other != member && other.host == member.host)
    };
    if members.iter().any(shares_host) {
        return by_name(&heading, FILE_NAME);
    }
    format!(
        "{heading}
     sudo quorate install {FILE_NAME}           # as a service, with the Debian package
     quorate start --cluster-file {FILE_NAME}   # or directly"
    )
}
