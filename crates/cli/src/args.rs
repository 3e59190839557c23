//! The command line as a whole: its commands, its environment and how it reports a mistake.
//!
//! - `quorate start` takes every long flag from the environment too, as `QUORATE_X` or `ETCD_X`.
//!   A flag wins over `QUORATE_X`, which wins over `ETCD_X`. An empty variable counts as unset,
//!   as it does for etcd.
//! - `quorate ctl` takes its global flags from `ETCDCTL_X`, but not both at once, as etcdctl does not. The other
//!   clients (`dashboard`, `member`, `migrate`, `snapshot`, `bench`) take some of them too; there a flag wins.
//! - Called `etcd` or `etcdctl`, by a link or a copy, it is `quorate start` or `quorate ctl`. Called `etcdutl`, it has
//!   that program's commands.
//! - As in etcd's programs, a flag that is given twice counts the second time.
//! - A mistake is reported in one line.

mod go_flags;
mod groups;
mod secrets;

use crate::program::Quorate;
use crate::settings_file::Settings;
use crate::start::config_file;
use crate::start::etcd_flags::{self, UnsupportedFlag};
use crate::{
    backup, called, credentials, dev, docs, drill, init, install, kubernetes, man, member, migrate, recover,
    secret, snapshot, start, utl,
};
#[cfg(feature = "laboratory")]
use crate::{lab, learn, sim};
use clap::builder::{Styles, ValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate_ctl::completion;
use quorate_ctl::definition::{boolean, with_go_booleans_everywhere, with_usage};
use quorate_ctl::usage_error::{one_line, reason};
use quorate_operations::terminal::output;
use std::any::TypeId;
use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::num::NonZeroU64;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// A distributed key-value store that is compatible with the etcd v3 API.
#[derive(Parser)]
#[command(name = "quorate", version, styles = Styles::plain(), after_help = EXAMPLES)]
#[command(disable_help_subcommand = true, args_override_self = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples:
  quorate init a=10.0.0.1 b=10.0.0.2 c=10.0.0.3   create the files for a secure cluster
  quorate status                                  check the health of the cluster
  quorate ctl put hello world                     write a key
  quorate docs quickstart                         read a page of the manual";

/// The commands of `quorate`.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a local development cluster in one process, without TLS
    Dev(dev::Options),
    /// Create the cluster file and the administrator's credentials
    Init(init::Options),
    /// Install a cluster file and start the systemd service
    Install(install::Options),
    /// Run a member, configured with a cluster file or with etcd's flags
    Start(Box<start::Options>),
    /// Show the health of the cluster, and the next step for each problem
    Status(Box<crate::status::Options>),
    /// List the members, or replace a member that uses etcd's flags
    Member(member::Options),
    /// Issue, list and revoke client credentials
    Credentials(Box<credentials::Options>),
    /// Rotate the cluster secret
    Secret(Box<secret::Options>),
    /// Restore a backup, or recover from quorum loss or split brain
    Recover(Box<recover::Options>),
    /// Serve a temporary copy of the continuous backup, to test it
    Drill(Box<drill::Options>),
    /// Save, verify and restore snapshot files
    Snapshot(snapshot::Options),
    /// List, verify or copy data from the continuous backup
    Backup(Box<backup::Options>),
    /// Move the clients of a running etcd cluster to Quorate, or back
    Migrate(Box<migrate::Options>),
    /// Set a new password for the root user, without the old one
    ///
    /// Run this on the machine of a running member, as a user who can write to its data directory. The cluster must have
    /// a quorum. The command prompts for the password twice, or reads one line if standard input is not a terminal.
    #[command(after_help = "Example:\n  quorate reset-root-password --data-dir /var/lib/quorate")]
    ResetRootPassword(crate::local_member::Flags),
    /// Read and write keys, with etcdctl's commands
    Ctl(Box<quorate_ctl::Options<Quorate>>),
    /// Serve the cluster's web dashboard on this machine, with your credentials
    Dashboard(Box<quorate_ctl::dashboard::Options>),
    /// Verify and restore snapshot files, using etcdutl-compatible commands
    #[command(hide = true)]
    Utl(utl::Options),
    /// Run the setup tasks for the Helm chart's Kubernetes Jobs
    #[command(hide = true, after_help = "Example:\n  quorate kubernetes setup")]
    Kubernetes {
        #[command(subcommand)]
        action: kubernetes::Action,
    },
    /// Benchmark the throughput and latency of a running cluster
    Bench(quorate_bench::Options),
    /// Test Quorate with simulated clocks, networks and disks
    #[cfg(feature = "laboratory")]
    Sim(sim::Options),
    /// Explore a simulated cluster and inject faults in a browser
    #[cfg(feature = "laboratory")]
    Lab(lab::Options),
    /// Learn Raft through interactive lessons in the terminal
    #[cfg(feature = "laboratory")]
    Learn(learn::Options),
    /// Read or search the built-in manual
    Docs(docs::Options),
    /// Generate a shell completion script
    Completion(completion::Options),
    /// Generate man pages for all commands
    Man(man::Options),
    /// Print the help for a command
    #[command(after_help = "Example:\n  quorate help snapshot save")]
    Help {
        /// Command to print the help for, such as `snapshot save`
        #[arg(value_name = "COMMAND")]
        words: Vec<OsString>,
    },
    /// Print the Quorate version
    #[command(after_help = "Example:\n  quorate version")]
    Version,
}

/// Parses the command line of this process. Exits the process if it is wrong, or only asks for help.
pub(crate) fn parse() -> Command {
    let words = for_clap(&called::command_line(env::args_os().collect()));
    if called::asks_for_etcds_version(&words) {
        let printed = output::print(&called::etcds_version());
        std::process::exit(i32::from(printed.is_err()))
    }
    match read(&words, |name| env::var_os(name)) {
        Ok(command) => command,
        Err(ParseError::Words(error, path)) => leave(&error, &path),
        Err(ParseError::Said(message)) => {
            output::print_error(&message);
            std::process::exit(USAGE)
        }
        Err(ParseError::Ctl(message)) => std::process::exit(quorate_ctl::refuse(&message)),
    }
}

/// Parses the command line of this `quorate start` process again, with the present contents of its files.
pub(crate) fn restart_options() -> anyhow::Result<start::Options> {
    let words = for_clap(&called::command_line(env::args_os().collect()));
    start_options(words.into_iter().skip(2), |name| env::var_os(name))
}

/// Parses arguments and environment variables as `quorate start` would.
pub(crate) fn start_options(
    arguments: impl IntoIterator<Item = OsString>,
    lookup: impl Fn(&str) -> Option<OsString>,
) -> anyhow::Result<start::Options> {
    let words = Vec::from_iter(
        ["quorate", "start"]
            .map(OsString::from)
            .into_iter()
            .chain(arguments),
    );
    match read(&words, lookup) {
        Ok(Command::Start(options)) => Ok(*options),
        Ok(_) => unreachable!("the command is `start`"),
        Err(ParseError::Words(error, _)) => anyhow::bail!(reason(&error)),
        Err(ParseError::Said(message) | ParseError::Ctl(message)) => anyhow::bail!(message),
    }
}

/// The definition of the whole command line, from which help, completions and manual pages are made.
pub(crate) fn definition() -> clap::Command {
    command(|_| None)
}

/// The long help of the command at the path `words`, or `None` if there is no such command.
pub(crate) fn help(words: &[OsString]) -> Option<String> {
    quorate_ctl::long_help(definition(), words)
}

/// The text that `--version` prints.
pub(crate) fn version() -> String {
    definition().render_version()
}

/// The reason why a command line is not run. A request for help is one too.
enum ParseError {
    /// Clap's error, and the path of the command that it is about, such as `quorate start`.
    Words(clap::Error, String),
    /// A whole message in one line.
    Said(String),
    /// A whole message of `quorate ctl`, which is printed in etcdctl's form.
    Ctl(String),
}

/// Parses a command line. `lookup` reads environment variables.
fn read(words: &[OsString], lookup: impl Fn(&str) -> Option<OsString>) -> Result<Command, ParseError> {
    // A configuration file replaces all other settings. So look for it first, without parsing any other
    // variable: a bad one must not count beside a file.
    let of_file = |name: &str| lookup(name).filter(|_| name.ends_with("_CONFIG_FILE"));
    let plain = command(of_file);
    if let Ok(matches) = plain.clone().try_get_matches_from(words)
        && let Some(("start", matches)) = matches.subcommand()
        && let Some(file) = matches.get_one::<PathBuf>("config_file")
    {
        secrets::check(&start_definition(), matches).map_err(ParseError::Said)?;
        return read_file(file, matches, &lookup).map_err(|message| ParseError::Said(one_line(&message)));
    }
    let command = command(&lookup);
    let read = command.clone().try_get_matches_from(words).and_then(|matches| {
        let cli = Cli::from_arg_matches(&matches)?;
        Ok((cli.command, matches))
    });
    if let Ok((_, matches)) = &read {
        secrets::check(&command, matches).map_err(ParseError::Said)?;
        crate::selection::check_credentials_flag(matches).map_err(ParseError::Said)?;
    }
    match read {
        Ok((Command::Start(mut options), matches)) => {
            if let Some(matches) = matches.subcommand_matches("start")
                && let Some(start) = command.find_subcommand("start")
            {
                let ineffective = etcd_flags::ineffective(matches).map_err(ParseError::Said)?;
                options.notes.extend(etcd_flags::note(ineffective));
                let notes = start.get_arguments().filter_map(|flag| overruled(flag, &lookup));
                options.notes.extend(notes);
                complete_start(&mut options, start, matches, &lookup).map_err(ParseError::Said)?;
            }
            Ok(Command::Start(options))
        }
        Ok((Command::Status(mut options), matches)) => {
            complete_status(&mut options, &matches).map_err(ParseError::Said)?;
            Ok(Command::Status(options))
        }
        Ok((read, matches)) => match ctl_conflict(&command, &matches, &lookup) {
            Some(message) => Err(ParseError::Ctl(message)),
            None => Ok(read),
        },
        Err(error) => {
            let path = path(&command, words);
            if let Some(message) =
                misplaced(&command, words).filter(|_| error.kind() == ErrorKind::InvalidSubcommand)
            {
                return Err(ParseError::Said(message));
            }
            Err(match (error.kind(), path.starts_with("quorate ctl")) {
                (_, false) if is_password_apart(&error, words) => ParseError::Said(PASSWORD_APART.to_owned()),
                (_, true) if is_password_apart(&error, words) => ParseError::Ctl(PASSWORD_APART.to_owned()),
                (ErrorKind::InvalidUtf8, false) => ParseError::Said(no_text(&path, words, &lookup)),
                (ErrorKind::InvalidUtf8, true) => ParseError::Ctl(no_text(&path, words, &lookup)),
                _ => ParseError::Words(error, path),
            })
        }
    }
}

/// Derives the settings of `quorate start` that depend on several flags, or on the cluster file.
fn complete_start(
    options: &mut start::Options,
    start: &clap::Command,
    matches: &ArgMatches,
    lookup: &impl Fn(&str) -> Option<OsString>,
) -> Result<(), String> {
    let is_given = |flag: &&Arg| {
        matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
            || variables_of(flag).iter().any(|name| set(lookup, name).is_some())
    };
    let given = start.get_arguments().filter(is_given).filter_map(Arg::get_long);
    options.settings = Settings::of(matches);
    options
        .apply_cluster_file(&given.map(str::to_owned).collect())
        .map_err(|error| one_line(&crate::describe(&error)))?;
    options.settle();
    Ok(())
}

/// The message for someone who leaves out `ctl`, as in `quorate put`.
fn misplaced(command: &clap::Command, words: &[OsString]) -> Option<String> {
    // `member` and `snapshot` exist in both places, and the unknown word then follows them.
    let word = words
        .get(1)
        .filter(|word| command.find_subcommand(word).is_none())?;
    let inner = command.find_subcommand("ctl")?.find_subcommand(word)?;
    let name = inner.get_name();
    Some(format!(
        "`{name}` is a subcommand of `quorate ctl`; run `quorate ctl {name}` instead (see \
         `quorate ctl {name} --help`)"
    ))
}

/// The message for arguments and variables that must be UTF-8 and are not. Clap's own error does not name
/// them.
fn no_text(path: &str, words: &[OsString], lookup: &impl Fn(&str) -> Option<OsString>) -> String {
    let definition = definition();
    let variables = definition.get_subcommands().flat_map(|command| {
        let of: fn(&Arg) -> Vec<String> = match command.get_name() {
            "ctl" => |arg| arg.get_long().map(quorate_ctl::variable).into_iter().collect(),
            _ => variables_of,
        };
        command.get_arguments().flat_map(of).collect::<BTreeSet<_>>()
    });
    let is_text = |value: &OsString| value.to_str().is_some();
    let variables = variables.filter(|name| lookup(name).is_some_and(|value| !is_text(&value)));
    // Only the flag is named, not its value, which may be a password.
    let words = words.iter().enumerate().filter(|(_, word)| !is_text(word));
    let words = words.map(|(position, word)| match word.to_string_lossy().split_once('=') {
        Some((flag, _)) if flag.starts_with('-') => flag.to_owned(),
        _ => format!("command-line argument {position}"),
    });
    let found: Vec<String> = words.chain(variables).collect();
    let found = found.join(", ");
    format!("invalid UTF-8 in {found} (see `{path} --help`)")
}

/// True if clap's error is about the word after `--user NAME`. That may be a password, which clap would
/// repeat.
fn is_password_apart(error: &clap::Error, words: &[OsString]) -> bool {
    let kinds = [ContextKind::InvalidSubcommand, ContextKind::InvalidArg];
    let typed = kinds.into_iter().filter_map(|kind| match error.get(kind) {
        Some(ContextValue::String(typed)) => Some(typed.as_str()),
        _ => None,
    });
    let typed: Vec<&str> = typed.collect();
    let mut threes = words.windows(3);
    threes.any(|three| {
        let has_password = three[1].as_bytes().contains(&b':');
        three[0] == "--user" && !has_password && typed.iter().any(|typed| three[2] == *typed)
    })
}

/// Records which flag on the command line selects the client port.
fn complete_status(options: &mut crate::status::Options, matches: &ArgMatches) -> Result<(), String> {
    let status = matches.subcommand_matches("status");
    let is_given = |id| status.and_then(|status| status.value_source(id)) == Some(ValueSource::CommandLine);
    let names_member = is_given("data_dir") || is_given("config_file");
    if is_given("endpoints") && names_member {
        return Err("--endpoints cannot be combined with --data-dir or --config-file".to_owned());
    }
    if is_given("endpoints") {
        options.client_flag = Some("--endpoints");
    } else if is_given("credentials") && options.cluster.has_credentials_file() && !names_member {
        options.client_flag = Some("--credentials");
    }
    Ok(())
}

/// The message if a global flag of `quorate ctl` is also set by its variable, which etcdctl refuses.
fn ctl_conflict(
    command: &clap::Command,
    matches: &ArgMatches,
    lookup: &impl Fn(&str) -> Option<OsString>,
) -> Option<String> {
    let matches = matches.subcommand_matches("ctl")?;
    let variable = quorate_ctl::conflict(command.find_subcommand("ctl")?, matches, lookup)?;
    Some(format!(
        "conflicting environment variable {variable:?} is shadowed by corresponding command-line flag (either unset environment variable or disable flag)"
    ))
}

/// Builds `quorate start` from a configuration file. Flags beside it are refused. Variables are ignored with
/// a note, as in etcd.
fn read_file(
    file: &Path,
    given: &ArgMatches,
    lookup: &impl Fn(&str) -> Option<OsString>,
) -> Result<Command, String> {
    let start = start_definition();
    let flags: Vec<Arg> = start
        .get_arguments()
        .filter(|arg| arg.get_long().is_some_and(|long| long != "config-file"))
        .cloned()
        .collect();
    let is_given = |flag: &&Arg| given.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine);
    if let Some(flag) = flags.iter().find(is_given).and_then(Arg::get_long) {
        return Err(format!(
            "--config-file cannot be combined with other flags; remove --{flag} and set {flag} in {} instead",
            file.display()
        ));
    }
    let settings = config_file::read(file, &flags)?;
    let parse = |words: Vec<String>| {
        let words = ["start".to_owned()].into_iter().chain(words);
        start.clone().try_get_matches_from(words)
    };
    let mut ineffective = Vec::new();
    // Each setting is parsed alone first, so that an error can name its line.
    for setting in &settings {
        let location = || format!("{}: line {}: {}", file.display(), setting.line, setting.key);
        let matches = parse(vec![setting.word()]);
        let matches = matches.map_err(|error| format!("{}: {}", location(), reason(&error)))?;
        let found = secrets::check(&start, &matches).and_then(|()| etcd_flags::ineffective(&matches));
        ineffective.extend(found.map_err(|error| format!("{}: {error}", location()))?);
    }
    let in_file = |error: clap::Error| format!("{}: {}", file.display(), reason(&error));
    let matches = parse(settings.iter().map(config_file::Setting::word).collect()).map_err(in_file)?;
    let mut options = start::Options::from_arg_matches(&matches).map_err(in_file)?;
    options.set_config_file(file);
    let notes = etcd_flags::note(ineffective).into_iter();
    options.notes = notes.chain(shadowed(&flags, lookup, file)).collect();
    complete_start(&mut options, &start, &matches, &|_| None)?;
    Ok(Command::Start(Box::new(options)))
}

/// A note that names the variables that are ignored because of the configuration file.
fn shadowed(flags: &[Arg], lookup: &impl Fn(&str) -> Option<OsString>, file: &Path) -> Option<String> {
    let set: Vec<String> = flags
        .iter()
        .flat_map(variables_of)
        .filter(|name| lookup(name).is_some_and(|value| !value.is_empty()))
        .collect();
    let is_any = !set.is_empty();
    is_any.then(|| {
        format!(
            "ignoring environment variables because configuration file {} is in use: {}",
            file.display(),
            set.join(", ")
        )
    })
}

/// Parses a whole number from 1 on.
pub(crate) fn positive(text: &str) -> Result<NonZeroU64, String> {
    let number = whole(text).and_then(NonZeroU64::new);
    number.ok_or_else(|| format!("must be an integer between 1 and {}", u64::MAX))
}

/// Parses a whole number, which may be written as in Go: `10_000`, `0x2710`.
pub(crate) fn whole(text: &str) -> Option<u64> {
    let digits = text.replace('_', "");
    match digits.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => digits.parse().ok(),
    }
}

fn command(lookup: impl Fn(&str) -> Option<OsString>) -> clap::Command {
    let for_start = |arg: &Arg| variables_of(arg).into_iter().find_map(|name| set(&lookup, &name));
    let for_ctl = |arg: &Arg| {
        let name = quorate_ctl::variable(arg.get_long()?);
        set(&lookup, &name).filter(|_| arg.is_global_set())
    };
    secrets::hide_variables(groups::with_grouped_help(Cli::command()))
        .mut_subcommand("start", |start| {
            let start = start.args(etcd_flags::unserved().iter().map(UnsupportedFlag::arg));
            start.mut_args(|arg| with_default(with_go_booleans(arg), for_start))
        })
        .mut_subcommand("ctl", |ctl| {
            with_usage(with_go_booleans_everywhere(ctl), "quorate").mut_args(|arg| with_default(arg, for_ctl))
        })
        .mut_subcommand("dashboard", |dashboard| {
            with_go_booleans_everywhere(dashboard).mut_args(|arg| with_default(arg, for_ctl))
        })
        .mut_subcommand("utl", with_go_booleans_everywhere)
        .mut_subcommand("snapshot", |snapshot| {
            snapshot.mut_subcommand("restore", with_go_booleans_everywhere)
        })
        .mut_subcommands(|command| match command.get_name() {
            "member" | "migrate" | "snapshot" | "status" | "bench" | "credentials" | "secret" | "backup" => {
                with_variables(command, &lookup)
            }
            _ => command,
        })
}

/// `command`, whose flags have the values of their variables as defaults. Clap would take an empty variable for a
/// value.
fn with_variables(command: clap::Command, lookup: &impl Fn(&str) -> Option<OsString>) -> clap::Command {
    let with_variable = |arg: Arg| {
        let name = arg.get_env().and_then(|name| name.to_str()).map(str::to_owned);
        let Some(name) = name.filter(|name| lookup(name).is_some()) else {
            return arg;
        };
        let arg = with_go_booleans(arg.env(None::<&'static str>));
        with_default(arg, |_| set(lookup, &name))
    };
    command
        .mut_args(with_variable)
        .mut_subcommands(|inner| with_variables(inner, lookup))
}

/// The environment variables of a flag of `quorate start`, by precedence.
fn variables_of(arg: &Arg) -> Vec<String> {
    let names = start::names(arg);
    let of = |prefix| {
        names
            .iter()
            .map(move |name| format!("{prefix}_{}", etcd_flags::suffix(name)))
    };
    etcd_flags::VARIABLES.into_iter().flat_map(of).collect()
}

/// A note if two variables of a flag have different values. It has no values, which may be secret.
fn overruled(flag: &Arg, lookup: &impl Fn(&str) -> Option<OsString>) -> Option<String> {
    let variables = variables_of(flag).into_iter();
    let mut given = variables.filter_map(|name| Some((set(lookup, &name)?, name)));
    let (value, winner) = given.next()?;
    let (_, loser) = given.find(|(other, _)| *other != value)?;
    Some(format!(
        "ignoring environment variable {loser} because {winner} takes precedence"
    ))
}

/// `arg`, which accepts all of Go's spellings of true and false if it is a boolean.
fn with_go_booleans(arg: Arg) -> Arg {
    let takes_value = arg.get_action().takes_values();
    match arg.get_value_parser().type_id() == TypeId::of::<bool>() {
        true => arg
            .value_parser(ValueParser::new(boolean))
            .hide_possible_values(takes_value),
        false => arg,
    }
}

/// The command line with the flags of `quorate start` as clap reads them. etcd accepts more forms.
fn for_clap(words: &[OsString]) -> Vec<OsString> {
    go_flags::rewrite(words, start_definition)
}

/// The definition of `quorate start`, without the defaults that variables give.
pub(crate) fn start_definition() -> clap::Command {
    definition().find_subcommand("start").cloned().unwrap_or_default()
}

/// The value of a variable, or `None` if it is unset or empty. Carriage returns at its end are cut off: they
/// come from environment files with Windows line ends.
fn set(lookup: &impl Fn(&str) -> Option<OsString>, name: &str) -> Option<OsString> {
    let mut value = lookup(name)?.into_vec();
    while value.ends_with(b"\r") {
        value.pop();
    }
    (!value.is_empty()).then(|| OsString::from_vec(value))
}

/// `arg` with the default value that `default` finds for it, if any.
fn with_default(arg: Arg, default: impl Fn(&Arg) -> Option<OsString>) -> Arg {
    match default(&arg) {
        // Clap does not count a default as the value of a required flag. A variable may hold a secret.
        Some(value) => arg.default_value(value).required(false).hide_default_value(true),
        None => arg,
    }
}

/// Ends the process with help on standard output, or with a mistake in one line on standard error.
fn leave(error: &clap::Error, path: &str) -> ! {
    let asked = [
        ErrorKind::DisplayHelp,
        ErrorKind::DisplayVersion,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
    ];
    if asked.contains(&error.kind()) {
        error.exit()
    }
    if path.starts_with("quorate ctl") {
        std::process::exit(quorate_ctl::refuse(&mistake(error, path)))
    }
    output::print_error(&mistake(error, path));
    std::process::exit(error.exit_code())
}

/// Clap's message without its usage block, in one line, for the command at `path`.
fn mistake(error: &clap::Error, path: &str) -> String {
    format!("{} (see `{path} --help`)", reason(error))
}

/// The path of the command that `words` call, such as `quorate ctl get`.
fn path(command: &clap::Command, words: &[OsString]) -> String {
    let mut path = vec!["quorate"];
    let mut command = command;
    for word in words.iter().skip(1) {
        let Some(next) = command.find_subcommand(word) else {
            break;
        };
        path.push(next.get_name());
        command = next;
    }
    path.join(" ")
}

const PASSWORD_APART: &str =
    "unexpected argument after the user name; to pass a password, use --user NAME:PASSWORD or --password";
/// The exit code of a wrong command line.
const USAGE: i32 = 2;

#[cfg(test)]
pub(crate) mod mangled;
#[cfg(test)]
mod tests;
