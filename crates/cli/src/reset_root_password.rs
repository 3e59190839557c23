//! `quorate reset-root-password`, which needs access to a member's data directory instead of client credentials.

use crate::local_member;
use anyhow::Context;
use quorate_ctl::login;
use quorate_operations::terminal::output;

/// Reads the new password, and sets it through the member on this machine.
pub(crate) async fn run(flags: local_member::Flags) -> anyhow::Result<()> {
    let member = flags.find()?;
    let client = member.recovery_client();
    let password = login::read_new_password("root").context("cannot read the new password")?;
    quorate_server::reset_root_password(&client, &member.config.auth, password)
        .await
        .with_context(|| format!("cannot reset the root password through member {:?}", client.name))?;
    output::print("Changed the password of user \"root\". Its existing tokens are no longer valid.\n")
}
