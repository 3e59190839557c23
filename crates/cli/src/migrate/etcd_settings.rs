//! `quorate migrate etcd-settings`: reads the settings of a running etcd for `quorate-migrate-host`.
//!
//! The process has the effective settings, wherever its unit has got them from. They are printed as `ETCD_` variables,
//! each followed by a NUL, whether etcd was given variables, flags or a configuration file.

use crate::args;
use crate::start::{config_file, etcd_flags};
use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use quorate_operations::terminal::output;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub(crate) struct Options {
    /// The server that will use the settings
    #[arg(value_enum)]
    server: Server,
    /// Process ID of etcd
    pid: u32,
}

#[derive(Clone, Copy, ValueEnum)]
enum Server {
    /// All settings. A variable that etcd has but ignores is printed with an empty value
    Etcd,
    /// The settings that carry over to Quorate. Fails if Quorate would not start with them
    Quorate,
}

type Variables = BTreeMap<String, String>;

pub(super) fn run(options: &Options) -> anyhow::Result<()> {
    let process = PathBuf::from(format!("/proc/{}", options.pid));
    let read = |name| {
        let text = fs::read_to_string(process.join(name)).context("cannot examine etcd's process")?;
        anyhow::Ok(Vec::from_iter(text.split_terminator('\0').map(str::to_owned)))
    };
    let directory = fs::read_link(process.join("cwd")).context("cannot examine etcd's process")?;
    let mut settings = effective(&read("environ")?, &read("cmdline")?, &directory)?;
    if let Server::Quorate = options.server {
        settings = for_quorate(settings)?;
    }
    let entries = settings.iter().map(|(name, value)| format!("{name}={value}\0"));
    output::print(&String::from_iter(entries))
}

fn effective(environment: &[String], command: &[String], directory: &Path) -> anyhow::Result<Variables> {
    let (program, arguments) = command.split_first().context("etcd has stopped; start it")?;
    ensure!(
        Path::new(program).file_name().is_some_and(|name| name == "etcd"),
        "etcd.service runs {program} instead of etcd itself, so its settings are unknown; see `quorate docs \
         migration manual-setup`"
    );
    let variables = environment.iter().filter_map(|entry| entry.split_once('='));
    let mut settings = Variables::new();
    for (name, value) in variables.filter(|(name, _)| name.starts_with("ETCD_")) {
        settings.insert(name.to_owned(), value.to_owned());
    }
    settings.extend(of_flags(arguments)?);

    // A configuration file replaces all flags and variables.
    if let Some(file) = settings.get(CONFIG_FILE).filter(|file| !file.is_empty()) {
        let of_file = of_file(&directory.join(file))?;
        settings.values_mut().for_each(String::clear);
        settings.extend(of_file);
    }

    let given = |name: &str| settings.get(name).filter(|value| !value.is_empty());
    let name = given("ETCD_NAME").map_or("default", String::as_str);
    let data_dir = directory.join(given(DATA_DIR).cloned().unwrap_or(format!("{name}.etcd")));
    settings.insert(DATA_DIR.to_owned(), data_dir.display().to_string());
    Ok(settings)
}

/// Parses flags as Go does. A flag without a value is a switch.
fn of_flags(arguments: &[String]) -> anyhow::Result<Variables> {
    let mut settings = Variables::new();
    let mut words = arguments.iter().peekable();
    while let Some(word) = words.next() {
        ensure!(
            word.starts_with('-'),
            "etcd.service does not run an etcd member, because its command line has a word that is not a flag"
        );
        let flag = word.trim_start_matches('-');
        let (flag, value) = flag.split_once('=').unwrap_or_else(|| {
            let is_value = |word: &&String| !word.starts_with('-') || word.parse::<i64>().is_ok();
            (flag, words.next_if(is_value).map_or("true", String::as_str))
        });
        settings.insert(variable(flag), value.to_owned());
    }
    Ok(settings)
}

fn of_file(file: &Path) -> anyhow::Result<Variables> {
    let flags = Vec::from_iter(args::start_definition().get_arguments().cloned());
    let settings = config_file::read(file, &flags).map_err(|problem| anyhow!(problem))?;
    let as_variable = |setting: config_file::Setting| {
        // etcd may know a setting only by the older name that the file uses.
        let is_in_block = setting.key.contains('.');
        let flag = if is_in_block { setting.flag } else { setting.key };
        (variable(&flag), setting.value)
    };
    Ok(settings.into_iter().map(as_variable).collect())
}

fn for_quorate(mut settings: Variables) -> anyhow::Result<Variables> {
    settings.retain(|name, value| {
        let is_etcds_own = name.ends_with("_DIR") || NOT_COPIED.iter().any(|prefix| name.starts_with(prefix));
        !value.is_empty() && !is_etcds_own
    });
    let arguments = ["--data-dir=unused".into()];
    let lookup = |name: &str| settings.get(name).map(Into::into);
    if let Err(error) = args::start_options(arguments, lookup).and_then(|options| options.check_tls_flags()) {
        bail!("Quorate does not support etcd's settings, so nothing was changed: {error:#}");
    }
    Ok(settings)
}

fn variable(flag: &str) -> String {
    format!("ETCD_{}", etcd_flags::suffix(flag))
}

const CONFIG_FILE: &str = "ETCD_CONFIG_FILE";
const DATA_DIR: &str = "ETCD_DATA_DIR";
/// The prefixes of the settings that describe etcd's own bootstrap and logs.
const NOT_COPIED: [&str; 4] = [
    "ETCD_INITIAL_",
    "ETCD_DISCOVERY",
    "ETCD_FORCE_NEW_CLUSTER",
    "ETCD_LOG_OUTPUT",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(environment: &str, command: &str, directory: &Path) -> Result<Variables, String> {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        effective(&words(environment), &words(command), directory).map_err(|error| format!("{error:#}"))
    }

    fn shown(settings: &Variables) -> String {
        Vec::from_iter(
            settings
                .iter()
                .map(|(name, value)| format!("{}={value}", &name[5..])),
        )
        .join(" ")
    }

    #[test]
    fn flags_and_variables_are_combined() {
        let command =
            "/usr/bin/etcd -name a --client-cert-auth --max-wals=3 --quota-backend-bytes -1 --pre-vote";
        let found = settings("ETCD_MAX_TXN_OPS=9 HOME=/", command, Path::new("/srv")).unwrap();
        assert_eq!(
            shown(&found),
            "CLIENT_CERT_AUTH=true DATA_DIR=/srv/a.etcd MAX_TXN_OPS=9 MAX_WALS=3 NAME=a PRE_VOTE=true \
             QUOTA_BACKEND_BYTES=-1"
        );
    }

    #[test]
    fn configuration_file_replaces_the_variables() {
        let directory = tempfile::tempdir().unwrap();
        let text = "name: a\ndata-dir: /data\ninitial-cluster: a=http://a:2380\n\
                    experimental-watch-progress-notify-interval: 5s\npeer-transport-security:\n  auto-tls: true\n";
        fs::write(directory.path().join("etcd.yml"), text).unwrap();
        let found = settings(
            "ETCD_MAX_TXN_OPS=9",
            "etcd --config-file etcd.yml",
            directory.path(),
        )
        .unwrap();
        assert_eq!(
            shown(&found),
            "CONFIG_FILE= DATA_DIR=/data EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s \
             INITIAL_CLUSTER=a=http://a:2380 MAX_TXN_OPS= NAME=a PEER_AUTO_TLS=true"
        );
        assert_eq!(
            shown(&for_quorate(found).unwrap()),
            "EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s NAME=a PEER_AUTO_TLS=true"
        );
    }

    #[test]
    fn unsupported_setups_are_refused() {
        for (command, expected) in [
            ("/usr/bin/docker run etcd", "runs /usr/bin/docker"),
            ("etcd grpc-proxy start", "does not run an etcd member"),
            ("etcd --proxy on", "unsupported etcd flag --proxy"),
            ("etcd --cert-file c", "--key-file"),
        ] {
            let found = settings("", command, Path::new("/"));
            let checked = found.and_then(|found| for_quorate(found).map_err(|error| error.to_string()));
            let error = checked.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
