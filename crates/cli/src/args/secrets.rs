//! Keeps secrets in flags and environment variables out of all output.
//!
//! - Help never shows the value of a variable.
//! - A key in place of a path, or of any other setting, is refused before a command runs. No log, report, file name
//!   or suggested command can then repeat it.
//!
//! Clap's own errors come earlier, and are redacted when they are printed.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use quorate_tls::{contains_key_material, without_secrets};
use std::env;
use std::ffi::OsStr;
use std::path::Path;

/// Hides the values of the variables that clap reads itself.
pub(super) fn hide_variables(command: Command) -> Command {
    let hide = |arg: Arg| match arg.get_env().and_then(env::var_os) {
        Some(_) => arg.hide_env_values(true),
        None => arg,
    };
    command.mut_args(hide).mut_subcommands(hide_variables)
}

/// Fails if a setting of the command or of its subcommand holds a secret that does not belong there.
pub(super) fn check(command: &Command, matches: &ArgMatches) -> Result<(), String> {
    let mut next = Some((command, matches));
    let mut is_ctl = false;
    while let Some((command, matches)) = next {
        is_ctl |= command.get_name() == "ctl";
        // The operands of `ctl` are keys and values, in which users may store anything.
        for arg in command
            .get_arguments()
            .filter(|arg| !(is_ctl && arg.is_positional()))
        {
            let id = arg.get_id().as_str();
            let mut values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
            if values.any(|value| is_misplaced(arg, value)) {
                return Err(refusal(arg, matches.value_source(id)));
            }
        }
        next = matches
            .subcommand()
            .and_then(|(name, inner)| Some((command.find_subcommand(name)?, inner)));
    }
    Ok(())
}

fn is_misplaced(arg: &Arg, value: &OsStr) -> bool {
    let text = value.to_string_lossy();
    // A guess is harmless for a file that must exist and does not.
    let is_secret = contains_key_material(&text) || (reads_secret_file(arg) && resembles_key(&text));
    is_secret && !Path::new(value).exists()
}

fn reads_secret_file(arg: &Arg) -> bool {
    let is_file = arg
        .get_value_names()
        .is_some_and(|names| names.iter().any(|name| name == "FILE"));
    let flag = arg.get_long().unwrap_or_default();
    is_file
        && ["key", "credentials", "cluster-file"]
            .iter()
            .any(|word| flag.contains(word))
}

/// Backup keys are hexadecimal or base64, and have no other mark.
fn resembles_key(text: &str) -> bool {
    let is_key = |word: &str| {
        let is_hexadecimal = word.bytes().all(|byte| byte.is_ascii_hexdigit());
        word.len() >= MIN_KEY_LENGTH && (is_hexadecimal || word.ends_with('='))
    };
    text.split_whitespace().any(is_key) || without_secrets(text) != text
}

fn refusal(arg: &Arg, source: Option<ValueSource>) -> String {
    let name = match arg.get_long() {
        Some(flag) => format!("--{flag}"),
        None => format!("argument {}", arg.get_id().as_str().to_uppercase()),
    };
    let subject = if source == Some(ValueSource::CommandLine) {
        name
    } else {
        format!("the environment variable for {name}")
    };
    format!(
        "{subject} contains a key or certificate, which is not shown; keep it in a file, and pass the path of \
         that file instead of its contents"
    )
}

const MIN_KEY_LENGTH: usize = 32;
