//! Prints the trace of a URL that switches a rule off: `cargo run -p xtask -- lab replay URL`.

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use quorate_lab::{Bugs, Run, Script, Tracing};
use quorate_mutants::Switch;

fn main() -> ExitCode {
    replay().map_or_else(
        |error| {
            eprintln!("{error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn replay() -> Result<(), Box<dyn Error>> {
    let script: Script = std::env::args().nth(1).ok_or("a URL is missing")?.parse()?;
    let _switch = script.bug.as_deref().map(str::parse).transpose()?.map(Switch::on);
    let (run, refused) = Run::replay(&script, Bugs::Switched, Tracing::Lines)?;
    refused.iter().for_each(|error| eprintln!("{error}"));
    Ok(writeln!(
        io::stdout(),
        "{}{run}{} ms, trace {:016x}",
        run.trace(),
        run.now(),
        run.hash()
    )?)
}
