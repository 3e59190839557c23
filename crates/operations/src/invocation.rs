//! Spells the commands that messages suggest, for the server or for an application.

/// How the operator runs the commands of the local member.
#[derive(Clone, Debug)]
pub struct Invocation {
    /// The name of the binary.
    pub program: String,
    /// The flags that select the local member, quoted for a shell.
    pub member_flags: Vec<String>,
}

impl Invocation {
    /// Returns the `recover` command for the same member, with `flags`.
    pub(crate) fn recover_command(&self, flags: &str) -> String {
        let mut words = vec![self.program.as_str(), "recover"];
        words.extend(self.member_flags.iter().map(String::as_str));
        words.push(flags);
        words.join(" ").trim_end().to_owned()
    }

    /// Returns the `recover` command for another member's machine, whose flags are unknown.
    pub(crate) fn remote_recover_command(&self) -> String {
        if self.program == SERVER {
            format!("{SERVER} recover")
        } else {
            format!("{} recover --name NAME", self.program)
        }
    }

    /// Puts this program's name into advice, which is written for the server or for the library's API.
    pub(crate) fn reword(&self, text: &str) -> String {
        let program = &self.program;
        if program == SERVER {
            return text.to_owned();
        }
        let mut text = text.to_owned();
        for synonym in ["`quorate::recovery`", "the application's `recover` command"] {
            text = text.replace(synonym, "`quorate recover`");
        }
        for (command, flags) in [
            ("recover", " --name NAME"),
            ("status", " --name NAME"),
            ("backup", ""),
        ] {
            text = text.replace(
                &format!("`{SERVER} {command}"),
                &format!("`{program} {command}{flags}"),
            );
        }
        text
    }
}

impl Default for Invocation {
    fn default() -> Self {
        Self {
            program: SERVER.to_owned(),
            member_flags: Vec::new(),
        }
    }
}

const SERVER: &str = "quorate";
