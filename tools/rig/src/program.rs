//! The `quorate` program whose members the rig starts.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

#[derive(clap::Args)]
pub(crate) struct Program {
    /// The quorate program [default: the one beside the rig, which `cargo run` builds first]
    #[arg(long, value_name = "FILE")]
    bin: Option<PathBuf>,
}

impl Program {
    /// Returns the program's absolute path.
    pub(crate) fn find(&self) -> anyhow::Result<PathBuf> {
        let program = match &self.bin {
            Some(given) => given.clone(),
            None => {
                let beside = env::current_exe()?.with_file_name("quorate");
                build(beside.parent().context("the rig is in no directory")?)?;
                beside
            }
        };
        ensure!(
            program.is_file(),
            "{} is missing: build it with `cargo build --release -p quorate-cli`, or name another with --bin",
            program.display()
        );
        Ok(program.canonicalize()?)
    }
}

/// Brings the program in `folder` up to date if Cargo has started the rig, so that no run measures an old build.
fn build(folder: &Path) -> anyhow::Result<()> {
    let (Some(cargo), Some(package)) = (env::var_os("CARGO"), env::var_os("CARGO_MANIFEST_DIR")) else {
        return Ok(());
    };
    let (Some(target), Some(profile)) = (folder.parent(), folder.file_name()) else {
        return Ok(());
    };
    let mut command = Command::new(cargo);
    command
        .current_dir(Path::new(&package).join("../.."))
        .args(["build", "--bin", "quorate", "--target-dir"])
        .arg(target);
    if profile != "debug" {
        command.arg("--profile").arg(profile);
    }
    // Some build scripts run again when they see the variables that describe the rig's package.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    let status = command.status().context("cannot run cargo")?;
    ensure!(status.success(), "the build of quorate failed");
    Ok(())
}
