//! `quorate credentials issue`. It only adds: a user keeps its password, its roles and its earlier certificates.

use super::access::SecretFlags;
use super::permissions::Permissions;
use super::records;
use super::survey::{Survey, WrongCopy};
use anyhow::{Context, ensure};
use clap::Args;
use quorate_ctl::admin::Admin;
use quorate_ctl::credentials::{Credentials, format_expiry};
use quorate_operations::cluster_file::ClusterFile;
use quorate_operations::terminal::moment;
use quorate_operations::terminal::output::{self, shell_word};
use quorate_server::Url;
use quorate_tls::{CertificateRecord, SecretStage};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Args)]
pub(super) struct Issue {
    /// User that the credentials authenticate as; created if it does not exist
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    permissions: Permissions,
    /// Lifetime of the certificate, such as 90d or 12h
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = parse_lifetime)]
    valid_for: Duration,
    /// Directory to write the credentials to; only the same user's credentials are replaced [default: ./NAME]
    #[arg(long, value_name = "DIR")]
    output_dir: Option<PathBuf>,
    #[command(flatten)]
    cluster: SecretFlags,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    WrongCopy(#[from] WrongCopy),
    #[error("no member responded ({0}); start the cluster first, or check --endpoints")]
    NoResponse(String),
    #[error(
        "members {0:?} would reject them, because they do not have this secret yet; copy the cluster file to \
         those members first"
    )]
    WouldReject(Vec<String>),
}

impl Issue {
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        let directory = self.directory()?;
        let (session, file) = self.cluster.open()?;
        let secret = &file.secret;
        let (pem, record) = secret.issue_client(&self.name, self.valid_for)?;
        let kept = endpoints_to_keep(directory, &file).filter(|_| !self.cluster.has_endpoints());
        let credentials = Credentials {
            endpoints: kept.unwrap_or_else(|| session.credentials.endpoints.clone()),
            pem,
        };
        credentials.check_directory(directory)?;
        let survey = session.survey().await?;
        check_members(secret.stage(), &survey)
            .with_context(|| format!("cannot issue credentials from {}", session.file.display()))?;

        // Registration comes first, so that working files are never replaced by unregistered ones.
        let admin = &session.admin;
        self.register(admin, &record).await?;
        if let Err(error) = credentials.write_directory(directory) {
            // The record would suppress the expiry warning for the certificate that it failed to replace.
            let deleted = admin.delete_role(&record.to_string()).await;
            deleted
                .with_context(|| format!("{error:#}; certificate {} is still registered", record.serial))?;
            return Err(error.context("no credentials were issued"));
        }
        records::clean_up(&session, &survey).await;

        for member in &survey.members {
            if secret.stage().rotating && member.report.is_none() {
                output::print_to_stderr(&format!(
                    "Warning: member {:?} is unreachable. It needs the rotated cluster file to accept these credentials.",
                    member.name
                ));
            }
        }
        let roles = admin.roles_of(&self.name).await?.unwrap_or_default();
        output::print(&self.summary(directory, &record, &roles))
    }

    fn directory(&self) -> anyhow::Result<&Path> {
        if let Some(directory) = &self.output_dir {
            return Ok(directory);
        }
        ensure!(
            !self.name.contains('/') && !self.name.starts_with('.'),
            "user name {:?} cannot be used as a directory name; pass --output-dir",
            self.name
        );
        Ok(Path::new(&self.name))
    }

    async fn register(&self, admin: &Admin, record: &CertificateRecord) -> anyhow::Result<()> {
        let held = admin.roles_of(&self.name).await?;
        self.permissions.check(&admin.roles().await?)?;
        self.permissions
            .check_read_only(admin, held.as_deref().unwrap_or_default())
            .await?;
        if held.is_none() {
            admin.add_user(&self.name).await?;
        }
        self.permissions.grant(admin, &self.name).await?;
        admin.add_role(&record.to_string()).await?;
        admin.grant_role(&self.name, &record.to_string()).await
    }

    fn summary(&self, directory: &Path, record: &CertificateRecord, roles: &[String]) -> String {
        let path = |name| shell_word(&directory.join(name).to_string_lossy());
        let (certificates, roles): (Vec<&str>, Vec<&str>) = roles
            .iter()
            .map(String::as_str)
            .partition(|role| role.starts_with(CertificateRecord::PREFIX));
        let roles = if roles.is_empty() {
            "none; to grant access to keys, run this command again with --prefix or --role".to_owned()
        } else {
            roles.join(", ")
        };
        let mut lines = vec![
            format!("Issued credentials for user {:?}.", self.name),
            format!("  Serial:  {}", record.serial),
            format!("  Expires: {}", format_expiry(record.expires)),
            format!("  Roles:   {roles}"),
            format!("\nFor quorate commands:\n  {}", super::export_command(directory)),
            format!(
                "For etcd clients:\n  --cacert {} --cert {} --key {}",
                path("ca.pem"),
                path("client.pem"),
                path("client-key.pem")
            ),
        ];
        if certificates.len() > 1 {
            lines.push(
                "\nThe user's earlier certificates were not revoked. See `quorate credentials list`."
                    .to_owned(),
            );
        }
        lines.join("\n") + "\n"
    }
}

/// Returns the endpoints of the credentials that are being renewed, if all of them are load balancers. Their client may
/// be unable to reach the members. Any other list is replaced, because the members' addresses can change.
fn endpoints_to_keep(directory: &Path, file: &ClusterFile) -> Option<Vec<String>> {
    let members = file.members();
    let mut balancers = file.settings.client_hosts.clone();
    balancers.retain(|pattern| !members.iter().any(|member| covers(pattern, &member.host)));
    let is_balancer = |url: Url| balancers.iter().any(|pattern| covers(pattern, url.host()));

    let endpoints = Credentials::read(directory).ok()?.endpoints;
    let are_all_balancers = endpoints
        .iter()
        .all(|endpoint| endpoint.parse().is_ok_and(is_balancer));
    are_all_balancers.then_some(endpoints)
}

/// True if `pattern` is `host`, or a wildcard for its domain.
fn covers(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, own)| own == domain),
        None => pattern == host,
    }
}

/// Checks that every reachable member would accept a certificate issued at stage `file`. An unreachable member does
/// not block, because one failed machine must not prevent a renewal.
fn check_members(file: SecretStage, survey: &Survey) -> Result<(), Refusal> {
    if survey.members.is_empty() {
        return Err(Refusal::NoResponse(survey.errors.join("; ")));
    }
    survey.check_copy(file)?;
    let rejecting: Vec<String> = survey
        .reports()
        .filter(|(_, report)| {
            report
                .stage
                .is_none_or(|stage| stage.generation != file.generation)
        })
        .map(|(name, _)| name.to_owned())
        .collect();
    if rejecting.is_empty() {
        Ok(())
    } else {
        Err(Refusal::WouldReject(rejecting))
    }
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.trim() != text || text.contains(char::is_control) {
        return Err("must not be empty, contain control characters, or start or end with a space");
    }
    Ok(text.to_owned())
}

fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    moment::with_days(text)
        .filter(|lifetime| (1..=36_500 * 24 * 3600).contains(&lifetime.as_secs()))
        .ok_or("must be a duration between 1s and 36500d, such as 90d or 12h")
}

#[cfg(test)]
mod tests {
    use super::super::survey::tests::{rotating, stable, survey};
    use super::*;

    #[test]
    fn issuing_requires_the_generation_on_every_reachable_member() {
        let partly_rotated = survey(&[Some(rotating(2)), Some(stable(1))]);
        assert_eq!(
            check_members(rotating(2), &partly_rotated),
            Err(Refusal::WouldReject(vec!["b".into()]))
        );
        assert_eq!(
            check_members(stable(1), &partly_rotated),
            Err(WrongCopy::Outdated("a".into()).into())
        );
        assert!(matches!(
            check_members(stable(1), &survey(&[])),
            Err(Refusal::NoResponse(_))
        ));

        let partly_retired = survey(&[Some(stable(2)), Some(rotating(2)), None]);
        assert_eq!(check_members(stable(2), &partly_retired), Ok(()));
    }

    #[test]
    fn invalid_names_and_lifetimes_are_rejected() {
        for name in ["", "app\r", " app"] {
            assert!(parse_name(name).is_err(), "{name:?}");
        }
        for lifetime in ["0", "365", "-1d", "1ms", "36501d"] {
            assert!(parse_lifetime(lifetime).is_err(), "{lifetime}");
        }
        assert_eq!(parse_lifetime("1d"), Ok(Duration::from_secs(86_400)));
    }
}
