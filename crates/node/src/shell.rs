//! Quoting for the commands that messages ask an operator to paste.

/// Returns `text` as one word of a POSIX shell.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/.:,_-+@%=".contains(&byte);
    // zsh expands a word that starts with `=`.
    if !text.is_empty() && !text.starts_with('=') && text.bytes().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
