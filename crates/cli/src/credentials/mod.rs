//! `quorate credentials`: issues, lists and revokes the client certificates of a cluster that has a cluster file.

pub(crate) mod access;
mod issue;
mod permissions;
pub(crate) mod records;
pub(crate) mod survey;

use access::{AdminFlags, Session};
use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets};
use quorate_ctl::credentials::{FILE_NAME, VARIABLE, format_expiry, unix_now};
use quorate_operations::terminal::{Output, output};
use quorate_tls::CertificateRecord;
use records::State;
use serde_json::json;
use std::path::Path;

/// The arguments of `quorate credentials`.
#[derive(Args)]
#[command(after_help = "Example:\n  quorate credentials issue app --prefix /app/")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Issue or renew a client's credentials. An existing user keeps its permissions and its earlier certificates
    #[command(after_help = "\
Examples:
  quorate credentials issue app --prefix /app/
  quorate credentials issue kube-apiserver --role root
  quorate credentials issue root --output-dir admin")]
    Issue(issue::Issue),
    /// List the issued certificates that have not been revoked
    #[command(after_help = "Example:\n  quorate credentials list --output json")]
    List {
        #[command(flatten)]
        cluster: AdminFlags,
        /// Output format
        #[arg(long, short = 'w', value_enum, default_value = "text")]
        output: Output,
    },
    /// Revoke a user's certificates, including on open connections. The user and its permissions are kept
    #[command(after_help = "Example:\n  quorate credentials revoke app")]
    Revoke {
        /// User whose certificates to revoke
        name: String,
        /// Revoke only the certificate with this serial number, as shown by `quorate credentials list`
        #[arg(long, value_name = "SERIAL")]
        serial: Option<String>,
        #[command(flatten)]
        cluster: AdminFlags,
    },
}

/// Runs a subcommand.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    match options.action {
        Action::Issue(issue) => issue.run().await,
        Action::List { cluster, output } => list(&cluster.open()?, output).await,
        Action::Revoke {
            name,
            serial,
            cluster,
        } => {
            let session = cluster.open()?;
            revoke(&session, &name, serial.as_deref()).await?;
            confirm_revocations(&session).await
        }
    }
}

/// Returns the shell command that selects the credentials in `directory`, also after a change of directory.
pub(crate) fn export_command(directory: &Path) -> String {
    let file = directory.join(FILE_NAME);
    let file = std::path::absolute(&file).unwrap_or(file);
    format!(
        "export {VARIABLE}={}",
        output::shell_word(&file.to_string_lossy())
    )
}

async fn list(session: &Session, format: Output) -> anyhow::Result<()> {
    let survey = session.survey().await?;
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["USER", "SERIAL", "EXPIRES", "STATE", "IN USE"]);
    let mut values = Vec::new();
    for (user, record) in records::fetch(session).await? {
        let state = State::of(&record, &survey, unix_now()).name();
        let mut clients = survey.reports().flat_map(|(_, report)| &report.clients);
        let is_in_use = clients.any(|client| client.serial == record.serial);
        let in_use = if is_in_use { "yes" } else { "no" };
        table.add_row([
            user.as_str(),
            &record.serial,
            &format_expiry(record.expires),
            state,
            in_use,
        ]);
        values.push(json!({
            "user": user,
            "serial": record.serial,
            "expires": record.expires,
            "generation": record.generation,
            "state": state,
            "in_use": is_in_use,
        }));
    }
    output::print(&match format {
        Output::Text => format!("{}\n", table.trim_fmt()),
        Output::Json => format!("{}\n", json!({ "certificates": values })),
    })
}

async fn revoke(session: &Session, user: &str, serial: Option<&str>) -> anyhow::Result<()> {
    let roles = session.admin.roles_of(user).await?;
    let roles =
        roles.with_context(|| format!("user {user:?} does not exist; see `quorate credentials list`"))?;
    let mut records = records::among(&roles);
    if let Some(serial) = serial {
        let is_meant =
            |record: &CertificateRecord| record.serial.eq_ignore_ascii_case(&serial.replace(':', ""));
        records.retain(is_meant);
        // An earlier run may have revoked it without reaching every member.
        if records.is_empty() && is_revoked(session, is_meant).await? {
            return output::print(&format!("Certificate {serial} is already revoked.\n"));
        }
        ensure!(
            !records.is_empty(),
            "user {user:?} has no certificate with serial {serial:?}; see `quorate credentials list`"
        );
    }
    if records.is_empty() {
        return output::print(&format!("User {user:?} has no certificates to revoke.\n"));
    }

    // Revoking it would lock this command out before it has finished, and the administrator afterwards.
    let own = session
        .credentials
        .certificate()
        .and_then(|certificate| certificate.record());
    ensure!(
        own.is_none_or(|own| !records.contains(&own)),
        "this would revoke {}, which this command is using; pass --cluster-file, or select another \
         certificate with --serial",
        session.file.display()
    );
    for record in records {
        // The role stays until the certificate expires, so that a recovery can tell that it was revoked.
        session.admin.revoke_role(user, &record.to_string()).await?;
        output::print(&format!(
            "Revoked certificate {} of user {user:?}.\n",
            record.serial
        ))?;
    }
    Ok(())
}

async fn is_revoked(
    session: &Session,
    is_meant: impl Fn(&CertificateRecord) -> bool,
) -> anyhow::Result<bool> {
    let was_issued = records::among(&session.admin.roles().await?)
        .iter()
        .any(&is_meant);
    Ok(was_issued
        && !records::fetch(session)
            .await?
            .iter()
            .any(|(_, record)| is_meant(record)))
}

/// Fails if a member serves clients but cannot confirm that it has applied all committed changes.
async fn confirm_revocations(session: &Session) -> anyhow::Result<()> {
    let mut behind = Vec::new();
    for answer in session.admin.views().await? {
        match crate::status::views_in(&answer)?.first() {
            Some(view) if view.has_quorum => {}
            Some(_) => behind.push(answer.endpoint),
            None => output::print_error(&format!(
                "{} is unreachable, and may accept revoked certificates until it has rejoined the cluster",
                answer.endpoint
            )),
        }
    }
    ensure!(
        behind.is_empty(),
        "{} may still accept revoked certificates, because it cannot reach a quorum; reconnect or stop that member, \
         and repeat this command",
        behind.join(", ")
    );
    Ok(())
}
