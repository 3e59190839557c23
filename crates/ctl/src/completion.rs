//! `quorate completion`: scripts that make shells complete our commands and flags.

use clap::Args;
use clap::builder::{Resettable, Str};
use clap_complete::{Shell, generate};
use quorate_operations::terminal::output;

/// The arguments of `quorate completion`.
#[derive(Args)]
#[command(
    after_help = "Examples:\n  quorate completion bash > /etc/bash_completion.d/quorate\n  source <(quorate completion zsh)"
)]
pub struct Options {
    /// Shell to generate the completion script for
    shell: Shell,
    /// Ignored; accepted for compatibility with etcdctl
    #[arg(long)]
    no_descriptions: bool,
}

/// Prints the script for a shell. `program` is the definition of the whole command line.
///
/// # Errors
///
/// If it cannot be written.
pub fn run(options: &Options, program: clap::Command) -> anyhow::Result<()> {
    let mut script = Vec::new();
    generate(
        options.shell,
        &mut without_hidden(program),
        "quorate",
        &mut script,
    );
    output::print(&script)
}

/// The generators also list hidden commands, and clap cannot remove one, so their parents are defined again.
fn without_hidden(command: clap::Command) -> clap::Command {
    let command = command.mut_subcommands(without_hidden);
    if !command.get_subcommands().any(clap::Command::is_hide_set) {
        return command;
    }
    let name: &'static str = command.get_name().to_owned().leak();
    let version = command.get_version().map(|it| &*it.to_owned().leak());
    clap::Command::new(name)
        .version(Resettable::from(version.map(Str::from)))
        .about(Resettable::from(command.get_about().cloned()))
        .disable_help_subcommand(command.is_disable_help_subcommand_set())
        .disable_help_flag(command.is_disable_help_flag_set())
        .args(command.get_arguments())
        .groups(command.get_groups())
        .subcommands(command.get_subcommands().filter(|it| !it.is_hide_set()))
}
