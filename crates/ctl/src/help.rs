//! `options` and `help`: texts that are made from the definition of the command line.

use super::failure::Failure;
use std::ffi::OsString;
use std::fmt::Write;

/// The help heading of the flags that every command accepts.
pub(super) const GLOBAL_HEADING: &str = "Global options";

/// The text of `options`: the flags that every command takes. `program` is the definition of the whole command line.
pub(super) fn options(program: clap::Command) -> String {
    let mut text = "The following options can be passed to any command:\n\n".to_owned();
    let help = built(program).find_subcommand("ctl").cloned();
    let help = help.unwrap_or_default().render_help().to_string();
    let listed = help
        .split(&format!("{GLOBAL_HEADING}:\n"))
        .nth(1)
        .unwrap_or_default();
    for line in listed
        .lines()
        .take_while(|line| line.is_empty() || line.starts_with(' '))
    {
        let _ = writeln!(text, "{line}");
    }
    text.truncate(text.trim_end().len());
    text + "\n"
}

/// The long help of the command of `quorate ctl` at the path `words`.
///
/// # Errors
///
/// If there is no such command.
pub(super) fn of(program: clap::Command, words: &[OsString]) -> Result<String, Failure> {
    let path: Vec<OsString> = [OsString::from("ctl")].iter().chain(words).cloned().collect();
    long_help(program, &path).ok_or_else(|| {
        let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
        Failure::error(format!("Unknown help topic {:?}", words.join(" ")))
    })
}

/// The long help of the command at the path `words` of `program`, or `None` if there is no such command.
pub fn long_help(program: clap::Command, words: &[OsString]) -> Option<String> {
    let mut command = built(program);
    for word in words {
        command = command.find_subcommand(word)?.clone();
    }
    Some(command.render_long_help().to_string())
}

/// `program`, with the global options passed on to its subcommands.
fn built(mut program: clap::Command) -> clap::Command {
    program.build();
    program
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Program, StatusOutput};
    use clap::Args;
    use std::path::PathBuf;

    #[derive(Args)]
    struct Nothing {}

    /// A program that has no other commands.
    enum Alone {}

    impl Program for Alone {
        type Restore = Nothing;

        fn definition() -> clap::Command {
            let ctl = Options::<Self>::augment_args(clap::Command::new("ctl"));
            clap::Command::new("quorate")
                .disable_help_subcommand(true)
                .subcommand(ctl)
        }

        fn name_and_version() -> (&'static str, &'static str) {
            ("alone", "1")
        }

        async fn restore(_: Nothing) -> anyhow::Result<()> {
            Ok(())
        }

        async fn print_status(_: PathBuf, _: StatusOutput) -> anyhow::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn options_are_the_global_ones_and_nothing_else() {
        let text = options(Alone::definition());
        for option in [
            "--endpoints",
            "--auth-jwt-token",
            "-d, --discovery-srv",
            "--debug",
            "-w, --write-out",
        ] {
            assert!(text.contains(option), "{option} is not in {text}");
        }
        assert!(
            !text.contains("make-mirror") && !text.contains("Examples"),
            "{text}"
        );
    }

    #[test]
    fn help_is_of_the_command_that_is_named() {
        let of = |words: &[&str]| {
            of(
                Alone::definition(),
                &words.iter().map(OsString::from).collect::<Vec<_>>(),
            )
        };
        assert!(
            of(&["lease", "grant"])
                .unwrap()
                .contains("quorate ctl lease grant")
        );
        assert!(of(&[]).unwrap().contains("make-mirror"));
        assert_eq!(
            of(&["nope", "x"]).unwrap_err().message(),
            "Unknown help topic \"nope x\""
        );
    }
}
