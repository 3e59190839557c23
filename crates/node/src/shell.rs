//! Quoting for the commands that messages ask an operator to paste.

/// Returns `text` as one word of a POSIX shell.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let quoted = shlex::Quoter::new().allow_nul(true).quote(text);
    quoted.expect("only a zero byte can be refused").into_owned()
}
