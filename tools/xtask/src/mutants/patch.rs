//! The changes that bring deliberate bugs into one source file.
//!
//! A patch reads like a diff, but a hunk names the function that it changes instead of line numbers:
//!
//! ```text
//! @@ fn majority
//! +    if mutant!(M24) {
//! +        return (voters / 2).max(1);
//! +    }
//!      voters / 2 + 1
//! ```
//!
//! - A hunk fits if the lines that it keeps and removes occur exactly once in functions of that name. So it goes on
//!   fitting wherever the function moves within the file, until one of those lines changes.
//! - Indentation does not count.
//! - Each hunk names its bugs in the lines that it adds, by a switch or by a comment such as `// M34`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_mutants::Mutant;
use similar::{Algorithm, DiffOp, DiffTag, capture_diff_slices};

/// One contiguous change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hunk {
    /// The item that it changes, such as `fn majority`. Empty before the first item of a file.
    pub(crate) item: String,
    lines: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Line {
    Kept(String),
    Removed(String),
    Added(String),
}

/// A source file with its deliberate bugs.
pub(crate) struct Patched {
    pub(crate) text: String,
    /// The hunks that do not fit. They are left out of the text.
    pub(crate) misfits: Vec<Hunk>,
}

/// Reads a patch. Returns the number of the first line that belongs to no hunk.
pub(crate) fn parse(patch: &str) -> Result<Vec<Hunk>, usize> {
    let mut hunks: Vec<Hunk> = Vec::new();
    for (number, line) in patch.lines().enumerate() {
        if let Some(item) = line.strip_prefix("@@") {
            hunks.push(Hunk {
                item: item.trim().to_owned(),
                lines: Vec::new(),
            });
            continue;
        }
        let rest = line.get(1..).unwrap_or_default().to_owned();
        let line = match line.chars().next() {
            Some('+') => Line::Added(rest),
            Some('-') => Line::Removed(rest),
            // Some editors remove the space of a line that is otherwise empty.
            Some(' ') | None => Line::Kept(rest),
            Some(_) => return Err(number + 1),
        };
        hunks.last_mut().ok_or(number + 1)?.lines.push(line);
    }
    Ok(hunks)
}

/// Makes the changes of all hunks that fit.
pub(crate) fn apply(source: &str, hunks: &[Hunk]) -> Patched {
    let lines: Vec<&str> = source.lines().collect();
    let items = items(&lines);
    let mut removed = BTreeSet::new();
    let mut added: BTreeMap<usize, Vec<&str>> = BTreeMap::new();
    let mut misfits = Vec::new();
    for hunk in hunks {
        let Some(mut at) = hunk.unique_match(&lines, &items) else {
            misfits.push(hunk.clone());
            continue;
        };
        for line in &hunk.lines {
            match line {
                Line::Added(text) => {
                    added.entry(at).or_default().push(text);
                    continue;
                }
                Line::Removed(_) => _ = removed.insert(at),
                Line::Kept(_) => {}
            }
            at += 1;
        }
    }
    let mut text = String::with_capacity(source.len());
    for at in 0..=lines.len() {
        let new = added.get(&at).into_iter().flatten().copied();
        let old = lines.get(at).copied().filter(|_| !removed.contains(&at));
        for line in new.chain(old) {
            text.push_str(line);
            text.push('\n');
        }
    }
    Patched { text, misfits }
}

/// The hunks that turn `source` into `changed`, each with as few lines around it as it needs to fit.
pub(crate) fn diff(source: &str, changed: &str) -> Vec<Hunk> {
    let old: Vec<&str> = source.lines().collect();
    let new: Vec<&str> = changed.lines().collect();
    let items = items(&old);
    let mut hunks = Vec::new();
    for op in capture_diff_slices(Algorithm::Patience, &old, &new) {
        if op.tag() == DiffTag::Equal {
            continue;
        }
        let mut start = op.old_range().start;
        let mut hunk = hunk_from(start, &op, &old, &new, &items);
        while start > 0 && hunk.unique_match(&old, &items).is_none() {
            start -= 1;
            hunk = hunk_from(start, &op, &old, &new, &items);
        }
        hunks.push(hunk);
    }
    hunks
}

/// The change `op`, with the lines before it from `start` on.
fn hunk_from(start: usize, op: &DiffOp, old: &[&str], new: &[&str], items: &[String]) -> Hunk {
    let changed = op.old_range();
    // What only adds lines stands before the line that follows.
    let following = usize::from(changed.is_empty() && changed.end < old.len());
    let following = &old[changed.end..changed.end + following];
    let owned = |lines: &[&str], kind: fn(String) -> Line| {
        let lines = lines.iter().map(|line| kind((*line).to_owned()));
        lines.collect::<Vec<_>>()
    };
    let lines = [
        owned(&old[start..changed.start], Line::Kept),
        owned(&old[changed], Line::Removed),
        owned(&new[op.new_range()], Line::Added),
        owned(following, Line::Kept),
    ];
    Hunk {
        item: items.get(start).cloned().unwrap_or_default(),
        lines: lines.concat(),
    }
}

impl Hunk {
    /// The line at which it fits, if there is exactly one.
    fn unique_match(&self, source: &[&str], items: &[String]) -> Option<usize> {
        let wanted: Vec<&str> = self.lines.iter().filter_map(Line::old).collect();
        let mut matches = (0..source.len()).filter(|at| {
            let there = source[*at..].iter().take(wanted.len());
            items[*at] == self.item && there.map(|line| line.trim()).eq(wanted.iter().copied())
        });
        matches.next().filter(|_| matches.next().is_none())
    }

    fn added(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().filter_map(|line| match line {
            Line::Added(text) => Some(text.as_str()),
            Line::Kept(_) | Line::Removed(_) => None,
        })
    }

    /// The bugs that it is about.
    pub(crate) fn bugs(&self) -> BTreeSet<Mutant> {
        let words = self
            .added()
            .flat_map(|line| line.split(|letter: char| !letter.is_alphanumeric()));
        let names = words.filter(|word| word.starts_with('M'));
        names.filter_map(|name| name.parse().ok()).collect()
    }

    /// The bugs that it has a switch for.
    pub(crate) fn switches(&self) -> BTreeSet<Mutant> {
        let calls = self.added().flat_map(|line| line.split("mutant!(").skip(1));
        let names = calls.map(|call| call.split([',', ')']).next().unwrap_or_default());
        names.filter_map(|name| name.parse().ok()).collect()
    }
}

impl Line {
    fn old(&self) -> Option<&str> {
        match self {
            Self::Kept(text) | Self::Removed(text) => Some(text.trim()),
            Self::Added(_) => None,
        }
    }
}

impl fmt::Display for Hunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", format!("@@ {}", self.item).trim_end())?;
        for line in &self.lines {
            let (sign, text) = match line {
                Line::Kept(text) => (' ', text),
                Line::Removed(text) => ('-', text),
                Line::Added(text) => ('+', text),
            };
            writeln!(f, "{}", format!("{sign}{text}").trim_end())?;
        }
        Ok(())
    }
}

/// For each line of a source, the function or type that began last.
fn items(lines: &[&str]) -> Vec<String> {
    let mut item = String::new();
    let name = |line: &&str| {
        item = item_of(line).unwrap_or_else(|| std::mem::take(&mut item));
        item.clone()
    };
    lines.iter().map(name).collect()
}

/// The function or type that begins on a line.
fn item_of(line: &str) -> Option<String> {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    if !line.trim_start().starts_with(is_part) {
        return None;
    }
    let mut words = line
        .split(|letter| !is_part(letter))
        .filter(|word| !word.is_empty());
    let kind = words.find(|word| !["pub", "crate", "super", "const", "async"].contains(word))?;
    let name = words
        .next()
        .filter(|_| ["fn", "struct", "enum", "trait"].contains(&kind))?;
    Some(format!("{kind} {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

fn quorum(voters: usize) -> usize {
    let least = 1;
    voters / 2 + 1
}
";
    const CHANGED: &str = "\
fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

fn quorum(voters: usize) -> usize {
    let least = 1;
    if mutant!(M24) {
        return least;
    }
    voters / 2 + 1
}
";
    const PATCH: &str = "\
@@ fn quorum
+    if mutant!(M24) {
+        return least;
+    }
     voters / 2 + 1
";

    #[test]
    fn a_change_is_written_as_a_hunk_of_its_function_and_made_again() {
        let hunks = diff(SOURCE, CHANGED);
        assert_eq!(hunks.iter().map(Hunk::to_string).collect::<String>(), PATCH);
        assert_eq!(parse(PATCH), Ok(hunks.clone()));
        assert_eq!(apply(SOURCE, &hunks).text, CHANGED);
        assert_eq!(hunks[0].switches(), BTreeSet::from([Mutant::M24]));
    }

    #[test]
    fn a_hunk_fits_a_function_that_was_moved_and_indented() {
        let moved = "impl A {\n    fn quorum() {\n        voters / 2 + 1\n    }\n}\n";
        let patched = apply(moved, &parse(PATCH).unwrap());
        assert!(
            patched.misfits.is_empty() && patched.text.contains("mutant!(M24)"),
            "{}",
            patched.text
        );
    }

    #[test]
    fn a_hunk_does_not_fit_once_its_line_has_changed_or_is_there_twice() {
        let hunks = parse(PATCH).unwrap();
        let once = "    voters / 2 + 1\n";
        for other in ["    voters.div_ceil(2)\n".to_owned(), once.repeat(2)] {
            let source = format!("fn quorum() {{\n{other}}}\n");
            let patched = apply(&source, &hunks);
            assert_eq!((patched.text, patched.misfits), (source, hunks.clone()));
        }
    }

    #[test]
    fn a_line_that_belongs_to_no_hunk_is_reported() {
        assert_eq!(parse("+ lost\n"), Err(1));
        assert_eq!(parse("@@ fn a\n+ b\nc\n"), Err(3));
    }
}
