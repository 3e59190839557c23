//! `quorate completion`: scripts that make shells complete our commands and flags.

use crate::output;
use clap::Args;
use clap_complete::{Shell, generate};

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
pub fn run(options: &Options, mut program: clap::Command) -> anyhow::Result<()> {
    let mut script = Vec::new();
    generate(options.shell, &mut program, "quorate", &mut script);
    output::print_bytes(&script)
}
