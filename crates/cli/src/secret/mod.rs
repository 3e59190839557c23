//! `quorate secret`: rotates the secret in a cluster file. The operator copies the file to the members after each step.

mod decision;

use crate::credentials::access::{SecretFlags, Session};
use crate::credentials::records;
use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use decision::{Blocker, Decision, Step, decide, users_to_renew};
use quorate_ctl::credentials::unix_now;
use quorate_operations::terminal::output::{self, shell_word};
use quorate_tls::SecretStage;
use std::collections::BTreeSet;

/// The arguments of `quorate secret`.
#[derive(Args)]
#[command(after_help = "Examples:\n  quorate secret rotate\n  quorate secret retire")]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Start a rotation by adding a new secret to the cluster file. The old secret stays valid until it is retired
    #[command(after_help = "Example:\n  quorate secret rotate --cluster-file cluster.conf")]
    Rotate(Flags),
    /// Finish a rotation by removing the old secret from the cluster file. Earlier backups can still be restored
    #[command(after_help = "Example:\n  quorate secret retire --cluster-file cluster.conf")]
    Retire(Flags),
}

#[derive(Args)]
struct Flags {
    #[command(flatten)]
    cluster: SecretFlags,
    /// Proceed even if members or clients are not ready. They can be locked out until they get the new files
    #[arg(long)]
    force: bool,
}

/// Runs a subcommand.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let (step, flags) = match options.action {
        Action::Rotate(flags) => (Step::Rotate, flags),
        Action::Retire(flags) => (Step::Retire, flags),
    };
    let (session, cluster) = flags.cluster.open()?;
    let listed = Vec::from_iter(cluster.members().into_iter().map(|member| member.name));
    let secret = cluster.secret;
    let arguments = flags.cluster.to_arguments();
    let file = session.file.display();
    let survey = session.survey().await?;
    let unchanged = format!("{file} was not changed");

    match decide(step, secret.stage(), &listed, &survey).context(unchanged.clone())? {
        Decision::Advance => {}
        Decision::Blocked(blockers) if flags.force => {
            output::print_to_stderr(&format!(
                "Warning: --force overrides these problems:{}",
                bullets(&blockers)
            ));
        }
        Decision::Blocked(blockers) => {
            output::print_to_stderr(&format!("The cluster is not ready:{}", bullets(&blockers)));
            bail!("{unchanged}; fix the problems above, or override them with --force");
        }
        Decision::AlreadyTaken(pending) => {
            if pending.is_empty() {
                records::clean_up(&session, &survey).await;
            }
            let progress = progress(secret.stage(), &pending, &arguments);
            output::print(&format!("{unchanged}: {progress}\n"))?;
            if step == Step::Retire && !pending.is_empty() {
                bail!(
                    "a member may still accept the old secret; fix the problems above, and repeat this command"
                );
            }
            return Ok(());
        }
    }

    let (next, done) = match step {
        Step::Rotate => (secret.rotate()?, "Added a new secret to"),
        Step::Retire => (secret.retire(), "Removed the old secret from"),
    };
    // The list is advice, so a failure to fetch it does not prevent the step. It is fetched first because a member
    // may be reading this very file.
    let renewals = if survey.members.is_empty() {
        String::new()
    } else {
        renewal_commands(&session, next.stage(), &arguments)
            .await
            .unwrap_or_default()
    };
    next.replace_in(&session.file)?;
    let next_steps = final_steps(step, &arguments);
    output::print(&format!(
        "{done} {file}.\n\nNext steps:\n{DISTRIBUTE}{next_steps}{renewals}"
    ))
}

fn final_steps(step: Step, arguments: &str) -> String {
    let retire = format!("`quorate secret retire{arguments}`");
    match step {
        Step::Rotate => format!(
            "  3. Issue new credentials for every client, and restart the clients with them.\n  \
             4. Run {retire}. Until then, the old secret is still valid.\n"
        ),
        Step::Retire => {
            format!("  3. Run {retire} again to confirm that no member accepts the old secret.\n")
        }
    }
}

fn progress(stage: SecretStage, pending: &BTreeSet<Blocker>, arguments: &str) -> String {
    let state = if stage.rotating {
        format!("a rotation is already in progress. Finish it with `quorate secret retire{arguments}`.")
    } else {
        "it contains no old secret.".to_owned()
    };
    if pending.is_empty() {
        format!("{state}\nEvery member has {}.", stage.describe())
    } else {
        format!(
            "{state}\nNot every member has confirmed this file:{}",
            bullets(pending)
        )
    }
}

async fn renewal_commands(session: &Session, stage: SecretStage, arguments: &str) -> anyhow::Result<String> {
    let records = records::fetch(session).await?;
    let users = users_to_renew(&records, stage.generation, unix_now());
    if users.is_empty() {
        return Ok(String::new());
    }
    let mut text = "\nThese users have no credentials from the new secret yet:\n".to_owned();
    for user in users {
        let directory = if user == "root" { " --output-dir admin" } else { "" };
        text += &format!(
            "  quorate credentials issue {}{directory}{arguments}\n",
            shell_word(user)
        );
    }
    Ok(text)
}

fn bullets(blockers: &BTreeSet<Blocker>) -> String {
    blockers
        .iter()
        .map(|blocker| format!("\n  - {blocker}"))
        .collect()
}

const DISTRIBUTE: &str = concat!(
    "  1. Replace your offline copy of the file. Earlier copies may not decrypt future backups.\n",
    "  2. Copy the file to every member, which reloads it without a restart.\n",
    "     With the Debian package, run `sudo quorate install FILE` there.\n",
);
