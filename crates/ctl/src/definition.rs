//! Clap's definition of a command line, changed so that it reads and shows arguments as etcd's programs do.

use clap::ArgAction;
use clap::builder::ValueParser;
use std::any::TypeId;

/// Lets boolean flags take a value as Go's do: `--prefix` and `--prefix=false`.
pub fn with_go_booleans_everywhere(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|arg| {
        let is_switch = matches!(arg.get_action(), ArgAction::Set | ArgAction::SetTrue)
            && arg.get_value_parser().type_id() == TypeId::of::<bool>();
        let default = arg.get_default_values().first().cloned();
        match is_switch {
            true => arg
                .action(ArgAction::Set)
                .num_args(0..=1)
                .require_equals(true)
                .value_name("BOOL")
                .value_parser(ValueParser::new(boolean))
                .default_value(default.unwrap_or("false".into()))
                .default_missing_value("true")
                .hide_possible_values(true)
                .hide_default_value(true),
            false => arg,
        }
    });
    command.mut_subcommands(with_go_booleans_everywhere)
}

/// Sets the usage of a command and its subcommands. Clap's own would be wrong: arguments are declared as any
/// number of words, so that a command can refuse a wrong number in etcdctl's words.
pub fn with_usage(command: clap::Command, path: &str) -> clap::Command {
    let path = format!("{path} {}", command.get_name());
    let shown = |id: &str| {
        let arg = command
            .get_arguments()
            .find(|arg| arg.get_id() == id && !arg.is_hide_set())?;
        Some(arg.get_value_names()?.first()?.to_string())
    };
    let usage = match (shown("words"), shown("command")) {
        (Some(words), Some(_)) => format!("{path} [OPTIONS] {words} [-- COMMAND...]"),
        (Some(words), None) => format!("{path} [OPTIONS] {words}"),
        (None, _) => return command.mut_subcommands(|inner| with_usage(inner, &path)),
    };
    command.override_usage(usage)
}

/// Parses a boolean as Go does.
///
/// # Errors
///
/// If it is neither.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("must be true or false".to_string()),
    }
}
