//! Groups the commands in `quorate --help` by task. Clap can list subcommands only under a single heading.

use clap::Command;
use std::fmt::Write;

/// Each task with its commands, in the order in which an operator first needs them.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Set up a cluster",
        &["init", "install", "start", "dev", "migrate"],
    ),
    (
        "Use and inspect it",
        &["status", "ctl", "dashboard", "member", "bench"],
    ),
    (
        "Control access",
        &["credentials", "secret", "reset-root-password"],
    ),
    ("Back up and recover", &["backup", "snapshot", "drill", "recover"]),
    #[cfg(feature = "laboratory")]
    ("Learn Raft", &["learn", "lab", "sim"]),
    ("Get help", &["docs", "help", "version", "completion", "man"]),
];

/// Replaces the list of commands in the help of `root`.
pub(super) fn with_grouped_help(root: Command) -> Command {
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter());
    let width = names.map(|name| name.len()).max().unwrap_or(0);

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in GROUPS {
        let _ = writeln!(template, "\n{task}:");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().cloned().unwrap_or_default();
            let _ = writeln!(template, "  {:width$}  {about}", command.get_name());
        }
    }
    root.help_template(template + "\nOptions:\n{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{definition, help};

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = definition();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut expected = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.iter().copied()));
        expected.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, expected);
    }

    #[test]
    fn help_lists_commands_under_their_task_and_fits_a_terminal() {
        let text = help(&[]).unwrap();
        assert!(text.contains("\nBack up and recover:\n  backup  "), "{text}");
        for line in text.lines() {
            assert!(line.chars().count() <= 100, "{line}");
        }
    }
}
