//! The maintenance commands of this repository, run as `cargo run -p xtask -- COMMAND`.
//!
//! - `codegen` generates the Rust code of the etcd API from its .proto files. `codegen --check` writes nothing,
//!   and fails if the files checked in are outdated.
//! - `mutants` looks for the deliberate bugs with the simulator, in a copy of the workspace that has them. `mutants
//!   --help` lists the options; `mutants check | edit | save | sample` take care of the bugs themselves.
//! - `mutations REPORT` updates the table in `docs/internals/mutations.md` from a report of `mutants --output json`.
//! - `lab` builds the WebAssembly of the laboratory and its links to the code. `lab replay URL` runs a URL that
//!   switches a rule off, natively.
//! - `arrows` fails if the dependencies between the crates are not those that `ARCHITECTURE.md` draws, or if
//!   the modules of `node` violate their layering.

mod arrows;
mod codegen;
mod lab;
mod layers;
mod mutants;
mod mutations;

use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const USAGE: &str = "usage: cargo run -p xtask -- codegen [--check] | arrows | mutations REPORT
       cargo run -p xtask -- lab [--into FOLDER | replay URL]
       cargo run -p xtask -- mutants [check | edit | save | sample | OPTIONS OF THE SEARCH]";

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["codegen"] => codegen::write(&root()),
        ["codegen", "--check"] => codegen::check(&root()),
        ["mutants", rest @ ..] => mutants::run(&root(), rest),
        ["mutations", report] => mutations::write(&root(), Path::new(report)),
        ["lab", rest @ ..] => lab::run(&root(), rest),
        ["arrows"] => arrows::check(&root()).and_then(|()| layers::check(&root())),
        _ => Err(anyhow::anyhow!(USAGE)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The root of the workspace, two folders above this crate.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}
