//! `lab`: builds the generated files of the laboratory's page.
//!
//! - `lab.wasm.gz` is compiled in the copy of the workspace that has the deliberate bugs, for the levels.
//! - `sources.json` has the links from lessons to the code and to the thesis.

mod links;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::mutants;

/// Runs `lab` with its arguments.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    match arguments {
        [] => build(root, &root.join("crates/lab/web")),
        ["--into", folder] => build(root, Path::new(folder)),
        ["replay", url] => {
            let command = [&["run", "--quiet", "--bin", "lab-replay"], &PATCHED[..]].concat();
            mutants::cargo(root, &command, &[url])
        }
        _ => bail!(crate::USAGE),
    }
}

fn build(root: &Path, folder: &Path) -> Result<()> {
    install_target()?;
    let links = links::of_lessons(root)?;
    let target = mutants::target(root)?;
    let mut cargo = mutants::cargo_in_copy(root, &["build", "--lib"])?;
    cargo
        .args(PATCHED)
        .args(["--profile", "wasm", "--target", TARGET]);
    let status = cargo.env("CARGO_ENCODED_RUSTFLAGS", flags()).status()?;
    ensure!(status.success(), "cargo build: {status}");

    let module = fs::read(target.join(TARGET).join("wasm/quorate_lab_wasm.wasm"))?;
    // The page unpacks it, so it is small whatever the web server does.
    let mut packed = GzEncoder::new(Vec::new(), Compression::best());
    packed.write_all(&module)?;
    for (name, bytes) in [
        ("lab.wasm.gz", packed.finish()?),
        ("sources.json", links.into_bytes()),
    ] {
        let path = folder.join(name);
        fs::write(&path, &bytes).with_context(|| format!("cannot write {}", path.display()))?;
        eprintln!("{name}: {} bytes", bytes.len());
    }
    Ok(())
}

/// A small stack keeps the page's checkpoints small. The module must not name folders of the machine that built it.
fn flags() -> String {
    let mut flags = vec!["-Clink-args=-zstack-size=262144 --strip-all --compress-relocations".to_owned()];
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let registries = home.and_then(|home| fs::read_dir(home.join("registry/src")).ok());
    for registry in registries.into_iter().flatten().flatten() {
        flags.push(format!(
            "--remap-path-prefix={}=registry",
            registry.path().display()
        ));
    }
    flags.join("\x1f")
}

/// Installs the standard library for WebAssembly, unless the compiler already has it.
fn install_target() -> Result<()> {
    let library = Command::new("rustc")
        .args(["--print", "target-libdir", "--target", TARGET])
        .output()
        .context("cannot run rustc")?;
    if Path::new(String::from_utf8(library.stdout)?.trim()).is_dir() {
        return Ok(());
    }
    let status = Command::new("rustup").args(["target", "add", TARGET]).status();
    ensure!(
        status.is_ok_and(|status| status.success()),
        "Rust has no standard library for {TARGET}, and `rustup target add {TARGET}` failed"
    );
    Ok(())
}

const PATCHED: [&str; 4] = ["--package", "quorate-lab-wasm", "--features", "patched"];
const TARGET: &str = "wasm32-unknown-unknown";

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn the_committed_module_has_the_present_lessons() {
        let (lab, mut module) = (crate::root().join("crates/lab"), Vec::new());
        let packed = fs::File::open(lab.join("web/lab.wasm.gz")).unwrap();
        flate2::read::GzDecoder::new(packed)
            .read_to_end(&mut module)
            .unwrap();
        let module = String::from_utf8_lossy(&module);
        for folder in ["lessons", "levels"] {
            for file in fs::read_dir(lab.join(folder)).unwrap() {
                let path = file.unwrap().path();
                let text = fs::read_to_string(&path).unwrap();
                assert!(
                    module.contains(&text),
                    "{path:?} has changed: cargo run -p xtask -- lab"
                );
            }
        }
    }
}
