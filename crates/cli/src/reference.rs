//! Tests that the command references in `docs/6-reference/cli.md` and `ctl.md` match the clap definitions.
//!
//! `QUORATE_WRITE_DOCS=1 cargo test -p quorate-cli tables` regenerates them.

use crate::args;
use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command};
use std::path::Path;

#[test]
fn command_tables_match_the_definitions() {
    let mut root = args::definition();
    root.build();
    let member = root.find_subcommand("member").unwrap();
    let listing = member.find_subcommand("list").unwrap();
    let with_variable = listing.get_arguments().filter(|arg| arg.get_env().is_some());
    let connection: Vec<String> = with_variable.map(row).collect();
    assert!(!connection.is_empty());
    let reference = |parent: &Command| {
        let commands = visible(parent).map(|command| describe(command, parent, &connection));
        index(parent) + &commands.collect::<String>()
    };
    check_page(
        "cli.md",
        &[
            ("connection options", table(&connection)),
            ("commands", reference(&root)),
        ],
    );
    let ctl = root.find_subcommand("ctl").unwrap();
    check_page(
        "ctl.md",
        &[
            ("global options", table(&rows(ctl, &root))),
            ("commands", reference(ctl)),
        ],
    );
}

#[test]
fn help_text_is_escaped_in_tables() {
    let flag = Arg::new("to").long("to").value_name("A|B");
    let mut command = Command::new("test").arg(flag.help("Use <KEY>, * or `<a|b>`"));
    command.build();
    assert_eq!(
        rows(&command, &Command::new("parent")),
        ["| `--to <A\\|B>` | Use \\<KEY>, \\* or `<a\\|b>`. |\n"]
    );
}

/// Compares each generated block with the text between its markers in the page, or rewrites the page.
fn check_page(name: &str, blocks: &[(&str, String)]) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs/6-reference")
        .join(name);
    let written = std::fs::read_to_string(&file).unwrap();
    let mut text = written.clone();
    for (marker, block) in blocks {
        let begin = format!("<!-- {marker} -->\n");
        let end = format!("\n<!-- end of {marker} -->");
        let (head, rest) = text.split_once(&begin).expect(marker);
        let (_, tail) = rest.split_once(&end).expect(marker);
        text = format!("{head}{begin}{block}{end}{tail}");
    }
    // Writing an unchanged page would trigger a rebuild of the binary that embeds it.
    if text != written {
        assert!(
            std::env::var_os("QUORATE_WRITE_DOCS").is_some(),
            "{name} is not up to date: run QUORATE_WRITE_DOCS=1 cargo test -p quorate-cli tables"
        );
        std::fs::write(&file, text).unwrap();
    }
}

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|command| !command.is_hide_set())
}

/// A table of links to the subcommands of `parent`.
fn index(parent: &Command) -> String {
    let rows = visible(parent).map(|command| {
        let anchor = command.get_bin_name().unwrap().replace(' ', "-");
        let link = format!("[`{}`](#{anchor})", command.get_name());
        cells(&link, &sentence(command.get_about()))
    });
    format!(
        "\n| Command | Description |\n|---|---|\n{}",
        rows.collect::<String>()
    )
}

/// The sections for `command` and its subcommands. A link replaces the shared `connection` rows.
fn describe(command: &Command, parent: &Command, connection: &[String]) -> String {
    let path = command.get_bin_name().unwrap();
    let is_top_level = matches!(parent.get_name(), "quorate" | "ctl");
    let marks = if is_top_level { "###" } else { "####" };
    let about = sentence(command.get_long_about().or(command.get_about()));
    let mut text = format!("\n{marks} {path}\n\n{about}\n");
    match path {
        "quorate start" => return text + "\nSee [Configuration](configuration.md) for the flags.\n",
        "quorate ctl" => return text + "\nSee [quorate ctl](ctl.md) for the subcommands and options.\n",
        _ => {}
    }
    for alias in command.get_visible_aliases() {
        text += &format!("\nAlias: `{alias}`.\n");
    }
    text += &code_block(&command.clone().render_usage());
    if command.has_subcommands() {
        text += &index(command);
    }
    let mut own = rows(command, parent);
    let inherited = shared_rows(parent, connection);
    if !inherited.is_empty() {
        own.retain(|row| !inherited.contains(row));
        let group = parent.get_bin_name().unwrap();
        let anchor = group.replace(' ', "-");
        text += &format!("\nThis command accepts the options of [`{group}`](#{anchor}).\n");
    }
    own.extend(shared_rows(command, connection));
    if connection.iter().all(|row| own.contains(row)) {
        own.retain(|row| !connection.contains(row));
        text += "\nThis command accepts the [connection options](#connection-options).\n";
    }
    if !own.is_empty() {
        text += &table(&own);
    }
    text.extend(
        command
            .get_after_long_help()
            .or(command.get_after_help())
            .map(code_block),
    );
    text.extend(visible(command).map(|inner| describe(inner, command, connection)));
    text
}

/// The rows that all of many subcommands have, which are listed once, for `parent`.
fn shared_rows(parent: &Command, connection: &[String]) -> Vec<String> {
    let tables = Vec::from_iter(visible(parent).map(|command| rows(command, parent)));
    let [first, _, _, _, ..] = &tables[..] else {
        return Vec::new();
    };
    let is_shared =
        |row: &&String| !connection.contains(row) && tables.iter().all(|table| table.contains(row));
    first.iter().filter(is_shared).cloned().collect()
}

/// The table rows for the arguments of `command`, except the global options that it inherits.
fn rows(command: &Command, parent: &Command) -> Vec<String> {
    let is_documented = |arg: &&Arg| {
        let mut globals = parent.get_arguments().filter(|outer| outer.is_global_set());
        let is_inherited = arg.is_global_set() && globals.any(|outer| outer.get_id() == arg.get_id());
        let is_help = matches!(arg.get_action(), ArgAction::Help);
        !(is_inherited || is_help || arg.is_hide_set())
    };
    command.get_arguments().filter(is_documented).map(row).collect()
}

fn row(arg: &Arg) -> String {
    let name = match (arg.get_short(), arg.get_long(), arg.get_value_names()) {
        (Some(short), Some(_), _) => format!("`-{short}`, `{arg}`"),
        (None, None, Some([value, ..])) => format!("`{value}`"),
        _ => format!("`{arg}`"),
    };
    let mut description = sentence(arg.get_long_help().or(arg.get_help()));
    let mut add = |label: &str, items: Vec<String>| {
        if !items.is_empty() {
            description += &format!(" {label}: {}.", items.join(", "));
        }
    };
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    add(
        "Alias",
        aliases.iter().map(|alias| format!("`--{alias}`")).collect(),
    );
    add("Values", possible_values(arg));
    let defaults = arg
        .get_default_values()
        .iter()
        .map(|value| value.to_string_lossy());
    let defaults = defaults.filter(|value| !value.is_empty() && value != "false");
    add("Default", defaults.map(|value| format!("`{value}`")).collect());
    let variable = arg.get_env().map(|name| format!("`{}`", name.display()));
    add("Environment variable", variable.into_iter().collect());
    cells(&name, &description)
}

fn possible_values(arg: &Arg) -> Vec<String> {
    if arg.is_hide_possible_values_set() || !arg.get_action().takes_values() {
        return Vec::new();
    }
    let values = arg.get_possible_values().into_iter();
    let described = values
        .filter(|value| !value.is_hide_set())
        .map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({})", value.get_name(), escape(&help.to_string())),
            None => format!("`{}`", value.get_name()),
        });
    described.collect()
}

fn table(rows: &[String]) -> String {
    format!("\n| Argument | Description |\n|---|---|\n{}", rows.concat())
}

fn cells(name: &str, description: &str) -> String {
    let cell = |text: &str| text.replace('|', "\\|").replace('\n', " ");
    format!("| {} | {} |\n", cell(name), cell(description))
}

fn code_block(text: &StyledStr) -> String {
    format!("\n```text\n{}\n```\n", text.to_string().trim_end())
}

/// Help text as Markdown, with a final period.
fn sentence(help: Option<&StyledStr>) -> String {
    let text = help.map(|help| format!("{}.", escape(help.to_string().trim_end_matches('.'))));
    text.unwrap_or_default()
}

/// Escapes the characters that Markdown would interpret, except inside code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '\\' | '<' | '*' | '~') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
