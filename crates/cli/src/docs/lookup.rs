//! Resolves a page name or a link to the text that it refers to.

use super::pages::{PAGES, Page};
use super::sections::{anchor, sections};
use std::fmt;

/// The reason why the manual has no text to print.
#[derive(Debug)]
pub(super) enum LookupError {
    /// The `PAGE` and `SECTION` arguments. The section may be empty.
    UnknownPage(String, String),
    /// A page that is not embedded, as a path relative to `docs/internals`.
    DeveloperPage(String),
    UnknownSection(&'static Page, String),
    /// A relative link matches the named pages, which are in different directories.
    Ambiguous(String, Vec<&'static str>),
    NoMatch(String),
}

/// The text of a page, or of one section. `section` takes precedence over a `#fragment` in `reference`.
pub(super) fn find(reference: &str, section: Option<&str>) -> Result<&'static str, LookupError> {
    // A reference that is copied from a message may include the punctuation after it.
    let reference = reference.trim_end_matches(['.', ',', ';', ':', ')']);
    let (target, fragment) = reference.split_once('#').unwrap_or((reference, ""));
    let section = section.unwrap_or(fragment);
    let pages: Vec<&Page> = PAGES.iter().filter(|page| refers_to(target, page)).collect();
    let Some(&first) = pages.first() else {
        return Err(match developer_page(reference) {
            Some(path) => LookupError::DeveloperPage(path.to_owned()),
            None => LookupError::UnknownPage(target.to_owned(), section.to_owned()),
        });
    };
    let found = pages
        .iter()
        .filter_map(|page| Some((page.name, text(page, section)?)));
    let (names, texts): (Vec<_>, Vec<_>) = found.unzip();
    match texts[..] {
        [] => Err(LookupError::UnknownSection(first, section.to_owned())),
        [text] => Ok(text),
        _ => Err(LookupError::Ambiguous(target.to_owned(), names)),
    }
}

fn refers_to(target: &str, page: &Page) -> bool {
    let links_to_page = |source: &Page| resolve(source.path, target).is_some_and(|path| path == page.path);
    target.eq_ignore_ascii_case(page.name) || PAGES.iter().any(links_to_page)
}

/// The repository path of a relative `link` in the file `source`, or `None` if the link leaves the repository.
fn resolve(source: &str, link: &str) -> Option<String> {
    let mut parts: Vec<&str> = source.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        if part == ".." {
            parts.pop()?;
        } else if part != "." {
            parts.push(part);
        }
    }
    Some(parts.join("/"))
}

fn text(page: &Page, section: &str) -> Option<&'static str> {
    if section.is_empty() {
        return Some(page.text);
    }
    let wanted = anchor(section);
    let found = sections(page.text)
        .into_iter()
        .find(|section| section.anchor == wanted);
    found.map(|section| section.text)
}

/// The target of `link` relative to `docs/internals`, if the link leads into that directory.
fn developer_page(link: &str) -> Option<&str> {
    // The embedded corner cases are in that directory, so their links omit its name.
    if link.starts_with("adr/") || link.starts_with("design/") || link.starts_with("formats/") {
        return Some(link);
    }
    link.split_once("internals/").map(|(_, path)| path)
}

/// The page that a misspelled or partial name most likely refers to.
fn closest_page(target: &str) -> Option<&'static str> {
    let wanted = target.rsplit('/').next()?.trim_end_matches(".md").to_lowercase();
    let similarity = |name: &str| strsim::jaro_winkler(&wanted, name);
    PAGES
        .iter()
        .map(|page| page.name)
        .filter(|name| similarity(name) >= MIN_SIMILARITY || name.split('-').any(|word| word == wanted))
        .max_by(|a, b| similarity(a).total_cmp(&similarity(b)))
}

/// The `--search` argument for words that name no page, or a placeholder if they are not plain words.
fn search_argument(name: &str, section: &str) -> String {
    let words = if name == "search" {
        section.to_owned()
    } else {
        format!("{name} {section}")
    };
    let is_plain = words.chars().all(|c| c.is_alphanumeric() || " -_".contains(c));
    if is_plain && words.starts_with(char::is_alphanumeric) {
        format!("'{}'", words.trim_end())
    } else {
        "TEXT".to_owned()
    }
}

fn write_unknown_page(f: &mut fmt::Formatter<'_>, name: &str, section: &str) -> fmt::Result {
    write!(f, "the built-in manual has no page {name:?}")?;
    if name.contains('/') {
        write!(f, " (developer pages and source files are at {REPOSITORY})")?;
    }
    let query = if let Some(page) = closest_page(name) {
        write!(f, "; did you mean `quorate docs {page}`?")?;
        "TEXT".to_owned()
    } else {
        search_argument(name, section)
    };
    write!(
        f,
        "\nlist the pages with `quorate docs`, or search with `quorate docs --search {query}`"
    )
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownPage(name, section) => write_unknown_page(f, name, section),
            Self::DeveloperPage(path) => write!(
                f,
                "this developer page is not included in the built-in manual; read it at \
                 {REPOSITORY}/blob/HEAD/docs/internals/{path}"
            ),
            Self::UnknownSection(page, section) => {
                let anchors: Vec<_> = sections(page.text)
                    .into_iter()
                    .map(|found| found.anchor)
                    .collect();
                write!(
                    f,
                    "page {:?} has no section {section:?}; choose one of: {}",
                    page.name,
                    anchors.join(", ")
                )
            }
            Self::Ambiguous(link, names) => {
                write!(
                    f,
                    "{link:?} matches several pages; choose one of: {}",
                    names.join(", ")
                )
            }
            Self::NoMatch(query) => write!(
                f,
                "no section of the manual matches {query:?}; try other words, or list the pages with `quorate docs`"
            ),
        }
    }
}

impl std::error::Error for LookupError {}

const REPOSITORY: &str = env!("CARGO_PKG_REPOSITORY");
/// The Jaro-Winkler similarity, from 0 to 1, below which a page name is not suggested.
const MIN_SIMILARITY: f64 = 0.85;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_section_is_found_by_its_anchor() {
        for page in PAGES {
            for section in sections(page.text) {
                assert_eq!(find(page.name, Some(&section.anchor)).unwrap(), section.text);
            }
        }
    }

    #[test]
    fn every_link_to_the_internals_prints_the_text_or_its_url() {
        for page in PAGES {
            for rest in page.text.split("](").skip(1) {
                let link = rest.split(')').next().unwrap();
                let path = resolve(page.path, link).unwrap_or_default();
                if !path.starts_with("docs/internals/") || link.starts_with('#') || link.contains("://") {
                    continue;
                }
                if PAGES.iter().any(|page| path.starts_with(page.path)) {
                    assert!(find(link, None).is_ok(), "{link}");
                } else {
                    let error = find(link, None).unwrap_err().to_string();
                    assert!(
                        error.ends_with(&format!("{REPOSITORY}/blob/HEAD/{path}")),
                        "{error}"
                    );
                }
            }
        }
    }

    #[test]
    fn only_similar_pages_are_suggested() {
        for (name, expected) in [
            ("quikstart", Some("quickstart")),
            ("Config", Some("configuration")),
            ("recovery", Some("disaster-recovery")),
            ("../3-run/bakups.md", Some("backups")),
            ("quorum", None),
            ("search", None),
            ("", None),
        ] {
            assert_eq!(closest_page(name), expected, "{name}");
        }
    }
}
