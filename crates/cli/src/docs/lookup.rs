//! Resolves a page name or a link to the text that it refers to.

use super::pages::{MOVED_PAGES, MOVED_SECTIONS, PAGES, Page};
use super::sections::{anchor, sections};
use std::fmt;

/// The reason why the manual has no text to print.
#[derive(Debug)]
pub(super) enum LookupError {
    UnknownPage(String),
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
        return Err(LookupError::UnknownPage(target.to_owned()));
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
    target.eq_ignore_ascii_case(page.name)
        || MOVED_PAGES.contains(&(target, page.name))
        || PAGES.iter().any(links_to_page)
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
    let found = sections(page.text).into_iter().find(|section| {
        let renaming = (page.name, wanted.as_str(), section.anchor.as_str());
        section.anchor == wanted || MOVED_SECTIONS.contains(&renaming)
    });
    found.map(|section| section.text)
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownPage(name) => {
                write!(f, "the built-in manual has no page {name:?}")?;
                if name.contains('/') {
                    let repository = env!("CARGO_PKG_REPOSITORY");
                    write!(f, " (developer pages and source files are at {repository})")?;
                }
                let names: Vec<_> = PAGES.iter().map(|page| page.name).collect();
                write!(f, "; choose one of: {}", names.join(", "))
            }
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
                "no section of the manual matches {query:?}; try fewer words, or list the pages with `quorate docs`"
            ),
        }
    }
}

impl std::error::Error for LookupError {}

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
    fn former_names_resolve_to_current_text() {
        for (path, name) in MOVED_PAGES {
            assert_eq!(find(path, None).unwrap(), find(name, None).unwrap());
        }
        for &(name, former, current) in MOVED_SECTIONS {
            assert_eq!(
                find(name, Some(former)).unwrap(),
                find(name, Some(current)).unwrap()
            );
        }
    }
}
